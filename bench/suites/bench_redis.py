"""The rows `redis` and `tls` of scripts/bench.sh: what Redis programs get from a node, beside redis-server in the same run.

The load is redis-benchmark on a CPU of its own. Each figure comes from several passes, in which both servers take turns.
"""

import contextlib
import random
import statistics
import time
from collections.abc import Callable, Iterator
from functools import partial

from tests.harness.peers import redis_tls
from tests.harness.processes import Process, built, folder, need, output, scope, workers
from tests.harness.resp import Connection, encoded

from .bench_larger import larger
from .loadgen import Pass
from .measure import MIB, PASSES, Meter, in_turns, scaled, seconds_of
from .redis_loads import EVAL_LIMITER, GET, KEYS, REQUESTS, SET, WRITES, Use, bench, connect, race, set_all
from .report import bounded, note, result
from .servers import Server, Several, over_resp, redis_with_log, resp_port, start_lazy_node, start_node, start_redis

PASSES_OF_ROW = 14
MEMBERS = scaled(2_000_000, 20_000)
# Commands of one pipeline or transaction, and elements that are restored.
TOGETHER = scaled(1_000_000, 20_000)

SMALL = [
    Use("GET of 100 B, P=1", GET, 0.9, weight=4, pipeline=1),
    Use("GET of 100 B, P=16", GET, 0.65),
    Use("GET of 100 B, P=100", GET, 0.45, pipeline=100),
    *(Use(f"{name}, P=16, on disk within a second", command, 0.9, weight=2) for name, command in WRITES.items()),
]
ZADD = "zadd board __rand_int__ player:__rand_int__"
QUEUE = [Use("LPUSH on one queue of 100 B", "lpush queue __data__", 1.0), Use("RPOP from it", "rpop queue", 1.0)]
BOARD = [
    Use("ZADD on a board of %d" % KEYS, ZADD, 0.8, fill=(4, ZADD)),
    Use("ZINCRBY on it", "zincrby board 3 player:__rand_int__", 0.8),
    Use("ZRANK on it", "zrank board player:__rand_int__", 0.8),
    Use("ZREVRANGE of its first 10", "zrevrange board 0 9 withscores", 0.7),
]
MEMBERS_OF_SET = [
    Use("SADD to a set of %d" % KEYS, "sadd members member:__rand_int__", 0.9, fill=(4, "sadd members member:__rand_int__")),
    Use("SISMEMBER in it", "sismember members member:__rand_int__", 0.9),
]
STREAM = [Use("XADD to one stream", "xadd stream * field __data__", 1.0)]
HASHES = [
    Use("HINCRBY on small hashes", "hincrby user:__rand_int__ a 1", 0.8, fill=(3, "hset user:__rand_int__ a 1 b 2 c 3 d 4")),
    Use("HGETALL of small hashes", "hgetall user:__rand_int__", 0.5),
]
SCRIPT = [Use("a rate limiter in Lua", EVAL_LIMITER, 1.0)]
COLLECTIONS = (QUEUE, BOARD, MEMBERS_OF_SET, STREAM, HASHES, SCRIPT)
FIELDS, FIELDS_TOGETHER = 18, 6


def costs(servers: list[Server]) -> None:
    """CPU of a request over that of Redis."""
    set_all(*servers)
    for use in SMALL:
        report(use.name, use.race(*servers), use.goal)


def whole_cost(servers: list[Server], what: str, commands: list[str], goal: float | None) -> None:
    """CPU over that of Redis for a pass of each command. What a server flushes and merges while the other has its turn counts, too."""
    meters = [Meter(server) for server in servers]
    for command in commands:
        for server in servers:
            bench(server, command, 16, KEYS)
    ours, theirs = (meter.us_each(len(commands) * KEYS) for meter in meters)
    report_cost(what, ours, theirs, goal)


def collections(rows: list[Use], servers: list[Server]) -> None:
    """CPU of a request over that of Redis where collections are large, or many."""
    for row in rows:
        for server in servers:
            if row.fill[0]:
                bench(server, row.fill[1], 16, row.fill[0] * KEYS)
        whole_cost(servers, "%s, P=16" % row.name, [row.command] * PASSES_OF_ROW, row.goal)


def growing(servers: list[Server]) -> None:
    """The same where hashes grow."""
    for last in range(FIELDS_TOGETHER, FIELDS + 1, FIELDS_TOGETHER):
        commands = ["hset growing:__rand_int__ field:%d __data__" % field for field in range(last - FIELDS_TOGETHER + 1, last + 1)]
        whole_cost(servers, "HSET on %d hashes that grow to %d fields of 100 B" % (KEYS, last), commands, 0.8)


def growing_board() -> None:
    """The rate of ZADD while one sorted set outgrows the memory. Each pass adds `KEYS` members."""
    node = start_lazy_node("256MiB")
    rates = [bench(node, f"zadd board __rand_int__ user{at:02}:__rand_int__", 16, KEYS, 2 * 10**9).rate for at in range(22)]
    node.stop()
    for first, last, goal in ((10, 15, 0.3), (20, 22, None)):
        rate = statistics.harmonic_mean(rates[first:last])
        what = f"ZADD, 256 MiB, from {first * KEYS} to {last * KEYS} members: rate over that at {3 * KEYS} ({rate:.0f}/s, {rates[2]:.0f}/s)"
        bounded("redis", what, rate / rates[2], low=goal, unit=" ×")


def report(what: str, got: tuple[Pass, ...], goal: float | None) -> None:
    report_cost(what, got[0].cpu_us, got[1].cpu_us, goal)


def report_cost(what: str, ours: float, theirs: float, goal: float | None) -> None:
    note("µs of CPU: ringkv %.2f, Redis %.2f" % (ours, theirs))
    bounded("redis", what + ": CPU over Redis", ours / theirs, high=goal, unit=" ×", ours_us=ours, theirs_us=theirs)


def durable(servers: list[Server]) -> None:
    """Every write on disk before its answer."""
    ours, theirs = race(servers, SET, 16, REQUESTS // 10)
    bounded("redis", "SET on disk before its answer, P=16: rate over Redis", ours.rate / theirs.rate, low=1.5, unit=" ×")
    bounded("redis", "SET on disk before its answer, P=16: p99 over Redis", ours.p99_us / theirs.p99_us, high=0.5, unit=" ×")


def large() -> None:
    """Single elements of collections that do not fit into memory, over a plain get from disk."""
    server = start_lazy_node("%dMiB" % max(64, MEMBERS * 100 // MIB))
    bench(server, SET, 16, 2 * MEMBERS, MEMBERS)
    bench(server, "sadd members key:__rand_int__", 16, 2 * MEMBERS, MEMBERS)
    bench(server, "zadd ranks __rand_int__ key:__rand_int__", 16, MEMBERS, MEMBERS)
    bench(server, "rpush row __data__", 16, MEMBERS, MEMBERS)
    server.settled_metrics()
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
        connect(server).call("del members ranks row")
        time.sleep(2)
    what = "longest wait of others while %d elements are deleted" % (3 * MEMBERS)
    result("redis", what, "< 10 ms", "%.1f ms" % max(waits), max(waits) < 10, before_ms=before)
    server.stop()


def wait_ms(link: Connection, line: str) -> float:
    return 1000 * seconds_of(link.bulk, f"{line}\r\n".encode())


def p99_ms(server: Server, command: Callable[[int], str]) -> float:
    """Of requests one after the other, each at another place."""
    draw, link = random.Random(1), connect(server)
    waits = [wait_ms(link, command(draw.randrange(MEMBERS))) for _ in range(scaled(3_000, 1_000))]
    return sorted(waits)[len(waits) * 99 // 100]


@contextlib.contextmanager
def watched(server: Server) -> Iterator[list[float]]:
    """The waits of a client that asks for the same key again and again during the block."""
    link, waits = connect(server), list[float]()
    with workers(1) as (threads, is_over):
        watcher = threads.submit(waits.extend, (wait_ms(link, "GET nothing") for _ in iter(is_over.is_set, True)))
        time.sleep(0.5)
        yield waits
    watcher.result()


def at_once(server: Server, requests: bytes) -> tuple[float, float]:
    """Sends all of them before it reads an answer, as client libraries do: seconds until all are answered, and the longest wait in ms of
    another client meanwhile."""
    link = connect(server)
    with watched(server) as waits:
        seconds = seconds_of(link.bulk, requests)
    return seconds, max(waits)


def together(servers: list[Server]) -> None:
    """Many small commands in one pipeline, and in one transaction."""
    commands = b"".join(b"SET once:%d %d\r\n" % (at, at) for at in range(TOGETHER))
    for what, requests in {"pipeline": commands, "MULTI": b"MULTI\r\n" + commands + b"EXEC\r\n"}.items():
        (ours, our_wait), (theirs, their_wait) = map(statistics.median_low, in_turns(PASSES, servers, at_once, requests))
        bounded("redis", "%d SET in one %s: time over Redis" % (TOGETHER, what), ours / theirs, high=2, unit=" ×")
        said = "longest wait of others meanwhile"
        result("redis", said, "< 10 ms", "%.1f ms (Redis %.0f ms)" % (our_wait, their_wait), our_wait < 10)


def restored(server: Server) -> None:
    """A large collection comes whole."""
    link = connect(server)
    for at in range(0, TOGETHER, 1000):
        link.call(["SADD", "dumped", *(f"m{one}" for one in range(at, at + 1000))])
    _, wait = at_once(server, encoded("RESTORE", "copy", "0", link.call("DUMP dumped")))
    what = "longest wait of others while %d elements are restored" % TOGETHER
    result("redis", what, "< 10 ms", "%.1f ms" % wait, wait < 10)


def restarted() -> None:
    """A start after `kill -9` reads the rows of changes, and the stored parts that they belong to."""
    node = start_node("--memory", "2GiB")
    bench(node, "hset fields field:__rand_int__ __rand_int__" + "x" * 40, 16, 2 * MEMBERS, MEMBERS)
    node.restart()
    bounded("redis", "kill -9 while a hash of %d fields changes, to the ready line" % MEMBERS, node.start_seconds, high=3, unit=" s")
    node.stop()


def contended(servers: list[Server]) -> None:
    """A key is read while another client writes it all the time."""
    ratios = dict(zip(("ringkv", "redis"), in_turns(PASSES, servers, busy_over_quiet)))
    ours, theirs = map(statistics.median, ratios.values())
    note("the same of Redis: %.2f ×" % theirs)
    what = "GET of a key that another client writes all the time: p99 over a quiet one"
    bounded("redis", what, ours, high=1.2, unit=" ×", theirs=theirs, passes=ratios)


@scope()
def busy_over_quiet(server: Server) -> float:
    """The p99 of a GET while its key is written, over that while it is not."""
    connect(server).call("set busy 0")
    quiet = p99_ms(server, lambda _: "GET busy")
    Process("writer", "redis-benchmark", "-p", resp_port(server), "-c", 1, "-n", 10**9, "set", "busy", 1)
    time.sleep(0.5)
    return p99_ms(server, lambda _: "GET busy") / quiet


def tls() -> None:
    """TLS beside that of Redis, with the same certificate; and a user's rules. The node also takes plain connections."""
    output(built(), "certs", "--dir", folder())
    own = f"{folder()}/localhost"
    node, peer = start_node("--memory", "2GiB", "--tls-dir", own), start_redis(*redis_tls(own), "--tls-auth-clients", "no")

    def secured(*more: str) -> list[Several]:
        flags = ("--tls", "--cacert", f"{own}/ca.crt", *more)
        return [over_resp([node], *flags), Several([peer], *flags)]

    set_all(*secured())
    report("GET over TLS, P=1", race(secured(), GET, 1, REQUESTS // 4), 0.9)
    report("GET over TLS, P=16", race(secured(), GET, 16, 2 * REQUESTS), 0.6)
    report("a new TLS connection", race(secured("-k", "0"), GET, 1, 500), 1.0)
    rules = ["on", ">pw", "+@read", *("~%s%d:*" % (stem, at) for stem in ("app", "key", "user") for at in range(33)), "~key:*"]
    node.redis().call(["acl", "setuser", "app", *rules])
    for pipeline, requests in ((1, REQUESTS // 2), (16, 5 * REQUESTS)):
        free, ruled = race([node, over_resp([node], "--user", "app", "-a", "pw")], GET, pipeline, requests)
        what = "GET of a user with 100 patterns, P=%d: CPU over one without rules" % pipeline
        bounded("redis", what, ruled.cpu_us / free.cpu_us, high=1.1, unit=" ×")
    node.stop()


def redis_port() -> None:
    need("redis-benchmark")

    @scope()
    def on_new_servers(*runs: Callable[[list[Server]], None], durability: str = "interval", when: str = "everysec") -> None:
        node = start_node("--memory", "2GiB", "--redis-durability", durability)
        servers: list[Server] = [node, redis_with_log(when)]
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
    large()
    restarted()
    larger()
