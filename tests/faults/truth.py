"""What real nodes show to their operator: the modes of files, the log, errors of TLS, and metrics. Arguments select parts."""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable
from pathlib import Path

from tests.harness.nodes import Node, Site, cluster
from tests.harness.processes import Process, built, defer, new_path, options, output, run_test, scope

SMALL = ["--vnodes", 16, "--quiet", "true"]


def lone(*flags: object, site: Site | None = None) -> Node:
    return Node("--cores", 0, "--memory", "64MiB", "--spin-us", 0, *SMALL, *flags, site=site).ready()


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


PARTS: list[Callable[[], None]] = [private_files]


def check(given: argparse.Namespace) -> None:
    parts = {part.__name__: part for part in PARTS}
    for name in given.parts or parts:
        parts[name]()
        print(f"{name}: right")


if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("parts", nargs="*", help=", ".join(part.__name__ for part in PARTS))
    run_test(check, parser)
