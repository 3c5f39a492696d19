"""A native connection that pipelines its requests, and the bytes of `catalog cells`."""

import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any

from tests.harness.processes import PATIENCE_S
from tests.ringkv_client import ELEMENTS, KINDS, NAMES, NO_VERSION, Client, decode, encode, fields

HEADER, ITEM, POINTER = struct.Struct("<IHHQ"), struct.Struct("<BqiI"), struct.Struct("<iI")
DEADLINE_MS = 60_000


@dataclass(frozen=True)
class Reply:
    """An answer of any port or tool, as a flat list of texts."""

    leaves: tuple[bytes, ...]
    is_refused: bool = False

    @property
    def text(self) -> bytes:
        return b"\n".join(self.leaves)


def frame(kind: str, **given: object) -> bytes:
    """A request. Fields that are not given are zero or empty."""
    empty = {"v": NO_VERSION, "bytes": b""}
    values: dict[str, object] = {name: [] if of.startswith("list-") else empty.get(of, 0) for name, of in fields(KINDS[kind][1])}
    return bytes(encode(kind, 0, **{**values, "deadline_ms": DEADLINE_MS, **given}))


@cache
def call_frame(kind: str, target: int, words: tuple[str, ...]) -> bytes:
    """A call, a namespace_call or a catalog request. The sample client's encoder is too slow for the walk."""
    body, spans = bytearray(), []
    for word in words:
        spans.append((len(body), len(word)))
        body += word.encode("latin-1")
    array = len(body)
    for at, length in spans:
        body += POINTER.pack(at - len(body), length)
    body += struct.pack("<II", DEADLINE_MS, target)
    body += POINTER.pack(array - len(body), len(words))
    return HEADER.pack(len(body), KINDS[kind][0], 0, 0) + body


def leaves_of(value: Any) -> Iterator[bytes]:
    """Versions are left out, because they come from the clock."""
    if isinstance(value, dict):
        yield from (leaf for name, part in value.items() if name != "version" for leaf in leaves_of(part))
    elif isinstance(value, list):
        yield from (leaf for part in value for leaf in leaves_of(part))
    else:
        yield value if isinstance(value, bytes) else str(value).encode()


def reply_of(kind: int, body: bytes) -> Reply:
    if NAMES[kind] != "called":
        name, values = decode(kind, body)
        if name == "error":
            return Reply((b"error %d: %b" % (values["code"], values["message"]),), True)
        return Reply((name.encode(), *leaves_of(values)))
    offset, count = POINTER.unpack_from(body, len(body) - POINTER.size)
    first, leaves, is_refused = len(body) - POINTER.size + offset, [], False
    for at in range(first, first + count * ITEM.size, ITEM.size):
        of, number, start, length = ITEM.unpack_from(body, at)
        is_refused |= of == 5
        if of in (2, 5):
            start += at + ITEM.size - POINTER.size
            leaves.append(body[start : start + length])
        elif of < 2:
            leaves.append(b"%d" % number if of else b"(nil)")
    return Reply(tuple(leaves), is_refused)


assert ELEMENTS["part"] == fields("type:u8 number:i64 bytes:bytes"), "ITEM has the layout of a call's item"


class Native:
    """Raises OSError when the connection breaks."""

    def __init__(self, port: int, user: str = "", password: str = "") -> None:
        self.socket = Client("127.0.0.1", port, password.encode(), DEADLINE_MS, user=user, core=0).socket
        self.socket.settimeout(PATIENCE_S)
        self.reader = self.socket.makefile("rb")

    def close(self) -> None:
        self.reader.close()
        self.socket.close()

    def send(self, frames: Sequence[bytes]) -> None:
        self.socket.sendall(b"".join(one[:8] + (at + 1).to_bytes(8, "little") + one[16:] for at, one in enumerate(frames)))

    def read(self, count: int) -> list[Reply]:
        replies, left = [Reply(())] * count, count
        while left:
            if len(header := self.reader.read(HEADER.size)) < HEADER.size:
                raise ConnectionError("the connection was closed")
            length, kind, flags, number = HEADER.unpack(header)
            part, earlier = reply_of(kind, self.reader.read(length)), replies[number - 1]
            replies[number - 1] = Reply(earlier.leaves + part.leaves, earlier.is_refused or part.is_refused) if earlier.leaves else part
            left -= not flags & 1
        return replies

    def pipeline(self, frames: Sequence[bytes], window: int = 256) -> list[Reply]:
        replies = []
        for at in range(0, len(frames), window):
            self.send(some := frames[at : at + window])
            replies += self.read(len(some))
        return replies

    def ask(self, request: bytes) -> Reply:
        return self.pipeline([request])[0]

    def scan(self, vnodes: int, **given: object) -> Reply:
        """All entries of a namespace, each as four leaves: time to live, whether it has a value, key and value."""
        cursors, leaves = dict.fromkeys(range(vnodes), b""), list[bytes]()
        while cursors:
            pages = dict(zip(cursors, self.pipeline([frame("scan", **given, vnode=vnode, cursor=at) for vnode, at in cursors.items()])))
            if refusals := [page for page in pages.values() if page.is_refused]:
                return refusals[0]
            leaves += [leaf for page in pages.values() for leaf in page.leaves[2:]]
            cursors = {vnode: page.leaves[1] for vnode, page in pages.items() if page.leaves[1]}
        return Reply(tuple(leaves))


def varint(number: int) -> str:
    return chr(number) if number < 128 else chr(number & 127 | 128) + varint(number >> 7)


def cells(words: Sequence[str]) -> tuple[str, ...]:
    """The words of a catalog request about cells. A number becomes a varint, and any other word a text."""
    return "cells", "", "".join(varint(int(word)) if word.isdigit() else varint(len(word)) + word for word in words)


def sinks_of(description: bytes) -> list[tuple[int | bytes, ...]]:
    """The sinks in a `Description` of src/regions/words.rs. Each begins with its kind and its id."""
    rest = iter(description)

    def number() -> int:
        return byte if (byte := next(rest)) < 128 else byte - 128 + (number() << 7)

    def take(layout: str) -> tuple[int | bytes, ...]:
        return tuple(number() if of == "n" else bytes(next(rest) for _ in range(number())) for of in layout)

    take("nntnnn" + "nntn")
    return [take("nnntnnnnn") for _ in range(number())]
