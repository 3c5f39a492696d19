"""The row `regions` of scripts/bench.sh: linked namespaces at a round trip of 70 ms. It needs root, and leaves this process isolated.

East takes the load, and its three nodes share one CPU. West's nodes share the other CPU with the load.
"""

import itertools
import os
import signal
import statistics
import threading
import time
from contextlib import suppress
from pathlib import Path

from tests.faults.links import await_arrival, client_of, sinks_of
from tests.harness.archives import Archive
from tests.harness.machines import Machine
from tests.harness.nodes import Site, cluster
from tests.harness.peers import Load, Report
from tests.harness.processes import Process, scope, workers
from tests.harness.regions import DEVICES, Region, distant_machines
from tests.ringkv_client import Error

from .feed_regions import LOSS, NODES, ROUND_TRIP_MS, lags_of
from .loadgen import answered, keys_of, requests, start_load
from .measure import KEY_BYTES, LOAD_CPU, NODE_CPU, PASSES, VALUE_BYTES, Meter, middle_round, scaled, shortened
from .report import bounded, compared, result
from .servers import founded, merged

ROW = "regions"
FLAGS = ["--memory", "512MiB", "--spin-us", 0]
SECONDS, KEYS, CHANGED_KEYS = shortened(8, 2), scaled(200_000, 2000), scaled(30_000, 500)
PUT_BYTES, WRITERS = KEY_BYTES + VALUE_BYTES, 32


def start(region: Region, namespace: str, *flags: object, mix: str = "put=100", seconds: int = SECONDS) -> Load:
    usual = ["--mix", mix, *keys_of(KEYS, VALUE_BYTES), "--dist", "uniform", "--conns", 48, "--warmup", 0, "--seconds", seconds]
    return start_load(region.nodes[0], "--namespace", namespace, *usual, "--seed", time.monotonic_ns(), *flags)


def run(region: Region, namespace: str, *flags: object, mix: str = "put=100") -> Report:
    return answered(start(region, namespace, *flags, mix=mix).report(600, codes=(0, 5, 6)))


def cpu_us(region: Region, namespace: str, rate: int, sink: Region | None = None) -> float:
    """The CPU of the region's nodes for a put, until it has arrived and is flushed."""
    meter, count = Meter(*region.nodes), requests(run(region, namespace, "--rate", rate))
    if sink:
        await_arrival(region, sink, namespace)
    merged(*region.nodes, pause_s=0.3)
    return meter.us_each(count)


@scope()
def cost_without_a_sink() -> None:
    figure = "a put's CPU without a sink, over RINGKV_EARLIER's"
    if not (earlier := os.environ.get("RINGKV_EARLIER")):
        return result(ROW, figure, "≤ 1.005 ×", "it is not set", None)
    sides = [Region(founded(NODES, *FLAGS, program=program)) for program in ([], [earlier])]
    rate = int(min(run(side, "default", "--closed")["rate_reached"] for side in sides) / 2)
    compared(ROW, figure, middle_round([cpu_us(side, "default", rate) for side in sides] for _ in range(PASSES)), 1.005)


@scope()
def lost_with_the_archive(after_s: float) -> float:
    """All nodes and the archiver die at once. Returns the seconds of acknowledged puts that a restore lacks."""
    region, archive, written = Region(founded(NODES, *FLAGS)), Archive(), list[float]()
    region.run("feed", "on")
    (archiver := archive.archiver(region.nodes[0], "--namespace", "default")).await_line("saved a base")
    load = start(region, "default", "--rate", scaled(2000, 100), seconds=60)
    client, until = region.nodes[0].client(), time.monotonic() + after_s
    while time.monotonic() < until:
        client.put(b"probe", b"%d" % len(written))
        written.append(time.monotonic())
    for process in [archiver, *region.nodes, load]:
        process.kill()
    archive.tool("restore", "--port", (target := founded(1, *FLAGS)[0]).port)
    return written[-1] - written[min(int((target.client().get(b"probe") or [-1])[0]) + 1, len(written) - 1)]


def wan_bytes(machine: Machine) -> int:
    """Of both directions, with the headers of IP and TCP."""
    [counts] = [line.split(":")[1].split() for line in Path(f"/proc/{machine.pid}/net/dev").read_text().splitlines() if DEVICES[0] in line]
    return int(counts[0]) + int(counts[8])


def highest_rate(east: Region, west: Region) -> float:
    """A put counts once it has arrived."""
    began, count = time.monotonic(), requests(run(east, "linked", "--closed"))
    await_arrival(east, west, "linked")
    return count / (time.monotonic() - began)


def lag_and_bytes(east: Region, west: Region, machine: Machine, rate: int) -> None:
    writer, reader, told = client_of(east, "linked"), client_of(west, "linked"), list[float]()

    def watch(is_over: threading.Event) -> None:
        while not is_over.wait(0.1):
            told.append(sinks_of(east, "--namespace", "linked")[0]["lag_ms"])

    with workers(1) as (threads, is_over):
        load, watcher = start(east, "linked", "--rate", rate, seconds=3 * SECONDS), threads.submit(watch, is_over)
        seen = lags_of(lambda count: writer.put(b"lag", b"%d" % count), lambda: int((reader.get(b"lag") or [0])[0]), 3 * SECONDS)
    watcher.result()
    answered(load.report(600))
    for figure, lags_ms in [("until a put shows", [1000 * lag for lag in seen]), ("as published", told)]:
        lags = statistics.quantiles(lags_ms, n=100, method="inclusive")
        bounded(ROW, f"lag at {rate} puts/s, half of the highest, {figure}: p99", lags[98], high=250, unit=" ms", digits=0, p50=lags[49])
    await_arrival(east, west, "linked")
    before, count = wan_bytes(machine), requests(run(east, "linked", "--rate", rate))
    await_arrival(east, west, "linked")
    bounded(ROW, "bytes between regions over bytes put", (wan_bytes(machine) - before) / (count * PUT_BYTES), high=1.4, unit=" ×")


def catch_up(east: Region, west: Region, machine: Machine, relay: Process) -> None:
    relay.process.send_signal(signal.SIGSTOP)
    for _ in range(10):
        fill = ["--namespace", "linked", "--fill", "--conns", 48, "--pipeline", 16, *keys_of(CHANGED_KEYS, VALUE_BYTES)]
        answered(start_load(east.nodes[0], *fill).report(600))
    before, began = wan_bytes(machine), time.monotonic()
    relay.process.send_signal(signal.SIGCONT)
    await_arrival(east, west, "linked")
    await_arrival(west, east, "linked")
    ratio, seconds = (wan_bytes(machine) - before) / (CHANGED_KEYS * PUT_BYTES), time.monotonic() - began
    bounded(ROW, f"catching up {CHANGED_KEYS} keys, each put ten times: bytes over theirs", ratio, high=1.5, unit=" ×", seconds=seconds)


def latency_in_a_cut(east: Region, west: Region, relay: Process, rate: int) -> None:
    relay.process.send_signal(signal.SIGSTOP)
    # One round's p99 varies by a factor of two.
    rounds = [[run(east, name, "--rate", rate, mix="get=1,put=1")["ops"] for name in ("linked", "default")] for _ in range(3 * PASSES)]
    for kind in ("get", "put"):
        pair = middle_round([ops[kind]["p99_us"] for ops in both] for both in rounds)
        compared(ROW, f"p99 of {kind}s in a cut, over that without a link", pair, 1.1, digits=0)
    relay.process.send_signal(signal.SIGCONT)
    await_arrival(east, west, "linked")


def lost_at_each_quorum(east: Region, west: Region, relay: Process, shipper: Process) -> None:
    """It destroys east."""
    east.run("ns", "alter", "linked", "--default-level", "each_quorum")
    acknowledged = list[bytes]()

    def write(number: int) -> None:
        client = client_of(east, "linked")
        with suppress(OSError, Error):
            for count in itertools.count():
                client.put(key := b"sure:%d:%d" % (number, count), bytes(VALUE_BYTES))
                acknowledged.append(key)

    with workers(WRITERS) as (threads, _):
        runs = threads.map(write, range(WRITERS))
        time.sleep(SECONDS / 2)
        relay.process.send_signal(signal.SIGSTOP)
        for process in [shipper, *east.nodes]:
            process.kill()
        list(runs)
    reader = client_of(west, "linked")
    lost, count = sum(reader.get(key) is None for key in acknowledged), len(acknowledged)
    result(ROW, f"of {count} puts at each_quorum, lost with their cluster", "0", str(lost), lost == 0 and count > 0)


def regions() -> None:
    cost_without_a_sink()
    lost = [lost_with_the_archive(3 + number / PASSES) for number in range(PASSES)]
    bounded(ROW, f"puts lost with the whole cluster, from the archive: the worst of {PASSES}", max(lost), high=2, unit=" s", all=lost)
    machines, relay = distant_machines(ROUND_TRIP_MS, LOSS)
    cpus = [NODE_CPU, NODE_CPU if LOAD_CPU is None else LOAD_CPU]
    east, west = (Region(cluster([Site(at) for _ in range(NODES)], *FLAGS, "--cores", cpu)) for at, cpu in zip(machines, cpus))
    east.run("ns", "create", "linked")
    east.run("region", "link", west.seeds, "--namespace", "linked")
    shippers = [east.ship(west), west.ship(east)]
    for shipper in shippers:
        shipper.await_line("in sync")
    catch_up(east, west, machines[0], relay)
    rate = int(highest_rate(east, west) / 2)
    run(east, "default", "--closed")
    lag_and_bytes(east, west, machines[0], rate)
    rounds = [[cpu_us(east, "linked", rate, west), cpu_us(east, "default", rate)] for _ in range(PASSES)]
    compared(ROW, "a put's CPU with a sink, over that without", middle_round(rounds), 1.3)
    latency_in_a_cut(east, west, relay, rate)
    lost_at_each_quorum(east, west, relay, shippers[0])
