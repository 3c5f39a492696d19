"""Races ringkv against its peers: scripts/bench.sh calls this.

Server and load have a CPU each, the same for all; peers and ringkv run in turn in one run, and what counts is the ratio. Every peer has the
settings that its users run it with, named in the table. A peer that is not installed makes its rows say so.
"""
import contextlib
import itertools
import json
import os
import re
import shutil
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial

from tests.harness.nodes import Node, leader_of
from tests.harness.peers import Peer
from tests.harness.processes import CPUS, Missing, built, folder, prepare, scope

from . import (
    bench_apps, bench_backup, bench_clients, bench_cold, bench_commands, bench_cores, bench_crowds, bench_earlier, bench_fleet,
    bench_groups, bench_growing, bench_import, bench_instructions, bench_json, bench_larger, bench_overview, bench_overwrite, bench_redis,
    bench_route, bench_spread, bench_tail, feed, feed_regions, figures, heal, measure, owner,
)
from .loadgen import SECONDS, load, requests, start_load
from .measure import KEY_BYTES, LOAD_CPU, MIB, NODE_CPU, PASSES, SCALE, VALUE_BYTES, WORK, Sampler, disk_usage, scaled
from .redis_loads import GET, REQUESTS, SET, race
from .report import bounded, note, result, results, say, table
from .servers import Several, bare_server, founded, merged, start_memcached, start_node, start_redis, three_bare, three_redis, version_of

# By the depth of the pipeline: CPU, rate and p99 of strict writes over Redis's.
STRICT_GOALS = {1: (0.7, None, None), 16: (0.4, 2.5, 0.5)}


def bounded_seconds(seconds):
    """Less of them in a quick look."""
    return max(1, int(seconds * min(1, SCALE)))


def cpu_of(server, *flags):
    """One pass of a load: µs of the server's CPU a request, requests a second."""
    before = server.cpu_seconds()
    report = load(server, *flags)
    spent = server.cpu_seconds() - before
    if report["errors"]:
        note("errors: %s" % report["errors"])
    return 1e6 * spent / requests(report), report["rate_reached"]


def spread(passes):
    return "%.2f (%.2f to %.2f)" % (statistics.median(passes), min(passes), max(passes))


# ----------------------------------------------------------------------------------------------------------------------------------
# cpu: what a request costs the server.

CPU_KEYS = ["--key-size", str(KEY_BYTES), "--value", "100"]
CPU_GOALS = {(50, 1): 0.70, (50, 16): 0.35, (50, 100): 0.25, (500, 1): 0.80}


def cpu_flags(conns, pipeline, mix, seconds=SECONDS):
    keys = ["--keys", str(scaled(1_000_000, 10_000)), *CPU_KEYS, "--dist", "uniform"]
    times = ["--warmup", "0.5", "--seconds", str(seconds)]
    return ["--closed", "--conns", str(conns), "--pipeline", str(pipeline), "--mix", mix, *keys, *times]


def cpu():
    servers = {}
    for name, start in (("redis-server", start_redis), ("memcached", start_memcached)):
        try:
            servers[version_of(name)] = start()
        except Missing as why:
            note(why)
    servers["ringkv"] = start_node("--memory", "2GiB")
    for server in servers.values():
        load(server, "--fill", "--conns", "50", "--pipeline", "16", "--keys", str(scaled(1_000_000, 10_000)), *CPU_KEYS)
    # Some times over all, so that nobody is measured on a cold cache.
    for server in servers.values():
        load(server, *cpu_flags(50, 16, "get=100", 2 * SECONDS))
    bare = bare_server(100)
    for (conns, pipeline), goal in CPU_GOALS.items():
        cpu_case({**servers, "bare": bare}, "get", conns, pipeline, goal)
    bare.kill()
    for conns, pipeline in CPU_GOALS:
        cpu_case(servers, "put", conns, pipeline, None)
    for server in servers.values():
        server.stop()


def cpu_case(servers, kind, conns, pipeline, goal):
    costs, rates = {name: [] for name in servers}, {name: [] for name in servers}
    for _ in range(PASSES):
        for name, server in servers.items():
            cost, rate = cpu_of(server, *cpu_flags(conns, pipeline, "%s=100" % kind))
            costs[name].append(cost)
            rates[name].append(rate)
    what = "%s 100 B, %d connections, P=%d: " % (kind, conns, pipeline)
    for name in servers:
        rate = statistics.median(rates[name])
        label = "a bare server" if name == "bare" else name
        result("cpu", what + label, "", "%s µs, %.0f/s" % (spread(costs[name]), rate), None, costs=costs[name], rates=rates[name])
    peers = [statistics.median(costs[name]) for name in servers if name not in ("ringkv", "bare")]
    if peers:
        ratio = statistics.median(costs["ringkv"]) / min(peers)
        note = "" if kind == "get" else " (durable, the peers' are not)"
        bounded("cpu", what + "server CPU over the best peer's" + note, ratio, high=goal, unit=" ×")


def memcached_port() -> None:
    memcached_cpu()
    memcached_failover()


@scope()
def memcached_cpu() -> None:
    """The memcached port beside memcached with one thread, and beside the Redis port with the same keys. None waits for a disk."""
    peer, version = start_memcached(), version_of("memcached")
    flags = ["--memcached-port", "0", "--memcached-database", "0", "--redis-durability", "interval"]
    node = start_node("--memory", "2GiB", *flags)

    def cost(server, target: str, flags: list[str]) -> float:
        server.target = target
        return cpu_of(server, *flags)[0]

    for dialect in ("memcached", "memcached-meta"):
        targets: list[tuple[Peer | Node, str]] = [(peer, f"{dialect}://127.0.0.1:{peer.port}"), (node, f"{dialect}://127.0.0.1:{node.memcached_port}")]
        for server, target in targets:
            server.target = target
            load(server, "--fill", "--conns", "50", "--pipeline", "16", "--keys", str(scaled(1_000_000, 10_000)), *CPU_KEYS)
        targets.append((node, f"redis://127.0.0.1:{node.redis_port}"))
        for kind, pipeline, goal in (("get", 1, 0.95), ("get", 16, 0.6), ("put", 16, 1.0)):
            flags = cpu_flags(50, pipeline, f"{kind}=100")
            theirs, ours, resp = zip(*([cost(server, target, flags) for server, target in targets] for _ in range(PASSES)))
            what = f"{dialect}, {kind} 100 B, P={pipeline}: {spread(ours)} µs of CPU over"
            median = statistics.median
            bounded("memcached", f"{what} {spread(theirs)} of {version}", median(ours) / median(theirs), high=goal, unit=" ×")
            bounded("memcached", f"{what} {spread(resp)} of the Redis port", median(ours) / median(resp), unit=" ×")
    node.stop()


STAMPEDE_CLIENTS = 1000


def stampede(ports: list[int], key: str) -> int:
    """Clients of all these ports ask for one key at once. Returns how many are told to compute it."""
    with contextlib.ExitStack() as stack:
        addresses = itertools.islice(itertools.cycle(("127.0.0.1", port) for port in ports), STAMPEDE_CLIENTS)
        clients = [stack.enter_context(socket.create_connection(address, 30)) for address in addresses]
        for client in clients:
            client.sendall(f"mg {key} N600\r\n".encode())
        replies = [stack.enter_context(client.makefile("rb")).readline() for client in clients]
    if others := set(replies) - {b"HD W\r\n", b"HD Z\r\n"}:
        raise RuntimeError(f"clients that miss a key got {others}")
    return replies.count(b"HD W\r\n")


def memcached_failover() -> None:
    """Three nodes lose their leader under a checked load in each dialect. Clients miss one key before and after that."""
    for dialect in ("memcached", "memcached-meta"):
        nodes = three_nodes("--memcached-port", "0").servers
        nodes[0].redis().pipeline(["set mark 1", "wait 2 0"])
        leader = leader_of(nodes)
        others = [node for node in nodes if node is not leader]
        what = f"{STAMPEDE_CLIENTS} clients miss one key"
        bounded("memcached", f"{what} on three nodes: told to compute it", stampede([node.memcached_port for node in nodes], "page"), 1, 1, digits=0)

        others[0].target = f"{dialect}://127.0.0.1:{others[0].memcached_port}"
        flags = ["--closed", "--conns", "50", "--pipeline", "4", "--keys", "20k", "--value", "100", "--mix", "get=50,put=45,del=5"]
        running = start_load(others[0], *flags, "--warmup", "0", "--seconds", "8", "--check", "--reconnect")
        time.sleep(3)
        leader.kill()
        report = running.report(120)
        got = f"{report['checked']} judged, {report['wrong']} wrong, {report['lost']} lost, errors: {report['errors'] or 'none'}"
        is_right = report["checked"] > 0 and not (report["wrong"] or report["lost"] or report["errors"])
        result("memcached", f"{dialect}: answers at a follower while the leader is killed", "all right", got, is_right)

        ports = [node.memcached_port for node in others]
        bounded("memcached", "the same key at the next leader: told to compute it", stampede(ports, "page"), high=0, digits=0)
        for node in others:
            node.kill()


# ----------------------------------------------------------------------------------------------------------------------------------
# hop: a request that another core owns.


def hop():
    if measure.LOAD_CPU is None:
        raise Missing("two CPUs are needed")
    cores = "%s,%s" % (NODE_CPU, measure.LOAD_CPU)
    node, costs = start_node("--memory", "1GiB", "--cores", cores), {}
    keys = ["--keys", str(scaled(100_000, 10_000)), *CPU_KEYS]
    load(node, "--fill", "--conns", "50", "--pipeline", "16", *keys)
    flags = ["--closed", "--conns", "50", "--pipeline", "16", "--mix", "get=100", *keys, "--warmup", "0.5", "--seconds", str(SECONDS)]
    share = []
    for _ in range(PASSES):
        for route in ("--routed", "--any"):
            before = node.cpu_seconds()
            report = load(node, *flags, route)
            costs.setdefault(route, []).append(1e6 * (node.cpu_seconds() - before) / requests(report))
            share.append(report["hops"] / requests(report))
    node.stop()
    direct, mixed = (statistics.median(costs[route]) for route in ("--routed", "--any"))
    # Over any connection only some hop: what one that does costs follows from their share.
    hopped = direct + (mixed - direct) / max(share)
    what = "get 100 B, P=16, to the owning core / over any (%.0f %% hop)" % (100 * max(share))
    result("hop", what, "", "%s / %s µs" % tuple(map(spread, costs.values())), None)
    bounded("hop", "CPU of a request that hops over a direct one's", hopped / direct, high=1.5, unit=" ×")
    peer = start_redis()
    load(peer, "--fill", "--conns", "50", "--pipeline", "16", *keys)
    cost = statistics.median(cpu_of(peer, *flags)[0] for _ in range(PASSES))
    bounded("hop", "the same over %s" % version_of("redis-server"), hopped / cost, high=0.8, unit=" ×")


# ----------------------------------------------------------------------------------------------------------------------------------
# million: the owner's promise.


def million():
    node = start_node("--memory", "4GiB")
    keys = ["--keys", str(scaled(10_000_000, 100_000)), *CPU_KEYS]
    load(node, "--fill", "--conns", "50", "--pipeline", "16", *keys)
    rate = str(scaled(1_000_000, 10_000))
    mix = ["--mix", "get=91,put=9", "--dist", "zipf:0.99", "--conns", "50", *keys]
    # As after some minutes of such a load: merges of the fill have ended, and what fits into memory is there.
    merged(node)
    sweep = ["--closed", "--pipeline", "100", "--conns", "50", *keys, "--warmup", "0"]
    entries = 0
    for _ in range(12):
        load(node, *sweep, "--mix", "get=100", "--dist", "uniform", "--seconds", str(bounded_seconds(10)))
        before, entries = entries, node.settled_metrics().sum("cell_cache_entries")
        if entries < 1.02 * before:
            break
    load(node, "--closed", *mix, "--pipeline", "100", "--warmup", "0", "--seconds", str(bounded_seconds(15)))
    before = node.cpu_seconds()
    report = load(node, "--rate", rate, *mix, "--warmup", "3", "--seconds", str(bounded_seconds(20)), "--html", os.path.join(WORK, "million.html"))
    spent = node.cpu_seconds() - before
    ops = report["ops"]
    p99 = max(op["p99_us"] for op in ops.values())
    result("million", "open loop at %s/s, 91 %% get 9 %% durable put: rate reached" % rate, "", "%.0f/s" % report["rate_reached"], None)
    result("million", "server CPU", "", "%.2f µs a request" % (1e6 * spent / requests(report)), None)
    for kind, op in ops.items():
        quantiles = tuple(op[name] for name in ("p50_us", "p99_us", "p999_us", "max_us"))
        result("million", "%s p50 / p99 / p99.9 / max" % kind, "", "%.0f / %.0f / %.0f / %.0f µs" % quantiles, None)
    reached = report["rate_reached"] >= 0.98 * float(rate)
    result("million", "p99 of the slower kind", "< 1000 µs", "%.0f µs" % p99, p99 < 1000 and reached, limit=report["generator_limit"])
    if report["generator_limit"]:
        result("million", "limit", "", report["generator_limit"], None)
    found = load(node, "--find-p99-us", "1000", *mix, "--warmup", "1", "--seconds", "5")
    best = "%.0f/s" % found["find"]["rate"] if found["find"]["rate"] else "none"
    result("million", "the highest rate that holds a p99 of 1 ms", "", "%s (%s)" % (best, found["find"]["limit"]), None)
    node.stop()


# ----------------------------------------------------------------------------------------------------------------------------------
# durable: every answer after its sync.


def durable():
    flags = ["--closed", "--conns", "50", "--pipeline", "16", "--mix", "put=100", "--keys", str(scaled(1_000_000, 10_000)), *CPU_KEYS]
    flags += ["--warmup", "1", "--seconds", str(SECONDS)]
    peer, node = start_redis(fsync="always"), start_node("--memory", "2GiB")
    rows = {version_of("redis-server"): (peer, []), "ringkv": (node, [])}
    for _ in range(PASSES):
        for server, reports in rows.values():
            reports.append(load(server, *flags))
    middle = {}
    for name, (_, reports) in rows.items():
        rate = statistics.median(report["rate_reached"] for report in reports)
        p99 = statistics.median(report["ops"]["put"]["p99_us"] for report in reports)
        middle[name] = (rate, p99)
        result("durable", "put, 50 connections, P=16, sync before the answer: " + name, "", "%.0f/s, p99 %.0f µs" % (rate, p99), None)
    node.stop()
    (their_rate, their_p99), (our_rate, our_p99) = middle.values()
    bounded("durable", "rate over %s appendfsync always" % version_of("redis-server"), our_rate / their_rate, low=1.5, unit=" ×")
    bounded("durable", "p99 over theirs", our_p99 / their_p99, high=0.5, unit=" ×")


# ----------------------------------------------------------------------------------------------------------------------------------
# disk: data much larger than memory. One fill each.

DISK_KEYS = scaled(16_000_000, 50_000)
DISK_MEMORY_MIB = 512


def db_bench(*flags, seconds_max=3600):
    """RocksDB's own benchmark, in its process, on the node's CPU: seconds, operations a second, CPU seconds."""
    half = str(DISK_MEMORY_MIB // 2 * MIB)
    words = ["taskset", "-c", str(NODE_CPU), "db_bench", f"--db={folder()}/rocksdb", "--key_size=%d" % KEY_BYTES, "--value_size=%d" % VALUE_BYTES,
             "--num=%d" % DISK_KEYS, "--cache_size=" + half, "--write_buffer_size=%d" % (64 * MIB), "--bloom_bits=10",
             "--compression_type=none",
             "--use_direct_reads=true", "--use_direct_io_for_flush_and_compaction=true", "--cache_index_and_filter_blocks=false",
             "--max_background_jobs=2", "--threads=1", "--statistics=false", *flags]
    try:
        process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    except FileNotFoundError:
        raise Missing("db_bench (rocksdb-tools) is not installed") from None
    out, err = process.communicate(timeout=seconds_max)
    found = re.search(r"^(\w+)\s*:\s*([\d.]+) micros/op (\d+) ops/sec", out.decode(), re.M)
    if not found:
        raise RuntimeError("db_bench said nothing of use: %s" % err.decode()[-300:])
    return float(found[3])


def children_seconds():
    times = os.times()
    return times.children_user + times.children_system


def disk():
    keys = ["--keys", str(DISK_KEYS), "--key-size", str(KEY_BYTES), "--value", str(VALUE_BYTES)]
    rocks = None
    try:
        version = version_of("db_bench")
        before = children_seconds()
        rate = db_bench("--benchmarks=filluniquerandom")
        rocks = {"fill": rate, "cpu": 1e6 * (children_seconds() - before) / DISK_KEYS, "version": version}
        # 32 threads, so that as many reads are under way as in `disk_gets`; each makes a share of them.
        reads = str(scaled(2_000_000, 20_000) // 32)
        rocks["reads"] = db_bench("--benchmarks=readrandom", "--use_existing_db=true", "--threads=32", "--reads=" + reads)
        rocks["missing"] = db_bench("--benchmarks=readmissing", "--use_existing_db=true", "--reads=%d" % scaled(2_000_000, 20_000))
    except Missing as why:
        note(why)
    shutil.rmtree(str(folder() / "rocksdb"), ignore_errors=True)
    node = start_node("--memory", "%dMiB" % DISK_MEMORY_MIB)
    before = node.cpu_seconds()
    report = load(node, "--fill", "--conns", "50", "--pipeline", "16", *keys, seconds_max=3600)
    cost, rate = 1e6 * (node.cpu_seconds() - before) / DISK_KEYS, report["rate_reached"]
    result("disk", "fill of %d keys × 1 KiB in random order, durable" % DISK_KEYS, "", "%.0f/s, %.2f µs CPU" % (rate, cost), None)
    if rocks:
        result("disk", "RocksDB filluniquerandom (log not synced)", "", "%.0f/s, %.2f µs CPU" % (rocks["fill"], rocks["cpu"]), None)
        bounded("disk", "CPU an insert over RocksDB's", cost / rocks["cpu"], high=0.7, unit=" ×")
        bounded("disk", "fill rate over RocksDB's", rate / rocks["fill"], low=1.0, unit=" ×")
    disk_gets(node, keys, rocks)
    flags = ["--closed", "--conns", "1", "--pipeline", "100", "--mix", "get=100", "--warmup", "2", "--seconds", str(2 * SECONDS)]
    # Keys one byte longer than those that were put.
    absent = ["--keys", str(DISK_KEYS), "--key-size", str(KEY_BYTES + 1), "--value", str(VALUE_BYTES)]
    report = load(node, *flags, *absent)
    result("disk", "absent keys, P=100", "", "%.0f/s" % report["rate_reached"], None)
    if rocks:
        ratio = report["rate_reached"] / rocks["missing"]
        bounded("disk", "over RocksDB's readmissing in its process (%.0f/s)" % rocks["missing"], ratio, low=1.0, unit=" ×")
    node.stop()


def fio_reads(tables, seconds):
    """4 KiB random reads at depth 32 of the node's own files, so of the same bytes wherever the host caches them: how many a second, and
    the µs of CPU each."""
    words = ["taskset", "-c", str(NODE_CPU), "fio", "--name=read", "--opendir=" + tables, "--file_service_type=random"]
    words += ["--readonly", "--rw=randread", "--bs=4k", "--iodepth=32", "--ioengine=io_uring", "--direct=1", "--time_based"]
    words += ["--runtime=%d" % seconds, "--output-format=json"]
    try:
        done = subprocess.run(words, capture_output=True, timeout=900, check=False)
    except FileNotFoundError:
        raise Missing("fio is not installed") from None
    if done.returncode:
        raise RuntimeError("fio: %s" % (done.stdout + done.stderr).decode()[-300:])
    # Remarks of its own come before the report.
    job = json.loads(done.stdout[done.stdout.index(b"{"):])["jobs"][0]
    iops = job["read"]["iops"]
    return iops, 1e4 * (job["usr_cpu"] + job["sys_cpu"]) / iops


def disk_gets(node, keys, rocks):
    """Gets of 32 at a time: over a connection each, where each pays its own way through the network, and 16 to a connection."""
    seconds = max(1, int(SECONDS))
    flags = ["--closed", "--mix", "get=100", *keys, "--dist", "uniform", "--warmup", "1", "--seconds", str(seconds)]
    shapes = {"32 connections, P=1": ["--conns", "32", "--pipeline", "1"], "2 connections, P=16": ["--conns", "2", "--pipeline", "16"]}
    alone, piped = shapes
    busy = load(node, *flags, *shapes[alone])
    got = "%.0f/s, p99 %.0f µs" % (busy["rate_reached"], busy["ops"]["get"]["p99_us"])
    result("disk", "get from disk, %s, right after the fill, merges running" % alone, "", got, None)
    merged(node)
    bare, costs, rates, p99s = [], [], {shape: [] for shape in shapes}, {shape: [] for shape in shapes}
    # A seed of its own for each load: the same one would ask for the same keys, which are cached by then.
    seeds = itertools.count(2)
    # A block of a table spans two pages.
    server_rates = {(shape, pages): [] for shape in shapes for pages in (1, 2)}
    for _ in range(PASSES):
        try:
            bare.append(fio_reads(os.path.join(node.data, "tables"), seconds))
        except Missing as why:
            note(why)
        for shape, shaped in shapes.items():
            for pages in (1, 2):
                server = bare_server(VALUE_BYTES, "--read", os.path.join(node.data, "tables"), "--read-pages", str(pages))
                server_rates[shape, pages].append(load(server, *flags, *shaped)["rate_reached"])
                server.kill()
            before = node.cpu_seconds()
            report = load(node, *flags, *shaped, "--seed", str(next(seeds)))
            rates[shape].append(report["rate_reached"])
            p99s[shape].append(report["ops"]["get"]["p99_us"])
            if shape == piped:
                # The second of warming up is the node's too.
                costs.append(1e6 * (node.cpu_seconds() - before) / (report["rate_reached"] * (seconds + 1)))
    for (shape, pages), reached in server_rates.items():
        result("disk", f"a bare server that reads {4 * pages} KiB for each get, {shape}", "", f"{statistics.median(reached):.0f}/s", None)
    for shape in shapes:
        got = "%.0f/s, p99 %.0f µs" % (statistics.median(rates[shape]), statistics.median(p99s[shape]))
        result("disk", "get from disk, %s, merges ended" % shape, "", got, None)
    result("disk", "CPU of such a get, %s" % piped, "", "%s µs" % spread(costs), None)
    if bare:
        iops, cost = (statistics.median(column) for column in zip(*bare))
        result("disk", "fio's 4 KiB random reads, depth 32", "", "%.0f/s, %.2f µs CPU" % (iops, cost), None)
        bounded("disk", "over them, %s" % alone, statistics.median(rates[alone]) / iops, low=0.4, unit=" ×")
        bounded("disk", "over them, %s" % piped, statistics.median(rates[piped]) / iops, low=0.6, unit=" ×")
    if rocks:
        for shape in shapes:
            ratio = statistics.median(rates[shape]) / rocks["reads"]
            bounded("disk", "%s, over RocksDB's readrandom of 32 threads (%.0f/s)" % (shape, rocks["reads"]), ratio, low=1.0, unit=" ×")


# ----------------------------------------------------------------------------------------------------------------------------------
# share: what a node holds of a large cluster's data.


def share():
    """The seed's share of a node: far more data than memory, filled, read, overwritten, and started again after kill -9."""
    count = scaled(40_000_000, 100_000)
    raw = count * (KEY_BYTES + VALUE_BYTES)
    free = shutil.disk_usage(WORK).free
    if free < 1.45 * raw:
        raise Missing("the disk has %.0f GB free, and this needs %.0f" % (free / 1e9, 1.45 * raw / 1e9))
    node = start_node("--memory", "512MiB")
    keys = ["--keys", str(count), "--key-size", str(KEY_BYTES), "--value", str(VALUE_BYTES)]
    reads = ["--closed", "--mix", "get=100", "--dist", "uniform", "--warmup", "1", "--seconds", str(2 * max(1, int(SECONDS)))]
    before, disk_peak = node.cpu_seconds(), Sampler(lambda: sum(disk_usage(node.data)))
    report = load(node, "--fill", "--conns", "50", "--pipeline", "16", *keys, seconds_max=3600)
    cost = 1e6 * (node.cpu_seconds() - before) / count
    what = "fill of %d keys × 1 KiB in random order, durable" % count
    result("share", what, "", "%.0f/s, %.2f µs CPU, gap %.0f ms" % (report["rate_reached"], cost, report["longest_gap_ms"]), None)
    bounded("share", "highest use of the disk meanwhile, over the data's bytes", disk_peak.finish() / raw, high=1.4, unit=" ×")
    merged(node)
    got = load(node, *reads, "--conns", "32", "--pipeline", "1", *keys)
    result("share", "get, depth 32, merges ended", "", "%.0f/s, p99 %.0f µs" % (got["rate_reached"], got["ops"]["get"]["p99_us"]), None)
    # Keys one byte longer than those that were put.
    absent = ["--keys", str(count), "--key-size", str(KEY_BYTES + 1), "--value", str(VALUE_BYTES)]
    got = load(node, *reads, "--conns", "1", "--pipeline", "100", *absent)
    result("share", "absent keys, P=100", "", "%.0f/s" % got["rate_reached"], None)
    disk_peak = Sampler(lambda: sum(disk_usage(node.data)))
    times = ["--warmup", str(bench_overwrite.SETTLE_SECONDS), "--seconds", str(bench_overwrite.HIGHEST_SECONDS)]
    got = load(node, "--closed", "--conns", "50", "--pipeline", "16", "--mix", "put=100", *keys, *times, seconds_max=3600)
    result("share", "overwriting, closed loop: rate, longest gap", "", "%.0f/s, %.0f ms" % (got["rate_reached"], got["longest_gap_ms"]), None)
    bounded("share", "highest use of the disk meanwhile, over the data's bytes", disk_peak.finish() / raw, high=1.4, unit=" ×")
    node.restart()
    bounded("share", "kill -9, then seconds to the ready line", node.start_seconds, high=5, unit=" s")
    node.stop()


# ----------------------------------------------------------------------------------------------------------------------------------
# memory: what a cached string takes.


def memory():
    keys, budget = scaled(4_000_000, 50_000), "%dMiB" % max(32, scaled(512))
    node = start_node("--memory", budget)
    flags = ["--keys", str(keys), *CPU_KEYS]
    load(node, "--fill", "--conns", "50", "--pipeline", "16", *flags)
    entries, held = 0, 0
    # Until the cache is full: its index is there from the start.
    for _ in range(10):
        load(node, "--closed", "--conns", "50", "--pipeline", "16", "--mix", "get=100", *flags, "--warmup", "0", "--seconds", str(2 * SECONDS))
        before, metrics = held, node.settled_metrics()
        entries, held = metrics.sum("cell_cache_entries"), metrics.sum("cell_cache_bytes")
        if held == before:
            break
    node.stop()
    bounded("memory", "a cached string of 16 B key and 100 B value (%d of them)" % entries, held / entries, high=160, unit=" B", digits=0)


# ----------------------------------------------------------------------------------------------------------------------------------
# knobs: what the flags of tuning.md give.

KNOBS = {
    "as it is": [],
    "--spin-us 20": ["--spin-us", "20"],
    "--spin-us 300": ["--spin-us", "300"],
    "--durability interval": ["--durability", "interval"],
    "--io epoll": ["--io", "epoll"],
    "--memory 128MiB": ["--memory", "128MiB"],
}


def knobs():
    """For each setting: one request at a time, reads and durable writes in a pipeline, and what an idle second costs."""
    keys = ["--keys", str(scaled(1_000_000, 10_000)), *CPU_KEYS]
    times = ["--warmup", "0.5", "--seconds", str(SECONDS)]
    for name, flags in KNOBS.items():
        node = start_node("--memory", "1GiB", *flags)
        load(node, "--fill", "--conns", "50", "--pipeline", "16", *keys)
        load(node, *cpu_flags(50, 16, "get=100", 2 * SECONDS))
        alone = load(node, "--rate", "2000", "--conns", "1", "--mix", "get=100", *keys, *times)["ops"]["get"]["p50_us"]
        before = node.cpu_seconds()
        time.sleep(1)
        idle = 100 * (node.cpu_seconds() - before)
        get_cost, get_rate = cpu_of(node, *cpu_flags(50, 16, "get=100"))
        put_cost, put_rate = cpu_of(node, *cpu_flags(50, 16, "put=100"))
        node.stop()
        got = (alone, idle, get_rate / 1e3, get_cost, put_rate / 1e3, put_cost)
        result("knobs", name, "", "get at 2k/s p50 %.0f µs, idle %.1f %% CPU, get %.0fk/s %.2f µs, put %.0fk/s %.2f µs" % got, None)


# ----------------------------------------------------------------------------------------------------------------------------------
# machine: what no server can be better than here.


def machine():
    """How long a thread that only reads the clock is kept from running, while another does the same on the other CPU."""
    gaps = built("gaps")
    cpus = [cpu for cpu in (NODE_CPU, measure.LOAD_CPU) if cpu is not None]
    running = [subprocess.Popen(["taskset", "-c", str(cpu), gaps, str(5 * SECONDS)], stdout=subprocess.PIPE) for cpu in cpus]
    for cpu, process in zip(cpus, running):
        said = json.loads(process.communicate(timeout=60)[0])
        got = "%.2f %% of the time; the longest %.1f ms" % (said["lost_percent"], said["longest_us"] / 1000)
        got += "; %d %% of them ended in the same 2 ms of every 100 ms" % said["ended_together_percent"]
        result("machine", "CPU %s: kept from running for over 0.5 ms at a time, all CPUs busy" % cpu, "", got, None)


# ----------------------------------------------------------------------------------------------------------------------------------
# cluster: three nodes on the node's CPU, against one node, and against Redis with two replicas that it waits for.


def three_nodes(*more: str):
    return Several(founded(3, *more))


def put_pass(server: Several, *flags: str) -> tuple[float, float, float]:
    """One pass of puts: µs of all servers' CPU a put, puts a second, and their p99 in µs."""
    before = server.cpu_seconds()
    report = load(server, *flags)
    return 1e6 * (server.cpu_seconds() - before) / requests(report), report["rate_reached"], report["ops"]["put"]["p99_us"]


def judge_puts(row: str, what: str, ours: tuple[float, ...], theirs: tuple[float, ...], pipeline: int) -> None:
    """Holds the figures of `put_pass` for strict data against Redis's."""
    cost, rate, p99 = (one / other for one, other in zip(ours, theirs))
    cost_max, rate_min, p99_max = STRICT_GOALS[pipeline]
    bounded(row, "%s, P=%d: CPU over Redis's" % (what, pipeline), cost, high=cost_max, unit=" ×")
    bounded(row, "rate over Redis's", rate, low=rate_min, unit=" ×")
    bounded(row, "p99 over Redis's", p99, high=p99_max, unit=" ×")


def cluster():
    goals = {1: 0.6, 16: 0.45}
    keys = ["--keys", "100000", *CPU_KEYS, "--warmup", "0.5", "--seconds", str(SECONDS), "--closed", "--conns", "50"]
    try:
        peers = three_redis()
    except Missing as why:
        peers = note(why)
    nodes, alone = three_nodes(), start_node("--memory", "1GiB", "--spin-us", "0")
    for server in (nodes, alone):
        load(server, "--fill", "--conns", "50", "--pipeline", "16", "--keys", "100000", *CPU_KEYS)
    bare = three_bare()
    for pipeline, goal in goals.items():
        ours, theirs, least = [], [], []
        for _ in range(PASSES):
            least.append(put_pass(bare, *keys, "--pipeline", str(pipeline), "--mix", "put=100"))
            ours.append(put_pass(nodes, *keys, "--pipeline", str(pipeline), "--mix", "put=100"))
            if peers:
                theirs.append(put_pass(peers, *keys, "--pipeline", str(pipeline), "--mix", "put=100"))
        what = "durable put at QUORUM, three nodes, 50 connections, P=%d: " % pipeline
        for name, rows in (("ringkv", ours), ("bare servers", least), ("Redis, two replicas, SET and WAIT 1", theirs)):
            if rows:
                middle = [statistics.median(row[at] for row in rows) for at in range(3)]
                result("cluster", what + name, "", "%.1f µs of all servers' CPU, %.0f/s, p99 %.0f µs" % tuple(middle), None)
        if theirs:
            ratio = [statistics.median(row[at] for row in ours) / statistics.median(row[at] for row in theirs) for at in range(3)]
            bounded("cluster", what + "CPU over Redis's", ratio[0], high=goal, unit=" ×")
            bounded("cluster", what + "rate over Redis's", ratio[1], low=2, unit=" ×")
            bounded("cluster", what + "p99 over Redis's", ratio[2], high=0.5, unit=" ×")
    costs = {"three": [], "one": [], "bare": []}
    for _ in range(PASSES):
        for name, server in (("three", nodes), ("one", alone), ("bare", bare)):
            costs[name].append(cpu_of(server, *keys, "--pipeline", "16", "--mix", "get=100")[0])
    what = "get, P=16: at QUORUM of three nodes / on one node"
    result("cluster", what, "", "%s / %s µs" % (spread(costs["three"]), spread(costs["one"])), None)
    bounded("cluster", "CPU of all nodes over one node's", statistics.median(costs["three"]) / statistics.median(costs["one"]), high=3, unit=" ×")
    result("cluster", "the same get at three bare servers", "", "%s µs" % spread(costs["bare"]), None)


def strict() -> None:
    """The databases of three nodes, against Redis with two replicas that it waits for, and against a node by itself."""
    peers, nodes = three_redis(), three_nodes("--redis-memory", "75%")
    time.sleep(5)
    first = leader_of(nodes.servers).number - 1
    ports = {"leader": nodes.servers[first].redis_port, "another node": nodes.servers[first - 1].redis_port}
    flags = ["--keys", "100000", *CPU_KEYS, "--warmup", "0", "--seconds", str(SECONDS), "--closed", "--conns", "50", "--mix", "put=100"]
    for pipeline in STRICT_GOALS:
        passes: dict[str, list[tuple[float, float, float]]] = {name: [] for name in (*ports, "Redis")}
        for name in PASSES * list(passes):
            nodes.target = "redis://127.0.0.1:%d" % ports.get(name, 0)
            passes[name].append(put_pass(nodes if name in ports else peers, *flags, "--pipeline", str(pipeline)))
        middle = {name: tuple(statistics.median(column) for column in zip(*rows)) for name, rows in passes.items()}
        for name, got in middle.items():
            result("strict", "SET, P=%d, at %s" % (pipeline, name), "", "%.1f µs of all servers' CPU, %.0f/s, p99 %.0f µs" % got, None)
        judge_puts("strict", "SET at the leader", middle["leader"], middle["Redis"], pipeline)
    peers.kill()
    alone = start_node("--memory", "1GiB", "--spin-us", "0")
    leader = nodes.servers[first]
    sets, gets = (race([leader, alone], command, 16, 2 * REQUESTS) for command in (SET, GET))
    bounded("strict", "GET at the leader, P=16: CPU over a lone node's", gets[0].cpu_us / gets[1].cpu_us, high=1.15, unit=" ×")
    busy = race([leader], "incr busy", 16, REQUESTS)[0]
    bounded("strict", "INCR of one key over SET of many, P=16: rate", busy.rate / sets[0].rate, low=0.5, unit=" ×")
    alone.stop()


def partitions() -> None:
    """A strict namespace on three nodes, against Redis with two replicas that it waits for, and against plain values of the same nodes."""
    peers, nodes = three_redis(), three_nodes("--redis-port", "off")
    time.sleep(3)
    ours = ["--namespace", str(nodes.servers[0].client().create_merging("accounts", "strict"))]
    flags = [*CPU_KEYS, "--warmup", "0", "--seconds", str(SECONDS), "--closed", "--conns", "50"]
    puts = [*flags, "--keys", "100000", "--mix", "put=100"]
    sides = {"strict": (nodes, ours), "quorum": (nodes, ["--level", "quorum"]), "Redis": (peers, [])}
    for pipeline in STRICT_GOALS:
        passes = [[put_pass(side, *puts, *more, "--pipeline", str(pipeline)) for side, more in sides.values()] for _ in range(PASSES)]
        middle = {name: tuple(statistics.median(column) for column in zip(*rows)) for name, rows in zip(sides, zip(*passes))}
        for name, got in middle.items():
            result("partitions", "put, P=%d, %s" % (pipeline, name), "", "%.1f µs of all servers' CPU, %.0f/s, p99 %.0f µs" % got, None)
        judge_puts("partitions", "put", middle["strict"], middle["Redis"], pipeline)
    bounded("partitions", "put over a plain put at quorum, P=16: CPU", middle["strict"][0] / middle["quorum"][0], high=1.2, unit=" ×")
    peers.kill()
    busy = put_pass(nodes, *flags, *ours, "--keys", "1", "--mix", "put=100", "--incr", "--pipeline", "16")[1]
    bounded("partitions", "INCRBY of one key over puts of many, P=16: rate", busy / middle["strict"][1], low=0.5, unit=" ×")
    for name, more in {"strict": ours, "one": ["--level", "one"], "quorum": ["--level", "quorum"]}.items():
        before = nodes.cpu_seconds()
        report = load(nodes, *flags, *more, "--keys", "100000", "--mix", "get=100", "--pipeline", "16")
        result("partitions", "get, P=16, %s" % name, "", "%.1f µs" % (1e6 * (nodes.cpu_seconds() - before) / requests(report)), None)


def conflicts() -> None:
    """CRDT counters against plain puts, the clock of a key with many writers, and how fast two halves heal."""
    os.environ["RINGKV_LOCAL"] = "1"
    nodes = three_nodes("--redis-port", "off")
    clients = [node.client() for node in nodes.servers]
    time.sleep(3)
    counters, carts, halves = (clients[0].create_merging(name, policy) for name, policy in [("a", "crdt"), ("b", "siblings"), ("c", "crdt")])
    flags = ["--keys", "100000", *CPU_KEYS, "--conns", "50", "--mix", "put=100", "--level", "quorum"]
    kinds = [[], ["--incr", "--namespace", str(counters)]]
    for pipeline, count in (("16", "300k"), ("1", "100k")):
        passes = [[put_pass(nodes, *flags, *kind, "--pipeline", pipeline, "--requests", count)[0] for kind in kinds] for _ in range(PASSES)]
        put_us, incr_us = (statistics.median(column) for column in zip(*passes))
        bounded("conflicts", "INCRBY over a put (%.1f µs), P=%s: CPU" % (put_us, pipeline), incr_us / put_us, high=1.3, unit=" ×")
    for writer in range(1000):
        client = nodes.servers[writer % 3].client()
        client.namespace = carts
        client.resolve(b"key", client.siblings(b"key")[0], b"%d" % writer)
    bounded("conflicts", "entries in the clock of a key with 1,000 writers", client.types("clock", "key")[b"replicas"], high=3, digits=0)
    clients[2].in_words("catalog", ["cut"], zero=0)
    for node in nodes.servers[::2]:
        load(node, "--fill", "--keys", "50000", "--incr", "--namespace", str(halves))
    clients[2].in_words("catalog", ["heal"], zero=0)
    begun = time.monotonic()
    while any(node.metrics().sum("hints") for node in nodes.servers) and time.monotonic() < begun + 60:
        time.sleep(0.1)
    for client in clients:
        client.namespace = halves
        while [value for _, value in client.scan(with_values=True)] != 50000 * [b"2"] and time.monotonic() < begun + 120:
            pass
    bounded("conflicts", "halves with 100,000 writes are equal and read back after", time.monotonic() - begun, high=10, unit=" s")


Rows = dict[str, Callable[[], object]]


def named(*rows: Callable[[], object], prefix: str = "") -> Rows:
    return {prefix + row.__name__: row for row in rows}


USUAL = named(machine, cpu, hop, million, durable, memory, disk)
# A word before a hyphen names all rows that begin with it. They run in this order.
ROWS: Rows = {
    **USUAL,
    **named(cluster, strict, conflicts, partitions),
    **named(share, knobs, bench_larger.larger, bench_redis.tls, bench_growing.growing, bench_instructions.instructions),
    **named(bench_overview.overview, bench_commands.commands, owner.owner, heal.heal),
    "redis": bench_redis.redis_port,
    "memcached": memcached_port,
    "import": partial(bench_import.run, []),
    "json": bench_json.row,
    "overwrite": bench_overwrite.run,
    "spread": bench_spread.run,
    "tail": bench_tail.run,
    "crowds-256MiB": partial(bench_crowds.run, "crowds-256MiB", 256),
    "crowds-2GiB": partial(bench_crowds.run, "crowds-2GiB", 2048),
    **named(bench_apps.spread, bench_apps.unspread, prefix="apps-"),
    "cold-nodes": bench_cold.run,
    **named(bench_cold.compression, bench_cold.logs, prefix="cold-"),
    **named(bench_groups.three, bench_groups.masters, bench_groups.growth, bench_groups.scaling, prefix="groups-"),
    **named(bench_cores.size, bench_cores.simulated, bench_cores.tail, bench_cores.resident, bench_cores.away, prefix="groups-"),
    **named(bench_route.unpipelined, bench_route.readonly, bench_route.queues, bench_route.joins, prefix="groups-"),
    **named(bench_backup.backup, bench_backup.bulk, prefix="groups-"),
    **named(bench_earlier.lone, bench_earlier.cores, bench_earlier.nodes, prefix="earlier-"),
    **named(bench_clients.routing, bench_clients.cpu, prefix="clients-"),
    **named(bench_fleet.balance, bench_fleet.latency, bench_fleet.costs, prefix="fleet-"),
    **named(feed.instructions, feed.build, feed.costs, feed.lag, feed.loss, feed.replay, feed.restore, prefix="feed-"),
    # It comes last, since it cuts this process off from the network.
    "feed-regions": feed_regions.regions,
}
FIGURES = named(figures.dsync, figures.fill, figures.reads, figures.restart, figures.expiry, figures.slow_reader, figures.sim)


def run_rows(rows: Rows, wanted: list[str], json_name: str) -> int:
    """Runs the wanted rows, prints the table and writes it as JSON. Returns the exit code."""
    unknown = [name for name in wanted if name not in rows]
    if unknown:
        say("no row is called %s; there are %s" % (unknown[0], ", ".join(rows)))
        return 2
    prepare()
    built()
    os.makedirs(WORK, exist_ok=True)
    say("node on CPU %s, load on CPU %s, scale %g, data in %s" % (NODE_CPU, LOAD_CPU, SCALE, WORK))
    for name in wanted:
        begun = time.monotonic()
        with scope(WORK):
            try:
                rows[name]()
            except Exception as error:  # noqa: BLE001 - a row that fails does not take the others along
                result(name, "the row could not be measured", "", "%s: %s" % (type(error).__name__, error), False)
            except (KeyboardInterrupt, SystemExit):
                # The row's data may fill the disk, so it must not stay.
                return 1
        say("%-12s took %.0f s" % (name, time.monotonic() - begun))
    table()
    with open(os.path.join(WORK, json_name), "w") as out:
        json.dump({"scale": SCALE, "cpus": CPUS, "results": results}, out, indent=1)
    return 0 if all(line["ok"] is not False for line in results) else 1


def main(words: list[str]) -> int:
    if words[:1] == ["figures"]:
        wanted = words[1:] or list(FIGURES)
        # The row `reads` begins with `fill`.
        return run_rows(FIGURES, [name for name in wanted if name != "fill" or "reads" not in wanted], "figures.json")
    sizes = [word for word in words if "import" in words and bench_import.SIZE.fullmatch(word)]
    wanted = [name for word in words if word not in sizes for name in [row for row in ROWS if row.startswith(f"{word}-")] or [word]]
    return run_rows(ROWS | {"import": partial(bench_import.run, sizes)}, wanted or list(USUAL), "bench.json")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
