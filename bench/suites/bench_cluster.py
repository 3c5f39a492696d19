"""Rows of scripts/bench.sh for three nodes on one CPU. The peer is Redis with two replicas, which waits for one of them."""

import os
import statistics
import time

from tests.harness.nodes import leader_of

from .loadgen import Pass, closed, keys_of, load, measured, medians_of, passes_of, put_all, rate_and_p99
from .redis_loads import GET, REQUESTS, SET, race
from .report import bounded, result, spread_of
from .servers import Several, founded, if_installed, over_resp, start_node, three_bare, three_redis

KEYS = keys_of(100_000)
Goals = tuple[float, float | None, float | None]
# By the depth of the pipeline: the CPU, rate and p99 of writes over Redis's.
QUORUM_GOALS: dict[int, Goals] = {1: (0.6, 2, 0.5), 16: (0.45, 2, 0.5)}
STRICT_GOALS: dict[int, Goals] = {1: (0.7, None, None), 16: (0.4, 2.5, 0.5)}


def show_puts(row: str, what: str, got: dict[str, Pass]) -> None:
    for name, one in got.items():
        result(row, what + name, "", f"{one.cpu_us:.1f} µs of all servers' CPU, {rate_and_p99(one)}", None)


def judge_puts(row: str, what: str, ours: Pass, theirs: Pass, goals: Goals, again: str = "") -> None:
    """The first line begins with `what`, and the others with `again`."""
    cpu_max, rate_min, p99_max = goals
    bounded(row, f"{what}CPU over Redis's", ours.cpu_us / theirs.cpu_us, high=cpu_max, unit=" ×")
    bounded(row, f"{again}rate over Redis's", ours.rate / theirs.rate, low=rate_min, unit=" ×")
    bounded(row, f"{again}p99 over Redis's", ours.p99_us / theirs.p99_us, high=p99_max, unit=" ×")


def cluster() -> None:
    """Plain values, against Redis, against bare servers and against one node."""
    redis, peers = "Redis, two replicas, SET and WAIT 1", {}
    with if_installed():
        peers[redis] = three_redis()
    nodes, alone = Several(founded(3)), start_node("--memory", "1GiB", "--spin-us", "0")
    put_all(nodes, *KEYS)
    put_all(alone, *KEYS)
    bare = three_bare()
    for pipeline, goals in QUORUM_GOALS.items():
        got = medians_of({"bare servers": bare, "ringkv": nodes, **peers}, *KEYS, *closed("put", pipeline, 0.5))
        what = f"durable put at QUORUM, three nodes, 50 connections, P={pipeline}: "
        show_puts("cluster", what, {"ringkv": got["ringkv"]} | got)
        if peers:
            judge_puts("cluster", what, got["ringkv"], got[redis], goals, again=what)
    gets = passes_of({"three": nodes, "one": alone, "bare": bare}, *KEYS, *closed("get", 16, 0.5))
    three, one, least = ([own.cpu_us for own in passes] for passes in gets.values())
    result("cluster", "get, P=16: at QUORUM of three nodes / on one node", "", f"{spread_of(three)} / {spread_of(one)} µs", None)
    bounded("cluster", "CPU of all nodes over one node's", statistics.median(three) / statistics.median(one), high=3, unit=" ×")
    result("cluster", "the same get at three bare servers", "", f"{spread_of(least)} µs", None)


def strict() -> None:
    """The databases of three nodes, against Redis, and against a node by itself."""
    peers, nodes = three_redis(), founded(3, "--redis-memory", "75%")
    time.sleep(5)
    leader = leader_of(nodes)
    other = nodes[nodes.index(leader) - 1]
    sides = {"leader": over_resp(nodes, front=leader), "another node": over_resp(nodes, front=other), "Redis": peers}
    for pipeline, goals in STRICT_GOALS.items():
        got = medians_of(sides, *KEYS, *closed("put", pipeline, 0))
        show_puts("strict", f"SET, P={pipeline}, at ", got)
        judge_puts("strict", f"SET at the leader, P={pipeline}: ", got["leader"], got["Redis"], goals)
    peers.kill()
    alone = start_node("--memory", "1GiB", "--spin-us", "0")
    sets, gets = (race([leader, alone], command, 16, 2 * REQUESTS) for command in (SET, GET))
    bounded("strict", "GET at the leader, P=16: CPU over a lone node's", gets[0].cpu_us / gets[1].cpu_us, high=1.15, unit=" ×")
    busy = race([leader], "incr busy", 16, REQUESTS)[0]
    bounded("strict", "INCR of one key over SET of many, P=16: rate", busy.rate / sets[0].rate, low=0.5, unit=" ×")
    alone.stop()


def partitions() -> None:
    """A strict namespace, against Redis, and against plain values of the same nodes."""
    peers, nodes = three_redis(), founded(3, "--redis-port", "off")
    time.sleep(3)
    ours = Several(nodes, "--namespace", str(nodes[0].client().create_merging("accounts", "strict")))
    one, quorum = (Several(nodes, "--level", level) for level in ("one", "quorum"))
    for pipeline, goals in STRICT_GOALS.items():
        got = medians_of({"strict": ours, "quorum": quorum, "Redis": peers}, *KEYS, *closed("put", pipeline, 0))
        show_puts("partitions", f"put, P={pipeline}, ", got)
        judge_puts("partitions", f"put, P={pipeline}: ", got["strict"], got["Redis"], goals)
    bounded("partitions", "put over a plain put at quorum, P=16: CPU", got["strict"].cpu_us / got["quorum"].cpu_us, high=1.2, unit=" ×")
    peers.kill()
    busy = measured(ours, *keys_of(1), *closed("put", 16, 0), "--incr")
    bounded("partitions", "INCRBY of one key over puts of many, P=16: rate", busy.rate / got["strict"].rate, low=0.5, unit=" ×")
    for name, side in {"strict": ours, "one": one, "quorum": quorum}.items():
        result("partitions", f"get, P=16, {name}", "", f"{measured(side, *KEYS, *closed('get', 16, 0)).cpu_us:.1f} µs", None)


def conflicts() -> None:
    """CRDT counters against plain puts, the clock of a key with many writers, and how fast two halves heal."""
    os.environ["RINGKV_LOCAL"] = "1"
    nodes = founded(3, "--redis-port", "off")
    clients = [node.client() for node in nodes]
    time.sleep(3)
    counters, carts, halves = map(clients[0].create_merging, "abc", ("crdt", "siblings", "crdt"))
    sides = {"put": Several(nodes), "incr": Several(nodes, "--incr", "--namespace", str(counters))}
    flags = [*KEYS, "--conns", 50, "--mix", "put=100", "--level", "quorum"]
    for pipeline, count in (("16", "300k"), ("1", "100k")):
        put_us, incr_us = (one.cpu_us for one in medians_of(sides, *flags, "--pipeline", pipeline, "--requests", count).values())
        bounded("conflicts", "INCRBY over a put (%.1f µs), P=%s: CPU" % (put_us, pipeline), incr_us / put_us, high=1.3, unit=" ×")
    for writer in range(1000):
        client = nodes[writer % 3].client()
        client.namespace = carts
        client.resolve(b"key", client.siblings(b"key")[0], b"%d" % writer)
    bounded("conflicts", "entries in the clock of a key with 1,000 writers", client.types("clock", "key")[b"replicas"], high=3, digits=0)
    clients[2].in_words("catalog", ["cut"], zero=0)
    for node in nodes[::2]:
        load(node, "--fill", "--keys", "50000", "--incr", "--namespace", str(halves))
    clients[2].in_words("catalog", ["heal"], zero=0)
    begun = time.monotonic()
    while any(node.metrics().sum("hints") for node in nodes) and time.monotonic() < begun + 60:
        time.sleep(0.1)
    for client in clients:
        client.namespace = halves
        while [value for _, value in client.scan(with_values=True)] != 50000 * [b"2"] and time.monotonic() < begun + 120:
            pass
    bounded("conflicts", "halves with 100,000 writes are equal and read back after", time.monotonic() - begun, high=10, unit=" s")
