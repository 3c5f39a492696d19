"""The row `spread` of scripts/bench.sh: one database on two cores, beside redis-server and beside a database that is not spread.

On a machine with two CPUs the load shares one of them with the node. CPU time is comparable there, but rates and waits are not what
a larger machine gives.
"""

import subprocess
import time
from collections.abc import Callable

from tests.harness.nodes import Node
from tests.harness.processes import built, scope

from . import bench_queues
from .measure import scaled
from .redis_loads import EVAL_TRANSFER, GET, MGET, MSET, SET, Use, pipe, set_all
from .report import bounded
from .servers import redis_with_log, start_lazy_node, two_cores

MOVED_KEYS = scaled(10_000_000, 100_000)
COSTS = [
    Use("SET", SET, 0.8),
    Use("GET", GET, 0.8),
    Use("MGET of 10 keys", MGET, 1.5, weight=5),
    Use("MSET of 10 keys", MSET, 2.0, weight=10),
    Use("a transfer in Lua", EVAL_TRANSFER, 3.0, weight=10),
]


def start(*flags: str) -> Node:
    return start_lazy_node("2GiB", *flags, "--cores", two_cores())


def busy_seconds(node: Node) -> list[float]:
    return list(node.settled_metrics().values("busy_seconds_total"))


@scope()
def costs() -> None:
    node = start("--spread", "0")
    servers = node, redis_with_log("everysec")
    set_all(*servers)
    for use in COSTS:
        before = busy_seconds(node)
        ours, theirs = (one.cpu_us for one in use.race(*servers))
        bounded("spread", f"{use.name}, P=16: CPU over Redis's ({ours:.2f} and {theirs:.2f} µs)", ours / theirs, high=use.goal)
        if use.weight == 1:
            spent = [has - had for has, had in zip(busy_seconds(node), before, strict=True)]
            bounded("spread", f"{use.name}: the busiest core's share", 100 * max(spent) / sum(spent), high=60, unit=" %", digits=0)


@scope()
def queues() -> None:
    nodes = [start("--spread", "0"), start()]
    bench_queues.compare("spread", ["BullMQ", "RQ"], (nodes[0].redis_port, 0), (nodes[1].redis_port, 0), 0.9)


def waits(node: Node, goes_on: Callable[[], bool]) -> tuple[float, int]:
    """Reads and writes known keys in turn. Returns the longest wait in milliseconds, and the number of wrong replies."""
    longest, wrong, at, client = 0.0, 0, 0, node.redis()
    while goes_on():
        at, began = (at + 7919) % MOVED_KEYS, time.monotonic()
        wrong += [reply.text for reply in client.pipeline([f"get key:{at}", f"set key:{at} {at:020}"])] != [b"%020d" % at, b"OK"]
        longest = max(longest, time.monotonic() - began)
    return 1000 * longest, wrong


def move() -> None:
    node = start()
    batches = (range(first, first + 100) for first in range(0, MOVED_KEYS, 100))
    pipe(node, (b"mset %s\r\n" % b" ".join(b"key:%d %020d" % (at, at) for at in batch) for batch in batches))
    began = time.monotonic() + 5
    quiet, _ = waits(node, lambda: time.monotonic() < began)
    spread = [built(), "database", "spread", "0", "--port", str(node.port)]
    with subprocess.Popen(spread, stdout=subprocess.DEVNULL) as tool:
        longest, wrong = waits(node, lambda: tool.poll() is None)
    bounded("spread", f"spreading {MOVED_KEYS:,} keys under load takes", time.monotonic() - began, unit=" s", digits=0)
    bounded("spread", "errors meanwhile", wrong + tool.returncode, high=0, digits=0)
    bounded("spread", f"longest wait of a client ({quiet:.0f} ms before the move)", longest, high=50, unit=" ms", digits=0)


def run() -> None:
    costs()
    queues()
    move()
