"""The row `tenants` of scripts/bench.sh: on three nodes, a polite tenant works beside one with a limit who floods.

The polite one sends the owner's mix at `quorum`, in an open loop. Passes with and without the flood take turns.
"""

import statistics
from pathlib import Path

from tests.harness.nodes import Node, target_of
from tests.harness.processes import new_path, scope

from .loadgen import finish, keys_of, start_load
from .measure import scaled
from .owner import SEEDS, listed
from .report import bounded
from .servers import founded

ROW = "tenants"
KEYS = 10_000
PASSES = 5
SECONDS = scaled(5, 1)
POLITE_RATE = 2000
REQUESTS_LIMIT = 1000
BYTES_LIMIT = 4 << 20
LARGE_VALUE_BYTES = 16 << 10
MIX = ["--mix", "get=10,put=1"]
# The flood begins before the polite load's warm-up, and ends after its counted time.
FLOOD = ["--closed", "--conns", 16, "--pipeline", 16, "--warmup", 2, "--seconds", SECONDS + 1]


def login(user: str, password: Path) -> list[object]:
    return ["--user", user, "--secret-file", password]


def polite_p99_us(nodes: list[Node], flags: list[object]) -> float:
    timing = ["--rate", POLITE_RATE, "--warmup", 2, "--seconds", SECONDS, "--seed", next(SEEDS)]
    return float(max(op["p99_us"] for op in finish(start_load(target_of(nodes), *flags, *MIX, *timing))["ops"].values()))


def beside(nodes: list[Node], polite: list[object], name: str, flood: tuple[str, list[object]], limit: float) -> None:
    """`flood` has its target and its flags. `limit` is in requests a second."""
    alone, disturbed, rates = [], [], []
    for _ in range(PASSES):
        alone.append(polite_p99_us(nodes, polite))
        flooder = start_load(flood[0], *flood[1], *MIX, *FLOOD)
        disturbed.append(polite_p99_us(nodes, polite))
        rates.append(flooder.report()["rate_reached"] / limit)
    figure = f"{name}: the polite p99 over that alone ({listed(disturbed)}; {listed(alone)} µs)"
    bounded(ROW, figure, statistics.median(disturbed) / statistics.median(alone), high=1.5, unit=" ×")
    figure = f"{name}: the flooder's rate over his limit ({', '.join(f'{rate:.2f}' for rate in rates)})"
    bounded(ROW, figure, statistics.median(rates), 0.9, 1.1, unit=" ×")


@scope()
def tenants() -> None:
    nodes, password = founded(3, "--vnodes", 64, "--memory", "128MiB"), new_path("password")
    password.write_text("password")
    for name in ("polite", "flood"):
        nodes[0].tool("ns", "create", name)
        rules = ["on", ">password", f"ns:{name}", "databases", "~*", "+@read", "+@write", "+@connection", "+info"]
        nodes[0].redis().call(["acl", "setuser", name, *rules])
    polite = [*login("polite", password), "--namespace", "polite", *keys_of(KEYS, 1024)]
    native = [*login("flood", password), "--namespace", "flood"]
    floods = {
        "native": ((target_of(nodes), [*native, *keys_of(KEYS, 1024)]), f"maxrequests:{REQUESTS_LIMIT}", REQUESTS_LIMIT),
        "Redis port": (
            (f"redis://{nodes[0].host}:{nodes[0].redis_port}", [*login("flood", password), *keys_of(KEYS, 1024)]),
            f"maxrequests:{REQUESTS_LIMIT}",
            REQUESTS_LIMIT,
        ),
        "bytes": (
            (target_of(nodes), [*native, *keys_of(KEYS // 10, LARGE_VALUE_BYTES, 32)]),
            f"maxbytes:{BYTES_LIMIT}",
            BYTES_LIMIT / LARGE_VALUE_BYTES,
        ),
    }
    finish(start_load(target_of(nodes), *polite, "--fill", "--pipeline", 16))
    for name, (flood, rule, limit) in floods.items():
        nodes[0].redis().call("acl setuser flood maxrequests:none maxbytes:none")
        finish(start_load(flood[0], *flood[1], "--fill", "--pipeline", 16))
        nodes[0].redis().call(f"acl setuser flood {rule}")
        beside(nodes, polite, name, flood, limit)
