"""The program opens what earlier releases have stored. `--write PROGRAM` adds that program's fixtures to tests/vectors/releases.

    node, cluster       data folders. All nodes start at once, and the cluster's version rises to the newest
    regions             two linked regions, each with writes that it has not shipped yet
    backup, archive     they are restored. A new archiver goes on with the archive and its cluster
    replaced, removed   the cluster of 0.1.14, of which one node never comes back

Each case reads all content, writes more, and reads it again.

The content is written in rounds, and each round changes what the earlier ones wrote. The old program writes three. The first one is in
tables, and the others are only in logs, since all nodes are killed. A cluster's node 3 misses the last one, so the others have hints.

The old program's clock is two years behind (package `faketime`). So the fixtures are old from their first day, and no test changes its
path when hints or keys expire. The functions here describe all stored fixtures: add content only for a new release.
"""

import argparse
import json
import lzma
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import chdir
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import Any

from tests.harness.archives import Archive, ms_of, now_ms
from tests.harness.faults import faketime_library
from tests.harness.nodes import Node, Site, await_whole, member
from tests.harness.processes import CPUS, ROOT, Missing, built, defer, folder, options, output, run_test, scope, wait_for
from tests.harness.regions import Region
from tests.ringkv_client import Client, transaction

from .upgrade import release_of

FIXTURES = ROOT / "tests/vectors/releases"
# The cluster version that each release with fixtures knows.
OLD_VERSIONS = {"0.1.14": 5, "0.1.15": 6}
OLD_ROUNDS = 3
DAY_MS = 86_400_000
AGE_MS = 730 * DAY_MS
# The first moment of the year 2100.
FAR_MS = 4_102_444_800_000
FOREVER = "36500d"
VNODES = ["--vnodes", 16]
# Below the ports that other tests take.
PORTS = range(19_400, 19_407)
# The elements that a round adds to a small and to a large collection.
SIZES = (3, 150)
NAMESPACES = {
    "packed": "--compression lz4 --durability interval --ttl 20000d",
    "carts": "--on-conflict siblings --default-level quorum",
    "peaks": "--on-conflict merge:max --default-level quorum",
    "titles": "--on-conflict merge:last --default-level quorum",
    "likes": "--on-conflict crdt --default-level quorum",
}
MERGE = "table.sort(VALUES) return VALUES[#VALUES]"
LIBRARY = "#!lua name=round{0}\nredis.register_function('round{0}', function() return {0} end)"

Words = Sequence[object]
Ask = Callable[..., Any]


@dataclass(frozen=True)
class Fixture:
    release: str
    name: str

    @property
    def path(self) -> Path:
        return FIXTURES / self.release / f"{self.name}.tar.xz"

    def is_from(self, patch: int) -> bool:
        return [int(number) for number in self.release.split(".")] >= [0, 1, patch]

    def pack(self, *names: str) -> None:
        """Packs these files and folders of the working directory. Logs are mostly zeros, which become holes."""
        Path("sparse").mkdir()
        output("cp", "-r", "--sparse=always", *names, "sparse")
        packed = subprocess.check_output("tar -c --sparse --sort=name --owner=0 --group=0 --numeric-owner -C sparse".split() + [*names])
        assert os.fsencode(folder()) not in packed, "the fixture has a path of this machine"
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self.path.write_bytes(lzma.compress(packed, preset=8 | lzma.PRESET_EXTREME))

    def unpack(self) -> None:
        subprocess.run(["tar", "-x", "--no-same-owner", "--touch"], input=lzma.decompress(self.path.read_bytes()), check=True)

    def sites(self, count: int) -> list[Site]:
        """Nodes call the addresses that they have stored. So a fixture has its own on loopback, and one test at a time claims them."""
        subnet = f"127.{self.release.split('.')[2]}.{[*WRITERS].index(self.name)}"
        defer((claim := socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).close)

        def is_claimed() -> bool:
            claim.bind(f"\0ringkv-test-subnet-{subnet}")
            return True

        wait_for(f"no other test uses {subnet}.0/24", is_claimed)
        # A backup has the path of the data folder, so that is relative.
        sites = [Site(data=Path(f"node{at + 1}")) for at in range(count)]
        for at, site in enumerate(sites):
            site.host, site.ports = f"{subnet}.{at + 1}", PORTS
        return sites


# The content


def item(at: int) -> str:
    return f"item-{at:05}-of-a-collection"


def text(turn: int, size: int) -> str:
    return f"{turn}:abcdefg" * (size // 9)


def database_writes(turn: int) -> Iterator[Words]:
    """One round in a database or a strict namespace. Each collection grows, and loses its element number `turn`."""
    for size in SIZES:
        new, gone = range(turn * size, (turn + 1) * size), item(turn)
        yield from (["rpush", f"list:{size}", *map(item, new)], ["lpop", f"list:{size}"])
        yield from (["sadd", f"set:{size}", *map(item, new)], ["srem", f"set:{size}", gone])
        yield from (["sadd", f"numbers:{size}", *new], ["srem", f"numbers:{size}", turn])
        yield from (["hset", f"hash:{size}", *(word for at in new for word in (item(at), at))], ["hdel", f"hash:{size}", gone])
        yield from (["zadd", f"board:{size}", *(word for at in new for word in (at, item(at)))], ["zrem", f"board:{size}", gone])
        entries: list[list[object]] = [["xadd", f"stream:{size}", f"{at + 1}-0", "field", item(at)] for at in new]
        yield transaction(*entries)
        if turn == 0:
            yield from (["xgroup", "create", f"stream:{size}", "workers", 0], ["json.set", f"json:{size}", "$", '{"items":[]}'])
        yield ["xreadgroup", "group", "workers", f"worker{turn}", "count", 2, "streams", f"stream:{size}", ">"]
        yield from (["xack", f"stream:{size}", "workers", f"{2 * turn + 1}-0"], ["xdel", f"stream:{size}", f"{turn + 1}-0"])
        yield ["json.arrappend", f"json:{size}", "$.items", *(f'"{item(at)}"' for at in new)]
        yield from (["json.del", f"json:{size}", "$.items[0]"], ["append", f"text:{size}", text(turn, size * 500)])
    yield from (["set", f"last:{turn}", b"\0\xff"], ["del", f"last:{turn - 1}"], ["set", f"far:{turn}", turn, "pxat", FAR_MS + turn])
    yield from (["hset", "fields", turn, "far"], ["hpexpireat", "fields", FAR_MS + turn, "fields", 1, turn])
    yield from (["setbit", "bits", turn * 1000, 1], ["pfadd", "visitors", item(turn)], ["bf.add", "seen", item(turn)])
    yield from (["geoadd", "places", turn, turn, item(turn)], transaction(["decr", "debit"], ["incr", "credit"]))
    if turn < OLD_ROUNDS:
        yield from (["set", f"saved:{turn}", turn, "px", DAY_MS], ["persist", f"saved:{turn - 1}"])


def saved(rounds: int) -> range:
    """An old round gives a key a day to live, and saves the key of the round before. The last of these keys has expired."""
    return range(min(rounds, OLD_ROUNDS) - 1)


def database_reads(rounds: int) -> Iterator[tuple[str, object]]:
    """Commands that read all of a database, with their replies. The second word is the key."""
    turns = range(rounds)
    for size in SIZES:
        left = range(rounds, rounds * size)
        yield f"lrange list:{size} 0 -1", [*map(item, left)]
        yield f"sort set:{size} alpha", [*map(item, left)]
        yield f"sort numbers:{size}", [*left]
        yield f"hgetall hash:{size}", {item(at): at for at in left}
        yield f"zrange board:{size} 0 -1 withscores", [(item(at), at) for at in left]
        yield f"xrange stream:{size} - +", [(f"{at + 1}-0", "field", item(at)) for at in left]
        yield f"xpending stream:{size} workers", [rounds, "2-0", f"{2 * rounds}-0", [(f"worker{turn}", 1) for turn in turns]]
        yield f"json.get json:{size}", json.dumps({"items": [*map(item, left)]}, separators=(",", ":"))
        yield f"get text:{size}", "".join(text(turn, size * 500) for turn in turns)
        for count in ("llen list", "scard set", "scard numbers", "hlen hash", "zcard board", "xlen stream"):
            yield f"{count}:{size}", len(left)
    for turn in turns:
        yield from [(f"get far:{turn}", turn), (f"pexpiretime far:{turn}", FAR_MS + turn), (f"getbit bits {turn * 1000}", 1)]
        yield from [(f"hpexpiretime fields fields 1 {turn}", FAR_MS + turn), (f"bf.exists seen {item(turn)}", 1)]
        yield f"geosearch places fromlonlat {turn} {turn} byradius 1 km", item(turn)
    for turn in saved(rounds):
        yield from [(f"get saved:{turn}", turn), (f"ttl saved:{turn}", -1)]
    yield from [(f"get last:{rounds - 1}", b"\0\xff"), ("hgetall fields", dict.fromkeys(turns, "far"))]
    yield from [("get debit", -rounds), ("get credit", rounds)]
    yield from [(command, rounds) for command in ("bitcount bits", "pfcount visitors", "bf.card seen", "zcard places")]


def leaves(value: object) -> list[bytes]:
    """All that is in a reply, however it is nested."""
    if isinstance(value, dict):
        return [leaf for pair in sorted(map(leaves, value.items())) for leaf in pair]
    if isinstance(value, list | tuple):
        return [leaf for part in value for leaf in leaves(part)]
    return [value if isinstance(value, bytes) else str(value).encode()]


def expect(what: str, found: object, wanted: object) -> None:
    assert leaves(found) == leaves(wanted), f"{what}: found {found!r:.500}, wanted {wanted!r:.500}"


def client_of(node: Node, namespace: str = "default", read_level: int = 0) -> Client:
    defer((client := Client(node.host, node.port, deadline_ms=25_000)).socket.close)
    client.namespace, client.levels = client.namespaces()[namespace]["id"], read_level << 4
    return client


def databases_of(node: Node) -> dict[str, Ask]:
    client = client_of(node, "accounts")
    return {"database 0": client.redis, "database 1": partial(client.redis, database=1), "accounts": client.types}


def write_databases(node: Node, turn: int) -> None:
    for ask in databases_of(node).values():
        for words in database_writes(turn):
            ask(*words)
    client = node.redis()
    client.call(("function", "load", LIBRARY.format(turn)))
    for command in (f"acl setuser user{turn} on >secret{turn} ~far:{turn} +get", f"acl deluser user{turn - 2}"):
        client.call(command)
    for command in (f"config set slowlog-max-len {1000 + turn}", "config rewrite"):
        client.call(command)


def check_databases(node: Node, rounds: int) -> None:
    reads = dict(database_reads(rounds))
    for name, ask in databases_of(node).items():
        for command, wanted in reads.items():
            expect(f"{name}: {command}", ask(*command.split()), wanted)
        expect(f"keys of {name}", sorted(ask("keys", "*")), sorted({command.split()[1] for command in reads}))
    expect("swapped", [client_of(node).redis("get", "swapped", database=number) for number in (2, 3)], [None, "from 2"])
    shown = {row["database"]: row for row in report(node, "database", "show")["databases"]}[0]
    assert shown["state"] == "spread" and {"kind": "together", "prefix": "far:"} in shown["rules"], shown
    client = node.redis()
    expect("functions", [client.call(f"fcall round{turn} 0") for turn in range(rounds)], [*range(rounds)])
    expect("settings", client.ask("config get slowlog-max-len").leaves()[1], 999 + rounds)
    users = [b"default", b"user%d" % (rounds - 2), b"user%d" % (rounds - 1)]
    wait_for(f"the users are {users}", lambda: sorted(client.ask("acl users").leaves()) == users)
    for turn in (rounds - 2, rounds - 1):
        client.call(f"auth user{turn} secret{turn}")
        expect("a user's own key", client.call(f"get far:{turn}"), turn)
        assert client.ask("get credit").raw.startswith(b"-NOPERM")


def check_feed(node: Node, rounds: int) -> None:
    """The feed has the additions to collections as they were given, in their order."""
    client, found, position = node.redis(), dict[bytes, list[list[bytes]]](), "-"
    names = ("rpush", "sadd", "hset", "zadd")
    while entries := client.ask(f"xrange __feed__ {position} + count 200").parts:
        for entry in entries:
            position, words = f"({entry.leaves()[0].decode()}", entry.leaves()[1:]
            fields = dict(zip(words[::2], words[1::2]))
            if (name := fields[b"0.command"].lower()).decode() in names:
                command = [name, *(fields[b"0.arg.%d" % at] for at in range(int(fields[b"0.args"])))]
                found.setdefault(fields.get(b"0.db") or fields[b"0.namespace"], []).append(command)
    wanted = [words for turn in range(rounds) for words in database_writes(turn) if words[0] in names]
    expect("the feed", found, dict.fromkeys(["0", "1", "accounts"], wanted))


def plain_values(writer: str, turn: int) -> dict[bytes, bytes]:
    """What a round puts without a policy. It overwrites half of the keys of the round before."""
    values = {f"{writer}:{at}": f"{item(at)} of round {turn}" for at in range(turn * 20, turn * 20 + 40)}
    values |= {f"{writer}:large:{turn}": text(turn, 70_000), f"{writer}:\0:{turn}": ""}
    return {key.encode(): value.encode() for key, value in values.items()}


def write_namespaces(node: Node, fixture: Fixture, turn: int, writer: str = "key") -> None:
    def key(name: object) -> bytes:
        return f"{writer}:{name}".encode()

    for client in (client_of(node), client_of(node, "packed")):
        client.multi_put(plain_values(writer, turn).items())
        client.delete(key(turn))
        client.put(key(f"far:{turn}"), b"far", ttl_ms=FAR_MS - now_ms() + (AGE_MS if turn < OLD_ROUNDS else 0))
        if turn < OLD_ROUNDS:
            client.put(key(f"saved:{turn}"), b"saved", ttl_ms=DAY_MS)
            client.persist(key(f"saved:{turn - 1}"))
    carts, peaks, titles, likes = (client_of(node, name) for name in ("carts", "peaks", "titles", "likes"))
    for name in ("all", "resolved", f"last:{turn}"):
        carts.put(key(name), item(turn).encode())
    carts.resolve(key("resolved"), carts.siblings(key("resolved"))[0], b"%d" % turn)
    carts.delete(key(f"last:{turn - 1}"))
    for value in (turn + 8, 2):
        peaks.put(key("best"), b"%d" % value)
        titles.put(key("best"), item(value).encode())
    new, gone = range(turn * 3, turn * 3 + 3), item(turn)
    commands: list[Words] = [["incrby", "count", 10], ["set", f"last:{turn}", turn], ["del", f"last:{turn - 1}"]]
    commands += [["sadd", "set", *map(item, new)], ["srem", "set", gone], ["pexpireat", "set", FAR_MS]]
    commands += [["hset", "hash", item(turn + 1), turn], ["hdel", "hash", gone], ["hincrby", "hash", "count", 1]]
    commands += [["rpush", "list", *map(item, new)], ["lpop", "list"]] if fixture.is_from(15) else []
    for verb, target, *more in commands:
        likes.types(verb, key(target), *more)


def check_plain(client: Client, rounds_by_writer: dict[str, int]) -> None:
    wanted = dict[bytes, bytes]()
    for writer, rounds in rounds_by_writer.items():
        for turn in range(rounds):
            wanted |= plain_values(writer, turn) | {(far := f"{writer}:far:{turn}".encode()): b"far"}
            assert wanted.pop(gone := f"{writer}:{turn}".encode()) and client.get(gone) is None, gone
            assert abs(now_ms() + client.ttl(far) - FAR_MS) < DAY_MS, far
        wanted |= {f"{writer}:saved:{turn}".encode(): b"saved" for turn in saved(rounds)}
    found = dict(client.scan(with_values=True))
    assert not (wrong := [key for key in found | wanted if found.get(key) != wanted.get(key)]), f"namespace {client.namespace}: {wrong}"
    assert client.multi_get([*wanted]) == [*wanted.values()]


def check_namespaces(node: Node, fixture: Fixture, rounds_by_writer: dict[str, int], read_level: int = 0) -> None:
    default, packed, carts, peaks, titles, likes = (client_of(node, name, read_level) for name in ("default", *NAMESPACES))
    check_plain(default, rounds_by_writer)
    check_plain(packed, rounds_by_writer)
    keys = {client: set[bytes]() for client in (carts, peaks, titles, likes)}

    def key(client: Client, name: str) -> bytes:
        keys[client].add(whole := name.encode())
        return whole

    for writer, rounds in rounds_by_writer.items():
        last, left = rounds - 1, [*map(item, range(rounds, rounds * 3))]
        for name, values in [("all", [*map(item, range(rounds))]), ("resolved", [f"{last}"]), (f"last:{last}", [item(last)])]:
            expect(f"carts: {name}", sorted(carts.siblings(key(carts, f"{writer}:{name}"))[1]), values)
        expect("merged", [client.get(key(client, f"{writer}:best"))[0] for client in (peaks, titles)], [last + 8, item(last + 8)])
        reads = {"get count": 10 * rounds, f"get last:{last}": last, "hgetall hash": {"count": rounds, item(rounds): last}}
        for command, wanted in (reads | {"smembers set": left} | ({"lrange list 0 -1": left} if fixture.is_from(15) else {})).items():
            verb, name, *more = command.split()
            found = likes.types(verb, key(likes, f"{writer}:{name}"), *more)
            expect(f"likes: {command}", sorted(found) if verb == "smembers" else found, wanted)
        assert abs(now_ms() + likes.types("pttl", f"{writer}:set") - FAR_MS) < DAY_MS
    for client, names in keys.items():
        expect(f"keys of namespace {client.namespace}", sorted(name for name, _ in client.scan()), sorted(names))
    rows = {row["name"]: row for row in report(node, "ns", "list")["namespaces"]}
    expect("namespaces", sorted(rows), sorted(["default", "accounts", *NAMESPACES]))
    assert rows["packed"].items() >= {"compression": "lz4", "durability": "interval", "default_ttl_ms": 20000 * DAY_MS}.items(), rows
    expect("policies", [rows[name]["on_conflict"] for name in [*NAMESPACES][1:]], ["siblings", "merge:max", "merge:last", "crdt"])


def create_namespaces(node: Node) -> None:
    Path("merge.lua").write_text(MERGE)
    node.tool("merge", "store", "last", "merge.lua")
    for name, flags in (NAMESPACES | {"accounts": "--strict", "removed": ""}).items():
        node.tool("ns", "create", name, *flags.split())
    node.tool("put", "key", "value", "--namespace", "removed")
    node.tool("ns", "remove", "removed", "--yes")


def create_all(node: Node) -> None:
    create_namespaces(node)
    node.tool("feed", "on", "--keep", FOREVER)
    client = node.redis()
    for command in ("select 2", "set swapped 'from 2'", "swapdb 2 3"):
        client.call(command)
    node.tool("database", "spread", 0)
    node.tool("database", "together", 0, "far:")


def write_round(node: Node, fixture: Fixture, turn: int) -> None:
    write_namespaces(node, fixture, turn)
    write_databases(node, turn)


def check_all(node: Node, fixture: Fixture, rounds: int, read_level: int = 0) -> None:
    check_namespaces(node, fixture, {"key": rounds}, read_level)
    check_databases(node, rounds)


# Nodes


def report(node: Node, *words: object) -> Any:
    return json.loads(node.tool(*words, "--json"))


def await_status(node: Node, what: str, holds: Callable[[Any], object]) -> None:
    wait_for(what, lambda: holds(report(node, "cluster", "status")), pause_s=0.3)


def await_settled(nodes: list[Node]) -> None:
    def has_caught_up(status: Any) -> bool:
        # 0.1.14 lacks this field.
        return all(row.get("caught_up", True) for row in status["nodes"])

    for node in nodes:
        await_status(node, "the cluster is settled", lambda status: status["settled"] and has_caught_up(status))


def await_service_without(node: Node, number: int) -> None:
    def holds(status: Any) -> bool:
        return bool(status["all_keys_served"]) and [row["id"] for row in status["nodes"] if not row["up"]] == [number]

    await_status(node, f"all keys are served without node {number}", holds)


def start_alone(data: Path | None = None) -> Node:
    cores = ",".join(map(str, CPUS[:2]))
    return Node("--memory", "128MiB", "--cores", cores, *VNODES, site=Site(data=data)).ready()


def start_founders(sites: list[Site], absent: int = 0) -> list[Node]:
    founders = ",".join(f"{number}={site.host}:{site.ports[0]}" for number, site in enumerate(sites, 1))
    present = [(number, site) for number, site in enumerate(sites, 1) if number != absent]
    if len(sites) == 1 and not (sites[0].data / "LAYOUT").exists():
        sites[0].order_founding()
    nodes = [member(number, site, "--founders", founders, *VNODES) for number, site in present]
    return [node.ready() for node in nodes]


def found(sites: list[Site]) -> list[Node]:
    """A new cluster that has reached its program's version."""
    await_settled(nodes := start_founders(sites))
    await_newest_version(nodes)
    return nodes


@cache
def newest_version() -> int:
    """The newest cluster version that the program knows."""
    [of_tree] = re.findall(r"const CLUSTER_VERSION: u16 = (\d+);", (ROOT / "src/base/limits.rs").read_text())
    return OLD_VERSIONS.get(release_of(built()), int(of_tree))


def await_newest_version(nodes: list[Node]) -> None:
    version = newest_version()
    for node in nodes:
        await_status(node, f"the cluster has version {version}", lambda status: status["version"] == version)


def restart(nodes: list[Node]) -> None:
    for node in nodes:
        node.kill()
    for node in nodes:
        node.spawn()
    await_settled([node.ready() for node in nodes])


def flush(node: Node, *flags: str) -> None:
    """A snapshot writes all memtables into tables."""
    node.tool("snapshot", "flush", *flags)
    node.tool("snapshot", "flush", "--remove")
    assert any(node.data.glob("tables/*.table"))


def freeze(fixture: Fixture, nodes: list[Node], *more: str) -> None:
    # SAVE makes the writes under `interval` durable.
    for node in [node for node in nodes if node.is_running()]:
        node.redis().call("save")
    for node in nodes:
        node.kill()
    fixture.pack(*(str(node.data) for node in nodes), *more)


# Writers, which run the old program


def write_node(fixture: Fixture) -> None:
    create_all(node := start_alone(Path("node1")))
    write_round(node, fixture, 0)
    flush(node)
    for turn in (1, 2):
        write_round(node, fixture, turn)
    freeze(fixture, [node])


def write_cluster(fixture: Fixture) -> None:
    first, second, third = nodes = found(fixture.sites(3))
    create_all(first)
    write_round(first, fixture, 0)
    flush(first, "--cluster")
    write_round(third, fixture, 1)
    await_whole(nodes)
    third.kill()
    await_service_without(second, 3)
    write_round(second, fixture, 2)
    wait_for("the hints are on the disk", lambda: any(b"key:" in path.read_bytes() for path in second.data.glob("*/hints-*.log")))
    freeze(fixture, nodes)


def exchange(east: Node, west: Node) -> None:
    """Runs shippers until each region has all writes of the other."""
    shippers = [Region([home]).ship(Region([other])) for home, other in ((east, west), (west, east))]
    for node in (east, west):
        began = now_ms()

        def has_arrived(node: Node = node, began: int = began) -> bool:
            asked, namespaces = now_ms(), report(node, "region", "status")["namespaces"]
            lags = [sink["lag_ms"] for namespace in namespaces for sink in namespace["sinks"]]
            return len(lags) == 1 + len(NAMESPACES) and all(lag is not None and asked - lag > began for lag in lags)

        wait_for("all writes arrive", has_arrived, pause_s=0.3)
    for shipper in shippers:
        shipper.stop()


def write_regions(fixture: Fixture) -> None:
    east, west = nodes = [found([site])[0] for site in fixture.sites(2)]
    create_namespaces(east)
    west.tool("ns", "create", "accounts", "--strict")
    for name in ("default", *NAMESPACES):
        east.tool("region", "link", Region([west]).seeds, "--namespace", name)
    for turn in range(OLD_ROUNDS):
        write_namespaces(east, fixture, turn, "east")
        write_namespaces(west, fixture, turn, "west")
        if turn < OLD_ROUNDS - 1:
            exchange(east, west)
        for node in nodes if turn == 0 else []:
            flush(node, "--cluster")
    freeze(fixture, nodes)


def write_backup(fixture: Fixture) -> None:
    create_all(node := found(fixture.sites(1))[0])
    for turn in range(OLD_ROUNDS):
        write_round(node, fixture, turn)
    node.tool("backup", "backup")
    fixture.pack("backup")


def archive_until_now(node: Node, place: Path) -> None:
    """Runs an archiver until all earlier writes can be restored. A new archiver reads the users and settings at once."""
    (archive := Archive()).words = [str(place)]
    archiver = archive.archiver(node, "--all-namespaces", "--keep", FOREVER)
    moment = archive.await_now(node)

    def has_namespaces() -> bool:
        node.redis().pipeline(["select 15", "incr ticks"])
        ends = dict(re.findall(r"namespace (\S+) is restorable between \S+ and (\S+)", archive.tool("archive", "--list")))
        return len(ends) == 1 + len(NAMESPACES) and all(ms_of(end) > moment for end in ends.values())

    wait_for("the archive has the namespaces", has_namespaces, pause_s=0.3)
    archiver.stop()


def write_archive(fixture: Fixture) -> None:
    """The base has the first round, and the log the others. The fixture also has the archived cluster."""
    # The cluster stores the absolute path of its archive, so that is the same on every machine.
    (place := Path("/tmp/ringkv-archive")).mkdir()
    defer(lambda: shutil.rmtree(place))
    create_all(node := found(fixture.sites(1))[0])
    for turn in range(OLD_ROUNDS):
        write_round(node, fixture, turn)
        archive_until_now(node, place)
    shutil.copytree(place, "archive")
    freeze(fixture, [node], "archive")


WRITERS = {"node": write_node, "cluster": write_cluster, "regions": write_regions, "backup": write_backup, "archive": write_archive}


# Cases, which run the built program


def check_and_go_on(node: Node, fixture: Fixture) -> None:
    check_all(node, fixture, OLD_ROUNDS)
    write_round(node, fixture, OLD_ROUNDS)
    node.redis().call("save")
    check_all(node.restart(), fixture, OLD_ROUNDS + 1)


def open_node(fixture: Fixture) -> None:
    check_and_go_on(node := start_alone(Path("node1")), fixture)
    check_feed(node, OLD_ROUNDS + 1)
    node.stop()
    output(built(), "verify", node.data)


def open_cluster(fixture: Fixture) -> None:
    first, second, third = nodes = start_founders(fixture.sites(3))
    await_settled(nodes)
    # At the level `one`, node 3 answers from its own copy.
    check_all(third, fixture, OLD_ROUNDS, read_level=1)
    wait_for("node 2 sends or drops its hints", lambda: sum(map(second.metrics().sum, ["hints_sent_total", "hints_dropped_total"])))
    await_newest_version(nodes)
    write_round(first, fixture, OLD_ROUNDS)
    restart(nodes)
    check_all(second, fixture, OLD_ROUNDS + 1)
    check_feed(first, OLD_ROUNDS + 1)
    first.tool("database", "compare")


def open_regions(fixture: Fixture) -> None:
    east, west = nodes = [start_founders([site])[0] for site in fixture.sites(2)]
    await_settled(nodes)
    check_namespaces(east, fixture, {"east": OLD_ROUNDS, "west": OLD_ROUNDS - 1})
    check_namespaces(west, fixture, {"east": OLD_ROUNDS - 1, "west": OLD_ROUNDS})
    for rounds in (OLD_ROUNDS, OLD_ROUNDS + 1):
        if rounds > OLD_ROUNDS:
            write_namespaces(east, fixture, OLD_ROUNDS, "east")
            write_namespaces(west, fixture, OLD_ROUNDS, "west")
            restart(nodes)
        exchange(east, west)
        for node in nodes:
            check_namespaces(node, fixture, {"east": rounds, "west": rounds})
    east.tool("region", "verify", Region([west]).seeds)


def restore(name: str) -> Node:
    output(built(), "verify", name)
    (node := start_alone()).tool("restore", name, "--users", "--settings")
    return node


def open_backup(fixture: Fixture) -> None:
    check_and_go_on(restore("backup"), fixture)


def open_archive(fixture: Fixture) -> None:
    check_all(restore("archive"), fixture, OLD_ROUNDS)
    await_settled(nodes := start_founders(fixture.sites(1)))
    write_round(nodes[0], fixture, OLD_ROUNDS)
    archive_until_now(nodes[0], Path("archive"))
    check_all(restore("archive").restart(), fixture, OLD_ROUNDS + 1)


def lose_a_node(fixture: Fixture, is_replaced: bool) -> None:
    """Node 1 never comes back. Node 3 has missed the last round, so only node 2 has all data."""
    second, third = nodes = start_founders(fixture.sites(3), absent=1)
    for node in nodes:
        await_service_without(node, 1)
    check_all(third, fixture, OLD_ROUNDS)
    write_round(second, fixture, OLD_ROUNDS)
    if is_replaced:
        nodes.append(member(4, Site(), "--join", Region(nodes).seeds, "--standby", "true").ready())
        second.tool("cluster", "replace", 1, 4)
    else:
        second.tool("cluster", "leave", 1)
    await_settled(nodes)
    expect("members", [row["id"] for row in report(second, "cluster", "status")["nodes"]], [node.number for node in nodes])
    await_newest_version(nodes)
    check_all(nodes[-1], fixture, OLD_ROUNDS + 1, read_level=1)
    second.tool("database", "compare")


# The files that each case opens.
CASES: dict[str, tuple[str, Callable[[Fixture], None]]] = {
    "node": ("*/node", open_node),
    "cluster": ("*/cluster", open_cluster),
    "regions": ("*/regions", open_regions),
    "backup": ("*/backup", open_backup),
    "archive": ("*/archive", open_archive),
    "replaced": ("0.1.14/cluster", partial(lose_a_node, is_replaced=True)),
    "removed": ("0.1.14/cluster", partial(lose_a_node, is_replaced=False)),
}


def write(program: str, names: list[str]) -> None:
    if not (library := faketime_library()):
        raise Missing("not installed: faketime")
    os.environ.update(RINGKV=program, LD_PRELOAD=str(library), FAKETIME=f"-{AGE_MS // 1000}", FAKETIME_DONT_FAKE_MONOTONIC="1")
    os.environ.update(FAKETIME_DISABLE_SHM="1", NO_FAKE_STAT="1")
    for name in names:
        with scope() as path, chdir(path):
            WRITERS[name](fixture := Fixture(release_of(built()), name))
        print(f"{fixture.path.relative_to(ROOT)} has {fixture.path.stat().st_size} bytes", flush=True)


def main(given: argparse.Namespace) -> None:
    if given.write:
        return write(given.write, given.cases)
    # This finds the program before the working directory changes.
    built()
    for name in given.cases:
        pattern, case = CASES[name]
        assert (files := sorted(FIXTURES.glob(f"{pattern}.tar.xz")))
        for file in files:
            with scope() as path, chdir(path):
                (fixture := Fixture(file.parent.name, file.name.split(".")[0])).unpack()
                case(fixture)
            print(f"ok {name} of {fixture.release}", flush=True)


parser = options(__doc__)
parser.add_argument("cases", nargs="+", choices=CASES)
parser.add_argument("--write", metavar="PROGRAM", type=os.path.abspath, help="write these fixtures with that program, and check nothing")
run_test(main, parser)
