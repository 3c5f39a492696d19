"""Nodes of ringkv. A cluster is a list of nodes, in the order of their ids."""

import os
import re
import time
import urllib.request
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from tests.ringkv_client import Client

from .machines import Machine
from .processes import CPUS, Missing, Process, built, folder, free_ports, new_path, output, wait_for
from .resp import Connection

# A node always gets the first three. It gets another one if its flags set that to 0.
PORT_FLAGS = ["--port", "--admin-port", "--redis-port", "--gossip-port", "--redis-cluster-port", "--sentinel-port", "--memcached-port"]
# Local servers need no proxy.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Metrics:
    """Prometheus' text of one moment. Names lack the prefix `ringkv_`."""

    def __init__(self, text: str) -> None:
        self.rows = re.findall(r"(?m)^ringkv_(\w+)(\{.*\})? (\S+)$", text)

    def values(self, name: str, label: str = "") -> list[float]:
        if found := [float(value) for row, labels, value in self.rows if row == name and label in labels]:
            return found
        raise Missing(f"no metric is called {name} {label}")

    def sum(self, name: str, label: str = "") -> float:
        return sum(self.values(name, label))


class Site:
    """What a node keeps over restarts: its address, ports and data folder. The words of `prefix` stand before the program."""

    def __init__(self, machine: Machine | None = None, data: Path | None = None) -> None:
        self.machine, self.data, self.ports = machine, data or new_path("data"), free_ports(len(PORT_FLAGS))
        self.host, self.prefix = (machine.host, [*machine.enter]) if machine else ("127.0.0.1", [])

    def order_founding(self) -> None:
        """An only founder needs this once."""
        self.data.mkdir(exist_ok=True)
        (self.data / "FOUND").touch()


class Node(Process):
    """A node that is starting; `ready` waits for it. Flags come in pairs, and the last one of a name counts.

    With `is_verbatim` it gets exactly these flags and its data folder, so it listens on the default ports. That is only for namespaces.
    """

    def __init__(self, *flags: object, site: Site | None = None, program: Sequence[str] = (), is_verbatim: bool = False) -> None:
        self.site, self.program, self.flags = site or Site(), [*program] or [built()], [*map(str, flags)]
        self.data, self.host, self.number = self.site.data, self.site.host, 1
        self.port, self.admin_port, self.redis_port, _, self.slots_port, self.sentinel_port, self.memcached_port = self.site.ports
        self.target = f"native://{self.host}:{self.port}"
        if not is_verbatim:
            given = {"--host": self.host, "--io": os.environ.get("RINGKV_IO", "auto"), **dict.fromkeys(PORT_FLAGS[:3], "0")}
            given.update(zip(self.flags[::2], self.flags[1::2], strict=True))
            given.update({flag: str(port) for flag, port in zip(PORT_FLAGS, self.site.ports) if given.get(flag) == "0"})
            self.flags, self.number = [f"{flag}={value}" for flag, value in given.items()], int(given.get("--node-id", 1))
        super().__init__("node")

    def spawn(self) -> None:
        self.words = [*self.site.prefix, *self.program, f"--data={self.data}", *self.flags]
        super().spawn()

    def ready(self) -> "Node":
        self.addresses = self.await_line(r"ready (native=.*)\n")[1]
        self.start_seconds = time.monotonic() - self.began
        return self

    def restart(self, *program: str) -> "Node":
        """Kills the node if it runs, and starts it on its data, with another program if one is named."""
        self.kill()
        self.program = [*program] or self.program
        self.spawn()
        return self.ready()

    def tool(self, *words: object) -> str:
        """The output of a command of `ringkv` for this node."""
        return output(self.program[-1], *words, "--host", self.host, "--port", self.port)

    def can_stop(self) -> bool:
        with suppress(ChildProcessError):
            return bool(self.tool("cluster", "can-stop"))
        return False

    def await_answers(self, level: str) -> None:
        """Waits until keys of several vnodes can be read through this node."""

        def answers(key: str) -> bool:
            try:
                return bool(self.tool("get", f"harness:{key}", "--level", level))
            except ChildProcessError as error:
                return "no such key" in str(error)

        wait_for(f"node {self.number} reads at {level}", lambda: all(map(answers, "abcdefgh")))

    def client(self) -> Client:
        return Client(self.host, self.port, deadline_ms=10_000)

    def redis(self) -> Connection:
        return Connection(self.redis_port, self.host)

    def metrics(self) -> Metrics:
        with HTTP.open(f"http://{self.host}:{self.admin_port}/metrics", timeout=30) as page:
            return Metrics(page.read().decode())

    def settled_metrics(self) -> Metrics:
        """Metrics that count all that has happened. A core publishes twice a second."""
        time.sleep(1.2)
        return self.metrics()


def member(number: int, site: Site, *flags: object, program: Sequence[str] = ()) -> Node:
    usual = ["--node-id", number, "--gossip-port", 0, "--cores", CPUS[(number - 1) % len(CPUS)], "--memory", "64MiB", "--spin-us", 0]
    if site.machine:
        if not (key := folder() / "cluster-key").exists():
            key.write_text(os.urandom(32).hex())
        usual += ["--insecure", "true", "--cluster-key", key]
    return Node(*usual, *flags, site=site, program=program)


def cluster(sites: int | list[Site], *flags: object, program: Sequence[str] = (), racks: Sequence[str] = ()) -> list[Node]:
    """Founds a cluster of so many nodes on loopback, or on these sites. Returns when each node reaches all replicas.

    `racks` names the rack of each node.
    """
    sites = [Site() for _ in range(sites)] if isinstance(sites, int) else sites
    founders = ",".join(f"{number}={site.host}:{site.ports[0]}" for number, site in enumerate(sites, 1))
    if len(sites) == 1:
        sites[0].order_founding()
    own = [["--rack", rack] for rack in racks] or [[] for _ in sites]
    nodes = [member(at + 1, site, "--founders", founders, *own[at], *flags, program=program) for at, site in enumerate(sites)]
    for node in [node.ready() for node in nodes]:
        node.await_answers("all")
    return nodes


def join(nodes: list[Node], *flags: object, site: Site | None = None) -> None:
    """Adds a node on loopback, or at this site. Data still moves when this returns."""
    nodes.append(member(len(nodes) + 1, site or Site(), "--join", f"{nodes[0].host}:{nodes[0].port}", *flags).ready())


def leader_of(nodes: list[Node]) -> Node:
    """The node that serves databases which are not spread."""
    return nodes[int(wait_for("a node leads", lambda: re.search(r"node (\d+) leads", nodes[0].tool("cluster", "databases")))[1]) - 1]


def await_whole(nodes: list[Node]) -> None:
    """Waits until any of these nodes could stop, so until their peers have all data."""
    wait_for("all replicas catch up", lambda: all(node.can_stop() for node in nodes), pause_s=0.3)


def target_of(nodes: list[Node]) -> str:
    return "native://" + ",".join(f"{node.host}:{node.port}" for node in nodes)
