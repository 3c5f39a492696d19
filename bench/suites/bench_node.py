"""Rows of scripts/bench.sh for one node whose data fits into memory, at its native port."""

import statistics
import time
from collections.abc import Mapping

from tests.harness.nodes import Node
from tests.harness.peers import Peer
from tests.harness.processes import Missing

from .loadgen import SECONDS, closed, keys_of, load, measured, median_pass, medians_of, passes_of, put_all, rate_and_p99, requests
from .measure import LOAD_CPU, NODE_CPU, PASSES, WORK, Meter, gaps_of, in_turns, scaled, shortened, watch_gaps
from .report import bounded, result, spread_of
from .servers import Server, bare_server, if_installed, merged, start_memcached, start_node, start_redis, version_of

KEYS = keys_of(scaled(1_000_000, 10_000))
# By connections and the depth of the pipeline: the CPU of a get over the best peer's.
CPU_GOALS = {(50, 1): 0.70, (50, 16): 0.35, (50, 100): 0.25, (500, 1): 0.80}
BARE = "a bare server"
KNOBS = {
    "as it is": [],
    "--spin-us 20": ["--spin-us", "20"],
    "--spin-us 300": ["--spin-us", "300"],
    "--durability interval": ["--durability", "interval"],
    "--io epoll": ["--io", "epoll"],
    "--memory 128MiB": ["--memory", "128MiB"],
}


def machine() -> None:
    """How long a thread that only reads the clock is kept from running, while another does the same on the other CPU."""
    cpus = [cpu for cpu in (NODE_CPU, LOAD_CPU) if cpu is not None]
    for cpu, said in zip(cpus, map(gaps_of, watch_gaps(cpus, 5 * SECONDS))):
        got = f"{said['lost_percent']:.2f} % of the time; the longest {said['longest_us'] / 1000:.1f} ms"
        got += f"; {int(said['ended_together_percent'])} % of them ended in the same 2 ms of every 100 ms"
        result("machine", f"CPU {cpu}: kept from running for over 0.5 ms at a time, all CPUs busy", "", got, None)


def cpu_flags(kind: str, pipeline: int = 16, seconds: float = SECONDS, conns: int = 50) -> list[object]:
    return [*KEYS, *closed(kind, pipeline, 0.5, seconds, conns)]


def cpu() -> None:
    """What a request costs the server."""
    servers: dict[str, Node | Peer] = {}
    for name, start in (("redis-server", start_redis), ("memcached", start_memcached)):
        with if_installed():
            servers[version_of(name)] = start()
    servers["ringkv"] = start_node("--memory", "2GiB")
    for server in servers.values():
        put_all(server, *KEYS)
    # Some times over all, so that nobody is measured on a cold cache.
    for server in servers.values():
        load(server, *cpu_flags("get", seconds=2 * SECONDS))
    bare = bare_server(100)
    for (conns, pipeline), goal in CPU_GOALS.items():
        cpu_case({**servers, BARE: bare}, "get", conns, pipeline, goal)
    bare.kill()
    for conns, pipeline in CPU_GOALS:
        cpu_case(servers, "put", conns, pipeline, None)
    for server in servers.values():
        server.stop()


def cpu_case(servers: Mapping[str, Server], kind: str, conns: int, pipeline: int, goal: float | None) -> None:
    what, got = f"{kind} 100 B, {conns} connections, P={pipeline}: ", passes_of(servers, *cpu_flags(kind, pipeline, conns=conns))
    for name, passes in got.items():
        costs, rates, _ = zip(*passes)
        result("cpu", what + name, "", f"{spread_of(costs)} µs, {statistics.median(rates):.0f}/s", None, costs=costs, rates=rates)
    if peers := [median_pass(passes).cpu_us for name, passes in got.items() if name not in ("ringkv", BARE)]:
        what += "server CPU over the best peer's" + ("" if kind == "get" else " (durable, the peers' are not)")
        bounded("cpu", what, median_pass(got["ringkv"]).cpu_us / min(peers), high=goal, unit=" ×")


def hop() -> None:
    """A request that another core owns."""
    if LOAD_CPU is None:
        raise Missing("two CPUs are needed")
    node, keys = start_node("--memory", "1GiB", "--cores", f"{NODE_CPU},{LOAD_CPU}"), keys_of(scaled(100_000, 10_000))
    flags, shares = [*keys, *closed("get", 16, 0.5)], list[float]()

    def cost(route: str) -> float:
        meter, report = Meter(node), load(node, *flags, route)
        shares.append(report["hops"] / requests(report))
        return meter.us_each(requests(report))

    put_all(node, *keys)
    costs = in_turns(PASSES, ("--routed", "--any"), cost)
    node.stop()
    direct, mixed = map(statistics.median, costs)
    # Over any connection only some hop: what one that does costs follows from their share.
    hopped = direct + (mixed - direct) / max(shares)
    what = f"get 100 B, P=16, to the owning core / over any ({100 * max(shares):.0f} % hop)"
    result("hop", what, "", " / ".join(map(spread_of, costs)) + " µs", None)
    bounded("hop", "CPU of a request that hops over a direct one's", hopped / direct, high=1.5, unit=" ×")
    put_all(peer := start_redis(), *keys)
    theirs = statistics.median(measured(peer, *flags).cpu_us for _ in range(PASSES))
    bounded("hop", f"the same over {version_of('redis-server')}", hopped / theirs, high=0.8, unit=" ×")


def million() -> None:
    """The owner's promise."""
    node, keys, rate = start_node("--memory", "4GiB"), keys_of(scaled(10_000_000, 100_000)), scaled(1_000_000, 10_000)
    put_all(node, *keys)
    mix = ["--mix", "get=91,put=9", "--dist", "zipf:0.99", "--conns", 50, *keys]
    # As after some minutes of such a load: merges of the fill have ended, and what fits into memory is there.
    merged(node)
    entries = 0.0
    for _ in range(12):
        load(node, *keys, *closed("get", 100, 0, shortened(10)))
        before, entries = entries, node.settled_metrics().sum("cell_cache_entries")
        if entries < 1.02 * before:
            break
    load(node, "--closed", *mix, "--pipeline", 100, "--warmup", 0, "--seconds", shortened(15))
    meter = Meter(node)
    report = load(node, "--rate", rate, *mix, "--warmup", 3, "--seconds", shortened(20), "--html", WORK / "million.html")
    cpu_us, reached, limit = meter.us_each(requests(report)), report["rate_reached"], report["generator_limit"]
    result("million", f"open loop at {rate}/s, 91 % get 9 % durable put: rate reached", "", f"{reached:.0f}/s", None)
    result("million", "server CPU", "", f"{cpu_us:.2f} µs a request", None)
    for kind, op in report["ops"].items():
        quantiles = " / ".join(f"{op[name]:.0f}" for name in ("p50_us", "p99_us", "p999_us", "max_us"))
        result("million", f"{kind} p50 / p99 / p99.9 / max", "", f"{quantiles} µs", None)
    p99 = max(op["p99_us"] for op in report["ops"].values())
    result("million", "p99 of the slower kind", "< 1000 µs", f"{p99:.0f} µs", p99 < 1000 and reached >= 0.98 * rate, limit=limit)
    if limit:
        result("million", "limit", "", limit, None)
    found = load(node, "--find-p99-us", 1000, *mix, "--warmup", 1, "--seconds", 5)["find"]
    best = f"{found['rate']:.0f}/s" if found["rate"] else "none"
    result("million", "the highest rate that holds a p99 of 1 ms", "", f"{best} ({found['limit']})", None)
    node.stop()


def durable() -> None:
    """Every answer comes after its sync."""
    peer, node = start_redis(fsync="always"), start_node("--memory", "2GiB")
    got = medians_of({version_of("redis-server"): peer, "ringkv": node}, *KEYS, *closed("put", 16, 1))
    for name, one in got.items():
        result("durable", f"put, 50 connections, P=16, sync before the answer: {name}", "", rate_and_p99(one), None)
    node.stop()
    theirs, ours = got.values()
    bounded("durable", f"rate over {version_of('redis-server')} appendfsync always", ours.rate / theirs.rate, low=1.5, unit=" ×")
    bounded("durable", "p99 over theirs", ours.p99_us / theirs.p99_us, high=0.5, unit=" ×")


def memory() -> None:
    """What a cached string takes."""
    node, keys = start_node("--memory", f"{scaled(512, 32)}MiB"), keys_of(scaled(4_000_000, 50_000))
    put_all(node, *keys)
    entries, held = 0.0, 0.0
    # Until the cache is full: its index is there from the start.
    for _ in range(10):
        load(node, *keys, *closed("get", 16, 0, 2 * SECONDS))
        before, metrics = held, node.settled_metrics()
        entries, held = metrics.sum("cell_cache_entries"), metrics.sum("cell_cache_bytes")
        if held == before:
            break
    node.stop()
    bounded("memory", f"a cached string of 16 B key and 100 B value ({entries:.0f} of them)", held / entries, high=160, unit=" B", digits=0)


def knobs() -> None:
    """For each setting of tuning.md: one request at a time, reads and durable writes in a pipeline, and what an idle second costs."""
    for name, flags in KNOBS.items():
        node = start_node("--memory", "1GiB", *flags)
        put_all(node, *KEYS)
        load(node, *cpu_flags("get", seconds=2 * SECONDS))
        alone = load(node, "--rate", 2000, "--conns", 1, "--mix", "get=100", *KEYS, "--warmup", 0.5, "--seconds", SECONDS)
        meter = Meter(node)
        time.sleep(1)
        got = f"get at 2k/s p50 {alone['ops']['get']['p50_us']:.0f} µs, idle {100 * meter.seconds():.1f} % CPU"
        for kind in ("get", "put"):
            one = measured(node, *cpu_flags(kind))
            got += f", {kind} {one.rate / 1e3:.0f}k/s {one.cpu_us:.2f} µs"
        node.stop()
        result("knobs", name, "", got, None)
