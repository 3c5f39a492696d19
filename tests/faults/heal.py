"""Flips bits in the tables of running nodes.

In a cluster, clients check each value that they read while the nodes mend themselves; then each replica is checked. A lone node must name
its loss, refuse those keys, and serve all others.
"""

import argparse
import contextlib
import json
import os
import random
import threading
from pathlib import Path

from tests.harness.nodes import Node, await_whole, cluster, leader_of
from tests.harness.processes import attempt, built, options, run_test, scope, wait_for, workers
from tests.ringkv_client import Client, Error

KEYS = 3000
VALUE_BYTES = 1000
BATCH = 500
DELETED_ONE_IN = 50
# The number of the first namespace that a test makes.
MERGING = 2


def key_of(number: int) -> bytes:
    return b"checked%d" % number


def value_of(number: int) -> bytes:
    return random.Random(number).randbytes(VALUE_BYTES)


def expected(number: int) -> bytes | None:
    return None if number % DELETED_ONE_IN == 0 else value_of(number)


def get(client: Client, number: int) -> bytes | None:
    found = client.get(key_of(number))
    return bytes(found[0]) if found else None


def fill(nodes: list[Node], keys: int) -> None:
    """Afterwards all keys are in tables, and the tombstones lie in newer tables than their values."""
    client = nodes[0].client()
    for first in range(0, keys, BATCH):
        client.multi_put([(key_of(number), value_of(number)) for number in range(first, min(keys, first + BATCH))])
    flush(nodes)
    for number in range(0, keys, DELETED_ONE_IN):
        client.delete(key_of(number))
    flush(nodes)


def flush(nodes: list[Node]) -> None:
    for node in nodes:
        node.tool("snapshot", "flush")
    nodes[0].tool("snapshot", "flush", "--remove")


def flip(tables: list[Path], share: float) -> bool:
    """Flips a bit at this share of the bytes of some tables. False if a merge has just removed one."""
    with contextlib.suppress(FileNotFoundError):
        sizes = [table.stat().st_size for table in tables]
        at = int(share * sum(sizes))
        for table, size in zip(tables, sizes):
            if at < size:
                with table.open("r+b") as file:
                    os.pwrite(file.fileno(), bytes(byte ^ 1 for byte in os.pread(file.fileno(), 1, at)), at)
                    os.fsync(file.fileno())
                return True
            at -= size
    return False


def tables_of(node: Node, pattern: str = "tables/*") -> list[Path]:
    return sorted(node.data.glob(pattern))


def largest(tables: list[Path]) -> list[Path]:
    return [max(tables, key=lambda table: table.stat().st_size)]


def scrub(nodes: list[Node]) -> None:
    """Returns when all tables are read, and all damage is mended."""
    nodes[0].tool("cluster", "scrub")

    def is_sound() -> bool:
        said = attempt(built(), "cluster", "damage", "--port", nodes[0].port).stdout
        return "scrubbed" not in said and said.count("knows of no damage") == len(nodes)

    wait_for("the scrub ends, and all damage is mended", is_sound, 900, pause_s=0.5)


def keep_checking(node: Node, keys: int, is_over: threading.Event) -> int:
    """Reads at a quorum, and puts values again. Any error ends it. Returns its reads."""
    client, draw, reads = node.client(), random.Random(node.number), 0
    while not is_over.wait(0.001):
        number = draw.randrange(keys)
        assert get(client, number) == expected(number), number
        if expected(number) and reads % 10 == 0:
            client.put(key_of(number), value_of(number))
        reads += 1
    return reads


def check_all(node: Node, keys: int) -> None:
    client = node.client()
    for first in range(0, keys, BATCH):
        numbers = range(first, min(keys, first + BATCH))
        assert client.multi_get([key_of(number) for number in numbers]) == [expected(number) for number in numbers], first


@scope()
def in_a_cluster() -> None:
    nodes, draw = cluster(3, "--vnodes", 32), random.Random(1)
    redis = nodes[0].redis()
    redis.pipeline([f"set key{number} {value_of(number).hex()}" for number in range(KEYS // 10)])
    await_whole(nodes)
    fill(nodes, KEYS)
    with workers(len(nodes)) as (pool, is_over):
        readers = [pool.submit(keep_checking, node, KEYS, is_over) for node in nodes]
        # Each node has its turn, so the leader of the databases has one too.
        for pair in (nodes[:2], nodes[1:]):
            for node in pair:
                assert all(flip(tables_of(node), draw.random()) for _ in range(5))
                assert flip(largest(tables_of(node, "databases*/*/tables/*")), 0.2 * node.number)
            scrub(nodes)
            await_whole(nodes)
        is_over.set()
        print(sum(reader.result() for reader in readers), "reads were right")
    nodes[0].tool("ns", "alter", "default", "--default-level", "one")
    for node in nodes:
        check_all(node, KEYS)
        assert "checksum" in node.said()
    for number in range(KEYS // 10):
        assert redis.call(f"get key{number}") == value_of(number).hex().encode()
    nodes[0].tool("database", "compare")
    wait_for("the cluster is settled", lambda: json.loads(nodes[0].tool("cluster", "status", "--json"))["settled"])


def refused_keys(node: Node, namespace: int = 1, keys: int = KEYS) -> list[int]:
    client, refused = node.client(), []
    client.namespace = namespace
    for number in range(keys):
        try:
            assert get(client, number) == expected(number), number
        except Error as error:
            assert "ringkv cluster damage" in str(error), error
            refused.append(number)
    return refused


@scope()
def alone() -> None:
    node = Node("--cores", 0, "--memory", "64MiB").ready()
    fill([node], KEYS)
    node.kill()
    assert flip(largest(tables_of(node)), 0.5)
    node.restart().tool("cluster", "scrub")
    node.await_line("accept-loss")
    refused = refused_keys(node)
    assert 0 < len(refused) < 20 and refused_keys(node.restart()) == refused, refused
    assert attempt(built(), "backup", node.data / "backup", "--port", node.port).returncode == 1
    wait_for("the node names the loss again", lambda: "accept-loss" in node.tool("cluster", "damage"))
    node.tool("cluster", "accept-loss")
    scrub([node])
    node.client().multi_put([(key_of(number), value_of(number)) for number in refused if expected(number)])
    assert refused_keys(node) == []
    print(f"a lone node refused {len(refused)} of {KEYS} keys")


@scope()
def a_database_alone() -> None:
    node, values = Node("--cores", 0, "--memory", "64MiB").ready(), [value_of(number).hex() for number in range(KEYS)]
    node.redis().pipeline([f"set key{number} {value} ex 9999" for number, value in enumerate(values)])
    flush([node])
    node.kill()
    assert flip(largest(tables_of(node)), 0.5)
    node.restart().tool("cluster", "scrub")
    node.await_line("accept-loss")
    answers = node.restart().redis().pipeline([f"get key{number}" for number in range(KEYS)])
    refusals = [str(answer) for answer, value in zip(answers, values) if value not in str(answer)]
    assert 0 < len(refusals) < 20 and all("ringkv cluster damage" in refusal for refusal in refusals), refusals
    node.redis().call("flushall")
    scrub([node])


@scope()
def at_the_leader() -> None:
    """The next leader answers the commands and the backup that have met the damage."""
    nodes, values = cluster(3, "--vnodes", 32), [value_of(number).hex() for number in range(KEYS)]
    nodes[0].redis().pipeline([f"set key{number} {value}" for number, value in enumerate(values)])
    await_whole(nodes)
    flush(nodes)
    for reader in ("get", "scan", "backup", "copy"):
        # Their caches are empty afterwards.
        for node in nodes:
            node.stop()
            node.restart()
            await_whole(nodes)
        leader = leader_of(nodes)
        assert flip(largest(tables_of(leader, "databases/*/tables/*")), 0.5)
        if reader == "backup":
            leader.tool("backup", leader.data / "backup")
        elif reader == "scan":
            assert len(leader.tool("scan", "--database", 0).split()) == KEYS
        elif reader == "copy":
            answers = leader.redis().pipeline([f"copy key{number} key{number} db 1" for number in range(KEYS)])
            assert {answer.header for answer in answers} == {b":1"}
        else:
            redis = leader.redis()
            assert all(redis.call(f"get key{number}") == value.encode() for number, value in enumerate(values))
        scrub(nodes)
        assert "checksum" in leader.said()
        await_whole(nodes)


def fill_merging(nodes: list[Node]) -> None:
    """Like `fill`, with a tenth of the keys, in a namespace with a conflict policy."""
    client = nodes[0].client()
    client.namespace = client.create_merging("merging", "siblings", "all")
    assert client.namespace == MERGING
    wait_for("all nodes know the namespace", lambda: all("merging" in node.client().namespaces() for node in nodes))
    for number in filter(expected, range(KEYS // 10)):
        client.put(key_of(number), value_of(number))
    nodes[0].tool("ns", "alter", "merging", "--default-level", "quorum")
    flush(nodes)


def ruin(node: Node) -> None:
    """Flips a bit in the middle of each table."""
    node.kill()
    assert all(flip([table], 0.5) for table in tables_of(node))


@scope()
def with_a_conflict_policy() -> None:
    """The node with the damage passes its requests on."""
    nodes = cluster(3, "--vnodes", 32)
    fill_merging(nodes)
    ruin(nodes[0])
    nodes[0].restart()
    await_whole(nodes)
    assert refused_keys(nodes[0], MERGING, KEYS // 10) == []


@scope()
def in_a_cluster_of_two() -> None:
    """Nobody can mend the keys. Each kind of read names the damage, and does not wait for its deadline."""
    nodes = cluster(2, "--vnodes", 32)
    fill(nodes, KEYS)
    fill_merging(nodes)
    ruin(nodes[0])
    nodes[0].restart()
    wait_for("the nodes meet", lambda: [node.tool("put", "mark", 1, "--level", "all") for node in nodes])
    nodes[0].tool("cluster", "scrub")
    wait_for("the scrub ends", lambda: "scrubbed" not in attempt(built(), "cluster", "damage", "--port", nodes[0].port).stdout)
    nodes[0].await_line("accept-loss")
    for node in nodes:
        assert refused_keys(node) and refused_keys(node, MERGING, KEYS // 10)
        for words in (["backup", node.data / "backup"], ["scan"], ["scan", "--namespace", "merging"]):
            ended = attempt(built(), *words, "--port", node.port)
            assert ended.returncode != 0 and "ringkv cluster damage" in ended.stderr, ended.stderr


def test(_: argparse.Namespace) -> None:
    in_a_cluster()
    at_the_leader()
    with_a_conflict_policy()
    in_a_cluster_of_two()
    alone()
    a_database_alone()


if __name__ == "__main__":
    run_test(test, options(__doc__))
