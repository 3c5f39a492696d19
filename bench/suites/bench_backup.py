"""Parts of the row `groups` of scripts/bench.sh: what a backup and a restore cost on three nodes."""

import os
import statistics
import subprocess
import time

from tests.harness.nodes import Node
from tests.harness.processes import built, folder
from tests.harness.resp import encoded

from .bench_groups import IDLE_SECONDS, longest_waits, spread, start_cluster
from .measure import MIB, SLACK_MIB, Meter, Sampler, pinned, scaled, seconds_of
from .redis_loads import pipe
from .report import bounded, compared
from .servers import Several

KEYS = scaled(500_000, 10_000)
PASSES = 5
CUTS = 20
MEMORY_MIB = 256
VALUE_BYTES = 10_000


def fill(node: Node, keys: range, value_bytes: int) -> None:
    value = os.urandom(value_bytes)
    pipe(node, (encoded("set", f"key:{at:012}", value) for at in keys))
    time.sleep(IDLE_SECONDS / 4)


def tool(node: Node, *words: str) -> int:
    """Runs a command of ringkv, and drops its output. Returns its highest resident memory in bytes."""
    process = subprocess.Popen(pinned([built(), *words, "--port", str(node.port)]), stdout=subprocess.DEVNULL)
    _, process.returncode, usage = os.wait4(process.pid, 0)
    if process.returncode:
        raise RuntimeError(f"ringkv {words[0]} has failed")
    return usage.ru_maxrss * 1024


def cost(nodes: list[Node], *words: str) -> float:
    meter = Meter(*nodes)
    tool(nodes[0], *words)
    return meter.us_each(KEYS)


def pauses(nodes: list[Node], keys: list[str]) -> None:
    """Each partition has a writer. A window of the same length without a cut follows each cut, and shows the machine's share."""
    client, seconds = nodes[0].redis(), list[float]()

    def cut() -> None:
        seconds.append(seconds_of(lambda: client.call(("cut", "end", client.ask("cut begin").leaves()[0]))))

    def rest() -> None:
        time.sleep(seconds[-1])

    rounds = [[max(longest_waits(nodes[1], keys, event)) for event in (cut, rest)] for _ in range(CUTS)]
    for what, goal, waits in zip(("a cut", "no cut"), (50, None), zip(*rounds, strict=True), strict=True):
        figure = f"{what}: a writer's longest wait, worst of {CUTS} (first {waits[0]:.0f}, median {statistics.median(waits):.0f} ms)"
        bounded("groups", figure, max(waits), high=goal, unit=" ms", digits=0)


def backup() -> None:
    file, costs = folder() / "backup", []
    for is_spread in (True, False):
        nodes = start_cluster(3)
        keys = spread(nodes) if is_spread else []
        fill(nodes[0], range(KEYS), 100)
        if is_spread:
            pauses(nodes, keys)
        costs.append([statistics.median(cost(nodes, verb, str(file)) for _ in range(PASSES)) for verb in ("backup", "restore")])
        Several(nodes).kill()
    for verb, goal, pair in zip(("backup", "restore"), (1.5, 2), zip(*costs), strict=True):
        compared("groups", f"{verb}: nodes' CPU, spread over not spread", pair, goal, "µs a key", digits=2)


def bulk() -> None:
    """Backups of 1 GB and of 10 GB."""
    nodes, keys, seconds = start_cluster(3, f"{MEMORY_MIB}MiB"), scaled(10**9 // VALUE_BYTES), []
    spread(nodes)
    for added in (range(keys), range(keys, 10 * keys)):
        fill(nodes[0], added, VALUE_BYTES)
        sampler, began = Sampler(lambda: max(node.rss_bytes() for node in nodes)), time.monotonic()
        tool_bytes = tool(nodes[0], "backup", "-")
        seconds.append(time.monotonic() - began)
        for whose, used, goal in [("the tool", tool_bytes, 128), ("a node", sampler.finish(), MEMORY_MIB + SLACK_MIB)]:
            bounded("groups", f"backup of {added.stop:,} keys: memory of {whose}", used / MIB, high=goal, unit=" MiB", digits=0)
    compared("groups", "backup of ten times the data: time", seconds[::-1], 12, "s")
