"""The row `instructions` of scripts/bench.sh: the instructions that a node runs for a request, counted by callgrind.

A worker waits in BLPOP beside the Redis commands, and a second node shows what that costs. `RINGKV_EARLIER` names a program to compare
with. Timers count too, so a busy machine adds a few percent: compare only within one run.
The profiles stay in the folder of the figures, for `callgrind_annotate`.
"""

import os
import re
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path

from tests.harness.nodes import Node
from tests.harness.processes import built, need, scope

from .loadgen import load
from .measure import WORK, scaled
from .redis_loads import GET, SET, WRITES, bench
from .report import bounded
from .servers import start_node

KEYS = scaled(10_000, 1_000)
REQUESTS = scaled(40_000, 10_000)
PIPELINE = 16
CONNECTIONS = 8
RATIO_MAX = 1.03

# Sends so many requests to a node, with or without a waiting worker.
Load = Callable[[Node, int, bool], object]


def native(mix: str) -> Load:
    flags = ["--closed", "--conns", str(CONNECTIONS), "--pipeline", str(PIPELINE), "--keys", str(KEYS), "--value", "100"]
    return lambda node, count, _: load(node, *flags, "--dist", "uniform", "--mix", mix, "--requests", str(count))


def redis(command: str) -> Load:
    def send(node: Node, count: int, has_worker: bool) -> None:
        # Two runs of redis-benchmark may draw the same numbers. The elements must be new all the same.
        words = re.sub("(member|field):", rf"\g<1>{count}:", command)
        bench(node, words, PIPELINE, count, KEYS, CONNECTIONS, has_worker)

    return send


# Each read follows the write that makes its keys.
LOADS = {
    "put": native("put=100"),
    "get": native("get=100"),
    "SET": redis(SET),
    "GET": redis(GET),
    "LPUSH": redis("lpush queue __data__"),
    "ZADD": redis("zadd board __rand_int__ player:__rand_int__"),
    "HINCRBY": redis("hincrby user:__rand_int__ a 1"),
    **{f"{name} of many keys": redis(command) for name, command in WRITES.items() if name != "SET"},
}


@scope()
def count(name: str, program: str, has_worker: bool = True, loads: Iterable[str] = LOADS) -> dict[str, float]:
    """Instructions for each request of each load, in all threads of the node, after a pass that makes the keys."""
    profile = Path(WORK, f"callgrind-{name}")
    callgrind = ["valgrind", "--tool=callgrind", "--quiet", f"--callgrind-out-file={profile}", program]
    # Under valgrind, a thread that waits in io_uring stops all others.
    flags = ["--io", "epoll", "--memory", "2GiB", "--spin-us", "0"]
    node = start_node(*flags, program=callgrind)
    counts = {}
    for number, what in enumerate(loads, 1):
        send = LOADS[what]
        send(node, 3 * KEYS, has_worker)
        subprocess.run(["callgrind_control", "--zero", str(node.pid)], check=True, capture_output=True)
        send(node, REQUESTS, has_worker)
        subprocess.run(["callgrind_control", "--dump", str(node.pid)], check=True, capture_output=True)
        dump = Path(f"{profile}.{number}").rename(f"{profile}-{what}")
        counts[what] = int(re.findall(r"^totals: (\d+)", dump.read_text(), re.MULTILINE)[0]) / REQUESTS
    return counts


def instructions() -> None:
    need("valgrind")
    earlier = os.environ.get("RINGKV_EARLIER")
    before = count("earlier", earlier) if earlier else {}
    program = built()
    alone = count("alone", program, has_worker=False)
    for what, got in count("ringkv", program).items():
        if before:
            bounded("instructions", f"{what}: {got:.0f} over {before[what]:.0f}", got / before[what], high=RATIO_MAX, unit=" ×")
        else:
            bounded("instructions", what, got, digits=0)
        if what not in ("put", "get"):
            bounded("instructions", f"{what}: with a waiting worker over without", got / alone[what], high=RATIO_MAX, unit=" ×")
