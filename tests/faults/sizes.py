"""Counts of keys, sizes of namespaces and their limits, on real nodes.

    counts    deleted, emptied and expired keys do not count, under each policy, also after a restart
    alone     a lone node refuses writes past the limit on each road, and a tenant can free himself
    replicas  the same on four nodes with three copies, also under one hash tag and with a node down
    sampled   a namespace that is too large to read whole is measured within 10 %, however its keys lie
    backups   a restore brings the limits at its end, and keeps those that are there
    upgrade   no limit can be set while a node runs the program --old

How far a flood gets past a limit depends on the machine, so that is printed and not judged.
"""

import argparse
import json
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

from tests.harness.nodes import Node, cluster
from tests.harness.processes import CPUS, Missing, attempt, built, new_path, options, run_test, scope, wait_for
from tests.harness.resp import Connection
from tests.ringkv_client import Client, Error, transaction

KINDS = {
    "plain": [],
    "crdt": ["--on-conflict", "crdt"],
    "siblings": ["--on-conflict", "siblings"],
    "merge": ["--on-conflict", "merge:max"],
    "strict": ["--strict"],
}
# A key counts this much beside its name and its value.
KEY_BYTES = 32
LIMIT = 1 << 20
VALUE = b"v" * 16_000
REFUSAL = "OOM size limit reached: namespace {0} may hold 1.0 MiB. Reads and deletes go on. Delete keys, or raise the limit with "
ADDING_SCRIPTS = [
    "return redis.call('set', KEYS[1], 'v')",
    "redis.call('del', KEYS[1]) return redis.call('set', KEYS[1], 'v')",
    "#!lua flags=allow-oom\nreturn redis.call('set', KEYS[1], 'v')",
]
NAMED = ["set {names}key v", "sadd {names}from a b", "sadd {names}to c", "xadd {names}stream * f v", "xgroup create {names}stream g 0"]
NAMED += ["xgroup createconsumer {names}stream g known"]
FLAGS = ["--vnodes", 64, "--redis-cluster-port", 0]


def lone(*flags: object) -> Node:
    return Node("--cores", ",".join(map(str, CPUS[:2])), "--memory", "128MiB", "--spin-us", 0, *FLAGS, *flags).ready()


def client_of(node: Node, name: str) -> Client:
    client = node.client()
    client.namespace = wait_for(f"node {node.number} knows {name}", lambda: client.namespaces().get(name))["id"]
    return client


def gauge(nodes: list[Node], name: str, namespace: str) -> float | None:
    with suppress(Missing):
        return sum(node.metrics().sum(name, f'namespace="{namespace}"') for node in nodes)
    return None


def await_gauge(nodes: list[Node], name: str, namespace: str, wanted: float, error: float = 0) -> float:
    """Waits until the gauge adds up to `wanted` for each copy. Returns what it says of one copy."""
    seen = [0.0]

    def is_right() -> bool:
        found = gauge(nodes, name, namespace)
        seen[0] = -1 if found is None else found / min(3, len(nodes))
        return found is not None and abs(seen[0] - wanted) <= error * wanted

    try:
        wait_for(f"{name} of {namespace} is {wanted}", is_right, pause_s=0.2)
    except TimeoutError as late:
        raise TimeoutError(f"{late}; it is {seen[0]}") from None
    return seen[0]


def is_refused(name: str, write: Callable[..., object], *words: object) -> bool:
    """Whether a native request gets the error of the limit. Any other error is raised."""
    try:
        write(*words)
    except Error as error:
        if error.code != 13 or REFUSAL.format(name) not in str(error):
            raise
        return True
    return False


def await_refusal(name: str, write: Callable[..., object], *words: object) -> None:
    wait_for(f"{name} refuses {words!r:.80}", lambda: is_refused(name, write, *words))


def await_room(client: Client, name: str) -> None:
    wait_for(f"{name} takes writes", lambda: not is_refused(name, client.put, b"small", b"v"))


def fill(client: Client, name: str, prefix: str, ttl_ms: int = 0) -> list[bytes]:
    """Puts keys until the namespace refuses. That must not happen far below the limit, and must happen at twice the limit."""
    keys: list[bytes] = []
    for key in (f"{prefix}{number}".encode() for number in range(2 * LIMIT // len(VALUE))):
        if is_refused(name, client.put, key, VALUE, ttl_ms):
            break
        keys.append(key)
    await_refusal(name, client.put, b"small", b"v")
    ratio = sum(KEY_BYTES + len(key) + len(VALUE) for key in keys) / LIMIT
    assert ratio > 0.97, f"{name} is refused at {ratio:.2f} of its limit"
    print(f"{name}, keys {prefix}N: stopped at {ratio:.2f} of the limit", flush=True)
    return keys


def free(client: Client, name: str, keys: list[bytes]) -> None:
    """Each acknowledged write can be read and deleted, and then the namespace takes writes again."""
    for key in keys:
        assert client.get(key)[0] == VALUE
        client.delete(key)
    await_room(client, name)


def create_all(node: Node, *flags: object) -> None:
    for name, kind in KINDS.items():
        node.tool("ns", "create", name, *kind, *flags, *([] if name == "strict" else ["--default-level", "all"]))


def check_counts(nodes: list[Node]) -> None:
    create_all(nodes[0])
    for name in KINDS:
        client = client_of(nodes[0], name)
        client.multi_put([(b"cart:%02d" % number, b"12345") for number in range(40)])
        client.multi_put([(b"brief:%d" % number, b"v") for number in range(20)], ttl_ms=300)
        for number in range(10, 40):
            client.delete(b"cart:%02d" % number)
        for add, remove in [("sadd s m", "srem s m"), ("hset h f v", "hdel h f"), ("rpush l v", "lpop l"), ("incr n", "del n")]:
            if name in ("crdt", "strict"):
                assert client.types(*add.split()) == 1 and client.types(*remove.split())
    for _ in range(2):
        for name in KINDS:
            await_gauge(nodes, "keys", name, 10)
            await_gauge(nodes, "namespace_bytes", name, 10 * (KEY_BYTES + len("cart:0012345")))
            assert gauge(nodes, "namespace_max_bytes", name) is None
        if len(nodes) > 1:
            return
        nodes[0].restart()


def counts() -> None:
    with scope():
        check_counts([lone()])
    check_counts(cluster(3, *FLAGS))


def run_as_transaction(client: Client, command: list[object]) -> None:
    client.types(*transaction(command))


def check_native_roads(client: Client, name: str) -> None:
    """The namespace is full. Each partition of a strict one finds that out by itself."""
    await_refusal(name, client.multi_put, [(b"{a}1", b"v"), (b"{a}2", b"v")])
    assert client.get(b"absent") is None
    if name != "plain":
        await_refusal(name, client.types, "set", "small", "v")
        await_refusal(name, client.types, "mset", "{a}1", "v", "{a}2", "v")
    for words in (["eval", "return 1", 0], transaction(["get", "small"])) if name == "crdt" else ():
        with suppress(Error):
            assert not is_refused(name, client.types, *words), "the limit is not why this fails"
    if name in ("crdt", "strict"):
        await_refusal(name, client.types, *transaction(["sadd", "set", "m"], ["expire", "set", 100]))
        assert client.types("srem", "set", "absent") == 0
    if name == "strict":
        await_refusal(name, run_as_transaction, client, ["eval", ADDING_SCRIPTS[0], 1, "small"])
        await_refusal(name, client.types, "mset", *(word for key in "abcdefgh" for word in (key, "v")))
        for script in ADDING_SCRIPTS:
            await_refusal(name, client.types, "eval", script, 1, "small")
        assert client.types("eval", "return redis.call('del', KEYS[1])", 1, "absent") == 0
    else:
        assert is_refused(name, client.multi_put, [(bytes([key]), b"v") for key in b"abcdefgh"])


def check_names(client: Client, name: str) -> None:
    """The namespace is full. Redis allows these commands then, but they must not store new names."""
    long = "{names}" + "n" * 1000
    await_refusal(name, client.types, "set", "{names}small", "v")
    assert is_refused(name, client.types, "rename", "{names}key", long) and is_refused(name, client.types, "renamenx", "{names}key", long)
    assert is_refused(name, client.types, "smove", "{names}from", long, "a")
    assert is_refused(name, client.types, "xreadgroup", "group", "g", long, "streams", "{names}stream", ">")
    assert is_refused(name, client.types, "xautoclaim", "{names}stream", "g", long, 0, 0)
    for verb in ("mg", "ma"):
        with suppress(Error):
            client.types("memcached-update", long, f"{verb} k N0")
    assert client.types("exists", long) == 0
    client.types("rename", "{names}key", "{names}k")
    assert client.types("smove", "{names}from", "{names}to", "a") == 1
    assert client.types("xreadgroup", "group", "g", "known", "streams", "{names}stream", ">")


def check_redis_road(connection: Connection, name: str, key: str) -> None:
    refusal = b"-" + REFUSAL.format(name).encode()
    wait_for(f"{name} refuses SET", lambda: connection.ask(["set", key, "v"]).raw.startswith(refusal))
    assert connection.ask(["hset", f"{{{key}}}h", "f", "v"]).raw.startswith(refusal)
    assert not connection.ask(["get", key]).is_error and not connection.ask(["del", key]).is_error


def check_cluster_port(nodes: list[Node]) -> None:
    def owner() -> Connection | None:
        connections = (Connection(node.slots_port) for node in nodes)
        return next((connection for connection in connections if not connection.ask("get k").is_error), None)

    connection = wait_for("a node serves the key's slot", owner)
    check_redis_road(connection, "strict", "k")
    answers = connection.pipeline(["multi", "set k v", "exec"])
    assert any(REFUSAL.format("strict").encode() in answer.raw for answer in answers), answers
    assert REFUSAL.format("strict").encode() in connection.ask(["eval", ADDING_SCRIPTS[1], "1", "k"]).raw
    assert connection.call("exists k") == b"0"


def check_limits(nodes: list[Node], prefixes: list[str]) -> None:
    create_all(nodes[0], "--max-size", "1MiB")
    nodes[0].tool("ns", "alter", "crdt", "--redis-database", 5)
    assert nodes[-1].tool("ns", "list").count(" max-size=1MiB") == len(KINDS)
    for name, prefix in zip(KINDS, prefixes, strict=True):
        client = client_of(nodes[-1], name)
        for line in NAMED if name == "strict" else []:
            client.types(*line.split())
        keys = fill(client, name, prefix)
        for node in nodes:
            await_refusal(name, client_of(node, name).put, b"small", b"v")
        check_native_roads(client, name)
        if name == "crdt":
            redis = nodes[0].redis()
            redis.call("select 5")
            check_redis_road(redis, name, "k")
            assert is_refused(name, partial(client.redis, database=5), "set", "k", "v")
        if name == "strict":
            check_names(client, name)
            check_cluster_port(nodes)
        free(client, name, keys)
    nodes[0].client().put(b"neighbour", VALUE)


def check_expired_fields(node: Node) -> None:
    """Fields with one deadline are removed in several steps."""
    node.tool("ns", "create", "fields", "--strict")
    client, fields = client_of(node, "fields"), range(3000)
    client.types("hset", "hash", "stays", 1, *(word for field in fields for word in (field, "v" * 500)))
    wait_for("the hash counts", lambda: (gauge([node], "namespace_bytes", "fields") or 0) > LIMIT)
    client.types("hpexpire", "hash", 100, "fields", len(fields), *fields)
    wait_for("its fields count no longer", lambda: 0 < (gauge([node], "namespace_bytes", "fields") or 0) < 1000)


def alone() -> None:
    node = lone("--memcached-port", 0, "--memcached-database", 5)
    check_limits([node], ["key:", "{tag}", "key:", "key:", "key:"])
    full = {name: fill(client_of(node, name), name, "{again}") for name in ("plain", "crdt", "strict")}
    with socket.create_connection((node.host, node.memcached_port)) as memcached:
        for request in (b"set item 0 0 1\r\nv\r\n", b"flush_all\r\n"):
            memcached.sendall(request)
            assert b"a namespace stands behind" in memcached.recv(1000), request
    node.restart()
    for name, keys in full.items():
        client = client_of(node, name)
        await_refusal(name, client.put, b"small", b"v")
        await_gauge([node], "namespace_max_bytes", name, LIMIT)
        assert "max-size" not in node.tool("ns", "alter", name, "--max-size", "none")
        client.put(b"beyond", VALUE)
        node.tool("ns", "alter", name, "--max-size", "1MiB")
        await_refusal(name, client.put, b"small", b"v")
        assert all(client.expire(key, 200) for key in keys)
    for name in full:
        await_room(client_of(node, name), name)
    check_expired_fields(node)
    assert attempt(built(), "ns", "alter", "plain", "--max-size", "10%", "--port", node.port).returncode != 0


def replicas() -> None:
    nodes = cluster(4, *FLAGS)
    check_limits(nodes, ["{tag}", "key:", "{tag}", "key:", "{tag}"])
    nodes[0].tool("ns", "alter", "plain", "--default-level", "quorum")
    nodes.pop().kill()
    client = client_of(nodes[0], "plain")
    free(client, "plain", fill(client, "plain", "down:"))


def batches(prefix: Callable[[int], str], keys: int, value_bytes: Callable[[int], int]) -> Iterator[list[tuple[bytes, bytes]]]:
    for first in range(0, keys, 500):
        yield [(f"{prefix(number)}{number:06}".encode(), b"v" * value_bytes(number)) for number in range(first, first + 500)]


def sampled() -> None:
    node, sizes = lone("--memory", "64MiB"), {}
    shapes: dict[str, tuple[Callable[[int], str], Callable[[int], int]]] = {
        "even": (lambda _: "key:", lambda _: 1000),
        "tagged": (lambda _: "{tag}", lambda _: 1000),
        "mixed": (lambda number: "{tag}" if number % 3 else "key:", lambda number: 50_000 if number % 100 == 0 else 500),
    }
    for name, (prefix, value_bytes) in shapes.items():
        node.tool("ns", "create", name, "--max-size", "1GiB")
        client, sizes[name] = client_of(node, name), 0
        for batch in batches(prefix, 20_000, value_bytes):
            client.multi_put(batch)
            sizes[name] += sum(KEY_BYTES + len(key) + len(value) for key, value in batch)
    # After a restart no count is from before the last write.
    node.restart()
    for name, size in sizes.items():
        found = await_gauge([node], "namespace_bytes", name, size, error=0.1)
        print(f"{name}: {found / size:.3f} of the bytes, {await_gauge([node], 'keys', name, 20_000, error=0.2):.0f} of 20000 keys")


def limits_of(node: Node) -> dict[str, int | None]:
    return {row["name"]: row["max_size_bytes"] for row in json.loads(node.tool("ns", "list", "--json"))["namespaces"]}


def backups() -> None:
    source, target, file = lone(), lone(), new_path("backup")
    create_all(source)
    for name in KINDS:
        client_of(source, name).multi_put([(b"{k}%d" % number, VALUE) for number in range(70)])
        source.tool("ns", "alter", name, "--max-size", "1MiB")
    source.tool("backup", file)
    (cut := new_path("cut")).write_bytes(file.read_bytes()[:-100])
    with cut.open("rb") as stream:
        assert subprocess.run([built(), "restore", "-", "--port", str(target.port)], stdin=stream, capture_output=True).returncode == 1
    assert set(limits_of(target).values()) == {None}, "a limit would keep keys out of the next run"
    target.tool("restore", file, "--settings")
    assert limits_of(target) == {"default": None} | dict.fromkeys(KINDS, LIMIT)
    assert all(client_of(target, name).get(b"{k}69")[0] == VALUE for name in KINDS)
    for name in KINDS:
        await_refusal(name, client_of(target, name).put, b"small", b"v")
    said = attempt(built(), "restore", file, "--port", target.port)
    assert said.returncode == 1 and "size limit reached" in said.stderr, said
    for name in KINDS:
        target.tool("ns", "alter", name, "--max-size", "none")
        client_of(target, name).delete(b"{k}0")
    said = attempt(built(), "restore", file, "--port", target.port)
    assert said.returncode == 0 and f"{len(KINDS)} namespaces lack the size limit of the backup" in said.stderr, said
    assert all(client_of(target, name).get(b"{k}0")[0] == VALUE for name in KINDS)
    target.tool("restore", file, "--settings")
    assert limits_of(target) == limits_of(source)
    source.tool("ns", "create", "timed", "--strict", "--ttl", "9h", "--max-size", "2MiB")
    for name in ("plain", "timed"):
        source.tool("backup", part := new_path("part"), "--namespace", name)
        assert b"siblings" not in part.read_bytes()
        if name in KINDS:
            target.tool("ns", "remove", name, "--yes")
        target.tool("restore", part)
        assert limits_of(target)[name] == limits_of(source)[name]


def upgrade(old: str) -> None:
    nodes = cluster(3, *FLAGS, program=[old])
    nodes[0].tool("ns", "create", "plain")
    nodes[0].tool("ns", "create", "strict", "--strict")
    for node in nodes[:2]:
        node.restart(built()).await_answers("all")
    for node in (nodes[0], nodes[2]):
        said = attempt(built(), "ns", "alter", "plain", "--max-size", "1MiB", "--port", node.port)
        assert said.returncode != 0 and "needs release 0.1.16 on all nodes" in said.stderr, said
        assert attempt(built(), "ns", "list", "--port", node.port).returncode == 0
    nodes[2].restart(built()).await_answers("all")
    for name in ("plain", "strict"):
        wait_for("the cluster takes a limit", partial(nodes[0].tool, "ns", "alter", name, "--max-size", "1MiB"))
        client = client_of(nodes[0], name)
        free(client, name, fill(client, name, "key:"))


PARTS = {part.__name__: part for part in (counts, alone, replicas, sampled, backups)}


def main(given: argparse.Namespace) -> None:
    for name in given.parts:
        with scope():
            if name == "upgrade":
                upgrade(given.old)
            else:
                PARTS[name]()
        print(f"ok {name}", flush=True)


parser = options(__doc__)
parser.add_argument("parts", nargs="+", choices=[*PARTS, "upgrade"])
parser.add_argument("--old", help="the program of release 0.1.15, for upgrade")
run_test(main, parser)
