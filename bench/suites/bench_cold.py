"""The row `cold` of scripts/bench.sh: data on disk.

`cold-nodes` has JSON texts of 1 kB in a spread database of three nodes, with nine times as much data as memory.
`cold-compression` compares a lone node with and without compression. `cold-logs` measures the disk that little data takes.
"""

import json
import random
import statistics
import time
from collections.abc import Sequence

from tests.harness.nodes import Node
from tests.harness.processes import Process, scope
from tests.harness.resp import Connection, encoded

from .loadgen import Pass
from .measure import MIB, disk_usage, pinned, scaled, seconds_of
from .redis_loads import GET, SET, bench
from .report import bounded
from .servers import Server, founded, keys_at_rest, merged, over_resp, start_node

KEYS = scaled(1_200_000, 20_000)
REQUESTS = scaled(20_000, 2_000)
HOT_KEYS = 10_000
AT_ONCE = 500
ROUNDS = 9
FLAGS = ("--memory", "128MiB", "--spin-us", "0")
ANY_KEY = "key:__rand_int__"
DRAW = random.Random(1)


def invoice() -> bytes:
    items = [
        {"product": f"P-{DRAW.randrange(10**6)}", "units": DRAW.randrange(20), "net_amount": DRAW.randrange(10**5), "tax_class": "standard"}
        for _ in range(12)
    ]
    return json.dumps({"invoice": DRAW.randbytes(12).hex(), "items": items}).encode()


def key(number: int) -> str:
    return f"key:{number:012}"


def fill(client: Connection, values: Sequence[bytes], numbers: range) -> None:
    for first in numbers[::AT_ONCE]:
        client.bulk(b"".join(encoded("set", key(at), values[at % len(values)]) for at in range(first, first + AT_ONCE)))


def start_spread(*flags: str) -> tuple[list[Node], Server]:
    nodes = founded(3, "--spread", "0", *flags)
    keys_at_rest(nodes[0].redis(), len(nodes))
    return nodes, over_resp(nodes)


def unpipelined(server: Server, command: str, requests: int, keys: int, conns: int = 32) -> Pass:
    return bench(server, command, 1, requests, keys, conns, has_worker=False)


def hot_p99(client: Connection) -> float:
    times = []
    for at in range(scaled(3_000, 300)):
        time.sleep(0.001)
        times.append(seconds_of(client.call, f"get {key(at % 100)}"))
    return statistics.quantiles(times, n=100)[-1]


def neighbours(node: Node) -> None:
    client = node.redis()
    hot_p99(client)
    quiet = hot_p99(client)
    loads = {
        "reads cold keys": ["-P", str(AT_ONCE), "get", ANY_KEY],
        "scans": ["scan", "0", "count", "10000"],
        "loads data": ["-P", str(AT_ONCE), "set", ANY_KEY, invoice().decode()],
    }
    for name, words in loads.items():
        with scope():
            Process("load", *pinned(["redis-benchmark", "-q"]), "-p", node.redis_port, "-c", 1, "-r", KEYS, "-n", 2_000_000, *words)
            bounded("cold", f"p99 of a hot GET while a client {name}, over quiet", hot_p99(client) / quiet, high=3, unit=" ×")


def clean_stop(nodes: list[Node]) -> None:
    *others, leaving = nodes
    client = others[0].redis()

    def read_hot() -> float:
        """Returns the MB that the others have read from disk so far."""
        for first in range(0, HOT_KEYS, 100):
            client.bulk(b"".join(encoded("get", key(at)) for at in range(first, first + 100)))
        return sum(node.counter("io", "read_bytes") for node in others) / 1e6

    for node in nodes:
        merged(node)
    before = max(read_hot() for _ in range(20))
    leaving.stop()
    time.sleep(5)
    bounded("cold", "read from disk when a node stops, with 10 MB of hot data", read_hot() - before, high=40, unit=" MB", digits=0)


def run() -> None:
    nodes, server = start_spread(*FLAGS)
    values = [invoice() for _ in range(20_000)]
    fill(nodes[0].redis(), values, range(KEYS))
    time.sleep(15)
    stored = KEYS * statistics.fmean(map(len, values))
    bounded("cold", "a node's disk over the JSON texts", sum(disk_usage(nodes[0].data)) / stored, high=0.5, unit=" ×")
    script = "eval \"redis.call('set', KEYS[1], redis.call('get', KEYS[1]))\" 1"
    gets, scripts = (unpipelined(server, f"{command} {ANY_KEY}", REQUESTS, KEYS).rate for command in ("get", script))
    bounded("cold", "cold GET a second, over a script that changes a cold key", gets / scripts, high=2.5, unit=" ×")
    neighbours(nodes[0])
    clean_stop(nodes)


@scope()
def compare(name: str, values: list[bytes], write_goal: float | None) -> None:
    """The two nodes take turns, because the machine's speed drifts."""
    nodes = [start_node(*FLAGS, "--memory", "32MiB", "--redis-compression", how) for how in ("lz4", "none")]
    clients, keys = [node.redis() for node in nodes], KEYS // 4
    for first in range(0, keys, 10 * AT_ONCE):
        for client in clients:
            fill(client, values, range(first, first + 10 * AT_ONCE))
    for node in nodes:
        merged(node)
    bounded("cold", f"{name}: CPU of the fill, LZ4 over none", nodes[0].cpu_seconds() / nodes[1].cpu_seconds(), high=write_goal, unit=" ×")
    rounds = [[unpipelined(node, GET, REQUESTS // 2, keys).cpu_us for node in nodes] for _ in range(ROUNDS)]
    bounded("cold", f"{name}: CPU of a cold GET, LZ4 over none", statistics.median(lz4 / raw for lz4, raw in rounds), high=1.1, unit=" ×")


def compression() -> None:
    compare("random bytes", [DRAW.randbytes(1000) for _ in range(20_000)], 1.03)
    compare("JSON", [invoice() for _ in range(20_000)], None)


def logs() -> None:
    nodes, server = start_spread("--memory", "2GiB")
    unpipelined(server, SET, 6 * REQUESTS, 10**9, conns=50)
    for pause_s, when in ((0, "at once"), (45, "after 45 s")):
        time.sleep(pause_s)
        taken = sum(sum(disk_usage(node.data)) for node in nodes)
        bounded("cold", f"disk of three nodes with 13 MB of data, {when}", taken / MIB, unit=" MiB", digits=0)
