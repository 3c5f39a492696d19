"""The row `import` of scripts/bench.sh: an RDB file against Redis loading it, and `--follow` under 20,000 writes a second.

    scripts/bench.sh import [SIZE...]      sizes of the files, as in 50M or 10G (100M 1G)

Half of a file's bytes are strings of 1,000 bytes. The rest are strings of 100 bytes, a quarter of them with deadlines, and hashes, lists,
sets and sorted sets of 10 elements. Redis and the node run on one CPU, the importer on another. Redis is left out where the file would
not fit into memory.
"""

from __future__ import annotations

import random
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from bench_growing import peak_mib
from measure import RELEASE, WORK, Node, Sampler, bounded, pinned, result, scaled
from redis_diff import Answer, Server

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


class Redis(Protocol):
    port: int
    data: str

    def stop(self) -> None: ...


# Starts a redis-server with these further flags.
Start = Callable[..., Redis]


def connect(port: int) -> Server:
    return Server("the server", f"127.0.0.1:{port}", 2)


def ask(server: Server, line: str) -> Answer:
    return server.ask([tuple(line.encode().split())])[0]


def make_file(start: Start, path: Path, size: int) -> int:
    """Joins the records of files that Redis has saved. Returns the number of keys."""
    rounds, per_part, noise = size // ROUND_BYTES, PART_BYTES // ROUND_BYTES, random.Random(1).randbytes(1 << 20)
    redis = start()
    server, part = connect(redis.port), Path(redis.data, "dump.rdb")
    with path.open("wb") as whole:
        for first in range(0, rounds, per_part):
            end = min(rounds, first + per_part)
            for at in range(first, end, ROUNDS_AT_ONCE):
                answer = server.ask([(b"EVAL", FILL, b"0", b"%d" % at, b"%d" % min(end, at + ROUNDS_AT_ONCE), noise)])[0]
                assert not answer.is_error, answer.raw
            ask(server, "BGSAVE")
            while b"rdb_bgsave_in_progress:1" in ask(server, "INFO persistence").raw:
                time.sleep(0.1)
            ask(server, "FLUSHALL ASYNC")
            # The header has 9 bytes, and so have the end mark and the checksum.
            whole.write(part.read_bytes()[9 if first else 0 : -9])
        # A checksum of 0 is not compared, though both readers compute it.
        whole.write(b"\xff" + bytes(8))
    redis.stop()
    return rounds * ROUND_KEYS


def redis_seconds(start: Start, path: Path) -> float:
    begun = time.monotonic()
    redis = start("--dir", str(path.parent), "--dbfilename", path.name)
    server = connect(redis.port)
    while ask(server, "PING").is_error:
        time.sleep(0.01)
    took = time.monotonic() - begun
    redis.stop()
    return took


def importer(node: Node, *words: str) -> subprocess.Popen[str]:
    command = [f"{RELEASE}/ringkv", "import", *words, "--port", str(node.redis_port)]
    return subprocess.Popen(pinned(command), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)


def free_bytes() -> int:
    found = re.search(r"MemAvailable:\s+(\d+)", Path("/proc/meminfo").read_text())
    assert found
    return int(found[1]) * 1024


def file_of_size(start: Start, name: str, size: int) -> float:
    """Returns the seconds of the import for each byte."""
    folder = Path(WORK, "bench-import-file").resolve()
    folder.mkdir(exist_ok=True)
    path = folder / "dump.rdb"
    keys = make_file(start, path, size)
    size = path.stat().st_size
    theirs = redis_seconds(start, path) if 3 * size < free_bytes() else None
    node = Node("bench-import", "--redis-port", "0", fresh=True)
    begun, process = time.monotonic(), importer(node, str(path))
    memory = Sampler(lambda: peak_mib(process.pid) if process.poll() is None else 0)
    said = process.communicate()[0]
    took = time.monotonic() - begun
    if process.returncode != 0 or f"copied {keys} keys" not in said:
        raise RuntimeError(f"the import did not copy {keys} keys: {said}")
    bounded("import", f"{name}: {size / 1e6:.0f} MB, {keys} keys; the node's CPU {node.cpu_seconds():.1f} s", took, unit=" s")
    if theirs:
        bounded("import", f"{name}: time over Redis loading it ({theirs:.2f} s)", took / theirs, high=3, unit=" ×")
    bounded("import", f"{name}: memory of the importer", memory.finish(), high=256, unit=" MiB", digits=0)
    node.stop()
    shutil.rmtree(folder)
    return took / size


def write(source: Server) -> float:
    """Writes at the rate, with the time in the key `beat` at each tick. Returns the writes a second."""
    draw, begun, per_tick = random.Random(2), time.monotonic(), WRITES_PER_SECOND // TICKS_PER_SECOND
    for tick in range(FOLLOW_SECONDS * TICKS_PER_SECOND):
        time.sleep(max(0.0, begun + tick / TICKS_PER_SECOND - time.monotonic()))
        kinds = draw.choices(list(FOLLOWED), k=per_tick - 1)
        lines = [FOLLOWED[kind][0].replace("@", f"{kind}:{draw.randrange(FOLLOWED_KEYS)}").replace("#", str(tick % 10)) for kind in kinds]
        source.ask([tuple(line.encode().split()) for line in [*lines, f"SET beat {time.monotonic()}"]])
    return FOLLOW_SECONDS * WRITES_PER_SECOND / (time.monotonic() - begun)


def watch_lag(target: Server, lags: list[float], is_over: threading.Event) -> None:
    """The age of the beat that a client of the node sees."""
    while not is_over.wait(0.02):
        beat = ask(target, "GET beat").raw.split()
        if len(beat) > 1:
            lags.append(time.monotonic() - float(beat[1]))


def contents(server: Server) -> list[object]:
    found: list[object] = [ask(server, "DBSIZE").raw]
    for kind, (_, read) in FOLLOWED.items():
        lines = [line.replace("@", f"{kind}:{at}") for at in range(FOLLOWED_KEYS) for line in (read, "PEXPIRETIME @")]
        for answer in server.ask([tuple(line.encode().split()) for line in lines]):
            words = answer.raw.split()[2::2]
            found.append(sorted(zip(words[::2], words[1::2])) if kind == "hash" and words else answer.raw)
    return found


def follow(start: Start) -> None:
    redis, node = start("--repl-diskless-sync-delay", "0"), Node("bench-import", "--redis-port", "0", fresh=True)
    source, target, is_over = connect(redis.port), connect(node.redis_port), threading.Event()
    lags: list[float] = []
    with importer(node, "--follow", f"redis://127.0.0.1:{redis.port}") as process:
        try:
            assert process.stdout
            if not any(line.startswith("in sync") for line in process.stdout):
                raise RuntimeError("the import ended before it was in sync")
            watcher = threading.Thread(target=watch_lag, args=(target, lags, is_over), daemon=True)
            watcher.start()
            rate = write(source)
            is_over.set()
            watcher.join()
        finally:
            stopped = time.monotonic()
            process.terminate()
        process.communicate()
    pause = time.monotonic() - stopped
    bounded("import", "--follow: writes a second at the source", rate, low=0.98 * WRITES_PER_SECOND, digits=0)
    bounded("import", f"--follow: longest lag (median {sorted(lags)[len(lags) // 2]:.3f} s)", max(lags), high=1, unit=" s", digits=3)
    bounded("import", "--follow: from the last write to the importer's end", pause, unit=" s")
    is_equal = process.returncode == 0 and contents(source) == contents(target)
    result("import", "--follow: data at the end", "equal", "equal" if is_equal else "different", is_equal)
    node.stop()
    redis.stop()


def run(start: Start, sizes: list[str]) -> None:
    by_size = {}
    for name in sizes or SIZES:
        size = int(name[:-1]) * {"M": 10**6, "G": 10**9}[name[-1]]
        size = size if sizes else scaled(size, 10**6)
        by_size[size] = file_of_size(start, name, size)
    if len(by_size) > 1:
        ratio = by_size[max(by_size)] / by_size[min(by_size)]
        bounded("import", "time for each byte: the largest file over the smallest", ratio, high=1.5, unit=" ×")
    follow(start)
