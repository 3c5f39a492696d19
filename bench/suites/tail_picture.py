"""Draws the p99 against the rate for `bench_tail`, as SVG. Both axes are logarithmic."""

import math
from dataclasses import dataclass
from html import escape

WIDTH, HEIGHT, LEFT, TOP, GAP = 250, 220, 64, 36, 28
RATES = {5_000: "5k", 10_000: "10k", 20_000: "20k", 50_000: "50k", 100_000: "100k"}
RATE_RANGE = (4_000, 180_000)
LATENCIES_US = {100: "0.1 ms", 1_000: "1 ms", 10_000: "10 ms", 100_000: "100 ms"}
LATENCY_RANGE_US = (70, 300_000)
COLOURS = ("#0b6bcb", "#12a37f", "#c2410c", "#888888")


@dataclass(frozen=True)
class Panel:
    """Each curve has a rate and a latency in µs for each of its points."""

    title: str
    curves: dict[str, list[tuple[int, float]]]


def share(value: float, bounds: tuple[int, int]) -> float:
    """Where a value lies between the bounds, from 0 to 1. One outside them lies on the edge."""
    low, high = bounds
    return math.log(min(max(value, low), high) / low) / math.log(high / low)


def x_of(rate: float) -> float:
    return round(WIDTH * share(rate, RATE_RANGE), 1)


def y_of(latency_us: float) -> float:
    return round(HEIGHT * (1 - share(latency_us, LATENCY_RANGE_US)), 1)


def text(x: float, y: float, words: str, anchor: str = "middle", colour: str = "#333") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}" fill="{colour}">{escape(words)}</text>'


def draw_panel(panel: Panel, colours: dict[str, str]) -> list[str]:
    parts = [text(WIDTH / 2, -12, panel.title), f'<rect width="{WIDTH}" height="{HEIGHT}" fill="none" stroke="#999"/>']
    parts += [text(x_of(rate), HEIGHT + 16, label) for rate, label in RATES.items()]
    parts += [f'<path d="M0 {y_of(us)}H{WIDTH}" stroke="{"#333" if us == 1_000 else "#ddd"}"/>' for us in LATENCIES_US]
    for name, curve in panel.curves.items():
        points = [(x_of(rate), y_of(latency_us)) for rate, latency_us in curve]
        line = " ".join(f"{x},{y}" for x, y in points)
        parts.append(f'<polyline points="{line}" fill="none" stroke="{colours[name]}" stroke-width="2"/>')
        parts += [f'<circle cx="{x}" cy="{y}" r="3" fill="{colours[name]}"/>' for x, y in points]
    return parts


def draw(panels: list[Panel]) -> str:
    """The panels stand side by side. The first one has all curves."""
    colours = dict(zip(panels[0].curves, COLOURS, strict=True))
    width, height = LEFT + len(panels) * (WIDTH + GAP), TOP + HEIGHT + 64
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="13">']
    parts.append(f'<rect width="{width}" height="{height}" fill="#fff"/>')
    parts += [text(LEFT - 6, TOP + y_of(us) + 4, label, "end") for us, label in LATENCIES_US.items()]
    for at, panel in enumerate(panels):
        parts += [f'<g transform="translate({LEFT + at * (WIDTH + GAP)} {TOP})">', *draw_panel(panel, colours), "</g>"]
    parts.append(text(LEFT, height - 14, "p99 of gets, by requests a second", "start"))
    parts += [text(LEFT + 270 + 145 * at, height - 14, f"● {name}", "start", colour) for at, (name, colour) in enumerate(colours.items())]
    return "\n".join([*parts, "</svg>\n"])
