"""Three nodes grow from plain connections to TLS and get users, while every packet between them and their clients is recorded.

It needs root, and runs in a network namespace of its own.
"""

import base64
import http.client
import socket
import ssl
import struct
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from tests.harness.machines import isolate
from tests.harness.nodes import Node, Site
from tests.harness.peers import redis_server, redis_tls
from tests.harness.processes import attempt, built, folder, options, output, run_test
from tests.ringkv_client import Client, Error

HOSTS = ["10.9.0.1", "10.9.0.2", "10.9.0.3"]
OTHER_MACHINE = ("10.9.0.9", 0)
NATIVE, REDIS, ADMIN = 7400, 7379, 7480
SECRET, VALUE = "a-secret-of-this-test", "a-value-in-clear-text"
PATIENCE_S = 120
ETH_P_IP, SO_RCVBUFFORCE, SOL_PACKET, PACKET_STATISTICS = 0x0800, 33, 263, 6


def run(*words: object) -> str:
    done = attempt(*words)
    return done.stdout + done.stderr


def says(wanted: str, ask: Callable[[], object]) -> None:
    """Asks until the answer has this in it: an election may be under way."""
    until = time.monotonic() + PATIENCE_S
    while True:
        try:
            said = str(ask())
        except (OSError, Error) as error:
            said = repr(error)
        if wanted in said:
            return
        assert time.monotonic() < until, f"{wanted!r} is not in {said!r}"
        time.sleep(0.1)


def captured(work: Callable[[], None]) -> bytes:
    """All packets of this namespace meanwhile."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_IP)) as tap:
        tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 29)
        work()
        packets = bytearray()
        with suppress(BlockingIOError):
            while True:
                packets += tap.recv(1 << 17, socket.MSG_DONTWAIT)
        seen, dropped = struct.unpack("II", tap.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
        assert seen > 0 and dropped == 0
        return bytes(packets)


class Cluster:
    """The nodes, and their clients."""

    def __init__(self, folder: Path) -> None:
        self.program, self.folder = built(), folder
        self.secret, self.ca = folder / "secret", folder / "ca.crt"
        self.nodes: dict[str, Node] = {}
        self.secret.write_text(SECRET)
        (folder / "key").write_text("k" * 32)
        assert "--tls-dir" in run(self.program, "certs", "--dir", folder, *HOSTS)
        self.tls = ssl.create_default_context(cafile=self.ca)
        self.tls.verify_flags |= ssl.VERIFY_X509_STRICT

    def start(self, host: str, plain: str = "") -> None:
        """With TLS if `plain` is given."""
        if host in self.nodes:
            self.nodes[host].stop()
        founders = ",".join(f"{host[-1]}={host}:{NATIVE}" for host in HOSTS)
        line = f"--host {host} --node-id {host[-1]} --founders {founders} --memory 64MiB --vnodes 16 --spin-us 0 --quiet"
        files = ["--secret-file", self.secret, "--cluster-key", self.folder / "key"]
        tls = ["--tls-dir", self.folder / host, "--tls-plain", plain] if plain else []
        self.nodes[host] = Node(*line.split(), *files, *tls, site=Site(data=self.folder / f"data{host}"), is_verbatim=True)

    def shell(self, host: str, line: str, tls: bool = True) -> str:
        return run(self.program, *line.split(), "--host", host, "--secret-file", self.secret, *(["--tls-ca", self.ca] if tls else []))

    def redis(self, host: str, line: str, tls: bool = True) -> str:
        return run("redis-cli", "-h", host, "-p", REDIS, "-a", SECRET, *(["--tls", "--cacert", self.ca] if tls else []), *line.split())

    def page(self, host: str, path: str, login: str = "") -> str:
        link = http.client.HTTPSConnection(host, ADMIN, timeout=PATIENCE_S, source_address=OTHER_MACHINE, context=self.tls)
        link.request("GET", path, headers={"Authorization": "Basic " + base64.b64encode(login.encode()).decode()} if login else {})
        answer = link.getresponse()
        return f"status={answer.status} {answer.read().decode()}"

    def connect(self, host: str) -> ssl.SSLSocket:
        return self.tls.wrap_socket(socket.create_connection((host, REDIS), PATIENCE_S, OTHER_MACHINE), server_hostname=host)

    def serves(self, host: str, tls: bool = True) -> None:
        """Through this node, values of both protocols reach all replicas."""
        says(VALUE, lambda: self.shell(host, f"put k {VALUE} --level all", tls) + self.shell(host, "get k --level all", tls))
        says(VALUE, lambda: self.redis(host, f"set k {VALUE} get", tls))


def grow(cluster: Cluster) -> None:
    for host in HOSTS:
        cluster.start(host)
    assert VALUE.encode() in captured(lambda: cluster.serves(HOSTS[0], tls=False)), "the capture sees nothing"
    says("200 OK", lambda: plain_answer(ADMIN, b"GET /metrics HTTP/1.0\r\n\r\n"))
    for host in HOSTS:
        cluster.start(host, "anywhere")
        for asked in HOSTS:
            cluster.serves(asked, tls=asked <= host)
    for host, plain in zip(HOSTS, ["local", "never", "never"], strict=True):
        cluster.start(host, plain)
        cluster.serves(host)


def all_clients(cluster: Cluster) -> None:
    for host in HOSTS:
        cluster.serves(host)
    says(VALUE, lambda: Client(HOSTS[1], NATIVE, SECRET.encode(), tls=cluster.tls).get(b"k"))
    says("certificate", lambda: cluster.shell(HOSTS[1], "cluster status"))
    says("ringkv_tls_certificate_end_seconds", lambda: cluster.page(HOSTS[1], "/metrics", f"default:{SECRET}"))
    says("ertificate", lambda: cluster.page(HOSTS[1], "/", f"default:{SECRET}"))
    load = [f"native://{HOSTS[1]}:{NATIVE}", "--fill", "--keys", 20, "--tls-ca", cluster.ca, "--secret-file", cluster.secret]
    says("put 20 0", lambda: " ".join(run(built("loadgen"), "--target", *load).split()))
    own = cluster.folder / HOSTS[0]
    source = redis_server(*redis_tls(own)).port
    shown = f"--cacert {cluster.ca} --cert {own}/tls.crt --key {own}/tls.key"
    says("OK", lambda: run("redis-cli", "-p", source, "--tls", *shown.split(), "set", "moved", VALUE))
    flags = f"rediss://127.0.0.1:{source} " + shown.replace("--cacert", "--ca").replace("--", "--source-tls-")
    flags += f" --host {HOSTS[1]} --tls-ca {cluster.ca} --secret-file {cluster.secret}"
    says(VALUE, lambda: run(cluster.program, "import", *flags.split()) + cluster.redis(HOSTS[2], "get moved"))


def plain_answer(port: int, request: bytes) -> str:
    with socket.create_connection((HOSTS[0], port), PATIENCE_S, OTHER_MACHINE) as link:
        link.sendall(request)
        return link.makefile("rb").read().decode()


def refusals(cluster: Cluster) -> None:
    sentence = "only connections with TLS"
    says(sentence, lambda: plain_answer(REDIS, b"PING\r\n"))
    says(sentence, lambda: plain_answer(ADMIN, b"GET /metrics HTTP/1.0\r\n\r\n"))
    says(sentence, lambda: cluster.shell(HOSTS[1], "get k", tls=False))
    cluster.serves(HOSTS[0], tls=False)


def users(cluster: Cluster) -> None:
    says("OK", lambda: cluster.redis(HOSTS[0], "acl setuser watcher on >pw role:monitor"))
    says("OK", lambda: cluster.redis(HOSTS[1], "acl setuser app on >pw ~k +get"))
    natives: list[Client] = []
    links: list[ssl.SSLSocket] = []

    def dialogue(host: str) -> bytes:
        links.append(cluster.connect(host))
        links[-1].sendall(b"AUTH app pw\r\nGET other\r\n")
        reader = links[-1].makefile("rb")
        return reader.readline().strip() + reader.readline()

    def log_in(host: str) -> None:
        says("status=200", lambda: cluster.page(host, "/metrics", "watcher:pw"))
        says("+OK-NOPERM", lambda: dialogue(host))
        natives.append(Client(host, NATIVE, b"pw", user="app", tls=cluster.tls))
        says("NOPERM", lambda: natives[-1].get(b"other"))

    for host in HOSTS:
        log_in(host)
    assert all(cluster.page(HOSTS[0], "/", login).startswith("status=401") for login in ("", "app:pw", "watcher:wrong"))
    cluster.nodes[HOSTS[0]].await_line("watcher")
    says("(nil)", lambda: cluster.redis(HOSTS[2], "acl deluser app") + cluster.redis(HOSTS[2], "--no-raw acl getuser app"))
    for link in [links[-1], *(client.socket for client in natives)]:
        with suppress(ConnectionResetError):
            assert link.recv(1) == b"", "a deleted user's connection goes on"


def renewal(cluster: Cluster) -> None:
    host = HOSTS[2]
    old = cluster.connect(host).getpeercert()
    (cluster.folder / host / "tls.key").write_text((cluster.folder / HOSTS[0] / "tls.key").read_text())
    cluster.nodes[host].await_line("the old certificate stays in use")
    assert cluster.connect(host).getpeercert() == old
    run(cluster.program, "certs", "--dir", cluster.folder, "--days", 30, host)
    cluster.tls.maximum_version = ssl.TLSVersion.TLSv1_2
    says("True", lambda: cluster.connect(host).getpeercert() != old)
    cluster.serves(host)


def main(_: object) -> None:
    isolate()
    for host in [*HOSTS, OTHER_MACHINE[0]]:
        output("ip", "address", "add", host, "dev", "lo")
    cluster = Cluster(folder())
    grow(cluster)
    packets = captured(lambda: all_clients(cluster))
    assert VALUE.encode() not in packets and SECRET.encode() not in packets
    print(f"{len(packets)} bytes of packets have no value and no secret in clear text")
    for part in (refusals, users, renewal):
        part(cluster)


if __name__ == "__main__":
    run_test(main, options(__doc__))
