"""Ways to cheat a proof, on real nodes. Each test looks only at the check that must stop it, since the others depend on the machine."""

import argparse
import json
from typing import Any

from tests.harness.nodes import Node, cluster
from tests.harness.processes import Process, attempt, built, new_path, options, run_test, wait_for

KEYS, COLD_GETS = 500, 100
BOUND = ["--min-rate", 1]


class Run(Process):
    def __init__(self, node: Node, *flags: object) -> None:
        self.json = new_path("result")
        usual = ["--target", node.target, "--preset", "owner", "--keys", KEYS, "--conns", 3, "--json", self.json]
        super().__init__("load", built("loadgen"), *usual, *flags)

    def result(self) -> Any:
        self.process.wait()
        assert self.json.exists(), self.said()
        return json.loads(self.json.read_text())


def reason(result: Any, name: str) -> str:
    """Why this check is not shown. It is empty if it has passed."""
    return str(next(check for check in result["verdict"]["checks"] if check["name"] == name)["reason"] or "")


def merged(*words: object) -> Any:
    ended = attempt(built("loadgen"), "merge", *words, *BOUND, "--json", path := new_path("merged"))
    assert ended.returncode in (5, 6), ended
    return json.loads(path.read_text())


def a_write_counts_once(nodes: list[Node]) -> None:
    """The nodes are new. Beside this run, they have counted only the gets with which the harness awaited them."""
    result = Run(nodes[0], "--rate", 200, "--requests", 400, "--mix", "del=1").result()
    counted = sum(sample["requests"] for it in result["generators"][0]["evidence"]["nodes"] for sample in it["samples"][-1:])
    gets = sum(node.metrics().sum("requests_total", 'command="get"') for node in nodes)
    assert counted - gets <= 400 + result["retries"] + result["hedges"], (counted, gets)


def absent_and_short_values(node: Node) -> None:
    reads = ["--requests", 100, "--mix", "get=1", *BOUND]
    assert "reads found nothing" in reason(Run(node, *reads).result(), "keys")
    Run(node, "--fill", "--value", 40).result()
    assert "shorter than --value" in reason(Run(node, *reads).result(), "keys")
    Run(node, "--fill").result()
    first, second = (Run(node, *reads).result() for _ in range(2))
    assert reason(first, "keys") == "" and first["generators"][0]["seed"] != second["generators"][0]["seed"]
    node.tool("del", node.tool("scan").split()[0])
    sweep = Run(node, "--requests", 1, "--mix", "get=1", "--check", "--verify-all")
    assert (sweep.result()["lost"], sweep.process.returncode) == (1, 1)
    Run(node, "--fill").result()


def the_nodes_are_described(nodes: list[Node]) -> None:
    evidence = Run(nodes[0], "--requests", 100, "--level", "one,all").result()["generators"][0]["evidence"]
    assert evidence["terms"] == "3 copies, reads at one, writes at all, durability sync" and len(evidence["nodes"]) == 3, evidence
    told = [node["equipment"] for node in evidence["nodes"] if node["samples"]]
    assert told and all((it["cores"], it["memory_bytes"], it["io"]) == (1, 64 << 20, "epoll") and " on " in it["disk"] for it in told), told


def cold_gets_are_counted(nodes: list[Node]) -> None:
    """Without these counts, no cluster with more data than memory could pass."""

    def total(name: str) -> float:
        return sum(node.metrics().sum(name) for node in nodes)

    def count_in(name: str, namespace: str) -> None:
        before = total(name)
        Run(nodes[0], "--requests", COLD_GETS, "--mix", "get=1", "--namespace", namespace, "--seed", 1).result()
        wait_for(f"most gets count in {name}", lambda: total(name) - before > COLD_GETS / 2)

    def last_samples() -> list[Any]:
        """Empty if a node has not answered during the run."""
        told = Run(nodes[0], "--rate", 200, "--seconds", 2).result()["generators"][0]["evidence"]["nodes"]
        return [node["samples"][-1] for node in told] if all(node["samples"] for node in told) else []

    nodes[0].tool("ns", "create", "carts", "--on-conflict", "siblings")
    wait_for("all know the namespace", lambda: all("carts" in node.tool("ns", "list") for node in nodes))
    Run(nodes[0], "--fill", "--namespace", "carts", "--level", "all").result()
    Run(nodes[0], "--fill", "--level", "all").result()
    for node in nodes:
        node.tool("snapshot", "flushed")
        node.restart().await_answers("all")
    count_in("disk_reads_total", "carts")
    count_in("memory_misses_total", "default")
    least = total("disk_reads_total")
    assert sum(sample["disk_reads"] for sample in wait_for("all nodes tell their figures", last_samples)) >= least > 0


def one_after_the_other(node: Node) -> None:
    """The second result claims the time of the first, as that of a generator with a wrong clock would."""
    first = Run(node, "--rate", 200, "--seconds", 2, "--share", "1/2")
    times = first.result()
    second = Run(node, "--rate", 200, "--seconds", 2, "--share", "2/2")
    result = {**second.result(), "started_unix_ms": times["started_unix_ms"]}
    result["generators"][0]["counted_unix_ms"] = times["generators"][0]["counted_unix_ms"]
    second.json.write_text(json.dumps(result))
    assert "ran together for only 0.0" in reason(merged(first.json, second.json), "rate")


def a_node_that_was_lost_before(nodes: list[Node]) -> None:
    (steady := Run(nodes[0], "--rate", 200, "--seconds", 2)).result()
    nodes[2].kill()
    lost = (outage := Run(nodes[0], "--rate", 200, "--seconds", 2)).result()["generators"][0]["evidence"]["nodes"][2]
    assert [absence["until_s"] for absence in lost["absences"]] == [None]
    assert reason(merged(steady.json, "--outage", outage.json), "outage")


def test(_: argparse.Namespace) -> None:
    nodes = cluster(3, "--vnodes", 16, "--io", "epoll")
    a_write_counts_once(nodes)
    absent_and_short_values(nodes[0])
    the_nodes_are_described(nodes)
    cold_gets_are_counted(nodes)
    one_after_the_other(nodes[0])
    a_node_that_was_lost_before(nodes)


if __name__ == "__main__":
    run_test(test, options(__doc__))
