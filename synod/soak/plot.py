"""Draws the series of a soak test as an SVG file: a panel for each quantity, a line for each process."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape

from synod.soak.judge import Series, growth

WIDTH, PANEL_HEIGHT, PANEL_GAP = 1000, 150, 56
LEFT, RIGHT, TOP = 80, 150, 84
COLOURS = (
    "#1f5fa8",
    "#2a7f62",
    "#e0a526",
    "#7a6a8a",
    "#4c9bb5",
    "#8c564b",
    "#8a8a8a",
    "#d377b2",
    "#9aa52a",
    "#1d2329",
)
GROWING, TEXT, GRID = "#c2452d", "#1d2329", "#e3e6e9"
MINUTE_STEPS = (1, 2, 5, 10, 30, 60, 120, 360, 1440)


def plot(all_series: Sequence[Series], title: str, subtitle: str) -> str:
    """Return the file's text. Series that do not level off are red."""
    quantities = list(dict.fromkeys(series.quantity for series in all_series))
    processes = sorted({series.process for series in all_series})
    colours = {name: COLOURS[number % len(COLOURS)] for number, name in enumerate(processes)}
    seconds = max((series.points[-1][0] for series in all_series), default=0.0) or 1.0
    shapes = [label(LEFT, 24, title, size=17), label(LEFT, 44, subtitle)]
    for number, quantity in enumerate(quantities):
        panel = [series for series in all_series if series.quantity is quantity]
        shapes += _panel(panel, TOP + number * (PANEL_HEIGHT + PANEL_GAP), seconds, colours)
    height = TOP + len(quantities) * (PANEL_HEIGHT + PANEL_GAP) - 24
    head = (
        f"<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {WIDTH} {height}' font-family='sans-serif'>"
        f"<rect width='{WIDTH}' height='{height}' fill='#fff'/>"
    )
    return "\n".join([head, *shapes, "</svg>\n"])


def _panel(panel: Sequence[Series], top: int, seconds: float, colours: dict[str, str]) -> list[str]:
    quantity, bottom, width = panel[0].quantity, top + PANEL_HEIGHT, WIDTH - LEFT - RIGHT
    peak = max(value for series in panel for _, value in series.points) or 1
    shapes = [
        label(LEFT, top - 8, quantity.name.capitalize(), size=14),
        f"<rect x='{LEFT}' y='{top}' width='{width / 3:.0f}' height='{PANEL_HEIGHT}' fill='#f5f6f7'/>",
    ]
    for fraction in (0, 0.5, 1):
        y = bottom - fraction * PANEL_HEIGHT
        shapes.append(f"<path d='M{LEFT} {y}h{width}' stroke='{GRID}'/>")
        shapes.append(label(LEFT - 6, y + 4, quantity.show(fraction * peak), anchor="end"))
    step = next((step for step in MINUTE_STEPS if seconds / 60 / step <= 10), MINUTE_STEPS[-1])
    shapes += [
        label(LEFT + width * minute * 60 / seconds, bottom + 15, f"{minute} min", anchor="middle")
        for minute in range(0, round(seconds / 60) + 1, step)
    ]
    for row, series in enumerate(sorted(panel, key=lambda series: -series.points[-1][1])):
        colour = GROWING if growth(series) else colours[series.process]
        points = " ".join(
            f"{LEFT + width * at / seconds:.0f},{bottom - PANEL_HEIGHT * value / peak:.1f}"
            for at, value in series.points
        )
        shapes.append(f"<polyline points='{points}' fill='none' stroke='{colour}' stroke-width='1.3'/>")
        shapes.append(label(LEFT + width + 12, top + 10 + 15 * row, series.process, fill=colour))
    return shapes


def label(x: float, y: float, words: str, *, anchor: str = "start", size: int = 12, fill: str = TEXT) -> str:
    return (
        f"<text x='{x:.0f}' y='{y:.0f}' text-anchor='{anchor}' font-size='{size}' fill='{fill}'>"
        f"{escape(words)}</text>"
    )
