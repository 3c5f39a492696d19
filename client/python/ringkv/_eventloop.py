"""Hands replies to the futures of an asyncio event loop."""

import asyncio
from typing import Any
from weakref import WeakValueDictionary

from ._native import Inbox, Task


class Mailbox:
    """Serves all clients on one event loop. The loop's reader keeps it alive until the loop is closed."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop, self.inbox = loop, Inbox()
        self.waiting: dict[int, asyncio.Future[Any]] = {}
        loop.add_reader(self.inbox.fileno(), self.deliver)

    def expect(self, task: Task) -> asyncio.Future[Any]:
        future = self.waiting[task.id] = self.loop.create_future()
        return future

    def deliver(self) -> None:
        # A cancelled task also reports here.
        for task_id, reply in self.inbox.take():
            if (future := self.waiting.pop(task_id, None)) is not None and not future.done():
                future.set_result(reply)


_by_loop_id: WeakValueDictionary[int, Mailbox] = WeakValueDictionary()


def current_mailbox() -> Mailbox:
    loop = asyncio.get_running_loop()
    return _by_loop_id.get(id(loop)) or _by_loop_id.setdefault(id(loop), Mailbox(loop))
