"""Nodes on machines of their own find each other by name. It needs root.

The nodes start before the names are known. Most machines list their own name as 127.0.1.1, as Debian does. Certificates have no addresses.
"""

from functools import partial
from pathlib import Path

from tests.harness.machines import SUBNET, Machine, isolate
from tests.harness.nodes import Node, Site
from tests.harness.processes import built, folder, options, output, run_test, scope, wait_for

FOUNDERS = "--founders 1=db1:7400,2=db2:7400,3=db3:7400"
# The flags of each node, and whether its machine lists its name as 127.0.1.1.
CLUSTER = {
    1: (f"--host 0.0.0.0 {FOUNDERS}", True),
    2: (f"--host db2 {FOUNDERS}", True),
    3: (f"--host 0.0.0.0 {FOUNDERS}", False),
    4: (f"--host {SUBNET}.4 --announce db4 --join db1:7400", False),
}
GROWN = {
    5: ("--host 0.0.0.0 --founders 5=db5:7400", True),
    6: ("--host 0.0.0.0 --announce db6 --join db5:7400", True),
}


@scope()
def check_cluster(folder: Path, nodes: dict[int, tuple[str, bool]]) -> None:
    def set_hosts(node: int, known: list[int]) -> None:
        addresses = {other: f"{SUBNET}.{other}" for other in known} | ({node: "127.0.1.1"} if nodes[node][1] else {})
        (folder / f"hosts{node}").write_text("".join(f"{address} db{other}\n" for other, address in addresses.items()))

    def ask(node: int, line: str) -> str:
        return output(built(), *line.split(), "--host", f"db{node}", "--secret-file", folder / "secret", "--tls-ca", folder / "ca.crt")

    def is_member(node: int) -> bool:
        status = ask(min(nodes), "cluster status")
        return f"{SUBNET}.{node}:7400" in status and "nothing moves" in status and "leads" in status

    def start(node: int) -> None:
        set_hosts(node, [])
        files = {"tls-dir": f"db{node}", "secret-file": "secret", "cluster-key": "secret"}
        flags = [f"--{flag}={folder}/{name}" for flag, name in files.items()]
        flags += f"{nodes[node][0]} --node-id {node} --memory 64MiB --vnodes 16 --spin-us 0".split()
        site = Site(Machine(node, folder / f"hosts{node}"))
        if f"--founders {node}=" in nodes[node][0] and "," not in nodes[node][0]:
            site.order_founding()
        started[node] = Node(*flags, site=site, is_verbatim=True)
        started[node].await_line("waiting up to|ready ")

    started: dict[int, Node] = {}
    (folder / "hosts").write_text("".join(f"{SUBNET}.{node} db{node}\n" for node in nodes))
    # A node that joins waits only a minute for a member, so it starts once there is one.
    for is_joining in (False, True):
        turn = [node for node, (flags, _) in nodes.items() if ("--join" in flags) == is_joining]
        for node in turn:
            start(node)
        for node in turn:
            set_hosts(node, list(nodes))
        for node in turn:
            wait_for(f"node {node} is a member", partial(is_member, node))
    # A backup connects to each node at the host that it is told.
    wait_for("a backup works", lambda: ask(max(nodes), f"backup {folder}/backup") is not None)
    assert 4 not in started or "greeting --host db4 " in started[4].said(), "the hints name a host that the certificate lacks"


def check(folder: Path) -> None:
    isolate()
    (folder / "secret").write_text("only-for-this-check")
    output(built(), "certs", "--dir", folder, *(f"db{node}" for node in CLUSTER | GROWN))
    for nodes in (CLUSTER, GROWN):
        check_cluster(folder, nodes)
    print("the nodes find each other")


if __name__ == "__main__":
    run_test(lambda _: check(folder()), options(__doc__))
