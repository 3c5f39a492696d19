"""Archives and mirrors with real processes, on the days when they are needed. Each case has nodes of its own."""

import argparse
import json
import os
import random
import re
import shutil
import time

from tests.harness.archives import Archive, S3Archive
from tests.harness.faulty_store import FAULTS, FaultyStore
from tests.harness.nodes import Node, Site, await_whole, cluster, leader_of
from tests.harness.processes import PATIENCE_S, Process, attempt, built, new_path, options, run_test, scope, wait_for
from tests.harness.regions import Region

FLAGS = ("--memory", "256MiB", "--spin-us", 0, "--vnodes", 64)


def start(has_feed: bool = False) -> Node:
    node = Node(*FLAGS).ready()
    if has_feed:
        node.tool("feed", "on")
    return node


def run(node: Node, *words: object, code: int = 0) -> str:
    ended = attempt(built(), *words, "--host", node.host, "--port", node.port)
    assert ended.returncode == code, ended
    return ended.stdout + ended.stderr


def mirror(own: Node, verb: str, other: Node, *flags: object, code: int = 0) -> str:
    return run(own, "mirror", verb, Region([other]).seeds, *flags, code=code)


def orders_in(archive: Archive) -> list[bytes]:
    with scope():
        assert "quorum" not in run(node := start(), "restore", *archive.words)
        return node.redis().ask("lrange orders 0 -1").leaves()


def last_id(node: Node) -> bytes:
    return node.redis().ask("xrange __feed__ - +").parts[-1].leaves()[0]


def set_back() -> None:
    """A clone waits for its original. Then the original itself is set back, and no reader goes on."""
    archive, node, west = Archive(), start(True), start()
    archiver = archive.archiver(node, "--keep", "30d")
    archive.await_now(node)
    archiver.stop()
    node.stop()
    copies = [shutil.copytree(node.site.data, new_path("copy")) for _ in range(2)]
    node.restart().redis().call("rpush orders undone")
    archiver.spawn()
    archive.await_now(node)
    (clone := Node(*FLAGS, site=Site(data=copies[0])).ready()).redis().call("rpush orders test")
    (rival := archive.archiver(clone)).await_line("another cluster")
    rival.kill()
    mirror(west, "follow", node, "--once")
    position = last_id(node)
    archiver.stop()
    node.stop()
    shutil.rmtree(node.site.data)
    shutil.move(copies[1], node.site.data)
    node.restart().redis().call("rpush orders real")
    assert "set back" in run(node, "archive", *archive.words, code=1) and orders_in(archive) == [b"undone"]
    assert all("does not continue" in mirror(west, verb, node, code=code) for verb, code in [("follow", 2), ("switch", 1), ("verify", 1)])
    for read in (f"xread streams __feed__ {position.decode()}", f"xrange __feed__ ({position.decode()} +"):
        assert node.redis().ask(read).raw.startswith(b"-FEEDGAP")
    archive.archiver(node, "--take-over").await_line("saved a base")
    assert orders_in(archive) == [b"real"] and "keeps 30d" in run(node, "archive", *archive.words, "--list")
    mirror(west, "follow", node, "--once", "--replace")
    assert "equals its source" in mirror(west, "verify", node)


def rehearsals() -> None:
    """No rehearsal harms production. A real promotion raises the alert until it takes the archive."""
    archive, east, west = Archive(), start(True), start()
    archiver = archive.archiver(east)
    archive.await_now(east)
    for count, words in enumerate((["mirror", "promote", "--rehearse"], ["restore", *archive.words, "--replace"]), 1):
        mirror(west, "follow", east, "--once", "--replace")
        assert west.redis().ask("role").leaves()[0] == b"slave" and b"role:slave" in west.redis().call("info replication")
        run(west, *words)
        west.redis().call("rpush orders rehearsal")
        assert "restored or rehearses" in mirror(east, "follow", west, "--once", "--replace", code=1)
        (rival := archive.archiver(west)).await_line("belongs to another cluster")
        rival.stop()
        east.redis().call("rpush orders real")
        archive.await_now(east)
        assert orders_in(archive) == [b"real"] * count
        west.tool("feed", "off")
    archiver.stop()
    mirror(west, "follow", east, "--once", "--replace")
    assert "archive0" not in west.tool("feed", "status")
    assert "--take-archive" in run(west, "mirror", "promote") and "none_since" in west.tool("feed", "status")
    assert west.redis().ask("role").leaves()[0] == b"master"
    archive.archiver(west).await_line("belongs to another cluster")
    run(west, "mirror", "promote", "--take-archive")
    west.redis().call("rpush orders west")
    archive.await_now(west)
    assert orders_in(archive) == [b"real", b"real", b"west"] and len(archive.ranges()) == 1


def switches() -> None:
    """Consumers, copies and users come along, and keys of quorum namespaces need a flag. Then a region is lost twice."""
    east, west, copy = start(True), start(), ("feed", "copy", "copied", "--match", "orders")
    east.redis().pipeline([f"acl setuser {name} on >leaked role:admin" for name in ("gone", "changed")])
    assert "quorum" not in mirror(west, "follow", east, "--once") + run(east, *copy, "--once")
    east.redis().pipeline(["acl deluser gone", "acl setuser changed resetpass >new"])
    east.tool("put", "key", "value")
    assert "1 keys of default" in mirror(west, "switch", east, code=1)
    for old, new, count in [(east, west, 3), (west, east, 6)]:
        old.redis().call("rpush orders 1")
        behind = last_id(old)
        old.redis().call("rpush orders 2")
        position, copier = last_id(old), Process("copy", *Region([new]).command(*copy))
        copier.await_line("waiting")
        mirror(new, "switch", old, "--leave-quorum-keys")
        new.redis().call("rpush orders 3")
        assert old.redis().ask(["xread", "streams", "__feed__", position]).raw.startswith(b"-FEEDENDED")
        assert b"RPUSH" in new.redis().ask(["xread", "streams", "__feed__", position]).leaves()
        assert re.match(rb"-FEEDGAP.*former source", new.redis().ask(["xread", "streams", "__feed__", behind]).raw)
        copier.await_line("copying")
        copier.stop()
        run(new, *copy, "--once")
        assert int(new.redis().call("xlen copied")) == count
        assert [reply.is_error for reply in new.redis().pipeline(["auth gone leaked", "auth changed new"])] == [True, False]
    (files := new_path("unreplayed")).mkdir()
    for payment in ("first", "second"):
        mirror(west, "follow", east, "--once")
        east.redis().call(f"rpush payments {payment}")
        run(west, "mirror", "promote")
        mirror(east, "follow", west, "--once", "--replace", "--unreplayed-dir", files)
        assert [file.read_text().split()[-1] for file in files.glob("unreplayed-*.txt")] == [payment]
        mirror(east, "switch", west)
    assert len(list(files.iterdir())) == 2


def goals() -> None:
    """A restore keeps its goal, and follows a namespace that was made again. The archiver replaces a base that lacks an object."""
    archive, node, target = Archive(), start(True), start()
    node.tool("ns", "create", "locks")
    node.tool("put", "old", "key", "--namespace", "locks")
    archiver = archive.archiver(node)
    archive.await_now(node)
    for line in ("ns remove locks --yes", "ns create locks --strict", "put job mine --namespace locks"):
        node.tool(*line.split())
    node.redis().call("rpush orders paid")
    part, restore = max(archive.folder.glob("bases/*/*")), ("restore", *archive.words, "--at", "now")
    sound = part.read_bytes()
    part.unlink()
    first = Process("restore", *Region([target]).command(*restore))
    wait_for("the restore fails", lambda: archive.await_now(node) and not first.is_running())
    [goal] = re.findall("the goal is .*", first.said())
    node.redis().call("flushall")
    archive.await_now(node)
    part.write_bytes(sound)
    assert f"{goal}, as in the interrupted run" in run(target, *restore)
    assert target.redis().call("llen orders") == b"1" and target.tool("get", "job", "--namespace", "locks").strip() == "mine"
    assert json.loads(target.tool("feed", "status", "--json"))["role"] == "off"
    run(target, "restore", *archive.words, "--replace", "--at", archive.ranges()[0][0])
    assert target.tool("get", "old", "--namespace", "locks").strip() == "key"
    assert not any(row["strict"] for row in json.loads(target.tool("ns", "list", "--json"))["namespaces"])
    part.unlink()
    # This run fails in its check, and leaves the cluster usable.
    again = Process("restore", *Region([target]).command(*restore, "--replace", "--quorum", "keep"))
    wait_for("the check fails", lambda: archive.await_now(node) and not again.is_running())
    assert "nothing was deleted" in again.said()
    assert "give one of the two" in run(target, *restore, "--replace", "--quorum", "keep", code=1)
    archiver.stop()
    archiver.spawn()
    archiver.await_line("(?s)is missing.*saved a base")


def differences() -> None:
    """`mirror verify` passes under load, and names the keys of a mirror that has a wrong base."""
    east, west = start(True), start()
    lines = ["set text 1 ex 9999", "hset hash a 1", "zadd ranks 1 a", "xadd log * a 1", "setrange long 3000000 x", "bf.add seen a"]
    (client := east.redis()).pipeline([*lines, "json.set doc $ [1]", ["rpush", "list", *map(str, range(9999))], "set gone 1 px 1"])
    west.tool("database", "spread", 0)
    (follower := Region([west]).follow(Region([east]))).await_line("in sync")
    verify = Process("verify", *Region([west]).command("mirror", "verify", Region([east]).seeds))
    while verify.is_running():
        client.pipeline(["incr text", "lmove list list left right"])
    assert verify.process.returncode == 0 and "with 8 keys" in verify.said(), verify.said()
    mirror(west, "follow", east, "--once")
    follower.stop()
    status = json.loads(west.tool("feed", "status", "--json"))
    run(west, "mirror", "promote", "--rehearse")
    west.redis().pipeline(["feed off", "del hash", "set more 1", "lmove list list left right", "persist text"])
    loading = west.redis().call(f"feed load {status['source_history']} {status['position']} replace")
    # The successor is the ninth varint of a status.
    successor = sum((byte & 127) << 7 * at for at, byte in enumerate(re.findall(rb"[\x80-\xff]*[\x00-\x7f]", loading)[8]))
    west.redis().call(f"feed loaded {successor:x}")
    named = re.findall(r"(\w+) of database 0 (\w+ \w+)", mirror(west, "verify", east, code=1))
    assert dict(named) == {"hash": "is missing", "list": "has another", "more": "exists only", "text": "has another"}


def page(number: int) -> bytes:
    return random.Random(number).randbytes(1 << 16)


def store(given: argparse.Namespace) -> None:
    """One base outlasts a failing store and two changes of leader, while keys change."""
    archive, nodes, pages = S3Archive(), cluster(3, "--vnodes", 64), range(16 * given.mib)
    faulty, began = FaultyStore(archive, given.every, FAULTS + ("silence",) * given.timeouts), time.monotonic()
    os.environ["AWS_TIMEOUT"] = "5s" if given.timeouts else "1h"
    for line in ("database spread 0", "ns create locks --strict", "put old 1 --namespace locks"):
        nodes[0].tool(*line.split())
    client, expected = nodes[0].redis(), {f"small:{number}": b"0" for number in range(300)}
    wait_for("the keys are spread", lambda: b"state:spread" in client.ask("database show 0").raw)
    client.pipeline([f"set {key} 0" for key in expected])
    for number in pages:
        client.call(["rpush", "pages", page(number)] if number % 2 else ["set", f"page:{number}", page(number)])
    await_whole(nodes)
    nodes[0].tool("feed", "on")
    faulty.held_parts = {1, 3}
    archiver = archive.archiver(nodes[0])
    for turn in range(2):
        assert faulty.is_holding.acquire(timeout=PATIENCE_S), archiver.said()
        for key in list(expected)[turn::3]:
            expected[key] = client.call(f"incr {key}") if int(key[-1]) % 2 else client.call(f"del {key}")[:0]
        nodes[0].tool(*[["del", "old"], ["put", "new", "1"]][turn], "--namespace", "locks")
        for victim in nodes if turn else [leader_of(nodes)]:
            victim.kill()
            victim.restart()
            await_whole(nodes)
        client = nodes[0].redis()
        faulty.go_on.release()
    wait_for("the base", lambda: "saved a base" in archiver.said(), seconds=PATIENCE_S + given.mib)
    assert "goes on at a later moment" in archiver.log.read_text() and len({path[:-8] for path in faulty.parts}) == 1, archiver.said()
    client.call("incr small:2")
    expected["small:2"] = b"1"
    archiver.stop()
    restore = Process("restore", *Region([target := start()]).command("restore", *archive.words))
    assert restore.process.wait() == 0, restore.said()
    client = target.redis()
    assert {key: client.call(f"get {key}") for key in expected} == expected
    assert int(client.call("dbsize")) == sum(map(bool, expected.values())) + len(pages) // 2 + 1
    assert all(client.call("lpop pages" if number % 2 else f"get page:{number}") == page(number) for number in pages)
    assert [attempt(*Region([target]).command("get", key, "--namespace", "locks")).stdout for key in ("old", "new")] == ["", "1"]
    assert client.call("llen pages") == b"0" and all(faulty.happened[fault] for fault in faulty.faults), faulty.happened
    print(f"{given.mib} MiB, a base of {sum(faulty.parts.values()) >> 20} MiB, {time.monotonic() - began:.0f} s; {dict(faulty.happened)}")


CASES = {case.__name__: case for case in (set_back, rehearsals, switches, goals, differences)}


def main(given: argparse.Namespace) -> None:
    for name in given.cases:
        with scope():
            if name == "store":
                store(given)
            else:
                CASES[name]()
        print(f"ok {name}", flush=True)


parser = options(__doc__)
parser.add_argument("cases", nargs="+", choices=[*CASES, "store"])
parser.add_argument("--mib", type=int, default=40, help="of the base, for store")
parser.add_argument("--every", type=int, default=3, help="one in so many requests to the store fails")
parser.add_argument("--timeouts", action="store_true", help="some requests get no reply")
run_test(main, parser)
