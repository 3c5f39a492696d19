"""Pipelines and transactions: commands that are queued, and then sent together."""

from typing import Any, Self

from ._keys import KeyCommands
from ._native import Request
from ._redis import RedisCommands, checked_database
from ._running import Handle, Queuing


class Batch(Queuing):
    def __init__(self, handle: Handle, database: int | None = None, is_atomic: bool = False) -> None:
        self._handle, self._database, self._is_atomic, self._queue = handle, database, is_atomic, []

    def _execute(self, raise_on_error: bool) -> Any:
        queued = self._queue.copy()
        self._queue.clear()

        def finish(replies: list[object]) -> list[Any]:
            results = [pending._finish(reply) for (_, pending), reply in zip(queued, replies, strict=True)]
            return [pending.result() for _, pending in queued] if raise_on_error else results

        requests = [request for request, _ in queued]
        whole = Request.transaction(self._database, requests) if self._is_atomic and requests else Request.pipeline(requests)
        return self._handle._run(whole, finish, {})


class BlockingBatch(Batch):
    def execute(self, *, raise_on_error: bool = True) -> list[Any]:
        """Sends the queued commands, and returns their results in order. The end of a `with` block does so too, unless it raises.

        A command that fails does not stop or undo the others. The first error is raised after all commands have ended. With
        `raise_on_error=False`, errors stand in the list instead.
        """
        return list(self._execute(raise_on_error))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: object, error: object, traceback: object) -> None:
        if error_type is None and self._queue:
            self.execute()
        self._queue.clear()


class AsyncBatch(Batch):
    async def execute(self, *, raise_on_error: bool = True) -> list[Any]:
        """Sends the queued commands, as `Pipeline.execute` does. The end of an `async with` block does so too, unless it raises."""
        return list(await self._execute(raise_on_error))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, error_type: object, error: object, traceback: object) -> None:
        if error_type is None and self._queue:
            await self.execute()
        self._queue.clear()


class QueuedDatabase(Queuing, RedisCommands):
    """Queues Redis commands in a client's pipeline."""

    def __init__(self, pipeline: Queuing, database: int | None) -> None:
        self._queue, self._database = pipeline._queue, database


class QueuedKeys(Queuing, KeyCommands):
    def database(self, number: int = 0) -> QueuedDatabase:
        """Returns the commands of a database, which are queued in this pipeline."""
        return QueuedDatabase(self, checked_database(number))

    def types(self) -> QueuedDatabase:
        """Returns the Redis commands of the namespace, which are queued in this pipeline."""
        return QueuedDatabase(self, None)


class Pipeline(BlockingBatch, QueuedKeys):
    """Queued commands of a `Client`, for one thread. Each returns a `Pending`. Those of one key take effect in their order."""


class AsyncPipeline(AsyncBatch, QueuedKeys):
    """A `Pipeline` for asyncio. Only `execute` is awaited."""


class DatabasePipeline(BlockingBatch, RedisCommands):
    """A pipeline or transaction of a `Database`, for one thread. Each command returns a `Pending`. Those of one key run in order."""


class AsyncDatabasePipeline(AsyncBatch, RedisCommands):
    """A `DatabasePipeline` for asyncio. Only `execute` is awaited."""
