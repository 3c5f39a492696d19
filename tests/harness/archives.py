"""Archivers, and an S3 server for them."""

import json
import os
import re
import socket
import subprocess
import time
from datetime import datetime

from .nodes import Node
from .processes import PATIENCE_S, Process, built, free_ports, need, new_path, output, wait_for


def now_ms() -> int:
    return time.time_ns() // 10**6


def ms_of(text: str) -> int:
    return round(datetime.fromisoformat(text).timestamp() * 1000)


class Archive:
    """An archive in a new folder. `words` name it on a command line."""

    def __init__(self) -> None:
        self.folder = new_path("archive")
        self.words = [str(self.folder)]

    def archiver(self, node: Node, *flags: object) -> Process:
        return Process("archiver", built(), "archive", *self.words, "--host", node.host, "--port", node.port, *flags)

    def tool(self, verb: str, *flags: object) -> str:
        return output(built(), verb, *self.words, *flags)

    def ranges(self) -> list[tuple[int, int]]:
        return [(ms_of(first), ms_of(last)) for first, last in re.findall(r"from (\S+) to (\S+)", self.tool("archive", "--list"))]

    def await_now(self, node: Node) -> int:
        """Returns a time that can be restored, and lies between earlier and later writes. Database 15 keeps the log from idling."""
        client = node.redis()
        client.call("select 15")

        def tick() -> int:
            client.call("incr ticks")
            return int(re.findall(rb"feed_last_id:(\d+)", client.call("feed status"))[0])

        def reaches(moment: int) -> bool:
            return tick() > moment and self.ranges()[-1][1] > moment

        # A new chain begins with its base, which may be later than this call.
        begun = tick()
        wait_for("the archive has a base", lambda: reaches(begun), pause_s=0.3)
        moment = max(begun, self.ranges()[-1][0])
        wait_for("the archive catches up", lambda: reaches(moment), pause_s=0.3)
        return moment


class S3Archive(Archive):
    """An archive at a new SeaweedFS on loopback. With an explicit endpoint and keys, the S3 library asks no other address."""

    def __init__(self) -> None:
        need("weed")
        super().__init__()
        self.folder.mkdir()
        for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
            del os.environ[name]
        key, secret, users = "test", os.urandom(16).hex(), self.folder / "users.json"
        user = {"name": key, "credentials": [{"accessKey": key, "secretKey": secret}], "actions": ["Admin", "Read", "Write", "List"]}
        users.write_text(json.dumps({"identities": [user]}))
        services = [f"{service}.port{kind}" for service in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
        ports = dict(zip(services, free_ports(len(services))))
        flags = "-ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none -master.volumeSizeLimitMB=1024 -volume.max=32"
        flags += " -volume.minFreeSpace=0 -dir=. -s3 -s3.config=users.json -s3.port.iceberg=0 -s3.localSocket=s3 -filer.localSocket=filer"
        self.server = Process("weed", "weed", "server", *flags.split(), *(f"-{name}={at}" for name, at in ports.items()), cwd=self.folder)

        def connect() -> socket.socket:
            if not self.server.is_running():
                raise self.server.failure()
            return socket.create_connection(("127.0.0.1", ports["s3.port"]))

        wait_for("SeaweedFS listens", connect).close()
        shell = ["weed", "shell", *(f"-{it}=127.0.0.1:{ports[f'{it}.port']}.{ports[f'{it}.port.grpc']}" for it in ("master", "filer"))]
        subprocess.run(shell, input=b"s3.bucket.create -name tests\n", capture_output=True, check=True, timeout=PATIENCE_S)
        os.environ.update(AWS_ACCESS_KEY_ID=key, AWS_SECRET_ACCESS_KEY=secret)
        self.words = ["s3://tests/shop/eu", "--endpoint", f"http://127.0.0.1:{ports['s3.port']}"]
