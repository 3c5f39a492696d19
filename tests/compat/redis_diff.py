"""Compares ringkv's answers with those of a real redis-server: random commands go to both, and the answers must be equal to the byte.

It starts both servers, and empties them for each seed. The first difference is printed with the commands before it, then with as few as
still show it. With --go-on all differences are counted by command instead, with an example of each: look at this first.

The exit code is 0 without a difference, 1 with one, and 2 if a server cannot be used (any more).

The commands come from tests/compat/redis_programs.py.
"""

import argparse
import os
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from os.path import commonprefix
from typing import NamedTuple

from tests.harness.nodes import Node, cluster
from tests.harness.peers import redis_server
from tests.harness.processes import CPUS, run_test, wait_for
from tests.harness.resp import Answer, Connection

from .redis_programs import ALL_KEYS, COMMANDS, Command, Step, meeting_program, program, scripted

TIMEOUT_S = 30
# Runs of a sequence while it is made shorter, and seconds after which no further one begins.
SHORTENING_RUNS = 200
SHORTENING_S = 20
# The same for each example of --go-on.
EXAMPLE_RUNS = 40
LAST_COMMANDS = 10
# Bytes of an answer that are shown.
SHOWN = 400
# A walk that takes more pages than this has no end.
PAGES = 10_000
# A node in stress mode takes these paths whatever its seed and shape. `cargo sim --stress` demands the others, too.
WANTED_PATHS = ["cache missed", "caches dropped", "kept parts dropped", "flush forced", "slice ended early", "pin read"]


class UnusableError(Exception):
    """Why a server cannot be used at all, in words."""


# ----------------------------------------------------------------------------------------------------------------------------------
# Answers that need not be equal to the byte.


def in_any_order(one: Answer, other: Answer, _: Command) -> bool:
    return one.header == other.header and Counter(part.raw for part in one.parts) == Counter(part.raw for part in other.parts)


def pairs(answer: Answer) -> Counter[tuple[bytes, bytes]]:
    return Counter((name.raw, value.raw) for name, value in zip(answer.parts[::2], answer.parts[1::2]))


def pairs_in_any_order(one: Answer, other: Answer, _: Command) -> bool:
    return one.header == other.header and pairs(one) == pairs(other)


def within(tolerance: int) -> Callable[[Answer, Answer, Command], bool]:
    """Numbers that are about equal. Those below zero have a meaning of their own."""

    def compare(one: Answer, other: Answer, _: Command) -> bool:
        if one.kind + other.kind != b"::":
            return False
        here, there = int(one.text or 0), int(other.text or 0)
        return min(here, there) >= 0 and abs(here - there) <= tolerance

    return compare


def same_text(one: bytes | None, other: bytes | None) -> bool:
    try:
        return one == other or float(one or b"") == float(other or b"")
    except ValueError:
        return False


def same_number(one: Answer, other: Answer) -> bool:
    return same_text(one.text, other.text)


def numbers_by_value(one: Answer, other: Answer, _: Command) -> bool:
    return one.shape() == other.shape() and all(map(same_text, one.leaves(), other.leaves()))


def scores_by_value(one: Answer, other: Answer, _: Command) -> bool:
    members = [part.raw for part in one.parts[::2]] == [part.raw for part in other.parts[::2]]
    return one.shape() == other.shape() and members and all(map(same_number, one.parts[1::2], other.parts[1::2]))


def drawn(one: Answer, other: Answer, command: Command) -> bool:
    """As many elements of the same kinds; the same ones if all were asked for. `Pair` looks whether they are there at all."""
    here, there = one.leaves(), other.leaves()
    if command[-1].upper() == b"WITHSCORES":
        here[1::2], there[1::2] = ([b"%r" % float(score) for score in side[1::2]] for side in (here, there))
    return one.shape() == other.shape() and (b"1000" not in command[2:3] or Counter(here) == Counter(there))


# No value, in both versions of the protocol.
NOTHING = (b"$-1\r\n", b"_\r\n")


def pending(one: Answer, other: Answer, command: Command) -> bool:
    """Of each entry, all but how many milliseconds ago it was given."""
    if len(command) < 6 or one.kind + other.kind != b"**":
        return one.raw == other.raw
    here, there = ([[part.raw for at, part in enumerate(entry.parts) if at != 2] for entry in answer.parts] for answer in (one, other))
    return here == there


def consumer_made(one: Answer, other: Answer, command: Command) -> bool:
    return one.raw == other.raw or (command[1].upper() == b"CREATECONSUMER" and one.kind + other.kind == b"::")


def group_infos(one: Answer, other: Answer, _: Command) -> bool:
    """Of each group, all but how many consumers it has. Redis does not know everywhere how far a group is; ringkv counts."""
    if one.header != other.header:
        return False
    groups = ((dict(pairs(group).keys()), dict(pairs(known).keys())) for group, known in zip(one.parts, other.parts))
    return all(value in (known.get(name), *NOTHING) or b"consumers" in name for group, known in groups for name, value in group.items())


def same_kind(one: Answer, other: Answer, _: Command) -> bool:
    return one.shape() == other.shape()


def unsorted(one: Answer, other: Answer, command: Command) -> bool:
    """BY a word without a star, of a set: as many elements, and the same ones if all were asked for."""
    by = [word.upper() for word in command].index(b"BY") + 1 if b"BY" in map(bytes.upper, command) else 0
    if not by or b"*" in b"".join(command[by : by + 1]):
        return one.raw == other.raw
    return one.shape() == other.shape() and (b"LIMIT" in map(bytes.upper, command) or Counter(one.leaves()) == Counter(other.leaves()))


class Rule(NamedTuple):
    commands: str
    compare: Callable[[Answer, Answer, Command], bool]
    reason: str


RANGES = "ZRANGE ZREVRANGE ZRANGEBYSCORE ZREVRANGEBYSCORE ZPOPMIN ZPOPMAX ZMPOP ZUNION ZINTER ZDIFF"
RULES = [
    Rule("HGETALL", pairs_in_any_order, "a hash has no order"),
    Rule("HKEYS HVALS SMEMBERS SINTER SUNION SDIFF SPOP KEYS", in_any_order, "no order either; SPOP takes all or nothing here"),
    Rule("SORT SORT_RO", unsorted, "BY nosort gives a set in the order in which it lies"),
    Rule("TTL EXPIRETIME", within(2), "the servers get a command at different times"),
    Rule("PTTL PEXPIRETIME", within(2000), "the same in milliseconds"),
    Rule(f"ZADD ZINCRBY ZSCORE ZMSCORE {RANGES}", numbers_by_value, "Redis 7.0 writes scores with 17 digits, 7.2 in the shortest form"),
    Rule("ZSCAN", scores_by_value, "large scores are written in two ways, by how redis stores the set"),
    Rule("XGROUP", consumer_made, "Redis 7.0 makes a consumer when it gives the first entry, 7.2 when the consumer asks"),
    Rule("XPENDING", pending, "the servers gave an entry at different times"),
    Rule("XINFO", group_infos, "the same, and Redis does not always know how far a group is"),
    Rule("DUMP", same_kind, "one value has many forms; at the end of a seed each server gets the other's"),
    Rule("SRANDMEMBER HRANDFIELD ZRANDMEMBER RANDOMKEY", drawn, "drawn at random: as many elements, and only some that exist"),
]
COMPARE = {name.encode(): rule.compare for rule in RULES for name in rule.commands.split()}
# Redis 7.4 words some of their errors anew, and ringkv does as 7.4 does.
WORDED_ANEW = set(b"BITFIELD BITFIELD_RO HSCAN XADD XAUTOCLAIM XCLAIM XGROUP XINFO XREAD XREADGROUP XSETID XTRIM ZRANK ZREVRANK".split())
# Where the cursor stands in the commands that walk.
CURSORS = {b"SCAN": 1, b"HSCAN": 2, b"SSCAN": 2, b"ZSCAN": 2}
# What draws elements at random, and from what.
DRAWS = {b"SRANDMEMBER": b"set", b"HRANDFIELD": b"hash", b"ZRANDMEMBER": b"zset", b"RANDOMKEY": b""}
# These are never sent together with others.
ALONE = {*CURSORS, *DRAWS, b"DBSIZE"}
# How a key of each type is read at the end of a seed.
READ = {
    b"string": [b"GET"],
    b"hash": [b"HGETALL"],
    b"set": [b"SMEMBERS"],
    b"zset": [b"ZRANGE", b"0", b"-1", b"WITHSCORES"],
    b"list": [b"LRANGE", b"0", b"-1"],
    b"stream": [b"XRANGE", b"-", b"+"],
}


def name_of(command: Command) -> bytes:
    return command[0].upper()


def keys_of(command: Command) -> set[bytes]:
    return {*command[1:]}.intersection(ALL_KEYS)


def about(key: bytes, words: list[bytes]) -> Command:
    """The command of these words, with the key in its place."""
    return (words[0], key, *words[1:])


# ----------------------------------------------------------------------------------------------------------------------------------
# Servers.


class Server:
    """One of the two, over one connection."""

    def __init__(self, name: str, address: str, resp: int) -> None:
        host, _, port = address.rpartition(":")
        self.name, self.resp = name, resp
        self.address = (host.strip("[]"), int(port))
        self.link: Connection | None = None

    def close(self) -> None:
        if self.link:
            self.link.close()
        self.link = None

    def connect(self) -> None:
        """Opens a new connection, which knows of no transaction."""
        self.close()
        try:
            self.link = Connection(self.address[1], self.address[0], TIMEOUT_S)
        except OSError as why:
            raise UnusableError(f"{self.name} cannot be reached: {why}") from None
        if self.resp == 3 and (hello := self.ask([(b"HELLO", b"3")])[0]).is_error:
            raise UnusableError(f"{self.name} does not speak RESP3: {shown(hello)}")

    def send(self, commands: Sequence[Command]) -> None:
        if self.link is None:
            self.connect()
        assert self.link
        # The answers will show a broken connection.
        with suppress(OSError):
            self.link.send(commands)

    def answers(self, count: int) -> list[Answer]:
        """The next answers. Where they end early, the rest says why."""
        answers: list[Answer] = []
        try:
            while len(answers) < count:
                assert self.link
                answers.append(self.link.read())
        except OSError as why:
            self.close()
            said = f"(no answer within {TIMEOUT_S} s)" if isinstance(why, TimeoutError) else str(why)
            answers += [Answer(said.encode())] * (count - len(answers))
        return answers

    def ask(self, commands: Sequence[Command]) -> list[Answer]:
        self.send(commands)
        return self.answers(len(commands))

    def empty(self) -> None:
        for name in (b"FLUSHALL", b"FLUSHDB"):
            answer = self.ask([(name,)])[0]
            if answer.raw == b"+OK\r\n":
                return
        raise UnusableError(f"{self.name} cannot be emptied: {shown(answer)}")

    def walk(self, command: Command) -> Answer:
        """All elements of a SCAN and its like, each once, in order; or what came instead of a page."""
        place, found = CURSORS[name_of(command)], set()
        words = 2 if name_of(command) in (b"HSCAN", b"ZSCAN") else 1
        for _ in range(PAGES):
            page = self.ask([command])[0]
            if page.kind != b"*" or [part.kind for part in page.parts] != [b"$", b"*"]:
                return page
            cursor, elements = page.parts
            found |= {elements.parts[at : at + words] for at in range(0, len(elements.parts), words)}
            if cursor.text == b"0":
                parts = tuple(part for element in sorted(found, key=lambda element: element[0].raw) for part in element)
                return Answer(b"".join(part.raw for part in parts), b"walk", None, parts)
            command = (*command[:place], cursor.text or b"", *command[place + 1 :])
        return Answer(b"(no end after %d pages)" % PAGES)


@dataclass(frozen=True)
class Difference:
    """Two answers to a command that should be alike."""

    # The place of the command in the sequence, from 1 on; 0 for what is read at the end.
    number: int
    # In a transaction, the one that was answered by EXEC.
    command: Command
    redis: Answer
    ringkv: Answer

    @property
    def is_known(self) -> bool:
        """The key holds two values now, so nobody goes on with it. Redis rounds sums to 64 bits, for one, and ringkv adds exactly."""
        if self.redis.raw == self.ringkv.raw and leaves_other_data(self.command, self.redis):
            return True
        if self.redis.raw == b"+OK\r\n" and b"smaller than current max_deleted_entry_id" in self.ringkv.raw:
            # Redis 7.0 takes such an XSETID, and later versions refuse it.
            return True
        return name_of(self.command) in (b"INCRBYFLOAT", b"HINCRBYFLOAT") and same_number(self.redis, self.ringkv)


class Pair:
    """Both servers, which get the same commands."""

    def __init__(self, redis: Server, ringkv: Server, keeps_keys: bool = False) -> None:
        self.redis, self.ringkv = redis, ringkv
        # The keys stay as the commands have left them, for a comparison after a restart.
        self.keeps_keys = keeps_keys
        # The commands that wait for EXEC, while there is a transaction.
        self.waiting: list[Command] | None = None

    def run(self, steps: Sequence[Step]) -> Iterator[Difference]:
        """Sends the steps to empty servers, then reads all keys. After a difference the servers are made equal before it goes on."""
        yield from self.compare_answers(steps)
        yield from self.compare_keys()

    def compare_answers(self, steps: Sequence[Step]) -> Iterator[Difference]:
        self.waiting = None
        for server in (self.redis, self.ringkv):
            server.connect()
            server.empty()
        number = 1
        for batch in batches(steps):
            for offset, (command, redis, ringkv) in enumerate(zip(batch, *self.ask(batch))):
                waiting: list[Command] = self.waiting or []
                if difference := self.compare(number + offset, command, redis, ringkv):
                    if not difference.is_known:
                        yield difference
                    self.realign([*batch, *waiting], difference)
                    break
            number += len(batch)

    def ask(self, batch: list[Command]) -> tuple[list[Answer], list[Answer]]:
        first = batch[0]
        place = CURSORS.get(name_of(first))
        if place and first[place : place + 1] == (b"0",):
            return [self.redis.walk(first)], [self.ringkv.walk(first)]
        if name_of(first) == b"DBSIZE" and self.waiting is None:
            self.ask([(b"EXISTS", *ALL_KEYS)])
        self.redis.send(batch)
        self.ringkv.send(batch)
        return self.redis.answers(len(batch)), self.ringkv.answers(len(batch))

    def compare(self, number: int, command: Command, redis: Answer, ringkv: Answer) -> Difference | None:
        """Compares two answers, and keeps track of the transaction."""
        name, waiting = name_of(command), self.waiting
        if redis.raw == b"+QUEUED\r\n" and waiting is not None:
            waiting.append(command)
        elif name == b"MULTI" and redis.raw == b"+OK\r\n":
            self.waiting = []
        elif name == b"EXEC" or (name == b"DISCARD" and redis.raw == b"+OK\r\n"):
            self.waiting = None
        together = waiting if name == b"EXEC" else scripted(command)
        if together and redis.header == ringkv.header and len(redis.parts) == len(together):
            for inner, one, other in zip(together, redis.parts, ringkv.parts):
                if not alike(inner, one, other) or leaves_other_data(inner, one):
                    return Difference(number, inner, one, other)
            return None
        if waiting is None and leaves_other_data(command, redis):
            return Difference(number, command, redis, ringkv)
        if alike(command, redis, ringkv) and (waiting is not None or self.exists(command, ringkv)):
            return None
        return Difference(number, command, redis, ringkv)

    def exists(self, command: Command, answer: Answer) -> bool:
        """Whether what ringkv drew at random is there at all."""
        name = name_of(command)
        if answer.is_error or name not in DRAWS:
            return True
        whole = self.ringkv.ask([(b"KEYS", b"*") if name == b"RANDOMKEY" else about(command[1], READ[DRAWS[name]])])[0]
        return {*answer.leaves()} <= {*whole.leaves()}

    def realign(self, commands: list[Command], difference: Difference) -> None:
        """Makes the servers equal again: without the keys of these commands, or without any if they name none."""
        named = sorted(set().union(*map(keys_of, commands)))
        self.waiting = None
        for server in (self.redis, self.ringkv):
            server.ask([(b"DISCARD",), (b"UNWATCH",)])
            if named:
                server.ask([(b"DEL", *named)])
            elif not difference.ringkv.is_error:
                server.empty()

    def compare_keys(self) -> Iterator[Difference]:
        """Reads all keys on both sides."""
        if self.waiting is not None:
            self.ask([(b"DISCARD",)])
            self.waiting = None
        listed = [part.text or b"" for side in self.ask([(b"KEYS", b"*")]) for part in side[0].parts]
        keys = sorted({*ALL_KEYS, *listed})
        types, others = self.ask([(b"TYPE", key) for key in keys])
        reads = [about(key, READ.get(one.text or b"", [b"EXISTS"])) for key, one in zip(keys, types)]
        # A pipeline for each kind of command: round trips for each key would take longer than the seed.
        values, ttls = (zip(commands, *self.ask(commands)) for commands in (reads, [about(key, [b"PTTL"]) for key in keys]))
        # The count of a collection must equal its elements.
        faults = self.ringkv.ask([(b"VERIFY-KEY", key) for key in keys])
        for key, one, other, value, ttl, fault in zip(keys, types, others, values, ttls, faults):
            if different := [row for row in [((b"TYPE", key), one, other), value, ttl] if not alike(*row)]:
                yield Difference(0, *different[0])
            elif fault.raw not in NOTHING:
                yield Difference(0, (b"VERIFY-KEY", key), Answer(NOTHING[0]), fault)
            elif one.text in READ and not self.keeps_keys:
                yield from self.compare_moved(key, one.text)

    def compare_moved(self, key: bytes, of_type: bytes) -> Iterator[Difference]:
        """Gives each server the value as the other one dumps it, and reads it again."""
        one, other = (side[0].text for side in self.ask([(b"DUMP", key)]))
        if one is None or other is None:
            return
        for server, payload in ((self.redis, other), (self.ringkv, one)):
            server.send([(b"RESTORE", key, b"0", payload, b"REPLACE")])
        restored = ((b"RESTORE", key), self.redis.answers(1)[0], self.ringkv.answers(1)[0])
        commands = [about(key, READ[of_type]), (b"PTTL", key), (b"XINFO", b"GROUPS", key)]
        rows = [restored, *zip(commands, *self.ask(commands))]
        yield from islice((Difference(0, *row) for row in rows if not alike(*row)), 1)


class Exemption(NamedTuple):
    """Two answers that differ for a known reason."""

    commands: str
    applies: Callable[[Command, Answer, Answer], bool]
    reason: str


def has_only_a_new_error(command: Command, redis: Answer, ringkv: Answer) -> bool:
    return ringkv.raw.startswith(b"-ERR") and (not redis.is_error or redis.raw.startswith(b"-WRONGTYPE"))


def is_sorted_behind_zeros(command: Command, redis: Answer, ringkv: Answer) -> bool:
    has_zeros = sum(b"\0" in leaf for leaf in redis.leaves()) > 1
    return b"ALPHA" in map(bytes.upper, command) and has_zeros and in_any_order(redis, ringkv, command)


def lacks_entries_read(_: Command, redis: Answer, ringkv: Answer) -> bool:
    return any(re.sub(rb"(?<=entries-read\r\n):\d+\r\n", nothing, redis.raw) == ringkv.raw for nothing in NOTHING)


EXEMPTIONS = [
    Exemption("BITPOS BITCOUNT", has_only_a_new_error, "Redis 7.0 reads a range only where there is a string, 7.4 always"),
    Exemption("XREAD", lambda command, redis, _: b"+" in command and b"Invalid stream ID" in redis.raw, "`+` is an id from Redis 7.4 on"),
    Exemption("LPOS", lambda command, _, ringkv: b"-%d" % 2**63 in command and b"out of range" in ringkv.raw, "Redis 7.2 refuses it, too"),
    Exemption("SET2 GETT", lambda _, redis, ringkv: redis.raw[:50] == ringkv.raw[:50], "long or binary words are shown in another way"),
    Exemption("BITCOUNT XPENDING", lambda _, redis, ringkv: redis.is_error and b"syntax error" in ringkv.raw, "two mistakes in one"),
    Exemption("SORT SORT_RO", is_sorted_behind_zeros, "with ALPHA, Redis compares only up to a zero byte"),
    Exemption("XINFO", lacks_entries_read, "Redis can know `entries-read` where ringkv does not"),
    Exemption("LCS", lambda _, __, ringkv: b"Insufficient memory" in ringkv.raw, "ringkv has 64 MiB for the table, Redis 512"),
]


def leaves_other_data(command: Command, answer: Answer) -> bool:
    """Both servers give this answer, and their keys differ afterwards: see "What differs" in docs/reference/redis.md."""
    name = name_of(command)
    if name == b"RESTORE":
        # In Redis, the deadline overflows into the past.
        return not answer.is_error and len(command[2]) == len(b"%d" % 2**63)
    # Redis keeps what it has added before it finds the damage.
    return name in (b"PFADD", b"PFMERGE") and answer.raw.startswith(b"-INVALIDOBJ")


def alike(command: Command, redis: Answer, ringkv: Answer) -> bool:
    if redis.raw == ringkv.raw:
        return True
    if any(name_of(command) in rule.commands.encode().split() and rule.applies(command, redis, ringkv) for rule in EXEMPTIONS):
        return True
    if ringkv.is_error and redis.is_error and name_of(command) in WORDED_ANEW:
        return ringkv.raw.split()[0] == redis.raw.split()[0]
    compare = COMPARE.get(name_of(command))
    return compare is not None and not redis.is_error and not ringkv.is_error and compare(redis, ringkv, command)


def batches(steps: Sequence[Step]) -> Iterator[list[Command]]:
    """What is sent together."""
    batch: list[Command] = []
    for step in steps:
        if batch and not (step.joined and ALONE.isdisjoint(map(name_of, (batch[-1], step.words)))):
            yield batch
            batch = []
        batch.append(step.words)
    if batch:
        yield batch


# ----------------------------------------------------------------------------------------------------------------------------------
# Reports.


def typed(command: Command) -> str:
    """The command as redis-cli takes it, but for long runs of one byte."""
    words = []
    for whole in command:
        word = re.sub(rb"(?s)(.)\1{40,}", lambda run: b"<%d times %s>" % (len(run[0]), run[1]), whole)
        if re.fullmatch(rb"[\w.:+*?()[-]+", word):
            words.append(word.decode())
        else:
            words.append('"%s"' % "".join(chr(byte) if 32 <= byte < 127 and byte not in b'"\\' else f"\\x{byte:02x}" for byte in word))
    return " ".join(words)


def shown(answer: Answer, other: Answer | None = None) -> str:
    """The bytes of an answer; of a long one those around the place where it differs from the other."""
    start, raw = 0, answer.raw
    if other and len(raw) > SHOWN:
        start = max(0, len(commonprefix([raw, other.raw])) - SHOWN // 4)
    return ("..." if start else "") + repr(raw[start : start + SHOWN])[2:-1] + ("..." if len(raw) > start + SHOWN else "")


def show(steps: Sequence[Step], difference: Difference) -> None:
    """Prints the last of these commands, and the answers that differ: to the last one, in a transaction, or to what was read at the end."""
    for step in steps[-LAST_COMMANDS:]:
        print(typed(step.words))
    if difference.number == 0:
        print(typed(difference.command))
    elif difference.command != steps[-1].words:
        print(f"  to {typed(difference.command)}:")
    print(f"  redis   {shown(difference.redis, difference.ringkv)}\n  ringkv  {shown(difference.ringkv, difference.redis)}")


class Shortener:
    """Leaves out commands as long as the difference stays."""

    def __init__(self, pair: Pair, steps: Sequence[Step], difference: Difference, runs: int) -> None:
        self.pair, self.difference, self.runs_left = pair, difference, runs
        self.ends = time.monotonic() + SHORTENING_S
        # The last one stays, unless the difference is between the keys at the end.
        place = len(steps) - 1 if difference.number else len(steps)
        self.before, self.last = [*steps[:place]], [*steps[place:]]

    def keep(self, before: list[Step], last: list[Step]) -> bool:
        """Goes on with these commands if they still show the difference."""
        if self.runs_left == 0 or time.monotonic() > self.ends:
            return False
        self.runs_left -= 1
        steps = before + last
        number, name = len(steps) if last else 0, name_of(self.difference.command)
        for difference in self.pair.compare_answers(steps) if last else self.pair.run(steps):
            if difference.number == number and name_of(difference.command) == name:
                self.before, self.last, self.difference = before, last, difference
                return True
        return False

    def run(self) -> list[Step]:
        self.keep([Step(step.words, False) for step in self.before], [Step(step.words, False) for step in self.last])
        keys = keys_of(self.difference.command)
        self.keep([step for step in self.before if not keys_of(step.words) or keys & keys_of(step.words)], self.last)
        size = max(1, len(self.before) // 2)
        while self.leave_out(size) or size > 1:
            size = max(1, size // 2)
        return self.before + self.last

    def leave_out(self, size: int) -> bool:
        """Tries to do without each so many commands in a row; whether it did without some."""
        place, length = 0, len(self.before)
        while place < len(self.before):
            if not self.keep(self.before[:place] + self.before[place + size :], self.last):
                place += size
        return len(self.before) < length


# ----------------------------------------------------------------------------------------------------------------------------------
# The program.


@dataclass(frozen=True)
class Run:
    """The commands of a seed, and the servers that get them, in one version of the protocol."""

    options: argparse.Namespace
    seed: int
    pair: Pair

    def steps(self, difference: Difference | None = None) -> list[Step]:
        """The commands, up to the difference if there is one."""
        last = difference.number if difference else 0
        write = meeting_program if self.options.stress else program
        return list(islice(write(self.seed, self.options.groups), last or self.options.commands))

    def place(self, difference: Difference) -> str:
        where = f"command {difference.number}" if difference.number else f"keys after command {self.options.commands}"
        return f"seed {self.seed}, {where}, RESP{self.pair.redis.resp}"

    def again(self, difference: Difference) -> str:
        """The command line that repeats this up to the difference."""
        what = f"--seeds {self.seed} --commands {difference.number or self.options.commands} --resp {self.pair.redis.resp}"
        what += "".join(f" --{name} {value}" for name in ("stress", "spread", "redis", "ringkv") if (value := vars(self.options)[name]))
        what += " --feed" if self.options.feed else ""
        groups = "" if self.options.groups == [*COMMANDS] else f" --groups {','.join(self.options.groups)}"
        return f"python3 -m tests.compat.redis_diff {what}{groups}{' --go-on' if self.options.go_on else ''}"


class Mirror:
    """Nodes of another shape that replay the change feed of a source."""

    def __init__(self, source: Node, spread: str | None) -> None:
        self.source, self.nodes = source, start_nodes("nodes" if spread == "cores" else "cores")
        wait_for("the feed is on", partial(source.tool, "feed", "on"))
        self.catch_up()

    def catch_up(self) -> None:
        self.nodes[0].tool("mirror", "follow", f"{self.source.host}:{self.source.port}", "--once")

    def differs(self, run: Run) -> bool:
        """Compares the keys that a run has left."""
        self.catch_up()
        mirror = Server("mirror", f"127.0.0.1:{self.nodes[0].redis_port}", run.pair.ringkv.resp)
        differences = list(Pair(run.pair.ringkv, mirror, keeps_keys=True).compare_keys())
        mirror.close()
        for difference in differences:
            print(f"seed {run.seed}: the source (shown as redis) and its mirror differ")
            show([], difference)
        return bool(differences)


def stop_at_first(runs: list[Run], mirror: Mirror | None) -> int:
    """Prints the first difference, if there is one, then as few commands as still show it."""
    for run in runs:
        difference = next(run.pair.run(run.steps()), None)
        if difference is None:
            if mirror and mirror.differs(run):
                return 1
            continue
        print(f"{run.place(difference)}: the answers to {name_of(difference.command).decode()} differ. The last commands:\n")
        show(run.steps(difference), difference)
        print(f"\nAgain: {run.again(difference)}\n", flush=True)
        shortener = Shortener(run.pair, run.steps(difference), difference, SHORTENING_RUNS)
        steps = shortener.run()
        print("The shortest sequence found:\n")
        show(steps, shortener.difference)
        if together := [str(number) for number, step in enumerate(steps, 1) if step.joined]:
            print(f"\nSent together with the one before: {', '.join(together)}")
        return 1
    print(summary(runs, 0))
    return 0


def go_on(runs: list[Run]) -> int:
    """Counts all differences by command, and prints a short example of each."""
    counts: Counter[str] = Counter()
    firsts: dict[str, tuple[Run, Difference]] = {}
    unusable = ""
    try:
        for run in runs:
            for difference in run.pair.run(run.steps()):
                name = name_of(difference.command).decode() + ("" if difference.number else " at the end")
                counts[name] += 1
                firsts.setdefault(name, (run, difference))
    except UnusableError as why:
        unusable = str(why)
    unknown = [name for name, (_, first) in firsts.items() if b"unknown command" in first.ringkv.raw]
    for name, count in counts.most_common():
        if name not in unknown or b"unknown command" in firsts[name][1].redis.raw:
            print(f"{name}: {count:,} times")
            show_example(*firsts[name], 0 if unusable else EXAMPLE_RUNS)
    if unknown:
        print(f"ringkv does not know: {' '.join(sorted(unknown))}\n")
    print(unusable or summary(runs, counts.total()))
    return 2 if unusable else 1 if counts else 0


def compare_restarted(pair: Pair) -> int:
    differences = list(pair.compare_keys())
    for difference in differences:
        show([], difference)
    print(f"after a restart, {len(differences)} keys differ")
    return 1 if differences else 0


def check_paths(ringkv: Server) -> int:
    """Prints how often the node took each rare path. A test that never took one has not tested it."""
    answer = ringkv.ask([(b"DEBUG", b"STRESS")])[0]
    if answer.is_error:
        raise UnusableError(f"--stress needs a node in stress mode, which a release build lacks: {shown(answer)}")
    words = answer.leaves()
    counts = {path.decode(): int(count) for path, count in zip(words[::2], words[1::2])}
    print(", ".join(f"{path} {count}" for path, count in counts.items()))
    missed = [path for path in WANTED_PATHS if counts[path] == 0]
    for path in missed:
        print(f"never happened: {path}")
    return 1 if missed else 0


def show_example(run: Run, difference: Difference, shortening_runs: int) -> None:
    shortener = Shortener(run.pair, run.steps(difference), difference, shortening_runs)
    show(shortener.run(), shortener.difference)
    print(f"  {run.place(difference)}: {run.again(difference)}\n", flush=True)


def summary(runs: list[Run], differences: int) -> str:
    seeds, commands = len({run.seed for run in runs}), sum(run.options.commands for run in runs)
    return f"{seeds:,} seeds, {commands:,} commands, {differences:,} differences"


def seeds_of(text: str) -> range:
    first, _, last = text.partition("-")
    seeds = range(int(first), int(last or first) + 1)
    if not seeds:
        raise argparse.ArgumentTypeError(f"no seeds in {text!r}")
    return seeds


def address_of(text: str) -> str:
    if not re.fullmatch(r".+:\d+", text):
        raise argparse.ArgumentTypeError(f"not HOST:PORT: {text!r}")
    return text


def groups_of(text: str) -> list[str]:
    groups = text.split(",")
    if unknown := set(groups) - set(COMMANDS):
        raise argparse.ArgumentTypeError(f"no group is called {unknown.pop()!r}")
    return groups


def command_line() -> argparse.ArgumentParser:
    rules = "\n".join(f"  {rule.commands}: {rule.reason}" for rule in RULES)
    rules += "".join(f"\n  {rule.commands}: {rule.reason}" for rule in EXEMPTIONS)
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"not compared to the byte:\n{rules}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--redis", type=address_of, metavar="HOST:PORT", help="use this redis-server; ALL ITS KEYS ARE DELETED")
    parser.add_argument("--ringkv", type=address_of, metavar="HOST:PORT", help="use this node; ALL ITS KEYS ARE DELETED")
    parser.add_argument("--seeds", type=seeds_of, default="1-20", metavar="N-M", help="one seed or a range (%(default)s)")
    parser.add_argument("--commands", type=int, default=300, metavar="N", help="of each seed (%(default)s)")
    parser.add_argument("--groups", type=groups_of, default=",".join(COMMANDS), metavar="A,B", help="of commands (%(default)s)")
    parser.add_argument("--resp", choices=["2", "3", "both"], default="2", help="version of the protocol (%(default)s)")
    parser.add_argument("--stress", metavar="SEED", help="commands meet on few keys in stress mode; keys are compared again after kill -9")
    parser.add_argument("--spread", choices=["cores", "nodes"], help="spread the databases over two cores, or over three nodes")
    parser.add_argument("--feed", action="store_true", help="after each seed, a mirror of another shape must have the same keys")
    parser.add_argument("--go-on", action="store_true", help="count all differences by command")
    return parser


def start_nodes(spread: str | None) -> list[Node]:
    if not spread:
        return [Node("--memory", "64MiB").ready()]
    two_cores = ["--memory", "128MiB", "--cores", ",".join(map(str, CPUS[:2]))]
    nodes = cluster(3, "--memory", "512MiB") if spread == "nodes" else [Node(*two_cores).ready()]
    # The commands use no other databases.
    for database in range(3):
        # A new cluster may have no leader yet, or change it.
        wait_for(f"database {database} is spread", partial(nodes[0].tool, "database", "spread", database, "--queues-too"))
    return nodes


def main(options: argparse.Namespace) -> int:
    if options.feed and (options.ringkv or options.go_on):
        print("--feed goes with neither --ringkv nor --go-on")
        return 2
    if options.stress:
        os.environ["RINGKV_STRESS"] = options.stress
    nodes = [] if options.ringkv else start_nodes(options.spread)
    mirror = Mirror(nodes[0], options.spread) if options.feed else None
    redis, ringkv = options.redis or f"127.0.0.1:{redis_server().port}", options.ringkv or f"127.0.0.1:{nodes[0].redis_port}"
    versions = [2, 3] if options.resp == "both" else [int(options.resp)]
    pairs = [Pair(Server("redis", redis, resp), Server("ringkv", ringkv, resp), bool(options.stress)) for resp in versions]
    runs = [Run(options, seed, pair) for seed in options.seeds for pair in pairs]
    try:
        code = go_on(runs) if options.go_on else stop_at_first(runs, mirror)
        code = code or (check_paths(pairs[0].ringkv) if options.stress else 0)
        if options.stress and nodes and not code:
            for act in (Node.kill, Node.spawn, Node.ready):
                for node in nodes:
                    act(node)
            code = compare_restarted(Pair(Server("redis", redis, versions[0]), Server("ringkv", ringkv, versions[0])))
    except UnusableError as why:
        print(why)
        return 2
    for node in nodes + (mirror.nodes if mirror else []):
        node.stop()
    return code


if __name__ == "__main__":
    run_test(main, command_line())
