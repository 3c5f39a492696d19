"""The exceptions of the clients. The extension module raises them, and sets their attributes."""


class Error(Exception):
    """The base of all errors of ringkv. The client has already made the retries that are safe."""


class UnknownOutcomeError(Error):
    """A write was sent, and may take effect now or later.

    If `version` is set, `put` or `delete` with `version=error.version` repeats the same write, which takes effect once.
    """

    version: int | None = None


class ConditionError(Error):
    """The condition of a write was not met. `version` is the key's version, or None if the key is absent."""

    version: int | None = None


class UnavailableError(Error):
    """The level needs `need` replicas, and only `alive` are up. Both are 0 if a database has refused. Nothing was written."""

    need: int = 0
    alive: int = 0


class TimedOutError(Error, TimeoutError):
    """The deadline has passed. Nothing was written."""


class DisconnectedError(Error, ConnectionError):
    """No node could be reached. Nothing was written."""


class OverloadedError(Error):
    """The node or this client has too many requests. Nothing was written."""


class ProtocolError(Error):
    """The reply is not understood. The address may not be a native port."""


class ClosedError(Error):
    """The client was used after `close`."""


class ServerError(Error):
    """The node refused the request. `code` is the error's name in the protocol, such as "DiskFull"."""

    code: str = "Failed"


class UnauthorizedError(ServerError):
    """The password is wrong, TLS is required, or the user lacks a right."""


class NoSuchNamespaceError(ServerError):
    """The namespace does not exist."""


class TooLargeError(ServerError):
    """A key, a value or a request is over its limit."""


class DiskFullError(ServerError):
    """A disk is full. Reads and deletes go on."""


class CommandError(ServerError):
    """A Redis command failed. `code` is the first word of its message, such as "WRONGTYPE"."""


# Databases refuse in the words of Redis. Such an error has the class of its cause, and is a `CommandError` too.


class CommandUnavailableError(UnavailableError, CommandError):
    pass


class CommandOverloadedError(OverloadedError, CommandError):
    pass


class CommandUnauthorizedError(UnauthorizedError, CommandError):
    pass


class CommandTooLargeError(TooLargeError, CommandError):
    pass


class CommandDiskFullError(DiskFullError, CommandError):
    pass
