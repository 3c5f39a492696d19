"""The row `overwrite` of scripts/bench.sh: the highest rate of overwriting, twice that rate, and 80 % of it for ten minutes.

Readers with connections of their own run beside each load. The writers send every 4 ms, which counts into their latency. A generator that
wakes for each request takes so much of a machine's CPU quota that 80 % of the closed loop's rate overloads the node.
"""

import subprocess

from tests.harness.nodes import Node
from tests.harness.peers import Report, stolen_seconds
from tests.harness.processes import need

from .loadgen import keys_of, load, put_all, start_load
from .measure import MIB, VALUE_BYTES, WORK, scaled, shortened
from .report import bounded, result
from .servers import Server, bare_server, merged, start_node

# Merges take tens of seconds. A shorter time shows no steady state, however few the keys.
SETTLE_SECONDS, HIGHEST_SECONDS = shortened(120, 30), shortened(240, 90)
OVERLOAD_SECONDS, STEADY_SECONDS, QUIET_SECONDS = shortened(60, 5), shortened(600, 5), 10
KEYS = keys_of(scaled(4_000_000, 50_000), VALUE_BYTES)
WRITERS = ["--conns", "50", "--pipeline", "16", "--mix", "get=5,put=95", "--rest-us", "4000", *KEYS]
READERS = ["--rate", "2000", "--conns", "20", "--pipeline", "16", "--mix", "get=100", *KEYS]


def with_readers(node: Node, loop: list[str], warmup: int, length: int) -> tuple[Report, Report]:
    """The reports of the writers and of the readers."""
    times, seconds_max = ["--warmup", str(warmup), "--seconds", str(length)], warmup + length + 120
    readers = start_load(node, *READERS, *times, "--seed", str(length))
    return load(node, *loop, *WRITERS, *times, seconds_max=seconds_max), readers.report(seconds_max)


def get_p99_us(server: Server) -> float:
    return float(load(server, *READERS, "--warmup", "1", "--seconds", str(QUIET_SECONDS))["ops"]["get"]["p99_us"])


def bound(bare: Server, bytes_a_second: int) -> None:
    """The same readers at a bare server, while fio writes as many bytes as the node did."""
    need("fio")
    quiet = get_p99_us(bare)
    words = ["fio", "--name=bench-writes", f"--directory={WORK}", "--unlink=1", "--size=4g", "--rw=write", "--bs=256k", "--direct=1"]
    words += ["--fdatasync=2", f"--rate={bytes_a_second}", "--time_based", f"--runtime={QUIET_SECONDS + 1}"]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL) as writer:
        during = get_p99_us(bare)
    if writer.returncode:
        raise RuntimeError(f"fio ended with code {writer.returncode}")
    what = f"a bare server beside {bytes_a_second // MIB} MiB/s of durable writes: get p99 over quiet ({quiet:.0f} µs)"
    bounded("overwrite", what, during / quiet, unit=" ×")


def show(what: str, report: Report) -> None:
    result("overwrite", f"{what}: rate", "", f"{report['rate_reached']:.0f}/s", None)
    bounded("overwrite", "longest gap without an answer meanwhile", report["longest_gap_ms"], high=50, unit=" ms")


def run() -> None:
    node = start_node("--memory", "512MiB")
    put_all(node, *KEYS)
    highest, _ = with_readers(node, ["--closed"], SETTLE_SECONDS, HIGHEST_SECONDS)
    show(f"closed loop, {HIGHEST_SECONDS} s after {SETTLE_SECONDS} s of it", highest)
    over, _ = with_readers(node, ["--rate", str(int(2 * highest["rate_reached"]))], 2, OVERLOAD_SECONDS)
    show(f"open loop at twice that rate, {OVERLOAD_SECONDS} s", over)
    merged(node)
    quiet, written, stolen = get_p99_us(node), node.written_bytes(), stolen_seconds()
    steady, read = with_readers(node, ["--rate", str(int(0.8 * highest["rate_reached"]))], 2, STEADY_SECONDS)
    written, stolen = node.written_bytes() - written, stolen_seconds() - stolen
    node.stop()
    show(f"open loop at 80 %, {STEADY_SECONDS} s, {100 * stolen / STEADY_SECONDS:.0f} % stolen", steady)
    bounded("overwrite", "put p99", steady["ops"]["put"]["p99_us"] / 1000, unit=" ms")
    bounded("overwrite", "put p99.9", steady["ops"]["put"]["p999_us"] / 1000, high=100, unit=" ms")
    bounded("overwrite", f"get p99 over quiet ({quiet:.0f} µs)", read["ops"]["get"]["p99_us"] / quiet, high=2, unit=" ×")
    bound(bare_server(VALUE_BYTES, "--read", node.data / "tables"), written // STEADY_SECONDS)
