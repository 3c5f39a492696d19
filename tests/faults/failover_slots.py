"""What clients of Redis Cluster notice when a node of three fails.

Each client appends numbers to a list of its own in a strict namespace, and follows MOVED as libraries do. A number whose answer was lost is
not sent again. In the end every list must have each answered number once, in order. Gaps are told apart: those of the keys that the failed
node led, and those of the others.
"""

import argparse
import math
import re
import threading
import time
from typing import NamedTuple

from tests.harness.faults import cause, fragile_sites
from tests.harness.nodes import Node, cluster
from tests.harness.processes import options_with_short, run_test, workers
from tests.harness.resp import Answer, Connection

from .failover_redis import SHORT_FAULTS, possible_faults

CLIENTS = 12
# A library gives a silent node up after this long, and asks another.
PATIENCE_S = 0.25
# No election touches the keys of other nodes, but their nodes are busy with it for a moment.
OTHERS_S = 0.5


class Client:
    """One connection at a time, to the node that has its key."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes, self.node = nodes, nodes[0]
        self.link: Connection | None = None

    def go(self, node: Node) -> None:
        if self.link:
            self.link.close()
        self.node, self.link = node, None

    def ask(self, line: str) -> Answer | None:
        """None: nobody knows what became of it."""
        while True:
            is_sent = False
            try:
                if not self.link:
                    self.link = Connection(self.node.slots_port, self.node.host, PATIENCE_S)
                self.link.send([line])
                is_sent = True
                answer = self.link.read()
            except OSError:
                self.go(self.nodes[(self.nodes.index(self.node) + 1) % len(self.nodes)])
                if is_sent:
                    return None
                time.sleep(0.005)
                continue
            if moved := re.match(rb"-MOVED \d+ (.*):(\d+)", answer.raw):
                self.go({(node.host, node.slots_port): node for node in self.nodes}[moved[1].decode(), int(moved[2])])
            elif not answer.raw.startswith((b"-TRYAGAIN", b"-CLUSTERDOWN")):
                return None if answer.raw.startswith(b"-UNKNOWN") else answer


class Outcome(NamedTuple):
    master: Node
    gap_s: float
    answered: int
    unknown: int
    is_right: bool


def append(nodes: list[Node], key: str, is_over: threading.Event) -> Outcome:
    client, answered, sent, gap_s = Client(nodes), [], 0, 0.0
    client.ask(f"llen {key}")
    master, last = client.node, time.monotonic()
    while not is_over.wait(0.002):
        sent += 1
        if client.ask(f"rpush {key} {sent}"):
            answered.append(sent)
            gap_s, last = max(gap_s, time.monotonic() - last), time.monotonic()
    while not (listed := client.ask(f"lrange {key} 0 -1")):
        pass
    found = [int(number) for number in listed.leaves()]
    wanted = set(answered)
    is_right = len(set(found)) == len(found) and [number for number in found if number in wanted] == answered
    return Outcome(master, gap_s, len(answered), sent - len(answered), is_right)


def try_fault(nodes: list[Node], failing: int, what: str, begin: str, end: str, bound_s: float) -> bool:
    with workers(CLIENTS) as (threads, is_over):
        clients = [threads.submit(append, nodes, f"{begin}:{at}", is_over) for at in range(CLIENTS)]
        time.sleep(2)
        cause(nodes, begin, failing)
        time.sleep(4)
    cause(nodes, end, failing)
    time.sleep(6)
    outcomes = [client.result() for client in clients]
    its, others = ([one.gap_s for one in outcomes if (one.master == nodes[failing - 1]) == is_its] for is_its in (True, False))
    its_s, others_s = max(its, default=math.inf), max(others, default=math.inf)
    gaps = f"longest gap {its_s * 1000:4.0f} ms (allowed {bound_s * 1000:.0f}), of other keys {others_s * 1000:3.0f} ms"
    answered, unknown = sum(one.answered for one in outcomes), sum(one.unknown for one in outcomes)
    is_right = all(one.is_right for one in outcomes)
    print(f"{what:<10} of node {failing}: {gaps} · answered {answered} · unknown {unknown} · {'all there once' if is_right else 'WRONG'}")
    return is_right and answered > 0 and (bound_s == math.inf or its_s < bound_s and others_s < OTHERS_S)


def main(given: argparse.Namespace) -> int:
    nodes = cluster(fragile_sites(3, has_disks=not given.short), "--redis-cluster-port", 0)
    time.sleep(3)
    nodes[0].tool("namespace", "create", "accounts", "--strict")
    faults = SHORT_FAULTS[:1] if given.short else possible_faults(nodes)
    verdicts = [try_fault(nodes, 1 + at % len(nodes), *fault) for at, fault in enumerate(faults)]
    print("every gap is within its bound; nothing lost, nothing twice" if all(verdicts) else "a gap is too long, or a list is wrong")
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    run_test(main, options_with_short(__doc__))
