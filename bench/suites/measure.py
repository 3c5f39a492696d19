"""What the benchmarks measure with: their settings, meters, and passes in turns.

The node runs on the first CPU and the load on the second, where there are two. Every load is bounded in requests and in time, and goes to
this machine's loopback only.
"""
import json
import os
import re
import resource
import statistics
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Concatenate, ParamSpec, Protocol, TypeVar

from tests.harness.processes import CPUS, TARGET, built, defer, on_cpu

WORK = Path(os.environ.get("RINGKV_FIGURES") or TARGET / "figures").absolute()
SCALE = float(os.environ.get("RINGKV_SCALE", "1"))
MIB = 1 << 20
KEY_BYTES, VALUE_BYTES = 16, 1024
PASSES = 3
# tuning.md promises that resident memory stays within `--memory` plus this much.
SLACK_MIB = 64

Side = TypeVar("Side")
Got = TypeVar("Got")
Words = ParamSpec("Words")


def disk_cpu() -> int | None:
    """The CPU that takes nearly all interrupts of the disks, or None."""
    with open("/proc/interrupts", encoding="ascii") as table:
        columns = [int(name[3:]) for name in table.readline().split()]
        rows = [line.split() for line in table if re.search(r"virtio\d+-req|nvme|ahci|megasas|mpt3sas", line)]
    taken = {cpu: sum(int(row[1 + place]) for row in rows) for place, cpu in enumerate(columns)}
    most = max(taken, key=taken.__getitem__)
    return most if taken[most] > 0.9 * sum(taken.values()) else None


def choose_cpus() -> tuple[int, int | None]:
    """CPUs of the node and of the load. What a disk's interrupt wakes, the flush of a durable write, runs on its CPU: beside the node,
    which makes way for it, not beside the load, which does not."""
    if len(CPUS) < 2:
        return CPUS[0], None
    node = next((cpu for cpu in CPUS if cpu == disk_cpu()), CPUS[0])
    return node, next(cpu for cpu in CPUS if cpu != node)


NODE_CPU, LOAD_CPU = choose_cpus()


def scaled(count: int, least: int = 1) -> int:
    return max(least, int(count * SCALE))


def shortened(seconds: int, least: int = 1) -> int:
    """A time shrinks with the scale, but does not grow with it."""
    return max(least, int(seconds * min(1, SCALE)))


def pinned(words: list[str]) -> list[str]:
    return [*on_cpu(LOAD_CPU), *words]


def become_load() -> None:
    """Moves this process to the load's CPU until the scope ends. Servers would inherit that CPU, so they must start first."""
    if LOAD_CPU is not None:
        os.sched_setaffinity(0, {LOAD_CPU})
        defer(lambda: os.sched_setaffinity(0, CPUS))


class Running(Protocol):
    def cpu_seconds(self) -> float: ...


class Meter:
    """Counts the CPU time of these servers from now on."""

    def __init__(self, *servers: Running) -> None:
        self.starts = [(server, server.cpu_seconds()) for server in servers]

    def seconds(self) -> float:
        return sum(server.cpu_seconds() - start for server, start in self.starts)

    def us_each(self, count: float) -> float:
        return 1e6 * self.seconds() / count


def seconds_of(action: Callable[Words, object], *words: Words.args, **named: Words.kwargs) -> float:
    began = time.monotonic()
    action(*words, **named)
    return time.monotonic() - began


def children_seconds() -> float:
    """The CPU time of all programs that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def in_turns(
    rounds: int, sides: Iterable[Side], one_pass: Callable[Concatenate[Side, Words], Got], *words: Words.args, **named: Words.kwargs
) -> list[list[Got]]:
    """Returns the passes of each side. The sides take turns, because the machine's speed drifts."""
    passes = [(side, list[Got]()) for side in sides]
    for side, own in rounds * passes:
        own.append(one_pass(side, *words, **named))
    return [own for _, own in passes]


def medians(passes: Iterable[Sequence[float]]) -> list[float]:
    """The median of each figure of these passes."""
    return [statistics.median(column) for column in zip(*passes, strict=True)]


def middle_round(rounds: Iterable[Sequence[float]]) -> tuple[float, float]:
    """The two figures of the round with the median ratio. The machine's speed drifts less within one round."""
    return statistics.median_low((one / other, one, other) for one, other in rounds)[1:]


def watch_gaps(cpus: Iterable[int], seconds: float) -> list[subprocess.Popen[bytes]]:
    """Starts a thread on each CPU that only reads the clock. `gaps_of` has its report."""
    return [subprocess.Popen([*on_cpu(cpu), built("gaps"), str(seconds)], stdout=subprocess.PIPE) for cpu in cpus]


def gaps_of(watcher: subprocess.Popen[bytes]) -> dict[str, float]:
    return dict(json.loads(watcher.communicate(timeout=60)[0]))


class Sampler(threading.Thread):
    """The highest, ten times a second, of what `now` gives."""

    def __init__(self, now: Callable[[], float]) -> None:
        super().__init__(daemon=True)
        self.now, self.highest, self.ended = now, 0.0, threading.Event()
        self.start()

    def run(self) -> None:
        while not self.ended.wait(0.1):
            try:
                self.highest = max(self.highest, self.now())
            except (OSError, TypeError):
                return

    def finish(self) -> float:
        self.ended.set()
        self.join()
        return self.highest


def disk_usage(folder: Path) -> tuple[int, int]:
    """Bytes on disk of the log's segments, and of all else; a file with several names counts once."""
    log, rest, seen = 0, 0, set()
    for path, _, names in os.walk(folder):
        for name in names:
            try:
                stat = os.lstat(os.path.join(path, name))
            except FileNotFoundError:
                continue
            if stat.st_ino not in seen:
                seen.add(stat.st_ino)
                if name.startswith("wal-"):
                    log += stat.st_blocks * 512
                else:
                    rest += stat.st_blocks * 512
    return log, rest
