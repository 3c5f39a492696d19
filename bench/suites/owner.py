"""The row `owner` of scripts/bench.sh: three of the 320 cores of docs/operations/sizing.md, at their full size.

Three one-core nodes hold 9.4 million keys of 1 KiB each, with 512 MiB of memory. The load is ten gets for each put, at `quorum`, on uniform
keys, in an open loop. Bare servers do the same messages, reads and log writes and nothing else, so they are the machine's limit. Kvrocks is
the peer for gets at `one`. It replicates asynchronously, so it has no quorum to compare.
"""

import itertools
import os
import re
import shutil
import statistics
import time
from contextlib import closing
from pathlib import Path

from tests.harness.nodes import Node, join
from tests.harness.peers import Peer, stolen_seconds
from tests.harness.processes import Missing, defer, new_path, scope, wait_for
from tests.harness.resp import Connection

from .bench_fleet import GETS_PER_PUT, mixed_pass, start
from .loadgen import finish, requests
from .measure import KEY_BYTES, MIB, NODE_CPU, VALUE_BYTES, Meter, scaled
from .report import bounded, note, result
from .servers import Several, counts, founded, merged, start_kvrocks, three_bare

ROW = "owner"
KEYS, MEMORY_MIB = scaled(9_400_000, 100_000), scaled(512, 64)
VNODES = 32
OVERWRITTEN_SHARE = 0.25
PASSES = 3
SECONDS = scaled(5, 2)
AWAY_SECONDS = scaled(60, 5)
QUIET_SECONDS = scaled(10, 2)
# The goal for a get's CPU, over the bare servers'.
CPU_RATIO_MAX = 1.5
TAILS = ("get p99", "put p99")
# Each load draws its own keys, or it would find those of the last one in the cache.
SEEDS = itertools.count(1000)

# The passes of each figure.
Figures = dict[str, list[float]]


def node_flags(memory_mib: int) -> list[str]:
    return ["--cores", str(NODE_CPU), "--memory", f"{memory_mib}MiB"]


def listed(passes: list[float]) -> str:
    return " ".join(f"{one:.0f}" for one in passes)


def ratio(figure: str, ours: list[float], theirs: list[float], low: float | None = None, high: float | None = None) -> None:
    """Judges the medians, and shows all passes."""
    bounded(ROW, f"{figure} ({listed(ours)}; {listed(theirs)})", statistics.median(ours) / statistics.median(theirs), low, high, " ×")


def await_equal(nodes: list[Node]) -> None:
    """A fill at the highest rate leaves the slowest replica behind. Waits until no hints are left, and repair copies nothing more."""

    def is_quiet() -> bool:
        before = counts(nodes, "repair_received_total")
        time.sleep(QUIET_SECONDS)
        return counts(nodes, "repair_received_total") == before and not any(counts(nodes, "hints"))

    wait_for("the replicas are equal", is_quiet, 3600)


def filled(keys: int, memory_mib: int) -> tuple[list[Node], float]:
    """Nodes whose keys were written and partly overwritten, and the µs of CPU for each of those puts, with all background work."""
    nodes = founded(3, "--vnodes", str(VNODES), *node_flags(memory_mib))
    deep, again = ["--pipeline", 64, "--conns", 6], int(OVERWRITTEN_SHARE * keys)
    finish(start(nodes[0].target, keys, "--fill", *deep))
    finish(start(nodes[0].target, keys, "--mix", "put=1", "--requests", again, "--seed", next(SEEDS), *deep))
    await_equal(nodes)
    for node in nodes:
        merged(node)
    wait_for("the Merkle trees are built", lambda: sum(counts(nodes, "repair_dirty_leaves")) == 0, 900)
    cpu_us = 1e6 * Several(nodes).cpu_seconds() / (keys + again)
    written, read = (sum(counts(nodes, f"background_{way}_bytes_total")) / (keys + again) / 1000 for way in ("written", "read"))
    result(ROW, f"{keys:,} keys: a put of the fill", "", f"{cpu_us:.0f} µs, tables: {written:.1f} kB written, {read:.1f} kB read", None)
    return nodes, cpu_us


def highest_rates(target: str, *flags: object) -> list[float]:
    """Of 50 clients in a closed loop."""
    return [finish(start(target, KEYS, "--seconds", SECONDS, "--seed", next(SEEDS), *flags))["rate_reached"] for _ in range(PASSES)]


def cpu_us(servers: Several, keys: int, kind: str, rate: float, *flags: object) -> float:
    """The CPU of all servers for one request, in an open loop."""
    meter = Meter(servers)
    timing = ["--rate", round(rate), "--warmup", 0, "--seconds", SECONDS, "--seed", next(SEEDS), "--pipeline", 2]
    count = requests(finish(start(servers.everyone(), keys, "--mix", f"{kind}=1", *timing, *flags)))
    return meter.us_each(count)


def costs(servers: Several, keys: int, rate: float, *flags: object) -> dict[str, float]:
    """Gets and puts run apart, each at its share of the rate."""
    puts = rate / (GETS_PER_PUT + 1)
    return {"get": cpu_us(servers, keys, "get", rate - puts, *flags), "put": cpu_us(servers, keys, "put", puts, *flags)}


def by_figure(passes: list[dict[str, float]]) -> Figures:
    return {name: [one[name] for one in passes] for name in passes[0]}


def request_us(figures: Figures, fill_us: float) -> list[float]:
    return [(GETS_PER_PUT * get + put + fill_us) / (GETS_PER_PUT + 1) for get, put in zip(figures["get"], figures["put"])]


def latencies(servers: Several, rate: float) -> dict[str, float]:
    """A host may pause a busy virtual machine. Those pauses set the tail, so each pass counts them."""
    before = stolen_seconds()
    return mixed_pass(servers.everyone(), KEYS, rate, next(SEEDS), SECONDS) | {"stolen": 1000 * (stolen_seconds() - before)}


def show_stolen(passes: str, *sides: Figures) -> None:
    result(ROW, f"ms that the host stole: {passes}", "", "; ".join(listed(side["stolen"]) for side in sides), None)


@scope()
def beside_bare_servers(nodes: list[Node], rate: float, fill_us: float) -> tuple[Figures, Figures]:
    """Returns our figures at the rate, and at half of it. A put's background work counts as a whole put of the fill."""
    sides = [Several(nodes), three_bare(VALUE_BYTES, [node.data / "tables" for node in nodes])]
    passes = [[costs(side, KEYS, rate) | latencies(side, rate) for side in sides] for _ in range(PASSES)]
    ours, bare = (by_figure(list(side)) for side in zip(*passes))
    ratio("µs of CPU a get, over the bare servers'", ours["get"], bare["get"], high=CPU_RATIO_MAX)
    ratio("µs of CPU a put with background work, over theirs", [one + fill_us for one in ours["put"]], bare["put"], high=2.5)
    for name in ("get p50", "get p99", "put p50", "put p99"):
        ratio(f"{name} in µs, over theirs", ours[name], bare[name], high=1.5 if "p99" in name else None)
    show_stolen("ours; the bare servers'", ours, bare)
    # All servers share one CPU. These passes show what a full CPU does to any server's tail, and the tails while it has room.
    crowded = by_figure([latencies(sides[1], CPU_RATIO_MAX * rate) for _ in range(PASSES)])
    passes = [[costs(side, KEYS, rate / 2) | latencies(side, rate / 2) for side in sides] for _ in range(PASSES)]
    calm, bare_calm = (by_figure(list(side)) for side in zip(*passes))
    for name in TAILS:
        ratio(f"the bare servers' {name} at {CPU_RATIO_MAX} times the rate, over their own", crowded[name], bare[name])
    show_stolen(f"the bare servers' at {CPU_RATIO_MAX} times the rate", crowded)
    for name in ("get", "put", *TAILS):
        ratio(f"at half the rate: µs of {name if name in TAILS else 'CPU a ' + name}, over theirs", calm[name], bare_calm[name])
    show_stolen("both at half the rate", calm, bare_calm)
    return ours, calm


def disk_reads(nodes: list[Node], rate: float) -> None:
    metrics = ("disk_reads_total", "disk_read_bytes_total")
    before = [sum(counts(nodes, metric)) for metric in metrics]
    flags = ["--mix", "get=1", "--rate", round(rate), "--warmup", 0, "--seconds", SECONDS, "--seed", next(SEEDS)]
    gets = requests(finish(start(nodes[0].target, KEYS, *flags)))
    reads, size = ((sum(counts(nodes, metric)) - first) / gets for metric, first in zip(metrics, before))
    bounded(ROW, "disk reads a get", reads, high=1.05)
    bounded(ROW, "KiB of those reads", size / 1024, high=5.5)


def beside_rest(event: str, nodes: list[Node], rate: float, at_rest: Figures, high: float | None = 2) -> None:
    meanwhile = by_figure([latencies(Several(nodes), rate) for _ in range(PASSES)])
    for name in TAILS:
        ratio(f"{name} while {event}, over that at rest", meanwhile[name], at_rest[name], high=high)
    show_stolen(f"while {event}", meanwhile)


def node_returns(nodes: list[Node], rate: float, at_rest: Figures) -> None:
    nodes[2].kill()
    mixed_pass(Several(nodes[:2]).everyone(), KEYS, rate, next(SEEDS), AWAY_SECONDS)
    nodes[2].restart().await_answers("all")
    bounded(ROW, "from the start after kill -9 to gets at `all`", time.monotonic() - nodes[2].began, high=5, unit=" s")
    beside_rest("a node returns", nodes, rate, at_rest)


def node_joins(nodes: list[Node], rate: float, at_rest: Figures, calm: Figures) -> None:
    join(nodes, *node_flags(MEMORY_MIB))
    wait_for("the move begins", lambda: nodes[3].metrics().sum("repair_received_total"))
    began, before = time.monotonic(), nodes[3].metrics().sum("repair_received_total")
    beside_rest("a node joins", nodes[:3], rate, at_rest)
    beside_rest("a node joins, at half the rate", nodes[:3], rate / 2, calm, high=None)
    moved_mib = (nodes[3].metrics().sum("repair_received_total") - before) * (KEY_BYTES + VALUE_BYTES) / MIB
    bounded(ROW, "the move meanwhile", moved_mib / (time.monotonic() - began), unit=" MiB/s", digits=0)
    wait_for("the move ends", lambda: "nothing moves" in nodes[0].tool("cluster", "status"), 3600, pause_s=1)
    bounded(ROW, "the join took", time.monotonic() - nodes[3].began, unit=" s", digits=0)
    merged(nodes[3])
    share_bytes = KEYS * (KEY_BYTES + VALUE_BYTES) * 3 / 4
    bounded(ROW, "bytes that the new node wrote, over its share", nodes[3].written_bytes() / share_bytes, high=1.5, unit=" ×")


@scope()
def full_size() -> tuple[float, list[float], list[float]]:
    """Returns the rate of the open loops, the CPU for a request at that rate, and the highest rates of gets at `one`."""
    nodes, fill_us = filled(KEYS, MEMORY_MIB)
    for metric in ("table_bytes", "version_index_bytes", "filter_index_bytes"):
        bounded(ROW, f"{metric} a key and node", nodes[0].metrics().sum(metric) / KEYS, digits=1)
    at_one = highest_rates(nodes[0].target, "--mix", "get=1", "--level", "one")
    rates = highest_rates(nodes[0].target, "--preset", "owner")
    rate = statistics.median(rates) / 2
    bounded(ROW, f"half of the highest rate ({listed(rates)})", rate, unit="/s", digits=0)
    at_rest, calm = beside_bare_servers(nodes, rate, fill_us)
    bounded(ROW, "CPU a get at `one`", cpu_us(Several(nodes), KEYS, "get", rate, "--level", "one"), unit=" µs", digits=0)
    disk_reads(nodes, rate)
    bounded(ROW, "the most memory that a node had", max(node.peak_mib() for node in nodes), unit=" MiB", digits=0)
    node_returns(nodes, rate, at_rest)
    node_joins(nodes, rate, at_rest, calm)
    return rate, request_us(at_rest, fill_us), at_one


@scope()
def a_tenth(rate: float) -> list[float]:
    """Returns the CPU for a request."""
    keys = KEYS // 10
    nodes, fill_us = filled(keys, max(64, MEMORY_MIB // 10))
    return request_us(by_figure([costs(Several(nodes), keys, rate) for _ in range(PASSES)]), fill_us)


@scope()
def strict(rate: float) -> None:
    """The costs of a strict namespace with a tenth of the keys."""
    keys, chosen = KEYS // 10, ["--namespace", "strict"]
    nodes = founded(3, "--vnodes", str(VNODES), *node_flags(max(64, MEMORY_MIB // 4)))
    wait_for("the namespace is made", lambda: nodes[0].tool("ns", "create", "strict", "--strict") or True, 30, pause_s=1)
    finish(start(nodes[0].target, keys, "--fill", "--pipeline", 64, "--conns", 6, *chosen))
    merged(nodes[0])
    fill_us = 1e6 * Several(nodes).cpu_seconds() / keys
    got = costs(Several(nodes), keys, rate, *chosen)
    result(ROW, "a strict namespace: CPU a get; a put with background work", "", f"{got['get']:.0f}; {got['put'] + fill_us:.0f} µs", None)


def limit_memory(peer: Peer) -> None:
    """Puts a server into a new control group, which counts its page cache too."""
    own = re.search(r"(?m)^\d+:memory:/(.*)$", Path("/proc/self/cgroup").read_text())
    parent, limit = (f"memory/{own[1]}", "memory.limit_in_bytes") if own else ("", "memory.max")
    group = Path("/sys/fs/cgroup", parent, f"ringkv-bench-{peer.pid}")
    try:
        group.mkdir()
        defer(group.rmdir)
        defer(peer.kill)
        (group / limit).write_text(str(MEMORY_MIB * MIB))
        (group / "cgroup.procs").write_text(str(peer.pid))
    except OSError as error:
        raise Missing(f"no control group can limit the page cache of Kvrocks: {error}") from error


def drop_page_cache(folder: Path) -> None:
    for path in folder.rglob("*.sst"):
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def kvrocks_folder() -> Path:
    """All keys in one sorted run, which is the best case for reads."""
    bulk: dict[str, object] = {"rocksdb.disable_auto_compactions": "yes", "rocksdb.write_options.disable_wal": "yes"}
    first = start_kvrocks(bulk, cpu=None)
    finish(start(first.target, KEYS, "--fill", "--pipeline", 64, "--conns", 4))
    with closing(Connection(first.port)) as link:
        link.call("compact")
        time.sleep(1)
        wait_for("Kvrocks has compacted", lambda: b"is_compacting:no" in link.call("info rocksdb"), 3600, pause_s=1)
    first.stop()
    return first.data


@scope()
def kvrocks_rates() -> list[float]:
    """Each of three servers has all keys. Half of its memory is its block cache, which holds its indexes and filters."""
    folders = [kvrocks_folder()]
    folders += [shutil.copytree(folders[0], new_path("copy")) for _ in range(2)]
    peers = Several([start_kvrocks({"dir": folder, "rocksdb.block_cache_size": MEMORY_MIB // 2, "workers": 8}) for folder in folders])
    for peer, folder in zip(peers.servers, folders):
        assert isinstance(peer, Peer)
        limit_memory(peer)
        drop_page_cache(folder)
    note(f"Kvrocks while its caches fill: {listed(highest_rates(peers.everyone(), '--mix', 'get=1'))}")
    return highest_rates(peers.everyone(), "--mix", "get=1")


def owner() -> None:
    rate, full_us, at_one = full_size()
    result(ROW, "gets a second at `one`", "", listed(at_one), None)
    ratio("µs of CPU a request at full size, over that at a tenth", full_us, a_tenth(rate), high=1.2)
    strict(rate)
    ratio("gets a second at `one`, over Kvrocks's", at_one, kvrocks_rates(), low=1.5)
