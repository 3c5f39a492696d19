"""Faults of node I, as lines of words:

    kill I, end I            SIGKILL, SIGTERM
    restart I [PROGRAM]      starts it again on its data
    wipe I                   kills it, and removes its data
    stop I, cont I           SIGSTOP, SIGCONT
    partition I, heal I      cuts it off from nodes and clients, silently
    partition I J, heal I J  loses only what it sends to node J
    wall I, unwall I         a firewall closes its native port (needs nft)
    freeze I, thaw I         its disk hangs (needs loop devices)
    fill I, free I           its disk is full
    clock I +SECONDS         sets its wall clock ahead, or behind with a minus (needs libfaketime)
"""

import shutil
import signal
from contextlib import suppress
from pathlib import Path

from .machines import Machine, isolate
from .nodes import Node, Site
from .processes import Missing, attempt, defer, new_path, output

FAKETIME = ["FAKETIME_NO_CACHE=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_DISABLE_SHM=1", "NO_FAKE_STAT=1"]


def own_disk() -> Path:
    """A data folder with a file system of its own, if there are loop devices."""
    (data := new_path("data")).mkdir()
    with suppress(OSError):
        output("mkfs.ext4", "-q", "-m", 0, f"{data}.disk", "3G")
        output("mount", "-o", "loop", f"{data}.disk", data)
        defer(lambda: output("umount", "--lazy", data))
        (data / "lost+found").rmdir()
    return data


def faketime_library() -> Path | None:
    return next(Path("/usr").glob("lib*/*/faketime/libfaketimeMT.so.1"), None)


def fragile_sites(count: int, has_disks: bool = False, has_clocks: bool = False) -> list[Site]:
    """Sites that allow as many faults as this machine can cause. Without root they are on loopback."""
    try:
        isolate()
        # A machine sees only the mounts that exist when it is made.
        sites = [Site(data=own_disk() if has_disks else None, machine=Machine(at + 1)) for at in range(count)]
    except Missing:
        sites = [Site() for _ in range(count)]
    if has_clocks and (library := faketime_library()):
        for site in sites:
            (clock := site.data.with_suffix(".clock")).write_text("+0")
            site.prefix += ["env", f"LD_PRELOAD={library}", f"FAKETIME_TIMESTAMP_FILE={clock}", *FAKETIME]
    return sites


def apply(nodes: list[Node], node: Node, *words: str) -> None:
    machine, data, clock = node.site.machine, node.data, node.data.with_suffix(".clock")
    match words:
        case ["kill"]:
            node.kill()
        case ["end"]:
            node.stop()
        case ["restart", *program]:
            node.restart(*program)
        case ["wipe"]:
            node.kill()
            output("find", data, "-mindepth", 1, "-delete")
        case ["stop" | "cont" as word] if node.is_running():
            node.process.send_signal(signal.SIGSTOP if word == "stop" else signal.SIGCONT)
        case ["partition" | "heal" as word] if machine:
            # The link stays up, so no sender gets an error.
            output("ip", "link", "set", machine.cable, *(["master", "lan"] if word == "heal" else ["nomaster"]))
        case ["partition" | "heal" as word, other] if machine:
            # No network card has this address.
            change = "del" if word == "heal" else "replace lladdr 02:00:00:00:00:02 nud permanent"
            output(*machine.enter, "ip", "neigh", *change.split(), nodes[int(other) - 1].host, "dev", "eth0")
        case ["wall" | "unwall" as word] if machine and shutil.which("nft"):
            rules = f"table inet wall {{ chain in {{ type filter hook input priority 0; iif eth0 tcp dport {node.port} drop; }}; }}"
            output(*machine.enter, "nft", rules if word == "wall" else "flush ruleset")
        case ["freeze"] if data.is_mount():
            # A node cannot be killed while it waits for a frozen disk.
            defer(lambda: apply(nodes, node, "thaw"))
            output("fsfreeze", "--freeze", data)
        case ["thaw"] if data.is_mount():
            attempt("fsfreeze", "--unfreeze", data)
        case ["fill"] if data.is_mount():
            # This fails, and the file keeps all the space that there was.
            attempt("fallocate", "-l", "4G", data / "ballast")
        case ["free"] if data.is_mount():
            (data / "ballast").unlink(missing_ok=True)
        case ["clock", seconds] if clock.exists():
            (new := clock.with_suffix(".new")).write_text(f"{float(seconds):+f}")
            new.replace(clock)
        case _:
            raise Missing(f"unknown, or not possible here: {' '.join(words)}")


def cause(nodes: list[Node], word: str, number: int | str, *more: str) -> None:
    """Begins or ends a fault. After `restart I` and `heal I` it waits until the node has a quorum."""
    apply(nodes, node := nodes[int(number) - 1], word, *more)
    if word == "restart" or (word == "heal" and not more):
        node.await_answers("quorum")


def is_possible(nodes: list[Node], *ending: str) -> bool:
    """Whether this machine can cause the fault that these words end."""
    with suppress(Missing):
        apply(nodes, nodes[0], *ending)
        return True
    return False
