"""Whether real Sentinel clients go on when the leader of a cluster's databases is killed, frozen or cut off.

    python3 -B tests/faults/failover_sentinel.py [LIBRARY | FAULT]...
    python3 -B tests/faults/failover_sentinel.py install

RINGKV_BINARY names the program. Libraries come from pip, npm and cargo; Ruby must have the gems redis and sidekiq, and PHP Predis.
Each fault gets a new `ringkv local`. The leader's Sentinel is the first in each client's list, which is the worst case.

The programs in failover_sentinel/ count up. They print `sent N` when a number is acknowledged: an element of a list, or a job. Workers
print `done N`. The exit code is 1 if an acknowledged number is lost, a program pauses for more than 3 s, or one could not be tried.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path

from failover_redis import PATIENCE_S, Address, connect, leader_of
from redis_diff import read_answer

SENTINEL_PORT_ABOVE = 77
FIRST_PORT = 27400
GAP_MAX_S = 3.0
FAULT_S = 8.0
FAULTS = ["kill", "stop", "cut"]
SOURCES = Path(__file__).resolve().with_suffix("")
TOOLS = Path(os.environ.get("CARGO_TARGET_DIR", "target"), "sentinel-clients").resolve()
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
edition = "2021"
[[bin]]
name = "client"
path = "{SOURCES}/client.rs"
[dependencies]
redis = {{ version = "0.32", default-features = false, features = ["sentinel"] }}
[profile.dev]
debug = false
"""


def install() -> None:
    if not (TOOLS / "bin/celery").exists():
        subprocess.run([sys.executable, "-m", "venv", TOOLS], check=True)
        subprocess.run([TOOLS / "bin/pip", "install", "--quiet", "redis>=6,<9", "celery>=5.4,<6", "packaging"], check=True)
    if not (TOOLS / "node_modules/bullmq").exists():
        subprocess.run(["npm", "install", "--silent", "--prefix", TOOLS, "ioredis@5", "redis@5", "bullmq@5"], check=True)
    if not (manifest := TOOLS / "rust/Cargo.toml").exists():
        manifest.parent.mkdir()
        manifest.write_text(MANIFEST)
    subprocess.run(["cargo", "build", "--quiet", "--manifest-path", manifest, "--target-dir", manifest.with_name("target")], check=True)


def becomes(is_so: Callable[[], bool], seconds: float) -> bool:
    until = time.monotonic() + seconds
    while not is_so():
        if time.monotonic() > until:
            return False
        time.sleep(0.1)
    return True


@contextmanager
def running(words: list[str], log: Path, environment: dict[str, str]) -> Iterator[subprocess.Popen[str]]:
    """A process in a group of its own. The whole group is killed at the end."""
    with log.open("a") as errors:
        process = subprocess.Popen(words, stdout=subprocess.PIPE, stderr=errors, env=environment, text=True, start_new_session=True)
    try:
        yield process
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class Library:
    """The processes of one library, and when each printed which number."""

    def __init__(self, name: str, stack: ExitStack, folder: Path, sentinels: list[Address]) -> None:
        self.name = name
        self.has_worker = len(LIBRARIES[name]) > 1
        self.printed: dict[str, list[tuple[float, int]]] = {"sent": [], "done": []}
        addresses = ",".join(f"{host}:{port}" for host, port in sentinels)
        environment = {**os.environ, "SENTINELS": addresses, "NODE_PATH": f"{TOOLS}/node_modules"}
        for words in LIBRARIES[name]:
            process = stack.enter_context(running(words, folder / f"{name}.log", environment))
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

    def missing(self, node: Address, end: float) -> set[int]:
        """The numbers that were acknowledged before `end`, and have not arrived."""
        sent = {number for at, number in self.printed["sent"] if at < end}
        if self.has_worker:
            return sent - {number for _, number in self.printed["done"]}
        return sent - {int(number) for number in connect(node)([f"lrange {self.name} 0 -1"])[0].leaves()}


def names_master(sentinel: Address) -> bool:
    with socket.create_connection(sentinel, PATIENCE_S) as link:
        link.sendall(b"sentinel ckquorum mymaster\r\n")
        return read_answer(link.makefile("rb")).raw.startswith(b"+OK 3")


def try_fault(fault: str, names: list[str], folder: Path) -> bool:
    local = [os.environ["RINGKV_BINARY"], "local", "--port", str(FIRST_PORT), "--dir", str(folder)]
    nodes = [("127.0.0.1", FIRST_PORT + 100 * at) for at in range(3)]
    sentinels = [(host, port + SENTINEL_PORT_ABOVE) for host, port in nodes]
    with ExitStack() as stack:
        lines = stack.enter_context(running(local, folder / "nodes.log", dict(os.environ))).stdout
        pids = [int(re.findall(r"pid=(\d+)", lines.readline())[0]) for _ in nodes if lines]
        becomes(lambda: all(map(names_master, sentinels)), PATIENCE_S)
        at = leader_of(nodes) - 1
        libraries = [Library(name, stack, folder, sentinels[at:] + sentinels[:at]) for name in names]
        becomes(lambda: all(library.has_begun() for library in libraries), 2 * PATIENCE_S)
        if leader_of(nodes) != at + 1:
            print(f"{fault}: the leader has changed before the fault; this machine is too busy")
            return False
        if fault == "cut":
            subprocess.run([*local, "--cut", str(at + 1)], check=True, capture_output=True)
        else:
            os.kill(pids[at], signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
        begin = time.monotonic()
        time.sleep(FAULT_S)
        end, other, verdicts = time.monotonic(), nodes[at - 1], []
        # BullMQ takes up to a minute to find a job that a worker has lost.
        becomes(lambda: not any(library.missing(other, end) for library in libraries), 3 * PATIENCE_S)
        for library in libraries:
            gap, missing, count = library.gap(begin, end), library.missing(other, end), len(library.printed["sent"])
            shown = f"{gap:.1f} s" if gap < FAULT_S - 1 else "it does not go on"
            print(f"{fault:<4} {library.name:<10} acknowledged {count:4} · lost {len(missing)} · longest gap {shown}", flush=True)
            for when, number in library.printed["sent"]:
                if number in missing:
                    print(f"     number {number} was acknowledged {when - begin:+.3f} s from the fault")
            verdicts.append(gap <= GAP_MAX_S and not missing)
    return all(verdicts)


def main(words: list[str]) -> int:
    if unknown := set(words) - {"install", *FAULTS, *LIBRARIES}:
        sys.exit(f"unknown: {' '.join(unknown)}; expected install, {', '.join([*FAULTS, *LIBRARIES])}")
    install()
    if words == ["install"]:
        return 0
    wanted = [name for name in LIBRARIES if name in words] or list(LIBRARIES)
    names = [name for name in wanted if all(shutil.which(process[0]) for process in LIBRARIES[name])]
    if names != wanted:
        print(f"not installed, so not tried: {', '.join(name for name in wanted if name not in names)}")
    top = Path(tempfile.mkdtemp(prefix="ringkv-sentinel."))
    faults = [fault for fault in FAULTS if fault in words] or FAULTS
    if all([try_fault(fault, names, Path(tempfile.mkdtemp(prefix=fault, dir=top))) for fault in faults]) and names == wanted:
        shutil.rmtree(top)
        print("every client went on within 3 s, and nothing was lost")
        return 0
    print(f"a client paused for too long, lost something or was not tried; the logs are in {top}")
    return 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
