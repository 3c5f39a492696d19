"""A proxy on loopback in front of a test's S3 server. It counts requests, and spoils some of them."""

import itertools
import socket
import struct
import sys
import threading
from collections import Counter
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from .archives import S3Archive
from .processes import PATIENCE_S, defer

FAULTS = ("reset", "lost reply", "409", "half a reply", "503", "400")


class FaultyStore(ThreadingHTTPServer):
    """One in `every` requests of each method gets the next of `faults`. Like a bucket with Object Lock, it demands checksums."""

    def __init__(self, archive: S3Archive, every: int, faults: tuple[str, ...] = FAULTS) -> None:
        super().__init__(("127.0.0.1", 0), Relay)
        self.port_behind, self.every, self.faults = int(archive.words[-1].rsplit(":", 1)[1]), every, faults
        self.counts = {method: itertools.count(1) for method in ("GET", "PUT", "POST", "DELETE")}
        self.happened, self.parts = Counter[str](), dict[str, int]()
        # The upload of a part with such a number waits for `go_on`.
        self.held_parts, self.is_holding, self.go_on = set[int](), threading.Semaphore(0), threading.Semaphore(0)
        archive.words[-1] = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()
        defer(self.shutdown)

    def next_fault(self, method: str) -> str:
        turn, rest = divmod(next(self.counts[method]), self.every)
        self.happened[fault := "none" if rest else self.faults[turn % len(self.faults)]] += 1
        return fault

    def handle_error(self, request: socket.socket | tuple[bytes, socket.socket], client_address: object) -> None:
        """A client may hang up at any time."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)

    def note_part(self, path: str, size: int) -> None:
        self.parts[path] = size
        if (number := int(path[-8:])) in self.held_parts:
            self.held_parts.remove(number)
            self.is_holding.release()
            self.go_on.acquire()


class Relay(BaseHTTPRequestHandler):
    server: FaultyStore

    def reply(self, status: int, body: bytes, headers: list[tuple[str, str]], is_cut: bool = False) -> None:
        self.send_response_only(status)
        for name, value in [*headers, ("Content-Length", str(len(body)))]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body[: len(body) // 2] if is_cut else body)

    def relay(self) -> None:
        body, fault = self.rfile.read(int(self.headers.get("Content-Length", 0))), self.server.next_fault(self.command)
        if self.command == "PUT" and "x-amz-checksum-sha256" not in self.headers:
            return self.reply(400, b"<Error><Code>InvalidRequest</Code></Error>", [])
        if self.command == "PUT" and "/bases/" in self.path and not self.path.endswith(".manifest"):
            self.server.note_part(self.path, len(body))
        if fault.isdigit():
            return self.reply(int(fault), b"<Error><Code>RequestTimeout</Code></Error>" * (fault == "400"), [])
        if fault == "silence":
            self.rfile.read(1)
        elif fault != "reset":
            behind = HTTPConnection("127.0.0.1", self.server.port_behind, timeout=PATIENCE_S)
            behind.request(self.command, self.path, body, dict(self.headers))
            answer = behind.getresponse()
            headers = [(name, value) for name, value in answer.getheaders() if name.lower() in ("etag", "last-modified", "content-range")]
            if fault != "lost reply":
                return self.reply(answer.status, answer.read(), headers, fault == "half a reply")
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        socket.close(self.connection.detach())

    do_GET = do_PUT = do_POST = do_DELETE = relay
