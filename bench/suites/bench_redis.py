"""The row `redis` of scripts/bench.sh: what Redis programs get from a node, beside redis-server in the same run.

The load is redis-benchmark on a CPU of its own. Each figure comes from several passes, in which both servers take turns.
"""

from __future__ import annotations

import contextlib
import csv
import random
import shlex
import signal
import socket
import statistics
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from measure import MIB, Missing, Node, bounded, pinned, result, say, scaled

PASSES = 3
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


def waiting_worker(server: Server) -> socket.socket:
    """A client that waits in BLPOP, as the workers of every job queue do."""
    worker = socket.create_connection(("127.0.0.1", server.port))
    worker.sendall(b"blpop jobs-that-never-come 0\r\n")
    return worker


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
    node = Node("bench-redis", "--memory", "256MiB", "--redis-port", "0", "--redis-durability", "interval", fresh=True)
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
    say("             µs of CPU: ringkv %.2f, Redis %.2f" % (ours, theirs))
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
    waits: list[float] = []
    is_over = threading.Event()
    watch = threading.Thread(target=watch_waits, args=(server, waits, is_over))
    watch.start()
    time.sleep(0.5)
    before = max(waits, default=0)
    subprocess.run(["redis-cli", "-p", str(server.port), "del", "members", "ranks", "row"], capture_output=True, timeout=60, check=True)
    time.sleep(2)
    is_over.set()
    watch.join()
    what = "longest wait of others while %d elements are deleted" % (3 * MEMBERS)
    result("redis", what, "< 10 ms", "%.1f ms" % max(waits), max(waits) < 10, before_ms=before)


def p99_ms(server: Server, command: Callable[[int], str]) -> float:
    """Of requests one after the other, each at another place."""
    draw, waits = random.Random(1), []
    with socket.create_connection(("127.0.0.1", server.port), 10) as link:
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for _ in range(scaled(3_000, 1_000)):
            begun = time.monotonic()
            # PING shows where an answer of any form ends.
            link.sendall(command(draw.randrange(MEMBERS)).encode() + b"\r\nPING\r\n")
            answer = link.recv(65536)
            while not answer.endswith(b"+PONG\r\n"):
                answer = answer[-6:] + link.recv(65536)
            waits.append(1000 * (time.monotonic() - begun))
    return sorted(waits)[len(waits) * 99 // 100]


def watch_waits(server: Server, waits: list[float], is_over: threading.Event) -> None:
    """Asks for the same key again and again, and notes how long each answer takes."""
    with socket.create_connection(("127.0.0.1", server.port), 10) as link:
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while not is_over.is_set():
            begun = time.monotonic()
            link.sendall(b"GET nothing\r\n")
            link.recv(100)
            waits.append(1000 * (time.monotonic() - begun))


def answered(link: socket.socket, end: bytes) -> None:
    """Reads until the answers end with this."""
    tail = b""
    while not tail.endswith(end):
        some = link.recv(1 << 20)
        if not some:
            raise ConnectionError("the server has closed the connection")
        tail = (tail + some)[-len(end) :]


def at_once(server: Server, requests: bytes) -> tuple[float, float]:
    """Sends all of them before it reads an answer, as client libraries do: seconds until all are answered, and the longest wait in ms of
    another client meanwhile."""
    waits: list[float] = []
    is_over = threading.Event()
    watch = threading.Thread(target=watch_waits, args=(server, waits, is_over))
    with socket.create_connection(("127.0.0.1", server.port), SECONDS_MAX) as link:
        watch.start()
        time.sleep(0.3)
        begun = time.monotonic()
        link.sendall(requests + b"ECHO the-last-one\r\n")
        answered(link, b"$12\r\nthe-last-one\r\n")
        seconds = time.monotonic() - begun
    is_over.set()
    watch.join()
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
    link = socket.create_connection(("127.0.0.1", server.port), SECONDS_MAX)
    with link:
        for at in range(0, TOGETHER, 1000):
            members = b" ".join(b"m%d" % one for one in range(at, at + 1000))
            link.sendall(b"SADD dumped %s\r\nECHO end\r\n" % members)
            answered(link, b"end\r\n")
        link.sendall(b"DUMP dumped\r\n")
        head = b""
        while not head.endswith(b"\r\n"):
            head += link.recv(1)
        left, dump = int(head[1:-2]) + 2, bytearray()
        while len(dump) < left:
            dump += link.recv(1 << 20)
    payload = bytes(dump[:-2])
    _, wait = at_once(server, b"*4\r\n$7\r\nRESTORE\r\n$4\r\ncopy\r\n$1\r\n0\r\n$%d\r\n%s\r\n" % (len(payload), payload))
    what = "longest wait of others while %d elements are restored" % TOGETHER
    result("redis", what, "< 10 ms", "%.1f ms" % wait, wait < 10)


def restarted() -> None:
    """A start after `kill -9` reads the rows of changes, and the stored parts that they belong to."""
    flags = ("--memory", "2GiB", "--redis-port", "0")
    node = Node("bench-redis", *flags, fresh=True)
    server = Server("ringkv", node.redis_port, node.cpu_seconds)
    bench(server, "hset fields field:__rand_int__ __rand_int__" + "x" * 40, 16, 2 * MEMBERS, MEMBERS)
    node.end(signal.SIGKILL)
    node = Node("bench-redis", *flags)
    bounded("redis", "kill -9 while a hash of %d fields changes, to the ready line" % MEMBERS, node.start_seconds, high=3, unit=" s")
    node.stop()


def contended(servers: list[Server]) -> None:
    """A key is read while another client writes it all the time."""
    ratios: dict[str, list[float]] = {server.name: [] for server in servers}
    for _ in range(PASSES):
        for server in servers:
            ratios[server.name].append(busy_over_quiet(server))
    ours, theirs = (sorted(ratios[name])[PASSES // 2] for name in ("ringkv", "redis"))
    say("             the same of Redis: %.2f ×" % theirs)
    what = "GET of a key that another client writes all the time: p99 over a quiet one"
    bounded("redis", what, ours, high=1.2, unit=" ×", theirs=theirs, passes=ratios)


def busy_over_quiet(server: Server) -> float:
    """The p99 of a GET while its key is written, over that while it is not."""
    name, port = "busy", str(server.port)
    subprocess.run(["redis-cli", "-p", port, "set", name, "0"], capture_output=True, timeout=60, check=True)
    quiet = p99_ms(server, lambda _: "GET " + name)
    writer = subprocess.Popen(["redis-benchmark", "-p", port, "-c", "1", "-n", "1000000000", "set", name, "1"], stdout=subprocess.DEVNULL)
    try:
        time.sleep(0.5)
        return p99_ms(server, lambda _: "GET " + name) / quiet
    finally:
        writer.kill()
        writer.wait()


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
    subprocess.run(["redis-cli", "-e", "-p", str(ours.port), "acl", "setuser", "app", *rules], capture_output=True, timeout=60, check=True)
    for pipeline, requests in ((1, REQUESTS // 2), (16, 5 * REQUESTS)):
        got = race([ours, replace(ours, name="app", flags=("--user", "app", "-a", "pw"))], get, pipeline, requests)
        what = "GET of a user with 100 patterns, P=%d: CPU over one without rules" % pipeline
        bounded("redis", what, got["app"].cpu_us / got["ringkv"].cpu_us, high=1.1, unit=" ×")


def redis_port(start_redis: Callable[..., Server], end_redis: Callable[[], None]) -> None:
    """All figures. `start_redis` takes what `appendfsync` is to be."""
    if subprocess.run(["which", "redis-benchmark"], capture_output=True, check=False).returncode:
        raise Missing("redis-benchmark is not installed")

    def on_new_servers(*runs: Callable[[list[Server]], None], durability: str = "interval", when: str = "everysec") -> None:
        node = Node("bench-redis", "--memory", "2GiB", "--redis-port", "0", "--redis-durability", durability, fresh=True)
        servers = [Server("ringkv", node.redis_port, node.cpu_seconds), start_redis(when)]
        for run in runs:
            run(servers)
        node.stop()
        end_redis()

    on_new_servers(costs, together, lambda servers: restored(servers[0]))
    # Parts and tables are written long after their changes. On servers that all share, a row would pay for those before it.
    for rows in COLLECTIONS:
        on_new_servers(partial(collections, rows))
    on_new_servers(growing)
    growing_board()
    on_new_servers(durable, contended, durability="sync", when="always")
    memory = "%dMiB" % max(64, MEMBERS * 100 // MIB)
    node = Node("bench-redis", "--memory", memory, "--redis-port", "0", "--redis-durability", "interval", fresh=True)
    large(Server("ringkv", node.redis_port, node.cpu_seconds), node)
    node.stop()
    restarted()
