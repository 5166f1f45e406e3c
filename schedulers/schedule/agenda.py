"""When to look at which schedule. PURE. A commit costs the same however many schedules there are."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from sortedcontainers import SortedList

from cluster import keys
from cluster.state import ClusterState, ScheduleView
from schedulers.queue.order import task_id

Name = tuple[str, str]
"""A cluster, and a schedule, task or queued run in it."""


class Agenda:
    """Begins with every schedule of a state to be looked at. Times are seconds since the epoch."""

    def __init__(self, state: ClusterState) -> None:
        self._at: dict[Name, float] = {}
        self._order = SortedList()
        self._parts: dict[Name, list[Name]] = {}
        """The tasks and queued runs of each schedule's open runs..."""
        self._owners: dict[Name, Name] = {}
        """...and the other way round."""
        for cluster in state.cluster_names():
            for name in state.schedules(cluster):
                self.put((cluster, name), -inf)

    def first(self) -> tuple[float, Name]:
        """Return when to look next, and at what; infinity if at nothing."""
        return self._order[0] if self._order else (inf, ("", ""))

    def put(self, name: Name, at: float | None) -> None:
        """Look at a schedule then; None: only when there is news of it."""
        if name in self._at:
            self._order.remove((self._at.pop(name), name))
        if at is not None:
            self._at[name] = at
            self._order.add((at, name))

    def watch(self, name: Name, view: ScheduleView | None) -> None:
        """From now on, news of a schedule's open runs is news of it."""
        for part in self._parts.pop(name, ()):
            self._owners.pop(part, None)
        if view is None or view.progress is None:
            return
        runs = [view.runs[run].record for run in view.progress.record.open if run in view.runs]
        ids = [run.queued for run in runs] + [
            task_id(run.queued, n) for run in runs for n in range(run.count)
        ]
        self._parts[name] = [(view.cluster, each) for each in ids]
        self._owners.update(dict.fromkeys(self._parts[name], name))

    def note(self, changed: Iterable[bytes], now: float) -> None:
        """Take in the keys of a commit."""
        for parsed in filter(None, map(keys.parse, changed)):
            owner = self._owners.get((parsed.cluster, parsed.task or parsed.name))
            if name := (parsed.cluster, parsed.schedule) if parsed.schedule else owner:
                self.put(name, min(now, self._at.get(name, inf)))
