"""The part `regions` of `scripts/bench.sh feed`: a mirror at a round trip of 70 ms. It needs root, and leaves this process isolated."""

import signal
import statistics
import threading
import time
from collections.abc import Callable

from tests.faults.regions import begin_mirror, switch_under_load
from tests.harness.peers import Load
from tests.harness.processes import wait_for, workers
from tests.harness.regions import Region, distant_machines, spread_region

from .loadgen import answered, start_load
from .measure import scaled
from .report import bounded
from .servers import over_resp

ROW, ROUND_TRIP_MS, LOSS, NODES = "regions", 70, 0.0001, 3
SECONDS = scaled(20, 2)
WRITES = ["--mix", "put=100", "--keys", "100k", "--value", "100", "--conns", "50", "--warmup", "0", "--seconds", str(SECONDS)]


def start_writes(region: Region, *flags: str) -> Load:
    return start_load(over_resp(region.nodes), *WRITES, *flags)


def lags_of(write: Callable[[int], object], read: Callable[[], int], seconds: float) -> list[float]:
    """Writes the numbers from 1 on. Returns the seconds from the acknowledgement of each until the other region shows it."""
    written, seen = list[float](), list[float]()

    def watch(is_over: threading.Event) -> None:
        while not is_over.wait(0.005):
            count = read()
            seen.extend([time.monotonic()] * (count - len(seen)))

    with workers(1) as (threads, is_over):
        watcher, until = threads.submit(watch, is_over), time.monotonic() + seconds
        while time.monotonic() < until:
            write(len(written) + 1)
            written.append(time.monotonic())
            time.sleep(0.01)
        wait_for("the other region catches up", lambda: len(seen) == len(written) or watcher.done())
    watcher.result()
    return [there - here for here, there in zip(written, seen)]


def regions() -> None:
    machines, relay = distant_machines(ROUND_TRIP_MS, LOSS)
    east, west = (spread_region(machine, NODES, "--memory", "512MiB") for machine in machines)
    followers = begin_mirror(east, west)
    rate = int(start_writes(east, "--closed").report(600)["rate_reached"] / 2)
    west.run("mirror", "follow", east.seeds, "--once")
    load = start_writes(east, "--rate", str(rate))
    writer, reader = east.nodes[0].redis(), west.nodes[0].redis()
    seen = lags_of(lambda _: writer.call("incr lag"), lambda: int(reader.call("get lag") or 0), SECONDS)
    lags = statistics.quantiles(seen, n=100, method="inclusive")
    answered(load.report(600))
    bounded(ROW, f"mirror lag at {rate} SET/s, half of the highest rate: p99", lags[98], high=1, unit=" s", p50=lags[49])
    pauses = switch_under_load([east, west], followers, 2 * scaled(5), has_faults=False)
    bounded(ROW, f"pause of writers, the longest of {len(pauses)} switches", max(pauses), high=2, unit=" s", pauses=pauses)
    start_writes(east, "--rate", str(rate))
    time.sleep(1)
    relay.process.send_signal(signal.SIGSTOP)
    began = time.monotonic()
    west.run("mirror", "promote")
    west.nodes[0].redis().call("set promoted 1")
    bounded(ROW, "promotion, until the first write", time.monotonic() - began, high=5, unit=" s")
