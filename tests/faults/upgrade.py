"""Upgrades a spread cluster under load, node by node: `scripts/failover.sh --upgrade COMMIT` calls this.

The nodes begin with the program of COMMIT. One goes back to it once. The clients of `histories.py` work throughout, others transfer
between partitions, and a cache evicts. After each step, every node must have all data and show the right release of each node.

A release before 0.1.3 cannot run beside this one. Then one node must refuse to start, and all are upgraded at once.
"""

from __future__ import annotations

import contextlib
import os
import random
import re
import subprocess
import sys
import threading
import time
import urllib.request
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from failover_redis import MEMBERS, Address, await_whole, cluster, connect, fill_collections
from histories import REST_S, RedisLink, RefusedError, is_right_under, native

ACCOUNTS = [f"account{at}" for at in range(16)]
TRANSFER = "\"redis.call('decr',KEYS[1]) return redis.call('incr',KEYS[2])\""
KEYS = 20_000
PLAIN_KEYS = 200
ADMIN_PORT_ABOVE = 80
# Database 0 stays well below this. Database 1 is a cache that is written beyond it in each step.
LIMIT_BYTES = 32_000_000
PAGE_BYTES = 50_000


def tool(program: str, node: Address, *words: str) -> str:
    return subprocess.run([program, *words, "--host", node[0], "--port", str(node[1])], check=True, capture_output=True, text=True).stdout


def release_of(program: str) -> str:
    return subprocess.run([program, "--version"], check=True, capture_output=True, text=True).stdout.split()[1]


def fill(program: str, node: Address) -> None:
    ask, plain = connect(node), native.Client(*node)
    fill_collections(ask)
    ask([f"set key{at} {at}" for at in range(KEYS)] + [f"set {account} 0" for account in ACCOUNTS])
    for at in range(PLAIN_KEYS):
        plain.put(b"%d" % at, b"%d" % at)
    for database in "01":
        tool(program, node, "database", "spread", database)
    assert connect(node)([f"config set maxmemory {LIMIT_BYTES} maxmemory-policy allkeys-lru", "config rewrite"])[0].text == b"OK"


def transfer(node: Address, is_over: threading.Event) -> int:
    """Returns how often it saw that the accounts add up."""
    link, draw, sums = RedisLink(node, False), random.Random(str(node)), 0
    while not is_over.wait(0.005):
        with contextlib.suppress(RefusedError, OSError):
            link.ask("eval", TRANSFER, 2, *draw.sample(ACCOUNTS, 2))
            assert sum(link.ask("mget", *ACCOUNTS)) == 0, "half a transfer was seen"
            sums += 1
    return sums


def check_data(node: Address) -> None:
    ask, plain = connect(node), native.Client(*node)
    assert [answer.text for answer in ask([f"get key{at}" for at in range(KEYS)])] == [b"%d" % at for at in range(KEYS)]
    sizes = ask(["zcard board", "hlen table", "scard tags", "llen log", "xlen events"])
    assert {answer.text for answer in sizes} == {b"%d" % MEMBERS}, sizes
    assert all(plain.get(b"%d" % at)[0] == b"%d" % at for at in range(PLAIN_KEYS))
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"http://{node[0]}:{node[1] + ADMIN_PORT_ABOVE}/metrics") as page:
        malformed = re.findall(r"^ringkv_peer_frames_malformed_total\S* (\S+)", page.read().decode(), re.MULTILINE)
    assert set(malformed) <= {"0"}, f"{node} has got messages that it does not understand: {malformed}"


def check_cache(node: Address, step: int, least: float) -> None:
    ask, fitting = connect(node), LIMIT_BYTES // PAGE_BYTES
    ask(["select 1"])
    for at in range(fitting * 5 // 4):
        assert ask([f"set page{step}:{at} {'v' * PAGE_BYTES}"])[0].text == b"OK"
    assert least * fitting < (pages := int(ask(["dbsize"])[0].leaves()[0])) < 1.1 * fitting, f"the cache has {pages} of {fitting} pages"


def upgrade(nodes: list[Address], old: str, new: str) -> None:
    programs = [old] * len(nodes)
    for step, (number, program) in enumerate([(3, new), (1, new), (3, old), (2, new), (3, new)]):
        assert await_whole(nodes) and cluster("end", str(number)) and cluster("restart", str(number), program) and await_whole(nodes)
        programs[number - 1] = program
        # The node gets its groups back meanwhile.
        time.sleep(2 * REST_S)
        check_cache(nodes[number - 1], step, 0.85 if old in programs else 0.95)
        for node in nodes:
            check_data(node)
        status = tool(new, nodes[programs.index(new)], "cluster", "status")
        releases = [line.split()[-1] for line in status.splitlines() if " member " in line]
        assert releases == [release_of(program) for program in programs], status
        print(f"releases {', '.join(releases)}: all data is there", flush=True)


def files_of(folder: Path) -> dict[Path, int]:
    return {path: zlib.crc32(path.read_bytes()) for path in folder.rglob("*") if path.is_file()}


def upgrade_at_once(nodes: list[Address], new: str) -> None:
    assert cluster("end", "3")
    root = Path(os.environ["RINGKV_CLUSTER"])
    before = files_of(root / "node3")
    assert before and not cluster("restart", "3", new) and files_of(root / "node3") == before
    assert "Upgrade every node to 0.1.3" in (root / "node3.err").read_text()
    print("beside older nodes it does not start, and changes nothing", flush=True)
    assert all(cluster("end", number) for number in "12")
    # Each start waits for a majority.
    with ThreadPoolExecutor(len(nodes)) as threads:
        assert all(threads.map(lambda number: cluster("restart", number, new), "123"))
    assert await_whole(nodes)
    for node in nodes:
        check_data(node)
    check_cache(nodes[0], 0, 0.95)
    print("all nodes at once: all data is there")


def main(target: str, new: str) -> int:
    nodes = [(host, int(port)) for host, port in re.findall(r"([\d.]+):(\d+)", target)]
    old, is_over = os.environ["RINGKV_BINARY"], threading.Event()
    assert await_whole(nodes)
    fill(old, nodes[0])
    if [int(number) for number in release_of(old).split(".")] < [0, 1, 3]:
        upgrade_at_once(nodes, new)
        return 0
    with ThreadPoolExecutor(len(nodes)) as threads:
        transfers = [threads.submit(transfer, node, is_over) for node in nodes]
        try:
            is_right = is_right_under(lambda: upgrade(nodes, old, new), nodes, random.Random(1))
        finally:
            is_over.set()
    sums = [client.result() for client in transfers]
    print(f"the accounts added up all {sum(sums)} times")
    return 0 if is_right and all(sums) else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
