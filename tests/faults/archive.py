"""Archives with real processes. Each case has nodes of its own."""

import argparse
import os
import re
import shutil
import signal

from tests.harness.archives import Archive, S3Archive, now_ms
from tests.harness.nodes import Node
from tests.harness.processes import CPUS, ROOT, Process, attempt, built, options, output, run_test, scope, wait_for

SAMPLES = ROOT / "tests/vectors/archives"
LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function() return '{0}' end)"


def start(cores: int = 1) -> Node:
    return Node("--memory", "256MiB", "--spin-us", 0, "--vnodes", 64, "--cores", ",".join(map(str, CPUS[:cores]))).ready()


def start_source() -> Node:
    (node := start(2)).redis().call("feed on")
    return node


def run(archive: Archive, verb: str, *flags: object, code: int = 0) -> str:
    ended = attempt(built(), verb, *archive.words, *flags)
    assert ended.returncode == code, ended
    return ended.stdout + ended.stderr


def restore(archive: Archive, node: Node, *flags: object, code: int = 0) -> str:
    return run(archive, "restore", "--port", node.port, *flags, code=code)


def write_sample(archive: Archive) -> None:
    """The base and the log each have keys, a function, a strict namespace and a user. The log ends with FLUSHALL."""
    client = (node := start_source()).redis()
    node.tool("database", "spread", 0)
    for part in ("base", "log"):
        client.pipeline([f"rpush list {part}", "incr count", f"hset hash {part} 1", f"acl setuser {part} on >secret +get"])
        client.call(("function", "load", LIBRARY.format(part)))
        node.tool("ns", "create", part, "--strict")
        node.tool("put", "key", part, "--namespace", part)
        node.tool("put", "key", part)
        # Settings would bring the paths of this machine into the stored sample.
        archiver = archive.archiver(node, "--no-settings")
        archive.await_now(node)
        archiver.stop()
    archiver.spawn()
    client.call("flushall")
    archive.await_now(node)
    archiver.stop()


def check_sample(archive: Archive) -> None:
    client = (node := start()).redis()
    assert "the archive is sound" in run(archive, "verify")
    [line] = archive.tool("archive", "--find", "flushall").splitlines()
    said = restore(archive, node, "--before", line.split()[0], "--users")
    assert re.search(r"quorum namespaces, so they are as the base read them between \S+ and \S+: default", said), said
    replies = client.pipeline(["lrange list 0 -1", "incr count", "hlen hash", "fcall base 0", "fcall log 0"])
    assert [leaf for reply in replies for leaf in reply.leaves()] == b"base log 3 2 base log".split(), replies
    assert sorted(client.ask("acl users").leaves()) == [b"base", b"default", b"log"]
    assert [node.tool("get", "key", "--namespace", name).strip() for name in ("base", "log", "default")] == ["base", "log", "base"]
    assert b"feed_role:off" in client.call("feed status")
    assert "--quorum keep" in restore(archive, node, "--replace", code=1)
    assert "--replace" in restore(archive, node, "--quorum", "keep", code=1)
    assert "restorable from" in restore(archive, node, "--at", "2020-01-01 10:00", code=1)
    assert "restorable from" in restore(archive, node, "--at", "2200-01-01 10:00", code=1)
    assert client.call("get count") == b"3"
    restore(archive, node, "--replace", "--quorum", "keep")
    assert client.call("dbsize") == b"0"


def released() -> None:
    """Each release stays readable. `--write-sample` adds the present one."""
    assert (samples := list(SAMPLES.iterdir()))
    for sample in samples:
        shutil.copytree(sample, (archive := Archive()).folder)
        check_sample(archive)


def rivals(archive: Archive) -> None:
    """Another cluster takes the archive over. Its two archivers are killed and frozen, and a third one prunes."""
    client, target = (node := start_source()).redis(), start()
    assert "belongs to another cluster" in run(archive, "archive", "--port", node.port, code=1)
    # It is larger than a part of a base, and than a page of the feed.
    large = os.urandom(9 << 20)
    client.call(("set", "in-base", large))
    archivers, moments = [archive.archiver(node, "--take-over") for _ in range(2)], [archive.await_now(node)]
    client.call(("set", "in-log", large))
    for archiver in archivers * 2:
        client.call("incr count")
        archiver.kill()
        archiver.spawn()
        moments.append(archive.await_now(node))
    assert len(archive.ranges()) == 2
    for count, moment in enumerate(moments):
        restore(archive, target, "--replace", "--at", moment)
        assert int(target.redis().call("incrby count 0")) == count
    assert target.redis().ask("mget in-base in-log").leaves() == [large, large]
    client.call("del in-base in-log")
    archivers[0].process.send_signal(signal.SIGSTOP)
    archivers[1].kill()
    archivers[1] = archive.archiver(node, "--keep", "2s", "--base-every", "1s")
    wait_for("old bases are pruned", lambda: client.call("incr count") and archive.ranges()[0][0] > moments[-1], pause_s=0.3)
    archivers[1].stop()
    archivers[0].process.send_signal(signal.SIGCONT)
    archive.await_now(node)
    [(oldest, _)] = archive.ranges()
    assert oldest <= now_ms() - 2000
    run(archive, "verify")
    restore(archive, target, "--replace", "--at", oldest)
    restore(archive, target, "--replace")
    assert target.redis().call("get count") == client.call("get count")


def round_trip(archive: Archive) -> None:
    for step in (write_sample, check_sample, rivals):
        with scope():
            step(archive)


def folder() -> None:
    round_trip(archive := Archive())
    assert archive.folder.stat().st_mode & 0o077 == 0


def s3() -> None:
    round_trip(archive := S3Archive())
    os.environ["AWS_SECRET_ACCESS_KEY"] = "wrong"
    assert "403" in run(archive, "verify", code=1)


def damage() -> None:
    """A restore stops at a lost object. It can then end at the last good moment, or go on once the object is back."""
    archive, node, target = Archive(), start_source(), start()
    archiver = archive.archiver(node)
    archive.await_now(node)
    node.redis().call("incr count")
    archiver.stop()
    number = len(list(archive.folder.glob("log/*/*")))
    for _ in range(2):
        node.redis().call("incr count")
        archiver.spawn()
        archive.await_now(node)
        archiver.stop()
    lost, part = sorted(archive.folder.glob("log/*/*"))[number], max(archive.folder.glob("bases/*/*"))
    sound = {path: path.read_bytes() for path in (lost, part)}
    part.write_bytes(sound[part][:-1])
    assert all(f"{part.name} is damaged" in said for said in (run(archive, "verify", code=1), restore(archive, target, code=1)))
    part.write_bytes(sound[part])
    lost.unlink()
    assert f"{lost.name} is missing" in run(archive, "verify", code=1)
    [good] = re.findall(r"is missing; the last good moment is \S+ and --before (\S+)", restore(archive, target, code=1))
    assert target.restart().redis().ask("set key 1").raw.startswith(b"-READONLY")
    assert "going on" in restore(archive, target, "--before", good) and target.redis().call("incrby count 0") == b"1"
    lost.write_bytes(sound[lost][:20] + bytes([sound[lost][20] ^ 1]) + sound[lost][21:])
    assert "nothing was deleted" in restore(archive, node, "--replace", code=1) and node.redis().call("incr count") == b"4"
    assert f"{lost.name} is damaged" in restore(archive, target := start(), code=1)
    lost.write_bytes(sound[lost])
    assert "going on" in restore(archive, target) and target.redis().call("get count") == b"3"


def deadlines() -> None:
    """A key of the base has expired by the time of the restore, but a change in the log has saved it."""
    archive, node, target = Archive(), start_source(), start()
    client, deadline = node.redis(), now_ms() + 4000
    client.pipeline([f"set {key} 1 pxat {deadline}" for key in ("saved", "lapsed")])
    client.pipeline([f"hsetex fields pxat {deadline} fields 2 saved 1 lapsed 1", "config set slowlog-max-len 7"])
    client.pipeline([*[("rpush", "large", "x" * 100_000)] * 30, f"pexpireat large {deadline}"])
    archive.archiver(node).await_line("saved a base")
    client.pipeline(["persist saved", "incr saved", "hpersist fields fields 1 saved", "persist large"])
    wait_for("the deadline passes", lambda: now_ms() > deadline)
    restore(archive, target, "--at", archive.await_now(node), "--settings")
    reads = ["mget saved lapsed", "hgetall fields", "llen large", "config get slowlog-max-len"]
    assert target.redis().pipeline(reads) == (expected := client.pipeline(reads))
    print("kept:", [reply.leaves() for reply in expected])


def young_namespace() -> None:
    """A namespace comes back with its options, although the archiver learnt of it after the moment. A change needs one more segment."""
    archive, node = Archive(), start_source()
    archive.archiver(node).await_line("saved a base")

    def check() -> None:
        restore(archive, target := start(), "--at", archive.await_now(node))
        assert (found := target.tool("ns", "list")) == (wanted := node.tool("ns", "list")), found + wanted

    node.tool("ns", *"create young --strict --ttl 1h --max-size 1MiB".split())
    node.tool("put", "key", "value", "--namespace", "young")
    check()
    node.tool("ns", *"alter young --ttl 2h --max-size 2MiB".split())
    for _ in range(2):
        archive.await_now(node)
    check()


def full_tenant() -> None:
    """Keys that a quorum namespace refuses are named, and do not keep the databases from their log."""
    archive, node = Archive(), start_source()
    node.tool("put", "key", "value")
    archive.archiver(node).await_line("saved a base")
    node.redis().call("set later 1")
    moment, target = archive.await_now(node), start()
    target.tool("put", "other", "x" * 2000)
    target.tool("ns", "alter", "default", "--max-size", "1KiB")
    wait_for("the namespace is full", lambda: "size limit" in attempt(built(), "put", "other", "x" * 2000, "--port", target.port).stderr)
    said = restore(archive, target, "--at", moment, "--quorum", "restore", code=1)
    assert "size limit reached" in said and "have refused 1 keys" in said, said
    assert target.redis().call("incr later") == b"2"


def gap() -> None:
    """The feed is trimmed while no archiver runs. The time in between is refused, and later moments have a new base."""
    archive, node, target = Archive(), start_source(), start()
    client, archiver = node.redis(), archive.archiver(node)
    archive.await_now(node)
    archiver.stop()
    lost = now_ms() + 100
    client.call("feed on keep 1000")

    def first_ms() -> int:
        client.call("incr count")
        return int(re.findall(rb"feed_first_id:(\d+)", client.call("feed status"))[0])

    wait_for("the feed is trimmed", lambda: first_ms() > lost)
    client.call("feed on keep 86400000")
    archiver.spawn()
    archiver.await_line(r"(?s)trimmed before it was archived.*saved a base")
    assert "the log does not have" in restore(archive, target, "--at", lost, code=1)
    restore(archive, target, "--at", archive.await_now(node))
    assert target.redis().call("get count") == client.call("get count")


def switch() -> None:
    """The archiver of a mirror waits. After a switch it goes on with the chain, without a base."""
    archive, east, west, target = Archive(), start_source(), start(), start()
    archiver = archive.archiver(east)
    Process("follower", built(), "mirror", "follow", f"{east.host}:{east.port}", "--port", west.port)
    wait_for("the mirror has its base", lambda: b"feed_role:mirror" in west.redis().call("feed status"))
    archive.archiver(west).await_line("waiting: the role of this cluster is mirror")
    archive.await_now(east)
    east.redis().call("rpush regions east")
    west.tool("mirror", "switch", f"{east.host}:{east.port}")
    west.redis().call("rpush regions west")
    archive.await_now(west)
    archiver.await_line("waiting: the role of this cluster is mirror")
    assert archive.tool("archive", "--list").count("base ") == 1
    restore(archive, target)
    assert target.redis().ask("lrange regions 0 -1").leaves() == [b"east", b"west"]


def runbook() -> None:
    """The commands of "Undo a bad deploy", as the manual has them. Then the restore itself is undone."""
    archive, node, spare = Archive(), start_source(), start()
    client, archiver = node.redis(), archive.archiver(node)
    node.tool("put", "session", "old")
    archive.await_now(node)
    node.tool("put", "session", "new")
    client.pipeline(["set order:1 paid", "flushall", "set order:2 paid"])
    ruined = archive.await_now(node)
    section = (ROOT / "docs/operations/archive.md").read_text().split("## Undo a bad deploy")[1].split("\n## ")[0]
    script = "".join(re.findall(r"(?s)```sh\n(.*?)```", section))
    names = [f"ARCHIVE={archive.folder}", f"RINGKV_ADDRESS=127.0.0.1:{node.port}", f"SPARE=127.0.0.1:{spare.port}", f"PROGRAM={built()}"]
    print(output("env", *names, "BAD=flushall", "bash", "-euc", f'exec 2>&1; ringkv() {{ "$PROGRAM" "$@"; }}\n{script}'))
    assert [one.redis().ask("keys *").leaves() for one in (node, spare)] == [[b"order:1"]] * 2
    assert node.tool("get", "session").strip() == "new"
    archiver.await_line(r"(?s)new history.*saved a base")
    for moment, key in [(archive.await_now(node), b"order:1"), (ruined, b"order:2")]:
        restore(archive, spare, "--replace", "--quorum", "keep", "--at", moment)
        assert spare.redis().ask("keys *").leaves() == [key]


CASES = {case.__name__: case for case in (folder, s3, released, damage, deadlines, young_namespace, full_tenant, gap, switch, runbook)}


def main(given: argparse.Namespace) -> None:
    if given.write_sample:
        write_sample(archive := Archive())
        shutil.copytree(archive.folder, SAMPLES / output(built(), "--version").split()[1])
    for name in given.cases:
        with scope():
            CASES[name]()
        print(f"ok {name}", flush=True)


parser = options(__doc__)
parser.add_argument("cases", nargs="+", choices=CASES)
parser.add_argument("--write-sample", action="store_true", help="first store an archive of this release among the test vectors")
run_test(main, parser)
