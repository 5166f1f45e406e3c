"""Finds the workloads that fill a disk with files never seen open: empty or merely allocated ones. PURE.

No counter of a process shows those. So after each loss of room, the places where tasks may write are searched
for new files. That is weaker evidence than a ``Gauge`` has, and it takes more of it.
"""

from collections.abc import Mapping
from dataclasses import field
from typing import NamedTuple

from agent.decide.disk import BRISK_S, Gauge, Lines, Workload, explaining, printable
from journal.util.lazy import dataclass


class NewFiles(NamedTuple):
    """What has appeared of one resource, since the last search began, where a workload may write."""

    own: int
    """Its own user's, or in volumes that no other work here writes to."""
    nearby: int
    """With what anybody may have made."""
    started_at: float = 0.0
    """Of its newest task."""
    is_running: bool = True


class Loss(NamedTuple):
    """Since the last search began. Room may go on being lost during this one."""

    at_start: int
    at_end: int
    seconds: float
    given: int = 0
    """What the ballast has given during this one. That room does not excuse who made it necessary."""


@dataclass
class Suspects:
    """Of one gauge: the workloads whose new files matched the last loss."""

    gauge: Gauge
    has_ballast: bool = False
    _taken: dict[Workload, int] = field(default_factory=dict)
    """By their own files, in all the losses in a row that those have matched."""
    _were_nearby: set[Workload] = field(default_factory=set)

    def clear(self) -> None:
        self._taken, self._were_nearby = {}, set()

    def culprits(self, files: Mapping[Workload, NewFiles], loss: Loss) -> dict[Workload, bool]:
        """Take in a search; return the workloads to stop, each with whether the files are surely its own."""
        if loss.at_start < self.gauge.lines.much:
            return {}
        # Who has made much more than was lost deletes as well, as a database does.
        most = 2 * max(loss.at_start, loss.at_end)
        own = {workload: new.own for workload, new in files.items() if new.own <= most}
        taken = {each: self._taken.get(each, 0) + own[each] for each in explaining(own, loss.at_start)}
        nearby = {workload for workload, new in files.items() if loss.at_start <= 2 * new.nearby <= 2 * most}
        if taken:
            culprits = [each for each in taken if self._must_stop(each, files[each], taken[each], loss)]
        else:
            culprits = self._likeliest(nearby, files, loss.given)
        self._taken, self._were_nearby = taken, set() if culprits else nearby
        return dict.fromkeys(culprits, bool(taken))

    def _must_stop(self, workload: Workload, new: NewFiles, taken: int, loss: Loss) -> bool:
        """One loss may be all that it wants, and stopping it frees nothing."""
        gauge, lines = self.gauge, self.gauge.lines
        is_brisk = new.own * BRISK_S >= lines.much * loss.seconds
        line = max(min(lines.kept, lines.recovered + taken) if is_brisk else 0, lines.critical)
        free = gauge.free_soon - loss.given
        return new.is_running and free < (line if workload in self._taken else lines.needed)

    def _likeliest(
        self, nearby: set[Workload], files: Mapping[Workload, NewFiles], given: int
    ) -> list[Workload]:
        """If one has just ended, it may have been that, and no further ones start."""
        gauge = self.gauge
        if gauge.free_soon >= gauge.lines.critical or not all(files[each].is_running for each in nearby):
            return []
        again = sorted(nearby & self._were_nearby, key=lambda each: (files[each].started_at, each))
        if gauge.free - given >= gauge.lines.needed:
            return again[-1:]
        # The journal cannot wait for them to be tried one by one, and the ballast must not go to the culprit.
        return sorted(nearby) if self.has_ballast else again


def is_urgent(lines: Lines, before: int, free: int) -> bool:
    """Say whether the journal has stopped, by a loss of half the room that it needs, or more."""
    return free < lines.needed <= 2 * (before - free)


def under_pressure(gauge: Gauge, path: str, largest: str, *, is_certain: bool) -> str:
    whose = "the task's new files were filling it"
    whose = whose if is_certain else "new files were filling it where this task, or another, may write"
    return f"{gauge.pressure_on(path)}, and {whose}, such as {printable(largest)}"
