"""Completes a trace to a scenario: adds a number of machines, and a share for each user."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate

from scripts.replay.trace import MACHINE, PRIORITY_MAX, Array, Size

LOW_CEILING = 1
AMOUNT_MAX = (1 << 32) - 1
"""Of a guarantee or a maximum."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Team:
    weight: int = 1
    guaranteed: Size | None = None
    maximum: Size | None = None
    ceiling: int = PRIORITY_MAX


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    arrays: Sequence[Array]
    """In the order of arrival."""
    teams: Mapping[str, Team]
    machines: int

    @property
    def total(self) -> int:
        """Return the cluster's amount of either resource."""
        return self.machines * MACHINE

    @property
    def scarcer(self) -> int:
        """Return the index in a ``Size`` of the resource that is in more demand."""
        work = _work(self.arrays)
        return work.index(max(work))


def scenario_of(arrays: Sequence[Array], load: float) -> Scenario:
    """``load``: the mean demand for the scarcer resource, as a multiple of what the machines have.

    From the largest user down, they get in turn: a guarantee of half their mean demand; weight 2; a maximum
    of half their peak demand; a low ceiling. No guarantee or maximum is smaller than a task of its team.
    """
    span_s = max(it.submit_s + max(it.durations_s) for it in arrays) - arrays[0].submit_s
    of_team: dict[str, list[Array]] = {}
    for array in arrays:
        of_team.setdefault(array.team, []).append(array)
    teams = {}
    for place, (name, own) in enumerate(sorted(of_team.items(), key=lambda it: -max(_work(it[1])))):
        teams[name] = (
            Team(guaranteed=_half([int(work // span_s) for work in _work(own)], own)),
            Team(weight=2),
            Team(maximum=_half(_peak(own), own)),
            Team(ceiling=LOW_CEILING),
        )[place % 4]
    machines = max(1, round(max(_work(arrays)) / span_s / MACHINE / load))
    return Scenario(arrays=arrays, teams=teams, machines=machines)


def _work(arrays: Sequence[Array]) -> list[float]:
    return [sum(it.size[resource] * sum(it.durations_s) for it in arrays) for resource in (0, 1)]


def _peak(arrays: Sequence[Array]) -> list[int]:
    """Return the most that is in use at once if nothing waits."""
    peaks = []
    for resource in (0, 1):
        changes: Counter[float] = Counter()
        for array in arrays:
            for duration_s in array.durations_s:
                changes[array.submit_s] += array.size[resource]
                changes[array.submit_s + duration_s] -= array.size[resource]
        peaks.append(max(accumulate(changes[at] for at in sorted(changes))))
    return peaks


def _half(amounts: Sequence[int], arrays: Sequence[Array]) -> Size:
    halves = (max(amounts[each] // 2, *(it.size[each] for it in arrays)) for each in (0, 1))
    return Size(*(min(half, AMOUNT_MAX) for half in halves))
