"""The row `json` of scripts/bench.sh: JSON documents and Bloom filters, over the node's own strings and sets.

The node writes its log in the background. One connection sends 64 requests at a time. The commands of a ratio take turns, and each
counts with its cheapest pass.
"""

import json
import random
from collections.abc import Iterable, Iterator
from itertools import count, cycle, islice

from tests.harness.nodes import Node
from tests.harness.resp import encoded

from .measure import SCALE, scaled
from .redis_loads import repeat
from .report import bounded
from .servers import start_node

PIPELINE = 64
PASSES = 5
SECONDS = max(0.05, SCALE)
KEYS = 1_000
ITEMS = scaled(10_000_000, 20_000)
ERROR_RATE = 0.01
FLAGS = ("--memory", "2GiB", "--spin-us", "0")


def compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def record(number: int) -> dict[str, object]:
    """About 100 bytes."""
    return {"id": number, "name": f"customer {number:06}", "tags": ["new", "mobile"], "price": 19.95, "active": True, "visits": 0}


def document(records: int) -> str:
    return compact({"title": "Orders of the day", "total": 0, "items": [record(number) for number in range(records)]})


class Side:
    def __init__(self, node: Node) -> None:
        self.node, self.ask = node, node.redis().bulk

    def run(self, batches: Iterator[bytes]) -> tuple[int, float]:
        """The number of requests in one pass, and the µs of CPU for each."""

        def send() -> int:
            self.ask(next(batches))
            return PIPELINE

        return repeat(self.node, SECONDS, send)

    def ratio(self, figure: str, ours: Iterator[bytes], base: Iterator[bytes], high: float) -> None:
        passes = [(self.run(ours)[1], self.run(base)[1]) for _ in range(PASSES)]
        one, other = map(min, zip(*passes, strict=True))
        bounded("json", f"{figure} ({one:.2f} over {other:.2f} µs)", one / other, high=high, unit=" ×")

    def logged(self, batches: Iterator[bytes]) -> float:
        """Bytes of the log for each request."""
        before = self.node.settled_metrics().sum("wal_written_bytes_total")
        sent = self.run(batches)[0]
        return float(self.node.settled_metrics().sum("wal_written_bytes_total") - before) / sent

    def ones(self, command: str, key: str, prefix: str, items: int) -> int:
        """Sends numbered items, a thousand in each request. Counts the answers that are 1."""
        parts = (range(first, min(first + 1_000, items)) for first in range(0, items, 1_000))
        return sum(self.ask(encoded(command, key, *(f"{prefix}{at}" for at in part))).count(b"\n:1\r") for part in parts)


def batched(requests: Iterable[tuple[str, ...]]) -> Iterator[bytes]:
    stream = iter(requests)
    while True:
        yield b"".join(encoded(*words) for words in islice(stream, PIPELINE))


def repeated(requests: list[tuple[str, ...]]) -> Iterator[bytes]:
    """The requests in a random order, again and again."""
    random.Random(1).shuffle(requests)
    return cycle(islice(batched(cycle(requests)), len(requests) // PIPELINE + 1))


def documents(node: Side) -> None:
    text, keys = document(10), range(KEYS)
    # Each write changes the value.
    texts = [text, text.replace("19.95", "24.50")]
    sets = repeated([("json.set", f"doc:{at}", "$", one) for at in keys for one in texts])
    node.ratio("JSON.SET $ of 1 KiB over SET", sets, repeated([("set", f"text:{at}", one) for at in keys for one in texts]), 2.5)
    gets = repeated([("json.get", f"doc:{at}", "$") for at in keys])
    node.ratio("JSON.GET $ of 1 KiB over GET", gets, repeated([("get", f"text:{at}") for at in keys]), 1.5)
    records = 10_000
    members = compact({"items": {f"c{at}": record(at) for at in range(records)}})
    node.ask(encoded("json.mset", "small", "$", text, "array", "$", document(records), "object", "$", members))
    small = repeated([("json.numincrby", "small", f"$.items[{at % 10}].visits", "1") for at in range(records)])
    for key, step in (("array", "[{}]"), ("object", ".c{}")):
        large = repeated([("json.numincrby", key, f"$.items{step.format(at)}.visits", "1") for at in range(records)])
        node.ratio(f"JSON.NUMINCRBY in an {key} of 1 MB over 1 KiB", large, small, 3)
        bounded("json", "  bytes logged for each", node.logged(large), high=1024, digits=0)
    bounded("json", "  bytes logged for each in 1 KiB", node.logged(small), digits=0)


def filters(node: Side) -> None:
    node.ask(encoded("bf.reserve", "filter", str(ERROR_RATE), str(ITEMS)) + encoded("bf.reserve", "roomy", str(ERROR_RATE), str(2 * ITEMS)))
    for command, key in (("bf.madd", "filter"), ("bf.madd", "roomy"), ("sadd", "set")):
        node.ones(command, key, "item:", ITEMS)
    wrong = node.ones("bf.mexists", "filter", "other:", ITEMS // 10) / (ITEMS // 10)
    bounded("json", "false positives at capacity over the rate asked for", wrong / ERROR_RATE, high=1.1, unit=" ×")
    draw = random.Random(2)
    reads = [batched_draws(command, key, draw) for command, key in (("bf.exists", "filter"), ("sismember", "set"))]
    node.ratio(f"BF.EXISTS at {ITEMS:,} items over SISMEMBER", reads[0], reads[1], 1.5)
    adds = batched(("bf.add", "roomy", f"new:{at}") for at in count())
    node.ratio(f"BF.ADD at {ITEMS:,} items over SADD", adds, batched(("sadd", "set", f"new:{at}") for at in count()), 1.5)


def batched_draws(command: str, key: str, draw: random.Random) -> Iterator[bytes]:
    return batched((command, key, f"item:{draw.randrange(ITEMS)}") for _ in count())


def crash() -> None:
    node, items = start_node(*FLAGS), ITEMS // 50
    Side(node).ones("bf.madd", "filter", "item:", items)
    node.restart()
    found = Side(node).ones("bf.mexists", "filter", "item:", items)
    bounded("json", f"false negatives among {items:,} items after kill -9", items - found, high=0, digits=0)
    node.stop()


def row() -> None:
    for part in (documents, filters):
        node = start_node(*FLAGS, "--redis-durability", "interval")
        part(Side(node))
        node.stop()
    crash()
