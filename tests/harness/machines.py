"""Machines for tests: network and mount namespaces on a bridge. They need root, ip and nsenter, and vanish with the test."""

import ctypes
from pathlib import Path

from .processes import Missing, Process, built, folder, need, output

SUBNET = "10.77.0"
CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000


def isolate() -> None:
    """Moves this process into new namespaces; call it before any thread starts. The file `hosts` of the scope becomes /etc/hosts."""
    need("ip", "unshare", "nsenter")
    # A build may need the network.
    built()
    if ctypes.CDLL(None).unshare(CLONE_NEWNS | CLONE_NEWNET) != 0:
        raise Missing("network namespaces need root")
    output("mount", "--make-rprivate", "/")
    # Without a fixed MAC address, the bridge takes another one when a machine comes or goes.
    for line in ["link set lo up", "link add lan address 02:00:00:00:00:01 up type bridge", f"address add {SUBNET}.254/24 dev lan"]:
        output("ip", *line.split())
    for name, text in [("hosts", "127.0.0.1 localhost\n"), ("resolv.conf", "nameserver 127.0.0.1\n")]:
        (folder() / name).write_text(text)
        output("mount", "--bind", folder() / name, f"/etc/{name}")


class Machine:
    """A machine at SUBNET.number, after `isolate`. Each number can be used once. The words of `enter` run a command there."""

    def __init__(self, number: int, hosts: Path | None = None) -> None:
        holder = Process("machine", "unshare", "--net", "--mount", "sh", "-c", "echo made && exec sleep 86400")
        holder.await_line("made")
        self.pid = holder.pid
        self.host, self.cable, self.enter = f"{SUBNET}.{number}", f"to{number}", ["nsenter", f"--target={holder.pid}", "--net", "--mount"]
        output("ip", "link", "add", self.cable, "up", "master", "lan", "type", "veth", "peer", "name", "eth0", "netns", holder.pid)
        output(*self.enter, "sh", "-ec", f"ip link set lo up; ip address add {self.host}/24 dev eth0; ip link set eth0 up")
        if hosts:
            output(*self.enter, "mount", "--bind", hosts, "/etc/hosts")
