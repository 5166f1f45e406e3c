"""Draws the teams' shares over time as an SVG file: a panel for each policy, a band for each large team."""

from collections import Counter
from collections.abc import Mapping, Sequence
from statistics import fmean

from scripts.replay.report import CREDIT, Run
from scripts.replay.scenario import Scenario
from scripts.replay.trace import PRIORITY_MAX, Size
from scripts.svg import COLOURS, MUTED, WIDTH, document, grid_line, heading, label, legend

PANEL_HEIGHT, PANEL_GAP = 170, 56
LEFT, RIGHT, TOP = 56, 230, 84
TEAMS_SHOWN = 6
POINTS_MAX = 180
HOUR_STEPS = (1, 2, 5, 10, 20, 50, 100, 1_000, 10_000)


def plot(runs: Mapping[str, Run], subtitle: str) -> str:
    """Return the file's text."""
    first, use = next(iter(runs.values())), Counter[str]()
    scenario, seconds = first.simulation.scenario, max(run.simulation.now for run in runs.values())
    for attempt in first.simulation.attempts:
        use[attempt.array.team] += attempt.array.size[scenario.scarcer] * int(
            attempt.ends_s - attempt.started_s
        )
    teams = [team for team, _ in use.most_common(TEAMS_SHOWN)]
    height = TOP + len(runs) * (PANEL_HEIGHT + PANEL_GAP)
    shapes = [
        *heading(LEFT, f"Each team's share of the cluster's {Size._fields[scenario.scarcer]}", subtitle),
        label(LEFT, height - 12, CREDIT),
    ]
    for number, (name, run) in enumerate(runs.items()):
        shapes += _panel(name, run, teams, TOP + number * (PANEL_HEIGHT + PANEL_GAP), seconds)
    names = [*(f"{team}: {_share(scenario, team)}" for team in teams), "all other teams"]
    for row, (name, colour) in enumerate(reversed(list(zip(names, _colours(teams), strict=True)))):
        shapes += legend(WIDTH - RIGHT + 14, TOP + 20 * row, name, colour)
    return document(height, shapes)


def _panel(name: str, run: Run, teams: Sequence[str], top: int, seconds: float) -> list[str]:
    bottom, width, samples = top + PANEL_HEIGHT, WIDTH - LEFT - RIGHT, run.watch.shares
    shapes, stride = [label(LEFT, top - 8, name, size=14)], len(samples) // POINTS_MAX + 1
    for part in (0, 0.5, 1):
        shapes += grid_line(LEFT, bottom - part * PANEL_HEIGHT, width, f"{part:.0%}")
    step = next((step for step in HOUR_STEPS if seconds / 3600 / step <= 10), HOUR_STEPS[-1])
    for hour in range(0, int(seconds / 3600) + 1, step):
        shapes.append(label(LEFT + width * hour * 3600 / seconds, bottom + 15, f"{hour} h", anchor="middle"))
    groups = [samples[at : at + stride] for at in range(0, len(samples), stride)]
    for count, colour in reversed(list(enumerate(_colours(teams), 1))):  # each covers the one before
        points = []
        for group in groups:
            part = fmean(
                sum(it for team, it in parts.items() if count > len(teams) or team in teams[:count])
                for _, parts in group
            )
            points.append(f"{LEFT + width * group[0][0] / seconds:.0f},{bottom - PANEL_HEIGHT * part:.0f}")
        end = f"{LEFT + width * run.simulation.now / seconds:.0f},{bottom}"
        shapes.append(f"<polygon points='{LEFT},{bottom} {' '.join(points)} {end}' fill='{colour}'/>")
    return shapes


def _colours(teams: Sequence[str]) -> list[str]:
    return [*COLOURS[: len(teams)], MUTED]


def _share(scenario: Scenario, name: str) -> str:
    team = scenario.teams[name]
    for word, amounts in (("guaranteed", team.guaranteed), ("maximum", team.maximum)):
        if amounts:
            return f"{word} {amounts[scenario.scarcer] / scenario.total:.0%}"
    return f"priority at most {team.ceiling}" if team.ceiling < PRIORITY_MAX else f"weight {team.weight}"
