"""Draws the series of a soak test as an SVG file: a panel for each quantity, a line for each process."""

from collections.abc import Sequence

from scripts.svg import COLOURS, WIDTH, document, grid_line, heading, label, polyline
from tests.soak.judge import Series, growth

PANEL_HEIGHT, PANEL_GAP = 150, 56
LEFT, RIGHT, TOP = 80, 150, 84
GROWING = "#c2452d"
MINUTE_STEPS = (1, 2, 5, 10, 30, 60, 120, 360, 1440)


def plot(all_series: Sequence[Series], title: str, subtitle: str) -> str:
    """Return the file's text. Series that do not level off are red."""
    quantities = list(dict.fromkeys(series.quantity for series in all_series))
    processes = sorted({series.process for series in all_series})
    colours = {name: COLOURS[number % len(COLOURS)] for number, name in enumerate(processes)}
    seconds = max((series.points[-1][0] for series in all_series), default=0.0) or 1.0
    shapes = heading(LEFT, title, subtitle)
    for number, quantity in enumerate(quantities):
        panel = [series for series in all_series if series.quantity is quantity]
        shapes += _panel(panel, TOP + number * (PANEL_HEIGHT + PANEL_GAP), seconds, colours)
    return document(TOP + len(quantities) * (PANEL_HEIGHT + PANEL_GAP) - 24, shapes)


def _panel(panel: Sequence[Series], top: int, seconds: float, colours: dict[str, str]) -> list[str]:
    quantity, bottom, width = panel[0].quantity, top + PANEL_HEIGHT, WIDTH - LEFT - RIGHT
    peak = max(value for series in panel for _, value in series.points) or 1
    shapes = [
        label(LEFT, top - 8, quantity.name.capitalize(), size=14),
        f"<rect x='{LEFT}' y='{top}' width='{width / 3:.0f}' height='{PANEL_HEIGHT}' fill='#f5f6f7'/>",
    ]
    for fraction in (0, 0.5, 1):
        shapes += grid_line(LEFT, bottom - fraction * PANEL_HEIGHT, width, quantity.show(fraction * peak))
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
        shapes.append(polyline(points, colour, 1.3))
        shapes.append(label(LEFT + width + 12, top + 10 + 15 * row, series.process, fill=colour))
    return shapes
