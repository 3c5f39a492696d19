"""The steps of the check, and how they run. scripts/check.sh calls this and says how to use it.

What cargo builds comes first, one step after another, because each of these steps uses all CPUs. Then everything that only runs goes at
once, a few steps at a time: half of the tests wait for clocks, disks and processes, and leave the CPUs to simulated runs.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from pathlib import Path

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", "target")).absolute()
LOGS = TARGET / "check"
NODE = str(TARGET / "debug" / "ringkv")
# One set of packages and features in every step, so that cargo builds nothing twice.
BUILT = ["--locked", "--workspace", "--features", "ringkv/tokio"]
# CI compiles with clippy, and needs no step for it.
BUILD_LINTS = os.environ.get("RUSTC_WORKSPACE_WRAPPER", "").endswith("/.ci/rustc")
# In CI nothing may be skipped.
IS_CI = os.environ.get("CI") == "true"
# Python scripts that are typed throughout; the others are older.
TYPED = [f"scripts/{name}.py" for name in ["check", "redis_clients", "redis_commands", "redis_diff", "redis_extremes", "redis_programs"]]
TYPED += ["scripts/redis_shapes.py", "scripts/lua_diff.py", "scripts/record_api.py", "scripts/record_commands.py"]
TYPED += [f"scripts/failover_{name}.py" for name in ["clients", "programs", "redis", "sentinel", "slots"]]
TYPED += ["scripts/histories.py", "scripts/history_check.py", "scripts/check_deploy.py", "scripts/check_page.py"]
TYPED += ["scripts/memcached_clients.py", "scripts/memcached_diff.py", "scripts/tail_picture.py", "scripts/upgrade.py"]
TYPED += ["scripts/check_names.py", "scripts/machines.py"]
# Steps that mostly wait run so many at once.
AT_ONCE = (os.cpu_count() or 1) + 2
# These tests and the group `simulator` use all CPUs that they get. They run one after another, on what the other steps leave.
COMPUTING = ["simulator", "ringkv-engine", "ringkv-cluster", "ringkv-command", "ringkv-script", "ringkv-sim"]
# Whole nodes run once more on the driver for hosts that forbid io_uring, except for tests that take long and are decided above any driver.
ON_EPOLL = ["node", "session", "client", "cli", "control", "hostile", "tokio_node", "cluster"]
NOT_ON_EPOLL = ["a_node_joins_under_load", "a_node_with_another_list_of_founders", "a_copy_of_a_nodes_data", "nodes_are_upgraded"]
NOT_ON_EPOLL += ["a_backup_has_the_databases", "a_restored_cluster", "deleted_and_expired_keys", "maxmemory_holds"]
# What is locked counts for the user, so two runs of this at a time take it from each other.
NOT_ON_EPOLL.append("where_little_memory_may_be_locked")
# Nodes elect another leader when a disk hangs for a second. So clusters keep their data in memory, if that has room.
CLUSTERS = ["cluster", "cluster-epoll", "groups-answers", "names", "secured", "backup", "stress-answers", "stress-spread-answers"]
MEMORY_FOLDER, MEMORY_BYTES_MIN = "/dev/shm", 6 << 30
# What takes longest starts first.
LONGEST_FIRST = ["cluster", "cluster-epoll", "node-epoll", "redis", "node", "session", "session-epoll", "redis-answers", "backup"]


@dataclass(frozen=True)
class Step:
    """A command that passes if it ends with code 0 in time. Its log tells how many tests it ran."""

    name: str
    # Some times what the step takes on two quiet CPUs: machines that CI runs on differ by a factor of three.
    limit_s: int
    command: list[str]
    # `scripts/check.sh GROUP` runs all steps of a group.
    group: str = ""
    env: dict[str, str] = field(default_factory=dict)
    folder: str = "."
    # Programs that must be there; without them the step is skipped.
    needs: tuple[str, ...] = ()


@dataclass(frozen=True)
class Verdict:
    """What came of a step."""

    step: Step
    seconds: float
    # Steps run side by side, so this says better what one costs.
    cpu_seconds: float
    said: str
    passed: int
    failed: int
    skipped: int = 0


class Check:
    """The steps that the caller asked for, and what came of them."""

    def __init__(self, only: list[str]) -> None:
        self.only = only
        self.known: set[str] = set()
        self.verdicts: list[Verdict] = []
        self.skipped = 0

    def is_wanted(self, step: Step) -> bool:
        self.known |= {step.name, step.group}
        return not self.only or step.name in self.only or step.group in self.only

    def run(self, steps: Iterable[Step], at_once: int) -> None:
        """Runs the wanted ones of these steps, so many at a time."""
        wanted = [step for step in steps if self.is_wanted(step) and not self.is_skipped(step)]
        with ThreadPoolExecutor(at_once) as workers:
            for verdict in workers.map(run_step, wanted):
                self.verdicts.append(verdict)

    def is_skipped(self, step: Step) -> bool:
        lacking = [program for program in step.needs if shutil.which(program) is None]
        if not lacking:
            return False
        if IS_CI:
            print(f"{step.name}: FAILED, must not be skipped here: there is no {lacking[0]}", flush=True)
            self.verdicts.append(Verdict(step, 0, 0, "FAILED", 0, 1))
        else:
            print(f"{step.name}: skipped, there is no {lacking[0]}", flush=True)
            self.skipped += 1
        return True

    def report(self) -> int:
        """Prints the time of each step, the slowest last, and the sum of all tests and steps; the exit code."""
        unknown = [name for name in self.only if name not in self.known]
        if unknown and not any(verdict.failed for verdict in self.verdicts):
            print(f"no step is called {unknown[0]}; there are: {' '.join(sorted(self.known - {''}))}")
            return 2
        for verdict in sorted(self.verdicts, key=lambda verdict: verdict.seconds):
            tests = f"  {verdict.passed} passed, {verdict.failed} failed" if verdict.passed + verdict.failed > 1 else ""
            print(f"{verdict.seconds:6.0f} s {verdict.cpu_seconds:5.0f} s of CPU  {verdict.step.name:<24} {verdict.said}{tests}")
        # Whoever sees only the end of the output should see why.
        for log in (LOGS / f"{verdict.step.name}.log" for verdict in self.verdicts if verdict.failed and verdict.seconds):
            for reason in re.findall(r"^(?:.*panicked at.*\n.*|FAILED.*)", log.read_text(errors="replace"), re.MULTILINE)[:3]:
                print(f"{log.stem}: {reason[:400]}")
        passed, failed = (sum(counts) for counts in zip(*((v.passed, v.failed) for v in self.verdicts), strict=True))
        if skipped := self.skipped + sum(verdict.skipped for verdict in self.verdicts):
            print(f"{skipped} skipped")
        print(f"{passed} passed, {failed} failed")
        return 0 if failed == 0 else 1


def run_step(step: Step) -> Verdict:
    """Runs a step, and ends it with all its children when its time is over."""
    log = LOGS / f"{step.name}.log"
    began = time.monotonic()
    with log.open("wb") as out:
        environment = {**os.environ, **step.env}
        # Linux weighs `nice` only within a session, so all steps stay in this one.
        with subprocess.Popen(
            step.command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, cwd=step.folder, env=environment, process_group=0
        ) as process:
            limit = threading.Timer(step.limit_s, os.killpg, (process.pid, signal.SIGKILL))
            limit.daemon = True
            limit.start()
            _, status, usage = os.wait4(process.pid, 0)
            limit.cancel()
            code = process.returncode = os.waitstatus_to_exitcode(status)
    seconds = time.monotonic() - began
    said = "ok" if code == 0 else f"FAILED (over {step.limit_s} s)" if seconds >= step.limit_s else f"FAILED (code {code})"
    text = log.read_text(errors="replace")
    counts = re.findall(r"^test result: .*? (\d+) passed; (\d+) failed", text, re.MULTILINE)
    passed, failed = sum(int(count[0]) for count in counts), sum(int(count[1]) for count in counts)
    # A test that cannot run here says so (tests/program/skip.rs), and its harness counts it as passed.
    skips = dict(re.findall(r"^SKIPPED (\S+): (.*)", text, re.MULTILINE))
    # A step without tests counts as one; a step whose tests failed is counted by them.
    if code == 0:
        passed = max(passed, 1) - len(skips)
    elif failed == 0:
        failed = 1
    if skips and IS_CI:
        said, failed = "FAILED, must not skip tests here", failed + len(skips)
    verdict = Verdict(step, seconds, usage.ru_utime + usage.ru_stime, said, passed, failed, 0 if IS_CI else len(skips))
    reasons = "".join(f"\n  skipped {test}: {why}" for test, why in skips.items())
    print(f"{step.name}: {said}, {verdict.seconds:.0f} s{reasons}", flush=True)
    if code != 0:
        show_failure(step.name, text)
    return verdict


def show_failure(name: str, text: str) -> None:
    """What failed by name and why, wherever in the log it stands, then the log's end."""
    lines, shown, left = text.splitlines(), [], 0
    for line in lines:
        if "panicked at" in line:
            left = 6
        if left > 0 or re.match(r"^test .*FAILED$", line):
            shown.append(line)
        left -= 1
    print("\n".join([f"--- {name}, what failed:", *shown[:80], f"--- {name}, its end:", *lines[-60:], "---"]), flush=True)


def lints() -> list[Step]:
    """What looks at the sources."""
    scripts = [str(path) for path in sorted([*Path("scripts").glob("*.sh"), *Path("scripts/debian").iterdir()])]
    python = [str(path) for folder in ("scripts", "tests") for path in sorted(Path(folder).glob("*.py"))]
    return [
        Step("format", 60, ["cargo", "fmt", "--all", "--check"]),
        Step("scripts", 120, ["shellcheck", "-x", ".ci/run", ".ci/rustc", *scripts], needs=("shellcheck",)),
        Step("ruff", 60, ["ruff", "check", "--config", "scripts/ruff.toml", *python], "lint-python", needs=("ruff",)),
        Step("mypy", 300, ["mypy", *python], "lint-python", needs=("mypy",)),
        # New scripts are typed throughout.
        Step("mypy-strict", 300, ["mypy", "--strict", *TYPED], "lint-python", needs=("mypy",)),
    ]


def builds() -> list[Step]:
    """What cargo compiles. The client must build without the server's packages."""
    client = ["cargo", "check", "--locked", "-p", "ringkv", "--no-default-features", "--features"]
    clippy = Step("clippy", 900, ["cargo", "clippy", *BUILT, "--all-targets", "--", "-D", "warnings"])
    return ([] if BUILD_LINTS else [clippy]) + [
        Step("client-alone", 300, [*client, "client"]),
        Step("tokio", 300, [*client, "tokio", "--examples"]),
        # A program that uses everything the last release offered.
        Step("api", 300, [*client, "tokio", "--test", "api"]),
        Step("package", 300, ["cargo", "package", "--workspace", "--no-verify", "--allow-dirty"]),
    ]


def test_binaries() -> Iterator[tuple[str, str, str]]:
    """Name, path and package folder of each test binary, as cargo names them in the log of the step `build`."""
    for line in (LOGS / "build.log").read_text().splitlines():
        if not line.startswith("{"):
            continue
        artifact = json.loads(line)
        if artifact.get("reason") != "compiler-artifact" or not artifact["profile"]["test"] or not artifact["executable"]:
            continue
        folder, target = os.path.dirname(artifact["manifest_path"]), artifact["target"]
        if target["kind"] in (["bench"], ["example"]):
            continue
        if target["name"] == "api":
            continue
        name = target["name"].replace("_", "-") + "-main" * ("bin" in target["kind"])
        is_elsewhere = "test" in target["kind"] and folder != os.getcwd()
        yield f"{os.path.basename(folder)}-" * is_elsewhere + name, artifact["executable"], folder


def modules(binary: str) -> dict[str, list[str]]:
    """The tests of a binary, by the module at its top."""
    listed = subprocess.run([binary, "--list", "--format", "terse"], capture_output=True, text=True, check=True).stdout
    found: dict[str, list[str]] = {}
    for test in re.findall(r"^(\S+): test$", listed, re.MULTILINE):
        found.setdefault(test.split("::")[0], []).append(test)
    return found


def module_steps(binary: str) -> Iterator[Step]:
    """A step for each module of `tests/program` or `tests/library`."""
    for name, listed in modules(binary).items():
        yield Step(name, 1800, [binary, "--exact", *listed], "tests")
        if name in ("import", "export"):
            yield Step(f"redis-{name}", 600, [binary, "--ignored", "--exact", *listed], "redis", needs=("redis-server",))
        if name in ON_EPOLL:
            again = [test for test in listed if not any(word in test for word in NOT_ON_EPOLL)]
            yield Step(f"{name}-epoll", 1200, [binary, "--exact", *again], "tests-epoll", {"RINGKV_IO": "epoll"})


def tests() -> list[Step]:
    """A step for each crate's tests, and for each module of the large test programs."""
    steps = []
    for name, binary, folder in test_binaries():
        if name == "loadgen-real-servers":
            steps.append(Step("peers", 600, [binary, "--ignored"], folder=folder, needs=("redis-server", "memcached")))
        elif name in ("program", "library"):
            steps.extend(module_steps(binary))
        else:
            steps.append(Step(name, 1200, [binary], "tests", folder=folder))
    steps.append(Step("doc", 600, ["cargo", "test", *BUILT, "--doc"], "tests"))
    return steps


def on_a_node() -> list[Step]:
    """What runs the program itself: another client, the service, simulated nodes and clusters."""
    usual = {"": "50", "CLUSTER_": "40", "NEXT_": "20", "DATABASE_": "20", "CONFLICT_": "10", "STRICT_": "15", "SPREAD_": "10"}
    usual["STRESS_"] = "40"
    seeds = {name: os.environ.get(f"RINGKV_{name}SEEDS", count) for name, count in usual.items()}
    cluster = [NODE, "sim", "--cluster", "--seeds"]
    client = ["python3", "-B", "tests/ringkv_client.py", "HOST", "PORT"]
    lua = ["python3", "-B", "scripts/lua_diff.py", "REDIS", "--seeds", "4"]
    few_answers = ["scripts/redis_answers.sh", NODE, "--seeds", "1-10", "--commands", "300"]
    stressed = ["scripts/redis_answers.sh", NODE, "--seeds", "1-11", "--commands", "1500"]
    steps = [
        Step("history-check", 60, ["python3", "-B", "-m", "doctest", "scripts/history_check.py"]),
        Step("python", 300, ["scripts/with_node.sh", NODE, *client]),
        # Programs of other people, over the Redis port; and the same commands for ringkv and for Redis.
        Step("redis-clients", 300, ["scripts/redis_clients.sh", NODE], "redis", needs=("python3", "npm")),
        Step("redis-answers", 300, ["scripts/redis_answers.sh", NODE], "redis", needs=("redis-server",)),
        Step("spread-answers", 600, ["scripts/redis_answers.sh", NODE], "redis", {"RINGKV_SPREAD": "1"}, needs=("redis-server",)),
        Step("groups-answers", 900, [*few_answers, "--resp", "both"], "redis", {"RINGKV_SPREAD": "nodes"}, needs=("redis-server",)),
        Step("stress-answers", 900, stressed, "redis", {"RINGKV_STRESS": "1"}, needs=("redis-server",)),
        Step("stress-spread-answers", 900, stressed, "redis", {"RINGKV_STRESS": "2", "RINGKV_SPREAD": "1"}, needs=("redis-server",)),
        Step("redis-lua", 300, ["scripts/with_node.sh", NODE, *lua], "redis", needs=("redis-server",)),
        Step("memcached-clients", 300, ["scripts/memcached.sh", NODE], "redis", needs=("memcached", "memccapable")),
        Step("units", 120, ["scripts/check_units.sh", NODE], needs=("systemd-analyze",)),
        # With the assertions of a debug build.
        Step("simulator-seeds", 1500, [NODE, "sim", "--seeds", seeds[""]], "simulator"),
        # The same seeds each time; a failing one prints how to repeat it.
        Step("clusters", 1500, [*cluster, seeds["CLUSTER_"]], "simulator"),
        Step("databases", 1500, [NODE, "sim", "--databases", "--seeds", seeds["DATABASE_"]], "simulator"),
        Step("spread", 1500, [NODE, "sim", "--spread", "--seeds", seeds["SPREAD_"]], "simulator"),
        Step("stress", 1500, [NODE, "sim", "--stress", "--seeds", seeds["STRESS_"]], "simulator"),
        Step("conflicts", 1500, [NODE, "sim", "--conflicts", "--seeds", seeds["CONFLICT_"]], "simulator"),
        Step("strict", 1500, [NODE, "sim", "--strict", "--seeds", seeds["STRICT_"]], "simulator"),
        # Programs of two versions in one cluster, upgraded under way.
        Step("clusters-next", 1500, [*cluster, seeds["NEXT_"], "--upgrades"], "simulator"),
    ]
    if os.geteuid() == 0:
        steps.append(Step("systemd", 300, ["scripts/check_service.sh", NODE], needs=("systemd-nspawn", "dpkg-deb")))
        secured = ["unshare", "--net", "python3", "-B", "tests/secured.py", os.path.dirname(NODE)]
        steps.append(Step("secured", 900, secured, needs=("ip", "redis-server")))
        steps.append(Step("names", 600, ["python3", "-B", "scripts/check_names.py", NODE], needs=("ip", "nsenter")))
    return steps


def in_memory(step: Step) -> Step:
    """The same step, with its nodes' data in memory if it runs clusters."""
    if step.name not in CLUSTERS or not os.path.isdir(MEMORY_FOLDER) or shutil.disk_usage(MEMORY_FOLDER).free < MEMORY_BYTES_MIN:
        return step
    return replace(step, env={**step.env, "TMPDIR": MEMORY_FOLDER, "RINGKV_TEST_FOLDER": MEMORY_FOLDER})


def humble(step: Step) -> Step:
    """The same step at the lowest priority. It may have to wait for all others."""
    return replace(step, command=["nice", "-n", "19", *step.command], limit_s=step.limit_s + 1800)


def main(only: list[str]) -> int:
    if {"-h", "--help"} & set(only):
        print("scripts/check.sh [NAME...]: runs all steps of the check, or only these steps and groups of steps")
        return 0
    LOGS.mkdir(parents=True, exist_ok=True)
    check = Check(only)
    check.run(lints(), 1)
    check.run(builds(), 1)
    if only and check.known.issuperset(only):
        return check.report()
    # All that follows needs the program or a test binary.
    build = ["cargo", "test", *BUILT, "--no-run", "--message-format=json-render-diagnostics", *["--all-targets"] * BUILD_LINTS]
    check.verdicts.append(run_step(Step("build", 3600, build)))
    if check.verdicts[-1].failed:
        return check.report()
    running = tests() + on_a_node()
    running.sort(key=lambda step: LONGEST_FIRST.index(step.name) if step.name in LONGEST_FIRST else len(LONGEST_FIRST))
    computing = [step for step in running if step.group == "simulator" or step.name in COMPUTING]
    with ThreadPoolExecutor(1) as beside:
        computed = beside.submit(check.run, map(humble, computing), 1)
        check.run([in_memory(step) for step in running if step not in computing], AT_ONCE)
        computed.result()
    return check.report()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
