"""Loads from the program `loadgen`, and their usual flags."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from tests.harness.peers import Load, Report

from .measure import KEY_BYTES, LOAD_CPU, PASSES, SCALE, VALUE_BYTES, Meter, in_turns, medians
from .report import note
from .servers import Server, Several

# The length of a usual pass.
SECONDS = max(0.5, 4 * min(1, SCALE))


class Pass(NamedTuple):
    """The servers' CPU for a request, requests a second, and the p99 of the slowest kind of request."""

    cpu_us: float
    rate: float
    p99_us: float


def keys_of(count: int, value_bytes: int = 100, key_bytes: int = KEY_BYTES) -> list[object]:
    return ["--keys", count, "--key-size", key_bytes, "--value", value_bytes]


def absent_keys(count: int) -> list[object]:
    """These keys are one byte longer than those that were put."""
    return keys_of(count, VALUE_BYTES, KEY_BYTES + 1)


def closed(kind: str, pipeline: int, warmup: float, seconds: float = SECONDS, conns: int = 50) -> list[object]:
    """A closed loop of only gets or only puts."""
    return ["--closed", "--mix", f"{kind}=100", "--conns", conns, "--pipeline", pipeline, "--warmup", warmup, "--seconds", seconds]


def start_load(server: Server | str, *flags: object) -> Load:
    own = server.flags if isinstance(server, Several) else ()
    return Load(server if isinstance(server, str) else server.target, *own, *flags, cpu=LOAD_CPU)


def load(server: Server, *flags: object, seconds_max: int = 600) -> Report:
    """A server that refuses most of an overload is a result, too."""
    return start_load(server, *flags).report(seconds_max, codes=(0, 5, 6))


def finish(running: Load) -> Report:
    """The report of a load in which no request may fail."""
    report = running.report()
    if report["errors"]:
        raise RuntimeError(f"requests failed: {report['errors']}")
    return report


def put_all(server: Server, *flags: object) -> Report:
    """Writes each key once."""
    return load(server, "--fill", "--conns", 50, "--pipeline", 16, *flags, seconds_max=3600)


def requests(report: Report) -> int:
    return sum(op["count"] for op in report["ops"].values())


def answered(report: Report) -> Report:
    """Complains if requests have failed."""
    if report["errors"]:
        note(f"errors: {report['errors']}")
    return report


def measured(server: Server, *flags: object) -> Pass:
    meter, report = Meter(server), answered(load(server, *flags))
    return Pass(meter.us_each(requests(report)), report["rate_reached"], max(op["p99_us"] for op in report["ops"].values()))


def rate_and_p99(one: Pass) -> str:
    return f"{one.rate:.0f}/s, p99 {one.p99_us:.0f} µs"


def median_pass(passes: Sequence[Pass]) -> Pass:
    return Pass(*medians(passes))


def passes_of(servers: Mapping[str, Server], *flags: object) -> dict[str, list[Pass]]:
    """The servers get this load in turns."""
    return dict(zip(servers, in_turns(PASSES, servers.values(), measured, *flags)))


def medians_of(servers: Mapping[str, Server], *flags: object) -> dict[str, Pass]:
    return {name: median_pass(passes) for name, passes in passes_of(servers, *flags).items()}
