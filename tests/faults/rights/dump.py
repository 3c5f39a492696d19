"""The administrator's dump of a world, in named parts."""

import re
from dataclasses import dataclass, field

from tests.harness.resp import Connection
from tests.ringkv_client import Error

from .data import FEED, MARKER, Words
from .native import call_frame, frame
from .users import POLICIES
from .world import World, has_redis_commands, keeps_order

# `World.plant` puts these parts back. A change of any other part needs a new world.
PLANTED = ("key ", "libraries", "new libraries", "reports", "sinks of ", "own keys")
READS = [("get",), ("lrange", "0", "-1"), ("smembers",), ("hgetall",), ("zrange", "0", "-1"), ("xrange", "-", "+")]


@dataclass
class Dump:
    parts: dict[str, object] = field(default_factory=dict)
    # The keys that the user may read, and that have the marker.
    marked: list[str] = field(default_factory=list)

    def differences(self, other: "Dump") -> list[str]:
        if "nodes" in self.parts or "nodes" in other.parts:
            return ["nodes"]
        return sorted(name for name in self.parts.keys() | other.parts.keys() if self.parts.get(name) != other.parts.get(name))


def reading(place: str, key: str) -> list[Words]:
    if not has_redis_commands(place):
        return [("get", key)]
    if keeps_order(place):
        return [("dump", key), ("pexpiretime", key)]
    return [(words[0], key, *words[1:]) for words in [*READS[:4], ("pexpiretime",)]]


def add_keys(world: World, dump: Dump, planted: Dump | None) -> None:
    """Keys that the user may write count only by their names. New ones that he may read are searched for the marker."""
    user, keys = world.user, [(place, key) for place, keys in world.keys().items() for key in keys]
    dump.parts["own keys"] = own = {(place, key) for place, key in keys if user.may_write(place, key)}
    guarded = [(place, key, words) for place, key in keys if (place, key) not in own for words in reading(place, key)]
    for (place, key, words), reply in zip(guarded, world.ask([world.frame_in(place, words) for place, _, words in guarded])):
        dump.parts[f"key {key} in {place} ({words[0]})"] = reply.leaves
    known = planted.parts["own keys"] if planted else set()
    assert isinstance(known, set)
    for place, key in ((place, key) for place, key in own - known if key != FEED):
        reads = [(words[0], key, *words[1:]) for words in (READS if has_redis_commands(place) else READS[:1])]
        if user.may_read(place, key) and any(MARKER.encode() in it.text for it in world.ask([world.frame_in(place, it) for it in reads])):
            dump.marked.append(f"{key} in {place}")


def add_the_rest(world: World, dump: Dump) -> None:
    calls = {"libraries": "function list libraryname bank withcode", "new libraries": "function list libraryname mine"}
    calls |= {"users": "acl list", "settings": "config get *"}
    calls |= {"layout": "database show", "feed": "feed status"}
    requests = {name: world.frame_in("0", tuple(words.split())) for name, words in calls.items()}
    requests |= {name: call_frame("catalog", 0, (name,)) for name in ("functions", "policies", "port", "ttl-covers-all", "snapshots")}
    requests["limits"] = call_frame("catalog", 0, ("max-sizes",))
    requests |= {"namespaces": frame("namespace_terms"), "members": frame("cluster", words=b"topology")}
    requests |= {"notes": world.frame_in("0", ("feed", "note", "users")), "rates": frame("cluster", words=b"rate")}
    replies = dict(zip(requests, world.ask(list(requests.values()))))
    status = replies.pop("feed").text
    dump.parts["feed"] = re.findall(rb"feed_(?:role|keep_seconds|history):\S+", status)
    dump.parts["reports"] = sorted(re.sub(rb"(lag|silent)_ms=\d+", b"", line) for line in re.findall(rb"name=.*", status))
    dump.parts["layout"] = re.findall(rb"state:spread|state:moving|rule:.*", replies.pop("layout").text)
    # A backup's role may add snapshots.
    dump.parts["snapshots"] = b"kept" in replies.pop("snapshots").leaves
    dump.parts |= {name: reply.leaves for name, reply in replies.items()}
    dump.parts |= {f"sinks of {name}": world.sinks(name) for name in POLICIES if world.is_cluster and not keeps_order(name)}


def take(world: World, planted: Dump | None = None) -> Dump:
    """A world whose nodes have stopped, or that shuts its administrator out, has only the part `nodes`."""
    dump = Dump()
    try:
        for node in world.nodes:
            (connection := Connection(node.redis_port)).ask("ping")
            connection.close()
        add_keys(world, dump, planted)
        add_the_rest(world, dump)
    except (OSError, Error) as error:
        return Dump({"nodes": str(error)})
    return dump
