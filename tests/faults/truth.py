"""What real nodes show to their operator: the modes of files, the log, errors of TLS, and metrics. Arguments select parts."""

from __future__ import annotations

import argparse
import os
import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path

from tests.harness.nodes import HTTP, Node, Site, cluster, member
from tests.harness.processes import Process, built, defer, new_path, options, output, run_test, scope, wait_for
from tests.ringkv_client import Client

SMALL = ["--vnodes", 16, "--quiet", "true"]


def lone(*flags: object, site: Site | None = None) -> Node:
    return Node("--cores", 0, "--memory", "64MiB", "--spin-us", 0, *SMALL, *flags, site=site).ready()


def page(node: Node) -> str:
    with HTTP.open(f"http://{node.host}:{node.admin_port}/", timeout=30) as answer:
        return str(answer.read().decode())


def open_to_others(folder: Path) -> list[str]:
    """What the group or others have any permission for. Three files hold no data."""
    paths = [path for path in folder.rglob("*") if path.parent != folder or path.name not in ("lock", "LAYOUT", "ARCHIVE")]
    return [str(path.relative_to(folder)) for path in paths if path.stat().st_mode & 0o077]


@scope()
def private_files() -> None:
    umask = os.umask(0)
    defer(lambda: os.umask(umask))
    data, archive, copies = given = [new_path(name) for name in ("data", "archive", "copies")]
    for path in given:
        path.mkdir(0o755)
    (node,) = cluster([Site(data=data)], *SMALL)
    node.tool("feed", "on")
    node.redis().call("set card 4111")
    node.tool("snapshot", "monday")
    node.tool("backup", copies / "backup")
    output(built(), "export", copies / "export", "--port", node.redis_port)
    for is_old in (False, True):
        archiver = Process("archiver", built(), "archive", archive, "--port", node.port)
        archiver.await_line("archiving to" if is_old else "saved a base")
        archiver.kill()
        node.stop()
        for path in given:
            assert any(path.iterdir()) and path.stat().st_mode & 0o777 == 0o755, path
            assert not (found := open_to_others(path)), f"others may use {found[:3]} in {path.name}"
        if not is_old:
            # These are the modes of release 0.1.15.
            for path in [*data.rglob("*"), *archive.rglob("*")]:
                path.chmod(0o755 if path.is_dir() else 0o644)
            node.restart().await_answers("all")


@scope()
def dead_node() -> None:
    *others, lost = nodes = cluster(3, *SMALL)
    for node in nodes:
        wait_for("all nodes are heard", partial(hears_all, node))
    name = f"node 3 at {lost.host}:{lost.port}"
    # A slow start may have left lines.
    for node in others:
        node.log_start = node.log.stat().st_size
    lost.kill()
    for node in others:
        node.await_line(f"{name} is down")
    lost.restart()
    for node in others:
        node.await_line(f"(?s){name} is down.*{name} is up again")


def hears_all(node: Node) -> bool:
    return "3 of 3 nodes answer" in page(node)


@scope()
def stopped_core() -> None:
    node = lone()
    (node.data / "LAYOUT").unlink()
    wait_for("the core stops", lambda: node.redis().ask("set a b").is_error)
    node.await_line("core 0 stopped acknowledging: .*LAYOUT")


def certificates() -> Path:
    """The files of a node with a CA of its own."""
    output(built(), "certs", "--dir", path := new_path("certs"), "127.0.0.1")
    return path / "127.0.0.1"


@scope()
def other_ca() -> None:
    ours, theirs = certificates(), certificates()
    (node,) = cluster(1, *SMALL, "--tls-dir", ours)
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        context = ssl.create_default_context(cafile=ours / "ca.crt")
        context.load_cert_chain(theirs / "tls.crt", theirs / "tls.key")
        context.maximum_version = version
        assert Client(node.host, node.port, tls=context).ping()
        with context.wrap_socket(node.redis().socket, server_hostname=node.host) as line:
            line.sendall(b"PING\r\n")
            assert line.recv(100) == b"+PONG\r\n"


@scope()
def node_of_other_ca() -> None:
    ours, theirs, sites = certificates(), certificates(), [Site(), Site()]
    # The second node trusts the first, so it gets as far as its hello.
    (theirs / "ca.crt").write_text((theirs / "ca.crt").read_text() + (ours / "ca.crt").read_text())
    founders = ",".join(f"{number}={site.host}:{site.ports[0]}" for number, site in enumerate(sites, 1))
    flags = [*SMALL, "--founders", founders, "--tls-plain", "never", "--tls-dir"]
    for node in [member(1, sites[0], *flags, ours), member(2, sites[1], *flags, theirs)]:
        node.await_line("the caller's certificate is not from a CA")


PARTS: list[Callable[[], None]] = [private_files, dead_node, stopped_core, other_ca, node_of_other_ca]


def check(given: argparse.Namespace) -> None:
    parts = {part.__name__: part for part in PARTS}
    for name in given.parts or parts:
        parts[name]()
        print(f"{name}: right")


if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("parts", nargs="*", help=", ".join(part.__name__ for part in PARTS))
    run_test(check, parser)
