"""The row `overview` of scripts/bench.sh: the first table of docs/reference/performance.md. It is written to target/figures/overview.md.

Both servers have each write on disk before they answer. They take turns, and each figure is the median of its server's passes.
"""

import time
from functools import partial
from pathlib import Path

from tests.harness.processes import scope

from .bench_groups import IDLE_SECONDS, spread, start_cluster, start_lone
from .loadgen import median_pass
from .measure import WORK, in_turns
from .redis_loads import EVAL_LIMITER, GET, MGET, MSET, SET, WRITES, Use, set_all
from .report import bounded
from .servers import Server, over_resp, redis_with_log, three_redis

ROUNDS = 5
HEAD = "| use | a second | Redis | p99 in ms | Redis | CPU in µs | Redis | CPU ratio |\n" + "| --- " * 8 + "|"

single = partial(Use, weight=8, pipeline=1)
EVERYWHERE = [
    single("GET", GET, weight=4),
    single("SET", SET),
    Use("GET, P=16", GET),
    Use("SET, P=16", SET, weight=2),
    single("MGET of 10", MGET),
    single("MSET of 10", MSET, weight=40),
    single("a rate limiter in Lua", EVAL_LIMITER, weight=16),
]
ALONE = [
    *(single(name, WRITES[name]) for name in ("INCR", "LPUSH", "HSET", "SADD", "ZADD")),
    single("SCAN of 100", "scan 0 count 100", weight=20),
    single("SETBIT in 1 MB", "eval \"return redis.call('setbit', KEYS[1], 7e6 + ARGV[1], 1)\" 1 bits __rand_int__", weight=20),
]


def rate(value: float) -> str:
    return f"{value / 1000:.0f}k" if value >= 10_000 else f"{value / 1000:.1f}k"


def compare(where: str, sides: list[Server], uses: list[Use]) -> list[str]:
    set_all(*sides)
    lines = []
    for use in uses:
        ours, peer = map(median_pass, in_turns(ROUNDS, sides, use.run))
        name, ratio = f"{where}: {use.name}", ours.cpu_us / peer.cpu_us
        bounded("overview", f"{name}: CPU over Redis's", ratio, unit=" ×")
        figures = [f"{figure:.1f}" for figure in (ours.p99_us / 1000, peer.p99_us / 1000, ours.cpu_us, peer.cpu_us, ratio)]
        lines.append(f"| {' | '.join([name, rate(ours.rate), rate(peer.rate), *figures])} |")
    return lines


def overview() -> None:
    with scope():
        lines = compare("one node", [start_lone(), redis_with_log("always")], EVERYWHERE + ALONE)
    nodes, peers = start_cluster(3), three_redis()
    spread(nodes)
    time.sleep(IDLE_SECONDS / 2)
    lines += compare("three nodes", [over_resp(nodes), peers], EVERYWHERE)
    Path(WORK, "overview.md").write_text("\n".join([HEAD, *lines, ""]), encoding="utf-8")
