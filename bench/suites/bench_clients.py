"""The row `clients` of scripts/bench.sh: the native clients at six nodes in three racks. Their programs are in bench/clients.

Each client knows one address, and has its default settings. A figure of `routing` is the worse one of the blocking and the async client.
"""

import itertools
import json
import statistics
import time
from collections.abc import Callable
from functools import partial

from tests.harness.clients import BUILDS, build, install_wheel
from tests.harness.faults import cause
from tests.harness.nodes import Node, await_whole
from tests.harness.peers import Peer
from tests.harness.processes import CPUS, PATIENCE_S, ROOT, Process, free_ports, install, new_path, output, wait_for
from tests.harness.resp import Connection

from .measure import NODE_CPU, PASSES, pinned, scaled
from .report import bounded, note, result
from .servers import founded, start_redis, version_of

SOURCES = ROOT / "bench/clients"
PROGRAM = str(BUILDS / "release/bench-clients")
# As in those programs.
KEYS = [f"key:{number:012}" for number in range(1000)]
VALUE = "x" * 100
PAUSE_S = 0.3
# The default, and the level at which one node answers by itself, as in Redis.
LEVELS = ("quorum", "one")

# A namespace or `database`, and `get` or `put`.
Kind = tuple[str, str]
Reports = dict[Kind, list[dict[str, float]]]
GET = ("default", "get")
# The name of each kind, and the goal for its longest request in ms.
KINDS = {
    GET: ("get at quorum", 100),
    ("default", "put"): ("put at quorum", 500),
    ("database", "get"): ("GET of a database", 1500),
    ("database", "put"): ("SET of a database", 1500),
    ("strict", "get"): ("strict get", 1500),
    ("strict", "put"): ("strict put", 1500),
}


def six_nodes(cpus: list[int]) -> list[Node]:
    nodes = founded(6, "--cores", ",".join(map(str, cpus)), "--memory", "256MiB", racks="abcabc")
    await_whole(nodes)
    client = nodes[0].client()
    for key in KEYS:
        client.put(key.encode(), VALUE.encode())
    return nodes


def probe(node: Node, kinds: list[Kind], seconds: int, meanwhile: Callable[[], object] = lambda: None) -> Reports:
    """Runs a blocking and an async client for each kind. They are given only this node's address."""
    address, stop_file, reports = f"{node.host}:{node.port}", new_path("stop"), Reports()
    styles = itertools.product(kinds, ("blocking", "tokio"))
    probes = [(kind, Process("probe", PROGRAM, "probe", style, address, stop_file, *kind)) for kind, style in styles]
    for _, process in probes:
        process.await_line("ready")
    until = time.monotonic() + seconds
    meanwhile()
    time.sleep(max(0, until - time.monotonic()))
    stop_file.touch()
    for kind, process in probes:
        if process.process.wait(PATIENCE_S) != 0:
            raise process.failure()
        _, *errors, report = process.said().splitlines()
        if errors:
            note(f"{KINDS[kind][0]}: {errors[0]}")
        reports.setdefault(kind, []).append(json.loads(report))
    return reports


def routed(nodes: list[Node]) -> dict[tuple[str, str], float]:
    """The nodes' own counts of requests, by kind of data and route."""
    pages = [nodes[0].settled_metrics(), *(node.metrics() for node in nodes[1:])]
    labels = itertools.product(("namespace", "strict", "database"), ("direct", "forwarded"))
    return {pair: sum(page.sum("native_routed_total", 'data="%s",route="%s"' % pair) for page in pages) for pair in labels}


def healthy(nodes: list[Node]) -> None:
    before, reports = routed(nodes), probe(nodes[0], [*KINDS], scaled(10, 5))
    counts = {pair: count - before[pair] for pair, count in routed(nodes).items()}
    for data in ("namespace", "strict", "database"):
        share = 100 * counts[data, "direct"] / (counts[data, "direct"] + counts[data, "forwarded"])
        bounded("clients", f"right node and core first: {data}", share, low=99, unit=" %")
    reads = [report for (_, operation), both in reports.items() if operation == "get" for report in both]
    extra = max(100 * (report["hedges"] + report["retries"]) / report["requests"] for report in reads)
    bounded("clients", "extra reads in a healthy cluster", extra, high=2, unit=" %")
    # The machine's own pauses, which the figures of faults include.
    bounded("clients", "healthy: longest get at quorum", max(report["longest_ms"] for report in reports[GET]), unit=" ms", digits=0)


def failure(nodes: list[Node], node: Node, name: str, fault: str, repair: str) -> None:
    """The node that fails is the one whose address the clients were given."""
    reports = probe(node, [*KINDS], 6, partial(cause, nodes, fault, node.number))
    for kind, (what, goal_ms) in KINDS.items():
        longest_ms = max(report["longest_ms"] for report in reports[kind])
        bounded("clients", f"a node is {name}: longest {what}", longest_ms, high=goal_ms, unit=" ms", digits=0)
    bounded("clients", f"a node is {name}: errors", sum(report["errors"] for both in reports.values() for report in both), high=0, digits=0)
    cause(nodes, repair, node.number)
    await_whole(nodes)


def stutter(nodes: list[Node], node: Node) -> None:
    """The node is stopped for half of the time."""
    seconds, rounds = scaled(6, 2), []

    def pauses() -> None:
        for word in ("stop", "cont") * int(seconds / PAUSE_S / 2):
            cause(nodes, word, node.number)
            time.sleep(PAUSE_S)

    # All healthy passes come first, so that none has the aftermath of a pause.
    calm = [probe(node, [GET], seconds)[GET] for _ in range(PASSES)]
    rough = [probe(node, [GET], seconds, pauses)[GET] for _ in range(PASSES)]
    for style in range(2):
        slow, usual = (statistics.median(both[style]["p99_ms"] for both in passes) for passes in (rough, calm))
        rounds.append((slow / usual, slow, usual))
    ratio, slow, usual = max(rounds)
    bounded("clients", f"a node stutters: p99 of gets ({slow:.1f} over {usual:.1f} ms)", ratio, high=5, unit=" ×")
    bounded("clients", "a node stutters: errors", sum(report["errors"] for both in rough for report in both), high=0, digits=0)


def routing() -> None:
    """Each node has two cores, so that a client can miss the right one."""
    build("cargo", "build", "--quiet", "--release", cwd=SOURCES)
    nodes = six_nodes(CPUS[:2])
    nodes[0].tool("database", "spread", 0)
    nodes[0].tool("namespace", "create", "strict", "--strict")
    await_whole(nodes)
    healthy(nodes)
    failure(nodes, nodes[0], "frozen", "stop", "cont")
    failure(nodes, nodes[1], "killed", "kill", "restart")
    stutter(nodes, nodes[2])


def six_masters() -> Peer:
    """A Redis Cluster whose clients need as many connections as ours. Returns one of its nodes."""
    masters = [start_redis("--cluster-enabled", "yes", "--cluster-port", port) for port in free_ports(6)]
    output("redis-cli", "--cluster", "create", *(f"127.0.0.1:{master.port}" for master in masters), "--cluster-yes")
    links = [Connection(master.port) for master in masters]
    wait_for("the Redis Cluster forms", lambda: all(b"cluster_state:ok" in link.call("cluster info") for link in links))
    for key in KEYS:
        assert any(not link.ask(f"set {key} {VALUE}").is_error for link in links)
    return masters[0]


def cpu() -> None:
    """All servers share one CPU, and the client has another. redis-py has its parser in C, hiredis."""
    server = version_of("redis-server")
    build("cargo", "build", "--quiet", "--release", cwd=SOURCES)
    install_wheel("release")
    python = str(install("redis-py", "redis[hiredis]>=8,<9") / "bin/python")
    redis_rs = output("cargo", "pkgid", "--manifest-path", SOURCES / "Cargo.toml", "redis").strip().rpartition("@")[2]
    redis_py = output(python, "-c", "import redis; print(redis.__version__)").strip()
    result("clients", f"peers: redis-rs {redis_rs}, redis-py {redis_py}", "", server, None)
    ports = {**dict.fromkeys(LEVELS, six_nodes([NODE_CPU])[0].port), "redis": six_masters().port}
    for language, program, goal in (("Rust", [PROGRAM, "cpu"], 0.7), ("Python", [python, str(SOURCES / "cpu.py")], 0.5)):
        for style, tasks in (("blocking", 0), ("50 tasks", 50)):
            lines = {side: (*pinned(program), side, f"127.0.0.1:{port}", scaled(15, 3) / 10, tasks) for side, port in ports.items()}
            rounds = [{side: float(output(*line)) for side, line in lines.items()} for _ in range(PASSES)]
            for level in LEVELS:
                ratio, ours, theirs = statistics.median_low((us[level] / us["redis"], us[level], us["redis"]) for us in rounds)
                what = f"{language}, {style}: CPU a get at {level} ({ours:.1f} over {theirs:.1f} µs)"
                bounded("clients", what, ratio, high=goal, unit=" ×")
