"""What the benchmarks measure with: a load, and a table of results.

The node runs on the first CPU and the load on the second, where there are two. Every load is bounded in requests and in time, and goes to
this machine's loopback only.
"""
import os
import re
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from tests.harness.peers import Load, Report
from tests.harness.processes import CPUS, TARGET, on_cpu

from .report import note

WORK = Path(os.environ.get("RINGKV_FIGURES") or TARGET / "figures").absolute()
SCALE = float(os.environ.get("RINGKV_SCALE", "1"))
MIB = 1 << 20
KEY_BYTES, VALUE_BYTES = 16, 1024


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


class Target(Protocol):
    @property
    def target(self) -> str: ...


def pinned(words: list[str]) -> list[str]:
    return [*on_cpu(LOAD_CPU), *words]


def start_load(server: Target, *flags: str) -> Load:
    return Load(server.target, *flags, cpu=LOAD_CPU)


def load(server: Target, *flags: str, seconds_max: int = 600) -> Report:
    """A server that refuses most of an overload is a result, too."""
    return start_load(server, *flags).report(seconds_max, codes=(0, 5, 6))


def requests(report: Report) -> int:
    return sum(op["count"] for op in report["ops"].values())


def answered(report: Report) -> dict[str, int]:
    """The counts of a load, and a complaint where requests failed."""
    counts = {kind: op["count"] for kind, op in report["ops"].items()}
    if report["errors"]:
        note("errors: %s" % report["errors"])
    return counts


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
