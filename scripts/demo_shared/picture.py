"""Plots the CPU that each team's tasks claimed over time, from the journal's history, as an SVG file."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from scripts.svg import COLOURS, WIDTH, document, grid_line, heading, label, legend
from synod.history.format import Commit
from tests.chaos.history.placements import Placements

LEFT, RIGHT, TOP, GAP = 56, 250, 84, 50
CORE, CORE_HEIGHT = 1024, 18


class Moment(NamedTuple):
    seconds: float
    cpu: Counter[tuple[str, str]]
    """By team and instance."""

    def of(self, teams: Iterable[str], instance: str = "") -> int:
        return sum(cpu for (team, on), cpu in self.cpu.items() if team in teams and instance in ("", on))


def moments(timed: Iterable[tuple[float, Commit]]) -> list[Moment]:
    """Return each change of the claims, from the first task on."""
    placements, found = Placements(), list[Moment]()
    for seconds, commit in timed:
        cpu = Counter[tuple[str, str]]()
        for name, instance in placements.fold([commit]).instances.items():
            for task in instance.claims():
                cpu[task.get("team", ""), name] += task["cpu"]
        if cpu != (found[-1].cpu if found else Counter()):
            found.append(Moment(seconds, cpu))
    return [Moment(each.seconds - found[0].seconds, each.cpu) for each in found]


def picture(history: Sequence[Moment], teams: Mapping[str, Sequence[str]], cores_each: int) -> str:
    """``teams``: the lines of each one's legend, from the lowest band up."""
    instances = sorted({instance for moment in history for _, instance in moment.cpu})
    panels = [("the cluster", "", cores_each * len(instances))]
    panels += [(f"agent {number}", name, cores_each) for number, name in enumerate(instances, 1)]
    shapes = heading(
        LEFT,
        "Cores reserved by each team's tasks",
        "One run of make demo-shared, drawn from the journal's history",
    )
    top = TOP
    for title, instance, cores in panels:
        shapes += [label(LEFT, top - 8, title, size=14), *_panel(history, list(teams), instance, cores, top)]
        top += cores * CORE_HEIGHT + GAP
    for row, (number, (team, lines)) in enumerate(reversed(list(enumerate(teams.items())))):
        x, y = WIDTH - RIGHT + 14, TOP + 56 * row
        shapes += legend(x, y, f"{team}: {lines[0]}", COLOURS[number])
        shapes += [label(x + 18, y + 10 + 16 * line, text) for line, text in enumerate(lines[1:], 1)]
    return document(top - GAP // 3, shapes)


def _panel(history: Sequence[Moment], teams: Sequence[str], instance: str, cores: int, top: int) -> list[str]:
    bottom, width, seconds = top + cores * CORE_HEIGHT, WIDTH - LEFT - RIGHT, history[-1].seconds + 3
    shapes = []
    for level in range(0, cores + 1, 2):
        shapes += grid_line(LEFT, bottom - level * CORE_HEIGHT, width, str(level))
    for second in range(0, int(seconds), 30 if seconds > 120 else 10):
        shapes.append(label(LEFT + width * second / seconds, bottom + 15, f"{second} s", anchor="middle"))
    for count in range(len(teams), 0, -1):  # each covers the one before
        steps = {
            round(LEFT + width * it.seconds / seconds): round(
                CORE_HEIGHT * it.of(teams[:count], instance) / CORE
            )
            for it in history
        }
        path = "".join(f"H{x}V{bottom - height}" for x, height in steps.items())
        shapes.append(
            f"<path d='M{LEFT} {bottom}{path}H{LEFT + width}V{bottom}z' fill='{COLOURS[count - 1]}'/>"
        )
    return shapes
