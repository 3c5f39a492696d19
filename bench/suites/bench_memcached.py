"""The row `memcached` of scripts/bench.sh: what the memcached port costs, and what it answers when a leader dies."""

import contextlib
import itertools
import socket
import statistics
import time

from tests.harness.nodes import leader_of
from tests.harness.processes import scope

from .bench_node import KEYS, cpu_flags
from .loadgen import passes_of, put_all, start_load
from .report import bounded, result, spread_of
from .servers import Several, founded, over_resp, start_lazy_node, start_memcached, version_of

DIALECTS = ("memcached", "memcached-meta")
# The request, the depth of the pipeline, and the goal for its CPU over memcached's.
LOADS = [("get", 1, 0.95), ("get", 16, 0.6), ("put", 16, 1.0)]
STAMPEDE_CLIENTS = 1000


@scope()
def costs() -> None:
    """The memcached port beside memcached with one thread, and beside the Redis port with the same keys. None waits for a disk."""
    peer, version = start_memcached(), version_of("memcached")
    node = start_lazy_node("2GiB", "--memcached-port", "0", "--memcached-database", "0")
    for dialect in DIALECTS:
        sides = {
            version: Several([peer], target=f"{dialect}://127.0.0.1:{peer.port}"),
            "ringkv": Several([node], target=f"{dialect}://127.0.0.1:{node.memcached_port}"),
        }
        for side in sides.values():
            put_all(side, *KEYS)
        sides["the Redis port"] = over_resp([node])
        for kind, pipeline, goal in LOADS:
            got = {name: [one.cpu_us for one in passes] for name, passes in passes_of(sides, *cpu_flags(kind, pipeline)).items()}
            ours = got.pop("ringkv")
            for (name, theirs), high in zip(got.items(), (goal, None)):
                what = f"{dialect}, {kind} 100 B, P={pipeline}: {spread_of(ours)} µs of CPU over {spread_of(theirs)} of {name}"
                bounded("memcached", what, statistics.median(ours) / statistics.median(theirs), high=high, unit=" ×")
    node.stop()


def stampede(ports: list[int], key: str) -> int:
    """Clients of all these ports ask for one key at once. Returns how many are told to compute it."""
    with contextlib.ExitStack() as stack:
        addresses = itertools.islice(itertools.cycle(("127.0.0.1", port) for port in ports), STAMPEDE_CLIENTS)
        clients = [stack.enter_context(socket.create_connection(address, 30)) for address in addresses]
        for client in clients:
            client.sendall(f"mg {key} N600\r\n".encode())
        replies = [stack.enter_context(client.makefile("rb")).readline() for client in clients]
    if others := set(replies) - {b"HD W\r\n", b"HD Z\r\n"}:
        raise RuntimeError(f"clients that miss a key got {others}")
    return replies.count(b"HD W\r\n")


def failover() -> None:
    """Three nodes lose their leader under a checked load in each dialect. Clients miss one key before and after that."""
    for dialect in DIALECTS:
        nodes = founded(3, "--memcached-port", "0")
        nodes[0].redis().pipeline(["set mark 1", "wait 2 0"])
        leader = leader_of(nodes)
        others = [node for node in nodes if node is not leader]
        told = stampede([node.memcached_port for node in nodes], "page")
        bounded("memcached", f"{STAMPEDE_CLIENTS} clients miss one key on three nodes: told to compute it", told, 1, 1, digits=0)

        target = f"{dialect}://127.0.0.1:{others[0].memcached_port}"
        flags = ["--closed", "--conns", "50", "--pipeline", "4", "--keys", "20k", "--value", "100", "--mix", "get=50,put=45,del=5"]
        running = start_load(target, *flags, "--warmup", "0", "--seconds", "8", "--check", "--reconnect")
        time.sleep(3)
        leader.kill()
        report = running.report(120)
        got = f"{report['checked']} judged, {report['wrong']} wrong, {report['lost']} lost, errors: {report['errors'] or 'none'}"
        is_right = report["checked"] > 0 and not (report["wrong"] or report["lost"] or report["errors"])
        result("memcached", f"{dialect}: answers at a follower while the leader is killed", "all right", got, is_right)

        ports = [node.memcached_port for node in others]
        bounded("memcached", "the same key at the next leader: told to compute it", stampede(ports, "page"), high=0, digits=0)
        Several(others).kill()


def memcached() -> None:
    costs()
    failover()
