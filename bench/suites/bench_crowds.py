"""The row `crowds` of scripts/bench.sh: thousands of clients, and slow ones, at three spread nodes and at one Redis without persistence.

All servers share one CPU, and this program has the other. Each scenario gets new servers and a time limit. Crowds connect to all nodes.
"""

import os
import selectors
import signal
import socket
import statistics
import struct
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial

from tests.harness.nodes import Node
from tests.harness.peers import Peer
from tests.harness.processes import Missing, defer, scope, wait_for
from tests.harness.resp import Connection, Request, encoded

from .measure import SLACK_MIB, Meter, become_load, scaled
from .report import bounded, result
from .servers import Several, founded, keys_at_rest, resp_port, start_redis, version_of

CROWD = scaled(10_000, 30)
QUEUES = ["critical", "high", "default", "low"]
# A scenario ends after this time, with the figures that it has by then.
SCENARIO_S_MAX = 60
SLOW_BYTES_PER_S = 1_000_000
LARGE_BYTES = 3_000_000


class TooSlow(Exception):
    """It is no OSError, which `wait_for` would ignore."""


@dataclass
class Figure:
    """The goal is an upper bound: for the value, or with `is_relative` for its ratio to Redis's."""

    name: str
    value: float
    unit: str
    goal: float | None = None
    is_relative: bool = False


class Side(Several):
    def __init__(self, servers: Sequence[Node | Peer]) -> None:
        super().__init__(servers)
        self.ports = [resp_port(server) for server in servers]
        self.controls = [self.connect(at) for at in range(len(servers))]
        self.control = self.controls[0]

    def connect(self, number: int = 0) -> Connection:
        client = Connection(self.ports[number % len(self.ports)])
        # A reset leaves no port in TIME_WAIT.
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        defer(client.close)
        return client

    def crowd(self, count: int, request: Request) -> list[Connection]:
        clients = [self.connect(number) for number in range(count)]
        for client in clients:
            client.send([request])
        return clients

    def await_blocked(self, count: int) -> None:
        def blocked() -> int:
            return sum(int(client.call("info clients").split(b"blocked_clients:")[1].split()[0]) for client in self.controls)

        wait_for(f"{count} clients are blocked", lambda: blocked() == count, pause_s=0.05)


Scenario = Callable[[Side], Iterator[Figure]]


def check(is_right: bool, why: str) -> None:
    if not is_right:
        raise RuntimeError(why)


def selector_of(clients: list[Connection], event: int) -> selectors.BaseSelector:
    selector = selectors.DefaultSelector()
    defer(selector.close)
    for client in clients:
        selector.register(client.socket, event, client)
    return selector


def transfer(clients: list[Connection], event: int, data: bytes) -> None:
    """All clients at once send these bytes, or must receive them."""
    selector, done = selector_of(clients, event), dict.fromkeys(clients, 0)
    while selector.get_map():
        for key, _ in selector.select():
            client, at = key.data, done[key.data]
            if event == selectors.EVENT_WRITE:
                done[client] += client.socket.send(memoryview(data)[at:])
            else:
                some = client.socket.recv(min(len(data) - at, 1 << 18))
                check(bool(some) and data.startswith(some, at), f"a client got {some[:80]!r}" if some else "a client was disconnected")
                done[client] += len(some)
            if done[client] == len(data):
                selector.unregister(client.socket)


def polite_p99(client: Connection, neighbour: Callable[[int], int] | None = None) -> float:
    """The p99 in seconds of one request at a time. Between two requests, `neighbour` moves up to so many bytes and returns their number."""
    requests: list[Request] = [["set", "page", os.urandom(100_000)], "get page", "set small value", *(f"get key:{at}" for at in range(17))]
    began, moved = time.monotonic(), 0
    times: list[float] = []
    while (now := time.monotonic()) < began + 1:
        client.call(requests[len(times) % len(requests)])
        times.append(time.monotonic() - now)
        if neighbour and (due := int((now - began) * SLOW_BYTES_PER_S) - moved) > 10_000:
            with suppress(BlockingIOError):
                moved += neighbour(due)
    return sorted(times)[len(times) * 99 // 100]


@scope()
def p99_beside(side: Side, pace: str, role: str) -> float:
    other = side.connect()

    def move(count: int) -> int:
        moved = other.socket.send(bytes(count)) if role == "sender" else len(other.socket.recv(count))
        check(moved > 0, f"the slow {role} was disconnected")
        return moved

    if role == "reader":
        other.send([f"get blob:{at % 10}" for at in range(scaled(200, 20))])
    elif role == "sender":
        other.socket.sendall(encoded("set", "upload", bytes(12_000_000))[:1_000_000])
    else:
        other.call("subscribe news")
        for _ in range(70):
            side.control.call(["publish", "news", bytes(100_000)])
    other.socket.setblocking(False)
    time.sleep(0.5)
    return polite_p99(side.control, move if pace == "slow" else None)


def neighbours(side: Side) -> Iterator[Figure]:
    for at in range(10):
        side.control.call(["set", f"blob:{at}", os.urandom(1_000_000)])
    alone = statistics.median(polite_p99(side.control) for _ in range(3))
    yield Figure("a polite client's p99, alone", 1e6 * alone, " µs")
    for role in ("sender", "subscriber", "reader"):
        for pace in ("slow", "frozen"):
            yield Figure(f"p99 beside a {pace} {role}, over alone", p99_beside(side, pace, role) / alone, " ×", 2)


def workers(side: Side) -> Iterator[Figure]:
    pop, jobs, costs = ["brpop", *QUEUES, "0"], scaled(1000, 20), []
    for count in (CROWD // 10, CROWD):
        side.await_blocked(0)
        with scope():
            meter, clients = Meter(side), side.crowd(count, pop)
            side.await_blocked(count)
            if count == CROWD:
                yield Figure(f"{count:,} workers connect and block: CPU", 1e3 * meter.seconds(), " ms", 3, is_relative=True)
            selector, meter = selector_of(clients, selectors.EVENT_READ), Meter(side)
            for job in range(jobs):
                side.control.call(f"lpush {QUEUES[job % len(QUEUES)]} {job}")
                worker = selector.select()[0][0].data
                check(worker.read().leaves()[1:] == [b"%d" % job], f"no worker got job {job}")
                worker.send([pop])
            costs.append(meter.seconds() / jobs)
            yield Figure(f"CPU a job with {count:,} blocked workers", 1e6 * costs[-1], " µs")
    yield Figure(f"CPU a job with {CROWD:,} workers, over {CROWD // 10:,}", costs[1] / costs[0], " ×", 1.5)


def subscribers(side: Side) -> Iterator[Figure]:
    clients, costs = side.crowd(CROWD, "subscribe news"), []
    transfer(clients, selectors.EVENT_READ, b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n")
    for _ in range(7):
        message, meter = os.urandom(100), Meter(side)
        side.control.call(["publish", "news", message])
        transfer(clients, selectors.EVENT_READ, encoded("message", "news", message))
        costs.append(meter.seconds())
    yield Figure(f"a message to {CROWD:,} subscribers: CPU", 1e3 * statistics.median(costs), " ms", 1, is_relative=True)


def channels(side: Side) -> Iterator[Figure]:
    gateway, many, costs = side.connect(1), 100 * scaled(1000, 2), []
    for first, end in ((0, 100), (100, many)):
        for at in range(first, end, 1000):
            names = [f"user:{number}" for number in range(at, min(at + 1000, end))]
            gateway.send([["subscribe", *names]])
            check(not any(gateway.read().is_error for _ in names), "SUBSCRIBE failed")
        meter = Meter(side)
        for at in range(scaled(2000, 100)):
            check(side.control.ask(f"pubsub numsub user:{at % 100}").leaves()[1:] == [b"1"], "PUBSUB NUMSUB is wrong")
        costs.append(meter.seconds())
    yield Figure(f"PUBSUB NUMSUB among {many:,} channels, over 100: CPU", costs[1] / costs[0], " ×", 2)


def large_values(side: Side) -> Iterator[Figure]:
    """All these clients use one node, so its memory is what counts."""
    value, clients = os.urandom(LARGE_BYTES), [side.connect() for _ in range(scaled(250, 3))]
    transfer(clients, selectors.EVENT_WRITE, b"xread block 0 streams log 0\r\n")
    side.await_blocked(len(clients))
    began = time.monotonic()
    side.control.send([["xadd", "log", "1-1", "field", value]])
    transfer(clients, selectors.EVENT_READ, b"*1\r\n*2\r\n$3\r\nlog\r\n*1\r\n*2\r\n$3\r\n1-1\r\n" + encoded("field", value))
    yield Figure(f"{len(clients)} clients in XREAD get an entry of 3 MB", time.monotonic() - began, " s")
    began, writers = time.monotonic(), clients[: scaled(150, 3)]
    transfer(writers, selectors.EVENT_WRITE, encoded("set", "result", value))
    transfer(writers, selectors.EVENT_READ, b"+OK\r\n")
    yield Figure(f"{len(writers)} clients store 3 MB at once", time.monotonic() - began, " s")


def figures_of(row: str, scenario: Scenario, start: Callable[[], Side], peak_mib_max: int | None = None) -> dict[str, Figure]:
    """Runs a scenario on new servers. A failure becomes a line of the table."""

    def give_up(*_: object) -> None:
        raise TooSlow(f"not done after {SCENARIO_S_MAX} s")

    name, figures, side = scenario.__name__.replace("_", " "), {}, None
    signal.signal(signal.SIGALRM, give_up)
    with scope():
        try:
            signal.alarm(SCENARIO_S_MAX)
            side = start()
            become_load()
            for figure in scenario(side):
                figures[figure.name] = figure
        except (TooSlow, OSError, RuntimeError) as error:
            result(row, f"{name}: the scenario failed", "", str(error), False)
        finally:
            signal.alarm(0)
        if side:
            peak = Figure(f"{name}: peak resident memory", max(server.peak_mib() for server in side.servers), " MiB", peak_mib_max)
            figures[peak.name] = peak
    return figures


@cache
def figures_of_redis(scenario: Scenario) -> dict[str, Figure]:
    return figures_of("crowds-redis", scenario, lambda: Side([start_redis("--maxclients", CROWD + 100, "--tcp-backlog", 4096)]))


def spread_nodes(memory_mib: int, *flags: str) -> Side:
    nodes = founded(3, "--memory", f"{memory_mib}MiB", *flags)
    wait_for("the database is spread", lambda: nodes[0].tool("database", "spread", 0))
    side = Side(nodes)
    keys_at_rest(side.control, len(nodes))
    wait_for("each node leads a partition", lambda: all(node.metrics().sum("partitions_leading") for node in nodes))
    return side


def run(row: str, memory_mib: int) -> None:
    try:
        redis = version_of("redis-server")
    except Missing as why:
        redis = ""
        result(row, "Redis is not compared", "", str(why), None)
    for scenario in (neighbours, workers, subscribers, channels, large_values):
        of_redis = figures_of_redis(scenario) if redis else {}
        for name, ours in figures_of(row, scenario, partial(spread_nodes, memory_mib), memory_mib + SLACK_MIB).items():
            theirs = of_redis.get(name)
            beside = f" ({redis}: {theirs.value:.2f})" if theirs else ""
            bounded(row, name + beside, ours.value, high=None if ours.is_relative else ours.goal, unit=ours.unit)
            if theirs and ours.is_relative:
                bounded(row, f"{name} over Redis's", ours.value / theirs.value, high=ours.goal, unit=" ×")
