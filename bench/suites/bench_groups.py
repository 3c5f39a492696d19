"""The row `groups` of scripts/bench.sh: a database that is spread over the nodes of a cluster.

Database 0 is spread and database 1 is not. All nodes share one CPU, and the load has the other. A plain client knows one node. A
cluster client sends each command to its slot's master.
"""

from __future__ import annotations

import re
import signal
import socket
import statistics
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Protocol

from bench_redis import KEYS, PASSES, REQUESTS, WRITES, Server, bench
from measure import RELEASE, Node, bounded, scaled

FLAGS = ("--redis-port", "0", "--redis-cluster-port", "0")
MEMORY = "1GiB"
GET = "get key:__rand_int__"
IDLE_SECONDS = scaled(20, 2)
MASTER_CONNECTIONS = 16
PATIENCE_SECONDS = 300


class Peers(Protocol):
    """Redis with two replicas."""

    target: str

    def cpu_seconds(self) -> float: ...


@dataclass(frozen=True)
class Makers:
    """What bench.py does for this row."""

    # Starts so many nodes. Their memory, their cores, `beside` and their program may follow.
    found: Callable[..., list[Node]]
    # Starts the node with this id, which joins the cluster of that node, with so much memory.
    join: Callable[[int, Node, str], Node]
    # CPU of all servers for a SET at this node, and the same for Redis with two replicas.
    against_redis: Callable[[list[Node]], tuple[float, float]]
    three_redis: Callable[[], Peers]
    end_peers: Callable[[], None]


class Client:
    """One connection, one command at a time. Its replies must be single lines or bulk strings."""

    def __init__(self, node: Node, port: int = 0) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port or node.redis_port), timeout=60)
        self.replies = self.socket.makefile("rb")

    def ask(self, line: str) -> str:
        self.socket.sendall(line.encode() + b"\r\n")
        first = self.replies.readline().decode()
        return self.replies.read(int(first[1:]) + 2).decode()[:-2] if re.match(r"\$\d", first) else first.strip()

    def set(self, key: str, value: bytes) -> None:
        self.socket.sendall(b"*3\r\n$3\r\nset\r\n$%d\r\n%b\r\n$%d\r\n%b" % (len(key), key.encode(), len(value), value))
        self.seconds("")

    def seconds(self, line: str) -> float:
        began = time.monotonic()
        reply = self.ask(line)
        if reply != "+OK":
            raise RuntimeError(f"{line}: {reply}")
        return time.monotonic() - began

    def keys_at_rest(self, partitions: int) -> list[int]:
        """Waits until database 0 lies on so many partitions, and returns the keys of each."""
        until = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < until:
            shown = self.ask("database show 0")
            keys = [int(count) for count in re.findall(r"^partition \d+:(\d+) keys", shown, re.MULTILINE)]
            if "state:spread" in shown and len(keys) == partitions:
                return keys
            time.sleep(0.2)
        raise RuntimeError(f"the database does not come to rest: {shown}")


def cpu_of(nodes: list[Node]) -> Callable[[], float]:
    return lambda: float(sum(node.cpu_seconds() for node in nodes))


def as_cluster_clients(nodes: list[Node], command: str, requests: int, masters: list[Node] | None = None) -> list[float]:
    """µs of each node's CPU for a request. Each master gets the requests for its keys over `MASTER_CONNECTIONS`."""

    def load(node: Node) -> None:
        client, count = Client(node, node.slots_port), len(masters or nodes)
        tag = next(tag for tag in range(1000) if not client.ask(f"get {{{tag}}}").startswith("-"))
        master = Server("master", node.slots_port, node.cpu_seconds, ("--dbnum", "0"))
        bench(master, command.replace("key:", f"{{{tag}}}:"), 16, requests // count, KEYS // 3, MASTER_CONNECTIONS)

    before = [node.cpu_seconds() for node in nodes]
    with ThreadPoolExecutor(len(nodes)) as workers:
        list(workers.map(load, masters or nodes))
    return [1e6 * (node.cpu_seconds() - had) / requests for node, had in zip(nodes, before, strict=True)]


def spread(nodes: list[Node]) -> list[str]:
    """Spreads the empty database 0. Returns a key of each partition."""
    subprocess.run([f"{RELEASE}/ringkv", "database", "spread", "0", "--port", str(nodes[0].port)], check=True, capture_output=True)
    client, found = Client(nodes[0]), dict[int, str]()
    for key in (f"probe:{at}" for at in range(100) if len(found) < len(nodes)):
        before = client.keys_at_rest(len(nodes))
        client.seconds(f"set {key} 0")
        grown = [has > had for has, had in zip(client.keys_at_rest(len(nodes)), before, strict=True)]
        found[grown.index(True)] = key
    return [found[at] for at in range(len(nodes))]


def first_leader(nodes: list[Node]) -> Node:
    """The node that serves databases which are not spread."""
    words = [f"{RELEASE}/ringkv", "cluster", "databases", "--port", str(nodes[0].port)]
    said = subprocess.run(words, capture_output=True, check=True, text=True).stdout
    return nodes[int(re.findall(r"node (\d+) leads", said)[0]) - 1]


def costs(nodes: list[Node], keys: list[str], makers: Makers) -> None:
    leader, alone = first_leader(nodes), Node("bench-cluster-0", *FLAGS, "--memory", MEMORY, "--spin-us", "0", fresh=True)
    ours = Server("spread", leader.redis_port, cpu_of(nodes), ("--dbnum", "0"))
    plain = Server("plain", leader.redis_port, cpu_of(nodes), ("--dbnum", "1"))
    lone = Server("lone", alone.redis_port, alone.cpu_seconds, ("--dbnum", "0"))
    for server in (ours, plain, lone):
        bench(server, WRITES["SET"], 16, 3 * KEYS)
    as_cluster_clients(nodes, WRITES["SET"], 3 * KEYS)
    races = [("SET: CPU over an unspread database's", plain, WRITES["SET"], 2), ("GET: CPU over a lone node's", lone, GET, 1.2)]
    for what, other, command, goal in races:
        sides: dict[str, Callable[[str], float]] = {
            "plain": lambda command: bench(ours, command, 16, REQUESTS).cpu_us,
            "cluster": lambda command: sum(as_cluster_clients(nodes, command, REQUESTS)),
        }
        for kind, cost in sides.items():
            rounds = [(cost(command), bench(other, command, 16, REQUESTS).cpu_us) for _ in range(PASSES)]
            one, two = sorted(rounds, key=lambda pair: pair[0] / pair[1])[PASSES // 2]
            high = 1.3 if (kind, command) == ("plain", GET) else goal
            bounded("groups", f"P=16, {kind} clients, {what} ({one:.1f} and {two:.1f} µs)", one / two, high=high, unit=" ×")
    alone.stop()
    one, two = makers.against_redis(nodes)
    bounded("groups", f"P=16, SET: CPU over that of Redis with two replicas ({one:.1f} and {two:.1f} µs)", one / two, high=0.5, unit=" ×")
    client = Client(nodes[0])
    pairs = [(keys[at % 3], keys[(at + 1) % 3]) for at in range(scaled(900, 90))]
    times = [(client.seconds(f"mset {a} 1 {b} 2"), client.seconds(f"set {a} 1")) for a, b in pairs]
    one, two = (1000 * statistics.median(column) for column in zip(*times, strict=True))
    bounded("groups", f"MSET over two nodes: median time over a SET's ({one:.1f} and {two:.1f} ms)", one / two, high=2.5, unit=" ×")


def longest_waits(node: Node, keys: list[str], event: Callable[[], object]) -> list[float]:
    """Counts on each key through this node while the event happens. Returns each key's longest wait in ms; any wrong reply raises."""
    is_over = False

    def count(key: str) -> float:
        client, longest = Client(node), 0.0
        client.seconds(f"set {key} 0")
        for wanted in range(1, 10**9):
            began = time.monotonic()
            reply = client.ask(f"incr {key}")
            if reply != f":{wanted}":
                raise RuntimeError(f"incr {key}: {reply}, and not {wanted}")
            longest = max(longest, time.monotonic() - began)
            if is_over:
                break
        return 1000 * longest

    with ThreadPoolExecutor(len(keys)) as workers:
        waits = [workers.submit(count, key) for key in keys]
        try:
            time.sleep(0.5)
            event()
        finally:
            is_over = True
        return [wait.result() for wait in waits]


def failures(nodes: list[Node], keys: list[str]) -> None:
    """The node that fails leads one partition, so the longest wait is that of its keys."""
    for how, what in [(signal.SIGSTOP, "stopped"), (signal.SIGKILL, "killed")]:
        asked, failing = [node for node in nodes if node is not first_leader(nodes)]

        def fail(failing: Node = failing, how: int = how) -> None:
            failing.process.send_signal(how)
            time.sleep(5)

        *others, own = sorted(longest_waits(asked, keys, fail))
        bounded("groups", f"a node is {what}: longest wait for its keys", own, high=2000, unit=" ms", digits=0)
        bounded("groups", f"a node is {what}: longest wait for other keys", max(others), high=200, unit=" ms", digits=0)
        failing.process.send_signal(signal.SIGCONT)
        time.sleep(10 * (how == signal.SIGSTOP))


def set_costs(nodes: list[Node], masters: list[Node]) -> list[float]:
    """µs of each node's CPU for a SET of cluster clients at these masters. Each master gets the same load."""
    return as_cluster_clients(nodes, WRITES["SET"], REQUESTS // 2 * len(masters), masters)


def scaling(makers: Makers) -> None:
    """A larger cluster takes turns with one of three nodes."""
    small = makers.found(3)
    spread(small)
    rows: list[tuple[str, int, list[Node], Callable[[list[float]], float], float]] = [
        ("the busiest of 6 nodes over that of 3", 6, small, max, 0.6),
        ("eight busy groups over one", 8, small[:1], sum, 1.5),
    ]
    for what, count, busy, cost, goal in rows:
        large = makers.found(count, beside=len(small))
        spread(large)
        # Leaders go to their places, and the new nodes hash their data.
        time.sleep(IDLE_SECONDS)
        rounds = [(cost(set_costs(large, large)), cost(set_costs(small, busy))) for _ in range(PASSES + 2)]
        ratio, one, two = statistics.median_low((one / two, one, two) for one, two in rounds)
        bounded("groups", f"SET, P=16, CPU: {what} ({one:.1f} and {two:.1f} µs)", ratio, high=goal, unit=" ×")
        for node in large:
            node.kill()
    for node in small:
        node.kill()


def masters(makers: Makers) -> None:
    """Three processes on one CPU cost more than one, whatever they do. So here the same load also goes to three lone nodes."""
    nodes, flags = makers.found(3), (*FLAGS, "--memory", MEMORY, "--spin-us", "0", "--redis-cluster-database", "0")
    lone = [Node(f"bench-cluster-{number}", *flags, fresh=True) for number in (4, 5, 6)]
    spread(nodes)
    time.sleep(IDLE_SECONDS / 2)
    for side in (nodes, lone):
        as_cluster_clients(side, WRITES["SET"], 3 * KEYS)
    time.sleep(IDLE_SECONDS)
    rounds = [[sum(as_cluster_clients(side, GET, 2 * REQUESTS)) for side in (nodes, lone)] for _ in range(3 * PASSES)]
    ratio, one, two = statistics.median_low((one / two, one, two) for one, two in rounds)
    bounded("groups", f"P=16, cluster clients, GET: CPU over three lone nodes' ({one:.1f} and {two:.1f} µs)", ratio, high=1.2, unit=" ×")
    for node in nodes + lone:
        node.kill()


def growth(makers: Makers) -> None:
    nodes = makers.found(3)
    keys = spread(nodes)
    shares = list[int]()
    bench(Server("spread", nodes[0].redis_port, cpu_of(nodes), ("--dbnum", "0")), WRITES["SET"], 16, KEYS)

    def join() -> None:
        nodes.append(makers.join(len(nodes) + 1, nodes[0], MEMORY))
        shares[:] = Client(nodes[0]).keys_at_rest(len(nodes))

    waits = longest_waits(nodes[0], keys, join)
    bounded("groups", "a fourth node joins under load, without an error: longest wait", max(waits), unit=" ms", digits=0)
    off = max(abs(share / statistics.mean(shares) - 1) for share in shares)
    bounded("groups", "the partition that is furthest from its fair share of keys", 100 * off, high=10, unit=" %", digits=1)
    for node in nodes:
        node.kill()


def three(makers: Makers) -> None:
    nodes = makers.found(3)
    keys = spread(nodes)
    time.sleep(IDLE_SECONDS / 2)
    costs(nodes, keys, makers)
    failures(nodes, keys)
    for node in nodes:
        node.kill()


PARTS: list[Callable[[Makers], None]] = [three, masters, growth, scaling]
