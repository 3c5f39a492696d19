"""The row `overload` of scripts/bench.sh: three nodes with data on disk get more requests than they can serve."""

import time
from pathlib import Path

from tests.harness.nodes import Node
from tests.harness.peers import Report
from tests.harness.processes import scope

from .bench_fleet import GETS_PER_PUT, MANY_KEYS, MEMORY_MIB, start
from .loadgen import finish
from .measure import WORK, scaled
from .overload_picture import draw
from .owner import SEEDS
from .report import bounded, note
from .servers import founded, merged, over_resp

ROW = "overload"
DEADLINE_MS = 100
SECONDS = scaled(5, 1)
RECOVERY_S = 2
# All loads have as many, because a request costs less if its connection has more of them.
CONNECTIONS = 12
# Each load, as a multiple of the highest rate, has the share of that rate which must be answered in time.
LOADS = {0.8: None, 1.2: None, 2: 0.9, 5: 0.7}


def offer(target: str, *flags: object, warmup: float = 1) -> Report:
    """Refused and late requests are a result."""
    usual = ["--mix", f"get={GETS_PER_PUT},put=1", "--warmup", warmup, "--seconds", SECONDS, "--seed", next(SEEDS)]
    return start(target, MANY_KEYS, *usual, *flags).report(codes=(0, 5, 6))


def at_rate(target: str, rate: float, warmup: float = 1) -> Report:
    deadline = f"{DEADLINE_MS}ms"
    flags = ["--rate", round(rate), "--conns", CONNECTIONS, "--deadline", deadline, "--available-within", deadline]
    return offer(target, *flags, warmup=warmup)


def p99_ms(report: Report) -> float:
    return max(float(op["p99_us"]) for op in report["ops"].values()) / 1000


def overload_one(name: str, nodes: list[Node], target: str) -> list[tuple[float, float]]:
    """Returns each offered load with the answers in time, both over the highest rate."""
    finish(start(target, MANY_KEYS, "--fill", "--pipeline", 32, "--conns", 6))
    merged(*nodes)
    highest = offer(target, "--conns", CONNECTIONS, "--pipeline", 64)["rate_reached"]
    bounded(ROW, f"{name}: highest rate, in a closed loop", highest, unit="/s", digits=0)
    before = p99_ms(at_rate(target, highest / 4))
    curve = []
    for times, goal in LOADS.items():
        report = at_rate(target, times * highest)
        curve.append((times, times * report["availability_percent"] / 100))
        bounded(ROW, f"{name}, at {times} × that: answered in time, over that rate", curve[-1][1], goal)
        bounded(ROW, f"{name}, at {times} × that: p99 of the answered", p99_ms(report), high=DEADLINE_MS, unit=" ms", digits=0)
        if report["generator_limit"]:
            note(report["generator_limit"])
    time.sleep(RECOVERY_S)
    after = p99_ms(at_rate(target, highest / 4, warmup=0))
    bounded(ROW, f"{name}: p99 at a quarter, {RECOVERY_S} s later, over before ({after:.1f}; {before:.1f} ms)", after / before, unit=" ×")
    bounded(ROW, f"{name}: peak memory of a node", max(node.peak_mib() for node in nodes), high=MEMORY_MIB + 64, unit=" MiB", digits=0)
    return curve


def overload() -> None:
    with scope():
        nodes = founded(3, "--memory", f"{MEMORY_MIB}MiB")
        native = overload_one("native", nodes, nodes[0].target)
    with scope():
        nodes = founded(3, "--memory", f"{MEMORY_MIB}MiB")
        nodes[0].tool("database", "spread", 0)
        redis = overload_one("Redis port", nodes, over_resp(nodes).target)
    Path(WORK, "overload.svg").write_text(draw({"quorum namespace": native, "Redis port": redis}), encoding="utf-8")
