"""What the benchmarks measure with: a load, and a table of results.

The node runs on the first CPU and the load on the second, where there are two. Every load is bounded in requests and in time, and goes to
this machine's loopback only.
"""
import json
import os
import re
import sys
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Protocol

from tests.harness.peers import Load, Report
from tests.harness.processes import CPUS, TARGET, built, on_cpu, prepare, scope

WORK = Path(os.environ.get("RINGKV_FIGURES") or TARGET / "figures").absolute()
SCALE = float(os.environ.get("RINGKV_SCALE", "1"))
MIB = 1 << 20
KEY_BYTES, VALUE_BYTES = 16, 1024

results: list[dict[str, Any]] = []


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


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def result(row: str, figure: str, wanted: str, got: str, ok: bool | None, **details: object) -> None:
    """One line of the table. `ok` None: there is no goal."""
    results.append({"row": row, "figure": figure, "wanted": wanted, "got": got, "ok": ok, **details})
    say("%-12s %-58s wanted %-16s got %-18s %s" % (row, figure, wanted or "-", got, {True: "ok", False: "MISSED", None: ""}[ok]))


def bounded(
    row: str, figure: str, got: float, low: float | None = None, high: float | None = None, unit: str = "", digits: int = 2, **details: Any
) -> None:
    """A number with its bounds."""
    wanted = " and ".join(f"{sign} {bound:g}" for sign, bound in (("≥", low), ("≤", high)) if bound is not None)
    ok = None if not wanted else (low is None or got >= low) and (high is None or got <= high)
    result(row, figure, wanted + unit if wanted else "", "%.*f%s" % (digits, got, unit), ok, value=got, **details)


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
        say("             errors: %s" % report["errors"])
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


def table() -> None:
    print("\n%-12s %-62s %-18s %-26s" % ("row", "figure", "wanted", "got"))
    for line in results:
        mark = {True: "ok", False: "MISSED", None: ""}[line["ok"]]
        print("%-12s %-62s %-18s %-26s %s" % (line["row"], line["figure"], line["wanted"], line["got"], mark))


def run_rows(rows: Mapping[str, Callable[[], object]], wanted: list[str], json_name: str) -> int:
    """Runs the wanted rows, prints the table and writes it as JSON. Returns the exit code."""
    unknown = [name for name in wanted if name not in rows]
    if unknown:
        say("no row is called %s; there are %s" % (unknown[0], ", ".join(rows)))
        return 2
    prepare()
    built()
    os.makedirs(WORK, exist_ok=True)
    say("node on CPU %s, load on CPU %s, scale %g, data in %s" % (NODE_CPU, LOAD_CPU, SCALE, WORK))
    for name in wanted:
        begun = time.monotonic()
        with scope(WORK):
            try:
                rows[name]()
            except Exception as error:  # noqa: BLE001 - a row that fails does not take the others along
                result(name, "the row could not be measured", "", "%s: %s" % (type(error).__name__, error), False)
            except (KeyboardInterrupt, SystemExit):
                # The row's data may fill the disk, so it must not stay.
                return 1
        say("%-12s took %.0f s" % (name, time.monotonic() - begun))
    table()
    with open(os.path.join(WORK, json_name), "w") as out:
        json.dump({"scale": SCALE, "cpus": CPUS, "results": results}, out, indent=1)
    return 0 if all(line["ok"] is not False for line in results) else 1
