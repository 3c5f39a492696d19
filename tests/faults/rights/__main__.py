"""Runs the walk of each user at a lone node and in a cluster."""

import argparse
import time

from tests.faults import rights
from tests.harness.processes import built, options, run_test, scope, workers

from .users import USERS
from .walk import Walk

NODES = {"alone": 1, "cluster": 3}
# A walk in a cluster takes longer. The other users have a part of the rights of these.
IN_CLUSTER = ["app", "acme", "team", "archiver"]


def test(given: argparse.Namespace) -> int:
    findings = 0
    built()
    for part in given.parts or NODES:
        names = given.user or (IN_CLUSTER if part == "cluster" else [user.name for user in USERS])
        for user in (user for user in USERS if user.name in names):
            began = time.monotonic()
            with workers(2) as (threads, _), scope():
                (walk := Walk(user, NODES[part], threads)).run()
            figures = f"{len(walk.rows)} rows, {walk.requests} requests, {walk.accepted} accepted, {len(walk.findings.lines)} findings"
            print(f"{part}, {user.name} ({user.rules}): {figures}, {time.monotonic() - began:.0f} s")
            walk.findings.show(given.lines)
            print(end="", flush=True)
            findings += len(walk.findings.lines)
    print(f"FAILED: {findings} findings" if findings else "ok")
    return 1 if findings else 0


parser = options(rights.__doc__)
parser.add_argument("parts", nargs="*", choices=[*NODES, []], help="all by default")
parser.add_argument("--user", action="append", choices=[user.name for user in USERS], help="only this user")
parser.add_argument("--lines", type=int, default=20, help="the most lines for each user and kind of finding")
run_test(test, parser)
