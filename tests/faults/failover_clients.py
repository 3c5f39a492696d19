"""Whether 1,000 Redis clients of the other nodes go on when the leader of a cluster's databases hands over, or is killed.

Half of the clients count, with pipelines and transactions. The others wait in blocking commands, and their data comes right after the
fault. Half of each kind speak RESP3. The exit code is 1 if any client is disconnected or gets a wrong answer.
"""

import argparse
import threading
import time
from collections import Counter
from itertools import pairwise

from tests.harness.faults import cause
from tests.harness.nodes import Node, cluster
from tests.harness.processes import options_with_short, run_test, workers

from .failover_redis import settled_leader

CLIENTS = 1000
SHORT_CLIENTS = 100
THREADS = 10
# What happens to the leader, and the word of harness/faults.py that does it.
FAULTS = [("SIGTERM", "end"), ("kill -9", "kill")]

# Requests and answers are separated by ";". An answer is given by its strings, and "?" stands for any. "@" is the client's own key.
# Each of these pipelines adds one to it.
PIPELINES = [
    ("multi; incr @; exec", "OK; QUEUED; {new}"),
    ("get @; incr @", "{old}; {new}"),
    ("watch @; get @; multi; incr @; exec", "OK; {old}; OK; QUEUED; {new}"),
    ("incr @; time; wait 1 0; get @", "{new}; ?; ?; {new}"),
    ("rpush @q x; blpop @q 0; eval return(redis.call('incr','@')) 0", "1; @q x; {new}"),
]
GROUP = "xgroup create @ g $ mkstream"
ENTRIES = "xadd @ 5-0 f first; xadd @ 6-0 f second"
# What is done first, the command that waits, what another client sends, and the answer.
WAITS = [
    ("ping", "blpop @ 0", "rpush @ a b", "@ a"),
    ("ping", "brpop @ 600", "rpush @ a b", "@ b"),
    ("ping", "blmove @ @to left right 0", "rpush @ a b", "a"),
    ("ping", "brpoplpush @ @to 0", "rpush @ a b", "b"),
    ("ping", "blmpop 0 1 @ left", "rpush @ a b", "@ a"),
    ("ping", "bzpopmin @ 0", "zadd @ 1 a 2 b", "@ a 1"),
    ("ping", "bzpopmax @ 0", "zadd @ 1 a 2 b", "@ b 2"),
    ("ping", "bzmpop 0 1 @ min", "zadd @ 1 a 2 b", "@ a 1"),
    ("xadd @ 1-0 f old", "xread count 1 block 0 streams @ $", ENTRIES, "@ 5-0 f first"),
    ("ping", "xread count 1 block 0 streams @ +", ENTRIES, "@ 5-0 f first"),
    (GROUP, "xreadgroup group g c count 1 block 0 streams @ >", ENTRIES, "@ 5-0 f first"),
]
# The requests before a waiting command and behind it, each with their answers.
AROUND = [("", "", "", ""), ("exists @n", "0", "", ""), ("incr @n; get @n", "1; 1", "incr @n", "2")]


def parts(text: str) -> list[str]:
    return [part.strip() for part in text.split(";") if part.strip()]


class Client:
    """A connection. After its first fault it does nothing more."""

    def __init__(self, nodes: list[Node], number: int, prefix: str) -> None:
        self.link = nodes[number % len(nodes)].redis()
        self.key = f"{prefix}:{number}"
        self.fault: str | None = None
        self.ask("hello 3" if number // len(nodes) % 2 else "hello 2")

    def send(self, *requests: str) -> None:
        try:
            self.link.send(parts(";".join(requests).replace("@", self.key)))
        except OSError:
            self.fault = self.fault or "disconnected"

    def expect(self, *answers: str, is_watching: bool = False) -> None:
        for last, wanted in pairwise(["", *parts(";".join(answers))]):
            if self.fault:
                return
            try:
                got = b" ".join(self.link.read().leaves()).decode()
                if not got and is_watching and last == "QUEUED":
                    # A failover makes EXEC answer nil after WATCH. The transaction must not have run then.
                    got = b" ".join(self.link.ask(f"incr {self.key}").leaves()).decode()
            except TimeoutError:
                self.fault = "not answered"
            except OSError:
                self.fault = "disconnected"
            else:
                if wanted not in ("?", got.replace(self.key, "@")):
                    self.fault = "answered wrongly"
                    print(f"{self.key}: `{got}` instead of `{wanted}`")

    def ask(self, requests: str) -> None:
        self.send(requests)
        self.expect(*["?"] * len(parts(requests)))


def keep_counting(clients: list[Client], is_over: threading.Event) -> int:
    """All these clients have a pipeline under way at a time. Returns how many pipelines they have sent."""
    count = 0
    for client in clients:
        client.ask("set @ 0")
    while not is_over.is_set() and not all(client.fault for client in clients):
        count += 1
        for at, client in enumerate(clients):
            client.send(PIPELINES[at % len(PIPELINES)][0])
        for at, client in enumerate(clients):
            requests, answers = PIPELINES[at % len(PIPELINES)]
            client.expect(answers.format(old=count - 1, new=count), is_watching=requests.startswith("watch"))
    return count * len(clients)


def try_fault(nodes: list[Node], what: str, word: str, count: int) -> bool:
    leader, prefix = settled_leader(nodes), f"{word}{time.time_ns()}"
    others = [node for number, node in enumerate(nodes, 1) if number != leader]
    clients = [Client(others, number, prefix) for number in range(count)]
    feeder = Client(others, count, prefix)
    counters = clients[: count // 2]
    waiters = [(client, WAITS[at % len(WAITS)], AROUND[at % len(AROUND)]) for at, client in enumerate(clients[count // 2 :])]
    for client, (first, wait, _, _), (before, answers, behind, _) in waiters:
        client.ask(first)
        client.send(before, wait, behind)
        client.expect(answers)
    with workers(THREADS) as (threads, is_over):
        counting = [threads.submit(keep_counting, counters[at::THREADS], is_over) for at in range(THREADS)]
        time.sleep(2)
        cause(nodes, word, leader)
        feeder.ask(";".join(feed.replace("@", client.key) for client, (_, _, feed, _), _ in waiters))
        time.sleep(2)
    for client, (_, _, _, answer), (_, _, _, answers) in waiters:
        client.expect(answer, answers)
    faults = Counter(client.fault for client in [*clients, feeder] if client.fault)
    told = " · ".join(f"{fault} {faults[fault]}" for fault in ("disconnected", "not answered", "answered wrongly"))
    print(f"{what:<10} of node {leader}: of {count} clients {told} · pipelines {sum(one.result() for one in counting)}")
    cause(nodes, "restart", leader)
    return not faults


def main(given: argparse.Namespace) -> int:
    nodes = cluster(3)
    verdicts = [try_fault(nodes, *fault, SHORT_CLIENTS if given.short else CLIENTS) for fault in FAULTS]
    print("every client went on, and counted exactly" if all(verdicts) else "a client was lost or miscounted")
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    run_test(main, options_with_short(__doc__))
