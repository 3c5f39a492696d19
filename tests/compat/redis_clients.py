"""What programs do with redis-py, in both versions of the protocol, and with ioredis."""

import argparse
import importlib
import threading
from pathlib import Path
from typing import Any

from tests.harness.nodes import Node
from tests.harness.processes import install, options, output, run_test

LIBRARIES = ("redis-clients", "redis>=8,<9", "ioredis@6")


def check(redis: Any, host: str, port: int, protocol: int) -> None:
    client = redis.Redis(host=host, port=port, protocol=protocol, decode_responses=True)
    client.flushall()
    assert client.set("name", "Ada", ex=100) and client.get("name") == "Ada" and client.ttl("name") == 100
    client.hset("user", mapping={"name": "Ada", "logins": 3})
    assert client.hgetall("user") == {"name": "Ada", "logins": "3"}
    with client.pipeline() as pipeline:
        assert pipeline.incr("count").incr("count").lpush("list", "a", "b").execute() == [1, 2, 2]
    client.zadd("scores", {"a": 1.5, "b": 2})
    assert [list(pair) for pair in client.zrange("scores", 0, -1, withscores=True)] == [["a", 1.5], ["b", 2.0]]
    # The lock is given back by a script.
    with client.lock("lock", timeout=5):
        assert client.exists("lock")
    assert not client.exists("lock")

    def add_one(pipeline: Any) -> None:
        count = int(pipeline.get("count"))
        pipeline.multi()
        pipeline.set("count", count + 1)

    client.transaction(add_one, "count")
    assert client.get("count") == "3"
    taken: list[Any] = []
    worker = threading.Thread(target=lambda: taken.append(client.blpop(["jobs"], 10)))
    worker.start()
    client.rpush("jobs", "one")
    worker.join()
    assert list(taken[0]) == ["jobs", "one"]
    assert client.blpop(["jobs"], 0.05) is None
    assert sorted(client.scan_iter("*")) == ["count", "list", "name", "scores", "user"] and client.dbsize() == 5
    assert client.info()["redis_version"] >= "7.2" and client.info("memory")["maxmemory_policy"] == "noeviction"
    members = [str(number) for number in range(20_000)]
    for start in range(0, len(members), 1000):
        client.rpush("long", *members[start : start + 1000])
        client.sadd("many", *members[start : start + 1000])
    assert client.lrange("long", 9_999, 10_001) == members[9_999:10_002] and client.scard("many") == len(members)
    assert set(client.sscan_iter("many")) == set(members)
    assert client.delete("long", "many") == 2
    large = "x" * 5_000_000
    client.set("large", large)
    assert client.get("large") == large


def main(given: argparse.Namespace) -> None:
    install(*LIBRARIES)
    node = None if given.ringkv else Node("--memory", "64MiB").ready()
    address = f"{node.host}:{node.redis_port}" if node else given.ringkv
    # It lies in a folder of its own, which checks of types do not see.
    redis: Any = importlib.import_module("redis")
    host, _, port = address.rpartition(":")
    for protocol in (2, 3):
        check(redis, host, int(port), protocol)
    print(f"redis-py {redis.__version__}: all answers are right")
    print(output("node", Path(__file__).with_suffix(".js"), address), end="")
    if node:
        node.stop()


if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("--ringkv", metavar="HOST:PORT", help="use this node; ALL ITS KEYS ARE DELETED")
    run_test(main, parser)
