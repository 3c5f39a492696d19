"""The row `heal` of scripts/bench.sh: six nodes in three racks, with data on disk, find and mend flipped bits."""

import random
import statistics
import time

from tests.faults.heal import check_all, fill, flip, keep_checking, largest, scrub, tables_of
from tests.harness.nodes import Node
from tests.harness.processes import scope, workers

from .bench_fleet import start
from .loadgen import finish
from .measure import scaled
from .owner import SEEDS, listed
from .report import bounded, result
from .servers import counts, founded, merged

ROW = "heal"
KEYS = scaled(200_000, 10_000)
VNODES = 64
FLIPS = 100
PASSES = 5
SECONDS = scaled(5, 1)
GETS_A_SECOND = 1500


def p99_us(nodes: list[Node]) -> float:
    flags = ["--mix", "get=1", "--rate", GETS_A_SECOND, "--warmup", 1, "--seconds", SECONDS, "--seed", next(SEEDS)]
    return float(finish(start(nodes[0].target, KEYS, *flags))["ops"]["get"]["p99_us"])


def cost_of_a_scrub(nodes: list[Node]) -> None:
    """Passes with and without one take turns. All six nodes scrub at the default rate, and share one disk."""
    without, during = [], []
    for _ in range(PASSES):
        without.append(p99_us(nodes))
        nodes[0].tool("cluster", "scrub")
        during.append(p99_us(nodes))
        nodes[0].tool("cluster", "rate", "scrub", "1GiB")
        scrub(nodes)
        nodes[0].tool("cluster", "rate", "scrub", "default")
    figure = f"p99 of gets during a scrub, over that without ({listed(during)}; {listed(without)} µs)"
    bounded(ROW, figure, statistics.median(during) / statistics.median(without), high=1.2, unit=" ×")


def one_block(nodes: list[Node]) -> None:
    vnode_bytes = sum(table.stat().st_size for table in tables_of(nodes[0])) / (VNODES * 3 / len(nodes))
    assert flip(largest(tables_of(nodes[0])), 0.5)
    scrub(nodes)
    fetched = sum(counts(nodes, "mend_received_bytes_total"))
    bounded(ROW, f"bytes fetched for one bad block; its vnode has {vnode_bytes:.0f}", fetched, 1, round(vnode_bytes), digits=0)


def many_bits(nodes: list[Node]) -> None:
    """An error or a wrong value ends the row. The scrub stands for the one that comes by itself within six days."""
    draw, flipped, began = random.Random(1), 0, time.monotonic()
    with workers(len(nodes)) as (pool, is_over):
        readers = [pool.submit(keep_checking, node, KEYS, is_over) for node in nodes]
        while flipped < FLIPS:
            flipped += flip(tables_of(draw.choice(nodes)), draw.random())
        scrub(nodes)
        is_over.set()
        reads, seconds = sum(reader.result() for reader in readers), time.monotonic() - began
    nodes[0].tool("ns", "alter", "default", "--default-level", "all")
    check_all(nodes[0], KEYS)
    got = f"{reads} right reads; {sum(counts(nodes, 'damaged_tables_total')):.0f} tables rewritten in {seconds:.0f} s"
    result(ROW, f"{FLIPS} flipped bits under load", "no error", got, True)


@scope()
def heal() -> None:
    nodes = founded(6, "--vnodes", VNODES, "--memory", "64MiB", racks="abcabc")
    finish(start(nodes[0].target, KEYS, "--fill", "--pipeline", 32, "--conns", 6))
    fill(nodes, KEYS)
    for node in nodes:
        merged(node)
    cost_of_a_scrub(nodes)
    one_block(nodes)
    many_bits(nodes)
