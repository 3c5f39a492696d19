"""Kills a node under checked load at a random moment, again and again on the same data.

Each round starts the node, reads back every key that was ever written, loads it and kills it. It runs on one core and on all by turns, so
other cores replay a log than wrote it. `lost` counts acknowledged writes that are absent or too old, and `wrong` values that nobody wrote.
"""

import argparse
import random
import shlex
import time
from collections import Counter

from tests.harness.nodes import Node, Site
from tests.harness.peers import Load
from tests.harness.processes import CPUS, folder, options, run_test

LOAD = "--closed --pipeline 8 --conns 8 --mix get=50,put=45,del=5 --keys 50k --value 64..4K --warmup 0 --seconds 60 --check".split()
NEVER_CONNECTED = 4


def main(given: argparse.Namespace) -> int:
    site, journal, draw, sums = Site(), folder() / "journal", random.Random(given.seed), Counter(acknowledged=0, lost=0, wrong=0)
    print(f"seed {given.seed}")

    def add_up(load: Load, *codes: int) -> None:
        report = load.report(codes=codes)
        writes = sum(op["count"] for kind, op in report["ops"].items() if kind in ("put", "del"))
        sums.update(acknowledged=writes, lost=report["lost"], wrong=report["wrong"])

    for done in range(given.rounds + 1):
        node = Node("--memory", "128MiB", "--cores", ",".join(map(str, CPUS if done % 2 else CPUS[:1])), site=site).ready()
        if journal.exists():
            add_up(Load(node.target, "--verify-journal", journal), 0, 1)
        is_last = done == given.rounds or sums["lost"] or sums["wrong"]
        if is_last or (done and done % 10 == 0):
            print(f"rounds {done}", *(f"{name} {count}" for name, count in sums.items()), sep=" · ", flush=True)
        if is_last:
            node.stop()
            break
        load = Load(node.target, *LOAD, "--seed", done + 1, "--journal", journal, *given.load)
        time.sleep(draw.uniform(0, 2))
        node.kill()
        if load.process.wait() != NEVER_CONNECTED:
            add_up(load, 1, 3)
    return 0 if sums["acknowledged"] and not sums["lost"] and not sums["wrong"] else 1


if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("rounds", type=int, nargs="?", default=100)
    parser.add_argument("--seed", type=int, default=random.randrange(2**15), help="for the moments of the kills")
    parser.add_argument("--load", type=shlex.split, default=[], help="more flags for the load generator")
    run_test(main, parser)
