"""The servers of the benchmarks. All run on one CPU, and end with their row or another `scope`."""

import os
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.harness.nodes import Node, Site, cluster
from tests.harness.peers import Peer, memcached_server, redis_server
from tests.harness.processes import CPUS, Missing, attempt, built, free_ports, need, wait_for
from tests.harness.resp import Connection

from .measure import MIB, NODE_CPU
from .report import note


def start_node(*flags: str, program: Sequence[str] = (), site: Site | None = None) -> Node:
    return Node("--cores", NODE_CPU, *flags, program=program, site=site).ready()


def start_lazy_node(memory: str, *flags: str, program: Sequence[str] = ()) -> Node:
    """Its Redis port answers first, and writes the log in the background."""
    return start_node("--memory", memory, "--redis-durability", "interval", *flags, program=program)


def two_cores() -> str:
    if len(CPUS) < 2:
        raise Missing("two CPUs")
    return f"{CPUS[0]},{CPUS[1]}"


def founded(count: int, *flags: object, program: Sequence[str] = (), racks: str = "") -> list[Node]:
    return cluster(count, "--cores", NODE_CPU, "--memory", "1GiB", *flags, program=program, racks=racks)


def merged(*nodes: Node, pause_s: float = 3) -> int:
    """Waits until merges have ended: each node writes no more than an idle one does. Returns the bytes that they have written."""
    written_bytes = Several(nodes).written_bytes
    for _ in range(round(600 / pause_s)):
        before = written_bytes()
        time.sleep(pause_s)
        if (written := written_bytes()) - before < MIB * len(nodes):
            return written
    note("merges still run after ten minutes")
    return written


def keys_at_rest(client: Connection, partitions: int) -> list[int]:
    """Waits until database 0 lies on so many partitions, and returns the keys of each."""

    def at_rest() -> list[int] | None:
        shown = client.ask("database show 0").raw.decode()
        keys = [int(count) for count in re.findall(r"^partition \d+:(\d+) keys", shown, re.MULTILINE)]
        return keys if "state:spread" in shown and len(keys) == partitions else None

    return wait_for("the database comes to rest", at_rest, pause_s=0.2)


def counts(nodes: list[Node], metric: str) -> list[float]:
    nodes[0].settled_metrics()
    return [node.metrics().sum(metric) for node in nodes]


class Several:
    """Servers that are measured as one. A load goes to `target`, or else to the first one, and its program gets `flags`."""

    def __init__(self, servers: Sequence[Node | Peer], *flags: str, target: str = "") -> None:
        self.servers, self.flags, self.target = servers, flags, target or servers[0].target

    def everyone(self) -> str:
        """The target of a load on all of them. Servers outside a cluster also need `--any`."""
        return ",".join([self.target, *(server.target.split("//")[1] for server in self.servers[1:])])

    def cpu_seconds(self) -> float:
        return sum(server.cpu_seconds() for server in self.servers)

    def written_bytes(self) -> int:
        return sum(server.written_bytes() for server in self.servers)

    def kill(self) -> None:
        for server in self.servers:
            server.kill()


Server = Node | Peer | Several


def over_resp(nodes: Sequence[Node], *flags: str, front: Node | None = None) -> Several:
    """Nodes whose load goes to the Redis port of `front`, or else of the first one."""
    front = front or nodes[0]
    return Several(nodes, *flags, target=f"redis://{front.host}:{front.redis_port}")


def resp_port(server: Server) -> int:
    return server.redis_port if isinstance(server, Node) else int(server.target.rpartition(":")[2])


def version_of(program: str) -> str:
    """A peer's name and version. Raises Missing if it is left out or not installed."""
    if os.environ.get("RINGKV_PEERS") == "no":
        raise Missing("peers are left out")
    need(program)
    found = re.search(r"\d+\.\d+(\.\d+)?", attempt(program, "--version").stdout)
    return f"{program.replace('redis-server', 'Redis')} {found[0] if found else '?'}"


@contextmanager
def if_installed() -> Iterator[None]:
    """A peer that is missing ends the block with a note, and the row goes on."""
    try:
        yield
    except Missing as why:
        note(why)


def start_redis(*flags: object, fsync: str = "", scheme: str = "redis") -> Peer:
    version_of("redis-server")
    return redis_server(*(["--appendonly", "yes", "--appendfsync", fsync] if fsync else []), *flags, scheme=scheme, cpu=NODE_CPU)


def redis_with_log(fsync: str) -> Peer:
    return start_redis("--auto-aof-rewrite-percentage", 0, fsync=fsync)


def three_redis() -> Several:
    """Redis with two replicas. Each syncs before it answers, and loadgen waits for one replica."""
    master = start_redis("--repl-diskless-sync-delay", 0, fsync="always", scheme="redis-wait")
    replicas = [start_redis("--replicaof", "127.0.0.1", master.port, fsync="always") for _ in range(2)]
    wait_for("the replicas are online", lambda: Connection(master.port).call("info replication").count(b"state=online") == 2)
    return Several([master, *replicas])


def start_memcached() -> Peer:
    version_of("memcached")
    return memcached_server("-m", 2048, "-c", 4096, cpu=NODE_CPU)


def bare_server(value_bytes: int, *flags: object, port: int = 0) -> Peer:
    """Does only the I/O of gets and puts: see bench/src/bin/bare/main.rs."""
    return Peer(built("bare"), "PORT", value_bytes, *flags, cpu=NODE_CPU, port=port)


def three_bare(value_bytes: int = 100, folders: Sequence[Path] = ()) -> Several:
    """Bare servers that do the messages and the durable writes of a quorum. With `folders`, a get reads one page of its server's."""
    ports = free_ports(3)

    def start(at: int) -> Peer:
        reads = ["--read", str(folders[at])] if folders else []
        return bare_server(value_bytes, "--log", "wal", "--replica", ports[at - 1], "--replica", ports[at - 2], *reads, port=ports[at])

    return Several([start(at) for at in range(3)])


def start_kvrocks(settings: dict[str, object], cpu: int | None = NODE_CPU) -> Peer:
    version_of("kvrocks")
    usual = {"port": "PORT", "bind": "127.0.0.1", "dir": ".", "workers": 1, "rocksdb.compression": "no", "rocksdb.block_size": 4096}
    return Peer("kvrocks", *(word for name, value in (usual | settings).items() for word in (f"--{name}", value)), cpu=cpu)
