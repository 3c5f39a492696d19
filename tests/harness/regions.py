"""Two regions for tests: network namespaces with delay and loss between them. The test itself reaches both without delay.

Not every kernel has netem. So the packets between the regions pass two TUN devices, and this module, run as a program, relays them.
"""

import fcntl
import os
import random
import select
import struct
import sys
import time
from collections import deque
from contextlib import suppress
from dataclasses import dataclass

from .machines import Machine, isolate
from .nodes import Node, Site, cluster
from .processes import ROOT, Missing, Process, built, folder, output

TUN, TUNSETIFF, IFF_TUN, IFF_NO_PI = "/dev/net/tun", 0x400454CA, 0x1, 0x1000
DEVICES = ["wan0", "wan1"]
MTU = 8500


@dataclass
class Region:
    nodes: list[Node]

    @property
    def seeds(self) -> str:
        return ",".join(f"{node.host}:{node.port}" for node in self.nodes)

    def command(self, *words: object) -> list[object]:
        """A command of `ringkv` that runs in this region, for its cluster."""
        node = self.nodes[0]
        return [*node.site.prefix, built(), *words, "--host", f"{node.host}:{node.port}"]

    def run(self, *words: object) -> str:
        return output(*self.command(*words))

    def follow(self, source: "Region", *flags: object) -> Process:
        return Process("follower", *self.command("mirror", "follow", source.seeds, "--unreplayed-dir", folder(), *flags))

    def ship(self, other: "Region", *flags: object) -> Process:
        return Process("shipper", *self.command("region", "ship", other.seeds, *flags))


def distant_machines(round_trip_ms: float, loss: float) -> tuple[list[Machine], Process]:
    """Two machines, and the relay between them. SIGSTOP for the relay cuts them off from each other."""
    if not os.path.exists(TUN):
        raise Missing(f"there is no {TUN}")
    isolate()
    machines = [Machine(1), Machine(2)]
    relay = Process("relay", sys.executable, "-m", __name__, round_trip_ms / 2000, loss, cwd=ROOT)
    relay.await_line("ready")
    for device, machine, other in zip(DEVICES, machines, reversed(machines)):
        output("ip", "link", "set", device, "netns", machine.pid)
        output(*machine.enter, "sh", "-ec", f"ip link set {device} up mtu {MTU}; ip route add {other.host} dev {device} src {machine.host}")
    return machines, relay


def spread_region(machine: Machine, nodes: int, *flags: object) -> Region:
    region = Region(cluster([Site(machine) for _ in range(nodes)], *flags))
    region.run("database", "spread", 0)
    return region


def relay_packets(delay_s: float, loss: float) -> None:
    ends = [os.open(TUN, os.O_RDWR) for _ in DEVICES]
    for end, device in zip(ends, DEVICES):
        fcntl.ioctl(end, TUNSETIFF, struct.pack("16sH22x", device.encode(), IFF_TUN | IFF_NO_PI))
    print("ready", flush=True)
    draw, packets = random.Random(1), deque[tuple[float, int, bytes]]()
    while True:
        for end in select.select(ends, [], [], max(0.0, packets[0][0] - time.monotonic()) if packets else None)[0]:
            packet = os.read(end, MTU)
            if draw.random() >= loss:
                packets.append((time.monotonic() + delay_s, sum(ends) - end, packet))
        while packets and packets[0][0] <= time.monotonic():
            # A device that is still down refuses it.
            with suppress(OSError):
                os.write(*packets.popleft()[1:])


if __name__ == "__main__":
    relay_packets(*map(float, sys.argv[1:]))
