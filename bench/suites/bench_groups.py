"""The row `groups` of scripts/bench.sh: a database that is spread over the nodes of a cluster.

Database 0 is spread and database 1 is not. All nodes share one CPU, and the load has the other. A plain client knows one node. A
cluster client sends each command to its slot's master.
"""

import signal
import statistics
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from tests.harness.nodes import Node, join, leader_of
from tests.harness.processes import scope, workers
from tests.harness.resp import Connection

from .loadgen import closed, keys_of, medians_of
from .measure import NODE_CPU, PASSES, Meter, medians, middle_round, scaled, seconds_of
from .redis_loads import GET, KEYS, REQUESTS, SET, bench, set_all
from .report import bounded, compared
from .servers import Several, founded, keys_at_rest, over_resp, start_node, three_redis

FLAGS = ("--redis-cluster-port", "0")
MEMORY = "1GiB"
IDLE_SECONDS = scaled(20, 2)
MASTER_CONNECTIONS = 16


def start_cluster(count: int, memory: str = MEMORY, cores: str = str(NODE_CPU), program: Sequence[str] = ()) -> list[Node]:
    return founded(count, *FLAGS, "--memory", memory, "--cores", cores, program=program)


def start_lone(*flags: str) -> Node:
    """A node by itself, with the settings of a cluster's."""
    return start_node(*FLAGS, "--memory", MEMORY, "--spin-us", "0", *flags)


def add_node(nodes: list[Node], memory: str = MEMORY) -> None:
    join(nodes, *FLAGS, "--memory", memory, "--cores", NODE_CPU)


@scope()
def against_redis(nodes: list[Node]) -> list[float]:
    """µs of all servers' CPU for a SET at the first node, and the same for Redis with two replicas."""
    got = medians_of({"ringkv": over_resp(nodes), "Redis": three_redis()}, *keys_of(100_000), *closed("put", 16, 0, scaled(4)))
    return [one.cpu_us for one in got.values()]


def as_cluster_clients(nodes: list[Node], command: str, requests: int, masters: list[Node] | None = None) -> list[float]:
    """µs of each node's CPU for a request. Each master gets the requests for its keys over `MASTER_CONNECTIONS`."""

    def load(node: Node) -> None:
        client, count = Connection(node.slots_port), len(masters or nodes)
        tag = next(tag for tag in range(1000) if not client.ask(f"get {{{tag}}}").is_error)
        master = Several([node], "--dbnum", "0", target=f"redis://{node.host}:{node.slots_port}")
        bench(master, command.replace("key:", f"{{{tag}}}:"), 16, requests // count, KEYS // 3, MASTER_CONNECTIONS)

    meters = [Meter(node) for node in nodes]
    with ThreadPoolExecutor(len(nodes)) as threads:
        list(threads.map(load, masters or nodes))
    return [meter.us_each(requests) for meter in meters]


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
    leader, alone = leader_of(nodes), start_lone()
    ours, plain = (over_resp(nodes, "--dbnum", database, front=leader) for database in "01")
    lone = over_resp([alone], "--dbnum", "0")
    set_all(ours, plain, lone)
    as_cluster_clients(nodes, SET, 3 * KEYS)
    races = [("SET: CPU over an unspread database's", plain, SET, 2), ("GET: CPU over a lone node's", lone, GET, 1.2)]
    for what, other, command, goal in races:
        sides: dict[str, Callable[[str], float]] = {
            "plain": lambda command: bench(ours, command, 16, REQUESTS).cpu_us,
            "cluster": lambda command: sum(as_cluster_clients(nodes, command, REQUESTS)),
        }
        for kind, cost in sides.items():
            rounds = [(cost(command), bench(other, command, 16, REQUESTS).cpu_us) for _ in range(PASSES)]
            high = 1.3 if (kind, command) == ("plain", GET) else goal
            compared("groups", f"P=16, {kind} clients, {what}", middle_round(rounds), high)
    alone.stop()
    compared("groups", "P=16, SET: CPU over that of Redis with two replicas", against_redis(nodes), 0.5)
    client = nodes[0].redis()
    pairs = [(keys[at % 3], keys[(at + 1) % 3]) for at in range(scaled(900, 90))]
    times = [(seconds_of(client.call, f"mset {a} 1 {b} 2"), seconds_of(client.call, f"set {a} 1")) for a, b in pairs]
    compared("groups", "MSET over two nodes: median time over a SET's", [1000 * seconds for seconds in medians(times)], 2.5, "ms")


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
    return as_cluster_clients(nodes, SET, REQUESTS // 2 * len(masters), masters)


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
        compared("groups", f"SET, P=16, CPU: {what}", middle_round(rounds), goal)
        Several(large).kill()


def masters() -> None:
    """Three processes on one CPU cost more than one, whatever they do. So here the same load also goes to three lone nodes."""
    nodes, lone = start_cluster(3), [start_lone("--redis-cluster-database", "0") for _ in range(3)]
    spread(nodes)
    time.sleep(IDLE_SECONDS / 2)
    for side in (nodes, lone):
        as_cluster_clients(side, SET, 3 * KEYS)
    time.sleep(IDLE_SECONDS)
    rounds = [[sum(as_cluster_clients(side, GET, 2 * REQUESTS)) for side in (nodes, lone)] for _ in range(3 * PASSES)]
    compared("groups", "P=16, cluster clients, GET: CPU over three lone nodes'", middle_round(rounds), 1.2)


def grow(nodes: list[Node], keys: list[str]) -> tuple[float, list[int], float]:
    """A node joins while writers count on these keys. Returns their longest wait in ms, each partition's keys, and the join's seconds."""
    shares, took = list[int](), list[float]()

    def event() -> None:
        began = time.monotonic()
        add_node(nodes)
        shares.extend(keys_at_rest(nodes[0].redis(), len(nodes)))
        took.append(time.monotonic() - began)

    return max(longest_waits(nodes[0], keys, event)), shares, took[0]


def growth() -> None:
    nodes = start_cluster(3)
    keys = spread(nodes)
    bench(over_resp(nodes, "--dbnum", "0"), SET, 16, KEYS)
    wait_ms, shares, _ = grow(nodes, keys)
    bounded("groups", "a fourth node joins under load, without an error: longest wait", wait_ms, unit=" ms", digits=0)
    off = max(abs(share / statistics.mean(shares) - 1) for share in shares)
    bounded("groups", "the partition that is furthest from its fair share of keys", 100 * off, high=10, unit=" %", digits=1)


def three() -> None:
    nodes = start_cluster(3)
    keys = spread(nodes)
    time.sleep(IDLE_SECONDS / 2)
    costs(nodes, keys)
    failures(nodes, keys)
