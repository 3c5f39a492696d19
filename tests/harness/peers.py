"""Programs beside the nodes: other servers, and the load generator."""

import json
import os
import pwd
import socket
from typing import Any

from .processes import Process, built, free_ports, need, new_path, on_cpu, wait_for

Report = dict[str, Any]


class Peer(Process):
    """A server on loopback that works in a new folder. The word PORT stands for its port, and `scheme` is what loadgen speaks to it."""

    def __init__(self, program: str, *flags: object, scheme: str = "redis", cpu: int | None = None, port: int = 0) -> None:
        need(program)
        self.port, self.data = port or free_ports()[0], new_path("data")
        self.target = f"{scheme}://127.0.0.1:{self.port}"
        self.data.mkdir()
        words = [self.port if word == "PORT" else word for word in flags]
        super().__init__(os.path.basename(program), *on_cpu(cpu), program, *words, cwd=self.data)
        wait_for(f"{program} listens", self.listens, pause_s=0.01)

    def listens(self) -> bool:
        if not self.is_running():
            raise self.failure()
        with socket.create_connection(("127.0.0.1", self.port), 10):
            return True


def redis_server(*flags: object, scheme: str = "redis", cpu: int | None = None) -> Peer:
    return Peer("redis-server", "--port", "PORT", "--bind", "127.0.0.1", "--save", "", *flags, scheme=scheme, cpu=cpu)


def redis_tls(certificates: object) -> list[str]:
    """Flags for a redis-server that only speaks TLS, with a node's folder from `ringkv certs`."""
    files = {"--tls-cert-file": "tls.crt", "--tls-key-file": "tls.key", "--tls-ca-cert-file": "ca.crt"}
    return ["--port", "0", "--tls-port", "PORT", *(word for flag, name in files.items() for word in (flag, f"{certificates}/{name}"))]


def memcached_server(*flags: object, cpu: int | None = None) -> Peer:
    user = pwd.getpwuid(os.geteuid()).pw_name
    return Peer("memcached", "-p", "PORT", "-U", 0, "-l", "127.0.0.1", "-t", 1, "-u", user, *flags, scheme="memcached-meta", cpu=cpu)


class Load(Process):
    """The load generator. docs/reference/loadgen.md lists its exit codes."""

    def __init__(self, target: str, *flags: object, cpu: int | None = None) -> None:
        self.json = new_path("load").with_suffix(".json")
        usual = ["--target", target, "--quiet", "--unobserved", "--json", self.json, *([] if "--seed" in flags else ["--seed", 1])]
        super().__init__("load", *on_cpu(cpu), built("loadgen"), *usual, *flags)

    def report(self, seconds_max: float = 3600, codes: tuple[int, ...] = (0,)) -> Report:
        """Waits for the end, which must have one of these codes."""
        if self.process.wait(seconds_max) not in codes:
            raise self.failure()
        return dict(json.loads(self.json.read_text()))


def stolen_seconds() -> float:
    """The time that the host has kept this machine's CPUs from running."""
    with open("/proc/stat", encoding="ascii") as table:
        return int(table.readline().split()[8]) / os.sysconf("SC_CLK_TCK")
