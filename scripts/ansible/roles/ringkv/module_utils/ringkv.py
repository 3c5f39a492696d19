"""What the modules know about an installed node. It works with every release from 0.1.9, so it reads text and not `--json`."""

from __future__ import annotations

import base64
import ipaddress
import os
import re
import socket
import subprocess
from pathlib import Path
from typing import Any

HOME = Path("/opt/ringkv-ansible")
CONFIG = Path("/etc/ringkv/node.toml")
MANAGED = "# Written by deploy.yml. Change the inventory, not this file.\n"
# The table of namespaces, and the list of the founders.
FIRST_RECORDS = 2
LOGIN = {"type": "dict", "required": True, "options": {"user": {}, "password": {"no_log": True}}}


def read(path: Path) -> str:
    """A file's text. It is empty if there is no such file."""
    return path.read_text(encoding="utf-8-sig", errors="replace") if path.exists() else ""


def run(*words: object, env: dict[str, str] | None = None, seconds: float | None = None) -> tuple[bool, str]:
    """Whether a command succeeds, and what it prints."""
    try:
        ended = subprocess.run(
            [str(word) for word in words], env={**os.environ, **(env or {})}, stdin=subprocess.DEVNULL, capture_output=True, timeout=seconds
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return False, str(error)
    return ended.returncode == 0, (ended.stdout + ended.stderr).decode(errors="replace").strip()


def must(module: Any, *words: object) -> str:
    """What a command prints. If it fails, so does the module."""
    is_ok, said = run(*words)
    if not is_ok:
        module.fail_json(msg=f"{' '.join(map(str, words))}: {said}")
    return said


def program() -> Path:
    """A program from the tarball hides one from the Debian package."""
    local = Path("/usr/local/bin/ringkv")
    return local if local.exists() else Path("/usr/bin/ringkv")


def unit_state(unit: str, name: str = "ActiveState") -> str:
    return run("systemctl", "show", "--value", "--property", name, unit)[1]


def is_number(address: str) -> bool:
    try:
        ipaddress.ip_address(address)
    except ValueError:
        return False
    return True


def bound(address: str, port: int, kind: socket.SocketKind) -> socket.socket:
    """A socket that listens there. It raises OSError."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    if kind == socket.SOCK_STREAM:
        return socket.create_server((address, port), family=family)
    (made := socket.socket(family, kind)).bind((address, port))
    return made


def is_blank(data: Path) -> bool:
    """Whether a stopped node has only its two first records: no key, no user, and no vote for a cluster."""
    if any(data.glob("**/*.table")) or any(data.glob("snapshots/*")):
        return False
    is_sound, said = run(program(), "verify", data)
    records = [int(count) for count in re.findall(r"last record (\d+)", said)]
    return is_sound and bool(records) and sum(records) <= FIRST_RECORDS and not re.search(r"up to entry [1-9]", said)


def parse_settings(text: str) -> dict[str, str]:
    """Reads a node's file as leniently as the node does."""
    found = re.findall(r"""(?m)^\s*["']?([\w-]+)["']?\s*=[ \t]*(?:["'“](.*?)["'”]|([^#\n]*))""", text)
    return {name.lower().replace("_", "-"): quoted or bare.strip().rstrip(",;") for name, quoted, bare in found}


def ask(endpoint: str, login: dict[str, str], *words: object) -> tuple[bool, str]:
    """Runs a command of `ringkv` with the local node's secret and CA. No secret is on the command line."""
    settings, flags, env = parse_settings(read(CONFIG)), ["--host", endpoint], {}
    if login["user"]:
        flags += ["--user", login["user"]]
    if password := base64.b64decode(login["password"]).decode().partition(":")[2]:
        env["RINGKV_SECRET"] = password
    elif "secret-file" in settings:
        flags += ["--secret-file", settings["secret-file"]]
    if "tls-dir" in settings or "tls-cert" in settings:
        authority = settings.get("tls-ca", f"{settings.get('tls-dir')}/ca.crt")
        flags += ["--tls-ca", authority] if Path(authority).exists() else ["--tls"]
    return run(program(), *words, *flags, env=env, seconds=60)


def parse_status(text: str) -> dict[str, Any] | None:
    """The output of `ringkv cluster status`, or None for any other text. Nodes are indexed by their ids as text."""
    head = re.search(r"(?m)^cluster ([0-9a-f]{16}), epoch (\d+)", text)
    if not head:
        return None
    rows = re.findall(r"(?m)^\s*(\d+) +\S+ +\d+ +\d+ +(\S+) +(member|joining|leaving) +(asked|yes|no) ", text)
    return {
        "id": head[1],
        "epoch": int(head[2]),
        "asked": next((node for node, _, _, seen in rows if seen == "asked"), None),
        "is_founded": "waits until all its founders" not in text,
        "is_still": "nothing moves" in text.splitlines() and "the databases begin when" not in text,
        "nodes": {node: {"rack": rack, "state": state, "is_up": seen != "no"} for node, rack, state, seen in rows},
    }
