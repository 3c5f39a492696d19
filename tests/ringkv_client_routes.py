"""Routes, transactions, levels, stamps and call ids, written from docs/reference/protocol.md alone and checked against live nodes.

The check spreads database 15, and makes a strict namespace.
"""
import binascii
import io
import os
import struct
import time
from collections.abc import Callable
from functools import cache
from typing import Any, NamedTuple

from ringkv_client import Client, Error, transaction

READ_ONE, WRITE_ALL = 1 << 4, 15 << 8


def check(truth: object, what: str) -> None:
    if not truth:
        raise AssertionError(what)


class Reader(io.BytesIO):
    def numbers(self, form: str) -> tuple[int, ...]:
        return struct.unpack("<" + form, self.read(struct.calcsize("<" + form)))

    def length(self) -> int:
        byte = self.read(1)[0]
        return byte if byte < 128 else byte - 128 + 128 * self.length()

    def each(self) -> range:
        return range(self.length())

    def text(self) -> bytes:
        return self.read(self.length())


def slot_of(key: bytes) -> int:
    tag, closed, _ = key.partition(b"{")[2].partition(b"}")
    return binascii.crc_hqx(tag if tag and closed else key, 0) % 16384


class Layout(NamedTuple):
    partitions: list[int]
    rules: list[tuple[int, bytes]]

    def partition_of(self, key: bytes) -> int:
        matches = []
        for kind, prefix in self.rules:
            literal = prefix.removesuffix(b"*:")
            if key.startswith(literal) and (literal == prefix or b":" in key[len(literal):]):
                matches.append((len(literal) if literal == prefix else key.index(b":", len(literal)) + 1, len(literal), kind))
        length, _, kind = max(matches, default=(0, 0, 2))
        bucket, row = 0, 0 if kind == 2 else slot_of(key[:length] if kind == 1 else key)
        while row * len(self.partitions) + bucket >= 16384:
            bucket, row = divmod(16383 - bucket, row)
        return self.partitions[bucket]


def layouts_of(key_map: bytes) -> list[Layout]:
    """The old layout and the new one."""
    reader, layouts = Reader(key_map[26:]), []
    for _ in range(2):
        partitions = list(reader.numbers("H" * reader.numbers("H")[0]))
        rules = [(reader.numbers("B")[0], reader.read(reader.numbers("H")[0])) for _ in range(reader.numbers("H")[0])]
        layouts.append(Layout(partitions, rules))
    return layouts


class Routes:
    def __init__(self, client: Client) -> None:
        self.now_ms, table = client.in_words("catalog", ["routes"], zero=0)
        reader = Reader(table)
        self.epoch, self.flags = reader.numbers("QB")
        self.nodes = [(reader.numbers("QHHB"), reader.text().decode(), reader.text()) for _ in reader.each()]
        self.vnodes = [reader.numbers("H" * reader.length()) for _ in reader.each()]
        self.namespaces = {reader.numbers("I")[0]: (reader.numbers("BBB"), reader.text()) for _ in reader.each()}
        self.databases = [reader.text() for _ in reader.each()]
        self.partitions = {
            reader.numbers("HQ")[0]: (reader.numbers("B")[0], [reader.numbers("HH") for _ in reader.each()]) for _ in reader.each()
        }


def check_commands(client: Client) -> None:
    reader = Reader(client.in_words("catalog", ["commands"], zero=0))
    table = {reader.text(): (reader.numbers("B")[0], [(reader.text(), reader.numbers("BBBB")) for _ in reader.each()]) for _ in reader.each()}
    check([table[name][0] for name in (b"get", b"blpop", b"incr", b"xinfo|stream")] == [5, 2, 8, 5], "the flags of commands")
    for line in b"get a", b"mset a 1 b 2", b"blpop a b 0", b"xread count 1 STREAMS a b 0 0", b"zunionstore a 2 b c", b"xinfo stream a":
        words, keys = line.split(), []
        for keyword, (first, extent, n, step) in table[b"|".join(words[:2]) if table[words[0]][0] & 16 else words[0]][1]:
            rest = words[words.index(keyword, first) + 1 if keyword else first:]
            keys += rest[1::step][:int(rest[0])] if extent == 3 else rest[:(n, len(rest) - n, len(rest) // max(n, 1))[extent]:step]
        check(keys == client.redis("command", "getkeys", *words), f"the keys of {line!r}")


def check_partition(routes: Routes, layout: Layout, key: bytes, at: Callable[..., Client], call: Callable[..., Any]) -> None:
    partition = layout.partition_of(key)
    index, seats = routes.partitions[partition]
    leader, replicas = at(*seats[index]), [at(*seat) for seat in seats]
    leader.levels = WRITE_ALL
    check(call(leader, *transaction(["set", key, 1], ["del", "other"], ["incr", key])) == [b"OK", 0, 2], "a transaction")
    for replica in replicas:
        replica.levels = READ_ONE
        check(call(replica, "get", key) == b"2" and not replica.forwarded, "each replica shows a write at all")
    node, core = seats[index]
    other = at(node, (core + 1) % routes.nodes[node][0][2])
    check(call(other, "get", key) == b"2" and (other.forwarded or other is leader), "another core forwards")
    try:
        call(leader, *transaction(["incr", key], ["select", 1]))
        check(False, "a transaction with a command about the connection is refused")
    except Error as error:
        check("EXECABORT" in str(error), "as a whole")
    call_id = os.urandom(16) + struct.pack("<QHQ", 1, partition, routes.now_ms) if routes.flags & 1 else b""
    for replica in replicas if call_id else [leader]:
        replica.call_id = call_id
        check(call(replica, *transaction(["incr", key], ["keys", key], ["ping"])) == [3, [key], b"PONG"], "a call id counts once")
        replica.call_id = b""
    check(call(leader, "getdel", key) == b"3", "and nothing else has counted")


def await_rest(client: Client, strict: int) -> tuple[Routes, list[list[Layout]]]:
    """The routes, and the layouts of database 15, the strict namespace and database 14."""
    until = time.monotonic() + 60
    while True:
        routes = Routes(client)
        if routes.namespaces.get(strict, (0, b""))[1] and all(leader != 255 for leader, _ in routes.partitions.values()):
            maps = [layouts_of(routes.databases[15]), layouts_of(routes.namespaces[strict][1]), layouts_of(routes.databases[14])]
            if all(old == new and new.rules for old, new in maps[:2]) and routes.flags & 1 == (len(routes.nodes) > 1):
                return routes, maps
        check(time.monotonic() < until, "the keys come to rest, and a cluster takes call ids")
        time.sleep(0.1)


def check_routing(host: str, port: int) -> None:
    client = Client(host, port, deadline_ms=25_000)
    check(client.server["features"] & 512, "the feature bit")
    check_commands(client)
    strict = client.create_merging("python-strict", "strict")
    client.redis("database", "spread", 15)
    routes, maps = await_rest(client, strict)
    check([nodes[0] for nodes in routes.vnodes] == (client.server["owners"] or [0] * client.server["vnodes"]), "the owners of the hello")
    check(routes.namespaces[1] == ((0, 3, 255), b"") and routes.namespaces[strict][0][0] == 2, "the kinds of namespaces")

    @cache
    def at(node: int, core: int) -> Client:
        other = Client(routes.nodes[node][1], routes.nodes[node][0][1], deadline_ms=25_000, namespace=strict, core=core)
        await_rest(other, strict)
        return other

    calls: list[Callable[..., Any]] = [
        lambda to, *words: to.redis(*words, database=15), Client.types, lambda to, *words: to.redis(*words, database=14),
    ]
    for (_, layout), call in zip(maps, calls):
        for key in b"a", b"b", b"c", b"d", b"x{a}", b"x{}", b"rq:1", b"bull:mail:1", b"bull:open":
            check_partition(routes, layout, key, at, call)
    if len(routes.nodes) > 1:
        client.namespace = 1
        version = client.stamp(b"stamped")
        check(client.get(b"stamped") is None and client.put(b"stamped", b"v", version=version) == version, "a stamp stores nothing")
        client.delete(b"stamped")
        check(client.put(b"stamped", b"v", version=version) and client.get(b"stamped") is None, "a late copy of its put does nothing")
