"""One world: its nodes, its administrator, and all that he plants in it."""

import re
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial

from tests.harness.nodes import Node, Site, cluster
from tests.harness.processes import CPUS, PATIENCE_S, free_ports, new_path, wait_for
from tests.harness.resp import Connection, encoded
from tests.ringkv_client import Error

from .data import FILLED_PLACES, FOREIGN, OWN, SLOT, Words, contents, is_hidden, marker
from .native import Native, Reply, call_frame, cells, frame, sinks_of
from .users import DATABASES, POLICIES, User

VNODES = 8
FLAGS = ["--redis-cluster-port", 0, "--redis-cluster-namespace", "shop", "--sentinel-port", 0, "--memcached-port", 0]
FLAGS += ["--admin-login", "always", "--vnodes", VNODES, "--spin-us", 0]
ADMIN_PASSWORD, PASSWORD = "the-administrators-password", "the-users-password"
# These refusals say that nothing has run, and that the same request will work later.
PASSING = re.compile(rb"(error \d+: )?(TRYAGAIN|CLUSTERDOWN|LOADING|MOVED) |error (7|9|12):")
SINK_KEY = 77


def library(name: str, comment: str) -> str:
    return f"#!lua name={name}\n-- {comment}\nredis.register_function('{name}', function(keys) return redis.call('get', keys[1]) end)"


def has_redis_commands(place: str) -> bool:
    return POLICIES.get(place) != "newest"


def keeps_order(place: str) -> bool:
    """Whether pipelined native calls run in their order."""
    return POLICIES.get(place, "strict") == "strict"


def served(ask: Callable[[], Reply]) -> Reply:
    """Repeats a request while it gets a passing refusal."""
    return wait_for("a request is served", lambda: None if PASSING.match((reply := ask()).text) else reply, pause_s=0.01)


class World:
    """`twin` is 0 or 1. `values` has the text for each placeholder of the samples.

    The constructor starts the nodes, and `furnish` sets them up. `plant` puts back all that a walk may have changed.
    """

    def __init__(self, user: User, twin: int, sites: list[Site]) -> None:
        self.user, self.twin, self.is_cluster = user, twin, len(sites) > 1
        self.folder = new_path("world")
        self.folder.mkdir()
        cores = f"{CPUS[0]},{CPUS[1] if len(CPUS) > 1 else CPUS[0] + 1}"
        self.nodes = cluster(sites, *FLAGS) if self.is_cluster else [Node(*FLAGS, "--cores", cores, "--memory", "128MiB", site=sites[0])]
        self.node = self.nodes[0].ready()
        self.admin = Native(self.node.port)
        self.ids: dict[str, int] = {}
        self.values = {"<empty>": "", "<user>": user.name, "<password>": PASSWORD, "<address>": f"127.0.0.1:{self.node.port}"}
        self.values["<redis-port>"] = str(self.node.redis_port)
        self.values |= {"<library>": library("bank", "replaced"), "<new-library>": library("mine", "new"), "<folder>": str(self.folder)}

    @staticmethod
    def sites(count: int) -> list[Site]:
        return [Site() for _ in range(count)]

    def close(self) -> None:
        self.admin.close()
        for node in self.nodes:
            node.kill()

    def fill(self, words: Sequence[str]) -> Words:
        return tuple(re.sub(r"<[\w:-]+>", lambda found: self.values[found[0]], word) if "<" in word else word for word in words)

    def secret(self, part: str) -> str:
        """A text that differs between the worlds, unless the user may see this part."""
        return "open" if part in self.user.sees else marker(self.twin)

    def frame_in(self, place: str, words: Words) -> bytes:
        if place in DATABASES:
            return call_frame("call", int(place), words)
        if has_redis_commands(place):
            return call_frame("namespace_call", self.ids[place], words)
        key = words[1].encode("latin-1")
        if words[0] == "set":
            return frame("put", namespace=self.ids[place], key=key, value=words[2].encode())
        return frame({"del": "delete", "get": "get"}[words[0]], namespace=self.ids[place], key=key)

    def ask(self, frames: Sequence[bytes], window: int = 256) -> list[Reply]:
        """Sends requests as the administrator, and repeats those that get a passing refusal."""
        replies = self.admin.pipeline(frames, window)
        for at, reply in enumerate(replies):
            if reply.is_refused and PASSING.match(reply.text):
                replies[at] = served(partial(self.admin.ask, frames[at]))
        return replies

    def must(self, *frames: bytes, window: int = 256) -> list[Reply]:
        replies = self.ask(frames, window)
        for request, reply in zip(frames, replies):
            if reply.is_refused:
                raise RuntimeError(f"the administrator's request {request!r:.200} was refused: {reply.text!r}")
        return replies

    def call(self, *words: str) -> Reply:
        return self.must(self.frame_in("0", words))[0]

    def catalog(self, *words: str) -> Reply:
        return self.must(call_frame("catalog", 0, words))[0]

    def write(self, place: str, commands: Sequence[Words]) -> None:
        self.must(*(self.frame_in(place, words) for words in commands), window=256 if keeps_order(place) else 1)

    def redis(self, port: int = 0, user: str = "default", password: str = ADMIN_PASSWORD) -> Connection:
        connection = Connection(port or self.node.redis_port, timeout_s=PATIENCE_S)
        connection.call(["auth", user, password])
        return connection

    def master_port(self) -> int:
        """The Redis Cluster port of the node that now serves the keys of the samples."""
        with closing(self.redis(self.node.slots_port)) as admin:
            answer = admin.ask(["exists", OWN])
        return next((node.slots_port for node in self.nodes if answer.raw.endswith(b":%d\r\n" % node.slots_port)), self.node.slots_port)

    def keys(self) -> dict[str, list[str]]:
        """The names of the keys in each place."""
        listed = [place for place in (*sorted(DATABASES), *POLICIES) if keeps_order(place)]
        replies = self.ask([self.frame_in(place, ("keys", "*")) for place in listed])
        found = {place: [key.decode("latin-1") for key in reply.leaves if not reply.is_refused] for place, reply in zip(listed, replies)}
        for place in POLICIES.keys() - listed:
            entries = served(partial(self.admin.scan, VNODES, namespace=self.ids[place]))
            found[place] = [key.decode("latin-1") for key in entries.leaves[2::4]]
        return found

    def sinks(self, name: str) -> list[tuple[int | bytes, ...]]:
        reply = self.ask([call_frame("catalog", 0, cells(["0", name]))])[0]
        return [] if reply.is_refused else sinks_of(b"".join(reply.leaves))

    def furnish(self, closed_port: int) -> None:
        (self.folder / "password").write_text(PASSWORD)
        (self.folder / "merge.lua").write_text("return VALUES[1]")
        (self.folder / "commands.aof").write_bytes(b"".join(encoded("set", prefix + "str", "imported") for prefix in (OWN, FOREIGN)))
        self.call("set", OWN + "restored", "value")
        self.values |= {"<closed>": str(closed_port), "<dump>": self.call("dump", OWN + "restored").text.decode("latin-1")}
        self.node.tool("backup", self.folder / "backup")
        self.catalog("function", "first", f"return VALUES[1] -- {self.secret('libraries')}")
        for name, policy in list(POLICIES.items())[1:]:
            levels, replicas = "all" if self.is_cluster and policy != "strict" else "", "3"
            self.catalog("create", name, policy, "9" if name == "likes" else "", "0", "sync", "none", levels, replicas)
        client = self.node.client()
        self.ids = {name: row["id"] for name, row in client.namespaces().items()}
        client.socket.close()
        self.values |= {f"<id:{name}>": str(number) for name, number in self.ids.items()}
        self.values |= {"<slot>": str(SLOT), "<epoch>": str(client.server["epoch"])}
        if not self.is_cluster:
            self.cross_partitions()
        self.must(frame("snapshot", name=b"kept"))
        self.call("feed", "on")
        self.call("function", "load", library("mine", "new"))
        self.values["<libraries>"] = self.call("function", "dump").text.decode("latin-1")
        self.call("acl", "setuser", "default", f">{ADMIN_PASSWORD}")
        self.plant()
        self.await_nodes()

    def cross_partitions(self) -> None:
        """A node counts the commands over several partitions by the prefix of their keys."""
        self.node.tool("database", "spread", 2)
        prefix = marker(self.twin) if is_hidden(self.user, "2", marker(self.twin)) else "open"
        self.write("2", [("del", *(f"{prefix}:{number}" for number in range(32)))])

    def await_nodes(self) -> None:
        """Waits until each node knows the user and shows the namespace shop."""
        for node in self.nodes:

            def is_ready(node: Node = node) -> bool:
                try:
                    Native(node.port, self.user.name, PASSWORD).close()
                    connection = self.redis(node.slots_port)
                except (Error, RuntimeError):
                    return False
                is_served = not connection.ask("dbsize").is_error
                connection.close()
                return is_served

            wait_for(f"node {node.number} knows the user", is_ready)

    def plant(self) -> None:
        for place, keys in self.keys().items():
            filling = contents(self.user, self.twin, place) if place in FILLED_PLACES else []
            self.write(place, [*(("del", key) for key in keys), *filling])
        self.call("function", "flush")
        self.call("function", "load", library("bank", self.secret("libraries")))
        self.values["<sha>"] = self.call("script", "load", "return redis.call('get', KEYS[1])").text.decode()
        self.call("acl", "setuser", self.user.name, "reset", "on", f">{PASSWORD}", *self.user.rules.split())
        self.call("acl", "setuser", "neighbour", "reset", "on", f">{self.secret('users')}", f"~{self.secret('users')}:*", "+get")
        log_length = 1000 if "settings" in self.user.sees else 1001 + self.twin
        self.call("config", "set", "notify-keyspace-events", "KEA", "slowlog-max-len", str(log_length))
        self.call("feed", "report", "archive", "nightly", "oldest_ms", "1000", "newest_ms", "2000")
        self.plant_sinks()
        status = self.call("feed", "status").text.decode()
        self.values |= {f"<{name}>": re.findall(rf"feed_{name}:(\S+)", status)[0] for name in ("history", "first_id", "last_id")}

    def plant_sinks(self) -> None:
        """Gives each quorum namespace the sink of an archive. A lone node has no sinks."""
        for name in POLICIES:
            self.values[f"<sink:{name}>"] = "1"
            if self.is_cluster and not keeps_order(name):
                while not (sinks := [sink for sink in self.sinks(name) if sink[4] == SINK_KEY and sink[7]]):
                    self.catalog(*cells(["1", name, "3", "1", str(SINK_KEY), "nightly", "1"]))
                self.values[f"<sink:{name}>"] = str(sinks[0][1])

    def open_cut(self) -> None:
        """Begins a backup, so that the user can try to read its parts."""
        connection = self.redis()
        number, parts = connection.ask("cut begin").parts[:2]
        connection.close()
        self.values["<cut>"] = (number.text or b"").decode()
        for name, part in ("first", parts.parts[0]), ("last", parts.parts[-1]):
            self.values[f"<{name}-host>"], self.values[f"<{name}-part>"] = (leaf.decode() for leaf in part.leaves()[2:4])

    def tend_cuts(self, begun: Sequence[Reply]) -> None:
        """Ends the cuts that the user has begun, because a node has room for only a few. Keeps the administrator's own."""
        numbers = [next(leaf for leaf in reply.leaves if leaf.isdigit()) for reply in begun if not reply.is_refused]
        with closing(self.redis()) as admin:
            admin.pipeline([f"cut keep {self.values['<cut>']}", *(f"cut end {number.decode()}" for number in numbers)])


def closed_port() -> int:
    """A port of the test's own on which nothing listens."""
    return free_ports()[0]
