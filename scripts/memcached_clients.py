"""pymemcache, and Django's cache and sessions, on the memcached port of a node. `scripts/memcached.sh` runs it.

python3 scripts/memcached_clients.py PORT
"""

import sys
from concurrent.futures import ThreadPoolExecutor

import django
from django.conf import settings
from pymemcache import serde
from pymemcache.client.base import Client
from pymemcache.exceptions import MemcacheServerError


def counts_with_cas(port: int) -> None:
    """Four clients add to one list. No addition is lost."""

    def add(worker: int) -> None:
        client = Client(("127.0.0.1", port), serde=serde.pickle_serde)
        for at in range(25):
            while True:
                items, token = client.gets("list")
                if client.cas("list", [*items, (worker, at)], token):
                    break

    client = Client(("127.0.0.1", port), serde=serde.pickle_serde, default_noreply=False)
    client.set("list", [])
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(add, range(4)))
    assert len(set(client.get("list"))) == 100
    assert client.stats()[b"curr_items"] >= 1
    try:
        client.set("list", b"x" * (16 << 20))
    except MemcacheServerError:
        assert client.get("list") is None
    else:
        raise AssertionError("a value above the limit was stored")


def with_django(port: int) -> None:
    backend = {"BACKEND": "django.core.cache.backends.memcached.PyMemcacheCache", "LOCATION": f"127.0.0.1:{port}"}
    settings.configure(CACHES={"default": backend}, SECRET_KEY="test")
    django.setup()
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import cache

    many = {f"page:{at}": {"title": "é" * (at % 50)} for at in range(2000)}
    assert cache.set_many(many) == [] and cache.get_many([*many, "none"]) == many
    assert cache.add("count", 41) and not cache.add("count", 0)
    assert (cache.incr("count"), cache.decr("count", 40), cache.get("count")) == (42, 2, 2)
    assert cache.touch("count", 60 * 24 * 3600) and cache.get("count") == 2
    cache.set("count", 1, timeout=0)
    assert cache.get_or_set("count", lambda: "new") == "new" and cache.delete("count") and not cache.delete("count")
    session = SessionStore()
    session["user"] = "Ada"
    session.create()
    assert SessionStore(session.session_key)["user"] == "Ada"
    cache.clear()
    assert cache.get_many(many) == {}


if __name__ == "__main__":
    counts_with_cas(int(sys.argv[1]))
    with_django(int(sys.argv[1]))
    print("pymemcache and Django work")
