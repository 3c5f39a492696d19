"""Handles on a database, or on the Redis data types of a namespace."""

from typing import Unpack

from ._native import Request
from ._pipeline import AsyncDatabasePipeline, DatabasePipeline
from ._redis import RedisCommands
from ._running import Awaiting, Blocking, Handle, Results, scanning, unchanged
from ._types import Encodable, Options


class BaseDatabase(Handle, RedisCommands):
    def __init__(self, client: Handle, database: int | None) -> None:
        self._session, self._defaults, self._database = client._session, client._defaults, database
        self._namespace = client._namespace if database is None else None

    @scanning
    def scan(self, match: Encodable = "*", **options: Unpack[Options]) -> Results[bytes]:
        """Iterates over the keys that match a glob pattern, on all nodes. It is not a snapshot. `timeout` holds for each page."""
        return self._pages(Request.scan_database(self._database, match), unchanged, options)


class Database(Blocking, BaseDatabase):
    """Redis data types, from `Client.database` or `Client.types`. An error of a command raises `CommandError`."""

    def pipeline(self, **options: Unpack[Options]) -> DatabasePipeline:
        """Starts a pipeline, whose commands are sent together. Each succeeds or fails by itself."""
        return DatabasePipeline(self.with_options(**options), self._database)

    def transaction(self, **options: Unpack[Options]) -> DatabasePipeline:
        """Starts a transaction, whose commands run as one step, as between MULTI and EXEC."""
        return DatabasePipeline(self.with_options(**options), self._database, is_atomic=True)


class AsyncDatabase(Awaiting, BaseDatabase):
    """A `Database` for asyncio."""

    def pipeline(self, **options: Unpack[Options]) -> AsyncDatabasePipeline:
        """Starts a pipeline, whose commands are sent together. Each succeeds or fails by itself."""
        return AsyncDatabasePipeline(self.with_options(**options), self._database)

    def transaction(self, **options: Unpack[Options]) -> AsyncDatabasePipeline:
        """Starts a transaction, whose commands run as one step, as between MULTI and EXEC."""
        return AsyncDatabasePipeline(self.with_options(**options), self._database, is_atomic=True)
