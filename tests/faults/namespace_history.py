"""The archive and the feed of quorum namespaces, with real processes. Each case has nodes of its own."""

import argparse
import itertools
import random
import re
import shutil
import time
from collections.abc import Callable
from typing import TypeVar

from tests.harness.archives import Archive, S3Archive, ms_of, now_ms
from tests.harness.nodes import Node, cluster
from tests.harness.processes import CPUS, ROOT, Process, attempt, built, options, output, run_test, scope, wait_for, workers
from tests.ringkv_client import Client, Error

Done = TypeVar("Done")
# The native codes of Overloaded, Unavailable, Unknown and DeadlinePassed.
PASSING = {7, 9, 10, 12}
SAMPLE = ROOT / "tests/vectors/archive_with_cells"


def start() -> list[Node]:
    return cluster(3, "--vnodes", 16, "--memory", "128MiB")


def start_spare() -> Node:
    return Node("--memory", "256MiB", "--spin-us", 0, "--vnodes", 64, "--cores", ",".join(map(str, CPUS[:2]))).ready()


def run(node: Node, *words: object, code: int = 0) -> str:
    ended = attempt(built(), *words, "--port", node.port)
    assert ended.returncode == code, ended
    return ended.stdout + ended.stderr


def restore(archive: Archive, node: Node, *flags: object, code: int = 0) -> str:
    return run(node, "restore", *archive.words, "--replace", "--quorum", "restore", *flags, code=code)


def client_of(node: Node, name: str = "default") -> Client:
    client = node.client()
    client.namespace = client.namespaces()[name]["id"]
    return client


def insist(write: Callable[..., Done], *words: bytes) -> Done:
    """Repeats a request that a cluster refuses while a node comes or goes."""
    for _ in range(300):
        try:
            return write(*words)
        except Error as error:
            if error.code not in PASSING:
                raise
        time.sleep(0.1)
    return write(*words)


def ms_in(version: bytes) -> int:
    return int.from_bytes(version, "big") >> 80


def keys_of(node: Node, name: str = "default") -> dict[bytes, bytes]:
    return {key: value for key, value in client_of(node, name).scan(with_values=True) if key != b"tick"}


def stretches(archive: Archive, name: str) -> list[tuple[int, int]]:
    found = re.findall(rf"namespace {name} is restorable between (\S+) and (\S+)", archive.tool("archive", "--list"))
    return [(ms_of(first), ms_of(last)) for first, last in found]


def await_now(archive: Archive, node: Node, name: str = "default") -> int:
    """Returns a time that can be restored, and lies between earlier and later writes. The key `tick` keeps the log from idling."""
    client = client_of(node)

    def tick() -> int:
        return ms_in(insist(client.put, b"tick", b""))

    def moment() -> int | None:
        tick()
        return next((max(first, begun) for first, last in stretches(archive, name)[-1:] if last >= begun), None)

    begun = tick()
    return wait_for(f"the log of {name} catches up", moment, pause_s=0.2)


def moments(given: argparse.Namespace) -> None:
    """Restored moments equal the history, through several bases and kills of the archivers and of a node. No database is used."""
    nodes, archive, spare, rng = start(), Archive(), start_spare(), random.Random(given.seed)
    client, keys, history = nodes[0].client(), dict[bytes, bytes](), []
    nodes[0].tool("feed", "on")
    assert "there is no quorum namespace" in run(nodes[0], "archive", *archive.words, "--namespace", "missing", code=1)
    for number in range(40):
        client.put(key := b"old:%d" % number, keys.setdefault(key, rng.randbytes(200_000 if number == 0 else 20)))
    archivers = [archive.archiver(nodes[0], "--namespace", "default", "--base-every", "2s") for _ in range(2)]
    await_now(archive, nodes[0])
    faults: list[Callable[[], object]] = [archivers[0].kill, archivers[0].spawn, nodes[2].kill, archivers[1].kill, nodes[2].restart]
    for step in range(400):
        if step % 50 == 49 and faults:
            faults.pop(0)()
        key, before = rng.choice([b"old:%d", b"new:%d"]) % rng.randrange(40), dict(keys)
        if step % 4 == 0 and keys.pop(key, None) is not None:
            version = insist(client.delete, key)
        else:
            keys[key] = b"%d" % step
            version = insist(client.put, key, keys[key])
        history.append((ms_in(version) - 1, before))
        # The last write is acknowledged before the next moment.
        time.sleep(0.004)
    await_now(archive, nodes[0])
    listed = stretches(archive, "default")
    good = [(moment, state) for moment, state in history if any(first <= moment <= last for first, last in listed)]
    print(f"{len(good)} of {len(history)} moments are listed, in {len(listed)} stretches")
    assert len(good) >= 150, listed
    for moment, state in rng.sample(good, given.moments):
        restore(archive, spare, "--at", moment)
        assert keys_of(spare) == state, moment
    print(f"{given.moments} restored moments equal the history")
    archivers[0].stop()
    assert "the archive is sound" in run_alone(archive, "verify")
    scans(nodes, archive, archivers[0], spare)


def run_alone(archive: Archive, verb: str) -> str:
    assert (ended := attempt(built(), verb, *archive.words)).returncode == 0, ended
    return ended.stdout + ended.stderr


def scans(nodes: list[Node], archive: Archive, archiver: Process, spare: Node) -> None:
    """All nodes lose their queues while no archiver runs. The value that was overwritten meanwhile is in no archive."""
    client = nodes[0].client()
    client.put(b"scanned", b"overwritten")
    time.sleep(0.004)
    lost = ms_in(client.put(b"scanned", b"last")) - 1
    for node in nodes:
        node.kill()
    for node in nodes:
        node.spawn()
    for node in [node.ready() for node in nodes]:
        node.await_answers("all")
    archiver.spawn()
    await_now(archive, nodes[0])
    said = restore(archive, spare, "--at", lost, code=1)
    print(said.strip())
    before, after = re.findall(r"a scan has missed overwritten values.* --at (\S+), or --at (\S+);", said)[0]
    for moment, value in [(before, None), (after, b"last")]:
        restore(archive, spare, "--at", moment)
        assert keys_of(spare).get(b"scanned") == value


def pruned(_: argparse.Namespace) -> None:
    """An archive in S3 prunes its first bases. Keys that were last written before them stay, and so do deletions."""
    nodes, archive, spare, history = start(), S3Archive(), start_spare(), list[tuple[int, dict[bytes, bytes]]]()
    client, keys = nodes[0].client(), dict[bytes, bytes]()
    nodes[0].tool("feed", "on")
    archiver = archive.archiver(nodes[0], "--namespace", "default", "--keep", "2s", "--base-every", "1s")
    await_now(archive, nodes[0])
    for key in (b"kept", b"deleted"):
        client.put(key, keys.setdefault(key, b"first"))
    first = await_now(archive, nodes[0])
    client.delete(b"deleted")
    del keys[b"deleted"]

    def is_pruned() -> bool:
        before, keys[b"count"] = dict(keys), b"%d" % len(history)
        history.append((ms_in(insist(client.put, b"count", keys[b"count"])) - 1, before))
        return stretches(archive, "default")[0][0] > max(first, history[0][0])

    wait_for("old bases are pruned", is_pruned, pause_s=0.05)
    history.append((await_now(archive, nodes[0]), keys))
    archiver.stop()
    listed = stretches(archive, "default")
    good = [(moment, state) for moment, state in history if any(low <= moment <= high for low, high in listed)]
    for moment, state in (good[0], good[-1]):
        restore(archive, spare, "--at", moment)
        assert keys_of(spare) == state, moment
    restore(archive, spare, "--at", first, code=1)
    assert "the archive is sound" in run_alone(archive, "verify")


def policies(_: argparse.Namespace) -> None:
    """Namespaces with a conflict policy, one of which begins after the base and is removed later. Deadlines, and a cluster as target."""
    nodes, archive, spare = start(), Archive(), start_spare()
    nodes[0].tool("feed", "on")
    nodes[0].tool("ns", "create", "likes", "--on-conflict", "crdt", "--level", "quorum")
    wait_for("all nodes know it", lambda: all("likes" in node.client().namespaces() for node in nodes))
    likes, plain = [client_of(node, "likes") for node in nodes], nodes[0].client()
    for client in likes:
        client.types("incrby", "count", 10)
    likes[0].types("sadd", "set", "a", "b")
    archive.archiver(nodes[0], "--all-namespaces").await_line("saved a base")
    nodes[0].tool("ns", "create", "carts", "--on-conflict", "siblings", "--level", "quorum")
    client_of(nodes[0], "carts").put(b"cart", b"milk")
    for client in likes:
        client.types("incr", "count")
    likes[1].types("srem", "set", "a")
    likes[2].types("sadd", "set", "c")
    for key in (b"saved", b"lapsed"):
        plain.put(key, b"1", ttl_ms=600_000)
    assert plain.persist(b"saved")
    moment = await_now(archive, nodes[0], "carts")
    likes[0].types("del", "count", "set")
    assert plain.expire(b"lapsed", 1)
    later = await_now(archive, nodes[0], "carts")
    nodes[0].tool("ns", "remove", "carts", "--yes")
    assert "namespace likes: MERGE count" in archive.tool("archive", "--find", "count")
    restore(archive, spare, "--at", later)
    assert keys_of(spare) == {b"saved": b"1"} and client_of(spare, "likes").types("exists", "count", "set") == 0
    for target in (spare, nodes[1]):
        restore(archive, target, "--at", moment)
        client, plain = client_of(target, "likes"), client_of(target)
        assert (client.types("incr", "count"), sorted(client.types("smembers", "set"))) == (34, [b"b", b"c"])
        assert client_of(target, "carts").siblings(b"cart")[1] == [b"milk"]
        assert plain.ttl(b"saved") == -1 and 0 < plain.ttl(b"lapsed") <= 600_000


def runbook(_: argparse.Namespace) -> None:
    """The commands of "Undo a bad deploy", as the manual has them, after bad puts. Then the restore itself is undone."""
    archive, spare, node = Archive(), start_spare(), start()[0]
    node.tool("feed", "on")
    node.tool("ns", "create", "sessions")
    node.tool("put", "order:1", "new")
    node.tool("put", "session", "old", "--namespace", "sessions")
    archiver = archive.archiver(node, "--namespace", "default")
    await_now(archive, node)
    for words in ("put order:1 paid", "put order:2 paid", "put price:1 0", "put order:1 free", "del order:2", "put order:3 free"):
        node.tool(*words.split())
    node.tool("put", "session", "new", "--namespace", "sessions")
    ruined = await_now(archive, node)
    section = (ROOT / "docs/operations/archive.md").read_text().split("## Undo a bad deploy")[1].split("\n## ")[0]
    script = "".join(re.findall(r"(?s)```sh\n(.*?)```", section))
    names = [f"ARCHIVE={archive.folder}", f"RINGKV_ADDRESS=127.0.0.1:{node.port}", f"SPARE=127.0.0.1:{spare.port}", f"PROGRAM={built()}"]
    print(output("env", *names, "BAD=price:*", "bash", "-euc", f'exec 2>&1; ringkv() {{ "$PROGRAM" "$@"; }}\n{script}'))
    assert [keys_of(one) for one in (node, spare)] == [{b"order:1": b"paid", b"order:2": b"paid"}] * 2
    assert node.tool("get", "session", "--namespace", "sessions").strip() == "new"
    archiver.await_line(r"(?s)new history.*saved a base")
    node.tool("put", "order:4", "paid")
    for moment, keys in [(await_now(archive, node), b"order:1 order:2 order:4"), (ruined, b"order:1 order:3 price:1")]:
        restore(archive, spare, "--at", moment)
        assert sorted(keys_of(spare)) == keys.split()


def write_sample() -> None:
    archive, node = Archive(), start()[0]
    node.tool("feed", "on")
    node.tool("ns", "create", "likes", "--on-conflict", "crdt", "--level", "quorum")
    for part in (b"base", b"log"):
        client_of(node, "likes").types("incr", "count")
        node.client().put(part, b"1")
        # Settings would bring the paths of this machine into the stored sample.
        archiver = archive.archiver(node, "--all-namespaces", "--no-settings")
        await_now(archive, node)
        archiver.stop()
    node.client().delete(b"base")
    archiver.spawn()
    await_now(archive, node)
    archiver.stop()
    shutil.copytree(archive.folder, SAMPLE)


def sample(_: argparse.Namespace) -> None:
    """A stored archive of format 3 stays readable. It is written if it is missing."""
    if not SAMPLE.exists():
        write_sample()
    shutil.copytree(SAMPLE, (archive := Archive()).folder)
    assert "the archive is sound" in run_alone(archive, "verify")
    restore(archive, spare := start_spare(), "--before", archive.tool("archive", "--find", "delete").split()[0])
    assert keys_of(spare) == {b"base": b"1", b"log": b"1"} and client_of(spare, "likes").types("get", "count") == b"2"
    assert "lies before the base" in restore(archive, spare, "--at", stretches(archive, "default")[0][0] - 1, code=1)


def loss(_: argparse.Namespace) -> None:
    """The whole cluster is lost under writes. It shows how many of them the archive lacks."""
    nodes, archive, spare, acknowledged = start(), Archive(), start_spare(), list[int]()
    nodes[0].tool("feed", "on")
    archiver, client = archive.archiver(nodes[0], "--namespace", "default"), nodes[0].client()
    await_now(archive, nodes[0])
    until = time.monotonic() + 3 + random.random()
    while time.monotonic() < until:
        client.put(b"%d" % len(acknowledged), b"")
        acknowledged.append(now_ms())
    for process in (archiver, *nodes):
        process.kill()
    promised = ms_of(re.findall(r"acknowledged before (\S+)", restore(archive, spare))[0])
    keys = keys_of(spare)
    lost = [ms for number, ms in enumerate(acknowledged) if b"%d" % number not in keys]
    assert all(ms >= promised for ms in lost)
    print(f"lost {len(lost)} of {len(acknowledged)} puts, those of the last {acknowledged[-1] - min(lost, default=acknowledged[-1])} ms")


def consumer(_: argparse.Namespace) -> None:
    """A copy that is killed, also with nodes, gives the last version of every key. It refuses to hide a gap."""
    nodes, expected = start(), dict[bytes, tuple[bytes, bytes | None]]()
    client, copy = nodes[0].client(), ["feed", "copy", "--namespace", "default", "values"]
    expected[b"early"] = (client.put(b"early", b"0"), b"0")
    copier = Process("copy", built(), *copy, "--port", nodes[0].port)
    copier.await_line("copying the namespace")

    def write() -> None:
        for step in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
            key, value = b"%d" % (step // 3 if step % 2 else step % 7), None if step % 5 == 0 else b"%d" % step
            expected[key] = (insist(client.put, key, value) if value else insist(client.delete, key), value)
            time.sleep(0.002)

    def await_keys(count: int) -> None:
        wait_for("more writes", lambda: writer.done() or len(expected) > count, pause_s=0.02)

    with workers(1) as (threads, is_over):
        writer = threads.submit(write)
        for fault in (copier.kill, nodes[1].restart, copier.spawn, nodes[2].restart, copier.kill, copier.spawn):
            await_keys(len(expected) + 20)
            fault()
    writer.result()
    copier.kill()
    assert client.expire(b"early", 600_000)
    run(nodes[0], *copy, "--once")
    entries = [dict(zip(fields[::2], fields[1::2])) for _, fields in client.redis("xrange", "values", "-", "+")]
    newest = {entry[b"key"]: entry for entry in sorted(entries, key=lambda entry: (entry[b"version"], entry[b"deadline_version"]))}
    found = {key: (int(entry[b"version"], 16), entry.get(b"value")) for key, entry in newest.items()}
    assert found == {key: (int.from_bytes(version, "big"), value) for key, (version, value) in expected.items()}
    assert {entry[b"event"] for entry in entries} == {b"put", b"delete", b"expire"} and int(newest[b"early"][b"deadline"]) > 0
    print(f"{len(entries)} entries have the last versions of all {len(expected)} keys")
    copy = ["feed", "copy", "--namespace", "tags", "changes", "--once"]
    for code in (0, 1):
        nodes[0].tool("ns", "create", "tags", "--on-conflict", "crdt", "--level", "quorum")
        client_of(nodes[0], "tags").types("sadd", "set", code)
        assert ("has dropped the sink" in run(nodes[0], *copy, code=code)) == bool(code)
        run(nodes[0], *copy, "--after", 0)
        nodes[0].tool("ns", "remove", "tags", "--yes")
    entries = [dict(zip(fields[::2], fields[1::2])) for _, fields in client.redis("xrange", "changes", "-", "+")]
    assert {entry[b"name"] for entry in entries if (entry[b"event"], entry[b"item"]) == (b"merge", b"member")} == {b"0", b"1"}


CASES = {case.__name__: case for case in (moments, pruned, policies, runbook, sample, loss, consumer)}


def main(given: argparse.Namespace) -> None:
    for name in given.cases:
        began = time.monotonic()
        with scope():
            CASES[name](given)
        print(f"ok {name}, {time.monotonic() - began:.0f} s", flush=True)


parser = options(__doc__)
parser.add_argument("cases", nargs="+", choices=CASES)
parser.add_argument("--moments", type=int, default=100, help="how many are restored")
parser.add_argument("--seed", type=int, default=1)
run_test(main, parser)
