"""The limits of users and the audit log, on real nodes.

A slow machine only makes a user use less. So the tests check that he never gets more than his limit, and that others finish while his debt
would last for days.
"""

import argparse
import json
import select
import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from tests.harness.nodes import Node, cluster, join
from tests.harness.processes import CPUS, attempt, built, new_path, options, run_test, scope, wait_for
from tests.harness.resp import Connection
from tests.ringkv_client import Client, Error

LIMIT = 200
BURST_S = 0.25
RESERVED = 64
PASSWORD = "not-for-the-log"


def add_user(node: Node, name: str, rules: str) -> None:
    """A new cluster takes limits once its nodes know each other's release."""

    def is_added() -> bool:
        answer = node.redis().ask(f"acl setuser {name} on >{PASSWORD} {rules}")
        assert not answer.is_error or b"0.1.16" in answer.raw or b"CLUSTERDOWN" in answer.raw, answer
        return not answer.is_error

    wait_for(f"the user {name} is added", is_added)


def redis_as(node: Node, user: str, port: int | None = None) -> Connection:
    link = Connection(port or node.redis_port)
    wait_for(f"the node knows {user}", lambda: not link.ask(f"auth {user} {PASSWORD}").is_error)
    return link


def native_as(node: Node, user: str) -> Client:
    return Client(node.host, node.port, PASSWORD.encode(), deadline_ms=30_000, user=user)


def lone_node() -> Node:
    return Node("--cores", ",".join(map(str, CPUS[:2])), "--memory", "128MiB", "--vnodes", 16, "--memcached-port", 0).ready()


def check_rate(name: str, senders: list[Callable[[], int]], ahead: float) -> None:
    """Each sender returns how many requests it has made. Together they may be `ahead` of the limit, and no more."""
    began = time.monotonic()
    with ThreadPoolExecutor(len(senders)) as pool:
        requests = sum(pool.map(lambda send: send(), senders))
    allowed = LIMIT * (time.monotonic() - began) + ahead
    print(f"{name}: {requests} requests, of {allowed:.0f} allowed")
    assert 2 * ahead <= requests <= allowed, name


def pipelines(node: Node, count: int) -> Callable[[], int]:
    link = redis_as(node, "flood")
    return lambda: sum(not answer.is_error for answer in link.pipeline([f"set key{at} x" for at in range(count)]))


def gets(node: Node, count: int) -> Callable[[], int]:
    redis_as(node, "flood")
    client = native_as(node, "flood")
    return lambda: sum(client.get(b"absent") is None for _ in range(count))


@scope()
def rates() -> None:
    node, ahead = lone_node(), LIMIT * BURST_S + 4 * 16
    add_user(node, "flood", f"~* +@all maxrequests:{LIMIT}")

    def memcached() -> int:
        link = Connection(node.memcached_port)
        login = f"flood {PASSWORD}"
        link.socket.sendall(f"set login 0 0 {len(login)}\r\n{login}\r\n".encode() + b"get absent\r\n" * 400)
        return sum(link.reader.readline() == b"END\r\n" for _ in range(401))

    def new_connections() -> int:
        return sum(len(Connection(node.redis_port).pipeline([f"auth flood {PASSWORD}", "get a", "get b"])[1:]) for _ in range(200))

    check_rate("Redis pipelines", [pipelines(node, 200), pipelines(node, 200)], ahead)
    check_rate("both ports", [pipelines(node, 200), gets(node, 100), gets(node, 100)], ahead)
    check_rate("a connection for each request", [new_connections], ahead)
    node.redis().call(f"acl setuser default resetpass >{PASSWORD}")
    check_rate("memcached", [memcached], ahead)


@scope()
def rates_in_a_cluster() -> None:
    nodes = cluster(3, "--vnodes", 16)
    add_user(nodes[0], "flood", f"~* +@all maxrequests:{LIMIT}")
    # With a limit for each node, these would take a third of the time. The bound leaves two seconds for late reports.
    check_rate("three nodes", [send(node, 300) for node in nodes for send in (pipelines, gets)], 3 * LIMIT * BURST_S + 2 * LIMIT)


@scope()
def debts() -> None:
    node = lone_node()
    admin = node.redis()
    admin.call(["set", "large", "x" * 1_000_000])
    add_user(node, "other", "~* +@all maxrequests:100k")
    for load in (["set", "upload", "x" * 1_000_000], ["get", "large"]):
        add_user(node, "debtor", "~* +@all maxbytes:none")
        links = [redis_as(node, "debtor"), redis_as(node, "debtor")]
        native = native_as(node, "debtor")
        add_user(node, "debtor", "maxbytes:10")
        if load[0] == "set":
            native.redis(*load)
        else:
            links[0].call(load)
        with ThreadPoolExecutor(1) as pool:
            assert native.ping(), "a client can tell a slowed node from a dead one"
            waiting = pool.submit(native.redis, "ping")
            links[1].send(["ping"])
            assert all(not answer.is_error for answer in redis_as(node, "other").pipeline(["incr count"] * 1000))
            assert not select.select([links[1].socket], [], [], 0.5)[0] and not waiting.done(), "a user in debt waits on all ports"
            admin.call("acl setuser debtor maxbytes:none")
            assert links[1].read().text == b"PONG" and waiting.result()
    add_user(node, "piper", "~* +@all")
    piped = redis_as(node, "piper")
    admin.call("acl setuser piper maxbytes:1000")
    piped.socket.sendall(b"get large\r\n" * 40)
    assert len(piped.read().raw) > 1_000_000 and not select.select([piped.socket], [], [], 0.5)[0], "a pipeline pays for each answer"
    admin.call("acl setuser debtor maxbytes:2000")
    assert redis_as(node, "debtor").call(["set", "upload", "x" * 2_000_000]) == b"OK", "a large request runs before it is paid"
    try:
        Client(node.host, node.port, PASSWORD.encode(), deadline_ms=200, user="debtor").put(b"late", b"x")
        raise AssertionError("a request has run in debt")
    except Error as error:
        assert "past his limit" in str(error) and node.client().get(b"late") is None
    add_user(node, "debtor", "maxbytes:1MiB maxrequests:2k")
    assert b"maxrequests:2000 maxbytes:1048576" in node.restart().redis().ask("acl getuser debtor").raw


@scope()
def impatience() -> None:
    """Clients that give up or try again must not starve themselves, nor keep connections."""
    nodes = cluster(3, "--vnodes", 16)
    add_user(nodes[0], "slow", "~* +@all maxrequests:20")
    for node in nodes:
        redis_as(node, "slow").close()
    (password := new_path("password")).write_text(PASSWORD)
    nodes[0].tool("put", "key", "value", "--user", "slow", "--secret-file", password)
    add_user(nodes[0], "slow", "maxrequests:none maxbytes:10")
    nodes[0].redis().call(["set", "large", "x" * 100_000])
    redis_as(nodes[0], "slow").call("get large")
    for _ in range(20):
        (link := redis_as(nodes[0], "slow")).send(["set", "dropped", "x"])
        link.close()
    admin = nodes[0].redis()
    wait_for("the closed connections are gone", lambda: admin.ask("client list").raw.count(b"user=slow") <= 1)
    admin.call("acl setuser slow maxbytes:none")
    assert admin.call("exists dropped") == b"0"


@scope()
def reserve() -> None:
    node = Node("--cores", CPUS[0], "--memory", "256MiB", "--vnodes", 16).ready()
    admin = node.redis()
    connections_max = int(admin.ask("config get maxclients").leaves()[1])
    add_user(node, "tenant", "~* +@read")
    add_user(node, "boss", "role:admin")
    add_user(node, "limited", "~* +@read maxrequests:1m")
    admin.call("acl setuser default off")
    crowd = []
    while not (link := Connection(node.redis_port)).ask(f"auth limited {PASSWORD}").is_error:
        crowd.append(link)
    link.close()
    assert connections_max // 2 - 8 < len(crowd) <= connections_max // 2, "a user with limits leaves half to the others"
    while not (answer := (link := Connection(node.redis_port)).ask(f"auth tenant {PASSWORD}")).is_error:
        crowd.append(link)
    assert b"max number of clients" in answer.raw and connections_max - RESERVED - 8 < len(crowd) < connections_max - RESERVED
    try:
        native_as(node, "tenant")
        raise AssertionError("a tenant has got a reserved connection")
    except Error as error:
        assert "too many clients" in str(error)
    strangers = [socket.create_connection((node.host, node.redis_port), 60) for _ in range(RESERVED)]
    assert all(b"max number of clients" in stranger.recv(100) and not stranger.recv(1) for stranger in strangers)
    strangers = [socket.create_connection((node.host, node.port), 8) for _ in range(RESERVED // 2)]
    assert not any(stranger.recv(1) for stranger in strangers), "they end before the usual time for a hello"
    assert native_as(node, "boss").ping() and redis_as(node, "boss").call("acl deluser tenant") == b"1"


def few_files() -> None:
    """The process may open fewer files than a core has connections."""
    node = Node("--cores", ",".join(map(str, CPUS[:2])), "--memory", "128MiB", program=["prlimit", "--nofile=1024", built()]).ready()
    add_user(node, "tenant", "~* +@read")
    add_user(node, "boss", "role:admin")
    add_user(node, "limited", "~* +@read maxrequests:1m")
    crowd = []
    for user, most in (("limited", 384), ("tenant", 768 - RESERVED)):
        while not (answer := (link := Connection(node.redis_port)).ask(f"auth {user} {PASSWORD}")).is_error:
            crowd.append(link)
        assert b"max number of clients" in answer.raw and most - 16 < len(crowd) <= most, (user, len(crowd), answer)
    boss = native_as(node, "boss")
    assert redis_as(node, "boss").call("ping") == b"PONG"
    # These are served as `default`, an administrator, until there is no room for any client.
    crowd += [Connection(node.redis_port) for _ in range(400)]
    assert b"max number of clients" in crowd[-1].read().raw
    for key in range(100):
        boss.put(b"%d" % key, b"v" * 500_000)
    wait_for("the node writes a table", lambda: node.metrics().sum("flushes_total") > 0)


def entries(node: Node, name: str) -> list[dict[str, object]]:
    return [json.loads(line) for line in (node.data / "audit" / name).read_text().splitlines()]


def await_entry(node: Node, name: str, user: str, origin: str, what: str) -> None:
    def is_there() -> bool:
        return any((entry["user"], entry["from"]) == (user, origin) and what in str(entry["what"]) for entry in entries(node, name))

    wait_for(f"{name} has {what}", is_there)


@scope()
def audit() -> None:
    for nodes in ([lone_node()], cluster(3, "--vnodes", 16)):
        node, here = nodes[0], "127.0.0.1"
        add_user(node, "boss", "role:admin")
        add_user(node, "shop", "~cart:* +@read +@write +eval")
        boss, shop = native_as(node, "boss"), redis_as(node, "shop")
        for database in (0, 1):
            boss.redis("acl", "setuser", f"new{database}", f">{PASSWORD}", database=database)
        boss.redis("feed", "on")
        node.redis().call("acl deluser new0")
        for words in ("create carts --strict", "create plain", "alter plain --ttl 1h", "remove plain --yes"):
            node.tool("ns", *words.split())
        assert attempt(built(), "ns", "create", "carts", "--port", node.port).returncode == 1
        refused = ["set price secret-value"] * 500 + ["flushall", "eval \"return redis.call('get','x')\" 0", f"auth {PASSWORD} x"]
        assert all(answer.is_error for answer in shop.pipeline(refused))
        try:
            native_as(node, "shop").put(b"salary", b"secret-value")
            raise AssertionError("the put is allowed")
        except Error as error:
            assert "NOPERM" in str(error)
        changes = [("default", "make the user shop"), ("boss", "make the user new0"), ("boss", "make the user new1"), ("boss", "feed on")]
        orders = ("delete the user new0", "create carts policy=strict", "alter plain ttl_ms=3600000", "remove plain")
        changes += [("default", what) for what in orders]
        for user, what in [*changes, ("default", "(answered with the error")]:
            await_entry(node, "changes.log", user, here, what)
        for user, what in (("shop", "flushall"), ("(unknown)", "log in"), ("shop", "set of the key salary in default")):
            await_entry(node, "refusals.log", user, here, what)
        assert sum(int(str(entry["count"])) for entry in entries(node, "refusals.log") if "price" in str(entry["what"])) == 500
        if len(nodes) > 1:
            join(nodes, "--vnodes", 16)
            await_entry(node, "changes.log", "", "the cluster", "node 4 at")
            node.tool("cluster", "rate", "moves", "32MiB")
            await_entry(node, "changes.log", "default", here, "cluster rate moves 32MiB")
        else:
            await_entry(node, "refusals.log", "shop", "a script", "get of the key x in the databases")
        files = list((node.data / "audit").iterdir())
        text = "".join(file.read_text() for file in files) + node.said()
        assert PASSWORD not in text and "secret-value" not in text and "#" not in "".join(file.read_text() for file in files)
        assert all(file.stat().st_mode & 0o077 == 0 for file in files)
        count = len(entries(node, "changes.log"))
        assert len(entries(node.restart(), "changes.log")) >= count


PARTS = {part.__name__: part for part in (rates, rates_in_a_cluster, debts, impatience, reserve, few_files, audit)}


def test(given: argparse.Namespace) -> None:
    for name in given.parts or PARTS:
        PARTS[name]()


if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("parts", nargs="*", help=", ".join(PARTS))
    run_test(test, parser)
