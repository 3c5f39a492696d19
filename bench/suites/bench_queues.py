"""Job queues as loads. They are installed from PyPI and npm into cargo's target folder.

Each program takes a port and a database, and prints jobs a second.
"""

import statistics
import subprocess

from tests.harness.processes import install

from .measure import scaled
from .report import bounded

RQ = """
import sys, time, redis, rq
queue = rq.Queue(connection=redis.Redis("127.0.0.1", int(sys.argv[1]), int(sys.argv[2])))
began = time.monotonic()
for _ in range(300):
    queue.enqueue("os.getpid")
rq.SimpleWorker([queue], connection=queue.connection).work(burst=True, logging_level="ERROR")
assert queue.count == 0 and queue.failed_job_registry.count == 0
print(300 / (time.monotonic() - began))
"""
BULLMQ = """
const { Queue, Worker } = require("bullmq");
const connection = { host: "127.0.0.1", port: Number(process.argv[1]), db: Number(process.argv[2]) }, jobs = 5000, began = Date.now();
let done = 0;
new Worker("mail", async () => {}, { connection, concurrency: 50 }).on("completed", () => {
    if (++done === jobs) { console.log(1000 * jobs / (Date.now() - began)); process.exit(0); }
});
new Queue("mail", { connection }).addBulk(Array.from({ length: jobs }, (_, at) => ({ name: "send", data: { at } })));
"""
BEE_QUEUE = """
const Queue = require("bee-queue");
const redis = { host: "127.0.0.1", port: Number(process.argv[1]), db: Number(process.argv[2]) }, jobs = 2000, began = Date.now();
const queue = new Queue("mail", { redis, removeOnSuccess: true });
let done = 0;
queue.on("succeeded", () => { if (++done === jobs) { console.log(1000 * jobs / (Date.now() - began)); process.exit(0); } });
queue.process(50, async () => {});
queue.saveAll(Array.from({ length: jobs }, (_, at) => queue.createJob({ at })));
"""
DRAMATIQ = """
import os, sys, time, dramatiq
from concurrent.futures import ThreadPoolExecutor
from dramatiq.brokers.redis import RedisBroker
broker = RedisBroker(url="redis://127.0.0.1:%s/%s" % tuple(sys.argv[1:]), middleware=[])
job = dramatiq.actor(lambda _: None, actor_name="job", broker=broker)
began = time.monotonic()
list(ThreadPoolExecutor(16).map(job.send, range(2000)))
dramatiq.Worker(broker, worker_threads=16).start()
broker.join("default", interval=20)
print(2000 / (time.monotonic() - began), flush=True)
os._exit(0)
"""
# Celery's transport, with a thread and connections for each worker.
KOMBU = """
import os, sys, threading, time, kombu
url = "redis://127.0.0.1:%s/%s" % tuple(sys.argv[1:])
def queue():
    return kombu.Connection(url, transport_options={"polling_interval": 30}).SimpleQueue("celery")
def work(jobs):
    while True:
        jobs.get().ack()
        done.release()
done, producer = threading.Semaphore(0), queue()
for _ in range(200):
    threading.Thread(target=work, args=[queue()]).start()
time.sleep(2)
began = time.monotonic()
for at in range(500):
    producer.put(at)
for _ in range(500):
    done.acquire()
print(500 / (time.monotonic() - began), flush=True)
os._exit(0)
"""
PROGRAMS = {
    "BullMQ": ["node", "-e", BULLMQ],
    "Bee-Queue": ["node", "-e", BEE_QUEUE],
    "RQ": ["bin/python", "-c", RQ],
    "Dramatiq": ["bin/python", "-c", DRAMATIQ],
    "Kombu, 200 workers": ["bin/python", "-c", KOMBU],
}


def compare(row: str, names: list[str], spread: tuple[int, int], plain: tuple[int, int], goal: float) -> None:
    """`spread` and `plain` are a port and a database."""
    folder = install("queues", "rq dramatiq kombu[redis]", "bullmq ioredis bee-queue")
    for name in names:
        commands = [[*PROGRAMS[name], *map(str, side)] for side in (spread, plain)]
        rates = [[float(subprocess.check_output(words, cwd=folder, timeout=300)) for words in commands] for _ in range(scaled(5, 1))]
        ratio, rate = statistics.median_low((one / other, one) for one, other in rates)
        bounded(row, f"{name}, jobs a second: spread ({rate:.0f}) over not spread", ratio, low=goal)
