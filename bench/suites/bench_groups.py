"""The row `groups` of scripts/bench.sh: a database that is spread over the nodes of a cluster.

Database 0 is spread and database 1 is not. All nodes share one CPU, and the load has the other. A plain client knows one node. A
cluster client sends each command to its slot's master.
"""

from __future__ import annotations

import re
import signal
import statistics
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from tests.harness.nodes import Node, join, leader_of
from tests.harness.processes import scope, wait_for, workers
from tests.harness.resp import Connection

from .bench_redis import KEYS, REQUESTS, WRITES, Server, bench
from .loadgen import closed, keys_of, medians_of
from .measure import NODE_CPU, PASSES, scaled
from .report import bounded
from .servers import founded, over_resp, start_node, three_redis

FLAGS = ("--redis-cluster-port", "0")
MEMORY = "1GiB"
GET = "get key:__rand_int__"
IDLE_SECONDS = scaled(20, 2)
MASTER_CONNECTIONS = 16


def start_cluster(count: int, memory: str = MEMORY, cores: str = str(NODE_CPU), program: Sequence[str] = ()) -> list[Node]:
    return founded(count, *FLAGS, "--memory", memory, "--cores", cores, program=program)


def add_node(nodes: list[Node], memory: str = MEMORY) -> None:
    join(nodes, *FLAGS, "--memory", memory, "--cores", NODE_CPU)


def seconds_of(client: Connection, line: str) -> float:
    began = time.monotonic()
    client.call(line)
    return time.monotonic() - began


def keys_at_rest(client: Connection, partitions: int) -> list[int]:
    """Waits until database 0 lies on so many partitions, and returns the keys of each."""

    def at_rest() -> list[int] | None:
        shown = client.ask("database show 0").raw.decode()
        keys = [int(count) for count in re.findall(r"^partition \d+:(\d+) keys", shown, re.MULTILINE)]
        return keys if "state:spread" in shown and len(keys) == partitions else None

    return wait_for("the database comes to rest", at_rest, pause_s=0.2)


@scope()
def against_redis(nodes: list[Node]) -> list[float]:
    """µs of all servers' CPU for a SET at the first node, and the same for Redis with two replicas."""
    got = medians_of({"ringkv": over_resp(nodes), "Redis": three_redis()}, *keys_of(100_000), *closed("put", 16, 0, scaled(4)))
    return [one.cpu_us for one in got.values()]


def cpu_of(nodes: list[Node]) -> Callable[[], float]:
    return lambda: float(sum(node.cpu_seconds() for node in nodes))


def as_cluster_clients(nodes: list[Node], command: str, requests: int, masters: list[Node] | None = None) -> list[float]:
    """µs of each node's CPU for a request. Each master gets the requests for its keys over `MASTER_CONNECTIONS`."""

    def load(node: Node) -> None:
        client, count = Connection(node.slots_port), len(masters or nodes)
        tag = next(tag for tag in range(1000) if not client.ask(f"get {{{tag}}}").is_error)
        master = Server("master", node.slots_port, node.cpu_seconds, ("--dbnum", "0"))
        bench(master, command.replace("key:", f"{{{tag}}}:"), 16, requests // count, KEYS // 3, MASTER_CONNECTIONS)

    before = [node.cpu_seconds() for node in nodes]
    with ThreadPoolExecutor(len(nodes)) as threads:
        list(threads.map(load, masters or nodes))
    return [1e6 * (node.cpu_seconds() - had) / requests for node, had in zip(nodes, before, strict=True)]


def spread(nodes: list[Node]) -> list[str]:
    """Spreads the empty database 0. Returns a key of each partition."""
    nodes[0].tool("database", "spread", 0)
    client, found = nodes[0].redis(), dict[int, str]()
    for key in (f"probe:{at}" for at in range(100) if len(found) < len(nodes)):
        before = keys_at_rest(client, len(nodes))
        client.call(f"set {key} 0")
        grown = [has > had for has, had in zip(keys_at_rest(client, len(nodes)), before, strict=True)]
        found[grown.index(True)] = key
    return [found[at] for at in range(len(nodes))]


def costs(nodes: list[Node], keys: list[str]) -> None:
    leader, alone = leader_of(nodes), start_node(*FLAGS, "--memory", MEMORY, "--spin-us", "0")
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
    one, two = against_redis(nodes)
    bounded("groups", f"P=16, SET: CPU over that of Redis with two replicas ({one:.1f} and {two:.1f} µs)", one / two, high=0.5, unit=" ×")
    client = nodes[0].redis()
    pairs = [(keys[at % 3], keys[(at + 1) % 3]) for at in range(scaled(900, 90))]
    times = [(seconds_of(client, f"mset {a} 1 {b} 2"), seconds_of(client, f"set {a} 1")) for a, b in pairs]
    one, two = (1000 * statistics.median(column) for column in zip(*times, strict=True))
    bounded("groups", f"MSET over two nodes: median time over a SET's ({one:.1f} and {two:.1f} ms)", one / two, high=2.5, unit=" ×")


def longest_waits(node: Node, keys: list[str], event: Callable[[], object]) -> list[float]:
    """Counts on each key through this node while the event happens. Returns each key's longest wait in ms; any wrong reply raises."""

    def count(key: str) -> float:
        client, longest = node.redis(), 0.0
        client.call(f"set {key} 0")
        for wanted in range(1, 10**9):
            began = time.monotonic()
            reply = int(client.call(f"incr {key}"))
            if reply != wanted:
                raise RuntimeError(f"incr {key}: {reply}, and not {wanted}")
            longest = max(longest, time.monotonic() - began)
            if is_over.is_set():
                break
        return 1000 * longest

    with workers(len(keys)) as (threads, is_over):
        waits = [threads.submit(count, key) for key in keys]
        time.sleep(0.5)
        event()
    return [wait.result() for wait in waits]


def failures(nodes: list[Node], keys: list[str]) -> None:
    """The node that fails leads one partition, so the longest wait is that of its keys."""
    for how, what in [(signal.SIGSTOP, "stopped"), (signal.SIGKILL, "killed")]:
        asked, failing = [node for node in nodes if node is not leader_of(nodes)]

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


def scaling() -> None:
    """A larger cluster takes turns with one of three nodes."""
    small = start_cluster(3)
    spread(small)
    rows: list[tuple[str, int, list[Node], Callable[[list[float]], float], float]] = [
        ("the busiest of 6 nodes over that of 3", 6, small, max, 0.6),
        ("eight busy groups over one", 8, small[:1], sum, 1.5),
    ]
    for what, count, busy, cost, goal in rows:
        large = start_cluster(count)
        spread(large)
        # Leaders go to their places, and the new nodes hash their data.
        time.sleep(IDLE_SECONDS)
        rounds = [(cost(set_costs(large, large)), cost(set_costs(small, busy))) for _ in range(PASSES + 2)]
        ratio, one, two = statistics.median_low((one / two, one, two) for one, two in rounds)
        bounded("groups", f"SET, P=16, CPU: {what} ({one:.1f} and {two:.1f} µs)", ratio, high=goal, unit=" ×")
        for node in large:
            node.kill()


def masters() -> None:
    """Three processes on one CPU cost more than one, whatever they do. So here the same load also goes to three lone nodes."""
    nodes, flags = start_cluster(3), (*FLAGS, "--memory", MEMORY, "--spin-us", "0", "--redis-cluster-database", "0")
    lone = [start_node(*flags) for _ in range(3)]
    spread(nodes)
    time.sleep(IDLE_SECONDS / 2)
    for side in (nodes, lone):
        as_cluster_clients(side, WRITES["SET"], 3 * KEYS)
    time.sleep(IDLE_SECONDS)
    rounds = [[sum(as_cluster_clients(side, GET, 2 * REQUESTS)) for side in (nodes, lone)] for _ in range(3 * PASSES)]
    ratio, one, two = statistics.median_low((one / two, one, two) for one, two in rounds)
    bounded("groups", f"P=16, cluster clients, GET: CPU over three lone nodes' ({one:.1f} and {two:.1f} µs)", ratio, high=1.2, unit=" ×")


def growth() -> None:
    nodes = start_cluster(3)
    keys = spread(nodes)
    shares = list[int]()
    bench(Server("spread", nodes[0].redis_port, cpu_of(nodes), ("--dbnum", "0")), WRITES["SET"], 16, KEYS)

    def grow() -> None:
        add_node(nodes)
        shares[:] = keys_at_rest(nodes[0].redis(), len(nodes))

    waits = longest_waits(nodes[0], keys, grow)
    bounded("groups", "a fourth node joins under load, without an error: longest wait", max(waits), unit=" ms", digits=0)
    off = max(abs(share / statistics.mean(shares) - 1) for share in shares)
    bounded("groups", "the partition that is furthest from its fair share of keys", 100 * off, high=10, unit=" %", digits=1)


def three() -> None:
    nodes = start_cluster(3)
    keys = spread(nodes)
    time.sleep(IDLE_SECONDS / 2)
    costs(nodes, keys)
    failures(nodes, keys)
