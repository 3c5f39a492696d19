"""Starts a node or a cluster on new data, and runs a command beside it. The nodes must then end cleanly.

In the command, HOST, PORT, ADMIN and REDIS stand for the first node's addresses, as words and as variables.
Without a command, it reads faults from standard input until that ends.
"""

import argparse
import os
import shlex
import subprocess
import sys

from . import faults
from .nodes import Node, cluster
from .processes import Missing, options, run_test


def read_faults(nodes: list[Node]) -> None:
    numbered = {str(node.number): node for node in nodes}
    for node in nodes:
        print(f"node {node.number} {node.addresses} log={node.log}")
    print(f"ready; clients run under `nsenter --net --target {os.getpid()}`" if nodes[0].site.machine else "ready", flush=True)
    for word, *more in filter(None, map(str.split, sys.stdin)):
        try:
            faults.apply(nodes, numbered[more[0]], word, *more[1:])
            print("ok", flush=True)
        except (LookupError, ValueError):
            print(faults.__doc__, flush=True)
        except (Missing, OSError, RuntimeError) as why:
            print(why, flush=True)


def main(given: argparse.Namespace) -> int:
    sites = faults.fragile_sites(given.nodes, has_disks=True, has_clocks=True) if given.isolated else given.nodes
    nodes = [Node("--memory", "64MiB", *given.flags).ready()] if sites == 1 else cluster(sites, *given.flags)
    if not given.command:
        read_faults(nodes)
        return 0
    node, host = nodes[0], nodes[0].host
    names = {"HOST": host, "PORT": str(node.port), "ADMIN": f"{host}:{node.admin_port}", "REDIS": f"{host}:{node.redis_port}"}
    code = subprocess.call([names.get(word, word) for word in given.command], env=os.environ | names)
    for node in nodes:
        node.stop()
    return code


parser = options(f"{__doc__}\n{faults.__doc__}")
parser.add_argument("--nodes", type=int, default=1, choices=range(1, 100), metavar="N")
parser.add_argument("--flags", type=shlex.split, default=[], help="for each node, in pairs, as in --flags '--memory 1GiB --tls-dir DIR'")
parser.add_argument("--isolated", action="store_true", help="as root: each node gets a network namespace, a disk and a clock")
parser.add_argument("command", nargs=argparse.REMAINDER)
run_test(main, parser)
