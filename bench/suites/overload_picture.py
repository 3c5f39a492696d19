"""Draws the answers in time against the offered load for `overload`, as SVG. Both are multiples of the highest rate."""

from .tail_picture import COLOURS, text

WIDTH, HEIGHT, LEFT, TOP = 500, 200, 56, 30
OFFERED_MAX, ANSWERED_MAX = 5, 1.25


def place(offered: float, answered: float) -> str:
    return f"{LEFT + WIDTH * offered / OFFERED_MAX:.1f},{TOP + HEIGHT * (1 - min(answered / ANSWERED_MAX, 1)):.1f}"


def draw(curves: dict[str, list[tuple[float, float]]]) -> str:
    width, height = LEFT + WIDTH + 20, TOP + HEIGHT + 70
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="13">']
    parts.append(f'<rect width="{width}" height="{height}" fill="#fff"/>')
    parts.append(text(LEFT, TOP - 12, "answered in time, over the highest rate", "start"))
    for answered in (0, 0.25, 0.5, 0.75, 1):
        parts.append(f'<path d="M{place(0, answered)}h{WIDTH}" stroke="#ddd"/>')
        parts.append(text(LEFT - 6, TOP + HEIGHT * (1 - answered / ANSWERED_MAX) + 4, str(answered), "end"))
    parts += [text(LEFT + WIDTH * times / OFFERED_MAX, TOP + HEIGHT + 18, str(times)) for times in range(OFFERED_MAX + 1)]
    parts.append(text(LEFT + WIDTH / 2, TOP + HEIGHT + 36, "offered, over the highest rate"))
    for at, (name, curve) in enumerate(curves.items()):
        points = " ".join(place(*point) for point in [(0, 0), *curve])
        parts.append(f'<polyline points="{points}" fill="none" stroke="{COLOURS[at]}" stroke-width="2"/>')
        parts.append(text(LEFT + 170 * at, height - 12, f"● {name}", "start", COLOURS[at]))
    return "\n".join([*parts, "</svg>\n"])
