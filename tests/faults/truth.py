"""What real nodes show to their operator: the modes of files, the log, errors of TLS, and metrics. Arguments select parts."""

import argparse
import os
import re
import shutil
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from tests.harness.nodes import HTTP, Node, Site, await_whole, cluster, leader_of, member
from tests.harness.processes import CPUS, Process, attempt, built, defer, new_path, options, output, run_test, scope, wait_for, workers
from tests.harness.resp import Connection
from tests.ringkv_client import Client, Error

SMALL = ["--vnodes", 16, "--quiet", "true"]
# Above the last bound of the histograms, which no request reaches by itself.
WAIT_MS = 5_500
USAGE = ["namespace_requests_total", "namespace_errors_total"]
NAMED_MAX = 64


def lone(*flags: object, site: Site | None = None) -> Node:
    return Node("--cores", 0, "--memory", "64MiB", "--spin-us", 0, *SMALL, *flags, site=site).ready()


def page(node: Node) -> str:
    with HTTP.open(f"http://{node.host}:{node.admin_port}/", timeout=30) as answer:
        return str(answer.read().decode())


def open_to_others(folder: Path) -> list[str]:
    """What the group or others have any permission for. Three files hold no data."""
    paths = [path for path in folder.rglob("*") if path.parent != folder or path.name not in ("lock", "LAYOUT", "ARCHIVE")]
    return [str(path.relative_to(folder)) for path in paths if path.stat().st_mode & 0o077]


@scope()
def private_files() -> None:
    umask = os.umask(0)
    defer(lambda: os.umask(umask))
    data, archive, copies = given = [new_path(name) for name in ("data", "archive", "copies")]
    for path in given:
        path.mkdir(0o755)
    (node,) = cluster([Site(data=data)], *SMALL)
    node.tool("feed", "on")
    node.redis().call("set card 4111")
    node.tool("snapshot", "monday")
    node.tool("backup", copies / "backup")
    output(built(), "export", copies / "export", "--port", node.redis_port)
    for is_old in (False, True):
        archiver = Process("archiver", built(), "archive", archive, "--port", node.port)
        archiver.await_line("archiving to" if is_old else "saved a base")
        archiver.kill()
        node.stop()
        for path in given:
            assert any(path.iterdir()) and path.stat().st_mode & 0o777 == 0o755, path
            assert not (found := open_to_others(path)), f"others may use {found[:3]} in {path.name}"
        if not is_old:
            # Release 0.1.15 had these modes, and no audit log.
            shutil.rmtree(data / "audit", ignore_errors=True)
            for path in [*data.rglob("*"), *archive.rglob("*")]:
                path.chmod(0o755 if path.is_dir() else 0o644)
            node.restart().await_answers("all")


@scope()
def dead_node() -> None:
    *others, lost = nodes = cluster(3, *SMALL)
    for node in nodes:
        wait_for("all nodes are heard", partial(hears_all, node))
    name = f"node 3 at {lost.host}:{lost.port}"
    lost.tool("ns", "create", "single", "--replicas", 1)
    lost.tool("ns", "alter", "default", "--default-level", "one")
    lost.tool("put", "old", "value", "--level", "all")
    # A slow start may have left lines.
    for node in others:
        node.log_start = node.log.stat().st_size
    lost.kill()
    for node in others:
        node.await_line(f"{name} is down")
    others[0].tool("ns", "empty", "default", "--yes")
    # The dead node alone is a quorum of some keys.
    warned = attempt(built(), "ns", "empty", "single", "--yes", "--port", others[0].port)
    assert warned.returncode == 1 and "is decided" in warned.stderr and warned.stderr.strip().endswith(": 3"), warned
    assert lost.restart().client().get(b"old") is None
    for node in others:
        node.await_line(f"(?s){name} is down.*{name} is up again")


@scope()
def restore_without_a_node() -> None:
    """A database cannot be spread while a node is down. The restore says so, and brings the keys."""
    source, file = cluster(2, *SMALL)[0], new_path("backup")
    source.tool("database", "spread", 0)
    source.redis().call("set key value")
    source.tool("backup", file)
    first, _, lost = nodes = cluster(3, *SMALL)
    await_whole(nodes)
    lost.kill()
    first.await_line("node 3 at .* is down")
    said = attempt(built(), "restore", file, "--host", first.host, "--port", first.port)
    assert said.returncode == 1 and "needs an answer from every node" in said.stderr, said
    assert first.redis().call("get key") == b"value"


def hears_all(node: Node) -> bool:
    return "3 of 3 nodes answer" in page(node)


@scope()
def stopped_core() -> None:
    node = lone()
    (node.data / "LAYOUT").unlink()
    wait_for("the core stops", lambda: node.redis().ask("set a b").is_error)
    node.await_line("core 0 stopped acknowledging: .*LAYOUT")


def certificates() -> Path:
    """The files of a node with a CA of its own."""
    output(built(), "certs", "--dir", path := new_path("certs"), "127.0.0.1")
    return path / "127.0.0.1"


@scope()
def other_ca() -> None:
    ours, theirs = certificates(), certificates()
    (node,) = cluster(1, *SMALL, "--tls-dir", ours)
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        context = ssl.create_default_context(cafile=ours / "ca.crt")
        context.load_cert_chain(theirs / "tls.crt", theirs / "tls.key")
        context.maximum_version = version
        assert Client(node.host, node.port, tls=context).ping()
        with context.wrap_socket(node.redis().socket, server_hostname=node.host) as line:
            line.sendall(b"PING\r\n")
            assert line.recv(100) == b"+PONG\r\n"


@scope()
def node_of_other_ca() -> None:
    ours, theirs, sites = certificates(), certificates(), [Site(), Site()]
    # The second node trusts the first, so it gets as far as its hello.
    (theirs / "ca.crt").write_text((theirs / "ca.crt").read_text() + (ours / "ca.crt").read_text())
    founders = ",".join(f"{number}={site.host}:{site.ports[0]}" for number, site in enumerate(sites, 1))
    flags = [*SMALL, "--founders", founders, "--tls-plain", "never", "--tls-dir"]
    for node in [member(1, sites[0], *flags, ours), member(2, sites[1], *flags, theirs)]:
        node.await_line("the caller's certificate is not from a CA")


def metric(node: Node, name: str, label: str = "") -> float:
    """0 if there is no such series."""
    return sum(float(value) for row, labels, value in node.metrics().rows if row == name and label in labels)


def publish(node: Node) -> None:
    """Waits until the metrics have all that has happened. Each core publishes a ping that was sent afterwards."""
    for _ in range(2):
        pings = node.metrics().values("requests_total", '"ping"')
        for core in range(len(pings)):
            Client(node.host, node.port, core=core).ping()
        wait_for("all cores publish", partial(has_more_pings, node, pings))


def has_more_pings(node: Node, before: list[float]) -> bool:
    return all(now > earlier for now, earlier in zip(node.metrics().values("requests_total", '"ping"'), before))


def slowest_count(node: Node) -> float:
    """The requests above the last bound of the histograms, which is 5 s."""
    publish(node)
    rows = [(labels, float(value)) for name, labels, value in node.metrics().rows if name.endswith("request_duration_seconds_bucket")]
    return sum(value for labels, value in rows if "+Inf" in labels) - sum(value for labels, value in rows if 'le="5"' in labels)


def wait_in_all_ways(node: Node) -> None:
    node.redis().call(f"config set slowlog-log-slower-than {WAIT_MS * 900} latency-monitor-threshold {WAIT_MS * 9 // 10}")
    commands = [f"blpop none {WAIT_MS / 1000}", f"xread block {WAIT_MS} streams none $", f"xread block {WAIT_MS} streams __feed__ $"]
    commands.append(f"wait 2 {WAIT_MS}")
    (subscriber := node.redis()).call("subscribe news")
    (writer := node.redis()).call("set a b")
    before = slowest_count(node)
    with workers(2 * len(commands)) as (pool, _):
        calls = [pool.submit(node.client().redis, *command.split()) for command in commands]
        for call in calls + [pool.submit((writer if command.startswith("wait") else node.redis()).call, command) for command in commands]:
            call.result()
    node.redis().call("publish news late")
    assert subscriber.read().leaves()[-1] == b"late"
    node.redis().call(f"client pause {WAIT_MS} write")
    with workers(1) as (pool, _):
        call = pool.submit(node.client().redis, "set", "a", "c")
        node.redis().call("set a d")
        call.result()
    assert (count := slowest_count(node) - before) == 0, f"{count} requests are said to have taken over 5 s"
    assert [node.redis().ask(command).leaves() for command in ("slowlog get", "latency latest")] == [[], []]


@scope()
def asked_waits() -> None:
    node = lone("--cores", ",".join(map(str, CPUS[:2])), "--memory", "128MiB")
    node.tool("feed", "on")
    wait_in_all_ways(node)
    (sleeper := node.redis()).call(f"debug sleep {WAIT_MS / 1000}")
    sleeper.call("ping")
    assert slowest_count(node) == 0, "an operator's command counts"


@scope()
def asked_waits_in_cluster() -> None:
    nodes = cluster(3, *SMALL)
    nodes[0].tool("feed", "on")
    leader = leader_of(nodes)
    follower, lost = (node for node in nodes if node is not leader)
    # WAIT then waits for its whole time.
    lost.kill()
    wait_in_all_ways(follower)
    assert slowest_count(leader) == 0


@scope()
def long_polls() -> None:
    source, mirror = lone(), lone()
    source.tool("feed", "on")
    Process("follower", built(), "mirror", "follow", f"{source.host}:{source.port}", "--port", mirror.port).await_line("in sync")
    publish(source)
    timed, calls = metric(source, "request_duration_seconds_count", '"call"'), metric(source, "requests_total", '"call"')
    wait_for("the follower polls", lambda: metric(source, "requests_total", '"call"') > calls + 3)
    assert metric(source, "request_duration_seconds_count", '"call"') == timed, "the polls of a mirror are timed"
    source.client().in_words("catalog", ["policies"], zero=0)
    source.client().redis("get", "a")
    publish(source)
    assert metric(source, "request_duration_seconds_count", '"catalog"') == 0
    assert metric(source, "request_duration_seconds_count", '"call"') == timed + 1


def usage(node: Node) -> dict[str, tuple[float, float]]:
    """The requests and errors of each label."""
    publish(node)
    rows = node.metrics().rows
    counts = [{labels.split('"')[1]: float(value) for name, labels, value in rows if name == wanted} for wanted in USAGE]
    return {label: (requests, counts[1][label]) for label, requests in counts[0].items()}


def use_namespaces(node: Node) -> None:
    ids = {name: int(row["id"]) for name, row in node.client().namespaces().items()}
    node.redis().call("acl setuser reader on >secret ~* +@read")
    node.client().redis("set", "text", "a")
    before = usage(node)
    for core in range(len(node.metrics().values("connections"))):
        client, reader = Client(node.host, node.port, core=core), Client(node.host, node.port, b"secret", user="reader", core=core)
        for name in ("plain", "strict", "merging"):
            client.namespace = reader.namespace = ids[name]
            assert client.multi_get([b"x", b"y", b"z"]) == [None] * 3 and client.get(b"x") is None
            assert fails(partial(reader.put, b"x", b"")) and fails(partial(client.call, "scan", vnode=99, limit=0, flags=0, cursor=b""))
        assert fails(partial(client.redis, "incr", "text")) and client.redis("get", "x", database=3) is None
    cores = core + 1
    # A client that begins with ASKING is not redirected.
    Connection(node.slots_port).pipeline(["asking"] + ["get x"] * 19 + ["get"])
    node.redis().pipeline(["get x"] * 20 + ["get"])
    (connection := node.redis()).call("select 3")
    connection.pipeline(["get x"] * 20 + ["incrby x y"])
    after = usage(node)
    added = {label: tuple(now - then for now, then in zip(after[label], before.get(label, (0, 0)))) for label in after}
    assert {label: counts for label, counts in added.items() if any(counts)} == {
        "plain": (4 * cores, 2 * cores),
        "strict": (4 * cores + 21, 2 * cores + 1),
        "merging": (5 * cores + 21, 2 * cores + 1),
        "(databases)": (cores + 22, cores + 1),
    }, added
    for name in ("plain", "strict", "merging", "(databases)"):
        assert metric(node, "namespace_request_duration_seconds_count", f'"{name}"') > 0
    row = re.search(r"errors/s.*?<td>plain<(.*?)<tr>", page(node))
    assert row and row[1].endswith("s"), "the page has no p99 of the namespace"


def fails(request: Callable[[], object]) -> bool:
    with suppress(Error):
        request()
        return False
    return True


@scope()
def namespaces() -> None:
    flags = ["--redis-cluster-port", 0, "--redis-cluster-namespace", "strict"]
    for nodes in ([lone("--cores", ",".join(map(str, CPUS[:2])), "--memory", "128MiB", *flags)], cluster(3, *SMALL, *flags)):
        for words in ("plain", "strict --strict", "merging --on-conflict crdt --redis-database 3"):
            nodes[0].tool("ns", "create", *words.split())
        wait_for("the port shows the namespace", partial(shows_namespace, nodes[-1]))
        use_namespaces(nodes[-1])


def shows_namespace(node: Node) -> bool:
    return not Connection(node.slots_port).pipeline(["asking", "get x"])[1].is_error


@scope()
def many_namespaces() -> None:
    node = lone()
    client = node.client()
    for number in range(NAMED_MAX + 5):
        client.namespace = client.create_merging(f"team-{number}", "newest")
        client.get(b"x")
    found = usage(node)
    assert len(found) == NAMED_MAX + 2 and found["(other)"] == (5, 0), f"{len(found)} series"
    node.tool("ns", "remove", removed := next(label for label in found if label.startswith("team")), "--yes")
    client.namespace = client.create_merging("late", "newest")
    client.get(b"x")
    found = usage(node)
    assert (found["late"], found["(other)"], removed in found) == ((1, 0), (5, 0), False)


PARTS: list[Callable[[], None]] = [private_files, dead_node, restore_without_a_node, stopped_core, other_ca, node_of_other_ca]
PARTS += [asked_waits, asked_waits_in_cluster, long_polls, namespaces, many_namespaces]


def check(given: argparse.Namespace) -> None:
    parts = {part.__name__: part for part in PARTS}
    for name in given.parts or parts:
        parts[name]()
        print(f"{name}: right")


if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("parts", nargs="*", help=", ".join(part.__name__ for part in PARTS))
    run_test(check, parser)
