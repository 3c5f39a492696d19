"""The row `apps` of scripts/bench.sh: twenty ordinary uses of Redis, at three nodes and at Redis with two replicas.

All servers share one CPU, and sync each write. Redis does not wait for its replicas. Twenty clients know one node, and each waits for its
replies. A figure is the median over the three nodes.
"""

import random
import statistics
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from tests.harness.processes import scope
from tests.harness.resp import encoded

from .bench_crowds import Side, spread_nodes
from .measure import become_load, scaled
from .redis_loads import repeat
from .report import bounded
from .servers import founded, three_redis

CLIENTS = 20
DRAWS = random.Random(1)
TEXT = DRAWS.randbytes(50_000).hex()
UNLOCK = "return(redis.call('get',KEYS[1])==ARGV[1])and(redis.call('del',KEYS[1]))"
below = DRAWS.randrange


@dataclass
class Use:
    """`requests` gets the number of a client. ` | ` stands between its round trips, and `; ` between the commands of one."""

    name: str
    requests: Callable[[int], str]
    data: list[str] = field(default_factory=list)
    writes: bool = True


def names(prefix: str, count: int, of: int) -> str:
    return " ".join(f"{prefix}{below(of)}" for _ in range(count))


def at_random(commands: str, of: int, times: int = 1) -> str:
    """Puts a random number in the place of `@`."""
    return "; ".join(commands.replace("@", str(below(of))) for _ in range(times))


def fill(command: str, count: int) -> list[str]:
    return [command.replace("@", str(number)) for number in range(count)]


def caches() -> Iterator[Use]:
    yield Use("GETEX of 4 kB", lambda _: at_random("getex s@ ex 900", 2000), fill(f"set s@ {TEXT[:4000]} ex 900", 2000))
    sessions = fill("hset h@ " + " ".join(fill(f"@ {TEXT[:200]}", 12)), 2000)
    touch = "hgetall h@ | multi; hset h@ seen {}; expire h@ 900; exec"
    yield Use("a session in a hash", lambda _: at_random(touch.format(below(10**9)), 2000), sessions)
    yield Use("a lock", lambda client: f"set lock{client} me nx px 9000 | eval {UNLOCK} 1 lock{client} me")
    yield Use("WATCH, GET, EXEC", lambda client: f"watch w{client} | get w{client} | multi; set w{client} {below(99)}; exec")
    yield Use("MULTI with 50 SET", lambda _: f"multi; {at_random(f'set p@ {TEXT[:100]} ex 900', 50_000, 50)}; exec")
    users = fill(f"hset u@ a @ b {TEXT[:50]}", 5000)
    yield Use("MULTI with 50 HGETALL", lambda _: f"multi; {at_random('hgetall u@', 5000, 50)}; exec", users, writes=False)
    yield Use("MGET of 100", lambda _: "mget " + names("m", 100, 5000), fill(f"set m@ {TEXT[:500]}", 5000), writes=False)
    yield Use("GET of 100 kB", lambda _: f"get g{below(200)}", fill(f"set g@ {TEXT}", 200), writes=False)
    yield Use("SET of 100 kB", lambda _: f"set g{below(200)} {TEXT}")
    yield Use("UNLINK of 100", lambda _: "unlink " + names("p", 100, 50_000))
    tagged = f"multi; set c@ {TEXT[:1000]} ex 900; sadd tag%d c@; sadd tag%d c@; sadd tag%d c@; exec"
    yield Use("a cache with tags", lambda _: at_random(tagged % (below(10), below(10), below(10)), 10**6))


def collections() -> Iterator[Use]:
    timelines = fill("rpush t@ " + names("1", 200, 10**9), 2000)
    yield Use("20 LPUSH and LTRIM", lambda _: at_random(f"lpush t@ {below(10**9)}; ltrim t@ 0 199", 2000, 20), timelines)
    entry = f"xadd x maxlen ~ 5000 * f {TEXT[:200]} | xreadgroup group g {{}} count 1 block 1000 noack streams x >"
    yield Use("a stream with a group", entry.format, ["xgroup create x g $ mkstream"])
    job = f"lpush q {TEXT[:300]} | blmove q busy{{0}} right left 1 | lrem busy{{0}} 1 {TEXT[:300]}"
    yield Use("a BLMOVE queue", job.format, fill("rpush q" + f" {TEXT[:300]}" * 1000, 20))
    friends = [f"sadd f{number} {names('u', 500, 50_000)}" for number in range(200)]
    yield Use("SINTER of 500 and 500", lambda _: "sinter " + names("f", 2, 200), friends, writes=False)
    sets = fill("sadd all@ " + " ".join(fill("u@", 50_000)), 3) + [f"sadd few{number} {names('u', 20, 100_000)}" for number in range(50)]
    yield Use("SINTER of 20 and 50,000", lambda _: f"sinter few{below(50)} all{below(3)}", sets, writes=False)
    board = ["zadd board " + " ".join(f"{below(10**6)} u{1000 * part + at}" for at in range(1000)) for part in range(100)]
    game = "multi; hincrby of@ games 1; zincrby board {} u@; zrevrank board u@; exec"
    yield Use("a leaderboard and a profile", lambda _: at_random(game.format(below(99)), 100_000), board)
    yield Use("PFADD", lambda _: f"pfadd v{below(7)} {below(10**9)}", fill("pfadd v@ " + " ".join(fill("@", 5000)), 7))
    yield Use("PFCOUNT of seven", lambda _: "pfcount v0 v1 v2 v3 v4 v5 v6", writes=False)
    yield Use("HSETEX", lambda _: f"hsetex d{below(20)} px 1500 fields 1 {below(10**6)} x")


@scope()
def cost(side: Side, server: int, use: Use) -> tuple[float, float]:
    """The CPU and the written bytes of one use, on all servers."""
    clients = [side.connect(server) for _ in range(CLIENTS)]

    def send() -> int:
        for texts in zip(*(use.requests(number).split(" | ") for number in range(CLIENTS)), strict=True):
            trips = [[encoded(*command.split(" ")) for command in text.split("; ")] for text in texts]
            for client, trip in zip(clients, trips, strict=True):
                client.socket.sendall(b"".join(trip))
            for reply in (client.read() for client, trip in zip(clients, trips, strict=True) for _ in trip):
                if reply.is_error or any(part.is_error for part in reply.parts or ()):
                    raise RuntimeError(f"{use.name}: {reply.raw!r:.200}")
        return CLIENTS

    written = side.written_bytes()
    uses, cpu_us = repeat(side, scaled(800, 50) / 1000, send)
    return cpu_us, (side.written_bytes() - written) / uses


def run(row: str, start: Callable[[], Side]) -> None:
    theirs, ours, ratios = Side(three_redis().servers), start(), []
    for control in theirs.controls:
        control.call("config set auto-aof-rewrite-percentage 0")
    become_load()
    for use in (*caches(), *collections()):
        for side in (ours, theirs):
            if any(reply.is_error for reply in side.control.pipeline([command.split(" ") for command in use.data])):
                raise RuntimeError(f"{use.name}: a server refuses the data")
        pairs = [(cost(ours, node, use), cost(theirs, 0, use)) for node in range(3)]
        ratios.append(statistics.median(one[0] / other[0] for one, other in pairs))
        bounded(row, f"{use.name}: CPU over Redis's", ratios[-1], high=2, unit=" ×", digits=1)
        if use.writes:
            written = statistics.median(one[1] / max(other[1], 1) for one, other in pairs)
            bounded(row, f"{use.name}: written bytes over Redis's", written, high=5, unit=" ×", digits=1)
    bounded(row, "CPU over Redis's: the median", statistics.median(ratios), high=1.8, unit=" ×")


def spread() -> None:
    run("apps-spread", lambda: spread_nodes(1024, "--spin-us", "0"))


def unspread() -> None:
    run("apps-unspread", lambda: Side(founded(3, "--spin-us", "0")))
