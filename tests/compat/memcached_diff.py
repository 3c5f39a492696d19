"""Sends the same random requests to memcached and to a node's memcached port, and compares the replies.

Tokens differ between the two, so a request names a token by the reply that showed it.
Times to live are compared in hundreds of seconds. Left out is what memcached changed after 1.6.18, which is Debian's.
"""

import argparse
import base64
import random
import re
import socket
import struct
import time

from tests.harness.nodes import Node
from tests.harness.peers import memcached_server
from tests.harness.processes import options, run_test

KEYS = [b"a", b"b", b"c", b"noreply", b"k" * 250]
BINARY_KEY = b"\0 \r\n"
# memcached 1.6.18 sometimes refuses a stored counter above 2^63, so no request counts on one.
VALUES = [b"", b"0", b"7", b"41", b"9000000000000000000", b"18446744073709551616", b"text", b"a\r\nb", b"\xffmemc\xfe\x00\x01abcdefgh"]
FLAGS = [b"0", b"0", b"1", b"4294967295"]
WRONG = [b"", b"get", b"GET a", b"set a", b"set a 0 0 -1", b"incr a x", b"touch a x", b"delete a 1", b"delete", b"cas a 0 0 1", b"what"]
WRONG += [b"get " + b"k" * 251, b"mg a v v", b"mg a Y", b"mg a Tx", b"gat x a", b"incr a -1", b"verbosity", b"verbosity 1"]
HEADER = struct.Struct(">BBHBBHIIQ")
NOOP = 0x0A


class Server:
    """A connection, and the tokens that its replies have shown."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self.file = self.socket.makefile("rb")
        self.binary = socket.create_connection(("127.0.0.1", port), timeout=60).makefile("rwb")
        self.tokens: list[bytes] = []

    def token(self, found: re.Match[bytes]) -> bytes:
        """A token's number in the order of first appearance."""
        if found[2] == b"0":
            return found[0]
        if found[2] not in self.tokens:
            self.tokens.append(found[2])
        return b"%s#%d" % (found[1], self.tokens.index(found[2]))

    def ask_binary(self, request: bytes) -> list[bytes]:
        """The request's token counts back from the last one shown."""
        while request:
            *head, back = HEADER.unpack_from(request)
            token, end = back and (int(self.tokens[-back]) if back <= len(self.tokens) else 2**63), HEADER.size + head[6]
            self.binary.write(HEADER.pack(*head, token) + request[HEADER.size : end])
            request = request[end:]
        self.binary.write(packet(NOOP, b""))
        self.binary.flush()
        replies = []
        while (reply := HEADER.unpack(self.binary.read(HEADER.size)))[1] != NOOP:
            replies.append(b"%r %b " % (reply[:-1], self.binary.read(reply[6])) + re.sub(rb"()(\d+)", self.token, b"%d" % reply[-1]))
        return replies

    def ask(self, request: bytes) -> list[bytes]:
        """The reply's lines, without what may differ."""
        if request.startswith(b"\x80"):
            return self.ask_binary(request)
        back = lambda found: self.tokens[-int(found[1])] if int(found[1]) <= len(self.tokens) else b"9" * 19  # noqa: E731
        self.socket.sendall(re.sub(rb"#(\d)", back, request) + b"\r\nmn\r\n")
        lines = []
        while (line := self.file.readline()) not in (b"MN\r\n", b""):
            if line.startswith(b"VALUE"):
                line = re.sub(rb"^(VALUE \S+ \d+ \d+ )(\d+)", self.token, line)
            elif line[:2] in (b"HD", b"VA"):
                line = re.sub(rb"( c)(\d+)", self.token, line)
                line = re.sub(rb" t(\d+)", lambda found: b" t%d" % round(int(found[1]) / 100), line)
            lines.append(line)
        return lines


def exptime(draw: random.Random) -> bytes:
    return b"%d" % draw.choice([0, 0, 1000, 5000, 2592000, 2592001, int(time.time()) + 9000, -1])


def classic(draw: random.Random) -> bytes:
    key, value, quiet = draw.choice(KEYS), draw.choice(VALUES), draw.choice([b"", b"", b"", b" noreply"])
    keys = b" ".join(draw.choices(KEYS, k=draw.randint(1, 4)))
    step = draw.choice([b"incr", b"decr"])
    line = b"%s %s %s %d" % (key, draw.choice(FLAGS), exptime(draw), len(value))
    return draw.choice(
        [
            b"%s %s%s\r\n%s" % (draw.choice([b"set", b"set", b"add", b"replace", b"append", b"prepend"]), line, quiet, value),
            b"set %s\r\n%s" % (line, value),
            b"cas %s #%d%s\r\n%s" % (line, draw.randint(1, 3), quiet, value),
            b"%s %s" % (draw.choice([b"get", b"gets"]), keys),
            b"%s %s %s" % (draw.choice([b"gat", b"gats"]), draw.choice([b"0", b"3000"]), keys),
            b"touch %s %s%s" % (key, exptime(draw), quiet),
            b"delete %s%s%s" % (key, draw.choice([b"", b" 0"]), quiet),
            # memcached pads a counter that gets shorter with spaces. This one keeps its length.
            b"set n %s 0 2\r\n50\r\n%s n %d%s\r\nget n" % (draw.choice(FLAGS), step, draw.randint(0, 40), quiet),
            b"set n 0 0 %d\r\n%s\r\n%s n %d\r\ndelete n" % (len(value), value, step, draw.choice([1, 2**64 - 1])),
        ]
    )


def meta(draw: random.Random) -> bytes:
    key, value = draw.choice(KEYS[:4]), draw.choice(VALUES)

    def line(verb: bytes, flags: list[bytes], after_key: bytes = b"") -> bytes:
        chosen = [flag for flag in [*flags, b"k", b"Oxy"] if draw.random() < 0.3]
        if verb == b"mg" and b"b" in chosen and b"k" in chosen:
            # memcached shows the key in base64 only if `ms` has stored it so.
            chosen.remove(b"k")
        name = base64.b64encode(BINARY_KEY) if b"b" in chosen else key
        return b" ".join([verb, name + after_key, *chosen])

    compare, soon = b"C#%d" % draw.randint(1, 3), draw.choice([b"1000", b"5000"])
    length = b" %d" % len(value)
    mode = b"M" + draw.choice([b"S", b"E", b"A", b"P", b"R"])
    return draw.choice(
        [
            line(b"mg", [b"N2000", b"R2500", b"v", b"c", b"f", b"s", b"t", b"q", b"u", b"b"]),
            line(b"mg", [b"T" + soon, b"t", b"v", b"c"]),
            line(b"ms", [mode, compare, b"F" + draw.choice(FLAGS), b"T" + exptime(draw), b"q", b"b"], length) + b"\r\n" + value,
            line(b"ms", [b"c", b"T" + soon], length) + b"\r\n" + value,
            b"ms %s %d I %s\r\n%s" % (key, len(value), compare, value),
            line(b"md", [b"I", b"T" + soon, compare, b"q"]),
            b"md %s I" % key,
            draw.choice([b"md n", b"ma n N0 J500 v", b"ma n v D3", b"ma n MD v c", b"ma n T1000 t", b"ma n q", b"ma n v " + compare]),
        ]
    )


def packet(opcode: int, key: bytes, extras: bytes = b"", value: bytes = b"", token: int = 0) -> bytes:
    body = extras + key + value
    return HEADER.pack(0x80, opcode, len(key), len(extras), 0, 0, len(body), opcode * 0x01020304, token) + body


def binary(draw: random.Random) -> bytes:
    key, value, token = draw.choice([*KEYS, BINARY_KEY]), draw.choice(VALUES), draw.choice([0, 0, 0, 1, 2])
    extras = struct.pack(">II", int(draw.choice(FLAGS)), draw.choice([0, 1000, 5000, int(time.time()) + 9000]))
    delta, times = draw.choice([(1, 2), (60, 2), (2**64 - 1, 1)])
    step = struct.pack(">QQI", delta, 50, draw.choice([0, 1000, 2**32 - 1]))
    count = packet(draw.choice([5, 6, 0x15, 0x16]), b"m", step, token=token)
    return draw.choice(
        [
            packet(draw.choice([1, 2, 3, 0x11, 0x12, 0x13]), key, extras, value, token),
            packet(draw.choice([0x0E, 0x0F, 0x19, 0x1A]), key, b"", value, token),
            b"".join(packet(draw.choice([0, 9, 0x0C, 0x0D]), key) for key in [key, *draw.choices(KEYS, k=2)]),
            packet(draw.choice([0x1C, 0x1D, 0x1E, 0x23, 0x24]), key, extras[4:]),
            packet(draw.choice([4, 0x14]), key, token=token),
            draw.choice([b"", packet(1, b"m", extras, value or b"x")]) + count * times + packet(4, b"m"),
            packet(0x50, b"", b"", value),
        ]
    )


def run(seed: int, count: int, ports: list[int]) -> bool:
    draw, servers, history = random.Random(seed), [Server(port) for port in ports], []
    for server in servers:
        server.ask(b"\r\n".join(b"delete " + key for key in [*KEYS, b"n"]) + b"\r\nmd %s b" % base64.b64encode(BINARY_KEY))
    for _ in range(count):
        request = draw.choice(WRONG) if draw.random() < 0.03 else draw.choice([classic, meta, binary])(draw)
        ours, theirs = (server.ask(request) for server in servers)
        history.append(f"  {request.replace(KEYS[-1], b'LONG')!r} -> {theirs!r:.200}")
        if ours != theirs:
            print(f"seed {seed} differs:", *history[-5:], f"ringkv: {ours!r:.400}", sep="\n")
            return False
    return True


def main(said: argparse.Namespace) -> int:
    node = Node("--memory", "64MiB", "--memcached-port", 0, "--redis-durability", "interval").ready()
    ports = [node.memcached_port, memcached_server().port]
    passed = sum(run(seed, said.requests, ports) for seed in range(1, said.seeds + 1))
    print(f"{passed} of {said.seeds} seeds of {said.requests} requests got the same replies")
    node.stop()
    return 0 if passed == said.seeds else 1


if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("--seeds", type=int, default=4)
    parser.add_argument("--requests", type=int, default=1500)
    run_test(main, parser)
