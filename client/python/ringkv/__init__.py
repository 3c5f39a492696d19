"""The client of ringkv, a distributed key-value store. Start with `Client`, or with `AsyncClient` for asyncio.

with ringkv.Client("127.0.0.1:7400") as client:
    client.put("greeting", "hello", ttl=60)
    print(client.get("greeting", level="one", timeout=0.1))
"""

from ._client import AsyncClient, Client
from ._database import AsyncDatabase, Database
from ._errors import (
    ClosedError,
    CommandError,
    ConditionError,
    DisconnectedError,
    DiskFullError,
    Error,
    NoSuchNamespaceError,
    OverloadedError,
    ProtocolError,
    ServerError,
    TimedOutError,
    TooLargeError,
    UnauthorizedError,
    UnavailableError,
    UnknownOutcomeError,
)
from ._native import VERSION
from ._pipeline import AsyncDatabasePipeline, AsyncPipeline, DatabasePipeline, Pipeline
from ._running import Pending
from ._types import NEVER, Encodable, Entry, Level, NamespaceInfo, Options, Page, Seconds, Siblings

__version__ = VERSION
__all__ = [
    "AsyncClient",
    "AsyncDatabase",
    "AsyncDatabasePipeline",
    "AsyncPipeline",
    "Client",
    "ClosedError",
    "CommandError",
    "ConditionError",
    "Database",
    "DatabasePipeline",
    "DisconnectedError",
    "DiskFullError",
    "Encodable",
    "Entry",
    "Error",
    "Level",
    "NEVER",
    "NamespaceInfo",
    "NoSuchNamespaceError",
    "Options",
    "OverloadedError",
    "Page",
    "Pending",
    "Pipeline",
    "ProtocolError",
    "Seconds",
    "ServerError",
    "Siblings",
    "TimedOutError",
    "TooLargeError",
    "UnauthorizedError",
    "UnavailableError",
    "UnknownOutcomeError",
]
