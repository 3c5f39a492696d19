"""The row `tail` of scripts/bench.sh: the p99 of the owner's workload at rising rates, beside Redis.

The load is an open loop of 91 % gets and 9 % durable puts, with values of 1 KiB, Zipf 0.99 and 50 connections. The servers take turns, and
each point is the median of five passes. All passes have the same hot keys. `tail.svg` draws the gets' p99 against the rate.
"""

import math
import mmap
import os
import time
from collections.abc import Collection
from typing import NamedTuple

from tests.harness.peers import stolen_seconds
from tests.harness.processes import CPUS, scope

from .loadgen import keys_of, load, put_all
from .measure import KEY_BYTES, MIB, VALUE_BYTES, WORK, gaps_of, medians, scaled, watch_gaps
from .report import bounded, result
from .servers import Server, Several, bare_server, founded, over_resp, start_node, start_redis, three_redis
from .tail_picture import Panel, draw

# Keys that all fit into a large memory, and keys of four times a small one. Redis always has all of them in memory.
LARGE_MEMORY_MIB, MEMORY_MIB = 1024, 128
FEW_KEYS = scaled(50_000, 5_000)
MANY_KEYS = scaled(4 * MEMORY_MIB * MIB // (KEY_BYTES + VALUE_BYTES), 5_000)
RATES = (5_000, 10_000, 20_000, 35_000, 50_000, 100_000)
JUDGED_RATES = (50_000, 100_000)
PASSES = 5
SECONDS = scaled(3)
WARM_SECONDS = scaled(20)
BOUND_US = 1000
# A server that has a p99 of this much is not tried at higher rates.
OVERLOADED_US = 50_000
PEER, BARE = "Redis", "bare I/O"
MIX = "get=91,put=9"


class Point(NamedTuple):
    """Latencies in µs, and what the machine did meanwhile."""

    get_p50: float
    get_p99: float
    put_p99: float
    flushes_a_second: float
    stolen_percent: float


def flushes() -> int:
    """Flush requests of all disks so far."""
    with open("/proc/diskstats", encoding="ascii") as table:
        return sum(int(row[18]) for row in map(str.split, table) if len(row) > 18 and os.path.exists(f"/sys/block/{row[2]}/device"))


def one_pass(side: Server, keys: int, rate: int, seed: int, seconds: int = SECONDS, mix: str = MIX) -> Point:
    flags = [*keys_of(keys, VALUE_BYTES), "--conns", 50, "--mix", mix, "--dist", "zipf:0.99", "--rate", rate, "--seed", seed]
    flushed, stolen = flushes(), stolen_seconds()
    ops = load(side, *flags, "--hot-seed", "1", "--warmup", "1", "--seconds", str(seconds))["ops"]
    machine = (flushes() - flushed) / (seconds + 1), 100 * (stolen_seconds() - stolen) / (seconds + 1)
    return Point(ops["get"]["p50_us"], ops["get"]["p99_us"], ops["put"]["p99_us"] if "put" in ops else math.nan, *machine)


def median_points(sides: Collection[Server], keys: int, rate: int, first_seed: int, mix: str = MIX) -> list[Point]:
    """The sides take turns. Each round has the next seed."""
    rounds = [[one_pass(side, keys, rate, first_seed + number, mix=mix) for side in sides] for number in range(PASSES)]
    return [Point(*medians(passes)) for passes in zip(*rounds, strict=True)]


def filled(sides: dict[str, Server], keys: int) -> dict[str, Server]:
    """Stores all keys, and warms the servers' caches."""
    for name, side in sides.items():
        put_all(side, *keys_of(keys, VALUE_BYTES))
        one_pass(side, keys, RATES[2], 1, SECONDS if name == PEER else WARM_SECONDS)
    return sides


def sweep(title: str, sides: dict[str, Server], keys: int, mix: str = MIX) -> dict[str, dict[int, Point]]:
    """Measures each server at rising rates until it is overloaded."""
    points: dict[str, dict[int, Point]] = {name: {} for name in sides}
    for step, rate in enumerate(RATES):
        sides = {name: side for name, side in sides.items() if all(point.get_p99 < OVERLOADED_US for point in points[name].values())}
        for name, point in zip(sides, median_points(sides.values(), keys, rate, 2 + step * PASSES, mix), strict=True):
            points[name][rate] = point
            got = "get p50 {:.0f} µs, p99 {:.0f} µs; put p99 {:.0f} µs; {:.0f} flushes/s; {:.0f} % stolen".format(*point)
            got = got.replace("put p99 nan µs", "no puts")
            result("tail", f"{title}, {rate}/s: {name}", "", got, None)
    for name, curve in points.items():
        held = max((rate for rate, point in curve.items() if point.get_p99 < BOUND_US), default=0)
        result("tail", f"{title}: highest rate with a get p99 under 1 ms: {name}", "", f"{held}/s", None)
    return points


def judge(points: dict[str, dict[int, Point]]) -> None:
    for name, curve in points.items():
        for rate in (rate for rate in JUDGED_RATES if name not in (PEER, BARE) and rate in curve and rate in points[PEER]):
            ours, theirs = curve[rate], points[PEER][rate]
            bounded("tail", f"{name}, {rate}/s: get p99 over Redis's", ours.get_p99 / theirs.get_p99, high=0.25, unit=" ×")
            bounded("tail", f"{name}, {rate}/s: put p99 over Redis's", ours.put_p99 / theirs.put_p99, high=0.5, unit=" ×")


def bare_bound(title: str, tables: str, read_percent: int) -> dict[str, dict[int, Point]]:
    """A bare server that reads its disk as often as the node did, and makes 400 durable writes a second."""
    reads = ["--read", tables, "--read-percent", str(read_percent)] if read_percent else []
    bare = bare_server(VALUE_BYTES, *reads, "--log", "wal", "--groups", "400")
    return sweep(f"{title}, {read_percent} % disk reads", {BARE: bare}, MANY_KEYS, "get=100")


@scope()
def on_one_node(title: str, keys: int, memory_mib: int) -> dict[str, dict[int, Point]]:
    native, resp = (start_node("--memory", f"{memory_mib}MiB") for _ in range(2))
    redis = start_redis(fsync="always")
    points = sweep(title, filled({"ringkv, native": native, "ringkv, Redis port": over_resp([resp]), PEER: redis}, keys), keys)
    metrics = native.settled_metrics()
    native.stop()
    resp.stop()
    redis.kill()
    percent = round(100 * metrics.sum("disk_reads_total") / (metrics.sum("requests_total", 'command="get"') / 0.91))
    return points | bare_bound(title, os.path.join(native.data, "tables"), percent)


@scope()
def on_three_nodes(title: str) -> dict[str, dict[int, Point]]:
    """Gets are at `one`, because Redis answers them from one copy, too."""
    nodes = founded(3, "--memory", f"{MEMORY_MIB}MiB", "--redis-port", "off")
    return sweep(title, filled({"ringkv, native": Several(nodes, "--level", "one,quorum"), PEER: three_redis()}, MANY_KEYS), MANY_KEYS)


def bound() -> None:
    """What flushes alone do to this machine: two threads that only read the clock, beside durable writes of the load's bytes."""
    path, file_bytes = os.path.join(WORK, "bench-flushes"), 32 * MIB
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_DIRECT | os.O_DSYNC)
    os.unlink(path)
    os.pwrite(file, mmap.mmap(-1, file_bytes), 0)
    for rate, block_bytes in ((0, 0), (400, 12_288), (2_400, 4_096)):
        threads = watch_gaps(CPUS[:2], 2 * SECONDS)
        began, flushed = time.monotonic(), flushes()
        for number in range(2 * SECONDS * rate):
            if threads[0].poll() is not None:
                break
            time.sleep(max(0, began + number / rate - time.monotonic()))
            os.pwrite(file, mmap.mmap(-1, block_bytes), number % (file_bytes // block_bytes) * block_bytes)
        lost = max(gaps_of(thread)["lost_percent"] for thread in threads)
        what = f"no server, {(flushes() - flushed) / (2 * SECONDS):.0f} flushes/s: a busy thread stands still for over 0.5 ms"
        result("tail", what, "", f"{lost:.1f} % of the time", None)
    os.close(file)


def run() -> None:
    bound()
    in_memory, on_disk, three = "one node, data in memory", "one node, data 4 × memory", "three nodes, data 4 × memory"
    cases = {in_memory: on_one_node(in_memory, FEW_KEYS, LARGE_MEMORY_MIB)}
    judge(cases[in_memory])
    cases[on_disk] = on_one_node(on_disk, MANY_KEYS, MEMORY_MIB)
    cases[three] = on_three_nodes(three)
    panels = [
        Panel(title, {name: [(rate, point.get_p99) for rate, point in curve.items()] for name, curve in points.items()})
        for title, points in cases.items()
    ]
    with open(os.path.join(WORK, "tail.svg"), "w", encoding="utf-8") as picture:
        picture.write(draw(panels))
