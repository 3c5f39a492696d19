"""Collections that take four times a server's memory, beside Kvrocks, which keeps each element in a row of RocksDB.

Both get the same queues, boards, sets, streams and hashes, with elements of 100 bytes. Requests go to a tenth of each type. Neither syncs
before it answers. Kvrocks also has the kernel's page cache, which holds all its files; a node reads past that cache.
"""

from collections.abc import Iterator
from contextlib import closing
from functools import partial

from tests.harness.resp import encoded

from .redis_loads import KEYS, Use, connect
from .report import bounded, note
from .servers import Server, start_kvrocks, start_lazy_node

# Of each type; the first one is used.
COLLECTIONS = 10
TYPES = 5
ELEMENT_BYTES = 100
MEMORY_MIB = max(32, TYPES * COLLECTIONS * KEYS * ELEMENT_BYTES // 4 >> 20)
# With the 12 digits that redis-benchmark draws, a member has 100 bytes.
PADDING = "m" * (ELEMENT_BYTES - 12)
MEMBER = "__rand_int__" + PADDING
AT_ONCE = 100
usual = partial(Use, weight=3)
USES = [
    usual("LPUSH", "lpush queue:0 __data__"),
    usual("RPOP", "rpop queue:0"),
    usual("ZADD", f"zadd board:0 __rand_int__ {MEMBER}"),
    usual("ZINCRBY", f"zincrby board:0 3 {MEMBER}"),
    # Kvrocks steps over the tombstones of old scores, so a range can take it milliseconds.
    usual("ZREVRANGE of 10", "zrevrange board:0 0 9 withscores", weight=30),
    usual("SADD", f"sadd set:0 {MEMBER}"),
    usual("SISMEMBER", f"sismember set:0 {MEMBER}"),
    usual("XADD", "xadd stream:0 * field __data__"),
    usual("HSET", "hset hash:__rand_int__ field3 __data__", keys=KEYS // COLLECTIONS),
    usual("HGETALL", "hgetall hash:__rand_int__", keys=KEYS // COLLECTIONS),
]


def pipelines() -> Iterator[list[list[str]]]:
    """The commands that make the data, a few hundred elements at a time."""
    for number in range(COLLECTIONS):
        for first in range(0, KEYS, AT_ONCE):
            members = [f"{at:012d}{PADDING}" for at in range(first, first + AT_ONCE)]
            scored = [word for at, member in enumerate(members, first) for word in (str(at * 7919 % KEYS), member)]
            fields = [word for at in range(COLLECTIONS) for word in (f"field{at}", members[at])]
            hashes = range((number * KEYS + first) // COLLECTIONS, (number * KEYS + first + AT_ONCE) // COLLECTIONS)
            yield [
                ["rpush", f"queue:{number}", *members],
                ["sadd", f"set:{number}", *members],
                ["zadd", f"board:{number}", *scored],
                *(["xadd", f"stream:{number}", "*", "field", member] for member in members),
                *(["hset", f"hash:{at:012d}", *fields] for at in hashes),
            ]


def fill(server: Server) -> None:
    with closing(connect(server)) as link:
        for commands in pipelines():
            link.bulk(b"".join(encoded(*words) for words in commands))


def larger() -> None:
    # Each column family has memtables of its own.
    theirs = start_kvrocks({"rocksdb.block_cache_size": MEMORY_MIB * 5 // 8, "rocksdb.write_buffer_size": MEMORY_MIB // 8})
    ours = start_lazy_node(f"{MEMORY_MIB}MiB")
    for server in (ours, theirs):
        fill(server)
    for use in USES:
        for server in (ours, theirs):
            use.run(server)
        here, there = (one.rate for one in use.race(ours, theirs))
        note(f"a second: ringkv {here:.0f}, Kvrocks {there:.0f}")
        what = f"{use.name}, data of 4 × memory, P=16: rate over Kvrocks"
        bounded("larger", what, here / there, low=2, unit=" ×", ours=here, theirs=there)
    ours.stop()
