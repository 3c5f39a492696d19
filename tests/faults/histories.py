"""Histories of three real nodes under random faults.

Clients of both protocols, at every node, share registers, counters and queues, in the databases and in a strict namespace. Meanwhile nodes
are killed, stopped for longer than a lease and cut off from their peers, and their wall clocks are stepped. `history_check.py` judges
every answer.
"""

import argparse
import itertools
import random
import socket
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Any

from tests import ringkv_client as native
from tests.harness.faults import cause, fragile_sites, is_possible
from tests.harness.nodes import Node, cluster
from tests.harness.processes import options_with_short, run_test, workers
from tests.harness.resp import Connection

from . import history_check
from .failover_redis import settled_leader
from .history_check import NEVER, Event

# Of each kind, in each store. With these, every node leads some keys of the strict namespace.
KEYS = 6
# Longer than a node is stopped: what it answers when it goes on is the test of its lease.
PATIENCE_S = 6
FAULT_S = 3
REST_S = 3
SHORT = ["kill -9", "SIGSTOP", "cut off from its peers", "clock +3600 s"]
# Registers never expire within a run, unless a clock that is an hour ahead is believed.
TTL_MS = 1_800_000
NAMESPACE_ID = 2
NATIVE_UNKNOWN = 10
REDIS_REFUSALS = (b"-MOVED", b"-TRYAGAIN", b"-CLUSTERDOWN", b"-ERR this node's clock is")

Words = tuple[object, ...]
Values = list[int]


class RefusedError(Exception):
    """The node says that nothing has happened."""


class Link:
    """A connection that is made again when it has broken. `ask` raises OSError where the outcome is unknown."""

    def __init__(self, node: Node, is_strict: bool) -> None:
        self.node, self.is_strict = node, is_strict
        self.socket: socket.socket | None = None

    def open(self) -> None:
        raise NotImplementedError

    def exchange(self, words: Words) -> Values:
        raise NotImplementedError

    def close(self) -> None:
        if self.socket:
            self.socket.close()
        self.socket = None

    def ask(self, *words: object) -> Values:
        """The numbers in the answer."""
        try:
            if not self.socket:
                self.open()
        except (OSError, native.Error) as why:
            raise RefusedError from why
        try:
            return self.exchange(words)
        except OSError as why:
            self.close()
            raise OSError from why


class RedisLink(Link):
    """It does not follow MOVED: a node that has lost its lead is asked on and on."""

    def open(self) -> None:
        self.link = Connection(self.node.slots_port if self.is_strict else self.node.redis_port, self.node.host, PATIENCE_S)
        self.socket = self.link.socket

    def exchange(self, words: Words) -> Values:
        answer = self.link.ask(" ".join(map(str, words)))
        if answer.raw.startswith(REDIS_REFUSALS):
            raise RefusedError
        if answer.raw.startswith(b"-UNKNOWN"):
            raise OSError
        assert not answer.is_error, f"{words}: {answer.raw!r}"
        return [int(leaf) for leaf in answer.leaves() if leaf != b"OK"]


class NativeLink(Link):
    def open(self) -> None:
        self.client = native.Client(self.node.host, self.node.port, namespace=NAMESPACE_ID if self.is_strict else 1)
        self.client.socket.settimeout(PATIENCE_S)
        self.socket = self.client.socket

    def exchange(self, words: Words) -> Values:
        try:
            answer = self.request(words)
        except native.Error as error:
            raise OSError if error.code == NATIVE_UNKNOWN else RefusedError from error
        return [int(leaf) for leaf in (answer if isinstance(answer, list) else [answer]) if leaf not in (None, b"OK")]

    def request(self, words: Words) -> Any:
        if not self.is_strict:
            return self.client.redis(*words)
        key = str(words[1]).encode()
        if words[0] == "get":
            return (self.client.get(key) or [None])[0]
        if words[0] == "set":
            self.client.put(key, str(words[2]).encode(), TTL_MS)
            return None
        return self.client.types(*words)


class Store:
    """The databases or the strict namespace, and all that clients have seen of it."""

    def __init__(self, is_strict: bool) -> None:
        self.is_strict = is_strict
        self.name = "strict namespace" if is_strict else "databases"
        self.seen: defaultdict[tuple[str, int], list[Event]] = defaultdict(list)
        self.numbers = itertools.count(1)
        self.outcomes: list[tuple[type[Link], str]] = []

    def request(self, link: Link, kind: str, key: int) -> bool:
        """Sends one request and records it. True if it was answered."""
        number = next(self.numbers)
        words: Words = {
            "write": ("set", f"register{key}", number, "px", TTL_MS),
            "read": ("get", f"register{key}"),
            "count": ("incr", f"counter{key}"),
            "look": ("get", f"counter{key}"),
            "push": ("rpush", f"{{queue{key}}}", number),
            "move": ("lmove", f"{{queue{key}}}", f"{{queue{key}}}done", "left", "right"),
        }[kind]
        values: Values = []
        began = time.monotonic()
        try:
            values, ended, outcome = link.ask(*words), time.monotonic(), "answered"
        except RefusedError:
            ended, outcome = NEVER, "refused"
        except OSError:
            ended, outcome = NEVER, "unknown"
        self.outcomes.append((type(link), outcome))
        if outcome == "answered" or (outcome == "unknown" and words[0] != "get"):
            self.seen[kind, key].append(Event(began, ended, number if kind in ("write", "push") else sum(values)))
        return outcome == "answered"

    def work(self, link: Link, kinds: list[str], seed: int, is_over: threading.Event) -> None:
        draw = random.Random(seed)
        while not is_over.wait(0.005):
            self.request(link, draw.choice(kinds), draw.randrange(KEYS))
        link.close()

    def judge(self, node: Node) -> list[str]:
        """Reads everything a last time, and says what is wrong."""
        link, wrong = NativeLink(node, self.is_strict), []
        for key in range(KEYS):
            if not (self.request(link, "read", key) and self.request(link, "look", key)):
                return [f"key {key} does not answer after the faults"]
            done, left = (link.ask("lrange", f"{{queue{key}}}{end}", 0, -1) for end in ("done", ""))
            wrong += [f"register{key}: {why}" for why in history_check.register(self.seen["write", key], self.seen["read", key])]
            wrong += [f"counter{key}: {why}" for why in history_check.counter(self.seen["count", key], self.seen["look", key])]
            wrong += [f"queue{key}: {why}" for why in history_check.queue(self.seen["push", key], self.seen["move", key], done, left)]
        return wrong

    def report(self, node: Node) -> bool:
        wrong, counts = self.judge(node), Counter(self.outcomes)
        for link, protocol in ((RedisLink, "Redis"), (NativeLink, "native")):
            told = " · ".join(f"{outcome} {counts[link, outcome]}" for outcome in ("answered", "refused", "unknown"))
            print(f"{self.name}, {protocol}: {told}")
            wrong += [f"no {protocol} client was answered"] * (counts[link, "answered"] == 0)
        print("\n".join([f"{self.name}: {len(wrong)} wrong", *wrong[:10]]))
        return not wrong


# The words of harness/faults.py that begin a fault of a node, and those that end it.
Fault = Callable[[int], tuple[list[str], list[str]]]


def paths(word: str, node: int) -> list[str]:
    return [f"{word} {one} {other}" for one, other in itertools.permutations((1, 2, 3), 2) if node in (one, other)]


def step(seconds: str) -> Fault:
    return lambda node: ([f"clock {node} {seconds}"], [f"clock {node} +0"])


def faults(nodes: list[Node]) -> dict[str, Fault]:
    """Those that are possible here."""
    possible: dict[str, Fault] = {
        "kill -9": lambda node: ([f"kill {node}"], [f"restart {node}"]),
        "SIGSTOP": lambda node: ([f"stop {node}"], [f"cont {node}"]),
        "SIGTERM": lambda node: ([f"end {node}"], [f"restart {node}"]),
    }
    if is_possible(nodes, "heal"):
        possible["cut off from its peers"] = lambda node: (paths("partition", node), paths("heal", node))
        possible["one path lost"] = lambda node: (paths("partition", node)[:1], paths("heal", node)[:1])
    else:
        print("no network namespaces here: no node is cut off")
    if is_possible(nodes, "clock", "+0"):
        possible |= {f"clock {seconds} s": step(seconds) for seconds in ("+0.3", "-30", "+3600")}
    else:
        print("no libfaketime here: no clock is stepped")
    return possible


def disturb(nodes: list[Node], draw: random.Random, rounds: int, is_short: bool) -> None:
    """Each fault once a round, mostly at the leader of the databases."""
    possible = [(name, fault) for name, fault in faults(nodes).items() if not is_short or name in SHORT]
    for name, fault in (one for _ in range(rounds) for one in draw.sample(possible, len(possible))):
        node = settled_leader(nodes) if draw.randrange(4) else draw.randint(1, len(nodes))
        print(f"node {node}: {name}", flush=True)
        for lines, seconds in zip(fault(node), (FAULT_S, REST_S)):
            for line in lines:
                cause(nodes, *line.split())
            time.sleep(seconds)


def is_right_under(disturbance: Callable[[], None], nodes: list[Node], draw: random.Random) -> bool:
    """Lets the clients work through a disturbance, and judges what they have seen."""
    nodes[0].tool("namespace", "create", "accounts", "--strict")
    stores = [Store(False), Store(True)]
    # Readers of their own go on asking a leader whose writers wait for a majority.
    clients = list(itertools.product(stores, (RedisLink, NativeLink), nodes, (["write", "count", "push", "move"], ["read", "look"])))
    with workers(len(clients)) as (threads, is_over):
        working = [
            threads.submit(store.work, link(node, store.is_strict), kinds, draw.getrandbits(32), is_over)
            for store, link, node, kinds in clients
        ]
        disturbance()
    for client in working:
        client.result()
    verdicts = [store.report(nodes[0]) for store in stores]
    print("every history is linearizable; nothing lost, nothing twice" if all(verdicts) else "a history is wrong")
    return all(verdicts)


def main(given: argparse.Namespace) -> int:
    nodes, draw = cluster(fragile_sites(3, has_clocks=True), "--redis-cluster-port", 0), random.Random(given.seed)
    time.sleep(3)
    return 0 if is_right_under(lambda: disturb(nodes, draw, 1 if given.short else given.rounds, given.short), nodes, draw) else 1


if __name__ == "__main__":
    parser = options_with_short(__doc__)
    parser.add_argument("--seed", type=int, default=1, help="picks the order of the faults, and their nodes (%(default)s)")
    parser.add_argument("--rounds", type=int, default=2, help="how often each fault happens (%(default)s)")
    run_test(main, parser)
