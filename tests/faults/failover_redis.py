"""What Redis clients notice when the leader of a cluster's databases fails: `scripts/failover.sh --strict` calls this.

Clients stay connected to the two other nodes. Each counts up a counter and pushes the same numbers into a queue, from which a worker pops
them. Every number must come once and in order, and no connection may end. Another client keeps large collections of all types busy.

In the end a follower misses 100 MB. `ringkv cluster can-stop` must hold the leader back until that follower has caught up.
Then the leader is stopped without asking, to show what that costs.
"""

from __future__ import annotations

import contextlib
import os
import re
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from redis_diff import Answer, NoAnswerError, read_answer

CLIENTS = 8
REDIS_PORT_ABOVE = 79
PATIENCE_S = 30
# What happens to the leader, the words of cluster.sh that do and undo it, and the longest gap that is allowed, in seconds.
FAULTS = [("kill -9", "kill", "restart", 2.0), ("SIGSTOP", "stop", "cont", 2.0), ("SIGTERM", "end", "restart", 0.1)]
# These need root and tools that a machine may lack.
HARDER = [("partition", "partition", "heal", 2.0), ("firewall", "wall", "unwall", 2.0)]
HARDER += [("hung disk", "freeze", "thaw", 2.0), ("full disk", "fill", "free", 2.0)]
MEMBERS = 100_000
BEHIND_MB = 100

Address = tuple[str, int]
Ask = Callable[[list[str]], list[Answer]]


def connect(node: Address) -> Ask:
    link = socket.create_connection((node[0], node[1] + REDIS_PORT_ABOVE), PATIENCE_S)
    reader = link.makefile("rb")

    def ask(lines: list[str]) -> list[Answer]:
        link.sendall("".join(f"{line}\r\n" for line in lines).encode())
        return [read_answer(reader) for _ in lines]

    return ask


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


def cluster(*words: str) -> bool:
    return subprocess.run(["scripts/cluster.sh", *words], capture_output=True, check=False).returncode == 0


def possible_faults() -> list[tuple[str, str, str, float]]:
    """The faults that this machine can cause. It names the others."""
    lacking = [fault for fault in HARDER if not cluster(fault[2], "1")]
    if lacking:
        print(f"not possible here: {', '.join(fault[0] for fault in lacking)}")
    return FAULTS + [fault for fault in HARDER if fault not in lacking]


def fill_collections(ask: Ask) -> None:
    for first in range(0, MEMBERS, 1000):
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


def can_stop(nodes: list[Address], number: int) -> bool:
    host, port = nodes[number - 1]
    words = [os.environ["RINGKV_BINARY"], "cluster", "can-stop", "--host", host, "--port", str(port)]
    return subprocess.run(words, capture_output=True, check=False).returncode == 0


def await_whole(nodes: list[Address]) -> bool:
    """Waits until any node could be stopped."""
    until = time.monotonic() + 4 * PATIENCE_S
    while not all(can_stop(nodes, number) for number in range(1, len(nodes) + 1)):
        if time.monotonic() > until:
            return False
        time.sleep(0.2)
    return True


def make_lagging(nodes: list[Address]) -> tuple[int, int]:
    """Stops a follower and writes much. Returns the leader and that follower."""
    leader = leader_of(nodes)
    lagging, ask = leader % len(nodes) + 1, connect(nodes[leader - 1])
    cluster("end", str(lagging))
    for at in range(BEHIND_MB * 20):
        ask([f"set bulk:{at} {os.urandom(25_000).hex()}"])
    return leader, lagging


def try_hasty(nodes: list[Address]) -> bool:
    """Stops the leader without asking `can-stop`. The gap is the time that the follower needs to catch up, so it has no bound."""
    leader, lagging = make_lagging(nodes)
    cluster("restart", str(lagging))
    began = time.monotonic()
    cluster("end", str(leader))
    is_served = False
    while not is_served and time.monotonic() < began + 4 * PATIENCE_S:
        with contextlib.suppress(NoAnswerError, OSError):
            is_served = connect(nodes[lagging % len(nodes)])(["set mark 2"])[0].raw == b"+OK\r\n"
    print(f"SIGTERM    of node {leader} while node {lagging} is {BEHIND_MB} MB behind: gap {(time.monotonic() - began) * 1000:.0f} ms")
    return is_served and cluster("restart", str(leader)) and await_whole(nodes)


def try_lagging(nodes: list[Address]) -> bool:
    leader, lagging = make_lagging(nodes)
    is_held_back = not can_stop(nodes, leader)
    cluster("restart", str(lagging))
    began = time.monotonic()
    is_whole = await_whole(nodes)
    print(f"node {lagging} was {BEHIND_MB} MB behind; can-stop said yes {time.monotonic() - began:.1f} s after its start")
    return is_held_back and is_whole and try_fault(nodes, "SIGTERM", "end", "restart", 0.1)


def leader_of(nodes: list[Address]) -> int:
    """The number of the node that leads, once both others have caught up."""
    connect(nodes[0])(["set mark 1", "wait 2 0"])
    words = [os.environ["RINGKV_BINARY"], "cluster", "databases", "--host", nodes[0][0], "--port", str(nodes[0][1])]
    return int(re.findall(r"node (\d+) leads", subprocess.run(words, capture_output=True, check=True, text=True).stdout)[0])


def try_fault(nodes: list[Address], what: str, begin: str, end: str, bound_s: float) -> bool:
    leader, is_over = leader_of(nodes), threading.Event()
    others = [node for number, node in enumerate(nodes, 1) if number != leader]
    connect(others[0])([f"del counter:{begin}{at}" for at in range(CLIENTS)])
    with ThreadPoolExecutor(2 * CLIENTS + 1) as threads:
        busy = threads.submit(use_collections, connect(others[0]), is_over)
        producers = [threads.submit(produce, connect(others[at % 2]), f"{begin}{at}", is_over) for at in range(CLIENTS)]
        workers = [threads.submit(consume, connect(others[at // 2 % 2]), f"{begin}{at}") for at in range(CLIENTS)]
        time.sleep(2)
        has_happened = cluster(begin, str(leader))
        time.sleep(4)
        is_over.set()
    has_happened &= cluster(end, str(leader))
    # A disk that was sick is not handed the leadership for a minute.
    if begin in ("freeze", "fill"):
        has_happened &= cluster("restart", str(leader))
    has_happened &= await_whole(nodes)
    try:
        gap = max(busy.result(), *(one.result()[1] for one in producers))
        pushed, popped = sum(one.result()[0] for one in producers), sum(one.result() for one in workers)
    except (NoAnswerError, OSError) as why:
        print(f"{what:<10} of node {leader}: {why}")
        return False
    counts = f"pushed {pushed} · popped {popped}"
    print(f"{what:<10} of node {leader}: longest gap {gap * 1000:4.0f} ms (allowed {bound_s * 1000:.0f}) · {counts}")
    return has_happened and pushed == popped and gap < bound_s


def main(target: str) -> int:
    nodes = [(host, int(port)) for host, port in re.findall(r"([\d.]+):(\d+)", target)]
    fill_collections(connect(nodes[0]))
    verdicts = [try_fault(nodes, *fault) for fault in possible_faults()] + [try_lagging(nodes), try_hasty(nodes)]
    print("every gap is within its bound; nothing lost, nothing twice" if all(verdicts) else "a gap is too long, or a client failed")
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
