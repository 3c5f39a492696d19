"""What an application relies on: its own data, the order of its writes, its jobs, and one error for each cause."""

import asyncio
import shutil
import socket
import ssl
import unittest
from concurrent.futures import ThreadPoolExecutor

import ringkv

from tests.harness.nodes import await_whole, cluster
from tests.harness.processes import PATIENCE_S, built, new_path, output, wait_for

from .servers import AtCluster, address, new_node


class Bulk(AtCluster):
    def test_calls_beyond_a_frame_are_cut_and_a_keys_last_value_stays(self) -> None:
        client = ringkv.Client(address(new_node()), timeout=PATIENCE_S)
        keys, value = [f"large:{number}" for number in range(35)], bytes(1 << 20)
        assert len(client.multi_put([*((key, value) for key in keys), (keys[0], "last")])) == 36
        assert client.multi_get(keys) == [b"last", *[value] * 34]

    def test_each_key_has_its_result(self) -> None:
        keys = ["each", "k" * 40_000]
        assert [type(result) for result in self.client.multi_put_each(dict.fromkeys(keys, 1))] == [int, ringkv.TooLargeError]
        assert [type(result) for result in self.client.multi_get_each(keys)] == [bytes, ringkv.TooLargeError]

    def test_another_client_resumes_a_scan(self) -> None:
        client = self.new_namespace()
        client.multi_put({f"{side}:{number}": 1 for side in "ab" for number in range(60)})
        pages = [client.scan_page(prefix="a:", page_size=7)]
        while pages[-1].cursor is not None:
            with ringkv.Client(self.address, namespace=self._testMethodName, timeout=PATIENCE_S) as other:
                pages.append(other.scan_page(pages[-1].cursor, prefix="a:", page_size=7))
        found = sorted(key for page in pages for key in page.keys)
        assert found == sorted(client.scan(prefix="a:")) and len(found) == 60 and max(len(page.keys) for page in pages) <= 7
        self.assertRaisesRegex(ringkv.ServerError, "no cursor", client.scan_page, "16-3-é")

    def test_a_version_repeats_only_its_own_write(self) -> None:
        for client in self.client, ringkv.Client(address(new_node()), timeout=PATIENCE_S):
            version = client.put("balance", 100)
            self.assertRaisesRegex(ringkv.ServerError, "compare-and-set", client.put, "balance", 70, version=version)
            self.assertRaisesRegex(ringkv.ServerError, "compare-and-set", client.delete, "balance", version=version)
            assert (client.put("balance", 100, version=version), client.get("balance")) == (version, b"100")


class Kinds(unittest.TestCase):
    def setUp(self) -> None:
        self.node = new_node()
        self.addCleanup(self.node.kill)
        self.client = self.enterContext(ringkv.Client(address(self.node), timeout=PATIENCE_S))

    def test_all_kinds_of_data_have_the_same_errors_and_times_to_live(self) -> None:
        for policy in ("crdt", "strict") * 2:
            self.client.create_namespace(policy, policy=policy, default_ttl=9000, exist_ok=True)
        self.assertRaisesRegex(ringkv.ServerError, "policy crdt", self.client.create_namespace, "crdt", exist_ok=True)
        self.assertWarnsRegex(UserWarning, "leaves the namespace", self.client.namespace("crdt").database)
        for types in self.client.database(), self.client.namespace("crdt").types(), self.client.namespace("strict").types():
            assert types.rpush("list", 1, 2, ttl=1000) == 2 and 0 < (types.ttl("list") or 0) <= 1000
            assert types.set("text", 1, ttl=ringkv.NEVER, if_absent=True) and types.ttl("text") == ringkv.NEVER
            self.assertRaisesRegex(ringkv.CommandError, "^WRONGTYPE", types.sadd, "list", 1, ttl=1000)
            self.assertRaises(ringkv.TooLargeError, types.sadd, "k" * 40_000, 1)

    def test_a_task_that_is_cancelled_before_its_job_comes_leaves_the_job(self) -> None:
        db, link = self.client.database(), self.node.redis()

        async def work() -> None:
            worker = ringkv.AsyncClient(address(self.node), timeout=2 * PATIENCE_S).database()
            for is_too_late in False, True:
                task = asyncio.create_task(worker.blpop("jobs"))
                await asyncio.to_thread(wait_for, "it waits", lambda: b"blocked_clients:1" in link.call("info clients"))
                task.cancel()
                if is_too_late:
                    # The event loop has not run, so the node serves the wait.
                    db.rpush("jobs", "first", "second")
                    wait_for("the job is taken", lambda: db.llen("jobs") == 1)
                await asyncio.wait([task])
                wait_for("the wait ends", lambda: b"blocked_clients:0" in link.call("info clients"))
            wait_for("the job is back", lambda: db.lrange("jobs") == [b"first", b"second"])

        with link.socket:
            asyncio.run(work())

    def test_a_node_with_a_new_folder_is_a_stranger(self) -> None:
        own = self.client.info()["cluster"]
        cache, named = (ringkv.Client(address(self.node), cluster=name, timeout=PATIENCE_S) for name in ("any", own))
        assert cache.ping() and named.ping()
        self.node.kill()
        shutil.rmtree(self.node.data)
        self.node.restart()
        self.assertRaises(ringkv.Error, self.client.put, "key", 1, timeout=1)
        self.assertRaisesRegex(ringkv.DisconnectedError, own, ringkv.Client(address(self.node), cluster=own).ping)
        assert cache.get("key") is None

    def test_a_new_password_serves_the_next_connection(self) -> None:
        with (link := self.node.redis()).socket:
            link.call("acl setuser shop on >old ~* +@all")
            client = ringkv.Client(address(self.node), user="shop", password="old", timeout=PATIENCE_S)
            client.put("key", 1)
            link.call("acl setuser shop resetpass >new")
        self.node.restart()
        self.assertRaises(ringkv.UnauthorizedError, client.get, "key")
        client.set_password("new")
        assert client.get("key") == b"1"


class Setups(unittest.TestCase):
    def test_a_database_without_a_majority_is_unavailable_and_still_a_command_error(self) -> None:
        await_whole(nodes := cluster(3, "--vnodes", 16))
        db = ringkv.Client(address(nodes[0]), timeout=PATIENCE_S, retries=0).database()
        for node in nodes[1:]:
            node.kill()

        def is_unavailable() -> bool:
            with self.assertRaises((ringkv.UnavailableError, ringkv.UnknownOutcomeError)) as caught:
                db.incr("count")
            return isinstance(caught.exception, ringkv.CommandError) and caught.exception.code == "CLUSTERDOWN"

        wait_for("the node knows that it is alone", is_unavailable)
        nodes[0].kill()

    def test_a_client_shows_its_certificate(self) -> None:
        output(built(), "certs", "--dir", folder := new_path("certs"))
        ca, cert, key = (folder / "localhost" / name for name in ("ca.crt", "tls.crt", "tls.key"))
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca)
        context.load_cert_chain(cert, key)
        context.verify_mode = ssl.CERT_REQUIRED
        with context.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True) as proxy, ThreadPoolExecutor(1) as threads:
            proxy.settimeout(PATIENCE_S)
            target = f"127.0.0.1:{proxy.getsockname()[1]}"
            threads.submit(ringkv.Client(target, tls_ca=ca, tls_cert=cert, tls_key=key, retries=0, connect_timeout=PATIENCE_S).ping)
            with proxy.accept()[0] as accepted:
                assert accepted.getpeercert(binary_form=True)
