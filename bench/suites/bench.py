"""The runner of scripts/bench.sh: the names of all rows, and the loop that runs them.

Server and load have a CPU each, the same for all; peers and ringkv run in turn in one run, and what counts is the ratio. Every peer has the
settings that its users run it with, named in the table. A peer that is not installed makes its rows say so.
"""
import json
import os
import sys
import time
from collections.abc import Callable
from functools import partial

from tests.harness.processes import CPUS, built, prepare, scope

from . import (
    bench_apps, bench_backup, bench_clients, bench_cluster, bench_cold, bench_commands, bench_cores, bench_crowds, bench_disk,
    bench_earlier, bench_fleet, bench_groups, bench_growing, bench_import, bench_instructions, bench_json, bench_larger, bench_memcached,
    bench_node, bench_overview, bench_overwrite, bench_redis, bench_route, bench_spread, bench_tail, feed, feed_regions, figures, heal,
    overload, overload_memory, owner, regions, tenants,
)
from .measure import LOAD_CPU, NODE_CPU, SCALE, WORK
from .report import result, results, say, table

Rows = dict[str, Callable[[], object]]


def named(*rows: Callable[[], object], prefix: str = "") -> Rows:
    return {prefix + row.__name__: row for row in rows}


USUAL = named(
    bench_node.machine, bench_node.cpu, bench_node.hop, bench_node.million, bench_node.durable, bench_node.memory, bench_disk.disk
)
# A word before a hyphen names all rows that begin with it. They run in this order.
ROWS: Rows = {
    **USUAL,
    **named(bench_cluster.cluster, bench_cluster.strict, bench_cluster.conflicts, bench_cluster.partitions),
    **named(bench_disk.share, bench_node.knobs, bench_larger.larger, bench_redis.tls, bench_growing.growing, bench_memcached.memcached),
    **named(bench_instructions.instructions, bench_overview.overview, bench_commands.commands, owner.owner, heal.heal),
    "overload-rates": overload.overload,
    **named(overload_memory.namespaces, overload_memory.tiny, prefix="overload-"),
    "tenants": tenants.tenants,
    "redis": bench_redis.redis_port,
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
    # They come last, since they cut this process off from the network.
    "feed-regions": feed_regions.regions,
    "regions": regions.regions,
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
