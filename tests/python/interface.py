"""Every method of the Python package, with its results and errors. mypy checks the `assert_type` lines."""

import asyncio
import inspect
import pickle
import re
import sys
import unittest
from datetime import timedelta
from http import HTTPStatus
from typing import Any, assert_type

import ringkv

from tests.harness.processes import PATIENCE_S, ROOT, built, free_ports, new_path, output

from .servers import AtCluster, address, new_node


class Keys(AtCluster):
    def test_values_of_all_types(self) -> None:
        values: list[tuple[ringkv.Encodable, bytes]] = [(b"", b""), ("é", b"\xc3\xa9"), (-(10**30), b"%d" % -(10**30)), (1.5, b"1.5")]
        values += [(HTTPStatus.OK, b"200"), (bytearray(b"\0"), b"\0"), (memoryview(b"abc")[::2], b"ac"), (bytes(1 << 20), bytes(1 << 20))]
        for value, stored in values:
            version = self.client.put("key", value)
            assert assert_type(self.client.get(b"key"), bytes | None) == stored
            assert self.client.get_entry("key") == ringkv.Entry(stored, version, ringkv.NEVER)
        assert self.client.delete("key") > version
        assert self.client.put("key", "repeated", version=version) == version
        assert (self.client.get("key"), self.client.get_entry("key")) == (None, None)
        assert self.client.counters()["requests"] >= 3 * len(values)

    def test_time_to_live(self) -> None:
        client = self.client
        client.put("lease", 1, ttl=timedelta(hours=1))
        assert 3000 < (client.ttl("lease") or 0) <= 3601
        assert client.persist("lease") and client.ttl("lease") == ringkv.NEVER
        assert client.expire("lease", 1000.5) and 500 < (client.ttl("lease") or 0) <= 1001
        assert (client.ttl("absent"), client.expire("absent", 1), client.persist("absent")) == (None, False, False)

    def test_levels(self) -> None:
        self.client.put("level", 1, level="all")
        assert self.client.get("level", level="one") == self.client.with_options(level=(2, "all")).get("level") == b"1"
        with self.assertRaises((ringkv.UnavailableError, ringkv.ServerError)):
            self.client.get("level", level=5, timeout=5)

    def test_many_keys_and_scans(self) -> None:
        client, items = self.new_namespace(), {b"key%d" % number: b"%d" % number for number in range(200)}
        assert len(client.multi_put(items, ttl=3600)) == len(items)
        assert client.multi_get([*items, "absent"]) == [*items.values(), None]
        assert (client.multi_get([]), client.multi_put([])) == ([], [])
        assert sorted(client.scan(page_size=5)) == sorted(items)
        assert {key: entry.value for key, entry in client.scan_entries()} == items

    def test_conditions(self) -> None:
        client = self.new_namespace("strict")
        version = client.put("lock", "ada", if_absent=True)
        with self.assertRaises(ringkv.ConditionError) as caught:
            client.put("lock", "bob", if_absent=True)
        assert pickle.loads(pickle.dumps(caught.exception)).version == version
        client.delete("lock", if_version=client.put("lock", "eve", if_version=version))
        self.assertRaises(ringkv.ConditionError, client.put, "lock", "bob", if_present=True)
        with client.types().transaction() as transaction:
            transaction.incr("a")
            transaction.incr("b", 2)
        assert client.multi_get(["a", "b"]) == [b"1", b"2"]

    def test_siblings(self) -> None:
        client = self.new_namespace("siblings")
        client.put("cart", "milk")
        client.put("cart", "eggs")
        values, context = client.siblings("cart")
        client.resolve("cart", context, b"+".join(sorted(values)), ttl=3600)
        assert client.siblings("cart").values == [b"eggs+milk"]
        client.delete_read("cart", client.siblings("cart").context)
        assert client.siblings("cart").values == []

    def test_crdts(self) -> None:
        types = self.new_namespace("crdt").types()
        assert (types.incr("likes", 2), types.sadd("tags", "a"), types.hset("user", {"name": "Ada"})) == (2, 1, 1)
        assert (types.get("likes"), types.smembers("tags"), types.hgetall("user")) == (b"2", {b"a"}, {b"name": b"Ada"})
        assert sorted(types.scan()) == [b"likes", b"tags", b"user"]

    def test_a_pipeline_has_a_result_for_each_command(self) -> None:
        with self.client.pipeline(level="all") as pipeline:
            version, count = pipeline.put("piped", 1), pipeline.database(1).incr("piped")
            self.assertRaises(RuntimeError, count.result)
        assert assert_type(count, ringkv.Pending[int]).result() == 1
        pipeline.database(1).lpop("piped")
        pipeline.get_entry("piped")
        error, entry = pipeline.execute(raise_on_error=False)
        assert (error.code, entry.version, pipeline.execute()) == ("WRONGTYPE", version.result(), [])


class Databases(AtCluster):
    def test_strings(self) -> None:
        db = self.client.database(2)
        assert db.set("a", 1, ttl=3600, if_absent=True) and not db.set("a", 2, if_absent=True) and not db.set("b", 2, if_present=True)
        assert 3000 < (db.ttl("a") or 0) <= 3601 and db.persist("a") and db.ttl("a") == ringkv.NEVER and db.expire("a", 3600)
        db.mset({"b": 2, "other": 3})
        assert (db.incr("a", 5), db.decr("a"), db.mget(["a", "b", "c"])) == (6, 5, [b"5", b"2", None])
        assert sorted(db.scan("?")) == [b"a", b"b"]
        assert db.eval("return {redis.call('get', KEYS[1]), ARGV[1], 7}", ["a"], [1.5]) == [b"5", b"1.5", 7]
        assert (db.call("strlen", "a"), db.exists("a", "c"), db.delete("a", "b"), db.ttl("a")) == (1, 1, 2, None)

    def test_collections(self) -> None:
        db = self.client.database(3)
        assert (db.hset("h", [("a", 1), ("b", 2)]), db.hincrby("h", "a"), db.hdel("h", "b"), db.hlen("h")) == (2, 2, 1, 1)
        assert (db.hget("h", "a"), db.hmget("h", ["b"]), db.hexists("h", "a"), db.hgetall("absent")) == (b"2", [None], True, {})
        assert (db.rpush("l", 2, 3, 4, 5), db.lpush("l", 1), db.lpop("l"), db.rpop("l"), db.blpop("l")) == (4, 5, b"1", b"5", (b"l", b"2"))
        db.ltrim("l", 0, 0)
        assert (db.lrange("l"), db.llen("l")) == ([b"3"], 1)
        assert (db.sadd("s", 1, 2), db.srem("s", 1), db.sismember("s", 2), db.smembers("s"), db.scard("s")) == (2, 1, True, {b"2"}, 1)
        assert (db.zadd("z", {"a": 0, "b": 1.5}), db.zrange("z"), db.zrank("z", "b")) == (2, [(b"a", 0), (b"b", 1.5)], 1)
        assert (db.zscore("z", "a"), db.zrem("z", "a"), db.zscore("z", "a"), db.zcard("z")) == (0, 1, None, 1)

    def test_a_pipeline_keeps_the_order_of_a_key(self) -> None:
        pipeline = self.client.database(4).pipeline()
        for _ in range(2000):
            pipeline.incr("ordered")
        assert pipeline.execute() == [*range(1, 2001)]

    def test_errors_in_transactions(self) -> None:
        db = self.client.database(4)
        with self.assertRaisesRegex(ringkv.CommandError, "EXECABORT"), db.transaction() as transaction:
            transaction.incr("count")
            transaction.call("no-such-command")
        with self.assertRaises(KeyError), db.transaction() as transaction:
            transaction.incr("count")
            raise KeyError
        with self.assertRaisesRegex(ringkv.CommandError, "WRONGTYPE"), db.transaction() as transaction:
            transaction.incr("count")
            transaction.lpop("count")
            last = transaction.incr("count")
        assert (last.result(), db.transaction().execute()) == (2, [])


class Asyncio(AtCluster):
    def test_both_clients_have_the_same_documented_methods(self) -> None:
        def methods(name: str) -> dict[str, object]:
            public = {name: method for name, method in inspect.getmembers(getattr(ringkv, name)) if not name.startswith("_")}
            assert all(method.__doc__ for method in public.values())
            return {name: inspect.signature(method).parameters for name, method in public.items()}

        for name in ("Client", "Database", "Pipeline", "DatabasePipeline"):
            assert methods(name) == methods(f"Async{name}")

    def test_commands_scans_and_pipelines(self) -> None:
        async def work() -> None:
            async with ringkv.AsyncClient(self.address, timeout=PATIENCE_S) as client:
                async with client.pipeline() as pipeline:
                    pipeline.put("awaited", 1)
                assert assert_type(await client.get("awaited"), bytes | None) == b"1"
                db = client.database(5)
                async with db.transaction() as transaction:
                    transaction.set("a", 1)
                assert [assert_type(key, bytes) async for key in db.scan()] == [b"a"]
                with self.assertRaises(ringkv.CommandError):
                    await db.lpop("a")
            with self.assertRaises(ringkv.ClosedError):
                await db.get("a")

        asyncio.run(work())


class Setup(unittest.TestCase):
    def test_the_examples_of_the_readme(self) -> None:
        examples = re.findall(r"(?s)```python\n(.*?)```", (ROOT / "client/python/README.md").read_text())
        assert examples
        (program := new_path("readme").with_suffix(".py")).write_text("\n".join(examples).replace("127.0.0.1:7400", address(new_node())))
        output("mypy", "--strict", program)
        for _ in range(2):
            output(sys.executable, program)

    def test_namespaces(self) -> None:
        client = ringkv.Client(address(new_node()), namespace="cache", timeout=PATIENCE_S)
        for _ in range(2):
            self.assertRaises(ringkv.NoSuchNamespaceError, client.get, "key")
            client.create_namespace("cache", default_ttl=3600, durability="interval")
            client.alter_namespace("cache", compress=True, default_level="one")
            assert client.namespaces()["cache"] == ringkv.NamespaceInfo("cache", "newest", 3600, "one", "interval", True, 3)
            client.put("key", 1, ttl=ringkv.NEVER, if_absent=True)
            assert client.ttl("key") == ringkv.NEVER
            client.remove_namespace("cache")
        client.set_merge_function("first", "return VALUES[1]")
        client.create_namespace("cache", policy="merge:first")
        client.put("key", 1)
        client.put("key", 2)
        assert client.get("key") == b"1"
        assert client.info()["vnodes"] == "16" and ringkv.__version__ in output(built(), "--version")

    def test_tls_and_users(self) -> None:
        output(built(), "certs", "--dir", folder := new_path("certs"))
        node, ca = new_node("--tls-dir", folder / "localhost"), folder / "ca.crt"
        node.redis().call("acl setuser shop on >secret ~cart:* +@read +@write")
        db = ringkv.Client(address(node), tls_ca=ca, user="shop", password="secret", timeout=PATIENCE_S).database()
        assert db.set("cart:1", 1)
        ringkv.Client(address(node)).create_namespace("carts")
        ringkv.Client(address(node), namespace="carts", tls_ca=ca, user="shop", password="secret", timeout=PATIENCE_S).put("cart:1", 1)
        self.assertRaises(ringkv.UnauthorizedError, db.set, "other", 1)
        self.assertRaises(ringkv.UnauthorizedError, ringkv.Client(address(node), tls_ca=ca, user="shop", password="wrong").ping)
        self.assertRaises(ringkv.DisconnectedError, ringkv.Client(address(node), tls=True).ping)

    def test_wrong_arguments_fail_before_anything_is_sent(self) -> None:
        client: Any = ringkv.Client(f"127.0.0.1:{free_ports()[0]}")
        self.assertRaises(ConnectionError, client.ping)
        for value in (None, True, [1], object()):
            self.assertRaises(TypeError, client.put, "key", value)
        for wrong in ({"ttl": 0}, {"ttl": float("nan")}, {"timeout": -1}, {"level": "most"}, {"if_absent": True, "if_version": 1}):
            self.assertRaises(ValueError, client.put, "key", 1, **wrong)
        self.assertRaises(TypeError, client.get, "key", levle="one")
        self.assertRaises(TypeError, client.pipeline().get, "key", level="one")
        self.assertRaises(TypeError, client.multi_get, "key")
        self.assertRaises(TypeError, client.multi_put, ["k1", "v1"])
        self.assertRaises(ValueError, client.database, 16)
        self.assertRaises(ValueError, ringkv.Client, [])
