"""Upgrades a spread cluster under load, node by node.

The nodes begin with the program of COMMIT. One goes back to it once. The clients of `histories.py` work throughout, others transfer
between partitions, and a cache evicts. After each step, every node must have all data and show the right release of each node. In the
end the replicas must be equal.

A release before 0.1.15 cannot run beside this one. Then one node must refuse to start, and all are upgraded at once.
"""

import argparse
import contextlib
import os
import random
import subprocess
import threading
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from tests.harness.faults import cause
from tests.harness.nodes import Node, await_whole, cluster
from tests.harness.processes import TARGET, built, new_path, options_with_short, output, run_test, workers

from .failover_redis import MEMBERS, SHORT_MEMBERS, fill_collections
from .histories import REST_S, RedisLink, RefusedError, is_right_under

ACCOUNTS = [f"account{at}" for at in range(16)]
TRANSFER = "\"redis.call('decr',KEYS[1]) return redis.call('incr',KEYS[2])\""
PLAIN_KEYS = 200
# Database 0 stays well below this. Database 1 is a cache that is written beyond it in each step.
LIMIT_BYTES = 32_000_000
PAGE_BYTES = 50_000


class Plan(NamedTuple):
    keys: int
    members: int
    # The node that restarts in each step, and whether it gets the new program.
    steps: list[tuple[int, bool]]
    has_cache: bool


FULL = Plan(20_000, MEMBERS, [(3, True), (1, True), (3, False), (2, True), (3, True)], True)
SHORT = Plan(2_000, SHORT_MEMBERS, [(3, True), (1, True), (2, True)], False)


def program_of(commit: str) -> str:
    """Builds a commit once, without optimization. Nodes of other tests get the CPU first."""
    source = TARGET / "upgrade" / output("git", "rev-parse", "--verify", f"{commit}^{{commit}}").strip()
    if not (program := source / "target/debug/ringkv").exists():
        source.mkdir(parents=True, exist_ok=True)
        subprocess.run(["tar", "-x", "-C", source], input=subprocess.check_output(["git", "archive", source.name]), check=True)
        plain = {name: value for name, value in os.environ.items() if not name.startswith(("CARGO_PROFILE_", "RUSTC_WORKSPACE_WRAPPER"))}
        build = "nice -n 10 cargo build --quiet --locked -p ringkv --bin ringkv --target-dir target".split()
        if (source / "src/engine/Cargo.toml").exists():
            build += [f"--config=profile.dev.package.ringkv-{name}.opt-level=0" for name in ("io", "engine")]
        # A release has no debug assertions and does not unwind. Without those it also builds faster.
        as_released = {"CARGO_PROFILE_DEV_DEBUG_ASSERTIONS": "false", "CARGO_PROFILE_DEV_PANIC": "abort"}
        once = {"CARGO_INCREMENTAL": "0", "CARGO_PROFILE_DEV_CODEGEN_UNITS": "1"}
        subprocess.run(build, cwd=source, env=plain | as_released | once, check=True)
    return str(program)


def release_of(program: str) -> str:
    return output(program, "--version").split()[1]


def fill(node: Node, plan: Plan) -> None:
    ask, plain = node.redis().pipeline, node.client()
    fill_collections(ask, plan.members)
    ask([f"set key{at} {at}" for at in range(plan.keys)] + [f"set {account} 0" for account in ACCOUNTS])
    for at in range(PLAIN_KEYS):
        plain.put(b"%d" % at, b"%d" % at)
    for database in "01":
        node.tool("database", "spread", database)
    node.redis().call(f"config set maxmemory {LIMIT_BYTES} maxmemory-policy allkeys-lru")
    node.redis().ask("config rewrite")


def transfer(node: Node, is_over: threading.Event) -> int:
    """Returns how often it saw that the accounts add up."""
    link, draw, sums = RedisLink(node, False), random.Random(node.number), 0
    while not is_over.wait(0.005):
        with contextlib.suppress(RefusedError, OSError):
            link.ask("eval", TRANSFER, 2, *draw.sample(ACCOUNTS, 2))
            assert sum(link.ask("mget", *ACCOUNTS)) == 0, "half a transfer was seen"
            sums += 1
    return sums


def check_data(node: Node, plan: Plan) -> None:
    ask, plain = node.redis().pipeline, node.client()
    assert [answer.text for answer in ask([f"get key{at}" for at in range(plan.keys)])] == [b"%d" % at for at in range(plan.keys)]
    sizes = ask(["zcard board", "hlen table", "scard tags", "llen log", "xlen events"])
    assert {answer.text for answer in sizes} == {b"%d" % plan.members}, sizes
    assert all(plain.get(b"%d" % at)[0] == b"%d" % at for at in range(PLAIN_KEYS))
    malformed = [value for name, _, value in node.metrics().rows if name == "peer_frames_malformed_total"]
    assert set(malformed) <= {"0"}, f"node {node.number} has got messages that it does not understand: {malformed}"


def check_cache(node: Node, step: int, least: float) -> None:
    ask, fitting = node.redis().pipeline, LIMIT_BYTES // PAGE_BYTES
    ask(["select 1"])
    for at in range(fitting * 5 // 4):
        assert ask([f"set page{step}:{at} {'v' * PAGE_BYTES}"])[0].text == b"OK"
    assert least * fitting < (pages := int(ask(["dbsize"])[0].leaves()[0])) < 1.1 * fitting, f"the cache has {pages} of {fitting} pages"


def check_file_with_limits(nodes: list[Node], old: str, new: str) -> None:
    """An old node could not read such users."""
    (file := new_path("users.acl")).write_text("user default on nopass ~* &* +@all\nuser limited on nopass maxrequests:5\n")
    node, flags = nodes[2], nodes[2].flags
    node.flags = [*flags, "--aclfile", str(file)]
    node.stop()
    node.restart(new).await_line("the aclfile is not loaded")
    assert node.redis().ask("acl users").leaves() == [b"default"]
    node.flags = flags
    node.stop()
    node.restart(old)
    await_whole(nodes)


def upgrade(nodes: list[Node], old: str, new: str, plan: Plan) -> None:
    programs = [old] * len(nodes)
    for step, (number, program) in enumerate((number, new if is_new else old) for number, is_new in plan.steps):
        await_whole(nodes)
        cause(nodes, "end", number)
        cause(nodes, "restart", number, program)
        await_whole(nodes)
        programs[number - 1] = program
        # The node gets its groups back meanwhile.
        time.sleep(REST_S)
        if plan.has_cache:
            time.sleep(REST_S)
            check_cache(nodes[number - 1], step, 0.85 if old in programs else 0.95)
        for node in nodes:
            check_data(node, plan)
        status = nodes[programs.index(new)].tool("cluster", "status")
        releases = [line.split()[-1] for line in status.splitlines() if " member " in line]
        assert releases == [release_of(program) for program in programs], status
        print(f"releases {', '.join(releases)}: all data is there", flush=True)
    print(nodes[0].tool("database", "compare").strip())


def files_of(folder: Path) -> dict[Path, int]:
    return {path: zlib.crc32(path.read_bytes()) for path in folder.rglob("*") if path.is_file()}


def upgrade_at_once(nodes: list[Node], new: str, plan: Plan) -> None:
    nodes[2].stop()
    before = files_of(nodes[2].data)
    with contextlib.suppress(RuntimeError):
        nodes[2].restart(new)
    assert before and not nodes[2].is_running() and files_of(nodes[2].data) == before
    assert "Upgrade every node to 0.1.15" in nodes[2].said()
    print("beside older nodes it does not start, and changes nothing", flush=True)
    for node in nodes[:2]:
        node.stop()
    # Each start waits for a majority.
    with ThreadPoolExecutor(len(nodes)) as threads:
        list(threads.map(lambda number: cause(nodes, "restart", number, new), "123"))
    await_whole(nodes)
    for node in nodes:
        check_data(node, plan)
    check_cache(nodes[0], 0, 0.95)
    print("all nodes at once: all data is there")


def main(given: argparse.Namespace) -> int:
    old, new = os.path.abspath(given.old) if os.path.isfile(given.old) else program_of(given.old), built()
    # By itself the port would show database 0, which is spread before the histories make their namespace.
    nodes = cluster(3, "--memory", "512MiB", "--redis-cluster-port", 0, "--redis-cluster-namespace", "accounts", program=[old])
    await_whole(nodes)
    fill(nodes[0], plan := SHORT if given.short else FULL)
    if [int(number) for number in release_of(old).split(".")] < [0, 1, 15]:
        upgrade_at_once(nodes, new, plan)
        return 0
    check_file_with_limits(nodes, old, new)
    with workers(len(nodes)) as (threads, is_over):
        transfers = [threads.submit(transfer, node, is_over) for node in nodes]
        is_right = is_right_under(lambda: upgrade(nodes, old, new, plan), nodes, random.Random(1))
    sums = [client.result() for client in transfers]
    print(f"the accounts added up all {sum(sums)} times")
    return 0 if is_right and all(sums) else 1


if __name__ == "__main__":
    parser = options_with_short(__doc__)
    parser.add_argument("old", metavar="COMMIT", help="a commit to build, or the path of a program")
    run_test(main, parser)
