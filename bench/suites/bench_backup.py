"""Parts of the row `groups` of scripts/bench.sh: what a backup and a restore cost on three nodes."""

from __future__ import annotations

import os
import statistics
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from bench_groups import IDLE_SECONDS, Client, Makers, cpu_of, longest_waits, spread
from measure import MIB, RELEASE, WORK, Node, Sampler, bounded, pinned, scaled

KEYS = scaled(500_000, 10_000)
PASSES = 5
CUTS = 20
MEMORY_MIB = 256
VALUE_BYTES = 10_000


def fill(node: Node, keys: range, value_bytes: int) -> None:
    value = b"$%d\r\n%b\r\n" % (value_bytes, os.urandom(value_bytes))
    words = pinned(["redis-cli", "-p", str(node.redis_port), "--pipe"])
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as cli:
        assert cli.stdin
        cli.stdin.writelines(b"*3\r\n$3\r\nset\r\n$16\r\nkey:%012d\r\n%b" % (at, value) for at in keys)
    assert cli.returncode == 0
    time.sleep(IDLE_SECONDS / 4)


def tool(node: Node, *words: str) -> int:
    """Runs a command of ringkv, and drops its output. Returns its highest resident memory in bytes."""
    process = subprocess.Popen(pinned([f"{RELEASE}/ringkv", *words, "--port", str(node.port)]), stdout=subprocess.DEVNULL)
    _, process.returncode, usage = os.wait4(process.pid, 0)
    if process.returncode:
        raise RuntimeError(f"ringkv {words[0]} has failed")
    return usage.ru_maxrss * 1024


def cost(nodes: list[Node], *words: str) -> float:
    before = cpu_of(nodes)()
    tool(nodes[0], *words)
    return 1e6 * (cpu_of(nodes)() - before) / KEYS


def pauses(nodes: list[Node], keys: list[str]) -> None:
    """Each partition has a writer. A window of the same length without a cut follows each cut, and shows the machine's share."""
    client, seconds = Client(nodes[0]), list[float]()

    def cut() -> None:
        words, began = ["redis-cli", "-p", str(nodes[0].redis_port), "cut", "begin"], time.monotonic()
        client.seconds("cut end " + subprocess.run(words, capture_output=True, text=True, check=True).stdout.split()[0])
        seconds.append(time.monotonic() - began)

    def rest() -> None:
        time.sleep(seconds[-1])

    rounds = [[max(longest_waits(nodes[1], keys, event)) for event in (cut, rest)] for _ in range(CUTS)]
    for what, goal, waits in zip(("a cut", "no cut"), (50, None), zip(*rounds, strict=True), strict=True):
        figure = f"{what}: a writer's longest wait, worst of {CUTS} (first {waits[0]:.0f}, median {statistics.median(waits):.0f} ms)"
        bounded("groups", figure, max(waits), high=goal, unit=" ms", digits=0)


def backup(makers: Makers) -> None:
    file, costs = Path(WORK, "bench.backup"), []
    for is_spread in (True, False):
        nodes = makers.found(3)
        keys = spread(nodes) if is_spread else []
        fill(nodes[0], range(KEYS), 100)
        if is_spread:
            pauses(nodes, keys)
        costs.append([statistics.median(cost(nodes, verb, str(file)) for _ in range(PASSES)) for verb in ("backup", "restore")])
        for node in nodes:
            node.kill()
    file.unlink()
    for verb, goal, one, two in zip(("backup", "restore"), (1.5, 2), *costs, strict=True):
        bounded("groups", f"{verb}: nodes' CPU, spread over not spread ({one:.2f} and {two:.2f} µs a key)", one / two, high=goal, unit=" ×")


def bulk(makers: Makers) -> None:
    """Backups of 1 GB and of 10 GB."""
    nodes, keys, seconds = makers.found(3, f"{MEMORY_MIB}MiB"), scaled(10**9 // VALUE_BYTES), []
    spread(nodes)
    for added in (range(keys), range(keys, 10 * keys)):
        fill(nodes[0], added, VALUE_BYTES)
        sampler, began = Sampler(lambda: max(node.rss_bytes() for node in nodes)), time.monotonic()
        tool_bytes = tool(nodes[0], "backup", "-")
        seconds.append(time.monotonic() - began)
        for whose, used, goal in [("the tool", tool_bytes, 128), ("a node", sampler.finish(), MEMORY_MIB + 64)]:
            bounded("groups", f"backup of {added.stop:,} keys: memory of {whose}", used / MIB, high=goal, unit=" MiB", digits=0)
    small, large = seconds
    bounded("groups", f"backup of ten times the data: time ({large:.1f} and {small:.1f} s)", large / small, high=12, unit=" ×")
    for node in nodes:
        node.kill()


PARTS: list[Callable[[Makers], None]] = [backup, bulk]
