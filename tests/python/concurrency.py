"""The Python package among threads, tasks, signals and forks, and at a node that stops."""

import asyncio
import gc
import multiprocessing
import os
import signal
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor

import ringkv

from tests.harness.processes import PATIENCE_S, Process, output, wait_for, workers

from .servers import AtCluster, address, new_node


class Sharing(AtCluster):
    def test_threads_share_a_client(self) -> None:
        with ThreadPoolExecutor(8) as threads:
            assert sorted(threads.map(self.client.database().incr, ["threads"] * 400)) == [*range(1, 401)]

    def test_tasks_and_event_loops_share_a_client(self) -> None:
        db = ringkv.AsyncClient(self.address, timeout=PATIENCE_S).database()

        async def count() -> list[int]:
            return await asyncio.gather(*(db.incr("tasks") for _ in range(600)))

        with ThreadPoolExecutor(2) as threads:
            counts = [number for some in threads.map(asyncio.run, [count() for _ in range(4)]) for number in some]
        assert sorted(counts) == [*range(1, 2401)]

    def test_parent_and_children_count_each_write_once(self) -> None:
        blocking, awaiting = self.client.database(), ringkv.AsyncClient(self.address, timeout=PATIENCE_S).database()

        def count() -> None:
            for _ in range(10):
                blocking.incr("forks")
                asyncio.run(awaiting.incr("forks"))

        def read() -> None:
            while not is_over.is_set():
                blocking.get("forks")

        count()
        # The children are forked while another thread is inside the client.
        with workers(1) as (threads, is_over):
            reader = threads.submit(read)
            children = [multiprocessing.get_context("fork").Process(target=work) for work in (count, count, count, self.client.close)]
            for child in children:
                child.start()
        reader.result()
        count()
        for child in children:
            child.join(PATIENCE_S)
            assert child.exitcode == 0
        count()
        assert blocking.get("forks") == b"120"


class Waiting(unittest.TestCase):
    def setUp(self) -> None:
        self.node = new_node()
        self.addCleanup(self.node.kill)
        self.client = self.enterContext(ringkv.Client(address(self.node), timeout=PATIENCE_S))

    def await_blocked(self) -> None:
        link = self.node.redis()
        with link.socket:
            wait_for("a client is blocked", lambda: b"blocked_clients:1" in link.call("info clients"), pause_s=0.01)

    def test_a_waiting_thread_holds_neither_the_gil_nor_the_client(self) -> None:
        with ThreadPoolExecutor(1) as threads:
            popped = threads.submit(self.client.database().blpop, "jobs")
            self.await_blocked()
            self.client.database().rpush("jobs", 1)
            assert popped.result() == (b"jobs", b"1")

    def test_ctrl_c_ends_a_wait_and_the_client_goes_on(self) -> None:
        program = f"""
import ringkv, signal
signal.signal(signal.SIGINT, signal.default_int_handler)
db = ringkv.Client("{address(self.node)}", timeout={2 * PATIENCE_S}).database()
try:
    db.blpop("jobs")
except KeyboardInterrupt:
    print("counted", db.incr("count"))
"""
        child = Process("python", sys.executable, "-c", program)
        self.await_blocked()
        child.process.send_signal(signal.SIGINT)
        child.await_line("counted 1")

    def test_a_task_is_cancelled_and_the_client_goes_on(self) -> None:
        async def work() -> None:
            db = ringkv.AsyncClient(address(self.node), timeout=PATIENCE_S).database()
            task = asyncio.create_task(db.blpop("jobs"))
            await asyncio.to_thread(self.await_blocked)
            task.cancel()
            with self.assertRaises(asyncio.CancelledError):
                await task
            assert await db.incr("count") == 1

        asyncio.run(work())

    def test_the_interpreter_exits_while_requests_run(self) -> None:
        program = f"""
import asyncio, ringkv, threading
blocking, awaiting = ringkv.Client("{address(self.node)}"), ringkv.AsyncClient("{address(self.node)}")
threading.Thread(target=lambda: all(iter(blocking.ping, False)), daemon=True).start()
threading.Thread(target=asyncio.run, args=[awaiting.database().blpop("jobs")], daemon=True).start()
asyncio.run(awaiting.ping())
"""
        output(sys.executable, "-c", program)

    def test_deadlines_at_a_frozen_node(self) -> None:
        # Without retries, a write never waits for a ping.
        self.client = self.enterContext(ringkv.Client(address(self.node), timeout=PATIENCE_S, retries=0))
        self.client.put("key", 1)
        self.node.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.node.pid, os.WUNTRACED)
        self.assertRaises(ringkv.UnknownOutcomeError, self.client.put, "key", 2, timeout=1)
        self.assertRaises(TimeoutError, self.client.get, "key", timeout=0.05)
        self.assertRaises(TimeoutError, ringkv.Client(address(self.node), connect_timeout=PATIENCE_S).ping, timeout=0.05)

    def test_an_idle_client_writes_after_a_restart(self) -> None:
        assert self.client.database().incr("count") == 1
        self.node.restart()
        assert self.client.database().incr("count") == 2

    def test_clients_leave_no_thread_and_no_socket(self) -> None:
        def held() -> int:
            gc.collect()
            return len(os.listdir("/proc/self/fd")) + len(os.listdir("/proc/self/task"))

        before, closed = held(), []
        for _ in range(10):
            asyncio.run(ringkv.AsyncClient(address(self.node)).ping())
            with ringkv.Client(address(self.node)) as client:
                client.ping()
            closed.append(client)
        wait_for("all is released", lambda: held() <= before)
