"""The table of results. Each line is shown when it is measured, and again at the end."""

import statistics
import sys
from collections.abc import Sequence
from typing import Any

MARKS = {True: "ok", False: "MISSED", None: ""}

results: list[dict[str, Any]] = []


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def note(text: object) -> None:
    """A remark below a line. It is not part of the table."""
    say(f"{'':13}{text}")


def result(row: str, figure: str, wanted: str, got: str, ok: bool | None, **details: object) -> None:
    """One line of the table. `ok` None: there is no goal."""
    results.append({"row": row, "figure": figure, "wanted": wanted, "got": got, "ok": ok, **details})
    say("%-12s %-58s wanted %-16s got %-18s %s" % (row, figure, wanted or "-", got, MARKS[ok]))


def bounded(
    row: str, figure: str, got: float, low: float | None = None, high: float | None = None, unit: str = "", digits: int = 2, **details: Any
) -> None:
    """A number with its bounds."""
    wanted = " and ".join(f"{sign} {bound:g}" for sign, bound in (("≥", low), ("≤", high)) if bound is not None)
    ok = None if not wanted else (low is None or got >= low) and (high is None or got <= high)
    result(row, figure, wanted + unit if wanted else "", "%.*f%s" % (digits, got, unit), ok, value=got, **details)


def compared(row: str, figure: str, pair: Sequence[float], high: float | None, unit: str = "µs", digits: int = 1) -> None:
    """The ratio of two numbers. The line shows both."""
    one, other = pair
    bounded(row, f"{figure} ({one:.{digits}f} and {other:.{digits}f} {unit})", one / other, high=high, unit=" ×")


def spread_of(passes: Sequence[float]) -> str:
    return f"{statistics.median(passes):.2f} ({min(passes):.2f} to {max(passes):.2f})"


def table() -> None:
    print("\n%-12s %-62s %-18s %-26s" % ("row", "figure", "wanted", "got"))
    for line in results:
        print("%-12s %-62s %-18s %-26s %s" % (line["row"], line["figure"], line["wanted"], line["got"], MARKS[line["ok"]]))
