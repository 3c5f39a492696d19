"""The three ways to run a command: block, await or queue.

Each command is written once, as a method that passes a request and a conversion to `_run`. A public class combines such methods with
one of `Blocking`, `Awaiting` and `Queuing`. The decorator `command` tells type checkers what the method returns there.
"""

import copy
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, Concatenate, Protocol, Self, Unpack, cast, overload

from ._errors import Error
from ._eventloop import current_mailbox
from ._native import Request, Session
from ._types import Options


def unchanged(reply: Any) -> Any:
    return reply


def nothing(_: object) -> None:
    return None


class Pending[T]:
    """The result of a queued command."""

    __slots__ = ("_convert", "_outcome")

    def __init__(self, convert: Callable[[Any], T]) -> None:
        self._convert = convert
        self._outcome: tuple[T | BaseException] | None = None

    def _finish(self, reply: object) -> T | BaseException:
        try:
            self._outcome = (reply if isinstance(reply, BaseException) else self._convert(reply),)
        except Error as error:
            self._outcome = (error,)
        return self._outcome[0]

    def result(self) -> T:
        """Returns the command's result, or raises its error. The pipeline must have been executed."""
        if self._outcome is None:
            raise RuntimeError("the pipeline has not been executed, or it failed as a whole")
        if isinstance(outcome := self._outcome[0], BaseException):
            raise outcome
        return outcome


class Result[T]:
    """Stands for a value, a coroutine or a `Pending`, depending on the class."""


class Results[T]:
    """Stands for an iterator or an async iterator, depending on the class."""


class Runner:
    def _run[T](self, request: Request, convert: Callable[[Any], T], options: Options) -> Result[T]:
        raise NotImplementedError


class Handle(Runner):
    """A session, with the namespace and the default options of its commands."""

    _session: Session
    _namespace: str | None
    _defaults: Options
    _has_thread = False

    def _merged(self, options: Options) -> Options:
        if unknown := options.keys() - self._defaults.keys():
            raise TypeError(f"unexpected keyword argument {min(unknown)!r}; the options are 'level' and 'timeout'")
        return cast(Options, {name: default if (given := options.get(name)) is None else given for name, default in self._defaults.items()})

    def _pages[T](self, request: Request, convert: Callable[[Any], T], options: Options) -> Results[T]:
        raise NotImplementedError

    def with_options(self, **options: Unpack[Options]) -> Self:
        """Returns a handle on the same connections, with another default `level` or `timeout`."""
        other = copy.copy(self)
        other._defaults = self._merged(options)
        return other


class Blocking(Handle):
    def _run(self, request: Request, convert: Callable[[Any], object], options: Options) -> Any:
        options = self._merged(options) if options else self._defaults
        return convert(self._session.run(request, self._namespace, options["level"], options["timeout"]))

    def _pages(self, request: Request, convert: Callable[[Any], object], options: Options) -> Any:
        while (page := self._run(request, unchanged, options)) is not None:
            yield from map(convert, page)


class Awaiting(Handle):
    _has_thread = True

    async def _run(self, request: Request, convert: Callable[[Any], object], options: Options) -> Any:  # type: ignore[override]
        options = self._merged(options) if options else self._defaults
        mailbox = current_mailbox()
        task = self._session.start(mailbox.inbox, request, self._namespace, options["level"], options["timeout"])
        try:
            reply = await mailbox.expect(task)
        except BaseException:
            task.cancel()
            raise
        if isinstance(reply, BaseException):
            raise reply
        return convert(reply)

    async def _pages(self, request: Request, convert: Callable[[Any], object], options: Options) -> Any:
        while (page := await self._run(request, unchanged, options)) is not None:
            for item in page:
                yield convert(item)


class Queuing(Runner):
    _queue: list[tuple[Request, Pending[Any]]]

    def _run(self, request: Request, convert: Callable[[Any], object], options: Options) -> Any:
        if options:
            raise TypeError(f"unexpected keyword argument {min(options)!r}; pass 'level' and 'timeout' to pipeline() or transaction()")
        self._queue.append((request, pending := Pending(convert)))
        return pending


class Command[**P, T](Protocol):
    @overload
    def __get__(self, instance: Blocking, owner: object, /) -> Callable[P, T]: ...
    @overload
    def __get__(self, instance: Awaiting, owner: object, /) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def __get__(self, instance: Queuing, owner: object, /) -> Callable[P, Pending[T]]: ...
    @overload
    def __get__(self, instance: None, owner: object, /) -> Callable[..., Any]: ...


class Scan[**P, T](Protocol):
    @overload
    def __get__(self, instance: Blocking, owner: object, /) -> Callable[P, Iterator[T]]: ...
    @overload
    def __get__(self, instance: Awaiting, owner: object, /) -> Callable[P, AsyncIterator[T]]: ...
    @overload
    def __get__(self, instance: None, owner: object, /) -> Callable[..., Any]: ...


def command[**P, T](method: Callable[Concatenate[Any, P], Result[T]]) -> Command[P, T]:
    return cast("Command[P, T]", method)


def scanning[**P, T](method: Callable[Concatenate[Any, P], Results[T]]) -> Scan[P, T]:
    return cast("Scan[P, T]", method)
