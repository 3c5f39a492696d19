"""The row `commands` of scripts/bench.sh: every data command at three sizes, beside Redis 8. bench_commands.txt has the uses.

Both servers write their log in the background. One connection sends four uses at a time. RINGKV_COMMANDS may name some commands.
"""

import json
import os
import statistics
import subprocess
from itertools import count, islice
from pathlib import Path

from tests.harness.resp import encoded

from .measure import SCALE
from .redis_loads import connect, repeat
from .report import bounded, result
from .servers import Server, redis_with_log, resp_port, start_lazy_node

# Elements of a collection. A string has 20 bytes for each.
SIZES = (10, 5_000, 50_000)
SECONDS = max(0.01, 0.1 * SCALE)
RATIO_MAX = 2
PASSES_MAX = 5
# By how much ten times the size may raise the cost.
GROWTH_MAX = {"1": 3, "n": 30}
GROUPS = {"string", "list", "set", "hash", "sorted-set", "stream", "bitmap", "geo", "hyperloglog", "generic"}
# These need another server, a payload or fresh state for each call, or they are for debugging.
UNMEASURED = {"migrate", "restore", "wait", "waitaof", "pfdebug", "pfselftest", "xnack", "xidmprecord"}


def each(words: str) -> str:
    return f"for i = 1, n do redis.call({words}) end"


FILLS = {
    "string": "redis.call('set', k, string.rep('x', 20 * n))",
    "bits": "redis.call('setbit', k, 160 * n, 1)",
    "list": each("'rpush', k, 'm' .. i"),
    "set": each("'sadd', k, 'm' .. i"),
    "set2": each("'sadd', k, 'm' .. 3 * i"),
    "hash": each("'hset', k, 'm' .. i, i"),
    "zset": each("'zadd', k, i, 'm' .. i"),
    "zset2": each("'zadd', k, i, 'm' .. 3 * i"),
    "lex": each("'zadd', k, 0, 'm' .. i"),
    "geo": each("'geoadd', k, 13 + i * 0.618034 % 1, 52 + i * 0.414214 % 1, 'm' .. i"),
    "hll": each("'pfadd', k, i"),
    "stream": each("'xadd', k, i, 'f', i")
    + " redis.call('xgroup', 'create', k, 'g', 0) redis.call('xreadgroup', 'group', 'g', 'c', 'streams', k, '>')",
    "keys": each("'set', 'key:' .. i, i"),
}


class Side:
    """A server with keys of one size. Each use gets copies of them."""

    def __init__(self, server: Server, size: int) -> None:
        self.server, self.size, self.link = server, size, connect(server)
        self.link.bulk(encoded("flushall"))
        for key, fill in FILLS.items():
            self.link.bulk(encoded("eval", f"local k, n = KEYS[1], {size} {fill}", "1", f"{key}:model"))

    def cost(self, use: str) -> float:
        """µs of CPU. The first pass warms the caches."""
        commands, numbers = [part.split() for part in use.replace("MID", str(self.size // 2)).split(";")], map(str, count())
        keys = sorted({word for words in commands for word in words[1:]} & FILLS.keys())
        self.link.bulk(encoded("del", "new", "new2") + b"".join(encoded("copy", f"{key}:model", key, "replace") for key in keys))

        def send() -> int:
            four = islice(numbers, 4)
            self.link.bulk(b"".join(encoded(*(word.replace("SEQ", at) for word in words)) for at in four for words in commands))
            return 4

        repeat(self.server, SECONDS / 2, send)
        return repeat(self.server, SECONDS, send)[1]


def compared(one: Side, peer: Side, use: str) -> tuple[float, float]:
    """The cost of a use, and its ratio to the peer's. Background work can spoil a pass, so a high ratio is the median of several."""
    passes = [(one.cost(use), peer.cost(use))]
    if passes[0][0] > RATIO_MAX * passes[0][1]:
        passes += [(one.cost(use), peer.cost(use)) for _ in range(PASSES_MAX - 1)]
    return statistics.median(ours for ours, _ in passes), statistics.median(ours / theirs for ours, theirs in passes)


def data_commands(server: Server) -> set[str]:
    said = subprocess.run(["redis-cli", "-p", str(resp_port(server)), "--json", "command", "docs"], capture_output=True, check=True).stdout
    return {name for name, docs in json.loads(said).items() if docs.get("group") in GROUPS}


def commands() -> None:
    servers: list[Server] = [start_lazy_node("2GiB", "--spin-us", "0"), redis_with_log("everysec")]
    lines = Path(__file__).with_suffix(".txt").read_text(encoding="ascii").splitlines()
    uses = {line.split()[1]: line for line in lines if not line.startswith("#")}
    names = set.intersection(*map(data_commands, servers)) - UNMEASURED
    result("commands", "data commands without a use", "none", " ".join(sorted(names - uses.keys())) or "none", names <= uses.keys())
    wanted = os.environ.get("RINGKV_COMMANDS", "").split() or [name for name in uses if name in names]
    ours, ratios = ({name: list[float]() for name in wanted} for _ in range(2))
    for size in SIZES:
        one, peer = (Side(server, size) for server in servers)
        for name in wanted:
            cost, ratio = compared(one, peer, uses[name][2:])
            ours[name].append(cost)
            ratios[name].append(ratio)
    for name in sorted(wanted, key=lambda name: -max(ratios[name])):
        shown = ", ".join(f"{ratio:.1f}" for ratio in ratios[name])
        bounded("commands", f"{name}: CPU over Redis's ({shown}; {ours[name][-1]:.0f} µs)", max(ratios[name]), high=RATIO_MAX, unit=" ×")
    for name in wanted:
        if (growth := ours[name][2] / ours[name][1]) > (most := GROWTH_MAX[uses[name][0]]):
            bounded("commands", f"{name}: its cost at ten times the size", growth, high=most, unit=" ×")
