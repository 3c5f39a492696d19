"""The row `redis` of scripts/bench.sh: what Redis programs get from a node, beside redis-server in the same run.

The load is redis-benchmark on a CPU of its own. Each figure comes from several passes, in which both servers take turns.
"""

from __future__ import annotations

import contextlib
import csv
import random
import shlex
import statistics
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from subprocess import PIPE

from tests.harness.nodes import Node
from tests.harness.processes import Process, need, scope, workers
from tests.harness.resp import Connection, encoded

from .measure import MIB, PASSES, pinned, scaled
from .report import bounded, note, result
from .servers import start_node, start_redis

ROUNDS = 7
PASSES_OF_ROW = 14
SECONDS_MAX = 600
KEYS = scaled(100_000, 1_000)
REQUESTS = scaled(200_000, 20_000)
MEMBERS = scaled(2_000_000, 20_000)
# Commands of one pipeline or transaction, and elements that are restored.
TOGETHER = scaled(1_000_000, 20_000)

GET_GOALS = {1: 0.9, 16: 0.65, 100: 0.45}
WRITES = {
    "SET": "set key:__rand_int__ __data__",
    "INCR": "incr counter:__rand_int__",
    "LPUSH": "lpush list:__rand_int__ __data__",
    "HSET": "hset hash:__rand_int__ field:__rand_int__ __data__",
    "SADD": "sadd set:__rand_int__ member:__rand_int__",
    "ZADD": "zadd scores:__rand_int__ __rand_int__ member:__rand_int__",
}


@dataclass
class Server:
    """A server that speaks Redis, whoever wrote it."""

    name: str
    port: int
    cpu_seconds: Callable[[], float]
    # For redis-benchmark.
    flags: tuple[str, ...] = ()
    has_worker: bool = True


@dataclass
class Pass:
    cpu_us: float
    rate: float
    p99_ms: float


def redis_with_log(fsync: str) -> Server:
    peer = start_redis("--auto-aof-rewrite-percentage", 0, fsync=fsync)
    return Server("redis", peer.port, peer.cpu_seconds)


def pipe(node: Node, commands: Iterable[bytes]) -> None:
    """Sends encoded commands as fast as the node takes them."""
    with subprocess.Popen(pinned(["redis-cli", "-p", str(node.redis_port), "--pipe"]), stdin=PIPE, stdout=subprocess.DEVNULL) as cli:
        assert cli.stdin
        cli.stdin.writelines(commands)
    assert cli.returncode == 0


def waiting_worker(server: Server) -> closing[Connection]:
    """A client that waits in BLPOP, as the workers of every job queue do."""
    (worker := Connection(server.port)).send(["blpop jobs-that-never-come 0"])
    return closing(worker)


def bench(server: Server, command: str, pipeline: int, requests: int, keys: int = KEYS, conns: int = 50) -> Pass:
    """One pass of a command. `__data__` is a value of 100 bytes."""
    sizes = {"-p": server.port, "-c": conns, "-P": pipeline, "-n": requests, "-r": keys}
    words = ["redis-benchmark", "--csv", *server.flags, *(str(word) for pair in sizes.items() for word in pair)]
    words += shlex.split(command.replace("__data__", "x" * 100))
    with contextlib.nullcontext() if server.flags or not server.has_worker else waiting_worker(server):
        before = server.cpu_seconds()
        said = subprocess.run(pinned(words), capture_output=True, timeout=SECONDS_MAX, check=True, text=True).stdout
        spent = server.cpu_seconds() - before
    row = next(csv.DictReader(line for line in said.splitlines() if line.startswith('"')))
    return Pass(1e6 * spent / requests, float(row["rps"]), float(row["p99_latency_ms"]))


def race(servers: list[Server], command: str, pipeline: int, requests: int, keys: int = KEYS) -> dict[str, Pass]:
    """A pass of each server, from the round with the median ratio of their costs. The machine's speed drifts less within one round."""
    rounds = [{server.name: bench(server, command, pipeline, requests, keys) for server in servers} for _ in range(ROUNDS)]
    return sorted(rounds, key=lambda one: one[servers[0].name].cpu_us / one[servers[-1].name].cpu_us)[ROUNDS // 2]


def costs(servers: list[Server]) -> None:
    """CPU of a request over that of Redis."""
    for server in servers:
        bench(server, WRITES["SET"], 16, 3 * KEYS)
    for pipeline, goal in GET_GOALS.items():
        got = race(servers, "get key:__rand_int__", pipeline, REQUESTS if pipeline > 1 else REQUESTS // 4)
        report("GET of 100 B, P=%d" % pipeline, got, goal)
    for name, command in WRITES.items():
        report("%s, P=16, on disk within a second" % name, race(servers, command, 16, REQUESTS // 2), 0.9)


@dataclass(frozen=True)
class Row:
    """A command on collections that its fill has made. `fill` has the requests for each of `KEYS`."""

    what: str
    command: str
    goal: float
    fill: tuple[int, str] = (0, "")


ZADD = "zadd board __rand_int__ player:__rand_int__"
LIMITER = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('pexpire', KEYS[1], 60000) end return n"
QUEUE = [Row("LPUSH on one queue of 100 B", "lpush queue __data__", 1.0), Row("RPOP from it", "rpop queue", 1.0)]
BOARD = [
    Row("ZADD on a board of %d" % KEYS, ZADD, 0.8, (4, ZADD)),
    Row("ZINCRBY on it", "zincrby board 3 player:__rand_int__", 0.8),
    Row("ZRANK on it", "zrank board player:__rand_int__", 0.8),
    Row("ZREVRANGE of its first 10", "zrevrange board 0 9 withscores", 0.7),
]
SET = [
    Row("SADD to a set of %d" % KEYS, "sadd members member:__rand_int__", 0.9, (4, "sadd members member:__rand_int__")),
    Row("SISMEMBER in it", "sismember members member:__rand_int__", 0.9),
]
STREAM = [Row("XADD to one stream", "xadd stream * field __data__", 1.0)]
HASHES = [
    Row("HINCRBY on small hashes", "hincrby user:__rand_int__ a 1", 0.8, (3, "hset user:__rand_int__ a 1 b 2 c 3 d 4")),
    Row("HGETALL of small hashes", "hgetall user:__rand_int__", 0.5),
]
SCRIPT = [Row("a rate limiter in Lua", 'eval "%s" 1 limit:__rand_int__' % LIMITER, 1.0)]
COLLECTIONS = (QUEUE, BOARD, SET, STREAM, HASHES, SCRIPT)
FIELDS, FIELDS_TOGETHER = 18, 6


def whole_cost(servers: list[Server], what: str, commands: list[str], goal: float) -> None:
    """CPU over that of Redis for a pass of each command. What a server flushes and merges while the other has its turn counts, too."""
    before = [server.cpu_seconds() for server in servers]
    for command in commands:
        for server in servers:
            bench(server, command, 16, KEYS)
    ours, theirs = (1e6 * (server.cpu_seconds() - had) / (len(commands) * KEYS) for server, had in zip(servers, before, strict=True))
    report_cost(what, ours, theirs, goal)


def collections(rows: list[Row], servers: list[Server]) -> None:
    """CPU of a request over that of Redis where collections are large, or many."""
    for row in rows:
        for server in servers:
            if row.fill[0]:
                bench(server, row.fill[1], 16, row.fill[0] * KEYS)
        whole_cost(servers, "%s, P=16" % row.what, [row.command] * PASSES_OF_ROW, row.goal)


def growing(servers: list[Server]) -> None:
    """The same where hashes grow."""
    for last in range(FIELDS_TOGETHER, FIELDS + 1, FIELDS_TOGETHER):
        commands = ["hset growing:__rand_int__ field:%d __data__" % field for field in range(last - FIELDS_TOGETHER + 1, last + 1)]
        whole_cost(servers, "HSET on %d hashes that grow to %d fields of 100 B" % (KEYS, last), commands, 0.8)


def growing_board() -> None:
    """The rate of ZADD while one sorted set outgrows the memory. Each pass adds `KEYS` members."""
    node = start_node("--memory", "256MiB", "--redis-durability", "interval")
    server = Server("ringkv", node.redis_port, node.cpu_seconds)
    rates = [bench(server, f"zadd board __rand_int__ user{at:02}:__rand_int__", 16, KEYS, 2 * 10**9).rate for at in range(22)]
    node.stop()
    for first, last, goal in ((10, 15, 0.3), (20, 22, None)):
        rate = statistics.harmonic_mean(rates[first:last])
        what = f"ZADD, 256 MiB, from {first * KEYS} to {last * KEYS} members: rate over that at {3 * KEYS} ({rate:.0f}/s, {rates[2]:.0f}/s)"
        bounded("redis", what, rate / rates[2], low=goal, unit=" ×")


def report(what: str, got: dict[str, Pass], goal: float) -> None:
    report_cost(what, got["ringkv"].cpu_us, got["redis"].cpu_us, goal)


def report_cost(what: str, ours: float, theirs: float, goal: float) -> None:
    note("µs of CPU: ringkv %.2f, Redis %.2f" % (ours, theirs))
    bounded("redis", what + ": CPU over Redis", ours / theirs, high=goal, unit=" ×", ours_us=ours, theirs_us=theirs)


def durable(servers: list[Server]) -> None:
    """Every write on disk before its answer."""
    got = race(servers, WRITES["SET"], 16, REQUESTS // 10)
    ours, theirs = got["ringkv"], got["redis"]
    bounded("redis", "SET on disk before its answer, P=16: rate over Redis", ours.rate / theirs.rate, low=1.5, unit=" ×")
    bounded("redis", "SET on disk before its answer, P=16: p99 over Redis", ours.p99_ms / theirs.p99_ms, high=0.5, unit=" ×")


def large(server: Server, node: Node) -> None:
    """Single elements of collections that do not fit into memory, over a plain get from disk."""
    bench(server, "set key:__rand_int__ __data__", 16, 2 * MEMBERS, MEMBERS)
    bench(server, "sadd members key:__rand_int__", 16, 2 * MEMBERS, MEMBERS)
    bench(server, "zadd ranks __rand_int__ key:__rand_int__", 16, MEMBERS, MEMBERS)
    bench(server, "rpush row __data__", 16, MEMBERS, MEMBERS)
    node.settled_metrics()
    plain = p99_ms(server, lambda at: "get key:%012d" % at)
    for what, command in {
        "SISMEMBER": lambda at: "sismember members key:%012d" % at,
        "ZRANK": lambda at: "zrank ranks key:%012d" % at,
        "LRANGE of 100": lambda at: "lrange row %d %d" % (at, at + 99),
    }.items():
        p99 = p99_ms(server, command)
        bounded("redis", "%s, %d elements: p99 over a plain get" % (what, MEMBERS), p99 / plain, high=3, unit=" ×")
    with watched(server) as waits:
        before = max(waits, default=0)
        Connection(server.port).call("del members ranks row")
        time.sleep(2)
    what = "longest wait of others while %d elements are deleted" % (3 * MEMBERS)
    result("redis", what, "< 10 ms", "%.1f ms" % max(waits), max(waits) < 10, before_ms=before)


def wait_ms(link: Connection, line: str) -> float:
    begun = time.monotonic()
    link.bulk(f"{line}\r\n".encode())
    return 1000 * (time.monotonic() - begun)


def p99_ms(server: Server, command: Callable[[int], str]) -> float:
    """Of requests one after the other, each at another place."""
    draw, link = random.Random(1), Connection(server.port)
    waits = [wait_ms(link, command(draw.randrange(MEMBERS))) for _ in range(scaled(3_000, 1_000))]
    return sorted(waits)[len(waits) * 99 // 100]


@contextlib.contextmanager
def watched(server: Server) -> Iterator[list[float]]:
    """The waits of a client that asks for the same key again and again during the block."""
    link, waits = Connection(server.port), list[float]()
    with workers(1) as (threads, is_over):
        watcher = threads.submit(waits.extend, (wait_ms(link, "GET nothing") for _ in iter(is_over.is_set, True)))
        time.sleep(0.5)
        yield waits
    watcher.result()


def at_once(server: Server, requests: bytes) -> tuple[float, float]:
    """Sends all of them before it reads an answer, as client libraries do: seconds until all are answered, and the longest wait in ms of
    another client meanwhile."""
    link = Connection(server.port, timeout_s=SECONDS_MAX)
    with watched(server) as waits:
        begun = time.monotonic()
        link.bulk(requests)
        seconds = time.monotonic() - begun
    return seconds, max(waits)


def together(servers: list[Server]) -> None:
    """Many small commands in one pipeline, and in one transaction."""
    commands = b"".join(b"SET once:%d %d\r\n" % (at, at) for at in range(TOGETHER))
    for what, requests in {"pipeline": commands, "MULTI": b"MULTI\r\n" + commands + b"EXEC\r\n"}.items():
        got: dict[str, list[tuple[float, float]]] = {server.name: [] for server in servers}
        for _ in range(PASSES):
            for server in servers:
                got[server.name].append(at_once(server, requests))
        (ours, our_wait), (theirs, their_wait) = (sorted(got[name])[PASSES // 2] for name in ("ringkv", "redis"))
        bounded("redis", "%d SET in one %s: time over Redis" % (TOGETHER, what), ours / theirs, high=2, unit=" ×")
        said = "longest wait of others meanwhile"
        result("redis", said, "< 10 ms", "%.1f ms (Redis %.0f ms)" % (our_wait, their_wait), our_wait < 10)


def restored(server: Server) -> None:
    """A large collection comes whole."""
    link = Connection(server.port, timeout_s=SECONDS_MAX)
    for at in range(0, TOGETHER, 1000):
        link.call(["SADD", "dumped", *(f"m{one}" for one in range(at, at + 1000))])
    _, wait = at_once(server, encoded("RESTORE", "copy", "0", link.call("DUMP dumped")))
    what = "longest wait of others while %d elements are restored" % TOGETHER
    result("redis", what, "< 10 ms", "%.1f ms" % wait, wait < 10)


def restarted() -> None:
    """A start after `kill -9` reads the rows of changes, and the stored parts that they belong to."""
    flags = ("--memory", "2GiB")
    node = start_node(*flags)
    server = Server("ringkv", node.redis_port, node.cpu_seconds)
    bench(server, "hset fields field:__rand_int__ __rand_int__" + "x" * 40, 16, 2 * MEMBERS, MEMBERS)
    node.restart()
    bounded("redis", "kill -9 while a hash of %d fields changes, to the ready line" % MEMBERS, node.start_seconds, high=3, unit=" s")
    node.stop()


def contended(servers: list[Server]) -> None:
    """A key is read while another client writes it all the time."""
    ratios: dict[str, list[float]] = {server.name: [] for server in servers}
    for _ in range(PASSES):
        for server in servers:
            ratios[server.name].append(busy_over_quiet(server))
    ours, theirs = (sorted(ratios[name])[PASSES // 2] for name in ("ringkv", "redis"))
    note("the same of Redis: %.2f ×" % theirs)
    what = "GET of a key that another client writes all the time: p99 over a quiet one"
    bounded("redis", what, ours, high=1.2, unit=" ×", theirs=theirs, passes=ratios)


@scope()
def busy_over_quiet(server: Server) -> float:
    """The p99 of a GET while its key is written, over that while it is not."""
    Connection(server.port).call("set busy 0")
    quiet = p99_ms(server, lambda _: "GET busy")
    Process("writer", "redis-benchmark", "-p", server.port, "-c", 1, "-n", 10**9, "set", "busy", 1)
    time.sleep(0.5)
    return p99_ms(server, lambda _: "GET busy") / quiet


def secured(ours: Server, theirs: Server, ca: str) -> None:
    """What TLS and rules cost. Our server also takes plain connections."""
    get, tls = "get key:__rand_int__", ("--tls", "--cacert", ca)
    servers = [replace(server, flags=tls) for server in (ours, theirs)]
    for server in servers:
        bench(server, WRITES["SET"], 16, 3 * KEYS)
    report("GET over TLS, P=1", race(servers, get, 1, REQUESTS // 4), 0.9)
    report("GET over TLS, P=16", race(servers, get, 16, 2 * REQUESTS), 0.6)
    report("a new TLS connection", race([replace(server, flags=(*tls, "-k", "0")) for server in servers], get, 1, 500), 1.0)
    rules = ["on", ">pw", "+@read", *("~%s%d:*" % (stem, at) for stem in ("app", "key", "user") for at in range(33)), "~key:*"]
    Connection(ours.port).call(["acl", "setuser", "app", *rules])
    for pipeline, requests in ((1, REQUESTS // 2), (16, 5 * REQUESTS)):
        got = race([ours, replace(ours, name="app", flags=("--user", "app", "-a", "pw"))], get, pipeline, requests)
        what = "GET of a user with 100 patterns, P=%d: CPU over one without rules" % pipeline
        bounded("redis", what, got["app"].cpu_us / got["ringkv"].cpu_us, high=1.1, unit=" ×")


def redis_port() -> None:
    need("redis-benchmark")

    @scope()
    def on_new_servers(*runs: Callable[[list[Server]], None], durability: str = "interval", when: str = "everysec") -> None:
        node = start_node("--memory", "2GiB", "--redis-durability", durability)
        servers = [Server("ringkv", node.redis_port, node.cpu_seconds), redis_with_log(when)]
        for run in runs:
            run(servers)
        node.stop()

    on_new_servers(costs, together, lambda servers: restored(servers[0]))
    # Parts and tables are written long after their changes. On servers that all share, a row would pay for those before it.
    for rows in COLLECTIONS:
        on_new_servers(partial(collections, rows))
    on_new_servers(growing)
    growing_board()
    on_new_servers(durable, contended, durability="sync", when="always")
    memory = "%dMiB" % max(64, MEMBERS * 100 // MIB)
    node = start_node("--memory", memory, "--redis-durability", "interval")
    large(Server("ringkv", node.redis_port, node.cpu_seconds), node)
    node.stop()
    restarted()
