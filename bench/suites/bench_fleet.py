"""The row `fleet` of scripts/bench.sh: the balance of 20 nodes, the p99 at half load, and the costs for docs/operations/sizing.md."""

import statistics
from collections.abc import Callable
from functools import partial

from tests.harness.nodes import Node, await_whole
from tests.harness.peers import Load
from tests.harness.processes import scope

from .loadgen import finish, keys_of, requests, start_load
from .measure import KEY_BYTES, MIB, VALUE_BYTES, Meter, scaled
from .report import bounded, result
from .servers import Several, counts, founded, merged, over_resp, three_bare

ROW = "fleet"
PASSES = 5
GETS_PER_PUT = 10
MEMORY_MIB = 64
FEW_KEYS = 10_000
MANY_KEYS = scaled(3 * MEMORY_MIB * MIB // (KEY_BYTES + VALUE_BYTES), FEW_KEYS)


def start(target: str, keys: int, *flags: object) -> Load:
    copies = ["--any"] if target.startswith("redis://") and "," in target else []
    return start_load(target, *keys_of(keys, VALUE_BYTES), *copies, *flags)


def balance() -> None:
    """The generator has one address and its default flags. The nodes count the requests that clients send them."""
    nodes = founded(20, "--memory", f"{MEMORY_MIB}MiB")
    await_whole(nodes[:1])
    before = counts(nodes, "native_routed_total")
    report = finish(start_load(nodes[0]))
    served = [after - first for first, after in zip(before, counts(nodes, "native_routed_total"), strict=True)]
    bounded(ROW, "20 nodes: requests of the busiest over the idlest", max(served) / min(served), high=1.2, unit=" ×", served=served)
    # Clients avoid slow nodes, so stalls of the machine raise the ratio.
    bounded(ROW, "20 nodes: get p99 meanwhile", report["ops"]["get"]["p99_us"] / 1000, unit=" ms", digits=1)


def mixed_pass(target: str, keys: int, rate: float, seed: int, seconds: int) -> dict[str, float]:
    """Latencies in µs. Gets and puts have their own connections, since a bare server answers each connection in order."""
    flags = ["--warmup", 0.5, "--seconds", seconds]
    puts = round(rate / (GETS_PER_PUT + 1))
    loads = {
        "get": start(target, keys, *flags, "--seed", 2 * seed, "--mix", "get=1", "--rate", GETS_PER_PUT * puts),
        # A bare server needs each put in one piece.
        "put": start(target, keys, *flags, "--seed", 2 * seed + 1, "--mix", "put=1", "--rate", puts, "--pipeline", 2),
    }
    ops = {kind: finish(load)["ops"][kind] for kind, load in loads.items()}
    return {f"{kind} {point}": op[f"{point}_us"] for kind, op in ops.items() for point in ("p50", "p99")}


def latency() -> None:
    """The owner's mix at `quorum`, with all keys in memory. The full rate is that of 50 clients in a closed loop."""
    nodes, bare = Several(founded(3)), three_bare(VALUE_BYTES)
    finish(start(nodes.target, FEW_KEYS, "--fill", "--pipeline", 16))
    full = finish(start(nodes.target, FEW_KEYS, "--mix", f"get={GETS_PER_PUT},put=1", "--seconds", scaled(3)))["rate_reached"]
    bounded(ROW, "three nodes: half of the full rate", full / 2, unit="/s", digits=0)
    rounds = [[mixed_pass(side.target, FEW_KEYS, full / 2, seed, scaled(2)) for side in (nodes, bare)] for seed in range(1, PASSES + 1)]
    for name in rounds[0][0]:
        ours, theirs = (statistics.median(one[name] for one in passes) for passes in zip(*rounds, strict=True))
        figure = f"{name} over the bare servers' ({ours:.0f}, {theirs:.0f} µs)"
        bounded(ROW, figure, ours / theirs, high=1.5 if "p99" in name else None, unit=" ×")


def report_cost(name: str, nodes: list[Node], work: Callable[[], int]) -> None:
    """`work` returns its number of requests. The nodes' background work counts, too."""
    reads = sum(counts(nodes, "disk_reads_total"))
    meter, written = Meter(*nodes), Several(nodes).written_bytes()
    count = work()
    cpu_us, written = meter.us_each(count), Several(nodes).written_bytes() - written
    reads = sum(counts(nodes, "disk_reads_total")) - reads
    result(ROW, name, "", f"{cpu_us:.0f} µs, {reads / count:.1f} disk reads, {written / count / 1000:.0f} kB written", None, value=cpu_us)


@scope()
def costs() -> None:
    """What one request to a spread database costs all three nodes. Each has three times its memory in data, and keys are uniform."""

    def fill() -> int:
        finish(start(target, MANY_KEYS, "--fill", "--pipeline", 16))
        merged(nodes[0])
        return MANY_KEYS

    def lone(kind: str, *flags: object) -> int:
        """A single connection has one request in flight, so nothing is batched."""
        return requests(finish(start(target, MANY_KEYS, "--mix", f"{kind}=1", "--conns", 1, "--warmup", 0, "--seconds", scaled(4), *flags)))

    nodes = founded(3, "--memory", f"{MEMORY_MIB}MiB")
    nodes[0].tool("database", "spread", 0)
    target = over_resp(nodes).target
    report_cost("database: put of a fill, with its compactions", nodes, fill)
    for seed, kind in enumerate(("get", "put"), 2):
        report_cost(f"database: lone {kind}", nodes, partial(lone, kind, "--seed", seed))
