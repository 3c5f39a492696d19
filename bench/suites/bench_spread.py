"""The row `spread` of scripts/bench.sh: one database on two cores, beside redis-server and beside a database that is not spread.

On a machine with two CPUs the load shares one of them with the node. CPU time is comparable there, but rates and waits are not what
a larger machine gives.
"""

from __future__ import annotations

import socket
import subprocess
import time
from collections.abc import Callable

import bench_queues
from bench_redis import KEYS, REQUESTS, Server, bench, race
from measure import CPUS, RELEASE, Missing, Node, bounded, scaled

MOVED_KEYS = scaled(10_000_000, 100_000)
TRANSFER = "redis.call('decrby', KEYS[1], 1) return redis.call('incrby', KEYS[2], 1)"
SET = "set key:__rand_int__ __data__"
GET = "get key:__rand_int__"
MGET = "mget" + 10 * " key:__rand_int__"
MSET = "mset" + 10 * " key:__rand_int__ __data__"
EVAL_TRANSFER = f'eval "{TRANSFER}" 2 account:__rand_int__ account:__rand_int__'
# The command, its goal, and what it costs in simple requests.
COSTS = {
    "SET": (SET, 0.8, 1),
    "GET": (GET, 0.8, 1),
    "MGET of 10 keys": (MGET, 1.5, 5),
    "MSET of 10 keys": (MSET, 2.0, 10),
    "a transfer in Lua": (EVAL_TRANSFER, 3.0, 10),
}


def two_cores() -> str:
    if len(CPUS) < 2:
        raise Missing("two CPUs")
    return f"{CPUS[0]},{CPUS[1]}"


def start(name: str, *flags: str) -> Node:
    return Node(name, "--memory", "2GiB", "--redis-port", "0", "--redis-durability", "interval", *flags, cores=two_cores(), fresh=True)


def busy_seconds(node: Node) -> list[float]:
    return list(node.settled_metrics().values("busy_seconds_total"))


def costs(redis: Server) -> None:
    node = start("bench-redis", "--spread", "0")
    servers = [Server("ringkv", node.redis_port, node.cpu_seconds), redis]
    for server in servers:
        bench(server, SET, 16, 3 * KEYS)
    for what, (command, goal, weight) in COSTS.items():
        before = busy_seconds(node)
        got = race(servers, command, 16, REQUESTS // weight)
        ours, theirs = got["ringkv"].cpu_us, got["redis"].cpu_us
        bounded("spread", f"{what}, P=16: CPU over Redis's ({ours:.2f} and {theirs:.2f} µs)", ours / theirs, high=goal)
        if weight == 1:
            spent = [has - had for has, had in zip(busy_seconds(node), before, strict=True)]
            bounded("spread", f"{what}: the busiest core's share", 100 * max(spent) / sum(spent), high=60, unit=" %", digits=0)
    node.kill()


def queues() -> None:
    nodes = [start("bench-redis", "--spread", "0"), start("bench-cpu")]
    bench_queues.compare("spread", ["BullMQ", "RQ"], (nodes[0].redis_port, 0), (nodes[1].redis_port, 0), 0.9)
    for node in nodes:
        node.kill()


def waits(node: Node, goes_on: Callable[[], bool]) -> tuple[float, int]:
    """Reads and writes known keys in turn. Returns the longest wait in milliseconds, and the number of wrong replies."""
    longest, wrong, at = 0.0, 0, 0
    with socket.create_connection(("127.0.0.1", node.redis_port), timeout=60) as client, client.makefile("rb") as replies:
        while goes_on():
            at += 7919
            began = time.monotonic()
            client.sendall(b"get key:%d\r\nset key:%d %020d\r\n" % (3 * (at % MOVED_KEYS,)))
            first = replies.readline()
            value = replies.readline() if first == b"$20\r\n" else first
            wrong += value + replies.readline() != b"%020d\r\n+OK\r\n" % (at % MOVED_KEYS)
            longest = max(longest, time.monotonic() - began)
    return 1000 * longest, wrong


def move() -> None:
    node = start("bench-redis")
    with subprocess.Popen(["redis-cli", "-p", str(node.redis_port), "--pipe"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as pipe:
        assert pipe.stdin
        for first in range(0, MOVED_KEYS, 100):
            pipe.stdin.write(b"mset %s\r\n" % b" ".join(b"key:%d %020d" % (at, at) for at in range(first, first + 100)))
    began = time.monotonic() + 5
    quiet, _ = waits(node, lambda: time.monotonic() < began)
    spread = [f"{RELEASE}/ringkv", "database", "spread", "0", "--port", str(node.port)]
    with subprocess.Popen(spread, stdout=subprocess.DEVNULL) as tool:
        longest, wrong = waits(node, lambda: tool.poll() is None)
    bounded("spread", f"spreading {MOVED_KEYS:,} keys under load takes", time.monotonic() - began, unit=" s", digits=0)
    bounded("spread", "errors meanwhile", wrong + tool.returncode, high=0, digits=0)
    bounded("spread", f"longest wait of a client ({quiet:.0f} ms before the move)", longest, high=50, unit=" ms", digits=0)
    node.kill()


def run(redis: Server) -> None:
    costs(redis)
    queues()
    move()
