"""Measures the figures of docs/reference/performance.md, section "Storage".

The page says what a figure means and why it is measured like this. `scripts/bench.sh figures` calls this.
"""
import json
import os
import random
import re
import socket
import statistics
import subprocess
import threading
import time

from tests.harness.processes import CPUS, ROOT, TARGET, built, scope
from tests.ringkv_client import encode

from .loadgen import answered, closed, keys_of, load, put_all, requests, start_load
from .measure import KEY_BYTES, MIB, NODE_CPU, SCALE, SLACK_MIB, VALUE_BYTES, WORK, Sampler, children_seconds, disk_usage, pinned, scaled
from .report import bounded, note, result
from .servers import start_node


def device_flushes():
    """Flush requests of the disk under the data (Documentation/block/stat.rst, the 16th field), or None."""
    number = os.stat(WORK).st_dev
    path = os.path.realpath("/sys/dev/block/%d:%d" % (os.major(number), os.minor(number)))
    if os.path.exists(os.path.join(path, "partition")):
        path = os.path.dirname(path)
    try:
        with open(os.path.join(path, "stat")) as text:
            fields = text.read().split()
        return int(fields[15])
    except (OSError, IndexError):
        return None


# ----------------------------------------------------------------------------------------------------------------------------------
# dsync: what durable costs.


def dsync():
    rounds, seconds = 5, max(0.5, 3 * min(1, SCALE * 5))
    disk, put, flushes, groups = [], [], 0, 0
    # Both ends look for work instead of sleeping: what is compared is the work, not how long an idle CPU takes to wake. Both yield between
    # looks, or the kernel's workers that end a durable write on their CPU would wait for the next tick.
    node = start_node("--memory", "1GiB", "--spin-us", "2000")
    load(node, "--fill", "--keys", "1000", "--conns", "1", "--value", "100")
    for _ in range(rounds):
        words = [built("dsync"), WORK, str(seconds)]
        disk.append(json.loads(subprocess.run(pinned(words), check=True, capture_output=True, timeout=120).stdout))
        before, flushes_before = node.settled_metrics(), device_flushes()
        report = answered(load(node, *closed("put", 1, 0.2, seconds, conns=1), "--spin", *keys_of(100_000)))
        put.append(report["ops"]["put"])
        groups += node.settled_metrics().sum("wal_groups_total") - before.sum("wal_groups_total")
        flushes += (device_flushes() or 0) - (flushes_before or 0)
    node.stop()
    middle = {name: [statistics.median(row[name] for row in rows) for rows in (disk, put)] for name in ("p50_us", "p99_us")}
    details = {"disk": disk, "put": put}
    result("dsync", "4 KiB DSYNC write of this disk, p50 / p99", "", "%.0f / %.0f µs" % (middle["p50_us"][0], middle["p99_us"][0]), None)
    result("dsync", "durable put, 1 connection, p50 / p99", "", "%.0f / %.0f µs" % (middle["p50_us"][1], middle["p99_us"][1]), None)
    bounded("dsync", "p50 of the put over p50 of the write", middle["p50_us"][1] / middle["p50_us"][0], 1.0, 1.35, **details)
    if device_flushes() is None:
        result("dsync", "flush requests of the device over WAL groups", "≥ 1", "not counted here", None)
    else:
        bounded("dsync", "flush requests of the device over WAL groups", flushes / max(1, groups), 1.0, flushes=flushes, groups=groups)


# ----------------------------------------------------------------------------------------------------------------------------------
# fill and reads: data larger than memory.

BUDGET_MIB = 256
FILLED_KEYS = scaled(4_000_000, 20_000)


def fill():
    keys = FILLED_KEYS
    node = start_node("--memory", "%dMiB" % BUDGET_MIB)
    before, written_before = node.settled_metrics(), node.written_bytes()
    memory, filters = Sampler(node.rss_bytes), Sampler(lambda: node.metrics().sum("filter_index_bytes"))
    report = put_all(node, *keys_of(keys, VALUE_BYTES))
    log, rest = disk_usage(node.data)
    written = node.written_bytes() - written_before
    after, put = node.settled_metrics(), keys * (KEY_BYTES + VALUE_BYTES)
    lost = keys - requests(answered(report))
    result("fill", "%d keys put, not acknowledged" % keys, "0", str(lost), lost == 0)
    wal = sum(after.sum(name) - before.sum(name) for name in ("wal_written_bytes_total", "wal_prepared_bytes_total"))
    p = report["ops"]["put"]
    got = "%.0f/s; %.1f / %.1f ms" % (report["rate_reached"], p["p50_us"] / 1e3, p["p99_us"] / 1e3)
    result("fill", "rate; p50 / p99 of a put", "", got, None)
    bounded("fill", "tables written over bytes put", (written - wal) / put, high=4)
    bounded("fill", "WAL written over bytes put", wal / put, high=1.5)
    bounded("fill", "disk used over live bytes, without the WAL ring, at once", rest / put, high=1.15)
    bounded("fill", "disk used over live bytes, with the WAL ring (%d MiB)" % (log / MIB), (rest + log) / put)
    at_once = after.sum("filter_index_bytes") / keys
    bounded("fill", "filters and index, bytes a key, highest", max(filters.finish() / keys, at_once), high=4.1, at_once=at_once)
    bounded("fill", "resident memory, highest, MiB (budget %d)" % BUDGET_MIB, memory.finish() / MIB, high=BUDGET_MIB + SLACK_MIB, digits=0)
    node.stop()
    return node


def reads():
    keys, node = FILLED_KEYS, fill().restart()
    memory = Sampler(node.rss_bytes)
    flags = closed("get", 1, 0, max(2, 20 * min(1, SCALE * 5)), conns=16)
    for name, more, high in (("present", keys_of(keys, VALUE_BYTES), 1.05), ("absent", keys_of(keys, key_bytes=KEY_BYTES + 1), 0.01)):
        # The cache fills before anything is counted; by another draw of keys, for of the same the cache would hold every block.
        load(node, *flags, *more, "--seed", "11")
        before = node.settled_metrics()
        report = load(node, *flags, *more, "--seed", "12")
        after = node.settled_metrics()
        gets = requests(answered(report))
        reads, misses = (after.sum(metric) - before.sum(metric) for metric in ("disk_reads_total", "memory_misses_total"))
        # An absent key is mostly known to be so without a disk: its lookups are the gets themselves.
        asked = after.sum("requests_total", 'command="get"') - before.sum("requests_total", 'command="get"')
        lookups = misses if name == "present" else asked
        p = report["ops"]["get"]
        rate = "%.0f/s; %.0f / %.0f µs" % (report["rate_reached"], p["p50_us"], p["p99_us"])
        result("reads", "uniform gets, keys %s: rate; p50 / p99" % name, "", rate, None)
        figure = "disk reads a %s, keys %s" % ("cache miss" if name == "present" else "get", name)
        bounded("reads", figure, reads / max(1, lookups), high=high, digits=4, gets=gets, misses=misses, reads=reads)
    bounded("reads", "resident memory, highest, MiB (budget %d)" % BUDGET_MIB, memory.finish() / MIB, high=BUDGET_MIB + SLACK_MIB, digits=0)
    node.stop()


# ----------------------------------------------------------------------------------------------------------------------------------
# restart: the log at its bound.


def full_log(cores):
    """A node under a load of new values until its log is as full as it gets, killed there.

    Returns its site, the live bytes of the log, and the size of the log's files.
    """
    node = start_node("--memory", "2GiB" if SCALE >= 1 else "1GiB", "--cores", cores)
    # Puts of one key range over and over, so that it is the log that fills and not the disk.
    process = start_load(node, *closed("put", 16, 0, 120), *keys_of(400_000, VALUE_BYTES))
    learn, end = time.monotonic() + max(3, 15 * min(1, SCALE * 3)), time.monotonic() + 90
    peak, live = 0, 0
    while time.monotonic() < end:
        live = node.metrics().sum("wal_live_bytes")
        if time.monotonic() < learn:
            peak = max(peak, live)
        elif live >= 0.95 * peak:
            break
        time.sleep(0.1)
    node.kill()
    process.kill()
    return node.site, live, disk_usage(node.data)[0]


def restart():
    every = ",".join(str(cpu) for cpu in CPUS[:2])
    others = str(NODE_CPU) if len(CPUS) > 1 else None
    for figure, cores, bound in (("the same cores", every, 3), ("another core count", others, 5)):
        if cores is None:
            result("restart", "kill -9, then %s" % figure, "≤ %d s" % bound, "only one CPU here", None)
            continue
        site, live, ring = full_log(every)
        node = start_node("--memory", "2GiB" if SCALE >= 1 else "1GiB", "--cores", cores, site=site)
        found = node.client().get(b"no such key")
        assert found is None
        title = "kill -9, then %s: seconds to the ready line" % figure
        bounded("restart", title, node.start_seconds, high=bound, live_bytes=live, ring_bytes=ring)
        count = every.count(",") + 1
        text = "%.0f MiB live of a ring of %.0f MiB, a core" % (live / count / MIB, ring / count / MIB)
        full = ring / count >= 256 * MIB
        result("restart", "  the log at the kill", "ring ≥ 256 MiB", text, full if SCALE >= 1 else None)
        node.stop()


# ----------------------------------------------------------------------------------------------------------------------------------
# expiry: exact, and soon forgotten.


def deadline_of(version, ttl_ms):
    """The wall-clock millisecond: a version's first 48 bits are the clock it was stamped with."""
    return (int.from_bytes(version[:8], "big") >> 16) + ttl_ms


def wall_ms():
    return time.time_ns() / 1e6


class Probes(threading.Thread):
    """Keys with times to live of their own, each read all around its deadline: present before it, absent from it on."""

    def __init__(self, node, count, first_ms, last_ms):
        super().__init__(daemon=True)
        self.node, self.late, self.early, self.reads = node, 0, 0, 0
        client, draw = node.client(), random.Random(4)
        self.keys = []
        for number in range(count):
            key, ttl_ms = b"probe-%08d" % number, draw.randrange(first_ms, last_ms)
            self.keys.append((deadline_of(client.put(key, b"v" * 64, ttl_ms=ttl_ms), ttl_ms), key))
        self.keys.sort()
        self.error = None
        self.start()

    def run(self):
        try:
            client = self.node.client()
            for deadline, key in self.keys:
                time.sleep(max(0, (deadline - wall_ms() - 4) / 1e3))
                if wall_ms() > deadline:
                    # Too late to see it present; it must be hidden all the same.
                    self.late += client.get(key) is not None
                    self.reads += 1
                    continue
                while True:
                    sent = wall_ms()
                    found = client.get(key)
                    came = wall_ms()
                    self.reads += 1
                    # Shown although the deadline was over when it was asked for; hidden although it was not when the answer was there.
                    self.late += found is not None and sent >= deadline
                    self.early += found is None and came < deadline
                    if found is None or sent > deadline + 50:
                        break
        except Exception as error:  # noqa: BLE001 - shown by whoever waits for it
            self.error = error


@scope()
def expire_all(figure, memory, value_bytes, ttl_s):
    keys = scaled(1_000_000, 20_000)
    node = start_node("--memory", memory)
    begun = time.monotonic()
    answered(put_all(node, *keys_of(keys, value_bytes), "--ttl", "%ds" % ttl_s))
    took = time.monotonic() - begun
    if took > ttl_s:
        note("the fill took %.0f s of a time to live of %d s: some keys expired before all were there" % (took, ttl_s))
    left = max(1.0, ttl_s - took)
    probes = Probes(node, 500, 1000, int(left * 1000) + 4000)
    end = time.monotonic() + left + took + 90
    while time.monotonic() < end and node.metrics().sum("expired_total") < keys + 500:
        time.sleep(0.5)
    probes.join(60)
    after = node.settled_metrics()
    if probes.error:
        raise probes.error
    expired = after.sum("expired_total")
    result("expiry", "%s: %d keys, expired and counted" % (figure, keys), "all", "%.0f" % expired, expired >= keys)
    wrong = probes.late + probes.early
    text = "%d late, %d early" % (probes.late, probes.early)
    result("expiry", "  %d reads around 500 deadlines, wrong" % probes.reads, "0", text, wrong == 0)
    # What was still in a memtable at its deadline is counted there, also where most had gone to tables.
    for place, most in (("memory", 100), ("disk", 1000)):
        lags = [1000 * max(after.values(f"expiry_lag_{place}_{quantile}_seconds")) for quantile in ("p50", "p99")]
        got, ok = "%.0f / %.0f ms" % tuple(lags), lags[1] < most
        where = "in memory" if place == "memory" else "on disk"
        result("expiry", "  from the deadline to counted, %s: p50 / p99" % where, "p99 < %d ms" % most, got, ok, lags_ms=lags)
    node.stop()


def expiry():
    shrink = min(1, SCALE * 3)
    expire_all("in memory (budget 2 GiB, 64 B values)", "2GiB", 64, max(8, int(45 * shrink)))
    memory = max(16, int(256 * min(1, SCALE)))
    expire_all("on disk (budget %d MiB, 1 KiB values)" % memory, "%dMiB" % memory, 1024, max(10, int(120 * shrink)))


# ----------------------------------------------------------------------------------------------------------------------------------
# slow_reader: one client that never reads.


class Deaf(threading.Thread):
    """Asks for a large value on and on, and reads no answer."""

    def __init__(self, node):
        super().__init__(daemon=True)
        self.socket = node.client().socket
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        self.socket.settimeout(0.2)
        self.frames = b"".join(encode("get", number, deadline_ms=0, namespace=1, key=b"large") for number in range(2, 66))
        self.ended = threading.Event()
        self.sent = 0
        self.start()

    def run(self):
        while not self.ended.is_set():
            try:
                self.sent += self.socket.send(self.frames)
            except TimeoutError:
                pass
            except OSError:
                return

    def finish(self):
        self.ended.set()
        self.join()
        self.socket.close()


def slow_reader():
    node = start_node("--memory", "512MiB")
    conns, keys = (1000, 200_000) if SCALE >= 1 else (100, 20_000)
    load(node, "--fill", "--conns", "50", "--keys", str(keys), "--value", "100")
    node.client().put(b"large", b"x" * MIB)
    seconds = max(2, 8 * min(1, SCALE * 5))
    flags = ["--rate", "20k", "--conns", str(conns), "--mix", "get=91,put=9", "--keys", str(keys), "--value", "100", "--warmup", "1"]
    alone, beside, rss = [], [], 0

    def get_p99_us() -> float:
        return answered(load(node, *flags, "--seconds", seconds))["ops"]["get"]["p99_us"]

    for _ in range(5):
        alone.append(get_p99_us())
        deaf = Deaf(node)
        beside.append(get_p99_us())
        rss = max(rss, node.rss_bytes())
        deaf.finish()
    node.stop()
    a, b = statistics.median(alone), statistics.median(beside)
    result("slow_reader", "p99 of %d connections at 20k/s: alone / beside it" % conns, "", "%.0f / %.0f µs" % (a, b), None)
    bounded("slow_reader", "p99 beside one client that never reads, over alone", b / a, high=1.2, alone=alone, beside=beside)
    bounded("slow_reader", "resident memory beside it, highest, MiB", rss / MIB, digits=0)


# ----------------------------------------------------------------------------------------------------------------------------------
# sim: how fast the simulator is.


def sim():
    seeds = scaled(200, 5)
    subprocess.run(["cargo", "build", "--locked", "--quiet", "--profile", "sim", "--package", "ringkv-sim"], cwd=ROOT, check=True)
    before = children_seconds()
    done = subprocess.run([TARGET / "sim/ringkv-sim", "--seeds", str(seeds)], capture_output=True, text=True, timeout=1800)
    seconds = children_seconds() - before
    found = re.search(r"(\d+) commands", done.stdout)
    result("sim", "%d seeds: exit code" % seeds, "0", str(done.returncode), done.returncode == 0)
    if not found:
        raise RuntimeError("the simulator names no commands: %s" % done.stdout[-500:])
    bounded("sim", "commands a CPU second", int(found[1]) / seconds, low=100_000, digits=0, commands=int(found[1]), cpu_seconds=seconds)
