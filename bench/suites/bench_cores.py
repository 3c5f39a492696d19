"""What the replicas of a spread database take of their nodes. These are parts of the row `groups` of scripts/bench.sh.

Packets and bytes are counted on loopback, so nothing else should use it meanwhile.
"""

import os
import re
import subprocess
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tests.harness.nodes import Node, await_whole
from tests.harness.processes import CPUS, ROOT, scope

from . import bench_tail
from .bench_groups import IDLE_SECONDS, add_node, spread, start_cluster
from .loadgen import keys_of, load
from .measure import MIB, SLACK_MIB, VALUE_BYTES, Meter, disk_usage, scaled
from .report import bounded, compared, result
from .servers import keys_at_rest, over_resp, three_redis

SMALL_MEMORY_MIB = 128
DATA_BYTES, MISSED_BYTES = scaled(10**10, 10**9), scaled(10**9, 10**8)
AWAY_VALUE_BYTES = 16_000


@dataclass(frozen=True)
class Idle:
    """The mean of a cluster's nodes."""

    threads: float
    sockets: float
    self_sockets: float
    packets: float
    disk_mib: float
    cpu_percent: float


def loopback(counter: str) -> int:
    return int(Path("/sys/class/net/lo/statistics", counter).read_text())


def sockets_of(node: Node) -> set[str]:
    found = set[str]()
    for descriptor in Path(f"/proc/{node.pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            found.update(re.findall(r"^socket:\[(\d+)", os.readlink(descriptor)))
    return found


def self_sockets(node: Node) -> int:
    held = sockets_of(node)
    ends = {(row[1], row[2]) for row in map(str.split, Path("/proc/net/tcp").read_text().splitlines()) if row[9] in held}
    return sum((there, here) in ends for here, there in ends)


def data_threads(node: Node) -> int:
    """All but the main thread, those of the control core and the folder's watch, and the kernel's workers."""
    names = [(task / "comm").read_text().strip() for task in Path(f"/proc/{node.pid}/task").iterdir()]
    return sum(name.startswith("ringkv-") and name not in ("ringkv-control", "ringkv-folder") for name in names)


@scope()
def idle(count: int) -> Idle:
    """Nodes of two cores. Each core has had clients."""
    nodes = start_cluster(count, "256MiB", ",".join(map(str, CPUS[:2])) if len(CPUS) > 1 else "0,1")
    time.sleep(count)
    nodes[0].tool("database", "spread", 0)
    for node in nodes:
        load(over_resp([node]), "--conns", "16", "--requests", "3000", "--value", "10", "--mix", "get=50,put=50")
    time.sleep(IDLE_SECONDS / 2)
    packets, meter = loopback("tx_packets"), Meter(*nodes)
    time.sleep(IDLE_SECONDS)
    got = Idle(
        packets=(loopback("tx_packets") - packets) / IDLE_SECONDS / count,
        cpu_percent=100 * meter.seconds() / IDLE_SECONDS / count,
        threads=sum(map(data_threads, nodes)) / count,
        sockets=sum(len(sockets_of(node)) for node in nodes) / count,
        self_sockets=sum(map(self_sockets, nodes)) / count,
        disk_mib=sum(sum(disk_usage(node.data)) for node in nodes) / MIB / count,
    )
    return got


def size() -> None:
    small, large = idle(3), idle(12)
    bounded("groups", "12 × 2: threads that serve data, a core", large.threads / 2, low=1, high=1)
    bounded("groups", "12 × 2: sockets from a node to itself", large.self_sockets, high=0)
    bounded("groups", f"12 × 2: sockets of a node (3 × 2: {small.sockets:.0f})", large.sockets, high=160, digits=0)
    compared("groups", "packets of an idle node, 12 × 2 over 3 × 2", (large.packets, small.packets), 1.5, "a second", digits=0)
    bounded("groups", f"12 × 2: CPU of an idle node (3 × 2: {small.cpu_percent:.1f} %)", large.cpu_percent, unit=" %", digits=1)
    bounded("groups", "disk of an empty node, a core", max(small.disk_mib, large.disk_mib) / 2, high=100, unit=" MiB", digits=0)


def simulated() -> None:
    """The test compares its counts with the goal, and with docs/operations/sizing.md."""
    words = ["cargo", "test", "--locked", "--workspace", "--lib", "--", "--ignored", "twenty_nodes"]
    ran = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    has_passed = ran.returncode == 0 and "ok. 1 passed" in ran.stdout
    got = "as in docs/operations/sizing.md" if has_passed else (ran.stdout or ran.stderr)[-600:]
    result("groups", "20 × 16, simulated: sockets of a node", "≤ 2000", got, has_passed)


def tail() -> None:
    """The load of the row `tail`, from plain clients of one node."""
    nodes, keys = start_cluster(3), bench_tail.FEW_KEYS
    spread(nodes)
    sides = bench_tail.filled({"ringkv": over_resp(nodes), bench_tail.PEER: three_redis()}, keys)
    for rate in (10_000, 20_000):
        ours, theirs = bench_tail.median_points(sides.values(), keys, rate, first_seed=rate)
        compared("groups", f"{rate}/s: p50 of GET over Redis's", (ours.get_p50, theirs.get_p50), None, digits=0)
        compared("groups", f"{rate}/s: p99 of GET over Redis's", (ours.get_p99, theirs.get_p99), 0.5, digits=0)


def resident() -> None:
    memory = f"{SMALL_MEMORY_MIB}MiB"
    nodes = start_cluster(3, memory)
    client, large = nodes[0].redis(), [2**20 * mib - 1024 for mib in (16, 16, 16, 8, 8, 4, 2, 1)]

    def judge(event: str, goal: int | None = SMALL_MEMORY_MIB + SLACK_MIB) -> None:
        running = [node for node in nodes if node.is_running()]
        peaks = [node.peak_mib() for node in running]
        bounded("groups", f"most resident memory {event}", max(peaks), high=goal, unit=" MiB", digits=0)
        for node in running:
            Path(f"/proc/{node.pid}/clear_refs").write_text("5")

    keys = [*keys_of(scaled(200_000, 20_000), VALUE_BYTES), "--conns", 50]
    load(over_resp(nodes), "--fill", "--pipeline", "4", *keys)
    load(over_resp(nodes), "--requests", "200k", "--mix", "get=100", *keys)
    for at, count in enumerate(large):
        client.call(("set", f"large{at}", os.urandom(count)))
    # A command takes more while it runs: see --memory in tuning.md.
    time.sleep(2)
    judge("while values of up to 16 MiB are set", None)
    client.call("database spread 0")
    keys_at_rest(client, 3)
    judge("through `spread`")
    for number in (4, 5):
        add_node(nodes, memory)
        keys_at_rest(client, number)
    judge("through two joins")
    for at in (1, 2):
        nodes[at].kill()
        keys_at_rest(client, 5)
        judge(f"through a failover of node {at + 1}")
        for number, count in enumerate(large):
            client.call(("set", f"large{number}", os.urandom(count)))
        time.sleep(2)
        judge("while the values are set again", None)
        nodes[at].restart()
        await_whole(nodes)
        judge(f"while node {at + 1} catches up")


def away() -> None:
    nodes = start_cluster(3)
    spread(nodes)
    flags = [*keys_of(DATA_BYTES // AWAY_VALUE_BYTES, AWAY_VALUE_BYTES), "--conns", "32"]
    load(over_resp(nodes), "--fill", *flags, seconds_max=3600)
    await_whole(nodes[:1])
    nodes[2].kill()
    load(over_resp(nodes), "--mix", "put=100", "--dist", "uniform", "--requests", str(MISSED_BYTES // AWAY_VALUE_BYTES), *flags)
    sent, began = loopback("tx_bytes"), time.monotonic()
    nodes[2].restart()
    await_whole(nodes[:1])
    seconds = time.monotonic() - began
    what = f"a node has missed {MISSED_BYTES / 1e9:g} GB of {DATA_BYTES / 1e9:g} GB: bytes sent in its {seconds:.0f} s of catching up"
    bounded("groups", what, (loopback("tx_bytes") - sent) / 1e9, high=1.5 * MISSED_BYTES / 1e9, unit=" GB")
