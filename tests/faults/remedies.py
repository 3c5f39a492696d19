"""The operator's remedies for one namespace, on real nodes: other replicas under load, a backup of its own, and emptying it."""

import argparse
import json

from tests.harness.nodes import Node, cluster
from tests.harness.processes import attempt, built, new_path, options, run_test, scope, wait_for, workers

from .heal import KEYS, check_all, fill, flush, keep_checking

# After so many, ids go on behind those of the databases.
NAMESPACES_MAX = 256


def await_settled(nodes: list[Node]) -> None:
    wait_for("the cluster is settled", lambda: all(json.loads(node.tool("cluster", "status", "--json"))["settled"] for node in nodes))


@scope()
def replicas_change() -> None:
    nodes = cluster(3, "--vnodes", 16)
    wait_for("the version has risen", lambda: json.loads(nodes[0].tool("cluster", "status", "--json"))["version"] >= 6)
    fill(nodes, KEYS)
    nodes[0].tool("cluster", "rate", "moves", "32MiB")
    with workers(1) as (pool, is_over):
        reader = pool.submit(keep_checking, nodes[1], KEYS, is_over)
        for replicas in (1, 3):
            nodes[0].tool("ns", "alter", "default", "--replicas", replicas)
            await_settled(nodes)
            assert ("replicas=1" in nodes[2].tool("ns", "list")) == (replicas == 1)
        is_over.set()
        reader.result()
    nodes[0].tool("ns", "alter", "default", "--default-level", "one")
    for node in nodes:
        check_all(node, KEYS)
    assert "moves: 32 MiB/s" in nodes[2].restart().tool("cluster", "rate")
    await_settled(nodes)
    nodes[0].tool("ns", "alter", "default", "--replicas", 1)
    await_settled(nodes)
    listed = nodes[0].tool("ns", "list")
    nodes[1].tool("ns", "empty", "default", "--yes")
    assert nodes[0].tool("ns", "list") == listed and "replicas=1" in listed and nodes[2].tool("scan") == ""


@scope()
def clients_go_on() -> None:
    """A native client and one of the Redis port keep their connections. A user needs the rights to list and delete all keys."""
    node, password = Node("--memory", "128MiB", "--vnodes", 16).ready(), new_path("password")
    node.tool("ns", "create", "likes", "--on-conflict", "crdt", "--redis-database", 3)
    native, redis, listed = node.client(), node.redis(), node.tool("ns", "list")
    keys = [b"key%d" % number for number in range(20)]
    redis.call("select 3")
    for _ in range(2):
        native.multi_put([(key, b"old") for key in keys])
        assert redis.call("incr page") == b"1"
        for name in ("default", "likes"):
            node.tool("ns", "empty", name, "--yes")
        assert not any(native.get(key) for key in keys) and node.tool("ns", "list") == listed
    native.put(b"new", b"value")
    assert node.restart().tool("scan").strip() == "new"
    password.write_text("word")
    for rules, code in {"ns:likes ~* +@all": 1, "~* +scan": 1, "~* +del": 1, "%R~* +@all": 1, "ns:default ~* +scan +del": 0}.items():
        node.redis().call(f"acl setuser app reset on >word {rules}")
        ended = attempt(built(), "ns", "empty", "default", "--yes", "--port", node.port, "--user", "app", "--secret-file", password)
        assert (ended.returncode, bool(node.tool("scan"))) == (code, bool(code)), (rules, ended)
    log = node.data / "audit" / "changes.log"
    wait_for("the audit log has the order", lambda: '"user":"app","from":"127.0.0.1","what":"namespace empty default"' in log.read_text())


@scope()
def one_namespace() -> None:
    node, function = Node("--cores", 0, "--memory", "64MiB", "--vnodes", 16).ready(), new_path("first.lua")
    for _ in range(NAMESPACES_MAX):
        node.client().create_merging("nightly", "newest")
        node.client().in_words("catalog", ["remove", "nightly"], zero=0)
    function.write_text("return VALUES[1]")
    node.tool("merge", "store", "first", function)
    for name, flags in {"plain": [], "merged": ["--on-conflict", "merge:first"], "strict": ["--strict"]}.items():
        there, whole, own = ["--namespace", name], new_path("whole"), new_path("own")
        node.tool("ns", "create", name, *flags)
        node.tool("put", "key", "monday", *there)
        flush([node])
        node.restart().tool("backup", whole)
        node.tool("backup", own, *there)
        node.tool("put", "key", name)
        node.redis().call(f"set key {name}")
        for restore in ([whole, *there], [own]):
            node.tool("ns", "empty", name, "--yes")
            assert node.tool("scan", *there) == ""
            node.tool("ns", "remove", name, "--yes")
            if name == "merged":
                node.tool("merge", "delete", "first")
            node.tool("restore", *restore)
            assert [node.tool("get", "key", *where).strip() for where in (there, [])] == ["monday", name]
            assert node.redis().call("get key") == name.encode()
        assert attempt(built(), "restore", own, "--namespace", "default", "--port", node.port).returncode == 1


def test(_: argparse.Namespace) -> None:
    replicas_change()
    clients_go_on()
    one_namespace()


if __name__ == "__main__":
    run_test(test, options(__doc__))
