"""A client of the Redis protocol that keeps the bytes of each reply."""

import re
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from typing import BinaryIO

# An inline command, or its words.
Request = str | Sequence[bytes | str]


@dataclass(frozen=True)
class Answer:
    """An answer as it came, and decoded: its kind (the first byte), and its text or its parts. Without a kind it says why there is none."""

    raw: bytes
    kind: bytes = b""
    text: bytes | None = None
    parts: tuple[Answer, ...] = ()

    @property
    def header(self) -> bytes:
        return self.raw.partition(b"\r\n")[0]

    @property
    def is_error(self) -> bool:
        return self.kind in (b"-", b"!", b"")

    def leaves(self) -> list[bytes]:
        """All that is in it, however it is nested. Zero has no sign."""
        if self.text is None:
            return [leaf for part in self.parts for leaf in part.leaves()]
        return [b"0" if self.text == b"-0" else self.text]

    def shape(self) -> object:
        """What it is without its leaves."""
        return self.kind, self.raw in (b"$-1\r\n", b"*-1\r\n"), [part.shape() for part in self.parts]


class NoAnswerError(OSError):
    """What came instead of an answer, in words."""


def read_answer(reader: BinaryIO) -> Answer:
    """Decodes the next answer, of RESP2 or RESP3."""
    line = reader.readline()
    if not line:
        raise NoAnswerError("(the connection was closed)")
    kind, rest = line[:1], line[1:-2]
    if kind in b"+-:_#,(" and line.endswith(b"\r\n"):
        return Answer(line, kind, None if kind == b"_" else rest)
    if kind not in b"$=!*~>%" or not re.fullmatch(rb"-1|\d{1,9}", rest):
        raise NoAnswerError(f"(no RESP: {line[:100]!r})")
    size = int(rest)
    if size < 0:
        return Answer(line, kind)
    if kind in b"$=!":
        body = reader.read(size + 2)
        if len(body) != size + 2 or not body.endswith(b"\r\n"):
            raise NoAnswerError(f"(no RESP: {(line + body)[:100]!r})")
        return Answer(line + body, kind, body[:-2])
    parts = tuple(read_answer(reader) for _ in range(size * 2 if kind == b"%" else size))
    return Answer(line + b"".join(part.raw for part in parts), kind, None, parts)


def encoded(*words: bytes | str) -> bytes:
    raw = [word.encode() if isinstance(word, str) else word for word in words]
    return b"*%d\r\n" % len(raw) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in raw)


class Connection:
    """Raises OSError when the connection breaks or the server is silent for too long."""

    def __init__(self, port: int, host: str = "127.0.0.1", timeout_s: float = 60) -> None:
        self.socket = socket.create_connection((host, port), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")

    def close(self) -> None:
        self.reader.close()
        self.socket.close()

    def send(self, requests: Sequence[Request]) -> None:
        self.socket.sendall(b"".join(f"{one}\r\n".encode() if isinstance(one, str) else encoded(*one) for one in requests))

    def read(self) -> Answer:
        return read_answer(self.reader)

    def pipeline(self, requests: Sequence[Request]) -> list[Answer]:
        self.send(requests)
        return [self.read() for _ in requests]

    def ask(self, request: Request) -> Answer:
        return self.pipeline([request])[0]

    def call(self, request: Request) -> bytes:
        """The text of a reply that must not be an error."""
        if (answer := self.ask(request)).is_error:
            raise RuntimeError(f"{request!r:.100}: {answer.raw!r}")
        return answer.text or b""

    def bulk(self, requests: bytes) -> bytes:
        """Sends encoded requests, and returns their replies undecoded, which keeps a benchmark's client fast."""
        self.socket.sendall(requests + b"*2\r\n$4\r\necho\r\n$7\r\nthe-end\r\n")
        replies = bytearray(b"\n")
        while not replies.endswith(b"$7\r\nthe-end\r\n"):
            if not (some := self.reader.read1(1 << 16)):
                raise NoAnswerError("(the connection was closed)")
            replies += some
        if error := re.search(rb"\n-[A-Z]{3}.*", replies):
            raise RuntimeError(f"{requests[:100]!r}: {error[0]!r}")
        return bytes(replies)
