"""The blocking client and the asyncio client."""

import os
import warnings
from collections.abc import Iterable
from typing import Self, Unpack

from ._database import AsyncDatabase, Database
from ._errors import Error
from ._keys import KeyCommands
from ._native import Request, Session
from ._pipeline import AsyncPipeline, Pipeline
from ._redis import checked_database
from ._running import Awaiting, Blocking, Handle, Result, Results, command, nothing, scanning, unchanged
from ._types import NEVER, Durability, Encodable, Entry, Items, Level, NamespaceInfo, Options, Page, Seconds, pairs, several


class BaseClient(Handle, KeyCommands):
    def __init__(
        self,
        addresses: str | Iterable[str] = "127.0.0.1:7400",
        *,
        namespace: str = "default",
        level: Level | None = None,
        timeout: Seconds | None = None,
        rack: str | None = None,
        user: str | None = None,
        password: str | bytes | None = None,
        tls: bool = False,
        tls_ca: str | os.PathLike[str] | None = None,
        tls_cert: str | os.PathLike[str] | None = None,
        tls_key: str | os.PathLike[str] | None = None,
        cluster: str | None = None,
        connect_timeout: Seconds = 2,
        attempt_timeout: Seconds = 5,
        failover_after: Seconds = 0.03,
        retries: int = 2,
        hedging: bool = True,
        stamps: bool = True,
        announce: bool = False,
        follow_ring: bool = True,
        name: str = "ringkv-python",
    ) -> None:
        """Makes a client. It connects at its first operation.

        Args:
            addresses: "host:port" of some nodes, as a list or separated by commas. The client learns the others.
            namespace: The namespace of `get`, `put` and the other operations on keys.
            level: The default consistency level, also of `database()` and `types()`. None takes the namespace's.
            timeout: The default deadline of an operation, with its retries. None allows `attempt_timeout` for each attempt.
            rack: The client's rack. Reads at level "one" prefer its nodes.
            user: The name of a user.
            password: The user's password, or without a user the nodes' secret.
            tls: Uses TLS, and trusts the system's certificate authorities.
            tls_ca: Uses TLS, and trusts the certificate authorities in this PEM file.
            tls_cert: Uses TLS, and shows the certificate in this PEM file if the other side asks for one.
            tls_key: The file of that certificate's key. None takes `tls_cert`.
            cluster: The id of the only cluster to connect to, as `ringkv info` shows it. None keeps to the cluster that answers first.
                "any" goes on with whichever answers, which suits a cache that may start again without its folder.
            connect_timeout: The limit for opening a connection.
            attempt_timeout: The limit for one attempt of an operation that has no `timeout`.
            failover_after: How long a node may leave a ping unanswered before its requests go elsewhere. A slow network raises it.
            retries: How often an operation is repeated where that is safe.
            hedging: Sends a late read to a second replica.
            stamps: Fetches the version of a put first, so that any node of a cluster can repeat it. Turning it off saves a round trip.
            announce: Has the node report the version of a put without a stamp, so that it can be retried after a lost connection.
            follow_ring: Connects to the addresses that the nodes announce. Turn it off if only `addresses` are reachable.
            name: The name under which nodes show the connections.
        """
        self._addresses = [address.strip() for address in (addresses.split(",") if isinstance(addresses, str) else addresses)]
        if not self._addresses or not all(":" in address for address in self._addresses):
            raise ValueError(f"expected one or more addresses such as '127.0.0.1:7400', not {self._addresses}")
        if tls_key and not tls_cert:
            raise ValueError("tls_key needs tls_cert")
        settings = {
            "addresses": self._addresses,
            "user": user,
            "password": password or b"",
            "tls": tls,
            "tls_ca": tls_ca and os.path.abspath(tls_ca),
            "certificate": (os.path.abspath(tls_cert), os.path.abspath(tls_key or tls_cert)) if tls_cert else None,
            "cluster": cluster,
            "rack": rack,
            "name": name,
            "retries": retries,
            "hedging": hedging,
            "stamps": stamps,
            "announce": announce,
            "follow_ring": follow_ring,
        }
        self._session = Session(settings, connect_timeout, attempt_timeout, failover_after, self._has_thread)
        self._namespace = None if namespace == "default" else namespace
        self._defaults = {"level": level, "timeout": timeout}

    def __repr__(self) -> str:
        return f"{type(self).__name__}({','.join(self._addresses)!r}, namespace={self._namespace or 'default'!r})"

    def namespace(self, name: str) -> Self:
        """Returns a client of another namespace. It shares the connections, so closing one client closes both."""
        other = self.with_options()
        other._namespace = None if name == "default" else name
        return other

    def _manage(self, request: Request, options: Options) -> Result[None]:
        # The client's own namespace need not exist.
        return self.namespace("default")._run(request, nothing, options)

    def _outside(self, number: int) -> int:
        if self._namespace is not None:
            advice = "types() stays in it, and namespace('default').database() does not warn"
            warnings.warn(f"database({number}) leaves the namespace {self._namespace!r}; {advice}", stacklevel=3)
        return checked_database(number)

    def set_password(self, password: str | bytes) -> None:
        """Sets the password of new connections. Open ones stay logged in."""
        self._session.set_password(password)

    def counters(self) -> dict[str, int]:
        """Returns the client's counts in this process, such as "requests", "retries", "hedges" and "hops"."""
        return dict(self._session.counters())

    @command
    def ping(self, **options: Unpack[Options]) -> Result[bool]:
        """Returns True if a node answers, and raises otherwise."""
        return self._run(Request.ping(), lambda _: True, options)

    @command
    def info(self, **options: Unpack[Options]) -> Result[dict[str, str]]:
        """Returns facts about one node, as `ringkv info` prints them."""
        return self._run(Request.info(), lambda text: dict(line.split(":", 1) for line in text.splitlines() if ":" in line), options)

    @command
    def multi_get(self, keys: Iterable[Encodable], **options: Unpack[Options]) -> Result[list[bytes | None]]:
        """Returns the values of any number of keys, in their order. It is not a snapshot."""
        return self._run(Request.multi_get(several(keys)), unchanged, options)

    @command
    def multi_put(self, items: Items, *, ttl: Seconds | None = None, **options: Unpack[Options]) -> Result[list[int]]:
        """Stores a mapping or pairs, and returns their versions. It is not atomic: after any error, some may have been stored."""
        return self._run(Request.multi_put(pairs(items), ttl), unchanged, options)

    @command
    def multi_get_each(self, keys: Iterable[Encodable], **options: Unpack[Options]) -> Result[list[bytes | Error | None]]:
        """Returns the value or the error of each key. Each is a request of its own."""
        return self._run(Request.pipeline([Request.get(key) for key in several(keys)]), unchanged, options)

    @command
    def multi_put_each(self, items: Items, *, ttl: Seconds | None = None, **options: Unpack[Options]) -> Result[list[int | Error]]:
        """Stores as `multi_put` does, and returns the version or the error of each item. Each is a request of its own."""
        puts = [Request.put(key, value, ttl, (False, False, None), None) for key, value in pairs(items)]
        return self._run(Request.pipeline(puts), unchanged, options)

    @command
    def scan_page(
        self, cursor: str | None = None, *, prefix: Encodable = b"", page_size: int = 1024, **options: Unpack[Options]
    ) -> Result[Page]:
        """Returns at most `page_size` keys. Any client of the namespace can go on with the page's cursor, at any later time."""
        return self._run(Request.scan_page(cursor, page_size, prefix), Page._make, options)

    @scanning
    def scan(self, *, prefix: Encodable = b"", page_size: int = 1024, **options: Unpack[Options]) -> Results[bytes]:
        """Iterates over the namespace's keys on all nodes. A key that exists throughout comes once. `timeout` holds for each page."""
        return self._pages(Request.scan_namespace(False, page_size, prefix), lambda item: item[0], options)

    @scanning
    def scan_entries(self, *, prefix: Encodable = b"", page_size: int = 1024, **options: Unpack[Options]) -> Results[tuple[bytes, Entry]]:
        """Iterates as `scan` does, over pairs of a key and its `Entry`."""
        return self._pages(Request.scan_namespace(True, page_size, prefix), lambda item: (item[0], Entry(*item[1])), options)

    @command
    def namespaces(self, **options: Unpack[Options]) -> Result[dict[str, NamespaceInfo]]:
        """Returns all namespaces by name."""
        return self.namespace("default")._run(Request.namespaces(), lambda rows: {row[0]: NamespaceInfo(*row) for row in rows}, options)

    @command
    def create_namespace(
        self,
        name: str,
        *,
        policy: str = "newest",
        default_ttl: Seconds = NEVER,
        default_level: Level | None = None,
        durability: Durability = "sync",
        compress: bool = False,
        replicas: int | None = None,
        exist_ok: bool = False,
        **options: Unpack[Options],
    ) -> Result[None]:
        """Creates a namespace.

        Args:
            policy: What becomes of concurrent writes: "newest", "siblings", "crdt" or "merge:NAME". With "strict" each key has a
                leader, so conditions and transactions work in a cluster.
            default_ttl: The time to live of new keys that name none.
            default_level: The level of operations that name none.
            durability: "sync" acknowledges a write when it is on disk, and "interval" up to 100 ms earlier.
            compress: Compresses data on disk with LZ4.
            replicas: 1, 3 or 5.
            exist_ok: Takes a namespace that exists with this policy, and leaves its settings as they are.
        """
        special = None if policy == "newest" else policy
        request = Request.create_namespace(name, special, default_ttl, default_level, durability, compress, replicas)
        return self._manage(request.if_missing() if exist_ok else request, options)

    @command
    def alter_namespace(
        self,
        name: str,
        *,
        default_ttl: Seconds | None = None,
        default_level: Level | None = None,
        durability: Durability | None = None,
        compress: bool | None = None,
        **options: Unpack[Options],
    ) -> Result[None]:
        """Changes the settings that are not None. `create_namespace` describes them."""
        return self._manage(Request.alter_namespace(name, default_ttl, default_level, durability, compress), options)

    @command
    def remove_namespace(self, name: str, **options: Unpack[Options]) -> Result[None]:
        """Removes a namespace with all its keys."""
        return self._manage(Request.remove_namespace(name), options)

    @command
    def set_merge_function(self, name: str, lua: str | None, **options: Unpack[Options]) -> Result[None]:
        """Stores the Lua function of the policy "merge:NAME". None removes it."""
        return self._manage(Request.set_merge_function(name, lua), options)


class Client(Blocking, BaseClient):
    """A blocking client of a node or a cluster. Every operation takes `level` and `timeout`.

    Threads can share it, and it releases the GIL while it waits. A forked child opens its own connections. Ctrl-C ends a wait, but a
    write may still take effect.
    """

    def database(self, number: int = 0) -> Database:
        """Returns one of the databases 0 to 15, which the Redis port shows too."""
        return Database(self, self._outside(number))

    def types(self) -> Database:
        """Returns the Redis data types of the namespace: all in a strict one, and counters, lists, sets and hashes under "crdt"."""
        return Database(self, None)

    def pipeline(self, **options: Unpack[Options]) -> Pipeline:
        """Starts a pipeline, whose commands are sent together. Each succeeds or fails by itself."""
        return Pipeline(self.with_options(**options))

    def close(self) -> None:
        """Refuses new operations. The connections close when the running ones have ended."""
        self._session.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: object, error: object, traceback: object) -> None:
        self.close()


class AsyncClient(Awaiting, BaseClient):
    """A `Client` for asyncio. Its operations return coroutines, and its scans async iterators.

    Tasks and event loops can share it. One background thread serves its connections. A cancelled write may still take effect.
    """

    def database(self, number: int = 0) -> AsyncDatabase:
        """Returns one of the databases 0 to 15, which the Redis port shows too."""
        return AsyncDatabase(self, self._outside(number))

    def types(self) -> AsyncDatabase:
        """Returns the Redis data types of the namespace: all in a strict one, and counters, lists, sets and hashes under "crdt"."""
        return AsyncDatabase(self, None)

    def pipeline(self, **options: Unpack[Options]) -> AsyncPipeline:
        """Starts a pipeline, whose commands are sent together. Each succeeds or fails by itself."""
        return AsyncPipeline(self.with_options(**options))

    async def close(self) -> None:
        """Refuses new operations. The connections close when the running ones have ended."""
        self._session.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, error_type: object, error: object, traceback: object) -> None:
        await self.close()
