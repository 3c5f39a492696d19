"""Loads in the protocol of Redis: the usual commands, redis-benchmark, and requests from this process."""

import csv
import shlex
import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, nullcontext
from dataclasses import dataclass
from subprocess import PIPE

from tests.harness.nodes import Node
from tests.harness.resp import Connection

from .loadgen import Pass
from .measure import Meter, in_turns, pinned, scaled
from .servers import Server, Several, resp_port

ROUNDS = 7
SECONDS_MAX = 600
KEYS = scaled(100_000, 1_000)
REQUESTS = scaled(200_000, 20_000)

LIMITER = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('pexpire', KEYS[1], 60000) end return n"
TRANSFER = "redis.call('decrby', KEYS[1], 1) return redis.call('incrby', KEYS[2], 1)"
SET = "set key:__rand_int__ __data__"
GET = "get key:__rand_int__"
MGET = "mget" + 10 * " key:__rand_int__"
MSET = "mset" + 10 * " key:__rand_int__ __data__"
EVAL_TRANSFER = f'eval "{TRANSFER}" 2 account:__rand_int__ account:__rand_int__'
EVAL_LIMITER = f'eval "{LIMITER}" 1 limit:__rand_int__'
WRITES = {
    "SET": SET,
    "INCR": "incr counter:__rand_int__",
    "LPUSH": "lpush list:__rand_int__ __data__",
    "HSET": "hset hash:__rand_int__ field:__rand_int__ __data__",
    "SADD": "sadd set:__rand_int__ member:__rand_int__",
    "ZADD": "zadd scores:__rand_int__ __rand_int__ member:__rand_int__",
}


@dataclass(frozen=True)
class Use:
    """A row in a table of commands."""

    name: str
    command: str
    # For its ratio to the peer's.
    goal: float | None = None
    # It gets this many times fewer requests.
    weight: int = 1
    pipeline: int = 16
    # The range of its random numbers.
    keys: int = KEYS
    # The command that makes its data, and its requests for each of `KEYS`.
    fill: tuple[int, str] = (0, "")

    def run(self, server: Server) -> Pass:
        return bench(server, self.command, self.pipeline, REQUESTS // self.weight, self.keys)

    def race(self, *servers: Server) -> tuple[Pass, ...]:
        return race(servers, self.command, self.pipeline, REQUESTS // self.weight, self.keys)


def connect(server: Server) -> Connection:
    return Connection(resp_port(server), timeout_s=SECONDS_MAX)


def pipe(node: Node, commands: Iterable[bytes]) -> None:
    """Sends encoded commands as fast as the node takes them."""
    with subprocess.Popen(pinned(["redis-cli", "-p", str(node.redis_port), "--pipe"]), stdin=PIPE, stdout=subprocess.DEVNULL) as cli:
        assert cli.stdin
        cli.stdin.writelines(commands)
    assert cli.returncode == 0


def waiting_worker(server: Server) -> closing[Connection]:
    """A client that waits in BLPOP, as the workers of every job queue do."""
    (worker := connect(server)).send(["blpop jobs-that-never-come 0"])
    return closing(worker)


def bench(server: Server, command: str, pipeline: int, requests: int, keys: int = KEYS, conns: int = 50, has_worker: bool = True) -> Pass:
    """One pass of a command. `__data__` is a value of 100 bytes. A server with flags gets no waiting worker."""
    flags = server.flags if isinstance(server, Several) else ()
    sizes = {"-p": resp_port(server), "-c": conns, "-P": pipeline, "-n": requests, "-r": keys}
    words = ["redis-benchmark", "--csv", *flags, *(str(word) for pair in sizes.items() for word in pair)]
    words += shlex.split(command.replace("__data__", "x" * 100))
    with waiting_worker(server) if has_worker and not flags else nullcontext():
        meter = Meter(server)
        said = subprocess.run(pinned(words), capture_output=True, timeout=SECONDS_MAX, check=True, text=True).stdout
        cpu_us = meter.us_each(requests)
    row = next(csv.DictReader(line for line in said.splitlines() if line.startswith('"')))
    return Pass(cpu_us, float(row["rps"]), 1000 * float(row["p99_latency_ms"]))


def set_all(*servers: Server) -> None:
    """Makes nearly all of the usual keys."""
    for server in servers:
        bench(server, SET, 16, 3 * KEYS)


def race(servers: Sequence[Server], command: str, pipeline: int, requests: int, keys: int = KEYS) -> tuple[Pass, ...]:
    """A pass of each server, from the round with the median ratio of their costs. The machine's speed drifts less within one round."""
    rounds = zip(*in_turns(ROUNDS, servers, bench, command, pipeline, requests, keys))
    return sorted(rounds, key=lambda one: one[0].cpu_us / one[-1].cpu_us)[ROUNDS // 2]


def repeat(server: Server, seconds: float, send: Callable[[], int]) -> tuple[int, float]:
    """Calls `send` until the time is over. It returns its number of requests. Returns their sum, and the µs of CPU for each."""
    sent, meter, until = 0, Meter(server), time.monotonic() + seconds
    while not sent or time.monotonic() < until:
        sent += send()
    return sent, meter.us_each(sent)
