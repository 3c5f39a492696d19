"""The row `earlier` of scripts/bench.sh: the pipelined loads of `redis`, `spread` and `groups`, beside another build of ringkv.

`RINGKV_EARLIER` names that program. The speed of a machine drifts by more than two builds differ. So both run at the same time and take
many short turns, and each ratio has its standard error.
"""

import math
import os
import statistics
from collections.abc import Callable
from itertools import count

from tests.harness.nodes import Node, leader_of
from tests.harness.processes import Missing, built, scope

from . import bench_redis, bench_spread
from .bench_groups import as_cluster_clients, spread, start_cluster
from .measure import Meter, scaled
from .redis_loads import GET, KEYS, SET, WRITES, Use, bench
from .report import bounded
from .servers import over_resp, start_lazy_node, two_cores

ROUNDS = scaled(24, 4)
REQUESTS = scaled(48_000, 8_000)
# A build is slower if its ratio is more than so many standard errors above 1.
ERRORS_MAX = 2

# Sends so many requests to the nodes of one build.
Load = Callable[[list[Node], int], object]


def programs() -> list[list[str]]:
    earlier = os.environ.get("RINGKV_EARLIER")
    if not earlier:
        raise Missing("RINGKV_EARLIER names no program")
    return [[built()], [earlier]]


def plain(command: str, pipeline: int = 16) -> Load:
    """Clients that know one node. Each round takes the next node."""
    passes = count()
    return lambda nodes, requests: bench(nodes[next(passes) // 2 % len(nodes)], command, pipeline, requests)


def unspread(command: str) -> Load:
    return lambda nodes, requests: bench(over_resp(nodes, "--dbnum", "1", front=leader_of(nodes)), command, 16, requests)


def at_masters(command: str) -> Load:
    return lambda nodes, requests: as_cluster_clients(nodes, command, requests)


def fill(builds: list[list[Node]], load: Load, times: int = 3) -> None:
    for nodes in builds:
        load(nodes, times * KEYS)


def race(builds: list[list[Node]], what: str, load: Load, requests: int = REQUESTS) -> None:
    """What one build flushes and merges during the other's turn counts, too."""
    rounds = []
    for at in range(ROUNDS):
        meters = [Meter(*nodes) for nodes in builds]
        for nodes in builds[:: 1 if at % 2 else -1]:
            load(nodes, requests)
        rounds.append([meter.us_each(requests) for meter in meters])
    ours, theirs = (statistics.mean(column) for column in zip(*rounds, strict=True))
    error = statistics.stdev(one - other * ours / theirs for one, other in rounds) / theirs / math.sqrt(ROUNDS)
    figure = f"{what}: {ours:.2f} over {theirs:.2f} µs, ± {error:.2f}"
    bounded("earlier", figure, ours / theirs, high=round(1 + ERRORS_MAX * error, 2), unit=" ×")


def single_nodes(*flags: str) -> list[list[Node]]:
    return [[start_lazy_node("2GiB", *flags, program=program)] for program in programs()]


@scope()
def strings() -> None:
    builds = single_nodes()
    fill(builds, plain(SET))
    for pipeline in (16, 100):
        race(builds, f"GET, P={pipeline}", plain(GET, pipeline))
    for what, command in WRITES.items():
        race(builds, what, plain(command))


@scope()
def collections(rows: list[Use]) -> None:
    builds = single_nodes()
    for row in rows:
        if row.fill[0]:
            fill(builds, plain(row.fill[1]), row.fill[0])
        race(builds, row.name, plain(row.command))


def lone() -> None:
    strings()
    for rows in bench_redis.COLLECTIONS:
        collections(rows)


def cores() -> None:
    builds = single_nodes("--spread", "0", "--cores", two_cores())
    fill(builds, plain(SET))
    for use in bench_spread.COSTS:
        race(builds, f"two cores, {use.name}", plain(use.command), REQUESTS // use.weight)


def nodes() -> None:
    builds = [start_cluster(3, program=program) for program in programs()]
    for three in builds:
        spread(three)
    clients: dict[str, Callable[[str], Load]] = {"plain clients": plain, "cluster clients": at_masters, "not spread": unspread}
    for kind, load_of in clients.items():
        fill(builds, load_of(SET))
        race(builds, f"three nodes, {kind}, SET", load_of(SET))
        race(builds, f"three nodes, {kind}, GET", load_of(GET), 2 * REQUESTS)
