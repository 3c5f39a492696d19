"""Processes, folders and ports that end with their scope."""

import argparse
import itertools
import os
import re
import resource
import shutil
import signal
import socket
import subprocess
import sys
import sysconfig
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import NoReturn, TypeVar

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
CPUS = sorted(os.sched_getaffinity(0))
# This only ends a hang.
PATIENCE_S = 300
# Below the ports that the kernel gives to outgoing connections.
PORTS = range(20_000, 32_000)

Found = TypeVar("Found")
_scopes: list[tuple[ExitStack, Path]] = []
_numbers = itertools.count(1)


class Missing(Exception):
    """This machine lacks something that a test or benchmark needs."""


@contextmanager
def scope(parent: Path | None = None) -> Iterator[Path]:
    """A block, or a decorated function, with its own folder. Its processes are killed at its end. The folder stays after an exception."""
    path = Path(tempfile.mkdtemp(prefix="ringkv-", dir=parent or (folder() if _scopes else None))).absolute()
    with ExitStack() as stack:
        _scopes.append((stack, path))
        stack.callback(_scopes.pop)
        yield path
    if not os.environ.get("RINGKV_KEEP"):
        shutil.rmtree(path)


def folder() -> Path:
    return _scopes[-1][1]


def new_path(name: str) -> Path:
    return folder() / f"{name}-{next(_numbers)}"


def defer(undo: Callable[[], object]) -> None:
    """Runs at the end of the scope, before all that was deferred earlier."""
    _scopes[-1][0].callback(undo)


def options(usage: str | None) -> argparse.ArgumentParser:
    return argparse.ArgumentParser(description=usage, formatter_class=argparse.RawDescriptionHelpFormatter)


def options_with_short(usage: str | None) -> argparse.ArgumentParser:
    parser = options(usage)
    parser.add_argument("--short", action="store_true", help="the form for CI: fewer faults and less data. Times are shown, but not judged")
    return parser


def prepare() -> None:
    """Lets SIGTERM end all scopes, and allows a socket for each of thousands of clients."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))


def run_test(test: Callable[[argparse.Namespace], int | None], parser: argparse.ArgumentParser) -> NoReturn:
    """Runs a test in a scope. It fails by an exception or by returning an exit code; then the nodes' last lines are shown."""
    given = parser.parse_args()
    prepare()
    with scope() as path:
        try:
            if code := test(given):
                sys.exit(code)
        except Missing as why:
            print(f"FAILED: {why}", file=sys.stderr)
            code = 2
        except BaseException:
            sys.stdout.flush()
            for log in sorted(path.rglob("node-*.log"), key=os.path.getmtime)[-4:]:
                print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-5:], sep="\n", file=sys.stderr)
            print(f"FAILED: data and logs are in {path}", file=sys.stderr)
            raise
    sys.exit(code)


def need(*programs: str) -> None:
    if lacking := [name for name in programs if not shutil.which(name)]:
        raise Missing(f"not installed: {', '.join(lacking)}")


@cache
def built(name: str = "ringkv") -> str:
    """The path of a program of this workspace."""
    if not os.environ.get("RINGKV"):
        subprocess.run(["cargo", "build", "--locked", "--release", "--quiet"], cwd=ROOT, check=True)
        os.environ["RINGKV"] = f"{TARGET}/release/ringkv"
    node = Path(shutil.which(os.environ["RINGKV"]) or os.environ["RINGKV"]).absolute()
    need(path := str(node if name == "ringkv" else node.with_name(name)))
    return path


def install(name: str, pip: str, npm: str = "") -> Path:
    """Installs libraries once, into the folder that it returns. This process can then import them, and so can `node`."""
    tools, wanted = TARGET / name, f"{sys.version} {pip} {npm}"
    if not (stamp := tools / "installed").exists() or stamp.read_text() != wanted:
        output(sys.executable, "-m", "venv", tools)
        output(tools / "bin/pip", "install", "--no-compile", *pip.split())
        if npm:
            output("npm", "install", "--no-audit", "--no-fund", "--prefix", tools, *npm.split())
        stamp.write_text(wanted)
    sys.path.insert(1, sysconfig.get_path("purelib", "venv", {"base": str(tools)}))
    os.environ["NODE_PATH"] = f"{tools}/node_modules"
    return tools


def attempt(*words: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*map(str, words)], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=PATIENCE_S)


def output(*words: object) -> str:
    """What a command prints. Raises ChildProcessError, an OSError, if it fails."""
    if (ended := attempt(*words)).returncode != 0:
        raise ChildProcessError(f"{' '.join(ended.args)}: code {ended.returncode}\n{ended.stdout}{ended.stderr}")
    return ended.stdout


def wait_for(what: str, find: Callable[[], Found | None], seconds: float = PATIENCE_S, pause_s: float = 0.1) -> Found:
    """The first true result of `find`. An OSError means "not yet". Raises TimeoutError."""
    until, cause = time.monotonic() + seconds, None
    while time.monotonic() < until:
        try:
            if found := find():
                return found
        except OSError as error:
            cause = error
        time.sleep(pause_s)
    raise TimeoutError(f"not within {seconds} s: {what}") from cause


@contextmanager
def workers(count: int) -> Iterator[tuple[ThreadPoolExecutor, threading.Event]]:
    """Threads, and an event that tells them when the block is over."""
    with ThreadPoolExecutor(count) as threads, ExitStack() as stack:
        stack.callback((is_over := threading.Event()).set)
        yield threads, is_over


def free_ports(count: int = 1) -> range:
    """Consecutive free ports. As in the Rust tests, an abstract socket claims each, so no other test takes it while its server is down."""
    for first in PORTS[::count]:
        with suppress(OSError), ExitStack() as claims:
            for port in range(first, first + count):
                claims.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).bind(f"\0ringkv-test-port-{port}")
                for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                    with socket.socket(type=kind) as probe:
                        probe.bind(("127.0.0.1", port))
            defer(claims.pop_all().close)
            return range(first, first + count)
    raise Missing("no ports are free")


def on_cpu(cpu: int | None) -> list[str]:
    return [] if cpu is None else ["taskset", "-c", str(cpu)]


class Process:
    """A program in the background. Its output goes to a log; with `is_piped`, only its errors do."""

    def __init__(self, name: str, *words: object, cwd: Path | None = None, is_piped: bool = False) -> None:
        self.log, self.words, self.cwd, self.is_piped = new_path(name).with_suffix(".log"), [*map(str, words)], cwd, is_piped
        self.spawn()
        defer(self.kill)

    def spawn(self) -> None:
        with self.log.open("ab") as log:
            self.log_start, self.began = log.tell(), time.monotonic()
            out = subprocess.PIPE if self.is_piped else log
            self.process = subprocess.Popen(self.words, cwd=self.cwd, stdin=subprocess.DEVNULL, stdout=out, stderr=log, text=True)
        self.pid = self.process.pid

    def is_running(self) -> bool:
        return self.process.poll() is None

    def said(self) -> str:
        """The output since the last start."""
        return self.log.read_bytes()[self.log_start :].decode(errors="replace")

    def failure(self) -> RuntimeError:
        return RuntimeError(f"{self.log.stem} ended with code {self.process.returncode}: {self.said()[-1000:]}")

    def await_line(self, pattern: str) -> re.Match[str]:
        wait_for(f"{self.log.stem} prints {pattern}", lambda: not self.is_running() or bool(re.search(pattern, self.said())), pause_s=0.01)
        if found := re.search(pattern, self.said()):
            return found
        raise self.failure()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        """Sends SIGTERM, and demands a clean end."""
        self.process.terminate()
        if self.process.wait(PATIENCE_S) != 0:
            raise self.failure()

    def cpu_seconds(self) -> float:
        """Of all threads, from the clock that clock_getcpuclockid(3) names. /proc has only steps of 10 ms."""
        return time.clock_gettime(~self.pid << 3 | 2)

    def counter(self, file: str, name: str) -> int:
        """A number from a file of /proc/PID. It is 0 if the process has just ended."""
        return sum(map(int, re.findall(rf"(?m)^{name}:\s+(\d+)", Path(f"/proc/{self.pid}/{file}").read_text())))

    def rss_bytes(self) -> int:
        return self.counter("status", "VmRSS") * 1024

    def peak_mib(self) -> float:
        return self.counter("status", "VmHWM") / 1024

    def written_bytes(self) -> int:
        return self.counter("io", "write_bytes")
