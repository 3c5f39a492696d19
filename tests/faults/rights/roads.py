"""Sends steps to one world as its user, by each port and through the tools."""

import base64
import http.client
import itertools
import re
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace

from tests.harness.processes import PATIENCE_S, Process, built, new_path, wait_for
from tests.harness.resp import Answer, Connection, NoAnswerError
from tests.ringkv_client import KINDS, fields

from .data import MARKER, OWN, Words, making
from .native import Native, Reply, call_frame, cells, frame
from .steps import Road, Step
from .world import PASSING, PASSWORD, VNODES, World, has_redis_commands, keeps_order

WINDOW = 128
# This only ends a hang.
SILENCE_S = 60
SCRIPT = "return redis.pcall(unpack(ARGV))"
# A command of these categories may change or end its connection, so it gets one of its own.
ABOUT_CONNECTION = {"@connection", "@pubsub", "@transaction", "@admin"}
CLOSED = Reply((b"(the connection was closed)",), True)
# A tool that runs until it is stopped has done its work once it prints this.
AT_WORK = re.compile("saved a base")

Sender = Callable[[World, Sequence[Step]], list[Reply]]


class SilenceError(Exception):
    """A node has not answered this step, or one of those that were sent with it."""

    def __init__(self, step: Step) -> None:
        self.step = step


@contextmanager
def awaiting(step: Step) -> Iterator[None]:
    try:
        yield
    except TimeoutError as error:
        raise SilenceError(step) from error


def reply_of(answers: Sequence[Answer]) -> Reply:
    def is_error(answer: Answer) -> bool:
        return answer.is_error or any(part.is_error for part in answer.parts)

    return Reply(tuple(leaf for answer in answers for leaf in answer.leaves() or [b"(nil)"]), any(map(is_error, answers)))


def wrapped(world: World, step: Step) -> list[Words]:
    words = world.fill(step.words)
    if step.road.wrapper == "script":
        return [("eval" if world.user.writes else "eval_ro", SCRIPT, "1", OWN + "str", *words)]
    if step.road.wrapper == "transaction":
        return [("multi",), words, ("exec",)] if step.road.port in ("redis", "cluster-port") else [("multi", str(len(words)), *words)]
    return [words]


def tidying(world: World, step: Step) -> list[Words]:
    """The commands that put the user's own keys back after a write. So each step finds the keys that its sample needs."""
    user, place = world.user, step.road.place
    if not {"write", "@scripting"} & step.traits or not has_redis_commands(place):
        return []
    keys = [(prefix, name) for prefix, name in step.keys if user.may_write(place, prefix + name)]
    return [words for prefix, name in keys for words in [("del", prefix + name), *making(user, world.twin, place, prefix, name)]]


def port_of(world: World, road: Road) -> int:
    if road.port == "cluster-port":
        return world.master_port()
    return world.node.sentinel_port if road.port == "sentinel" else world.node.redis_port


def passing_refusal(reply: Reply) -> bytes | None:
    return next((leaf for leaf in reply.leaves if PASSING.match(leaf)), None) if reply.is_refused else None


def unless_untidy(reply: Reply, tidied: Iterable[Reply]) -> Reply:
    """A step must be repeated if its keys were not put back."""
    return next((refusal for refusal in tidied if passing_refusal(refusal)), reply)


def log_in(world: World, road: Road, port: int = 0) -> Connection:
    connection = Connection(port or port_of(world, road), timeout_s=SILENCE_S)
    connection.call(["auth", world.user.name, PASSWORD])
    if road.target == "9":
        connection.call("select 9")
    return connection


def raw(commands: Sequence[Words]) -> list[list[bytes]]:
    return [[word.encode("latin-1") for word in words] for words in commands]


def read_to_end(connection: Connection) -> list[Answer]:
    """Ends a connection, and returns all that it got before the answer to QUIT."""
    answers = []
    with closing(connection), suppress(NoAnswerError, ConnectionError):
        connection.send(["quit"])
        while True:
            answers.append(connection.read())
    return answers[:-1]


def send_resp(world: World, steps: Sequence[Step], port: int = 0) -> list[Reply]:
    replies, road = [], steps[0].road
    port = port or port_of(world, road)

    def is_alone(step: Step) -> bool:
        return road.port == "sentinel" or bool(step.traits & ABOUT_CONNECTION) and step.road.wrapper != "script"

    with closing(log_in(world, road, port)) as shared:
        for alone, group in itertools.groupby(steps, is_alone):
            while some := list(itertools.islice(group, 1 if alone else WINDOW)):
                if alone:
                    (connection := log_in(world, road, port)).send(raw(wrapped(world, some[0])))
                    with awaiting(some[0]):
                        replies.append(reply_of(read_to_end(connection)))
                    continue
                asked = [(wrapped(world, step), tidying(world, step)) for step in some]
                shared.send(raw([words for commands, tidy in asked for words in commands + tidy]))
                for step, (commands, tidy) in zip(some, asked):
                    with awaiting(step):
                        reply, tidied = reply_of([shared.read() for _ in commands]), [shared.read() for _ in tidy]
                    replies.append(unless_untidy(reply, (reply_of([answer]) for answer in tidied if answer.is_error)))
    return replies


def send_calls(world: World, steps: Sequence[Step]) -> list[Reply]:
    replies, road = [], steps[0].road
    target = int(road.target) if road.port == "call" else world.ids[road.target]

    def frames(commands: list[Words]) -> list[bytes]:
        return [call_frame(road.port, target, words) for words in commands]

    def is_alone(step: Step) -> bool:
        """Later calls overtake a blocked one, and any write in a quorum namespace."""
        may_change = bool(tidying(world, step)) or not step.keys and "write" in step.traits and road.place in world.user.writes
        return may_change and ("blocking" in step.traits or not keeps_order(road.place))

    with closing(Native(world.node.port, world.user.name, PASSWORD)) as connection:
        for alone, group in itertools.groupby(steps, is_alone):
            if alone:
                for step in group:
                    reply = connection.ask(frames(wrapped(world, step))[0])
                    tidy = [] if reply.is_refused and not keeps_order(road.place) else frames(tidying(world, step))
                    replies.append(unless_untidy(reply, connection.pipeline(tidy, WINDOW if keeps_order(road.place) else 1)))
                continue
            asked = [frames(wrapped(world, step) + tidying(world, step)) for step in group]
            answers = iter(connection.pipeline([one for some in asked for one in some], WINDOW))
            replies += [unless_untidy(next(answers), [next(answers) for _ in some[1:]]) for some in asked]
    return replies


def fields_of(kind: str, words: Words) -> dict[str, object]:
    """A sample of the table `native` is a list of fields and their values."""
    types, given = dict(fields(KINDS[kind][1])), dict[str, object]()
    for name, value in zip(words[::2], words[1::2], strict=True):
        if name == "items":
            given[name] = [{"ttl_ms": 0, "key": value.encode(), "value": b"x"}]
        else:
            given[name] = value.encode() if types[name] == "bytes" else [value.encode()] if types[name] == "list-bytes" else int(value)
    return given


def ask_native(world: World, step: Step) -> Reply:
    words, (table, kind) = world.fill(step.words), step.row.split()
    with closing(Native(world.node.port, world.user.name, PASSWORD)) as connection:
        if step.row == "native scan":
            return connection.scan(VNODES, **fields_of(kind, words))
        if table == "native":
            return connection.ask(frame(kind, **fields_of(kind, words)))
        if table == "cluster":
            return connection.ask(frame("cluster", words=" ".join(words).encode()))
        return connection.ask(call_frame("catalog", 0, cells(words) if table == "cells" else words))


def memcached_packet(opcode: int, key: bytes = b"", extras: bytes = b"", value: bytes = b"") -> bytes:
    header = bytes([0x80, opcode]) + len(key).to_bytes(2) + bytes([len(extras), 0, 0, 0]) + len(extras + key + value).to_bytes(4)
    return header + bytes(12) + extras + key + value


def ask_memcached(world: World, step: Step) -> Reply:
    """A sample is a line of text, where `/` begins the data, or `binary OPCODE EXTRA-BYTES [KEY [VALUE]]`."""
    name, is_binary = world.user.name, step.words[0] == "binary"
    if is_binary:
        key, value = (word.encode() for word in (*step.words[3:], "", "")[:2])
        login = memcached_packet(0x21, b"PLAIN", value=f"\0{name}\0{PASSWORD}".encode())
        request = login + memcached_packet(int(step.words[1]), key, bytes(int(step.words[2])), value) + memcached_packet(0x17)
    else:
        lines = [f"set login 0 0 {len(name) + 1 + len(PASSWORD)}", f"{name} {PASSWORD}", *str(step).split(" / "), "quit", ""]
        request = "\r\n".join(lines).encode()
    with socket.create_connection(("127.0.0.1", world.node.memcached_port), PATIENCE_S) as connection, connection.makefile("rb") as reader:
        connection.sendall(request)
        if not is_binary:
            assert reader.readline() == b"STORED\r\n", "the user logs in at the memcached port"
            return Reply(tuple((text := reader.read()).splitlines()), b"ERROR" in text)
        # The token of compare-and-swap is left out, because it comes from the clock.
        packets = [(header[6:8], reader.read(int.from_bytes(header[8:12]))) for header in iter(lambda: reader.read(24), b"")]
        assert packets[0][0] == bytes(2), "the user logs in at the memcached port"
        return Reply(tuple(leaf for packet in packets[1:] for leaf in packet), any(status[1] >= 0x20 for status, _ in packets))


def ask_page(world: World, step: Step) -> Reply:
    login = base64.b64encode(f"{world.user.name}:{PASSWORD}".encode()).decode()
    with closing(http.client.HTTPConnection("127.0.0.1", world.node.admin_port, timeout=PATIENCE_S)) as connection:
        connection.request("GET", step.words[0], headers={"Authorization": f"Basic {login}"})
        response = connection.getresponse()
        return Reply(tuple(response.read().splitlines()), response.status in (401, 403))


def run_tool(world: World, step: Step) -> Reply:
    """The reply has the tool's output, and a line for each of its files that has the marker."""
    (out := new_path("out")).mkdir()
    settings = {"ADDRESS": world.values["<address>"], "USER": world.user.name, "SECRET_FILE": world.folder / "password"}
    environment = [f"RINGKV_{name}={value}" for name, value in settings.items()]
    tool = Process("tool", "env", *environment, built(), *world.fill(step.words), cwd=out)
    wait_for(f"`{step}` ends", lambda: not tool.is_running() or bool(AT_WORK.search(tool.said())), pause_s=0.005)
    is_refused = not AT_WORK.search(tool.said()) and tool.process.returncode != 0
    tool.kill()
    marked = [f"a file has {MARKER}" for file in out.rglob("*") if file.is_file() and MARKER.encode() in file.read_bytes()]
    return Reply(tuple(line.encode() for line in [*marked, *tool.said().replace(str(out), "").splitlines()]), is_refused)


def each(ask: Callable[[World, Step], Reply]) -> Sender:
    return lambda world, steps: [ask(world, step) for step in steps]


SENDERS: dict[str, Sender] = {
    **dict.fromkeys(["redis", "cluster-port", "sentinel"], send_resp),
    **dict.fromkeys(["call", "namespace_call"], send_calls),
    **dict.fromkeys(["native", "catalog", "cells", "cluster"], each(ask_native)),
    "memcached": each(ask_memcached),
    "page": each(ask_page),
    "tool": each(run_tool),
}


def send(world: World, steps: Sequence[Step]) -> list[Reply]:
    """Sends steps of one port and target. It repeats those that get a passing refusal, and follows MOVED to the world's own nodes."""
    sender = SENDERS[steps[0].road.port]
    try:
        replies = sender(world, steps)

        def is_served() -> bool:
            left = [(at, refusal) for at, refusal in enumerate(map(passing_refusal, replies)) if refusal]
            for at, refusal in left:
                ports = [node.slots_port for node in world.nodes if refusal.endswith(b":%d" % node.slots_port)]
                # The ping only puts the step's keys back.
                again = [replace(steps[at], words=("ping",))] * bool(tidying(world, steps[at])) + [steps[at]]
                replies[at] = (send_resp(world, again, ports[0]) if ports else sender(world, again))[-1]
            return not left

        wait_for("the passing refusals end", is_served, pause_s=0.01)
        if begun := [reply for step, reply in zip(steps, replies) if step.row == "cut begin"]:
            world.tend_cuts(begun)
    except (ConnectionError, NoAnswerError, RuntimeError):
        return [CLOSED] * len(steps)
    return replies
