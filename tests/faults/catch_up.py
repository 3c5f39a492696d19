"""What clients of three nodes notice while a node gets its data, under a checked open-loop load at QUORUM.

    join      A fourth node joins. At most 1.1 times its fair share of replicas may move. The line `machine` shows the three nodes
              beside a busy process, without a join.
    return    A node comes back that has missed a write of every key. It must have all hints within 60 s, and then serve all keys alone.

No request may fail, and nothing may be lost or wrong. The p99 of the worst five seconds may be twice that before, or 5 ms.
"""

import argparse
import os
import shlex
import time
from collections import defaultdict
from collections.abc import Callable

from tests.harness.faults import cause
from tests.harness.nodes import Node, cluster, join, target_of
from tests.harness.peers import Load, Report, stolen_seconds
from tests.harness.processes import Process, folder, options_with_short, run_test, wait_for, workers


class Clients:
    """Loads, and their reports by phase. They share a journal. A load with several addresses reads all keys back at its end."""

    def __init__(self, target: str, given: argparse.Namespace, keys: str) -> None:
        self.target, self.given, self.phases = target, given, defaultdict[str, list[Report]](list)
        self.checked = ["--keys", given.keys or ("5k" if given.short else keys), "--check", "--journal", folder() / "journal"]

    def start(self, *flags: object) -> Load:
        return Load(self.target, "--level", "quorum", "--value", self.given.value, "--conns", 12, *flags)

    def fill(self, *flags: object) -> int:
        return int(self.start("--fill", "--pipeline", 16, *flags).report()["ops"]["put"]["count"])

    def record(self, phase: str, load: Load) -> None:
        before, report = stolen_seconds(), load.report(codes=(0, 1))
        report["stolen"] = (stolen_seconds() - before) / (time.monotonic() - load.began) / (os.cpu_count() or 1)
        self.phases[phase].append(report)

    def run(self, phase: str, seconds: int) -> None:
        seconds = 1 if self.given.short else seconds
        self.record(phase, self.start("--rate", self.given.rate, "--mix", "get=50,put=50", "--seconds", seconds, *self.checked))

    def run_until(self, is_done: Callable[[], bool], steady_s: int) -> float:
        """Runs loads of five seconds until `is_done` has held for `steady_s`. Returns the time at which it began to hold."""

        def holds_since() -> float | None:
            since = time.monotonic()
            while is_over.is_set() or is_done():
                if time.monotonic() >= since + steady_s:
                    return since
                time.sleep(0.2)
            return None

        with workers(1) as (threads, is_over):
            done = threads.submit(lambda: wait_for("the node has its data", holds_since, 600, 0.5))
            while not (done.done() and self.phases["meanwhile"]):
                self.run("meanwhile", 5)
        return done.result()

    def noticed_nothing(self) -> bool:
        p99_ms, faults = dict[str, float](), 0
        for phase, reports in self.phases.items():
            p99_ms[phase] = max(op["p99_us"] for report in reports for op in report["ops"].values()) / 1000
            errors = sum(sum(report["errors"].values()) + (report["died"] is not None) for report in reports)
            lost, wrong = (sum(report[name] for report in reports) for name in ("lost", "wrong"))
            late_us = max((report.get("lateness") or {}).get("p99_us", 0) for report in reports)
            machine = f"load {late_us / 1000:.1f} ms late · {max(report['stolen'] for report in reports):.0%} stolen"
            print(f"{phase:<10} p99 {p99_ms[phase]:8.2f} ms · errors {errors} · lost {lost} · wrong {wrong} · {machine}")
            # A request fails at its deadline, so errors are times too.
            faults += lost + wrong + (0 if self.given.short else errors)
        return faults == 0 and (self.given.short or p99_ms["meanwhile"] <= max(2 * p99_ms["before"], 5))


def total(nodes: list[Node], metric: str) -> int:
    return int(sum(node.metrics().sum(metric) for node in nodes))


def replicas(node: Node) -> dict[str, int]:
    """How many replicas of vnodes each node has."""
    rows = [line.split() for line in node.tool("cluster", "status").splitlines()]
    at = next(row for row in rows if row[:1] == ["node"]).index("replicas")
    return {row[0]: int(row[at]) for row in rows if row and row[0].isdigit()}


def joins(nodes: list[Node], given: argparse.Namespace) -> bool:
    def is_settled() -> bool:
        assert nodes[3].is_running(), nodes[3].failure()
        status = nodes[0].tool("cluster", "status")
        return status.count(" member ") == 4 and "nothing moves" in status

    clients = Clients(target_of(nodes), given, "200k")
    if given.all_keys:
        clients.fill("--keys", given.all_keys)
    clients.fill(*clients.checked)
    clients.run("before", 10)
    busy = Process("busy", "sha256sum", "/dev/zero")
    clients.run("machine", 5)
    busy.kill()
    before = replicas(nodes[0])
    join(nodes, *given.flags)
    seconds = clients.run_until(is_settled, 0) - nodes[3].began
    clients.run("after", 2)
    after = replicas(nodes[0])
    moved, whole = sum(max(0, count - before.get(node, 0)) for node, count in after.items()), sum(after.values())
    print(f"moved {moved} of {whole} replicas of vnodes, {4 * moved / whole:.2f} x the fair share, in {seconds:.1f} s")
    print(f"repair sent {total(nodes, 'repair_received_total')} cells")
    return clients.noticed_nothing() and 0 < moved <= 1.1 * whole / 4


def returns(nodes: list[Node], given: argparse.Namespace) -> bool:
    clients, (*others, away) = Clients(nodes[0].target, given, "1M"), nodes
    clients.run("before", 10)
    away.kill()
    print(f"{clients.fill(*clients.checked)} writes missed, {total(others, 'hints')} kept as hints")
    cause(nodes, "restart", away.number)
    seconds = clients.run_until(lambda: total(others, "hints") == 0, 3) - away.began
    print(f"equal after {seconds:.1f} s; repair sent {total([away], 'repair_received_total')} cells")
    clients.run("after", 5)
    # The last writes may still be on their way to the third replica.
    time.sleep(2)
    for node in others:
        node.kill()
    clients.record("alone", Load(away.target, "--level", "one", "--verify-journal", folder() / "journal", "--conns", 8))
    return clients.noticed_nothing() and (given.short or seconds <= 60)


def main(given: argparse.Namespace) -> int:
    is_right = (joins if given.event == "join" else returns)(cluster(3, *given.flags), given)
    print(f"a {given.event} {'goes unnoticed' if is_right else 'is noticed'}")
    return 0 if is_right else 1


if __name__ == "__main__":
    parser = options_with_short(__doc__)
    parser.add_argument("event", choices=["join", "return"])
    parser.add_argument("--rate", default="2000", help="requests a second, half of them puts (%(default)s)")
    parser.add_argument("--keys", help="keys under load (200k for a join, 1M for a return)")
    parser.add_argument("--all-keys", help="keys in all before a join, if that is more")
    parser.add_argument("--value", default="100", help="bytes of a value (%(default)s)")
    parser.add_argument("--flags", type=shlex.split, default=[], help="for each node, as in --flags '--memory 1GiB'")
    run_test(main, parser)
