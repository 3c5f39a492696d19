"""What Redis clients notice when the leader of a cluster's databases fails: `scripts/failover.sh --strict` calls this.

Clients stay connected to the two other nodes. Each counts up a counter and pushes the same numbers into a queue, from which a worker pops
them. Every number must come once and in order, and no connection may end.
"""

from __future__ import annotations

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
CUT = ("partition", "partition", "heal", 2.0)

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


def leader_of(nodes: list[Address]) -> int:
    """The number of the node that leads, once both others have caught up."""
    connect(nodes[0])(["set mark 1", "wait 2 0"])
    words = [os.environ["RINGKV_BINARY"], "cluster", "databases", "--host", nodes[0][0], "--port", str(nodes[0][1])]
    return int(re.findall(r"node (\d+) leads", subprocess.run(words, capture_output=True, check=True, text=True).stdout)[0])


def try_fault(nodes: list[Address], what: str, begin: str, end: str, bound_s: float) -> bool:
    leader, is_over = leader_of(nodes), threading.Event()
    others = [node for number, node in enumerate(nodes, 1) if number != leader]
    with ThreadPoolExecutor(2 * CLIENTS) as threads:
        producers = [threads.submit(produce, connect(others[at % 2]), f"{begin}{at}", is_over) for at in range(CLIENTS)]
        workers = [threads.submit(consume, connect(others[at // 2 % 2]), f"{begin}{at}") for at in range(CLIENTS)]
        time.sleep(2)
        has_happened = cluster(begin, str(leader))
        time.sleep(4)
        is_over.set()
    has_happened &= cluster(end, str(leader))
    time.sleep(3)
    try:
        pushed, popped = sum(one.result()[0] for one in producers), sum(one.result() for one in workers)
    except (NoAnswerError, OSError) as why:
        print(f"{what:<10} of node {leader}: {why}")
        return False
    gap = max(one.result()[1] for one in producers)
    counts = f"pushed {pushed} · popped {popped}"
    print(f"{what:<10} of node {leader}: longest gap {gap * 1000:4.0f} ms (allowed {bound_s * 1000:.0f}) · {counts}")
    return has_happened and pushed == popped and gap < bound_s


def main(target: str) -> int:
    nodes = [(host, int(port)) for host, port in re.findall(r"([\d.]+):(\d+)", target)]
    can_cut = cluster("heal", "1")
    if not can_cut:
        print("no network namespaces here: no node is cut off")
    verdicts = [try_fault(nodes, *fault) for fault in FAULTS + [CUT] * can_cut]
    print("every gap is within its bound; nothing lost, nothing twice" if all(verdicts) else "a gap is too long, or a client failed")
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
