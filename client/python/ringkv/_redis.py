"""The Redis commands that have a method. `call` runs all others."""

import builtins
from collections.abc import Callable, Iterable, Mapping
from itertools import chain
from typing import Any, Unpack

from ._native import Request, milliseconds
from ._running import Result, Runner, command, nothing, unchanged
from ._types import NEVER, Encodable, Items, Options, Seconds, pairs, several

DATABASES = range(16)


def checked_database(number: int) -> int:
    if number not in DATABASES:
        raise ValueError(f"a database is a number from 0 to {DATABASES[-1]}, not {number!r}")
    return number


def _scored(reply: list[list[bytes]]) -> list[tuple[bytes, float]]:
    return [(member, float(score)) for member, score in reply]


def _first(replies: list[Any]) -> int:
    for reply in replies:
        if isinstance(reply, BaseException):
            raise reply
    return int(replies[0])


class RedisCommands(Runner):
    # None is the namespace.
    _database: int | None

    def _call[T](self, convert: Callable[[Any], T], options: Options, *words: Encodable) -> Result[T]:
        return self._run(Request.call(self._database, words), convert, options)

    def _add(self, ttl: Seconds | None, options: Options, *words: Encodable) -> Result[int]:
        """Runs a command that adds to a key, and sets the key's time to live in the same step."""
        if ttl is None:
            return self._call(unchanged, options, *words)
        expiry = ("pexpire", words[1], ms) if (ms := milliseconds(ttl)) else ("persist", words[1])
        return self._call(_first, options, "multi", len(words), *words, len(expiry), *expiry)

    @command
    def call(self, name: str | bytes, *arguments: Encodable, **options: Unpack[Options]) -> Result[Any]:
        """Runs any command except those about a connection, such as MULTI and SUBSCRIBE.

        Returns None, int, bytes, list or dict. A status such as OK and a score are bytes. A blocking command, such as BLPOP, waits for
        most of `timeout` at the longest, and then returns None.
        """
        return self._call(unchanged, options, name, *arguments)

    @command
    def eval(
        self, script: str | bytes, keys: Iterable[Encodable] = (), args: Iterable[Encodable] = (), **options: Unpack[Options]
    ) -> Result[Any]:
        """Runs a Lua script as one atomic step. It returns the types that `call` does."""
        keys = several(keys)
        return self._call(unchanged, options, "eval", script, len(keys), *keys, *several(args))

    # Keys of any type.

    @command
    def delete(self, *keys: Encodable, **options: Unpack[Options]) -> Result[int]:
        """Deletes keys, and returns how many existed."""
        return self._call(unchanged, options, "del", *keys)

    @command
    def exists(self, *keys: Encodable, **options: Unpack[Options]) -> Result[int]:
        """Returns how many of the keys exist."""
        return self._call(unchanged, options, "exists", *keys)

    @command
    def expire(self, key: Encodable, ttl: Seconds, **options: Unpack[Options]) -> Result[bool]:
        """Sets the key's time to live, and returns whether the key exists. With `NEVER` it is `persist`."""
        if (ms := milliseconds(ttl)) is None:
            return self._call(bool, options, "persist", key)
        return self._call(bool, options, "pexpire", key, ms)

    @command
    def persist(self, key: Encodable, **options: Unpack[Options]) -> Result[bool]:
        """Removes the key's time to live. Returns whether it had one."""
        return self._call(bool, options, "persist", key)

    @command
    def ttl(self, key: Encodable, **options: Unpack[Options]) -> Result[float | None]:
        """Returns the seconds until the key expires, `NEVER` if it does not, or None if it is absent."""
        return self._call(lambda ms: {-2: None, -1: NEVER}.get(ms, ms / 1000), options, "pttl", key)

    # Strings and counters.

    @command
    def get(self, key: Encodable, **options: Unpack[Options]) -> Result[bytes | None]:
        """Returns a string, or None if the key is absent."""
        return self._call(unchanged, options, "get", key)

    @command
    def set(
        self,
        key: Encodable,
        value: Encodable,
        *,
        ttl: Seconds | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        **options: Unpack[Options],
    ) -> Result[bool]:
        """Stores a string. Returns False if a condition is not met. `ttl=NEVER` goes before a namespace's default."""
        expiry: list[Encodable] = []
        if ttl is not None:
            expiry = ["px", ms] if (ms := milliseconds(ttl)) else ["persist"] if self._database is None else []
        return self._call(bool, options, "set", key, value, *["nx"] * if_absent, *["xx"] * if_present, *expiry)

    @command
    def mget(self, keys: Iterable[Encodable], **options: Unpack[Options]) -> Result[list[bytes | None]]:
        """Returns the strings of one or more keys, in their order."""
        return self._call(unchanged, options, "mget", *several(keys))

    @command
    def mset(self, items: Items, **options: Unpack[Options]) -> Result[None]:
        """Stores one or more strings, from a mapping or from pairs. It is atomic, except under a conflict policy."""
        return self._call(nothing, options, "mset", *chain(*pairs(items)))

    @command
    def incr(self, key: Encodable, by: int = 1, *, ttl: Seconds | None = None, **options: Unpack[Options]) -> Result[int]:
        """Adds to a counter, which starts at 0. Returns the new count. `ttl` sets the key's time to live."""
        return self._add(ttl, options, "incrby", key, by)

    @command
    def decr(self, key: Encodable, by: int = 1, *, ttl: Seconds | None = None, **options: Unpack[Options]) -> Result[int]:
        """Subtracts from a counter, which starts at 0. Returns the new count. `ttl` sets the key's time to live."""
        return self._add(ttl, options, "decrby", key, by)

    # Hashes.

    @command
    def hset(self, key: Encodable, fields: Items, *, ttl: Seconds | None = None, **options: Unpack[Options]) -> Result[int]:
        """Sets fields, from a mapping or from pairs. Returns how many are new. `ttl` sets the key's time to live."""
        return self._add(ttl, options, "hset", key, *chain(*pairs(fields)))

    @command
    def hget(self, key: Encodable, field: Encodable, **options: Unpack[Options]) -> Result[bytes | None]:
        """Returns a field's value, or None if it is absent."""
        return self._call(unchanged, options, "hget", key, field)

    @command
    def hmget(self, key: Encodable, fields: Iterable[Encodable], **options: Unpack[Options]) -> Result[list[bytes | None]]:
        """Returns the values of one or more fields, in their order."""
        return self._call(unchanged, options, "hmget", key, *several(fields))

    @command
    def hgetall(self, key: Encodable, **options: Unpack[Options]) -> Result[dict[bytes, bytes]]:
        """Returns all fields and their values."""
        return self._call(unchanged, options, "hgetall", key)

    @command
    def hdel(self, key: Encodable, *fields: Encodable, **options: Unpack[Options]) -> Result[int]:
        """Deletes fields, and returns how many existed."""
        return self._call(unchanged, options, "hdel", key, *fields)

    @command
    def hexists(self, key: Encodable, field: Encodable, **options: Unpack[Options]) -> Result[bool]:
        """Returns whether the field exists."""
        return self._call(bool, options, "hexists", key, field)

    @command
    def hincrby(
        self, key: Encodable, field: Encodable, by: int = 1, *, ttl: Seconds | None = None, **options: Unpack[Options]
    ) -> Result[int]:
        """Adds to a field, and returns the new count. `ttl` sets the key's time to live."""
        return self._add(ttl, options, "hincrby", key, field, by)

    @command
    def hlen(self, key: Encodable, **options: Unpack[Options]) -> Result[int]:
        """Returns the number of fields."""
        return self._call(unchanged, options, "hlen", key)

    # Lists.

    @command
    def lpush(self, key: Encodable, *values: Encodable, ttl: Seconds | None = None, **options: Unpack[Options]) -> Result[int]:
        """Adds values at the front, one after the other. Returns the new length. `ttl` sets the key's time to live."""
        return self._add(ttl, options, "lpush", key, *values)

    @command
    def rpush(self, key: Encodable, *values: Encodable, ttl: Seconds | None = None, **options: Unpack[Options]) -> Result[int]:
        """Adds values at the end. Returns the new length. `ttl` sets the key's time to live."""
        return self._add(ttl, options, "rpush", key, *values)

    @command
    def lpop(self, key: Encodable, **options: Unpack[Options]) -> Result[bytes | None]:
        """Removes and returns the first value, or None if the list is empty."""
        return self._call(unchanged, options, "lpop", key)

    @command
    def rpop(self, key: Encodable, **options: Unpack[Options]) -> Result[bytes | None]:
        """Removes and returns the last value, or None if the list is empty."""
        return self._call(unchanged, options, "rpop", key)

    @command
    def blpop(self, *keys: Encodable, **options: Unpack[Options]) -> Result[tuple[bytes, bytes] | None]:
        """Waits for a value in one of the lists, removes it, and returns its key and the value.

        Returns None shortly before `timeout`. If the caller is interrupted or cancelled, the wait ends and takes no value.
        """
        return self._call(lambda found: found and (found[0], found[1]), options, "blpop", *keys, 0)

    @command
    def lrange(self, key: Encodable, first: int = 0, last: int = -1, **options: Unpack[Options]) -> Result[list[bytes]]:
        """Returns the values between two indexes, both included. A negative index counts from the end."""
        return self._call(unchanged, options, "lrange", key, first, last)

    @command
    def ltrim(self, key: Encodable, first: int, last: int, **options: Unpack[Options]) -> Result[None]:
        """Keeps only the values that `lrange` would return."""
        return self._call(nothing, options, "ltrim", key, first, last)

    @command
    def llen(self, key: Encodable, **options: Unpack[Options]) -> Result[int]:
        """Returns the length of a list."""
        return self._call(unchanged, options, "llen", key)

    # Sets.

    @command
    def sadd(self, key: Encodable, *members: Encodable, ttl: Seconds | None = None, **options: Unpack[Options]) -> Result[int]:
        """Adds members, and returns how many are new. `ttl` sets the key's time to live."""
        return self._add(ttl, options, "sadd", key, *members)

    @command
    def srem(self, key: Encodable, *members: Encodable, **options: Unpack[Options]) -> Result[int]:
        """Removes members, and returns how many existed."""
        return self._call(unchanged, options, "srem", key, *members)

    @command
    def sismember(self, key: Encodable, member: Encodable, **options: Unpack[Options]) -> Result[bool]:
        """Returns whether the set has the member."""
        return self._call(bool, options, "sismember", key, member)

    @command
    def smembers(self, key: Encodable, **options: Unpack[Options]) -> Result[builtins.set[bytes]]:
        """Returns all members."""
        return self._call(set, options, "smembers", key)

    @command
    def scard(self, key: Encodable, **options: Unpack[Options]) -> Result[int]:
        """Returns the number of members."""
        return self._call(unchanged, options, "scard", key)

    # Sorted sets.

    @command
    def zadd(self, key: Encodable, scores: Mapping[Any, float], *, ttl: Seconds | None = None, **options: Unpack[Options]) -> Result[int]:
        """Sets the score of each member. Returns how many members are new. `ttl` sets the key's time to live."""
        return self._add(ttl, options, "zadd", key, *chain(*((score, member) for member, score in pairs(scores))))

    @command
    def zrange(self, key: Encodable, first: int = 0, last: int = -1, **options: Unpack[Options]) -> Result[list[tuple[bytes, float]]]:
        """Returns the members between two ranks, both included, with their scores. A negative rank counts from the end."""
        return self._call(_scored, options, "zrange", key, first, last, "withscores")

    @command
    def zrank(self, key: Encodable, member: Encodable, **options: Unpack[Options]) -> Result[int | None]:
        """Returns a member's rank, from 0 for the lowest score, or None if it is absent."""
        return self._call(unchanged, options, "zrank", key, member)

    @command
    def zscore(self, key: Encodable, member: Encodable, **options: Unpack[Options]) -> Result[float | None]:
        """Returns a member's score, or None if it is absent."""
        return self._call(lambda score: score and float(score), options, "zscore", key, member)

    @command
    def zrem(self, key: Encodable, *members: Encodable, **options: Unpack[Options]) -> Result[int]:
        """Removes members, and returns how many existed."""
        return self._call(unchanged, options, "zrem", key, *members)

    @command
    def zcard(self, key: Encodable, **options: Unpack[Options]) -> Result[int]:
        """Returns the number of members."""
        return self._call(unchanged, options, "zcard", key)
