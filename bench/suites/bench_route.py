"""Parts of the row `groups` of scripts/bench.sh: what ordinary applications cost on three nodes. They know one node, and do not pipeline.

The peer is Redis with two replicas and `appendfsync always`. It does not wait for its replicas here, so it promises less.
"""

import random
import time
from functools import partial

from tests.harness.nodes import Node
from tests.harness.processes import scope

from . import bench_queues
from .bench_groups import IDLE_SECONDS, grow, spread, start_cluster, start_lone
from .measure import PASSES, Meter, in_turns, middle_round, scaled
from .redis_loads import EVAL_LIMITER, EVAL_TRANSFER, GET, MGET, MSET, REQUESTS, SET, TRANSFER, Use, pipe
from .report import bounded, compared
from .servers import Several, over_resp, three_redis

single = partial(Use, pipeline=1, keys=50_000)
COSTS = [
    single("SET", SET, 1.5, weight=10),
    single("GET", GET, 1.3, weight=5),
    single("MGET of 10", MGET, 2.0, weight=20),
    single("MSET of 10", MSET, 3.0, weight=60),
    single("a script on one key", EVAL_LIMITER, 1.5, weight=20),
    single("a script on two keys", EVAL_TRANSFER, 3.0, weight=40),
    single("the same, and all share one of them", f'eval "{TRANSFER}" 2 account:__rand_int__ total', 3.0, weight=40),
    single("PUBLISH", "publish channel:__rand_int__ __data__", 1.3, weight=10),
    single("connect and GET", f"-k 0 {GET}", 1.5, weight=80),
]
READ_KEYS = 10_000
READERS = 50


def unpipelined() -> None:
    """Each node takes the clients in turn."""
    nodes, peers = start_cluster(3), three_redis()
    spread(nodes)
    time.sleep(IDLE_SECONDS / 2)
    for database, kind in enumerate(["spread", "not spread"]):
        flags = ("--dbnum", str(database))
        pairs = [(over_resp(nodes, *flags, front=node), Several(peers.servers, *flags)) for node in nodes]
        for use in COSTS:
            rounds = [[use.run(side).cpu_us for side in pair] for pair in pairs]
            compared("groups", f"{kind}, {use.name}: CPU over Redis's", middle_round(rounds), use.goal)


def read_cost(nodes: list[Node], command: bytes, key: bytes, last_line: bytes) -> float:
    """µs of CPU for a read after READONLY, which redis-benchmark cannot send."""
    clients, draw = [nodes[0].redis() for _ in range(READERS)], random.Random(1)
    for client in clients:
        client.ask("readonly")
    meter, rounds = Meter(*nodes), REQUESTS // 5 // READERS
    for _ in range(rounds):
        for client in clients:
            client.send([(command, b"%b:%012d" % (key, draw.randrange(READ_KEYS)))])
        for client in clients:
            if not (reply := client.socket.recv(4096)).endswith(last_line):
                raise RuntimeError(f"{command!r}: {reply!r}")
    return meter.us_each(rounds * READERS)


def readonly() -> None:
    nodes, alone = start_cluster(3), start_lone()
    spread(nodes)
    value = "x" * 100
    lines = "".join(f"set key:{at:012} {value}\r\nhset hash:{at:012} a 1 b 2 c {value}\r\n" for at in range(READ_KEYS))
    for node in (nodes[0], alone):
        pipe(node, [lines.encode()])
    time.sleep(IDLE_SECONDS / 2)
    for command, key in [(b"GET", b"key"), (b"HGETALL", b"hash")]:
        passes = in_turns(PASSES, (nodes, [alone]), read_cost, command, key, f"{value}\r\n".encode())
        compared("groups", f"{command.decode()} after READONLY: CPU over a lone node's", middle_round(zip(*passes)), 1.2)


def queues() -> None:
    nodes = start_cluster(3)
    nodes[0].tool("database", "spread", 0, "--queues-too")
    time.sleep(IDLE_SECONDS / 2)
    names = ["Dramatiq", "Bee-Queue", "Kombu, 200 workers", "BullMQ"]
    bench_queues.compare("groups", names, (nodes[0].redis_port, 0), (nodes[0].redis_port, 1), 0.5)


@scope()
def join_seconds(keys: int) -> float:
    """From the start of a fourth node until the keys are at rest. Writers go on, and any error ends the run."""
    nodes = start_cluster(3)
    probes = spread(nodes)
    pipe(nodes[0], (b"set key:%012d %032d\r\n" % (at, at) for at in range(keys)))
    time.sleep(IDLE_SECONDS / 2)
    wait_ms, _, seconds = grow(nodes, probes)
    bounded("groups", f"a join with {keys:,} keys, without an error: longest wait", wait_ms, unit=" ms", digits=0)
    client = nodes[-1].redis()
    assert all(client.call(f"get key:{at:012}") == b"%032d" % at for at in range(0, keys, keys // READ_KEYS))
    return seconds


def joins() -> None:
    small, large = (join_seconds(times * scaled(1_000_000, READ_KEYS)) for times in (1, 10))
    compared("groups", "a join with ten times the keys: time", (large, small), 12, "s", digits=0)
