"""Machines for checks: network and mount namespaces on a bridge, each with its own /etc/hosts. They need root, ip and nsenter."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from check_page import running, wait_for

SUBNET = "10.77.0"


def output(*words: object) -> str:
    """What a command prints. The check fails if the command does."""
    ended = subprocess.run([str(word) for word in words], capture_output=True, text=True, check=False)
    if ended.returncode != 0:
        sys.exit(f"FAILED: {' '.join(map(str, words))}\n{ended.stdout}{ended.stderr}")
    return ended.stdout


def attempt(*words: object) -> str | None:
    """What a command prints, or None if it fails."""
    ended = subprocess.run([str(word) for word in words], capture_output=True, text=True, check=False, timeout=120)
    return ended.stdout.strip() if ended.returncode == 0 else None


def add_machine(number: int, hosts: Path, stack: ExitStack) -> list[str]:
    """Makes a machine at SUBNET.number, and returns the words that run a command there. Each number can be used once."""
    log = hosts.with_name(f"machine{number}.out")
    script = 'mount --bind "$0" /etc/hosts && echo made && exec sleep 3600'
    holder = stack.enter_context(running(["unshare", "--net", "--mount", "sh", "-c", script, str(hosts)], log))
    wait_for(f"machine {number} exists", lambda: "made" in log.read_text())
    output("ip", "link", "add", f"to{number}", "type", "veth", "peer", "name", "eth0", "netns", holder.pid)
    output("ip", "link", "set", f"to{number}", "master", "lan", "up")
    enter = ["nsenter", "--target", str(holder.pid), "--net", "--mount"]
    output(*enter, "sh", "-ec", f"ip link set lo up; ip address add {SUBNET}.{number}/24 dev eth0; ip link set eth0 up")
    return enter


def run_apart(check: Callable[[str, Path], None], tools: list[str], usage: str | None) -> None:
    """Runs this script again in new namespaces. There `check` gets the program and a folder, whose file `hosts` is /etc/hosts."""
    words = sys.argv[1:]
    if len(words) == 2 and words[0] == "--apart":
        output("sh", "-ec", f"ip link set lo up; ip link add lan up type bridge; ip address add {SUBNET}.254/24 dev lan")
        # Without a fixed MAC address, the bridge takes another one when a machine comes or goes.
        output("ip", "link", "set", "lan", "address", "02:00:00:00:00:01")
        with tempfile.TemporaryDirectory(prefix="ringkv-machines.") as folder:
            for name, text in [("hosts", "127.0.0.1 localhost\n"), ("resolv.conf", "nameserver 127.0.0.1\n")]:
                Path(folder, name).write_text(text)
                output("mount", "--bind", Path(folder, name), f"/etc/{name}")
            try:
                return check(words[1], Path(folder))
            except (SystemExit, AssertionError):
                for log in sorted(Path(folder).glob("*.log")):
                    print(f"{log.name}:\n{log.read_text()[-2000:]}")
                raise
    if len(words) != 1 or words[0].startswith("-"):
        sys.exit(usage)
    if lacking := [program for program in (words[0], "ip", "unshare", "nsenter", *tools) if not shutil.which(program)]:
        sys.exit(f"there is no {lacking[0]}")
    binary = os.path.abspath(shutil.which(words[0]) or words[0])
    os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, "-B", sys.argv[0], "--apart", binary])
