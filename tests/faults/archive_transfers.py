"""Transfers on five nodes, under kills of nodes and archivers and a join. The archive is then restored at random moments.

Each restore must have exactly the transfers that the live feed has up to that moment, and the balances that follow from them.
That feed must have each acknowledged transfer once, in its writer's order, and not before it was sent.
"""

import argparse
import random
import re
import threading
import time
from dataclasses import dataclass

from tests.harness.archives import Archive, S3Archive, now_ms
from tests.harness.nodes import Node, await_whole, cluster, join, leader_of
from tests.harness.processes import PATIENCE_S, options, run_test, scope, wait_for, workers
from tests.harness.resp import Answer, Connection, Request

WRITERS = 4
ACCOUNTS = [f"account:{number}" for number in range(40)]
PAUSE_S = 0.01
# Between two faults. A run with more kills is longer in this way too.
TRANSFERS_A_KILL = 50
# Each base scans all vnodes of the empty quorum namespace.
VNODES = ["--vnodes", "256"]
# The length of the journal makes it safe to repeat.
SCRIPT = """
if redis.call('llen', KEYS[1]) == tonumber(ARGV[1]) then
    redis.call('hincrby', KEYS[2], 'balance', -ARGV[2])
    redis.call('hincrby', KEYS[3], 'balance', ARGV[2])
    redis.call('rpush', KEYS[1], ARGV[3])
end
return redis.call('llen', KEYS[1])"""

Id = tuple[int, int]


@dataclass(frozen=True)
class Transfer:
    name: bytes
    writer: int
    payer: str
    payee: str
    amount: int
    sent_ms: int


class Roaming:
    """A client that goes to another node if its own is down, or has no leader."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        self.connection: Connection | None = None

    def ask(self, request: Request) -> Answer:
        def once() -> Answer | None:
            connection, self.connection = self.connection or random.choice(self.nodes).redis(), None
            if re.match(rb"-(CLUSTERDOWN|TRYAGAIN|UNKNOWN|BUSY|LOADING)", (answer := connection.ask(request)).raw):
                return None
            assert not answer.is_error, answer
            self.connection = connection
            return answer

        return wait_for("a node answers", once)


def write(nodes: list[Node], writer: int, done: list[Transfer], is_over: threading.Event) -> None:
    client, draw = Roaming(nodes), random.Random(writer)
    while not is_over.wait(PAUSE_S):
        (payer, payee), amount = draw.sample(ACCOUNTS, 2), draw.randrange(1, 1000)
        transfer = Transfer(b"transfer:%d:%d" % (writer, len(done)), writer, payer, payee, amount, now_ms())
        answer = client.ask(["eval", SCRIPT, "3", f"journal:{writer}", payer, payee, str(len(done)), str(amount), transfer.name])
        done.append(transfer)
        assert answer.text == b"%d" % len(done), answer


def read_feed(nodes: list[Node], after: bytes, done: list[list[Transfer]]) -> list[tuple[Id, Transfer]]:
    client, feed, by_name = Roaming(nodes), [], {transfer.name: transfer for transfers in done for transfer in transfers}
    while streams := client.ask(["xread", "count", "1000", "streams", "__feed__", after]).parts:
        for entry in streams[0].parts[1].parts:
            after, *fields = entry.leaves()
            ms, sequence = map(int, after.split(b"-"))
            feed += [((ms, sequence), by_name[field]) for field in fields if field.startswith(b"transfer:")]
    assert [[transfer for _, transfer in feed if transfer.writer == writer] for writer in range(WRITERS)] == done
    assert all(transfer.sent_ms <= ms for (ms, _), transfer in feed)
    return feed


def partitions_at_rest(nodes: list[Node]) -> int:
    shown = Roaming(nodes).ask("database show 0").raw
    return len(re.findall(rb"(?m)^partition \d+:", shown)) if b"state:spread" in shown else 0


@scope()
def record(archive: Archive, kills: int, draw: random.Random) -> list[tuple[Id, Transfer]]:
    nodes, done = cluster(5, *VNODES), [list[Transfer]() for _ in range(WRITERS)]
    nodes[0].tool("database", "spread", 0)
    nodes[0].tool("feed", "on")
    first = re.findall(rb"feed_last_id:(\S+)", Roaming(nodes).ask("feed status").raw)[0]
    archivers = [archive.archiver(node, "--base-every", "10s") for node in nodes[:2]]
    wait_for("the first base", archive.ranges)
    with workers(WRITERS) as (threads, is_over):
        writers = [threads.submit(write, nodes[:], writer, done[writer], is_over) for writer in range(WRITERS)]

        def await_transfers() -> None:
            goal = sum(map(len, done)) + TRANSFERS_A_KILL * kills
            wait_for("transfers go on", lambda: sum(map(len, done)) >= goal or any(writer.done() for writer in writers))

        for kill in range(kills):
            await_transfers()
            (victim := draw.choice(nodes) if kill % 2 else leader_of(nodes)).kill()
            archivers[kill % 2].kill()
            await_transfers()
            victim.restart()
            await_whole(nodes)
            archivers[kill % 2].spawn()
            archivers[kill % 2].await_line("archiving to")
            if kill == (kills - 1) // 2:
                join(nodes)
                wait_for("keys move to the new node", lambda: partitions_at_rest(nodes[:5]) == 6, pause_s=0.5)
                await_whole(nodes)
        await_transfers()
    for writer in writers:
        writer.result(PATIENCE_S)
    feed = read_feed(nodes, first, done)
    for archiver in archivers:
        archiver.stop()
    return feed


def check(nodes: list[Node], transfers: list[Transfer]) -> None:
    client, balances = Roaming(nodes), dict[str, int]()
    for transfer in transfers:
        balances[transfer.payer] = balances.get(transfer.payer, 0) - transfer.amount
        balances[transfer.payee] = balances.get(transfer.payee, 0) + transfer.amount
    for writer in range(WRITERS):
        assert client.ask(f"lrange journal:{writer} 0 -1").leaves() == [one.name for one in transfers if one.writer == writer]
    assert {name: int(text) for name in ACCOUNTS if (text := client.ask(f"hget {name} balance").text)} == balances
    assert client.ask("dbsize").text == b"%d" % (len(balances) + len({transfer.writer for transfer in transfers}))


def main(given: argparse.Namespace) -> None:
    archive, draw, began = S3Archive() if given.s3 else Archive(), random.Random(given.seed), time.monotonic()
    feed = record(archive, given.kills, draw)
    assert len(archive.ranges()) == 1
    print(f"{archive.tool('verify')}{len(feed)} transfers in {time.monotonic() - began:.0f} s", flush=True)
    three, lone = cluster(3, *VNODES), [Node("--memory", "128MiB", "--spin-us", 0, *VNODES).ready()]
    for number in range(given.moments):
        if number % 2:
            ms = draw.randint(feed[0][0][0], feed[-1][0][0])
            before, flags = (ms + 1, 0), ["--at", str(ms)]
        else:
            before = draw.choice(feed)[0]
            flags = ["--before", "%d-%d" % before]
        nodes = lone if number % 3 else three
        archive.tool("restore", "--replace", "--port", nodes[0].port, *flags)
        check(nodes, [transfer for at, transfer in feed if at < before])
    print(f"{given.moments} moments restored, each exact, after {time.monotonic() - began:.0f} s in all")


parser = options(__doc__)
parser.add_argument("--moments", type=int, default=100)
parser.add_argument("--kills", type=int, default=4)
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--s3", action="store_true", help="use SeaweedFS on loopback in place of a folder")
run_test(main, parser)
