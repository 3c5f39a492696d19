"""memccapable, pymemcache, and Django's cache and sessions, on the memcached port of a node."""

import importlib
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from tests.harness.nodes import Node
from tests.harness.processes import install, options, output, run_test


def library(name: str) -> Any:
    """The type checker does not have these libraries."""
    return importlib.import_module(name)


def connect(port: int) -> Any:
    return library("pymemcache").Client(("127.0.0.1", port), serde=library("pymemcache.serde").pickle_serde, default_noreply=False)


def counts_with_cas(port: int) -> None:
    """Four clients add to one list. No addition is lost."""

    def add(worker: int) -> None:
        client = connect(port)
        for at in range(25):
            while True:
                items, token = client.gets("list")
                if client.cas("list", [*items, (worker, at)], token):
                    break

    client = connect(port)
    client.set("list", [])
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(add, range(4)))
    assert len(set(client.get("list"))) == 100
    assert client.stats()[b"curr_items"] >= 1
    try:
        client.set("list", b"x" * (16 << 20))
    except library("pymemcache").MemcacheServerError:
        assert client.get("list") is None
    else:
        raise AssertionError("a value above the limit was stored")


def with_django(port: int) -> None:
    backend = {"BACKEND": "django.core.cache.backends.memcached.PyMemcacheCache", "LOCATION": f"127.0.0.1:{port}"}
    library("django.conf").settings.configure(CACHES={"default": backend}, SECRET_KEY="test")
    library("django").setup()
    cache, store = library("django.core.cache").cache, library("django.contrib.sessions.backends.cache").SessionStore
    many = {f"page:{at}": {"title": "é" * (at % 50)} for at in range(2000)}
    assert cache.set_many(many) == [] and cache.get_many([*many, "none"]) == many
    assert cache.add("count", 41) and not cache.add("count", 0)
    assert (cache.incr("count"), cache.decr("count", 40), cache.get("count")) == (42, 2, 2)
    assert cache.touch("count", 60 * 24 * 3600) and cache.get("count") == 2
    cache.set("count", 1, timeout=0)
    assert cache.get_or_set("count", lambda: "new") == "new" and cache.delete("count") and not cache.delete("count")
    session = store()
    session["user"] = "Ada"
    session.create()
    assert store(session.session_key)["user"] == "Ada"
    cache.clear()
    assert cache.get_many(many) == {}


def main(_: object) -> None:
    tools = install("memcached-clients", "pymemcache>=4,<5 django>=6.1,<7 pytest>=9,<10")
    node = Node("--memory", "64MiB", "--memcached-port", 0, "--redis-durability", "interval").ready()
    print(output("memccapable", "-h", node.host, "-p", node.memcached_port, "-t", 60))
    counts_with_cas(node.memcached_port)
    with_django(node.memcached_port)
    # pymemcache comes with its integration tests. Three are left out: test_tls needs certificates that the package lacks,
    # test_misc needs `stats cachedump` and `cache_memlimit`, and one wants a value of 5 MiB to be refused.
    tests = f"{library('pymemcache').__path__[0]}/test/test_integration.py"
    flags = ["--server", node.host, "--port", node.memcached_port, "--quiet", "--disable-warnings", "-p", "no:cacheprovider"]
    print(output(tools / "bin/python", "-m", "pytest", tests, *flags, "-k", "not (test_tls or test_misc or test_get_set_large and True)"))
    node.stop()
    print("memccapable, pymemcache and Django work")


if __name__ == "__main__":
    run_test(main, options(__doc__))
