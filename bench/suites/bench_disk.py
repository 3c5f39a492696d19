"""The rows `disk` and `share` of scripts/bench.sh: one node with much more data than memory. Each server gets one fill."""

import itertools
import json
import re
import shutil
import statistics
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.harness.nodes import Node
from tests.harness.processes import Missing, folder, need, on_cpu

from .bench_overwrite import HIGHEST_SECONDS, SETTLE_SECONDS
from .loadgen import SECONDS, Pass, absent_keys, closed, keys_of, load, measured, median_pass, put_all, rate_and_p99
from .measure import KEY_BYTES, MIB, NODE_CPU, PASSES, VALUE_BYTES, WORK, Meter, Sampler, children_seconds, disk_usage, medians, scaled
from .report import bounded, result, spread_of
from .servers import bare_server, if_installed, merged, start_node, version_of

DISK_KEYS = scaled(16_000_000, 50_000)
MEMORY_MIB = 512
# fio takes only whole seconds.
READ_SECONDS = max(1, int(SECONDS))
ALONE, PIPED = "32 connections, P=1", "2 connections, P=16"
# Gets of 32 at a time: over a connection each, where each pays its own way through the network, and 16 to a connection.
SHAPES = {ALONE: closed("get", 1, 1, READ_SECONDS, conns=32), PIPED: closed("get", 16, 1, READ_SECONDS, conns=2)}


class Rocks(NamedTuple):
    """The rates of RocksDB, and the µs of CPU for a put of its fill."""

    fill: float
    cpu_us: float
    reads: float
    missing: float


def on_node_cpu(program: str, *words: str, seconds_max: int) -> str:
    """The output of a peer that makes its own load."""
    need(program)
    line = [*on_cpu(NODE_CPU), program, *words]
    done = subprocess.run(line, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds_max)
    if done.returncode:
        raise RuntimeError(f"{program}: {(done.stdout + done.stderr)[-300:]}")
    return done.stdout


def db_bench(*flags: str) -> float:
    """RocksDB's own benchmark, in its process. Returns operations a second."""
    words = [f"--db={folder()}/rocksdb", f"--key_size={KEY_BYTES}", f"--value_size={VALUE_BYTES}", f"--num={DISK_KEYS}"]
    words += [f"--cache_size={MEMORY_MIB // 2 * MIB}", f"--write_buffer_size={64 * MIB}", "--bloom_bits=10", "--compression_type=none"]
    words += ["--use_direct_reads=true", "--use_direct_io_for_flush_and_compaction=true", "--cache_index_and_filter_blocks=false"]
    said = on_node_cpu("db_bench", *words, "--max_background_jobs=2", "--threads=1", "--statistics=false", *flags, seconds_max=3600)
    if not (found := re.search(r"^\w+\s*:\s*[\d.]+ micros/op (\d+) ops/sec", said, re.M)):
        raise RuntimeError(f"db_bench said nothing of use: {said[-300:]}")
    return float(found[1])


def rocksdb() -> Rocks:
    version_of("db_bench")
    before, rate, reads = children_seconds(), db_bench("--benchmarks=filluniquerandom"), scaled(2_000_000, 20_000)
    cpu_us = 1e6 * (children_seconds() - before) / DISK_KEYS
    # 32 threads, so that as many reads are under way as in `SHAPES`; each makes a share of them.
    present = db_bench("--benchmarks=readrandom", "--use_existing_db=true", "--threads=32", f"--reads={reads // 32}")
    return Rocks(rate, cpu_us, present, db_bench("--benchmarks=readmissing", "--use_existing_db=true", f"--reads={reads}"))


def fio_reads(tables: Path) -> tuple[float, float]:
    """4 KiB random reads at depth 32 of the node's own files, so of the same bytes wherever the host caches them: how many a second, and
    the µs of CPU each."""
    words = ["--name=read", f"--opendir={tables}", "--file_service_type=random", "--readonly", "--rw=randread", "--bs=4k", "--iodepth=32"]
    words += ["--ioengine=io_uring", "--direct=1", "--time_based", f"--runtime={READ_SECONDS}", "--output-format=json"]
    said = on_node_cpu("fio", *words, seconds_max=900)
    # Remarks of its own come before the report.
    job = json.loads(said[said.index("{") :])["jobs"][0]
    iops = job["read"]["iops"]
    return iops, 1e4 * (job["usr_cpu"] + job["sys_cpu"]) / iops


def fill(row: str, node: Node, count: int, shows_gap: bool = False) -> tuple[float, float]:
    """Returns the rate, and the µs of CPU for a put."""
    meter, report = Meter(node), put_all(node, *keys_of(count, VALUE_BYTES))
    rate, cpu_us, gap = report["rate_reached"], meter.us_each(count), f", gap {report['longest_gap_ms']:.0f} ms" if shows_gap else ""
    result(row, f"fill of {count} keys × 1 KiB in random order, durable", "", f"{rate:.0f}/s, {cpu_us:.2f} µs CPU{gap}", None)
    return rate, cpu_us


def absent_rate(row: str, node: Node, count: int, warmup: int, seconds: float) -> float:
    rate = measured(node, *absent_keys(count), *closed("get", 100, warmup, seconds, conns=1)).rate
    result(row, "absent keys, P=100", "", f"{rate:.0f}/s", None)
    return rate


def disk() -> None:
    rocks = None
    with if_installed():
        rocks = rocksdb()
    shutil.rmtree(folder() / "rocksdb", ignore_errors=True)
    node = start_node("--memory", f"{MEMORY_MIB}MiB")
    rate, cpu_us = fill("disk", node, DISK_KEYS)
    if rocks:
        result("disk", "RocksDB filluniquerandom (log not synced)", "", f"{rocks.fill:.0f}/s, {rocks.cpu_us:.2f} µs CPU", None)
        bounded("disk", "CPU an insert over RocksDB's", cpu_us / rocks.cpu_us, high=0.7, unit=" ×")
        bounded("disk", "fill rate over RocksDB's", rate / rocks.fill, low=1.0, unit=" ×")
    disk_gets(node, rocks)
    rate = absent_rate("disk", node, DISK_KEYS, 2, 2 * SECONDS)
    if rocks:
        bounded("disk", f"over RocksDB's readmissing in its process ({rocks.missing:.0f}/s)", rate / rocks.missing, low=1.0, unit=" ×")
    node.stop()


def disk_gets(node: Node, rocks: Rocks | None) -> None:
    keys, tables = keys_of(DISK_KEYS, VALUE_BYTES), node.data / "tables"
    busy = measured(node, *keys, *SHAPES[ALONE])
    result("disk", f"get from disk, {ALONE}, right after the fill, merges running", "", rate_and_p99(busy), None)
    merged(node)
    fio, passes = [], {shape: list[Pass]() for shape in SHAPES}
    # A seed of its own for each load: the same one would ask for the same keys, which are cached by then.
    seeds = itertools.count(2)
    # A block of a table spans two pages.
    bare_rates = {(shape, pages): list[float]() for shape in SHAPES for pages in (1, 2)}
    for _ in range(PASSES):
        with if_installed():
            fio.append(fio_reads(tables))
        for shape, flags in SHAPES.items():
            for pages in (1, 2):
                server = bare_server(VALUE_BYTES, "--read", tables, "--read-pages", pages)
                bare_rates[shape, pages].append(load(server, *keys, *flags)["rate_reached"])
                server.kill()
            meter, one = Meter(node), measured(node, *keys, *flags, "--seed", next(seeds))
            # The second of warming up is the node's too.
            passes[shape].append(one._replace(cpu_us=meter.us_each(one.rate * (READ_SECONDS + 1))))
    for (shape, pages), reached in bare_rates.items():
        result("disk", f"a bare server that reads {4 * pages} KiB for each get, {shape}", "", f"{statistics.median(reached):.0f}/s", None)
    ours = {shape: median_pass(own) for shape, own in passes.items()}
    for shape, one in ours.items():
        result("disk", f"get from disk, {shape}, merges ended", "", rate_and_p99(one), None)
    result("disk", f"CPU of such a get, {PIPED}", "", f"{spread_of([one.cpu_us for one in passes[PIPED]])} µs", None)
    if fio:
        iops, cpu_us = medians(fio)
        result("disk", "fio's 4 KiB random reads, depth 32", "", f"{iops:.0f}/s, {cpu_us:.2f} µs CPU", None)
        for shape, goal in ((ALONE, 0.4), (PIPED, 0.6)):
            bounded("disk", f"over them, {shape}", ours[shape].rate / iops, low=goal, unit=" ×")
    if rocks:
        for shape, one in ours.items():
            what = f"{shape}, over RocksDB's readrandom of 32 threads ({rocks.reads:.0f}/s)"
            bounded("disk", what, one.rate / rocks.reads, low=1.0, unit=" ×")


def share() -> None:
    """A node's share of a large cluster's data: far more than its memory, filled, read, overwritten, and started again after kill -9."""
    count = scaled(40_000_000, 100_000)
    raw, free = count * (KEY_BYTES + VALUE_BYTES), shutil.disk_usage(WORK).free
    if free < 1.45 * raw:
        raise Missing(f"the disk has {free / 1e9:.0f} GB free, and this needs {1.45 * raw / 1e9:.0f}")
    node, keys = start_node("--memory", f"{MEMORY_MIB}MiB"), keys_of(count, VALUE_BYTES)

    @contextmanager
    def disk_watched() -> Iterator[None]:
        peak = Sampler(lambda: sum(disk_usage(node.data)))
        yield
        bounded("share", "highest use of the disk meanwhile, over the data's bytes", peak.finish() / raw, high=1.4, unit=" ×")

    with disk_watched():
        fill("share", node, count, shows_gap=True)
    merged(node)
    gets = measured(node, *keys, *closed("get", 1, 1, 2 * READ_SECONDS, conns=32))
    result("share", "get, depth 32, merges ended", "", rate_and_p99(gets), None)
    absent_rate("share", node, count, 1, 2 * READ_SECONDS)
    with disk_watched():
        report = load(node, *keys, *closed("put", 16, SETTLE_SECONDS, HIGHEST_SECONDS), seconds_max=3600)
        got = f"{report['rate_reached']:.0f}/s, {report['longest_gap_ms']:.0f} ms"
        result("share", "overwriting, closed loop: rate, longest gap", "", got, None)
    node.restart()
    bounded("share", "kill -9, then seconds to the ready line", node.start_seconds, high=5, unit=" s")
    node.stop()
