"""Draws the comparison as an SVG file: a panel for each quantity, a line for each way."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import log10

from scripts.omega.experiment import WAYS, Point
from scripts.omega.workload import Scenario, title
from scripts.svg import COLOURS, document, grid_line, heading, label, legend, polyline

LEFT, TOP = 56, 110
PANEL_WIDTH, PANEL_HEIGHT, COLUMN = 170, 200, 244
WAITS_S, BATCH_WAITS_S = (1, 10, 100, 1000), (0.1, 1, 10, 100)
FRACTIONS = (0, 0.25, 0.5, 0.75, 1)
STYLES = dict(zip(WAYS, (COLOURS[2], COLOURS[3], COLOURS[0], COLOURS[1]), strict=True))
APART = 5
"""The ways are drawn so far beside each other, so that equal points do not hide each other."""


@dataclass(frozen=True, slots=True)
class Quantity:
    title: str
    ticks: Sequence[float]
    of: Callable[[Point], float]
    is_lower_bound: Callable[[Point], object] = lambda _point: False


QUANTITIES = (
    Quantity("Services: mean wait", WAITS_S, lambda it: it.services.wait_s, lambda it: it.services.unplaced),
    Quantity("Services: decisions in conflict", FRACTIONS, lambda it: it.services.conflicts),
    Quantity(
        "Batch jobs: mean wait", BATCH_WAITS_S, lambda it: it.batch.wait_s, lambda it: it.batch.unplaced
    ),
    Quantity("Unused CPU that is on offer", FRACTIONS, lambda it: it.offered),
)


def plot(scenarios: Sequence[Scenario], points: Sequence[Point]) -> str:
    """Return the file's text."""
    subtitle = (
        f"{title(scenarios)}; {len(points[0].batch.jobs)} batch jobs and {len(points[0].services.jobs)}"
        " services. Bars: the range of the seeds"
    )
    shapes = heading(LEFT, "Resource offers and shared state, by a service's decision time", subtitle)
    for column, (way, colour) in enumerate(STYLES.items()):
        shapes += legend(LEFT + 130 * column, 56, way, colour)
    if any(it.services.unplaced or it.batch.unplaced for it in points):
        shapes.append(label(LEFT + 580, 66, "Hollow: some jobs still waited at the end"))
    for column, quantity in enumerate(QUANTITIES):
        shapes += _panel(quantity, points, LEFT + column * COLUMN, TOP)
    return document(TOP + PANEL_HEIGHT + 46, shapes)


def _panel(quantity: Quantity, points: Sequence[Point], left: int, top: int) -> list[str]:
    bottom, ticks = top + PANEL_HEIGHT, quantity.ticks
    times = sorted({it.decision_s for it in points})

    def x_of(seconds: float) -> int:
        return round(left + PANEL_WIDTH * (_along(times, seconds) if len(times) > 1 else 0.5))

    def y_of(value: float) -> int:
        return round(bottom - PANEL_HEIGHT * _along(ticks, value))

    shapes = [label(left, top - 11, quantity.title)]
    for tick in ticks:
        name = f"{tick:.0%}" if ticks is FRACTIONS else f"{tick:g} s"
        shapes += grid_line(left - 10, y_of(tick), PANEL_WIDTH + 20, name)
    shapes += [label(x_of(tick), bottom + 19, f"{tick:g} s", anchor="middle") for tick in times]
    shapes.append(label(left + PANEL_WIDTH / 2, bottom + 34, "decision time", anchor="middle", size=11))
    for number, (way, colour) in enumerate(STYLES.items()):
        shift = round(APART * (number - (len(STYLES) - 1) / 2))
        spots = [(x_of(it.decision_s) + shift, y_of(quantity.of(it)), it) for it in points if it.way == way]
        line = " ".join(f"{x},{y}" for x, y, _ in spots)
        shapes.append(polyline(line, colour))
        for x, y, point in spots:
            least, most = map(y_of, point.span(quantity.of))
            fill = "#fff" if quantity.is_lower_bound(point) else colour
            shapes.append(f"<path d='M{x - 2} {least}h4h-2V{most}h-2h4' fill='none' stroke='{colour}'/>")
            shapes.append(f"<circle cx='{x}' cy='{y}' r='2.8' fill='{fill}' stroke='{colour}'/>")
    return shapes


def _along(ticks: Sequence[float], value: float) -> float:
    """Return where a value lies on an axis, from 0 to 1. An axis that begins above 0 is logarithmic."""
    first, last = ticks[0], ticks[-1]
    return log10(max(value, first) / first) / log10(last / first) if first else value / last
