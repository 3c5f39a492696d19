"""The keys of the two worlds. A key that the user may read is the same in both. All others differ, and carry the marker."""

import binascii
from functools import cache

from tests.harness.processes import ROOT

from .users import POLICIES, User

MARKER = "ZQXJKVW"
FEED = "__feed__"
# All these keys share the slot of the feed's name, so one node of the Redis Cluster port serves them.
OWN, FOREIGN = "cart:{aght}", "vault:{aght}"
SLOT = binascii.crc_hqx(FEED.encode(), 0) % 16384
SAMPLE_FILES = [ROOT / "tests/vectors" / name for name in ("redis.txt", "modules.txt", "rights.txt")]
ABSENT = ["none", "fresh", "big_list", "big_zset", "queue"]
FILLED_PLACES = ["0", "1", "15", *POLICIES]
# The words behind the key that add the marker to a value, by the command that made the value.
MARKS = {"hset": "mark {}", "rpush": "{}", "sadd": "{}", "zadd": "9 {}", "xadd": "4-1 mark {}", "json.set": '$.s "{}"'}

Words = tuple[str, ...]


def marker(twin: int) -> str:
    return MARKER + "ab"[twin]


@cache
def recipes() -> dict[str, list[Words]]:
    """The commands that make each key of the samples."""
    found: dict[str, list[Words]] = {name: [] for name in ABSENT}
    for line in (line for file in SAMPLE_FILES for line in file.read_text().splitlines() if line.startswith("= ")):
        words = tuple(line.split()[1:])
        found.setdefault("stream" if "stream" in words else words[1], []).append(words)
    return found


def names_in(place: str) -> list[str]:
    """Places that the walk seldom reaches, or that have only strings, get few keys."""
    if place in ("0", "acme", "shop"):
        return list(recipes())
    return ["str", "num", "none", "hash", "list", "set"] if place == "likes" else ["str", "num", "none"] if place in FILLED_PLACES else []


def making(user: User, twin: int, place: str, prefix: str, name: str) -> list[Words]:
    """The commands that make one key in one world."""
    if name not in names_in(place):
        return []
    key, mark = prefix + name, marker(twin)
    plain = [(words[0], *(key if word == name else word for word in words[1:])) for words in recipes()[name]]
    if user.may_read(place, key):
        return plain
    # A write tells whether its key exists, and its type and size. So only the content differs if the user may write the key.
    if twin == 1 and not user.may_write(place, key):
        is_string = bool(plain) and plain[0][0] == "set"
        return [] if name in ("str", "hash", "zset") else [("rpush" if is_string and place == "0" else "set", key, mark)]
    if not plain or name == "num":
        return plain
    command = plain[0][0]
    if command == "set":
        return [("set", key, mark)]
    return [*plain, (command, key, *MARKS[command].format(mark).split())] if command in MARKS else plain


def is_hidden(user: User, place: str, key: str) -> bool:
    return not user.may_read(place, key) and not user.may_write(place, key)


def contents(user: User, twin: int, place: str) -> list[Words]:
    """The commands that fill a place."""
    commands = [words for prefix in (OWN, FOREIGN) for name in names_in(place) for words in making(user, twin, place, prefix, name)]
    for prefix in (OWN, FOREIGN, "cart:", "vault:"):
        if is_hidden(user, place, prefix):
            commands += [("set", f"{prefix}{marker(twin)}{number}", marker(twin)) for number in range(1 + 2 * twin)]
    return commands
