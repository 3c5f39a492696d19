"""A member does not vote on a data folder that lacks a part, and does not run by itself."""

import argparse
import shutil
from pathlib import Path

from tests.harness.nodes import Node, await_whole, cluster
from tests.harness.processes import attempt, new_path, options, run_test, wait_for

SHORTER = "its log was longer when the node last ran"


def write_and_stop(node: Node) -> Path:
    """Returns a copy of the folder."""
    node.await_answers("all")
    node.tool("put", "key", "value", "--level", "all")
    node.tool("put", "key", "value", "--level", "all", "--database", 0)
    # The node notes its logs as often as it writes this file.
    seen: set[bytes] = set()

    def is_noted() -> bool:
        seen.add((node.data / "STANDING").read_bytes())
        return len(seen) > 5

    wait_for("the logs are noted", is_noted)
    node.stop()
    return Path(shutil.copytree(node.data, new_path("copy")))


def put_back(node: Node, part: str, source: Path) -> None:
    shutil.rmtree(node.data / part)
    shutil.copytree(source / part, node.data / part)


def check_refused(node: Node, reason: str) -> None:
    """`verify` finds damage, and every start names the reason."""
    verified = attempt(node.program[-1], "verify", node.data)
    assert verified.returncode == 5, verified
    for _start in range(2):
        node.spawn()
        node.await_line(reason)
        node.kill()


def check_parts_from_before_a_healing(nodes: list[Node], older: Path) -> None:
    """Their logs are longer than those that the healing has begun."""
    node = nodes[0].restart()
    await_whole(nodes)
    for number in range(30):
        node.tool("put", "key", number, "--level", "all", "--database", 0)
    longer = write_and_stop(node)
    put_back(node, "", older)

    def has_begun() -> bool:
        node.kill()
        node.spawn()
        return node.await_line("ready |Each start tries to heal it")[0] == "ready "

    wait_for("the node heals", has_begun)
    node.ready()
    wait_for("the node has its data", lambda: "nothing moves" in node.tool("cluster", "status"))
    await_whole(nodes)
    healed = write_and_stop(node)
    put_back(node, "databases", longer)
    check_refused(node, SHORTER)
    put_back(node, "databases", longer)
    put_back(node, "databases/log", healed)
    check_refused(node, SHORTER)


def check(_: argparse.Namespace) -> None:
    nodes = cluster(3, "--vnodes", 16, "--memory", "128MiB")
    node = nodes[0]
    older = write_and_stop(node)
    newest = write_and_stop(node.restart())
    for part, source in (("g1-s0", older), ("databases", older), ("databases", None), ("databases/log", None)):
        shutil.rmtree(node.data / part)
        if source:
            shutil.copytree(source / part, node.data / part)
        check_refused(node, f"{SHORTER}|its log is gone")
        # The last life stays, because the other nodes may have met it.
        shutil.rmtree(node.data / part.split("/")[0])
        shutil.copytree(newest / part.split("/")[0], node.data / part.split("/")[0])
    check_parts_from_before_a_healing(nodes, older)
    node.flags = [flag for flag in node.flags if not flag.startswith(("--founders", "--node-id", "--gossip", "--cluster-key"))]
    node.spawn()
    node.await_line("is that of a member of a cluster")


if __name__ == "__main__":
    run_test(check, options(__doc__))
