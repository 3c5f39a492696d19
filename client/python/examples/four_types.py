"""A string, a list, a set and a hash, each with a time to live, at four pairs of write and read levels.

Run it beside `ringkv local --nodes 3`. An argument names the native port of node 1. For W=1, R=1 the program cuts nodes 2 and 3 off
with `ringkv local`, which must be on the PATH.
"""

import subprocess
import sys

import ringkv

PORT = sys.argv[1] if len(sys.argv) > 1 else "7400"
TTL = 600


def store_and_read(client: ringkv.Client, write: int, read: int) -> None:
    types = client.with_options(level=(read, write)).types()
    name, visits, tags, profile = keys = [f"{key}:{write}/{read}" for key in ("name", "visits", "tags", "profile")]
    types.set(name, "Ada", ttl=TTL)
    types.rpush(visits, "home", "cart", ttl=TTL)
    types.sadd(tags, "admin", ttl=TTL)
    types.hset(profile, {"city": "London"}, ttl=TTL)

    assert types.get(name) == b"Ada"
    assert types.lrange(visits, -2, -1) == [b"home", b"cart"]
    assert types.smembers(tags) == {b"admin"}
    assert types.hgetall(profile) == {b"city": b"London"}
    assert all(types.ttl(key) not in (None, ringkv.NEVER) for key in keys)
    print(f"W={write} R={read}: four types, each with a time to live", flush=True)


def drill(flag: str) -> None:
    for node in "23":
        subprocess.run(["ringkv", "local", "--port", PORT, flag, node], check=True)


users = ringkv.Client(f"127.0.0.1:{PORT}", namespace="users")
users.create_namespace("users", policy="crdt", exist_ok=True)
for levels in (2, 2), (1, 3), (3, 1):
    store_and_read(users, *levels)

try:
    drill("--cut")
    # This client talks only to node 1, so two of three replicas are out of its reach.
    store_and_read(ringkv.Client(f"127.0.0.1:{PORT}", namespace="users", follow_ring=False), 1, 1)
finally:
    drill("--heal")
