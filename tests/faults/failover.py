"""What native clients notice when one of three nodes fails, under a checked open-loop load at QUORUM. Partitions need root.

Each event gets a line with its longest window of errors or replies over 100 ms. A window lasts from when its first request was due until
its last one ends. All keys are read back after each load. Every window must be under 1 s, and nothing may be lost or wrong.
"""

import argparse
import math
import shlex
import time
from itertools import pairwise

from tests.harness.faults import cause, fragile_sites, is_possible
from tests.harness.nodes import Node, cluster, target_of
from tests.harness.peers import Load, Report
from tests.harness.processes import folder, options_with_short, run_test

LOAD = "--level quorum --mix get=50,put=48,del=2 --keys 20k --value 100 --conns 12 --warmup 0 --check".split()
# The seconds of each load, and what happens at which second.
SIGNALS = [(20, {5: "kill 3", 10: "restart 3"}), (15, {5: "stop 2", 10: "cont 2"})]
PARTITIONS = [
    (17, {5: "partition 1", 10: "heal 1"}),
    (30, {4: "partition 1 2", 8: "partition 2 1", 18: "heal 1 2", 19: "heal 2 1", 20: "kill 3", 25: "restart 3"}),
]
SHORT = [(10, {2: "kill 3", 3: "restart 3", 5: "stop 2", 7: "cont 2"})]
WINDOW_S_MAX = 1.0
# Windows that are closer than this count as one.
JOINED_S = 1.0
# The start does not count: the first requests of all connections come at once to idle nodes.
SETTLED_S = 2.0


def longest_window(report: Report, what: str, since: float, until: float) -> float:
    """Prints what clients noticed between two events. A request belongs to the time in which it ends."""
    slots, slot_s, windows = report["availability"]["slots"], report["availability"]["slot_ms"] / 1000, list[list[float]]()
    for first, last in sorted(slot["bad_s"] for slot in slots if "bad_s" in slot and since <= slot["bad_s"][1] < until):
        if windows and first < windows[-1][1] + JOINED_S:
            windows[-1][1] = max(windows[-1][1], last)
        else:
            windows.append([first, last])
    own = [slot for slot in slots if slot["at_s"] >= SETTLED_S and since <= slot["at_s"] + slot_s < until]
    errors = sum(sum(slot.get("errors", {}).values()) for slot in own)
    counts = (f"{field} {sum(slot.get(field, 0) for slot in own)}" for field in ("slow", "answered", "lost", "wrong"))
    longest = max((last - first for first, last in windows), default=0.0)
    print(f"{what:<13} window {longest * 1000:5.0f} ms (longest of {len(windows)})", f"errors {errors}", *counts, sep=" · ")
    return longest


def passes(nodes: list[Node], flags: list[object], seconds: int, plan: dict[int, str], is_timed: bool) -> bool:
    load, times = Load(target_of(nodes), *LOAD, "--seconds", seconds, *flags), []
    for second, line in plan.items():
        time.sleep(max(0, load.began + second - time.monotonic()))
        times.append(time.time())
        cause(nodes, *line.split())
    if is_late := time.monotonic() >= load.began + seconds - 2:
        print("the last event ended too late for the load to see it")
    report = load.report(codes=(0, 1))
    spans = pairwise([SETTLED_S, *(at - report["started_unix_ms"] / 1000 for at in times), math.inf])
    longest = max(longest_window(report, what, *span) for what, span in zip(["before", *plan.values()], spans))
    totals = (f"{name} {report[name]}" for name in ("errors", "unknown", "longest_gap_ms", "checked", "lost", "wrong"))
    print("  with all keys read back:", " · ".join(totals), flush=True)
    is_quick = longest < WINDOW_S_MAX and not is_late
    return (is_quick or not is_timed) and report["checked"] > 0 and not (report["lost"] or report["wrong"]) and report["died"] is None


def main(given: argparse.Namespace) -> int:
    nodes = cluster(fragile_sites(3))
    # All loads share a journal, so each checks the writes of those before it.
    flags = ["--rate", given.rate, "--patience", given.patience, "--journal", folder() / "journal", *given.load]
    if not (can_cut := is_possible(nodes, "heal")):
        print("no network namespaces here: no node is cut off")
    is_right = all([passes(nodes, flags, *load, not given.short) for load in (SHORT if given.short else SIGNALS + PARTITIONS * can_cut)])
    print("nothing is lost or wrong" if is_right else "a window is too long, or something is lost or wrong")
    return 0 if is_right else 1


if __name__ == "__main__":
    parser = options_with_short(__doc__)
    parser.add_argument("--rate", default="2000", help="requests a second (%(default)s)")
    parser.add_argument("--patience", default="300ms", help="when clients give up a silent connection (%(default)s)")
    parser.add_argument("--load", type=shlex.split, default=[], help="more flags for the load generator")
    run_test(main, parser)
