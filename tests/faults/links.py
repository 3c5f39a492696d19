"""Linked namespaces, with `ringkv region`. `faults` and `runbook` have delay and loss between the regions, and need root.

    faults      both regions write through a cut, kills and a join. They end equal, and have lost nothing
    runbook     the commands of docs/operations/regions.md, as typed; and writes at each_quorum outlive their region
    refusals    mistakes, strangers, and three regions
    users       each region has its own CA and passwords
    set_back    a region that was restored from old folders, or has lost most nodes, sends nothing until it joins anew
    mirror      a switch waits for linked namespaces
"""

import argparse
import json
import random
import re
import shutil
import signal
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.faults.mirrors import refuses
from tests.faults.regions import typed
from tests.harness.archives import now_ms
from tests.harness.nodes import Node, Site, await_whole, cluster, join
from tests.harness.processes import Process, attempt, built, new_path, options, output, run_test, wait_for, workers
from tests.harness.regions import Region, distant_machines
from tests.ringkv_client import Client, Error

VNODES = ["--vnodes", 32]
OVERLOADED, UNAVAILABLE, UNKNOWN, DEADLINE_PASSED = 7, 9, 10, 12
KEYS = 300


def client_of(region: Region, namespace: str) -> Client:
    client = region.nodes[0].client()
    client.namespace = wait_for(f"{namespace} exists", lambda: client.namespaces().get(namespace))["id"]
    return client


def sinks_of(region: Region, *flags: object) -> list[Any]:
    return [sink for namespace in json.loads(region.run("region", "status", "--json", *flags))["namespaces"] for sink in namespace["sinks"]]


def get(region: Region, key: str, namespace: str = "carts") -> str | None:
    ended = attempt(*region.command("get", key, "--namespace", namespace))
    return ended.stdout if ended.returncode == 0 else None


class Writer:
    """Puts and deletes its own keys, and knows what they must hold. It also writes keys and a counter that both regions share."""

    def __init__(self, name: str, region: Region) -> None:
        self.name, self.carts, self.counts = name, client_of(region, "carts"), client_of(region, "counts")
        self.values, self.rounds, self.counted, self.unsure = dict[bytes, bytes | None](), 0, 0, 0

    def is_done(self, write: Callable[[], object]) -> bool | None:
        """None if the outcome is unknown."""
        try:
            write()
        except Error as error:
            assert error.code in (OVERLOADED, UNAVAILABLE, UNKNOWN, DEADLINE_PASSED), error
            return None if error.code == UNKNOWN else False
        return True

    def write(self, key: bytes, value: bytes | None) -> None:
        wait_for("a write", lambda: self.is_done(lambda: self.carts.put(key, value) if value else self.carts.delete(key)))

    def run(self, is_over: threading.Event) -> None:
        draw = random.Random(self.name)
        while not is_over.wait(0.005):
            key, value = f"{self.name}:{draw.randrange(KEYS)}".encode(), draw.randbytes(draw.choice([0, 10, 1000] * 30 + [200_000])) or None
            self.write(key, value)
            self.values[key] = value
            self.write(f"shared:{draw.randrange(20)}".encode(), value and value[:10])
            is_counted = self.is_done(lambda: self.counts.types("incr", "visits"))
            self.counted, self.unsure, self.rounds = self.counted + bool(is_counted), self.unsure + (is_counted is None), self.rounds + 1


def await_arrival(source: Region, sink: Region, namespace: str) -> None:
    """Waits until the sink has all that the source has acknowledged by now."""
    began = now_ms()

    def has_arrived() -> bool:
        asked, lag = now_ms(), sinks_of(source, "--namespace", namespace)[0]["lag_ms"]
        return lag is not None and asked - lag > began

    wait_for(f"{namespace} arrives at {sink.seeds}", has_arrived)


def faults(given: argparse.Namespace) -> None:
    machines, relay = distant_machines(given.round_trip_ms, given.loss)
    east, west = regions = [Region(cluster([Site(at) for _ in range(count)], *VNODES)) for at, count in zip(machines, given.nodes)]
    east.run("ns", "create", "carts")
    east.run("ns", "create", "counts", "--on-conflict", "crdt", "--default-level", "quorum")
    early = client_of(east, "carts")
    early.multi_put([(b"early:%d" % at, b"before the link") for at in range(KEYS)])
    shippers = [east.ship(west), west.ship(east, "--part", "1/2"), west.ship(east, "--part", "2/2")]
    for namespace in ("carts", "counts"):
        east.run("region", "link", west.seeds, "--namespace", namespace)
    writers = [Writer("east", east), Writer("west", west)]
    with workers(2) as (threads, is_over):
        runs = [threads.submit(writer.run, is_over) for writer in writers]

        def write_on(title: str) -> None:
            print(title, flush=True)
            goals = [writer.rounds + given.rounds for writer in writers]
            wait_for(title, lambda: any(run.done() for run in runs) or all(it.rounds >= goal for it, goal in zip(writers, goals)))
            assert not (errors := [run.exception() for run in runs if run.done()]), errors

        shippers[0].await_line("carts to .* is in sync")
        write_on("linked")
        relay.process.send_signal(signal.SIGSTOP)
        for at in range(0, KEYS, 2):
            early.delete(b"early:%d" % at)
        write_on("cut")
        east.nodes[-1].restart()
        shippers[1].kill()
        write_on("a node and a shipper are killed in the cut")
        relay.process.send_signal(signal.SIGCONT)
        shippers[1].spawn()
        west.nodes[-1].kill()
        write_on("healed, and a node is down")
        west.nodes[-1].restart()
        await_whole(west.nodes)
        join(west.nodes, site=Site(machines[1]))
        write_on("a node joins")
        wait_for("the join ends", lambda: json.loads(west.run("cluster", "status", "--json"))["settled"])
    for run in runs:
        run.result()
    for namespace in ("carts", "counts"):
        await_arrival(east, west, namespace)
        await_arrival(west, east, namespace)
    print(said := west.run("region", "verify", east.seeds), end="")
    assert "meanwhile" not in said
    wanted = {b"early:%d" % at: b"before the link" if at % 2 else None for at in range(KEYS)} | writers[0].values | writers[1].values
    counted, unsure = (sum(column) for column in zip(*((writer.counted, writer.unsure) for writer in writers)))
    for region in regions:
        client = client_of(region, "carts")
        assert not (wrong := [key for key, value in wanted.items() if (client.get(key) or [None])[0] != value]), wrong
    [count] = {int(writer.counts.types("get", "visits")) for writer in writers}
    print(f"both regions have counted {count}; {counted} increments were acknowledged, and {unsure} have an unknown outcome")
    assert counted <= count <= counted + unsure
    for shipper in shippers:
        shipper.stop()


def runbook(given: argparse.Namespace) -> None:
    machines, relay = distant_machines(given.round_trip_ms, given.loss)
    east, west = (Region(cluster([Site(machine)], *VNODES)) for machine in machines)
    link, ship_east, ship_west, watch, fail_over, unlink, rejoin = typed({"east": east.nodes[0], "west": west.nodes[0]}, "regions")
    print(output(*link))
    shippers = [Process("shipper", *words) for words in (ship_east, ship_west)]
    for shipper in shippers:
        shipper.await_line("in sync")
    print(output(*watch))
    assert get(west, "cart-7") == "apples"
    for at in range(5):
        east.run("put", f"order-{at}", "paid", "--namespace", "carts", "--level", "each_quorum")
    relay.process.send_signal(signal.SIGSTOP)
    east.run("put", "unshipped", "lost", "--namespace", "carts")
    shippers[0].kill()
    east.nodes[0].kill()
    assert [get(west, f"order-{at}") for at in range(5)] == ["paid"] * 5
    print(output(*fail_over), output(*unlink))
    assert not sinks_of(west)
    west.run("del", "cart-7", "--namespace", "carts", "--level", "each_quorum")

    relay.process.send_signal(signal.SIGCONT)
    east.nodes[0].restart().await_answers("all")
    shippers[0].spawn()
    shippers[0].await_line("has unlinked this one")
    print(output(*rejoin))
    shippers[1].await_line(r"(?s)has stopped.*in sync")
    assert [get(east, key) for key in ("cart-8", "order-4", "cart-7", "unshipped")] == ["pears", "paid", None, None]

    # This time east loses its disk, and is founded again at the same address.
    east.run("put", "order-5", "paid", "--namespace", "carts", "--level", "each_quorum")
    east.nodes[0].kill()
    shutil.rmtree(east.nodes[0].data)
    east.nodes[0].site.order_founding()
    east.nodes[0].restart().await_answers("all")
    output(*rejoin)
    wait_for("east has its keys again", lambda: get(east, "order-5"))
    east.run("put", "order-6", "paid", "--namespace", "carts", "--level", "each_quorum")
    print(output(*watch))
    for shipper in shippers:
        shipper.stop()


def small(*flags: object) -> Region:
    return Region(cluster(1, *VNODES, *flags))


def refusals(_: argparse.Namespace) -> None:
    east, west, north, other = small("--memory", "512MiB"), small("--memory", "512MiB"), small(), small("--vnodes", 16)
    link = "region link --namespace carts"
    refuses(east, f"{link} {west.seeds}", 1, "no region has a quorum namespace")
    east.run("ns", "create", "carts", "--ttl", "1h")
    east.run("put", "key", "east", "--namespace", "carts")
    refuses(east, f"{link} {Region([Node('--memory', '64MiB').ready()]).seeds}", 1, "is in no cluster")
    refuses(east, f"{link} {other.seeds}", 1, "the same number")
    refuses(east, f"{link} {east.seeds}", 1, "the same cluster")
    refuses(east, f"{link} {west.seeds} --replace", 1, "no other region has")
    refuses(east, f"region ship {west.seeds} --part 5/4", 2, "1/4")
    west.run("ns", "create", "carts")
    refuses(east, f"{link} {west.seeds} --replace", 1, "the last copy")
    west.run("put", "key", "west", "--namespace", "carts")
    refuses(east, f"{link} {west.seeds}", 1, "--replace")
    assert [get(east, "key"), get(west, "key")] == ["east", "west"]
    west.run(*link.split(), east.seeds, "--replace")
    assert "linked already" in east.run(*link.split(), west.seeds)

    north.run("ns", "create", "carts")
    (stranger := east.ship(north)).await_line("not one of its linked regions")
    refuses(east, f"region verify {north.seeds}", 1, "not compared")
    refuses(east, f"{link} {north.seeds}", 1, "name that region too")
    assert get(north, "key") is None
    differences = Process("verify", *east.command("region", "verify", west.seeds))
    east.run(*link.split(), west.seeds, north.seeds)
    stranger.await_line("in sync")
    assert get(north, "key") == "east"
    assert differences.process.wait() == 1 and "key: only this region has it" in differences.said(), differences.said()

    refuses(east, "region unlink 2", 1, "needs --namespace")
    east.run("region", "unlink", 2, "--namespace", "carts")
    assert [[sink["name"] for sink in sinks_of(region)] for region in (east, west, north)] == [[west.seeds], [east.seeds], []]
    stranger.await_line("has stopped")
    stranger.stop()

    (function := new_path("merge")).write_text("table.sort(VALUES) return VALUES[#VALUES]")
    east.run("merge", "store", "highest", function)
    east.run("ns", "create", "scores", "--on-conflict", "merge:highest", "--ttl", "1h")
    east.run("region", "link", west.seeds, "--namespace", "scores")
    rows = [re.sub(r"id=\d+", "", re.findall(r"scores .*", region.run("ns", "list"))[0]) for region in (east, west)]
    assert rows[0] == rows[1], rows

    # Each vnode has several pages.
    east.run("ns", "create", "pages")
    client = client_of(east, "pages")
    keys = [b"{%d}%d" % (at % 2, at) for at in range(40)]
    for key in keys:
        client.put(key, bytes(200_000))
    client.put(b"largest", bytes(16 << 20))
    east.run("region", "link", west.seeds, "--namespace", "pages")
    east.ship(west).await_line("pages to .* is in sync")
    assert "41 keys are equal, and 0 differ" in east.run("region", "verify", west.seeds, "--namespace", "pages")


def secured(name: str) -> tuple[Region, dict[str, Path]]:
    """A region without the user `default`, and its files: the CA, and the passwords of the users `backup` and `admin`."""
    output(built(), "certs", "127.0.0.1", "--dir", certs := new_path("certs"))
    region, files = small("--tls-dir", certs / "127.0.0.1", "--tls-plain", "local"), {"ca": certs / "127.0.0.1/ca.crt"}
    region.run("ns", "create", "carts")
    client = region.nodes[0].redis()
    for role in ("backup", "admin"):
        files[role] = new_path("secret")
        files[role].write_text(name + role)
        wait_for("users can be made", lambda: not client.ask(f"acl setuser {role} on >{name}{role} role:{role}").is_error)  # noqa: B023
    client.pipeline([f"auth admin {name}admin", "acl setuser default off"])
    return region, files


def users(_: argparse.Namespace) -> None:
    (east, ours), (west, theirs) = secured("east"), secured("west")

    def logins(here: str, there: str) -> str:
        other = f"--other-user {there} --other-secret-file {theirs[there]} --other-tls-ca {theirs['ca']}"
        return f"--user {here} --secret-file {ours[here]} --tls-ca {ours['ca']} {other}"

    link, at_east = f"region link {west.seeds} --namespace carts", logins("admin", "admin").split()[:6]
    refuses(east, f"{link} {' '.join(at_east)}", 1, f"at {west.seeds}")
    refuses(east, f"{link} {logins('backup', 'admin')}", 1, "NOPERM")
    east.run("put", "key", "secret", "--namespace", "carts", *at_east)
    east.run(*link.split(), *logins("admin", "admin").split())
    (weak := east.ship(west, *logins("backup", "backup").split())).await_line("NOPERM")
    weak.stop()
    east.ship(west, *logins("backup", "admin").split()).await_line("in sync")
    assert "1 keys are equal" in east.run("region", "verify", west.seeds, *logins("backup", "backup").split())
    refuses(east, f"region unlink {west.seeds} {logins('backup', 'admin')}", 1, "NOPERM")
    refuses(east, f"region unlink {west.seeds} {logins('admin', 'admin')}", 0, "")
    assert not sinks_of(west, "--user", "backup", "--secret-file", theirs["backup"], "--tls-ca", theirs["ca"])


def set_back(_: argparse.Namespace) -> None:
    east, west = Region(cluster(3, *VNODES)), small()
    east.run("ns", "create", "carts")
    east.run("region", "link", west.seeds, "--namespace", "carts")
    shippers = [east.ship(west), west.ship(east)]

    def write(*words: str) -> None:
        west.run(*words, "--namespace", "carts", "--level", "each_quorum")

    def restart_east(between: Callable[[Node], object]) -> None:
        for node in east.nodes:
            node.kill()
        for node in east.nodes:
            between(node)
            node.spawn()
        for node in [node.ready() for node in east.nodes]:
            node.await_answers("all")

    def put_back(node: Node) -> None:
        shutil.rmtree(node.data)
        copies[node.number].rename(node.data)
        node.flags.append("--restored")

    def rejoin(name: str) -> None:
        wait_for("east sees that its link is broken", lambda: sinks_of(east)[0]["broken"])
        east.run("put", "astray", name, "--namespace", "carts")
        west.run("put", "meanwhile", name, "--namespace", "carts")
        refuses(east, f"region link {west.seeds} --namespace carts", 1, "--replace")
        east.run("region", "link", west.seeds, "--namespace", "carts", "--replace")
        await_arrival(west, east, "carts")
        await_arrival(east, west, "carts")
        for region in (east, west):
            assert [get(region, key) for key in ("kept", "meanwhile", "deleted", "astray")] == ["1", name, None, None]

    write("put", "kept", "1")
    write("put", "deleted", "1")
    copies = {node.number: new_path("copy") for node in east.nodes}
    restart_east(lambda node: shutil.copytree(node.data, copies[node.number]))
    write("del", "deleted")
    restart_east(put_back)
    rejoin("restored")
    for node in east.nodes[1:]:
        node.kill()
    wait_for("the nodes are given up", lambda: east.run("cluster", "lost", 2, 3))
    rejoin("lost")
    for shipper in shippers:
        shipper.stop()


def mirror(_: argparse.Namespace) -> None:
    east, west = small(), small()
    east.run("feed", "on")
    east.run("ns", "create", "carts")
    east.run("put", "key", "early", "--namespace", "carts")
    refuses(west, f"mirror follow {east.seeds} --once", 0, "ringkv region link")
    refuses(west, f"mirror switch {east.seeds}", 1, "ringkv region link")
    east.run("region", "link", west.seeds, "--namespace", "carts")
    assert "leaves out" not in attempt(*west.command("mirror", "follow", east.seeds, "--once")).stderr
    refuses(west, f"mirror switch {east.seeds} --timeout 200ms", 1, "has not arrived in time; nothing was switched")
    east.ship(west)
    west.ship(east)
    west.run("mirror", "switch", east.seeds)
    assert get(west, "key") == "early"
    wait_for("east hears of west's progress", lambda: sinks_of(east)[0]["received_lag_ms"] is not None)
    assert f"carts has the writes of {west.seeds} up to" in east.run("mirror", "promote")


CASES = {case.__name__: case for case in (faults, runbook, refusals, users, set_back, mirror)}

if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("case", choices=CASES)
    parser.add_argument("--nodes", type=int, nargs=2, default=[5, 3], metavar="N", help="of the two regions, for faults")
    parser.add_argument("--rounds", type=int, default=300, help="of each writer after each fault")
    parser.add_argument("--round-trip-ms", type=float, default=70)
    parser.add_argument("--loss", type=float, default=0.001, help="the share of lost packets")
    run_test(lambda given: CASES[given.case](given), parser)
