"""What Redis clients notice when the leader of a cluster's databases fails.

Clients stay connected to the two other nodes. Each counts up a counter and pushes the same numbers into a queue, from which a worker pops
them. Every number must come once and in order, and no connection may end. Another client keeps large collections of all types busy.

In the end a follower misses 100 MB. `ringkv cluster can-stop` must hold the leader back until that follower has caught up.
Then the leader is stopped without asking, to show what that costs.
"""

import argparse
import math
import os
import threading
import time
from collections.abc import Callable

from tests.harness.faults import cause, fragile_sites, is_possible
from tests.harness.nodes import Node, await_whole, cluster, leader_of
from tests.harness.processes import options_with_short, run_test, wait_for, workers
from tests.harness.resp import Answer, NoAnswerError

CLIENTS = 8
# What happens to the leader, the words of harness/faults.py that do and undo it, and the longest gap that is allowed, in seconds.
FAULTS = [("kill -9", "kill", "restart", 2.0), ("SIGSTOP", "stop", "cont", 2.0), ("SIGTERM", "end", "restart", 0.1)]
# These need root and tools that a machine may lack.
HARDER = [("partition", "partition", "heal", 2.0), ("firewall", "wall", "unwall", 2.0)]
HARDER += [("hung disk", "freeze", "thaw", 2.0), ("full disk", "fill", "free", 2.0)]
MEMBERS = 100_000
BEHIND_MB = 100
SHORT_FAULTS = [(what, begin, end, math.inf) for what, begin, end, _ in FAULTS[:2]]
SHORT_MEMBERS = 5_000

Ask = Callable[[list[str]], list[Answer]]


def produce(ask: Ask, name: str, is_over: threading.Event) -> tuple[int, float]:
    """How many numbers were pushed, and the longest time that an answer took."""
    count, longest = 0, 0.0
    while not is_over.is_set():
        count, began = count + 1, time.monotonic()
        counted, _ = ask([f"incr counter:{name}", f"rpush queue:{name} {count}"])
        longest = max(longest, time.monotonic() - began)
        if counted.text != b"%d" % count:
            raise NoAnswerError(f"increment {count} was answered by {counted.raw!r}")
    ask([f"rpush queue:{name} end"])
    return count, longest


def consume(ask: Ask, name: str) -> int:
    """How many numbers came."""
    count = 0
    while (popped := ask([f"blpop queue:{name} 0"])[0].leaves()[-1]) != b"end":
        count += 1
        if popped != b"%d" % count:
            raise NoAnswerError(f"element {count} of a queue is {popped!r}")
    return count


def possible_faults(nodes: list[Node]) -> list[tuple[str, str, str, float]]:
    """The faults that this machine can cause. It names the others."""
    lacking = [fault for fault in HARDER if not is_possible(nodes, fault[2])]
    if lacking:
        print(f"not possible here: {', '.join(fault[0] for fault in lacking)}")
    return FAULTS + [fault for fault in HARDER if fault not in lacking]


def fill_collections(ask: Ask, count: int = MEMBERS) -> None:
    for first in range(0, count, 1000):
        some = range(first, first + 1000)
        pairs, members = " ".join(f"{at} m{at}" for at in some), " ".join(f"m{at}" for at in some)
        ask([f"zadd board {pairs}", f"hset table {pairs}", f"sadd tags {members}", f"rpush log {members}"])
        ask([f"xadd events * n {at}" for at in some])


def use_collections(ask: Ask, is_over: threading.Event) -> float:
    """The longest time that an answer took."""
    count, longest = 0, 0.0
    while not is_over.is_set():
        count, began = count + 1, time.monotonic()
        at = count * 7919 % MEMBERS
        lines = [f"zincrby board 3 m{at}", f"zrevrank board m{at}", f"hset table {at} {count}", f"sismember tags m{at}"]
        answers = ask([*lines, "lmove log log left right", f"xadd events maxlen ~ {MEMBERS} * n {count}"])
        longest = max(longest, time.monotonic() - began)
        if errors := [answer.raw for answer in answers if answer.raw.startswith(b"-")]:
            raise NoAnswerError(f"a large collection answers {errors[0]!r}")
    return longest


def make_lagging(nodes: list[Node]) -> tuple[int, int]:
    """Stops a follower and writes much. Returns the leader and that follower."""
    leader = settled_leader(nodes)
    lagging, ask = leader % len(nodes) + 1, nodes[leader - 1].redis().pipeline
    cause(nodes, "end", lagging)
    for at in range(BEHIND_MB * 20):
        ask([f"set bulk:{at} {os.urandom(25_000).hex()}"])
    return leader, lagging


def try_hasty(nodes: list[Node]) -> None:
    """Stops the leader without asking `can-stop`. The gap is the time that the follower needs to catch up, so it has no bound."""
    leader, lagging = make_lagging(nodes)
    cause(nodes, "restart", lagging)
    began = time.monotonic()
    cause(nodes, "end", leader)
    wait_for("a write works", lambda: nodes[lagging % len(nodes)].redis().ask("set mark 2").text == b"OK", pause_s=0.001)
    print(f"SIGTERM    of node {leader} while node {lagging} is {BEHIND_MB} MB behind: gap {(time.monotonic() - began) * 1000:.0f} ms")
    cause(nodes, "restart", leader)
    await_whole(nodes)


def try_lagging(nodes: list[Node]) -> bool:
    leader, lagging = make_lagging(nodes)
    is_held_back = not nodes[leader - 1].can_stop()
    cause(nodes, "restart", lagging)
    began = time.monotonic()
    await_whole(nodes)
    print(f"node {lagging} was {BEHIND_MB} MB behind; can-stop said yes {time.monotonic() - began:.1f} s after its start")
    return is_held_back and try_fault(nodes, "SIGTERM", "end", "restart", 0.1)


def settled_leader(nodes: list[Node]) -> int:
    """The number of the node that leads, once both others have caught up."""
    nodes[0].redis().pipeline(["set mark 1", "wait 2 0"])
    return leader_of(nodes).number


def try_fault(nodes: list[Node], what: str, begin: str, end: str, bound_s: float) -> bool:
    leader = settled_leader(nodes)
    others = [node for number, node in enumerate(nodes, 1) if number != leader]
    others[0].redis().pipeline([f"del counter:{begin}{at}" for at in range(CLIENTS)])
    with workers(2 * CLIENTS + 1) as (threads, is_over):
        busy = threads.submit(use_collections, others[0].redis().pipeline, is_over)
        producers = [threads.submit(produce, others[at % 2].redis().pipeline, f"{begin}{at}", is_over) for at in range(CLIENTS)]
        consumers = [threads.submit(consume, others[at // 2 % 2].redis().pipeline, f"{begin}{at}") for at in range(CLIENTS)]
        time.sleep(2)
        cause(nodes, begin, leader)
        time.sleep(4)
    cause(nodes, end, leader)
    # A disk that was sick is not handed the leadership for a minute.
    if begin in ("freeze", "fill"):
        cause(nodes, "restart", leader)
    await_whole(nodes)
    try:
        gap = max(busy.result(), *(one.result()[1] for one in producers))
        pushed, popped = sum(one.result()[0] for one in producers), sum(one.result() for one in consumers)
    except OSError as why:
        print(f"{what:<10} of node {leader}: {why}")
        return False
    counts = f"pushed {pushed} · popped {popped}"
    print(f"{what:<10} of node {leader}: longest gap {gap * 1000:4.0f} ms (allowed {bound_s * 1000:.0f}) · {counts}")
    return pushed == popped and gap < bound_s


def main(given: argparse.Namespace) -> int:
    nodes = cluster(fragile_sites(3, has_disks=not given.short), "--memory", "512MiB")
    fill_collections(nodes[0].redis().pipeline, SHORT_MEMBERS if given.short else MEMBERS)
    verdicts = [try_fault(nodes, *fault) for fault in (SHORT_FAULTS if given.short else possible_faults(nodes))]
    if not given.short:
        verdicts.append(try_lagging(nodes))
        try_hasty(nodes)
    print("every gap is within its bound; nothing lost, nothing twice" if all(verdicts) else "a gap is too long, or a client failed")
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    run_test(main, options_with_short(__doc__))
