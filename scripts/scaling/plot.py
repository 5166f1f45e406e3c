"""Draws the comparison as an SVG file: a panel for each load, a line for each scaler."""

import math
from collections.abc import Callable, Mapping, Sequence

from scripts.scaling.loads import HOUR_S, TICK_S
from scripts.scaling.simulation import Run
from scripts.svg import COLOURS, MUTED, WIDTH, document, grid_line, heading, label, legend, polyline

LEFT, RIGHT, TOP = 56, 24, 104
PANEL_HEIGHT, PANEL_GAP = 130, 56
POINTS_MAX = 720
SHORT_S = 2 * HOUR_S
"""So much is shown of a load that lasts less than a day."""


def plot(runs: Mapping[str, Mapping[str, Run]], subtitle: str) -> str:
    """Return the file's text. ``runs``: by load, then by scaler."""
    shapes = heading(LEFT, "Tasks that serve, and the load on them", subtitle)
    names = [*zip(next(iter(runs.values())), COLOURS, strict=False), ("load, in fully busy tasks", MUTED)]
    for column, (name, colour) in enumerate(names):
        shapes += legend(LEFT + 190 * column, 56, name, colour)
    for row, (name, by_scaler) in enumerate(runs.items()):
        shapes += _panel(name, list(by_scaler.values()), TOP + row * (PANEL_HEIGHT + PANEL_GAP))
    return document(TOP + len(runs) * (PANEL_HEIGHT + PANEL_GAP) - 20, shapes)


def _panel(name: str, runs: Sequence[Run], top: int) -> list[str]:
    bottom, width, ticks = top + PANEL_HEIGHT, WIDTH - LEFT - RIGHT, len(runs[0].load)
    ticks = ticks if ticks * TICK_S >= 24 * HOUR_S else min(ticks, SHORT_S // TICK_S)
    most = 10 * math.ceil(max(max(*run.serving[:ticks], *run.load[:ticks]) for run in runs) / 10)

    def at(tick: int, value: float) -> str:
        return f"{LEFT + width * tick / ticks:.0f},{bottom - PANEL_HEIGHT * value / most:.0f}"

    shapes, stride = [label(LEFT, top - 8, name, size=14)], math.ceil(ticks / POINTS_MAX)
    for value in (0, most // 2, most):
        shapes += grid_line(LEFT, bottom - PANEL_HEIGHT * value / most, width, str(value))
    for part in range(5):
        hours = ticks * TICK_S / HOUR_S * part / 4
        shapes.append(label(LEFT + width * part / 4, bottom + 15, f"{hours:g} h", anchor="middle"))
    area = " ".join(at(tick, max(runs[0].load[tick : tick + stride])) for tick in range(0, ticks, stride))
    shapes.append(f"<polygon points='{at(0, 0)} {area} {at(ticks, 0)}' fill='{MUTED}'/>")
    for run, colour in reversed(list(zip(runs, COLOURS, strict=False))):
        shapes.append(polyline(_steps(run.serving[:ticks], at), colour))
    return shapes


def _steps(counts: Sequence[int], at: Callable[[int, float], str]) -> str:
    changes = (tick for tick in range(1, len(counts)) if counts[tick] != counts[tick - 1])
    corners = (f"{at(tick, counts[tick - 1])} {at(tick, counts[tick])}" for tick in changes)
    return " ".join([at(0, counts[0]), *corners, at(len(counts), counts[-1])])
