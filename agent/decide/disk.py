"""When a file system is short of bytes or inodes, and whose fault that is. PURE.

The journal may share it, so the lines follow from the journal's reserve. From more room to less, an agent

1. measures its tasks, once ``Lines.short`` is seconds away;
2. below ``Lines.short``: takes no tasks, and deletes what stopped ones have left;
3. below ``Lines.critical``, or about to be: stops tasks, the furthest over its claim first;
4. below ``Lines.needed``: stops every task that explains the loss, without waiting for deletions.

A task is stopped only if that helps: it holds much, or it explains the recent loss. So a disk that somebody
else has filled costs few tasks, or none.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from agent.decide.model import LocalTask
from cluster.records.disk import DISK_LIMIT, DISK_PRESSURE
from journal.storage.sizing import free_bytes_needed

MIB = 1 << 20
INODES_NEEDED = 15_000
LOOK_S_MIN, LOOK_S_MAX = 0.05, 1.0
NOTICE_S = 5.0
"""Tasks are measured from this long before the file system is short, and for this long afterwards."""
STOP_S = 0.5
"""What it takes to find a task and to kill it."""
MARKS = 3
"""The recent loss is that since the oldest of this many marks, each ``Lines.much`` below the one before."""
BRISK_S = 60.0
"""If ``Lines.much`` takes longer to go, writes alone are no evidence until ``Lines.needed`` is reached."""
SMALL_PART = 64
"""A stopped task that holds less than this part of ``Lines.much`` is not worth its logs."""


class Resource(NamedTuple):
    """Bytes or inodes."""

    is_bytes: bool
    rate_max: int
    """What tasks can take in a second. The agent looks before they could have crossed the next line."""

    def shown(self, amount: int) -> str:
        return f"{-(-amount // MIB):,} MiB" if self.is_bytes else f"{amount:,} inodes"


BYTES, INODES = Resource(True, 2048 * MIB), Resource(False, 100_000)


class Lines(NamedTuple):
    """Amounts of free room, least first."""

    needed: int
    critical: int
    short: int
    recovered: int
    much: int
    """Not a line: the least that counts as a loss, or as worth stopping a task for."""


_NO_LINES = Lines(0, 0, 0, 0, 1)


def lines_of(resource: Resource, capacity: int) -> Lines:
    """On a file system that is too small for a journal, half of it is for tasks."""
    needed = min(free_bytes_needed(capacity) if resource.is_bytes else INODES_NEEDED, capacity // 4)
    return Lines(needed, needed * 3 // 2, 2 * needed, needed * 9 // 4, max(needed // 12, 1))


class Use(NamedTuple):
    """What a task takes of one resource of one file system."""

    held: int = 0
    """What deleting the task frees."""
    claim: int = 0
    kept: int = 0
    """A counter of the growth of what outlives it: pinned volumes, and open files outside its directories."""
    written: int = 0
    """A counter of what its processes have written, wherever to. Overwriting counts too."""
    is_running: bool = True
    """False: it has stopped or is being killed, so what it holds is about to be free."""
    is_complete: bool = True
    """False: its first measurement is under way, and ``held`` is what that has found so far."""


class _Mark(NamedTuple):
    free: int
    uses: dict[str, Use]
    at: float = 0.0


@dataclass
class Gauge:
    """One resource of one file system. Times are monotonic."""

    resource: Resource
    lines: Lines = _NO_LINES
    free: int = 0
    is_short: bool = False
    is_watched: bool = False
    _at: float | None = None
    _rates: tuple[float, float] = (0.0, 0.0)
    _watched_until: float = float("-inf")
    _marks: deque[_Mark] = field(default_factory=lambda: deque(maxlen=MARKS))

    def observe(self, now: float, free: int, capacity: int) -> None:
        """``capacity`` 0: the file system has no such limit, as Btrfs has none for inodes."""
        if self._at is not None and now > self._at:
            self._rates = self._rates[1], max(self.free - free, 0) / max(now - self._at, LOOK_S_MIN)
        self._at, self.free, self.lines = now, free, lines_of(self.resource, capacity)
        line = self.lines.recovered if self.is_short else self.lines.short
        self.is_short = capacity > 0 and (free < line or self._deficit > 0)
        if self.is_short or free - self._rates[1] * NOTICE_S < self.lines.short:
            self._watched_until = now + NOTICE_S
        self.is_watched = now < self._watched_until
        if not self.is_watched:
            self._marks.clear()

    @property
    def _deficit(self) -> float:
        """A rate counts if it has lasted for two looks: one large file, once written, is no emergency."""
        return self.lines.critical - (self.free - min(self._rates) * STOP_S)

    @property
    def pause_s(self) -> float:
        """Return how long the next look can wait."""
        if not self.lines.needed:
            return LOOK_S_MAX
        return min(max((self.free - self.lines.critical) / self.resource.rate_max, LOOK_S_MIN), LOOK_S_MAX)

    @property
    def has_moved(self) -> bool:
        """Say whether tasks have to be measured now."""
        return self.is_watched and (
            not self._marks or abs(self._marks[-1].free - self.free) >= self.lines.much
        )

    def to_clear(self, uses: Mapping[str, Use]) -> list[str]:
        """Return the stopped tasks whose files have to go: the largest, until there is room."""
        lacking, tasks = self.lines.recovered - self.free + max(self._deficit, 0), []
        for task, use in sorted(uses.items(), key=lambda item: -item[1].held):
            if self.is_short and lacking > 0 and self._is_to_be_freed(use):
                tasks.append(task)
                lacking -= use.held
        return tasks

    def _is_to_be_freed(self, use: Use) -> bool:
        return not use.is_running and use.held * SMALL_PART > self.lines.much

    def victims(self, uses: Mapping[str, Use], *, is_freeing: bool) -> list[str]:
        """Take in a measurement of the tasks; return those to stop.

        ``is_freeing``: room may be on its way that ``uses`` does not show.
        """
        for mark in self._marks:
            mark.uses.update({task: use for task, use in _complete(uses).items() if task not in mark.uses})
        tasks = self._choose(uses, is_freeing) if self._deficit > 0 else []
        # After a stop, the next task has to explain a further loss.
        if tasks or (self._marks and self.free - self._marks[-1].free >= self.lines.much):
            self._marks.clear()
        if self.has_moved:
            self._marks.append(_Mark(self.free, _complete(uses), self._at or 0.0))
        return tasks

    def _choose(self, uses: Mapping[str, Use], is_freeing: bool) -> list[str]:
        lines, running = self.lines, {task: use for task, use in uses.items() if use.is_running}
        mark = self._marks[0] if self._marks else _Mark(self.free, {})
        if (loss := mark.free - self.free) < lines.much:
            if not self._marks or self.free >= lines.critical:
                return []  # the next measurement shows who is growing
            loss = 0
        pairs = {task: (mark.uses[task], use) for task, use in running.items() if task in mark.uses}
        kept = {task: new.kept - old.kept for task, (old, new) in pairs.items()}
        grown = {task: new.held - old.held + kept[task] for task, (old, new) in pairs.items()}
        suspects = _explaining(grown, loss)
        # Deleting other tasks' files would only give more room to one that fills what outlives it.
        if elsewhere := _explaining(kept, loss) if suspects else self._writing_in_step(running):
            return elsewhere

        deficit = self._deficit - sum(use.held for use in uses.values() if self._is_to_be_freed(use))
        # Placement does not count claims, so one can be larger than all that stopping others would free.
        excess = sum(max(use.held - use.claim, 0) for use in running.values())
        tasks = [
            task
            for task in suspects
            if self.free < lines.needed or running[task].claim - running[task].held > excess
        ]
        deficit -= sum(running[task].held for task in tasks)
        for task, use in sorted(running.items(), key=lambda item: item[1].claim - item[1].held):
            is_large = use.held - use.claim >= lines.much and not is_freeing
            if deficit > 0 and task not in tasks and (is_large or task in suspects):
                tasks.append(task)
                deficit -= use.held
        return tasks

    def _writing_in_step(self, running: dict[str, Use]) -> list[str]:
        """Return the tasks whose writes have matched each recent loss, though their files are unknown.

        One match means nothing: given time, any task that overwrites will have written as much as was lost.
        """
        marks = [*self._marks, _Mark(self.free, running, self._at or 0.0)]
        steps = [(old, new) for old, new in pairwise(marks) if old.free - new.free >= self.lines.much]
        tasks = {*running} if len(steps) > 1 else set()
        for old, new in steps:
            if new.at - old.at > BRISK_S and self.free >= self.lines.needed:
                return []
            loss, known = old.free - new.free, running.keys() & old.uses.keys() & new.uses.keys()
            written = {task: new.uses[task].written - old.uses[task].written for task in known}
            # Who writes much more than was lost is overwriting, as a database does.
            tasks &= {*_explaining({task: size for task, size in written.items() if size <= 2 * loss}, loss)}
        return sorted(tasks)


def _complete(uses: Mapping[str, Use]) -> dict[str, Use]:
    return {task: use for task, use in uses.items() if use.is_complete and use.is_running}


def _explaining(amounts: Mapping[str, int], loss: int) -> list[str]:
    """Return the tasks with the largest amounts, if all together make up half of a loss."""
    if not loss or 2 * sum(max(amount, 0) for amount in amounts.values()) < loss:
        return []
    largest = max(amounts.values())
    return [task for task, amount in amounts.items() if 2 * amount >= largest]


def claim_bytes(local: LocalTask, inside: list[LocalTask]) -> int:
    """Return a task's limit; 0: none. An executor also has those of the live tasks ``inside`` it."""
    own, *others = (each.definition.disk_mib(each.task.overrides) for each in (local, *inside))
    return (own + sum(others)) * MIB if all(others) else 0


def over_limit(used: int, claim: int) -> str:
    return f"{DISK_LIMIT}: the task wrote {BYTES.shown(used)}, and its limit is {BYTES.shown(claim)}"


def under_pressure(gauge: Gauge, path: str, use: Use, elsewhere: str) -> str:
    """``elsewhere``: the path outside the task's directories that has grown most."""
    shown = gauge.resource.shown
    claim = f"its claim of {shown(use.claim)}" if use.claim else "no claim"
    what = f"held {shown(use.held)} with {claim}" if use.held >= gauge.lines.much else "was filling it"
    elsewhere = "".join(filter(str.isprintable, elsewhere[:200]))  # a file's name need not be UTF-8
    where = f"; it wrote to {elsewhere}, which stays" if elsewhere and use.kept > use.held else ""
    return (
        f"{DISK_PRESSURE}: the disk of {path} had only {shown(gauge.free)} free, and the task {what}{where}"
    )


def trouble(gauge: Gauge, path: str) -> str:
    """The text has no current amount: each change of it is a write to the journal."""
    wanted = gauge.resource.shown(gauge.lines.recovered)
    return f"the disk of {path} is nearly full: delete files or enlarge it until {wanted} are free"
