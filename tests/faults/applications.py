"""A Rust and a Python application work through a frozen node, a lost rack and a join, on six nodes in three racks.

Both are built outside the checkout, and get their client from the git URL of its last commit. Both are a shop. For each product they keep
a price in a plain namespace, visits in a strict one, and sales and a queue of orders in a spread database. They print a line for each
request: action, product, start, end, value and outcome.

Every action on every product must be answered during each fault, and `history_check.py` must find every history linearizable.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import time
from collections import Counter, defaultdict
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.harness.clients import BUILDS, build
from tests.harness.faults import cause
from tests.harness.nodes import Node, await_whole, cluster, join
from tests.harness.processes import CPUS, PATIENCE_S, ROOT, Process, new_path, options, output, run_test, wait_for

from . import history_check
from .history_check import NEVER, Event

SOURCES = Path(__file__).with_name("shop")
PRODUCTS, ACTIONS = 6, 8
# Longer than the nodes take to notice a failure.
PHASE_S = 5
FLAGS = ("--cores", ",".join(map(str, CPUS[:2])), "--memory", "256MiB", "--vnodes", 256)


def build_rust(commit: str) -> list[object]:
    output("cargo", "new", "--vcs", "none", "--name", "shop", project := new_path("rust"))
    shutil.copy(SOURCES / "shop.rs", project / "src/main.rs")
    build("cargo", "add", "--quiet", "ringkv-client", "--git", ROOT.as_uri(), "--rev", commit, cwd=project)
    build("cargo", "build", "--quiet", cwd=project)
    return [shutil.copy(BUILDS / "debug/shop", project)]


def build_python(commit: str) -> list[object]:
    output(sys.executable, "-m", "venv", project := new_path("python"))
    build(project / "bin/pip", "install", "--quiet", f"git+{ROOT.as_uri()}@{commit}#subdirectory=client/python", cwd=project)
    return [project / "bin/python", "-I", shutil.copy(SOURCES / "shop.py", project)]


class Request(NamedTuple):
    action: str
    product: int
    event: Event
    outcome: str


class Shop(Process):
    def __init__(self, language: str, *words: object) -> None:
        super().__init__(language, *words)
        self.language, self.reported = language, 0

    def requests(self) -> list[Request]:
        try:
            rows = [line.split(" ", 5) for line in self.said().split("\n")[:-1]]
            return [Request(row[0], int(row[1]), Event(float(row[2]), float(row[3]), int(row[4])), row[5]) for row in rows]
        except (ValueError, IndexError):
            raise self.failure() from None

    def finish_phase(self, name: str) -> None:
        """Waits until every action on every product is answered once more, and prints what the shop has noticed."""
        first = len(self.requests())

        def is_served() -> bool:
            return len({(one.action, one.product) for one in self.requests()[first:] if one.outcome == "answered"}) == PRODUCTS * ACTIONS

        wait_for(f"{name}: the {self.language} shop is served", is_served, 60, pause_s=0.5)
        new = self.requests()[self.reported :]
        self.reported += len(new)
        longest, action = max((one.event.ended - one.event.began, one.action) for one in new)
        outcomes = Counter(one.outcome if one.outcome == "answered" else f"{one.action} {one.outcome}" for one in new)
        print(f"{name}, {self.language}: longest {longest:.2f} s ({action})", *(f"{n} {what}" for what, n in outcomes.items()), sep=" · ")

    def judge(self, node: Node) -> list[str]:
        if self.process.wait(PATIENCE_S) != 0:
            raise self.failure()
        seen, wrong, client = defaultdict[tuple[str, int], list[Event]](list), [], node.client()
        for action, product, event, outcome in self.requests():
            if outcome == "answered":
                seen[action, product].append(event)
            elif outcome == "unknown" and action not in ("price", "visits", "sales"):
                seen[action, product].append(Event(event.began, NEVER, event.value if action in ("reprice", "order") else 0))
        for at in range(PRODUCTS):
            shipped, left = ([*map(int, client.redis("lrange", f"{self.language}:{name}:{at}", 0, -1))] for name in ("shipped", "orders"))
            verdicts = {
                "price": history_check.register(seen["reprice", at], seen["price", at]),
                "visits": history_check.counter(seen["visit", at], seen["visits", at]),
                "sales": history_check.counter(seen["sell", at], seen["sales", at]),
                "orders": history_check.queue(seen["order", at], seen["ship", at], shipped, left),
            }
            wrong += [f"{self.language}, {name} of product {at}: {found[0]}" for name, found in verdicts.items() if found]
        return wrong


def disturb(nodes: list[Node], shops: list[Shop]) -> None:
    def phase(name: str, *faults: str) -> None:
        for fault in faults:
            cause(nodes, *fault.split())
        time.sleep(PHASE_S)
        for shop in shops:
            shop.finish_phase(name)

    phase("healthy")
    phase("node 1 is frozen", "stop 1")
    phase("node 1 is back", "cont 1")
    await_whole(nodes)
    phase("rack b is lost", "kill 2", "kill 5")
    phase("rack b is back", "restart 2", "restart 5")
    await_whole(nodes)
    join(nodes, *FLAGS, "--rack", "c")
    phase("node 7 joins")
    status = partial(nodes[0].tool, "cluster", "status")
    wait_for("node 7 has its share", lambda: "nothing moves" in (text := status()) and text.count("member") >= len(nodes), pause_s=1)
    await_whole(nodes)
    phase("seven nodes")


def main(_: argparse.Namespace) -> int:
    commit, stop_file = output("git", "-C", ROOT, "rev-parse", "HEAD").strip(), new_path("stop")
    programs = {"rust": build_rust(commit), "python": build_python(commit)}
    nodes = cluster(6, *FLAGS, racks="abcabc")
    await_whole(nodes)
    nodes[0].tool("database", "spread", 0)
    nodes[0].tool("namespace", "create", "visits", "--strict")
    await_whole(nodes)
    shops = [Shop(language, *words, f"{nodes[0].host}:{nodes[0].port}", stop_file) for language, words in programs.items()]
    disturb(nodes, shops)
    stop_file.touch()
    wrong = [why for shop in shops for why in shop.judge(nodes[0])]
    print("\n".join(wrong) or "every history is linearizable; nothing lost, nothing twice")
    return 1 if wrong else 0


if __name__ == "__main__":
    run_test(main, options(__doc__))
