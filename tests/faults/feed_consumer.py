"""Reads the change feed as its users do, at a single node and in a cluster. The manual's redis-py consumer lives through two failovers."""

import itertools
import re
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from tests.harness.nodes import HTTP, Node, await_whole, cluster, leader_of
from tests.harness.processes import CPUS, ROOT, install, options, run_test, scope, wait_for, workers
from tests.harness.resp import Connection, Request
from tests.ringkv_client import Client, Error

PORTS = ["--redis-cluster-port", 0, "--memcached-port", 0]
# The names that the example in the manual defines.
MANUAL: dict[str, Any] = {}


def client_of(node: Node) -> Any:
    return MANUAL["redis"].Redis(node.host, node.redis_port, socket_timeout=60)


def changes(node: Node, position: str) -> Iterator[list[list[bytes]]]:
    return (commands for _, commands in MANUAL["changes"](client_of(node), position))


def last_id(node: Node) -> str:
    return str(client_of(node).xinfo_stream("__feed__")["last-generated-id"].decode())


def expect(connection: Connection, request: Request, text: str) -> None:
    assert text.encode() in (reply := connection.ask(request).raw), (request, reply[:300])


def page(node: Node, path: str = "") -> str:
    with HTTP.open(f"http://{node.host}:{node.admin_port}/{path}", timeout=30) as reply:
        return str(reply.read().decode())


def check_ordinary_key(node: Node) -> None:
    redis = node.redis()
    expect(redis, "type __feed__", "none")
    redis.call("xadd __feed__ 1-1 f mine")
    for line in ["xrange __feed__ - +", "xread block 1 streams __feed__ 0-1", "xread streams z __feed__ 0 0", "xinfo stream __feed__"]:
        expect(redis, line, "mine")
    expect(redis, "del __feed__", ":1")
    expect(redis, "info feed", "feed_role:off")


def check_entries(node: Node) -> None:
    redis, start, binary = node.redis(), last_id(node), bytes(range(256))
    redis.pipeline(["multi", ("set", binary, binary), "rpush list a b", "exec", "select 3"])
    redis.call(("set", "long", binary * 10_000))
    redis.call("flushall")
    wanted = [[[b"SET", binary, binary], [b"RPUSH", b"list", b"a", b"b"]], [[b"SET", b"long", binary * 10_000]], [[b"FLUSHALL"]]]
    assert list(itertools.islice(changes(node, "0"), 3)) == wanted
    entries = client_of(node).xrange("__feed__")
    first, second, third = (entry_id.decode() for entry_id, _ in entries)
    assert (entries[1][1][b"0.db"], entries[1][1][b"0.key.0"]) == (b"3", b"long")
    slots, resp3, replica = Connection(node.slots_port, node.host), node.redis(), node.redis()
    resp3.call("hello 3")
    replica.ask("readonly")
    for connection in [redis, slots, resp3, replica]:
        lines = ["strlen __feed__" if connection is not slots else "ping", f"xrange __feed__ ({second} +", "xrange __feed__ - + count 1"]
        replies = connection.pipeline([*lines, f"xread count 1 streams __feed__ {start}", "xread block 1 streams __feed__ $"])
        assert [re.findall(r"\d{13}-\d+", repr(reply.raw)) for reply in replies] == [[], [third], [first], [first], []], replies
        assert (replies[3].kind, replies[4].raw) == ((b"%", b"_\r\n") if connection is resp3 else (b"*", b"*-1\r\n"))
    assert node.client().redis("xrange", "__feed__", third, third)[0][0].decode() == third
    assert node.client().redis("xread", "block", 0, "streams", "__feed__", second, database=1)[b"__feed__"][0][0].decode() == third


def check_errors(node: Node) -> None:
    redis = node.redis()
    expect(redis, "type __feed__", "stream")
    refused = ["xadd __feed__ * f v", "xlen __feed__", "xrevrange __feed__ + -", "xgroup create __feed__ g $ mkstream"]
    refused += ["xreadgroup group g c streams __feed__ >", "xinfo groups __feed__", "eval \"redis.call('xlen', KEYS[1])\" 1 __feed__"]
    for line in refused:
        expect(redis, line, "is the change feed")
    assert b"is the change feed" in redis.pipeline(["multi", "xrange __feed__ - +", "exec"])[2].raw
    expect(redis, "xread streams a __feed__ 0 0", "only stream")
    for line in ["xread block 0 streams __feed__ 1-1", "xrange __feed__ 1 +"]:
        expect(redis, line, "-FEEDGAP")
    for line in ["xread streams __feed__ x", "feed x", "feed read x 2 3", "feed on keep", "feed report x y", "feed forget mirror x"]:
        expect(redis, line, "-ERR")
    expect(redis, "xread streams __feed__ 18446744073709551615-18446744073709551615", "*-1")


def check_rights(node: Node) -> None:
    redis = node.redis()
    users = {"app": "~__feed__ ~app:* +@all", "backup": "role:backup", "admin": "role:admin"}
    for (name, rules), allowed in zip(users.items(), [0, 3, 4], strict=True):
        node.redis().call(f"acl setuser {name} on >secret {rules}")
        redis.call(f"auth {name} secret")
        replies = redis.pipeline(["xread count 1 streams __feed__ 0", "xrange __feed__ - + count 1", "feed status", "feed on"])
        assert not any(reply.is_error for reply in replies[:allowed]), replies
        assert all(reply.raw.startswith(b"-NOPERM") for reply in replies[allowed:]), replies


def check_blocking(node: Node) -> None:
    redis, reader = node.redis(), node.redis()
    number = reader.call("client id").decode()

    def await_blocked(count: int) -> None:
        wait_for(f"{count} clients block", lambda: b"blocked_clients:%d\r" % count in redis.call("info clients"))

    for line, text in [(f"client unblock {number}", b"*-1"), (f"client unblock {number} error", b"-UNBLOCKED"), ("set a woken", b"woken")]:
        reader.send(["xread block 0 streams __feed__ $", "ping"])
        await_blocked(1)
        redis.call(line)
        assert text in reader.read().raw and reader.read().text == b"PONG", line
    reader.send(["xread block 0 streams __feed__ $"])
    await_blocked(1)
    reader.close()
    await_blocked(0)


def check_reports(node: Node) -> None:
    """Both tools have died long ago, and the leader that heard them has died too."""
    wait_for("the page misses both", lambda: all(text in page(node) for text in ["The archive (s3://shop) is", "The mirror (west) is"]))
    metrics = node.metrics()
    for name in re.findall(r"ringkv_(feed_\w+)", (ROOT / "scripts/deploy/grafana.json").read_text()):
        assert any(row[0] == name for row in metrics.rows), name
    assert metrics.values("feed_archive_newest_timestamp_seconds") == [2] and metrics.values("feed_mirror_progress_ratio") == [0.4]
    node.redis().call("feed forget archive s3://shop")
    assert b"s3://shop" not in (status := node.redis().call("feed status")) and b"feed_mirror0:name=west," in status, status


def check_fence(node: Node) -> None:
    redis, position, memcached = node.redis(), last_id(node), Connection(node.memcached_port, node.host)
    node.tool("namespace", "create", "shop", "--strict")
    strict = Client(node.host, node.port, deadline_ms=60_000, namespace=node.client().namespaces()["shop"]["id"])
    wait_for("the namespace serves", partial(node.tool, "put", "k", "v", "--namespace", "shop"))
    history = re.findall(r"feed_history:(\w+)", redis.call("feed status").decode())[0]
    redis.call(f"feed fence {history} {1:016x}")
    for line in ["set a 1", "mset a 1 b 2 c 3", "flushall", "blpop v w x y z 0", "eval \"redis.call('set', KEYS[1], 1)\" 1 a"]:
        expect(redis, line, "-READONLY")
    memcached.send(["set a 0 0 1", "1"])
    assert memcached.reader.readline().startswith(b"SERVER_ERROR READONLY")
    try:
        raise AssertionError(strict.put(b"k", b"w"))
    except Error as error:
        assert str(error).startswith("error 13: READONLY"), error
    entries = client_of(node).xrange("__feed__", f"({position}")
    assert [(fields[b"0.namespace"], fields[b"0.key.0"]) for _, fields in entries] == [(b"shop", b"k")], entries
    position = entries[0][0]
    expect(redis, ("xread", "block", "0", "streams", "__feed__", position), "-FEEDENDED")
    redis.call(f"feed promote {1:016x}")
    redis.call("feed off")


def check_source(node: Node) -> None:
    wait_for("database 0 is spread", lambda: "state: spread" in node.tool("database", "spread", 0))
    check_ordinary_key(node)
    node.redis().call("feed on")
    for check in [check_entries, check_errors, check_rights, check_blocking]:
        check(node)
    node.redis().call("feed report archive s3://shop oldest_ms 1000 newest_ms 2000")
    node.redis().call("feed report mirror west complete_ms 2000 progress_percent 40")


def keep_writing(node: Node, acknowledged: list[bytes], is_over: threading.Event) -> None:
    """Writes each number once, to two lists. After an error, a write may or may not have happened."""
    numbers = itertools.count()
    while not is_over.is_set():
        with suppress(OSError):
            redis = node.redis()
            while not is_over.wait(0.005):
                number = next(numbers)
                if redis.pipeline(["multi", f"rpush a{number % 8} {number}", f"rpush b{number % 8} {number}", "exec"])[3].kind == b"*":
                    acknowledged.append(b"%d" % number)


def check_failover(nodes: list[Node], kills_own_node: bool) -> None:
    """The first group's leader dies. It leads other groups too."""
    victim = leader_of(nodes)
    survivor = next(node for node in nodes if node is not victim)
    # A node that has returned takes its leads back. That ends the connection of a FLUSHALL, as docs/reference/redis.md says.
    wait_for("FLUSHALL is answered", lambda: survivor.redis().call("flushall"))
    acknowledged: list[bytes] = []
    seen: list[list[list[bytes]]] = []
    feed = itertools.takewhile(lambda change: change[0][0] == b"RPUSH", changes(victim if kills_own_node else survivor, last_id(survivor)))
    consumer = threading.Thread(target=seen.extend, args=[feed], daemon=True)
    consumer.start()

    def await_writes() -> None:
        goal = len(acknowledged) + 100
        wait_for("writes go on", lambda: len(acknowledged) > goal)

    with workers(1) as (pool, is_over):
        pool.submit(keep_writing, survivor, acknowledged, is_over)
        await_writes()
        victim.kill()
        await_writes()
        victim.restart()
        await_whole(nodes)
    # This change ends the consumer.
    lists = survivor.redis().pipeline(["multi", *(f"lrange a{at} 0 -1" for at in range(8)), "set end 1", "exec"])[-1]
    wait_for("the consumer catches up", lambda: not consumer.is_alive())
    numbers, known = [one[2] for one, other in seen if one[2] == other[2]], set(acknowledged)
    assert sorted(numbers) == sorted(lists.leaves()[:-1]) and len(set(numbers)) == len(seen)
    assert [number for number in numbers if number in known] == acknowledged
    print(f"node {victim.number} died: {len(acknowledged)} transactions acknowledged, {len(seen)} read once, whole and in order")


def main(_: object) -> None:
    install("feed-consumer", "redis>=8,<9")
    exec(re.findall(r"(?s)```python\n(.*?)```", (ROOT / "docs/reference/feed.md").read_text())[0], MANUAL)
    with scope():
        node = Node("--memory", "256MiB", "--cores", ",".join(map(str, CPUS[:2])), *PORTS).ready()
        check_source(node)
        node.restart()
        for check in [check_reports, check_fence, check_ordinary_key]:
            check(node)
        print("a single node passes")
    nodes = cluster(3, "--memory", "256MiB", *PORTS)
    check_source(next(node for node in nodes if node is not leader_of(nodes)))
    await_whole(nodes)
    for kills_own_node in [False, True]:
        check_failover(nodes, kills_own_node)
    for check in [check_reports, check_fence, check_ordinary_key]:
        check(nodes[0])
    print("a cluster passes")


if __name__ == "__main__":
    run_test(main, options(__doc__))
