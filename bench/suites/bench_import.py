"""The row `import` of scripts/bench.sh: an RDB file against Redis loading it, and `--follow` under 20,000 writes a second.

    scripts/bench.sh import [SIZE...]      sizes of the files, as in 50M or 10G (100M 1G)

Half of a file's bytes are strings of 1,000 bytes. The rest are strings of 100 bytes, a quarter of them with deadlines, and hashes, lists,
sets and sorted sets of 10 elements. Redis and the node run on one CPU, the importer on another. Redis is left out where the file would
not fit into memory.
"""

import random
import re
import threading
import time
from pathlib import Path

from tests.harness.nodes import Node
from tests.harness.processes import Process, built, folder, scope, workers
from tests.harness.resp import Connection

from .measure import Sampler, pinned, scaled
from .report import bounded, result
from .servers import start_node, start_redis

SIZES = ["100M", "1G"]
SIZE = re.compile(r"(\d+)([MG])")
# Redis makes a file in parts of at most this size, so that any size fits into memory.
PART_BYTES = 500 * 10**6
ROUND_BYTES = 4_200
ROUNDS_AT_ONCE = 2_000
# Each round makes 12 keys. Values are cut from random bytes, so the file is not compressed.
FILL = b"""
local function text(len) local at = math.random(#ARGV[3] - len) return string.sub(ARGV[3], at, at + len - 1) end
math.randomseed(ARGV[1])
for round = tonumber(ARGV[1]), tonumber(ARGV[2]) - 1 do
  for at = 1, 2 do redis.call('SET', 'page:' .. round .. ':' .. at, text(1000)) end
  for at = 1, 6 do redis.call('SET', 'token:' .. round .. ':' .. at, text(100)) end
  for at = 1, 1 + round % 2 do redis.call('EXPIRE', 'token:' .. round .. ':' .. at, 864000) end
  for at = 1, 10 do
    redis.call('HSET', 'user:' .. round, 'field' .. at, text(30))
    redis.call('RPUSH', 'list:' .. round, text(30))
    redis.call('SADD', 'set:' .. round, text(20))
    redis.call('ZADD', 'scores:' .. round, math.random(1000000), text(20))
  end
end
"""
ROUND_KEYS = 12
WRITES_PER_SECOND = 20_000
TICKS_PER_SECOND = 100
FOLLOW_SECONDS = scaled(30, 3)
FOLLOWED_KEYS = 5_000
# How each kind of key is written and read. `#` stands for a number.
FOLLOWED = {
    "string": ("SET @ # EX 3600", "GET @"),
    "count": ("INCR @", "GET @"),
    "hash": ("HINCRBY @ # 1", "HGETALL @"),
    "list": ("RPUSH @ #", "LRANGE @ 0 -1"),
    "scores": ("ZINCRBY @ 1 #", "ZRANGE @ 0 -1 WITHSCORES"),
}


@scope()
def make_file(path: Path, size: int) -> int:
    """Joins the records of files that Redis has saved. Returns the number of keys."""
    rounds, per_part, noise = size // ROUND_BYTES, PART_BYTES // ROUND_BYTES, random.Random(1).randbytes(1 << 20)
    redis = start_redis()
    server, part = Connection(redis.port), Path(redis.data, "dump.rdb")
    with path.open("wb") as whole:
        for first in range(0, rounds, per_part):
            end = min(rounds, first + per_part)
            for at in range(first, end, ROUNDS_AT_ONCE):
                server.call(("EVAL", FILL, "0", str(at), str(min(end, at + ROUNDS_AT_ONCE)), noise))
            server.ask("BGSAVE")
            while b"rdb_bgsave_in_progress:1" in server.ask("INFO persistence").raw:
                time.sleep(0.1)
            server.ask("FLUSHALL ASYNC")
            # The header has 9 bytes, and so have the end mark and the checksum.
            whole.write(part.read_bytes()[9 if first else 0 : -9])
        # A checksum of 0 is not compared, though both readers compute it.
        whole.write(b"\xff" + bytes(8))
    return rounds * ROUND_KEYS


@scope()
def redis_seconds(path: Path) -> float:
    redis = start_redis("--dir", str(path.parent), "--dbfilename", path.name)
    server = Connection(redis.port)
    while server.ask("PING").is_error:
        time.sleep(0.01)
    return time.monotonic() - redis.began


def importer(node: Node, *words: str) -> Process:
    return Process("import", *pinned([built(), "import", *words]), "--port", node.redis_port)


def free_bytes() -> int:
    found = re.search(r"MemAvailable:\s+(\d+)", Path("/proc/meminfo").read_text())
    assert found
    return int(found[1]) * 1024


@scope()
def file_of_size(name: str, size: int) -> float:
    """Returns the seconds of the import for each byte."""
    path = folder() / "dump.rdb"
    keys = make_file(path, size)
    size = path.stat().st_size
    theirs = redis_seconds(path) if 3 * size < free_bytes() else None
    node = start_node()
    begun, process = time.monotonic(), importer(node, str(path))
    memory, code, said = Sampler(process.peak_mib), process.process.wait(), process.said()
    took = time.monotonic() - begun
    if code != 0 or f"copied {keys} keys" not in said:
        raise RuntimeError(f"the import did not copy {keys} keys: {said}")
    bounded("import", f"{name}: {size / 1e6:.0f} MB, {keys} keys; the node's CPU {node.cpu_seconds():.1f} s", took, unit=" s")
    if theirs:
        bounded("import", f"{name}: time over Redis loading it ({theirs:.2f} s)", took / theirs, high=3, unit=" ×")
    bounded("import", f"{name}: memory of the importer", memory.finish(), high=256, unit=" MiB", digits=0)
    node.stop()
    return took / size


def write(source: Connection) -> float:
    """Writes at the rate, with the time in the key `beat` at each tick. Returns the writes a second."""
    draw, begun, per_tick = random.Random(2), time.monotonic(), WRITES_PER_SECOND // TICKS_PER_SECOND
    for tick in range(FOLLOW_SECONDS * TICKS_PER_SECOND):
        time.sleep(max(0.0, begun + tick / TICKS_PER_SECOND - time.monotonic()))
        kinds = draw.choices(list(FOLLOWED), k=per_tick - 1)
        lines = [FOLLOWED[kind][0].replace("@", f"{kind}:{draw.randrange(FOLLOWED_KEYS)}").replace("#", str(tick % 10)) for kind in kinds]
        source.pipeline([*lines, f"SET beat {time.monotonic()}"])
    return FOLLOW_SECONDS * WRITES_PER_SECOND / (time.monotonic() - begun)


def watch_lag(target: Connection, lags: list[float], is_over: threading.Event) -> None:
    """The age of the beat that a client of the node sees."""
    while not is_over.wait(0.02):
        beat = target.ask("GET beat").raw.split()
        if len(beat) > 1:
            lags.append(time.monotonic() - float(beat[1]))


def contents(server: Connection) -> list[object]:
    found: list[object] = [server.ask("DBSIZE").raw]
    for kind, (_, read) in FOLLOWED.items():
        lines = [line.replace("@", f"{kind}:{at}") for at in range(FOLLOWED_KEYS) for line in (read, "PEXPIRETIME @")]
        for answer in server.pipeline(lines):
            words = answer.raw.split()[2::2]
            found.append(sorted(zip(words[::2], words[1::2])) if kind == "hash" and words else answer.raw)
    return found


def follow() -> None:
    redis, node = start_redis("--repl-diskless-sync-delay", "0"), start_node()
    source, target = Connection(redis.port), Connection(node.redis_port)
    lags: list[float] = []
    process = importer(node, "--follow", f"redis://127.0.0.1:{redis.port}")
    process.await_line("(?m)^in sync")
    with workers(1) as (threads, is_over):
        watcher = threads.submit(watch_lag, target, lags, is_over)
        rate = write(source)
    watcher.result()
    stopped = time.monotonic()
    process.stop()
    pause = time.monotonic() - stopped
    bounded("import", "--follow: writes a second at the source", rate, low=0.98 * WRITES_PER_SECOND, digits=0)
    bounded("import", f"--follow: longest lag (median {sorted(lags)[len(lags) // 2]:.3f} s)", max(lags), high=1, unit=" s", digits=3)
    bounded("import", "--follow: from the last write to the importer's end", pause, unit=" s")
    is_equal = contents(source) == contents(target)
    result("import", "--follow: data at the end", "equal", "equal" if is_equal else "different", is_equal)
    node.stop()


def run(sizes: list[str]) -> None:
    by_size = {}
    for name in sizes or SIZES:
        size = int(name[:-1]) * {"M": 10**6, "G": 10**9}[name[-1]]
        size = size if sizes else scaled(size, 10**6)
        by_size[size] = file_of_size(name, size)
    if len(by_size) > 1:
        ratio = by_size[max(by_size)] / by_size[min(by_size)]
        bounded("import", "time for each byte: the largest file over the smallest", ratio, high=1.5, unit=" ×")
    follow()
