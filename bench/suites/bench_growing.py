"""The row `growing` of scripts/bench.sh: one key of each type grows to ten times a node's memory, and resident memory is watched.

tuning.md promises that it stays within `--memory` plus 64 MiB. Each type gets a new node. The first elements are short and come one by
one, so that what is kept for each element counts; a sorted set gets its order in memory then, and outgrows that. The others are long.
"""

import re
import shutil
import time
from contextlib import closing

from tests.harness.resp import encoded

from .measure import SLACK_MIB, scaled
from .redis_loads import bench, connect
from .report import bounded, note
from .servers import Server, start_lazy_node

MEMORY_MIB = 64
SHORT = scaled(600_000, 10_000)
LONG_BYTES = 2_000
LONG = scaled(10 * MEMORY_MIB * 2**20 // LONG_BYTES, 1_000)
AT_ONCE = 200
# So many different numbers that hardly any is drawn twice.
NUMBERS = 2_000_000_000
# The command's first words, and those of each element. `#` stands for a number, `@` for a number with padding.
TYPES = {
    "strings": ("mset", "key:# @"),
    "list": ("rpush key", "@"),
    "set": ("sadd key", "@"),
    "hash": ("hset key", "# @"),
    "hash with deadlines": ("hsetex key ex 100000 fields 1", "# @"),
    "sorted set": ("zadd key", "# @"),
    "stream": ("xadd key *", "field @"),
}
# These take one element a command.
SINGLE = ("hsetex", "xadd")


def add_long(node: Server, front: str, element: str) -> None:
    with closing(connect(node)) as link:
        for first in range(0, LONG, AT_ONCE):
            numbers = [str(at * 7_919_993 % NUMBERS) for at in range(first, first + AT_ONCE)]
            elements = [element.replace("#", number).replace("@", number.ljust(LONG_BYTES, "x")).split() for number in numbers]
            groups = elements if front.startswith(SINGLE) else [[word for words in elements for word in words]]
            link.bulk(b"".join(encoded(*front.split(), *words) for words in groups))


def growing() -> None:
    for name, (front, element) in TYPES.items():
        node = start_lazy_node(f"{MEMORY_MIB}MiB")
        began = time.monotonic()
        short = f"{front} {re.sub('[#@]', '__rand_int__', element)}"
        bench(node, short, 16, SHORT, NUMBERS)
        add_long(node, front, element)
        peak = node.peak_mib()
        note(f"{name}: {time.monotonic() - began:.0f} s")
        figure = f"{name} of 10 × {MEMORY_MIB} MiB: highest resident memory"
        bounded("growing", figure, peak, high=MEMORY_MIB + SLACK_MIB, unit=" MiB", digits=0)
        node.stop()
        shutil.rmtree(node.data)
