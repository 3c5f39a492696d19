"""The commands on one key of a namespace."""

from typing import Unpack

from ._native import Request, milliseconds
from ._running import Result, Runner, command, nothing, unchanged
from ._types import NEVER, Encodable, Entry, Options, Seconds, Siblings


class KeyCommands(Runner):
    @command
    def get(self, key: Encodable, **options: Unpack[Options]) -> Result[bytes | None]:
        """Returns the key's value, or None if it is absent."""
        return self._run(Request.get(key), unchanged, options)

    @command
    def get_entry(self, key: Encodable, **options: Unpack[Options]) -> Result[Entry | None]:
        """Returns the key's value with its version and time to live, or None if it is absent."""
        return self._run(Request.get_entry(key), lambda found: found and Entry(*found), options)

    @command
    def put(
        self,
        key: Encodable,
        value: Encodable,
        *,
        ttl: Seconds | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        if_version: int | None = None,
        version: int | None = None,
        **options: Unpack[Options],
    ) -> Result[int]:
        """Stores a value, and returns its version.

        Without `ttl` the key gets the namespace's default; with `NEVER` it does not expire. A condition that is not met raises
        `ConditionError`. In a cluster, conditions need a strict namespace. `version` repeats a write after `UnknownOutcomeError`;
        compare-and-set is `if_version`.
        """
        return self._run(Request.put(key, value, ttl, (if_absent, if_present, if_version), version), unchanged, options)

    @command
    def delete(
        self,
        key: Encodable,
        *,
        if_present: bool = False,
        if_version: int | None = None,
        version: int | None = None,
        **options: Unpack[Options],
    ) -> Result[int]:
        """Deletes a key, also an absent one, and returns the version of the delete. The arguments are those of `put`."""
        return self._run(Request.delete(key, (False, if_present, if_version), version), unchanged, options)

    @command
    def expire(self, key: Encodable, ttl: Seconds, **options: Unpack[Options]) -> Result[bool]:
        """Sets the key's time to live. Returns whether the key exists."""
        return self._run(Request.expire(key, ttl), lambda version: version is not None, options)

    @command
    def persist(self, key: Encodable, **options: Unpack[Options]) -> Result[bool]:
        """Removes the key's time to live. Returns whether the key exists."""
        return self._run(Request.expire(key, NEVER), lambda version: version is not None, options)

    @command
    def ttl(self, key: Encodable, **options: Unpack[Options]) -> Result[float | None]:
        """Returns the seconds until the key expires, `NEVER` if it does not, or None if it is absent."""
        return self._run(Request.ttl(key), unchanged, options)

    @command
    def siblings(self, key: Encodable, **options: Unpack[Options]) -> Result[Siblings]:
        """Returns all concurrent values of a key, in a namespace with the policy "siblings" or "merge:NAME"."""
        return self._run(Request.call(None, ("siblings", key)), lambda reply: Siblings(reply[1:], reply[0].decode()), options)

    @command
    def resolve(
        self, key: Encodable, context: str, value: Encodable, *, ttl: Seconds | None = None, **options: Unpack[Options]
    ) -> Result[None]:
        """Replaces the siblings that were read with `context`. Values that others wrote since then stay. `ttl` is as in `put`."""
        words = ["resolve", key, context, value]
        if ttl is not None:
            words += ["px", ms] if (ms := milliseconds(ttl)) else ["persist"]
        return self._run(Request.call(None, words), nothing, options)

    @command
    def delete_read(self, key: Encodable, context: str, **options: Unpack[Options]) -> Result[None]:
        """Deletes the siblings that were read with `context`."""
        return self._run(Request.call(None, ("resolve", key, context)), nothing, options)
