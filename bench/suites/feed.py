"""The row `feed` of scripts/bench.sh: what the change feed, archives and mirrors cost.

The nodes of a cluster share one CPU, and its database is spread. The load and the tools have the other CPU.
"""

import itertools
import os
import random
import re
import statistics
import subprocess
import threading
import time
from pathlib import Path

from tests.harness.archives import Archive
from tests.harness.nodes import Node
from tests.harness.peers import Load
from tests.harness.processes import ROOT, Process, built, folder, need, scope, wait_for, workers

from . import bench_instructions
from .loadgen import answered, requests, start_load
from .measure import MIB, PASSES, Meter, Sampler, pinned, scaled
from .report import bounded, result
from .servers import Several, founded, merged, over_resp, start_node

ROW = "feed"
SHAPES = {1: "one node", 3: "three nodes"}
SECONDS = scaled(8, 2)
# Flushes and compactions have ended when nothing is written for this time.
SETTLE_S = 0.5


def start(count: int, has_feed: bool = True) -> list[Node]:
    flags = ["--memory", "512MiB", "--spin-us", "0"]
    nodes = founded(count, *flags) if count > 1 else [start_node(*flags)]
    if count > 1:
        nodes[0].tool("database", "spread", 0)
    if has_feed:
        nodes[0].tool("feed", "on")
    return nodes


def start_sets(node: Node, *flags: object, value_bytes: int = 100) -> Load:
    usual = f"--mix put=100 --keys 1M --dist uniform --value {value_bytes} --conns 50 --seed {random.randrange(1 << 30)}"
    usual += " --warmup 0" if "--seconds" in flags else ""
    return start_load(over_resp([node]), *usual.split(), *flags)


def sets(nodes: list[Node], count: int, value_bytes: int = 100, pipeline: int = 16) -> None:
    report = start_sets(nodes[0], "--closed", "--pipeline", pipeline, "--requests", count, value_bytes=value_bytes).report(600)
    assert requests(report) >= count and not report["errors"], report["errors"]


def instructions() -> None:
    if not (earlier := os.environ.get("RINGKV_EARLIER")):
        return result(ROW, "feed off: instructions", "≤ 1.005 ×", "needs RINGKV_EARLIER", None)
    need("valgrind")
    before, after = (bench_instructions.count(*side, loads=["SET", "GET"]) for side in [("earlier", earlier), ("ringkv", built())])
    for what, got in after.items():
        figure = f"feed off: instructions of {what}, {got:.0f} over {before[what]:.0f}"
        bounded(ROW, figure, got / before[what], high=1.005, unit=" ×", digits=3)


@scope()
def build_seconds(tree: Path) -> float:
    subprocess.run(["cargo", "fetch", "--locked", "--quiet"], cwd=tree, check=True)
    began, settings = time.monotonic(), {"CARGO_TARGET_DIR": str(folder()), "RUSTC_WRAPPER": ""}
    subprocess.run(["cargo", "build", "--release", "--locked", "--quiet"], cwd=tree, env=os.environ | settings, check=True)
    return time.monotonic() - began


def build() -> None:
    if not (earlier := os.environ.get("RINGKV_EARLIER_TREE")):
        return result(ROW, "the first release build", "≤ 1.1 ×", "needs RINGKV_EARLIER_TREE", None)
    before, after = build_seconds(Path(earlier)), build_seconds(ROOT)
    bounded(ROW, f"the first release build, {after:.0f} over {before:.0f} s", after / before, high=1.1, unit=" ×")


def costs() -> None:
    """Both sides run in turn. The figures include flushes and compactions."""
    for (size, shape), pipeline in itertools.product(SHAPES.items(), (1, 16)):
        with scope():
            sides, count = [start(size, has_feed) for has_feed in (False, True)], scaled(150_000 // size, 1000)
            cpu, disk = [0.0, 0.0], [0.0, 0.0]
            for number in range(1 + PASSES):
                for side, nodes in enumerate(sides):
                    written, meter = Several(nodes).written_bytes(), Meter(*nodes)
                    sets(nodes, count, 1024, pipeline)
                    written = merged(*nodes, pause_s=SETTLE_S) - written
                    # The first pass makes the files of the WAL.
                    if number > 0:
                        disk[side] += written
                        cpu[side] += 1e6 * meter.seconds()
            for what, unit, (off, on), goal in [("CPU", "µs", cpu, 1.3), ("disk", "B", disk, 2.2)]:
                figure = f"{shape}, SET of 1 KiB, P={pipeline}: {what}, on over off ({off / count / PASSES:.1f} {unit})"
                bounded(ROW, figure, on / off, high=goal, unit=" ×")


def consume(node: Node, seen: list[float], is_over: threading.Event) -> None:
    """Reads the whole feed, and notes when each probe arrives. It only searches the replies, since Python is too slow to decode them."""
    client = node.redis()
    after = re.findall(rb"feed_first_id:(\S+)", client.call("feed status"))[0]
    while not is_over.is_set():
        client.send([["xread", "block", "200", "streams", "__feed__", after], "echo the-end"])
        reply = bytearray()
        while not reply.endswith(b"the-end\r\n"):
            assert (some := client.socket.recv(MIB)), "the node has closed the connection"
            reply += some
        assert not reply.startswith(b"-"), reply
        seen += [time.monotonic()] * reply.count(b"the-probe")
        after = [after, *re.findall(rb"\n(\d{13}-\d+)\r", bytes(reply[-4096:]))][-1]


def lag() -> None:
    """From the acknowledgement of a write until a consumer at another node has it."""
    nodes, written, seen = start(3), list[float](), list[float]()
    rate = int(start_sets(nodes[0], "--closed", "--seconds", SECONDS / 2).report(600)["rate_reached"] / 2)
    (client := nodes[0].redis()).call("feed off")
    client.call("feed on")
    with workers(1) as (threads, is_over):
        consumer, load = threads.submit(consume, nodes[1], seen, is_over), start_sets(nodes[0], "--rate", rate, "--seconds", SECONDS)
        while load.is_running():
            client.call("rpush probes the-probe")
            written.append(time.monotonic())
            time.sleep(0.01)
        wait_for("the consumer catches up", lambda: len(seen) >= len(written) or consumer.done())
    consumer.result()
    answered(load.report())
    lags = statistics.quantiles([1000 * (there - here) for here, there in zip(written, seen, strict=True)], n=100, method="inclusive")
    bounded(ROW, f"consumer lag at {rate} SET/s, half of the highest rate: p99", lags[98], high=250, unit=" ms", digits=0, p50=lags[49])


@scope()
def lost_seconds(after_s: float) -> float:
    nodes, archive, written = start(3), Archive(), list[float]()
    (archiver := archive.archiver(nodes[0])).await_line("saved a base")
    load = start_sets(nodes[0], "--rate", scaled(10_000), "--seconds", 60)
    client, until = nodes[0].redis(), time.monotonic() + after_s
    while time.monotonic() < until:
        client.call("incr probe")
        written.append(time.monotonic())
    for process in [archiver, *nodes, load]:
        process.kill()
    archive.tool("restore", "--port", (target := start(1, False)[0]).port)
    return written[-1] - written[min(int(target.redis().call("get probe") or 0), len(written) - 1)]


def loss() -> None:
    """All nodes and the archiver die at once, at different points of the archiver's second."""
    lost = [lost_seconds(2 + number / PASSES) for number in range(PASSES)]
    bounded(ROW, f"writes lost with the whole cluster, the worst of {PASSES}", max(lost), high=2, unit=" s", all=lost)


def archived(archive: Archive, nodes: list[Node], count: int) -> tuple[float, float, int]:
    """Writes, and then lets an archiver catch up. Returns the nodes' CPU for each of the two, and the moment after them."""
    archiver = archive.archiver(nodes[0])
    wait_for("the archive has a base", archive.ranges)
    archiver.await_line("archiving to")
    archiver.stop()
    meter = Meter(*nodes)
    sets(nodes, count)
    merged(*nodes, pause_s=SETTLE_S)
    writing = meter.seconds()
    archiver.spawn()
    moment = archive.await_now(nodes[0])
    archiver.stop()
    return writing, meter.seconds() - writing, moment


@scope()
def restored(archive: Archive, size: int, moment: int) -> tuple[float, float, float]:
    """Returns the seconds of the restore, those of the nodes' CPU, and the tool's highest memory in MiB."""
    nodes = start(size, False)
    meter = Meter(*nodes)
    tool = Process("restore", *pinned([built(), "restore", *archive.words]), "--port", nodes[0].port, "--at", moment, "--quorum", "keep")
    memory = Sampler(tool.peak_mib)
    if tool.process.wait() != 0:
        raise tool.failure()
    seconds = time.monotonic() - tool.began
    merged(*nodes, pause_s=SETTLE_S)
    return seconds, meter.seconds(), memory.finish()


def replay() -> None:
    for size, shape in SHAPES.items():
        with scope():
            source, reader, moment = archived(archive := Archive(), start(size), count := scaled(1_000_000 // size, 1000))
            over = f"over the source's ({1e6 * source / count:.1f} µs a SET)"
            bounded(ROW, f"{shape}: replay's CPU {over}", restored(archive, size, moment)[1] / source, high=1, unit=" ×")
            bounded(ROW, f"{shape}: reading's CPU {over}", reader / source, high=0.1, unit=" ×")


def restore() -> None:
    archive, nodes, count = Archive(), start(1), scaled(300_000, 1000)
    moments = [archived(archive, nodes, more)[2] for more in (count, 9 * count)]
    (short, _, small), (long, _, large) = (restored(archive, 1, moment) for moment in moments)
    bounded(ROW, f"restore of {10 * count:,} changes ({long:.1f} s) over a tenth: time", long / short, high=12, unit=" ×")
    bounded(ROW, f"  the tool's memory ({small:.0f} MiB for a tenth)", large, high=256, unit=" MiB", digits=0)
