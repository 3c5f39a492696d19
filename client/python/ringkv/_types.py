"""The types of arguments and results."""

import math
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import Any, Final, Literal, NamedTuple, TypeAlias, TypedDict

Encodable: TypeAlias = bytes | bytearray | memoryview | str | int | float
"""A key, a value or an argument. Text is stored as UTF-8, and a number as its digits."""

Items: TypeAlias = Mapping[Any, Any] | Iterable[tuple[Encodable, Encodable]]
"""Keys with their values, all `Encodable`. A type checker takes the mixed values of a dict for `object`, so a mapping has `Any`."""

Seconds: TypeAlias = float | timedelta
"""A duration above zero."""

_Level: TypeAlias = Literal["one", "quorum", "all", "each_quorum"] | int
Level: TypeAlias = _Level | tuple[_Level, _Level]
"""How many replicas must answer. A pair has one level for reads and one for writes."""

Durability: TypeAlias = Literal["sync"] | Literal["interval"]

NEVER: Final = math.inf
"""The time to live of a key that does not expire."""


class Options(TypedDict, total=False):
    """The keyword arguments of every operation: its consistency `level`, and its deadline `timeout`, which includes all retries."""

    level: Level | None
    timeout: Seconds | None


class Entry(NamedTuple):
    """A value, its version, and the seconds until it expires, or `NEVER`."""

    value: bytes
    version: int
    ttl: float


class Page(NamedTuple):
    """Keys of a scan, and the cursor of the next page. That is None when the scan is complete."""

    keys: list[bytes]
    cursor: str | None


class Siblings(NamedTuple):
    """The concurrent values of a key, the oldest first, and the context with which `resolve` replaces them."""

    values: list[bytes]
    context: str


class NamespaceInfo(NamedTuple):
    """The settings of a namespace. `create_namespace` describes them."""

    name: str
    policy: str
    default_ttl: float
    default_level: str
    durability: Durability
    compress: bool
    replicas: int


def pairs(items: Items) -> list[tuple[Encodable, Encodable]]:
    return list(items.items()) if isinstance(items, Mapping) else [(key, value) for key, value in map(several, items)]


def several(keys: Iterable[Encodable]) -> list[Encodable]:
    """Refuses a single key, whose characters would pass for keys."""
    if isinstance(keys, (str, bytes, bytearray, memoryview)):
        raise TypeError(f"expected a list or tuple, not {type(keys).__name__}")
    return list(keys)
