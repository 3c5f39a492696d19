"""Two parts of the row `overload` of scripts/bench.sh: what empty namespaces cost, and what tiny keys do."""

import re
import time

from tests.harness.nodes import Node, await_whole, join
from tests.harness.processes import output, scope, wait_for

from .bench_fleet import FEW_KEYS, MANY_KEYS, MEMORY_MIB, start
from .loadgen import finish, keys_of, start_load
from .measure import NODE_CPU, medians, scaled
from .overload import ROW
from .report import bounded, compared
from .servers import founded, merged

EMPTY_NAMESPACES = 255
PASSES = scaled(3)
# A node that has returned has compared all its vnodes by then.
RETURN_S = 15
FLAGS = ("--memory", f"{MEMORY_MIB}MiB")


def segments(node: Node) -> int:
    """The TCP segments with data that the node's open connections have sent and received."""
    own = "".join(line for line in output("ss", "--tcp", "--info", "--processes", "--oneline").splitlines() if f"pid={node.pid}," in line)
    return sum(map(int, re.findall(r"data_segs_(?:in|out):(\d+)", own)))


@scope()
def costs(count: int) -> tuple[float, float, float]:
    """With so many empty namespaces: the segments of a node that returns, the seconds of a join, and the most memory of a node."""
    nodes = founded(3, *FLAGS)
    finish(start(nodes[0].target, FEW_KEYS, "--fill", "--pipeline", 16))
    for number in range(count):
        nodes[0].tool("namespace", "create", f"empty{number}")
    await_whole(nodes)
    nodes[2].restart()
    time.sleep(RETURN_S)
    sent = segments(nodes[2])
    await_whole(nodes)
    join(nodes, "--cores", NODE_CPU, *FLAGS)
    wait_for("the move begins", lambda: nodes[3].metrics().sum("repair_received_total"))
    wait_for("the move ends", lambda: "nothing moves" in nodes[0].tool("cluster", "status"), 600, pause_s=0.2)
    return sent, time.monotonic() - nodes[3].began, max(node.peak_mib() for node in nodes)


def namespaces() -> None:
    passes = [(costs(EMPTY_NAMESPACES), costs(0)) for _ in range(PASSES)]
    figures = {"messages of a node that returns": "segments", "a join": "s", "peak memory of a node": "MiB"}
    for (figure, unit), *pair in zip(figures.items(), *map(medians, zip(*passes, strict=True)), strict=True):
        compared(ROW, f"{figure}, with {EMPTY_NAMESPACES} empty namespaces and with none", pair, 1.1, unit)


def tiny() -> None:
    """Ten times the keys of the other loads. A node returns, since it then builds its hash trees beside the load."""
    nodes, keys = founded(3, *FLAGS), keys_of(10 * MANY_KEYS, value_bytes=8, key_bytes=16)
    finish(start_load(nodes[0], *keys, "--fill", "--pipeline", 32, "--conns", 6))
    merged(*nodes)
    peaks = [nodes[2].peak_mib()]
    nodes[2].restart().await_answers("all")
    finish(start_load(nodes[0], *keys, "--mix", "get=10,put=1", "--conns", 6, "--seconds", scaled(20)))
    peaks += [node.peak_mib() for node in nodes]
    bounded(ROW, f"peak memory of a node, with {10 * MANY_KEYS:,} tiny keys", max(peaks), high=MEMORY_MIB + 64, unit=" MiB", digits=0)
