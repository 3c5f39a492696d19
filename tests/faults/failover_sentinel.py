"""Whether real Sentinel clients go on when the leader of a cluster's databases is killed, frozen or cut off.

Libraries come from pip, npm and cargo; Ruby must have the gems redis and sidekiq, and PHP Predis.
Each fault gets a new cluster. The leader's Sentinel is the first in each client's list, which is the worst case.

The programs in sentinel_clients/ count up. They print `sent N` when a number is acknowledged: an element of a list, or a job. Workers
print `done N`. The exit code is 1 if an acknowledged number is lost, a program pauses for more than 3 s, or one could not be tried.
"""

import argparse
import os
import re
import shutil
import subprocess
import threading
import time
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

from tests.harness.faults import cause
from tests.harness.nodes import Node, cluster
from tests.harness.processes import TARGET, Missing, Process, install, options_with_short, run_test, scope, wait_for
from tests.harness.resp import Connection

from .failover_redis import settled_leader

GAP_MAX_S = 3.0
FAULT_S = 8.0
FAULTS = ["kill", "stop", "cut"]
SHORT = ["kill", "redis-py", "ioredis"]
SOURCES = Path(__file__).resolve().with_name("sentinel_clients")
TOOLS = TARGET / "sentinel-clients"
PYTHON = [f"{TOOLS}/bin/python", "-B", f"{SOURCES}/clients.py"]
NODE = ["node", f"{SOURCES}/clients.js"]
RUBY = ["ruby", f"{SOURCES}/clients.rb"]
# The processes of each library. A second one is a worker.
LIBRARIES = {
    "redis-py": [[*PYTHON, "redis-py"]],
    "ioredis": [[*NODE, "ioredis"]],
    "node-redis": [[*NODE, "node-redis"]],
    "redis-rs": [[f"{TOOLS}/rust/target/debug/client"]],
    "redis-rb": [[*RUBY, "redis-rb"]],
    "predis": [["php", f"{SOURCES}/client.php"]],
    "sidekiq": [[*RUBY, "sidekiq"], ["sidekiq", "-r", RUBY[1], "-c", "2"]],
    "celery": [[*PYTHON, "celery"], [*PYTHON, "celery-worker"]],
    "bullmq": [[*NODE, "bullmq"], [*NODE, "bullmq-worker"]],
}
MANIFEST = f"""[workspace]
[package]
name = "client"
edition = "2024"
[[bin]]
name = "client"
path = "{SOURCES}/client.rs"
[dependencies]
redis = {{ version = "1", default-features = false, features = ["sentinel"] }}
[profile.dev]
debug = false
"""


def install_libraries(needs_rust: bool) -> None:
    install(TOOLS.name, "redis>=8,<9 celery>=5.7,<6 packaging", "ioredis@6 redis@6 bullmq@6")
    if not needs_rust:
        return
    if not (manifest := TOOLS / "rust/Cargo.toml").exists():
        manifest.parent.mkdir()
        manifest.write_text(MANIFEST)
    subprocess.run(["cargo", "build", "--quiet", "--manifest-path", manifest, "--target-dir", manifest.with_name("target")], check=True)


class Library:
    """The processes of one library, and when each printed which number."""

    def __init__(self, name: str, sentinels: list[Node]) -> None:
        self.name = name
        self.has_worker = len(LIBRARIES[name]) > 1
        self.printed: dict[str, list[tuple[float, int]]] = {"sent": [], "done": []}
        addresses = ",".join(f"{node.host}:{node.sentinel_port}" for node in sentinels)
        for words in LIBRARIES[name]:
            process = Process(name, "env", f"SENTINELS={addresses}", *words, is_piped=True).process
            threading.Thread(target=self.listen, args=[process], daemon=True).start()

    def listen(self, process: subprocess.Popen[str]) -> None:
        for line in process.stdout or []:
            if found := re.fullmatch(r"(sent|done) (\d+)\n", line):
                self.printed[found[1]].append((time.monotonic(), int(found[2])))

    def kinds(self) -> list[str]:
        return ["sent", "done"] if self.has_worker else ["sent"]

    def has_begun(self) -> bool:
        """Whether it runs, and its worker has caught up."""
        counts = [len(self.printed[kind]) for kind in self.kinds()]
        return min(counts) > 10 and max(counts) - min(counts) <= 1

    def gap(self, begin: float, end: float) -> float:
        """The longest time between `begin` and `end` in which one of the processes printed nothing."""
        times = [[begin, *(at for at, _ in self.printed[kind] if begin < at < end), end] for kind in self.kinds()]
        return max(later - earlier for one in times for earlier, later in pairwise(one))

    def missing(self, node: Node, end: float) -> set[int]:
        """The numbers that were acknowledged before `end`, and have not arrived."""
        sent = {number for at, number in self.printed["sent"] if at < end}
        if self.has_worker:
            return sent - {number for _, number in self.printed["done"]}
        return sent - {int(number) for number in node.redis().pipeline([f"lrange {self.name} 0 -1"])[0].leaves()}


def names_master(node: Node) -> bool:
    return Connection(node.sentinel_port).ask("sentinel ckquorum mymaster").raw.startswith(b"+OK 3")


@scope()
def try_fault(fault: str, names: list[str], is_timed: bool) -> None:
    nodes = cluster(3, "--memory", "512MiB", "--sentinel-port", 0)
    wait_for("all Sentinels name the master", lambda: all(map(names_master, nodes)))
    at = settled_leader(nodes) - 1
    libraries = [Library(name, nodes[at:] + nodes[:at]) for name in names]
    with suppress(TimeoutError):
        wait_for("all clients run", lambda: all(library.has_begun() for library in libraries), 60)
    assert settled_leader(nodes) == at + 1 or not is_timed, "the leader has changed before the fault; this machine is too busy"
    if fault == "cut":
        nodes[at].client().in_words("catalog", ["cut"], zero=0)
    else:
        cause(nodes, fault, at + 1)
    begin = time.monotonic()
    time.sleep(FAULT_S)
    counts = [len(library.printed["sent"]) for library in libraries]
    if not is_timed:
        wait_for("all clients go on", lambda: all(len(library.printed["sent"]) > count for library, count in zip(libraries, counts)))
    end, other, verdicts = time.monotonic(), nodes[at - 1], []
    # BullMQ takes up to a minute to find a job that a worker has lost.
    with suppress(TimeoutError):
        wait_for("all numbers arrive", lambda: not any(library.missing(other, end) for library in libraries), 90)
    for library in libraries:
        gap, missing, count = library.gap(begin, end), library.missing(other, end), len(library.printed["sent"])
        shown = f"{gap:.1f} s" if gap < FAULT_S - 1 else "it does not go on"
        print(f"{fault:<4} {library.name:<10} acknowledged {count:4} · lost {len(missing)} · longest gap {shown}", flush=True)
        for when, number in library.printed["sent"]:
            if number in missing:
                print(f"     number {number} was acknowledged {when - begin:+.3f} s from the fault")
        verdicts.append((gap <= GAP_MAX_S or not is_timed) and not missing)
    assert all(verdicts), "a client paused for too long, or lost something"


def main(given: argparse.Namespace) -> int:
    if unknown := set(words := SHORT if given.short else given.words) - {"install", *FAULTS, *LIBRARIES}:
        raise Missing(f"unknown: {' '.join(unknown)}; see --help")
    install_libraries(not given.short)
    if words == ["install"]:
        return 0
    wanted = [name for name in LIBRARIES if name in words] or list(LIBRARIES)
    names = [name for name in wanted if all(shutil.which(process[0]) for process in LIBRARIES[name])]
    failures = [f"{name} is not installed" for name in wanted if name not in names]
    # This lets a node be cut off from its peers, as in `ringkv local`.
    os.environ["RINGKV_LOCAL"] = "1"
    for fault in [fault for fault in FAULTS if fault in words] or FAULTS:
        try:
            try_fault(fault, names, not given.short)
        except AssertionError as why:
            failures.append(f"{fault}: {why}")
    print("\n".join(failures) or "every client went on, and nothing was lost")
    return 1 if failures else 0


if __name__ == "__main__":
    parser = options_with_short(__doc__)
    parser.add_argument("words", nargs="*", help=f"install, or only some of: {', '.join([*FAULTS, *LIBRARIES])}")
    run_test(main, parser)
