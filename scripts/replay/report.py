"""Judges the scheduler's run, and puts its figures beside those of the other policies."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from math import ceil

from scripts.replay.real import Real
from scripts.replay.simulation import Simulation
from scripts.replay.trace import MACHINE, Array, Size
from scripts.replay.watch import PREEMPTIONS_MAX, Longest, Watch

CREDIT = "Workload adapted from Google's cluster trace clusterdata-2011-2, © Google, CC BY 4.0"
UTILIZATION_MIN = 0.9
PASSED_OVER_S_MAX = 660.0
"""Room is held after 60 s; but only so many may have a hold, and another's lasts up to 600 s."""
DENIED_S_MAX = 120.0
"""A search for victims that found none is repeated within 30 s. The check is made once a minute."""

PRIORITIES = {"9 to 11": 9, "2 to 8": 2, "0 and 1": 0}
SIZES = {"over 1/4": MACHINE // 4 + 1, "1/16 to 1/4": MACHINE // 16, "under 1/16": 0}
"""Classes, each with its lowest value."""


@dataclass(frozen=True)
class Run:
    simulation: Simulation
    watch: Watch

    @cached_property
    def waits_s(self) -> dict[tuple[Array, int], float]:
        """Return each task's time in the queue, before all its attempts together."""
        waits: dict[tuple[Array, int], float] = {}
        for it in self.simulation.attempts:
            waits[it.array, it.index] = waits.get((it.array, it.index), 0.0) + it.waited_s
        return waits

    @property
    def wasted(self) -> float:
        """Return the part of all use of the scarcer resource that went to preempted attempts."""
        scarcer, attempts = self.simulation.scenario.scarcer, self.simulation.attempts
        work = [(it.array.size[scarcer] * (it.ends_s - it.started_s), it.preempted_s) for it in attempts]
        return sum(it for it, stopped in work if stopped is not None) / sum(it for it, _ in work)


def promises(run: Run) -> Iterator[tuple[bool, str]]:
    """Yield whether each promise was kept, and its text. The first two would have ended the run."""
    watch, most = run.watch, max(run.simulation.preemptions.values(), default=0)
    yield True, "No maximum was exceeded, and no machine oversubscribed"
    yield True, "Every task finished, exactly once"
    yield most <= PREEMPTIONS_MAX, f"No task was preempted more than {PREEMPTIONS_MAX} times (most: {most})"
    yield _within(watch.passed_over, PASSED_OVER_S_MAX, "The first in line is overtaken, with no room held,")
    yield _within(watch.denied, DENIED_S_MAX, "A task that fits, or outranks enough others, waits")
    yield (
        watch.allowed.mean is None or watch.allowed.mean > UTILIZATION_MIN,
        f"More than {UTILIZATION_MIN:.0%} of the scarcer resource is used while work waits"
        f" ({_percent(watch.allowed.mean)})",
    )


def _within(longest: Longest, most_s: float, text: str) -> tuple[bool, str]:
    culprit = f", job {longest.array.job} until {longest.until_s:.0f} s" if longest.array else ""
    return (
        longest.seconds <= most_s,
        f"{text} for at most {most_s:g} s (longest: {longest.seconds:.0f} s{culprit})",
    )


def tables(runs: Mapping[str, Run]) -> Iterator[str]:
    """Yield lines of Markdown."""
    resource = Size._fields[next(iter(runs.values())).simulation.scenario.scarcer]
    figures: dict[str, Callable[[Run], str]] = {
        f"{resource} used while work waits": lambda it: _percent(it.watch.allowed.mean),
        "preemptions": lambda it: f"{it.simulation.preemptions.total():,}",
        f"{resource} time lost to them": lambda it: _percent(it.wasted),
        "longest overtaking with no room held": lambda it: duration(it.watch.passed_over.seconds),
        "longest overtaking, room held or not": lambda it: duration(it.watch.overtaken.seconds),
        "longest wait with a right to room": lambda it: duration(it.watch.denied.seconds),
        "last task ends after": lambda it: duration(it.simulation.now),
    }
    yield from _table(["", *runs], ([name, *map(each, runs.values())] for name, each in figures.items()))
    yield "Waiting time of a task: median / 99th percentile / longest\n"
    yield from _waits(runs, "priority", PRIORITIES, lambda array: array.priority)
    yield from _waits(runs, "part of a machine", SIZES, lambda array: max(array.size))


def cost(real: Real, run: Run) -> Iterator[str]:
    rounds, holds = sorted(real.rounds_s), real.holds
    decisions = len(run.simulation.attempts) + run.simulation.preemptions.total()
    for kind, purpose in (("preempting", "after preempting"), ("waiting", "while tasks finish")):
        yield f"Holds {purpose}: {holds[f'{kind} taken']:,}, of which {holds[f'{kind} used']:,} became a task"
    yield f"The longest hold after preempting lasted {duration(real.longest_preempting_s)}"
    if followers := real.relays.did:
        yield "Tasks placed ahead in relays: " + ", ".join(f"{n:,} {what}" for what, n in followers.items())
    median, high, most = (1000 * _quantile(rounds, part) for part in (0.5, 0.99, 1))
    yield f"Scheduler's CPU: {1000 * sum(rounds) / decisions:.1f} ms per start or preemption"
    yield f"{len(rounds):,} rounds: median {median:.1f} ms, 99th percentile {high:.0f} ms, most {most:.0f} ms"


def duration(seconds: float) -> str:
    if seconds < 120:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.1f} h"


def _waits(
    runs: Mapping[str, Run], title: str, classes: Mapping[str, int], measure: Callable[[Array], int]
) -> Iterator[str]:
    def class_of(array: Array) -> str:
        return next(name for name, least in classes.items() if measure(array) >= least)

    rows = []
    for name in classes:
        waits = [
            sorted(wait_s for (array, _), wait_s in run.waits_s.items() if class_of(array) == name)
            for run in runs.values()
        ]
        if waits[0]:
            cells = (" / ".join(duration(_quantile(it, part)) for part in (0.5, 0.99, 1)) for it in waits)
            rows.append([name, f"{len(waits[0]):,}", *cells])
    return _table([title, "tasks", *runs], rows)


def _table(header: list[str], rows: Iterable[list[str]]) -> Iterator[str]:
    lines = [header, *rows]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for cells in (header, ["-" * width for width in widths], *lines[1:]):
        yield f"| {' | '.join(map(str.ljust, cells, widths, strict=True))} |"
    yield ""


def _quantile(ordered: Sequence[float], part: float) -> float:
    return ordered[ceil(part * len(ordered)) - 1]


def _percent(part: float | None) -> str:
    return "nothing waited" if part is None else f"{part:.1%}"
