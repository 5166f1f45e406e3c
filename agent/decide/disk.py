"""Disk pressure: detects a file system that is low on bytes or inodes, and the tasks responsible. PURE.

The journal may share it, so the lines follow from the journal's reserve. From more room to less, an agent

1. measures its tasks, once ``Lines.low`` is seconds away;
2. below ``Lines.low``: deletes what stopped tasks have left;
3. below ``Lines.kept``, or about to be: stops brisk writers of files that stay. Their room does not come
   back, so they must end while the machine is still ready, and their retries are refused (``workload_of``);
4. below ``Lines.short``: takes no tasks;
5. below ``Lines.critical``, or about to be: stops pulls and fetches, or else tasks, the furthest over its
   claim first;
6. below ``Lines.needed``: stops every task that explains the loss, without waiting for deletions.

A task that is too quick for all this can leave a machine not ready. Its retries then get no other machine
(``Gauge.was_filled_by``), and the journal gets the ``ballast``. ``new_files`` has the rules for tasks whose
writes cannot be seen.

A task is stopped only if that helps: it holds much, or it explains the recent loss. So a disk that somebody
else has filled costs few tasks, or none.
"""

from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping
from dataclasses import field
from itertools import pairwise
from math import inf
from typing import NamedTuple

from agent.decide.model import LocalTask
from cluster.records import StopCode, TaskStatus
from cluster.records.disk import DISK_LIMIT, DISK_PRESSURE, is_eviction
from cluster.records.instances import workload_name
from cluster.records.tasks import SERVICE_GROUP
from journal.storage.sizing import free_bytes_needed
from journal.util.lazy import dataclass

MIB = 1 << 20
INODES_NEEDED = 15_000
LOOK_S_MIN, LOOK_S_MAX = 0.05, 1.0
NOTICE_S = 5.0
"""Tasks are measured from this long before the file system is low, and for this long afterwards."""
STOP_S = 0.5
"""What it takes to find a task and to kill it."""
MARKS = 3
"""The recent loss is that since the oldest of this many marks, each ``Lines.much`` below the one before."""
BRISK_S = 60.0
"""If ``Lines.much`` takes longer to go, there is time for an operator: nobody is stopped early, and writes
alone are no evidence until ``Lines.needed`` is reached."""
MATCH_PART = 10
"""Writes alone stop a task early only if they differ from the loss by no more than this part of it."""
CLEANUP_S = 10.0
"""What it takes until the room of a cancelled pull or fetch is back."""
HISTORY_S = 900
REFUSED_MAX = 100
"""Workloads that a gauge refuses at once; the oldest is forgotten."""
QUICK_S = 600.0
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
    kept: int
    low: int
    much: int
    """Not a line: the least that counts as a loss, or as worth stopping a task for."""


_NO_LINES = Lines(0, 0, 0, 0, 0, 0, 1)


def lines_of(resource: Resource, capacity: int) -> Lines:
    """On a file system that is too small for a journal, half of it is for tasks."""
    needed = min(free_bytes_needed(capacity) if resource.is_bytes else INODES_NEEDED, capacity // 4)
    recovered, step = needed * 9 // 4, min(needed, capacity // 16)
    kept, low = recovered + step, recovered + 2 * step
    return Lines(needed, needed * 3 // 2, 2 * needed, recovered, kept, low, max(needed // 12, 1))


Workload = tuple[str, str, str]


def workload_of(local: LocalTask) -> Workload:
    return local.task.team, local.task.group, local.task.task_definition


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
    is_loading: bool = False
    """Its image or its inputs are being fetched, to where no task is measured."""
    workload: Workload = ("", "", "")
    measured_at: float = inf
    """When the measurement of ``kept`` began. That of a large volume is minutes old."""
    appended: int = 0
    """The part of ``kept`` that is never old: the growth of the files that it has open in its volumes."""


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
    owed: int = 0
    """To the ballast. A machine that is ready again may be filled again at once, so that comes first."""
    refused: deque[Workload] = field(default_factory=lambda: deque(maxlen=REFUSED_MAX))
    """Those of which a task was stopped for files that stay. None of them starts while room is low."""
    writers_stopped_at: float = -inf
    """When tasks were last stopped that explain a loss with files that stay."""
    _at: float | None = None
    _had_deficit: bool = False
    _spares_until: float = float("-inf")
    """A pull has been stopped, so tasks that merely hold much are not."""
    _spares_up_to: int = 0
    """What a writer has left that was stopped in this shortage. Tasks that hold less did not cause it."""
    _before_low: _Mark | None = None
    """The last measurement with enough room, or else the first."""
    _rates: tuple[float, float] = (0.0, 0.0)
    _watched_until: float = float("-inf")
    _marks: deque[_Mark] = field(default_factory=lambda: deque(maxlen=MARKS))
    _started_over_at: float = float("-inf")
    _history: deque[tuple[float, int]] = field(default_factory=lambda: deque(maxlen=HISTORY_S))
    """Times, a second or more apart, and the room that was free then."""

    def observe(self, now: float, free: int, capacity: int) -> None:
        """``capacity`` 0: the file system has no such limit, as Btrfs has none for inodes."""
        if self._at is not None and now > self._at:
            self._rates = self._rates[1], max(self.free - free, 0) / max(now - self._at, LOOK_S_MIN)
        self._at, self.free, self.lines = now, free, lines_of(self.resource, capacity)
        if not self._history or now >= self._history[-1][0] + 1:
            self._history.append((now, free))
        line = self.lines.recovered if self.is_short else self.lines.short
        self.is_short = capacity > 0 and (free < line or self._deficit > 0 or self.owed > 0)
        if self.is_short or free - self._rates[1] * NOTICE_S < self.lines.low:
            self._watched_until = now + NOTICE_S
        self.is_watched = now < self._watched_until
        if not self.is_short:
            self._spares_until, self._spares_up_to = float("-inf"), 0
        if not self.is_watched:
            self.refused.clear()
            # One mark stays, to tell whose volume has grown if all the room goes at once.
            self._mark_only(self._marks[-1].uses if self._marks else {})

    def _mark_only(self, uses: dict[str, Use]) -> None:
        self._marks.clear()
        self._marks.append(_Mark(self.free, uses, self._at or 0.0))

    @property
    def is_low(self) -> bool:
        return self.is_short or self.free_soon < self.lines.low

    def refuses(self, workload: Workload) -> bool:
        return self.is_low and workload in self.refused

    def note_stopped(self, workloads: Iterable[Workload], left: int) -> None:
        """Take in that writers of files that stay were stopped, and what they have left."""
        self.refused.extend({*workloads}.difference(self.refused))
        self._spares_up_to, self.writers_stopped_at = left, self._at or 0.0
        self._start_over()

    def _start_over(self) -> None:
        """The next task has to explain a further loss."""
        self._marks.clear()
        self._started_over_at = self._at or 0.0

    def pressure_on(self, path: str) -> str:
        """Return the beginning of a reason for a stop."""
        return f"{DISK_PRESSURE}: the disk of {path} had only {self.resource.shown(self.free)} free"

    def was_filled_by(self, use: Use, young: int, lifetime_s: float) -> bool:
        """Say whether the machine would take tasks but for what a brisk task has left at its end.

        ``use``: its last measurement. ``young``: what has appeared in its directories since its start.
        """
        is_untraced = self.refuses(use.workload) and use.kept < self.lines.much
        left = max(young, use.written if is_untraced else use.kept)
        is_brisk = left * BRISK_S >= self.lines.much * max(lifetime_s, BRISK_S)
        return self.is_short and is_brisk and self.free + left >= self.lines.short

    @property
    def _deficit(self) -> float:
        return self.lines.critical - self.free_soon

    @property
    def free_soon(self) -> float:
        """A rate counts if it has lasted for two looks: one large file, once written, is no emergency."""
        return self.free - min(self._rates) * STOP_S

    @property
    def pause_s(self) -> float:
        """Return how long the next look can wait."""
        if not self.lines.needed:
            return LOOK_S_MAX
        return min(max((self.free - self.lines.low) / self.resource.rate_max, LOOK_S_MIN), LOOK_S_MAX)

    @property
    def has_moved(self) -> bool:
        """Say whether tasks have to be measured now."""
        return self.is_watched and (
            not self._marks or abs(self._marks[-1].free - self.free) >= self.lines.much
        )

    def to_clear(self, uses: Mapping[str, Use]) -> list[str]:
        """Return the stopped tasks whose files have to go: the largest, until there is room."""
        lacking, tasks = self.lines.low - self.free_soon, []
        for task, use in sorted(uses.items(), key=lambda item: -item[1].held):
            if lacking > 0 and self._is_to_be_freed(use):
                tasks.append(task)
                lacking -= use.held
        return tasks

    def _is_to_be_freed(self, use: Use) -> bool:
        return not use.is_running and use.held * SMALL_PART > self.lines.much

    def victims(self, uses: Mapping[str, Use], *, is_freeing: bool) -> list[str]:
        """Take in a measurement of the tasks; return those to stop.

        ``is_freeing``: room may be on its way that ``uses`` does not show.
        """
        if not self.is_watched:
            self._mark_only(_complete(uses))
        if self._before_low is None or not self.is_low:
            self._before_low = _Mark(self.free, _complete(uses))
        complete = _complete(uses)
        for mark in (*self._marks, self._before_low):
            for task in mark.uses.keys() - uses.keys():
                del mark.uses[task]
            for task, use in complete.items():
                if task not in mark.uses:
                    mark.uses[task] = use._replace(kept=0, appended=0)
        for mark in self._marks:
            # A large volume is measured late. What a stopped task has left in it is no growth of the others.
            for task, use in complete.items():
                if (old := mark.uses[task]).measured_at < self._started_over_at:
                    own = max(use.appended - old.appended, 0)
                    mark.uses[task] = use._replace(kept=use.kept - own, appended=use.appended - own)
        tasks = self._choose(uses, is_freeing) if self.free_soon < self.lines.kept else []
        self._had_deficit = self._deficit > 0
        if tasks or (self._marks and self.free - self._marks[-1].free >= self.lines.much):
            self._start_over()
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
        kept = {task: self._kept_since(old, new, loss) for task, (old, new) in pairs.items()}
        grown = {task: new.held - old.held + kept[task] for task, (old, new) in pairs.items()}
        suspects = explaining(grown, loss)
        loading = [] if suspects or not loss else [task for task, use in running.items() if use.is_loading]
        coming = sum(use.held for use in uses.values() if self._is_to_be_freed(use))
        is_traced, now = bool(suspects), self._at or 0.0
        writers = explaining(kept, loss) if is_traced else self._writing_in_step(running)
        if self._deficit <= 0:
            writers = self._brisk_workloads(writers, running, mark, is_traced)
        elif loading:  # no time is left to be certain of a writer, and a pull loses least
            writers = []
        if writers and self._must_stop(writers, running, coming, is_traced):
            workloads = (running[task].workload for task in writers)
            self.note_stopped(workloads, _left_by(writers, running, is_traced))
            return writers
        if self._deficit <= 0:
            return []
        if loading:
            if self.free >= lines.needed:  # else the journal cannot wait to see whether it was them
                self._spares_until = max(self._spares_until, now + CLEANUP_S)
            return loading
        if not (suspects or self._had_deficit):
            return []  # the room may have gone after the tasks were measured
        spares_idle = is_freeing or now < self._spares_until
        return self._over_claims(running, suspects, self._deficit - coming, spares_idle)

    def _kept_since(self, old: Use, new: Use, loss: int) -> int:
        """Return the part of a recent loss that the growth since an older measurement accounts for."""
        growth, appended = new.kept - old.kept, new.appended - old.appended
        later = bisect_left(self._history, (old.measured_at, 0))
        whole = self._history[later][1] - self.free if later < len(self._history) else 0
        share = growth * loss // whole if whole > loss > 0 else growth
        return max(share, min(appended, growth))

    def _brisk_workloads(
        self, writers: list[str], running: dict[str, Use], since: _Mark, is_traced: bool
    ) -> list[str]:
        """Return the writers whose workload is brisk by itself: ten slow databases are not one greedy job."""
        taken = Counter[Workload]()
        for task in writers:
            before = _left_by([task], since.uses, is_traced)
            taken[running[task].workload] += _left_by([task], running, is_traced) - before
        return [task for task in writers if self._is_brisk(taken[running[task].workload], since)]

    def _is_brisk(self, taken: int, since: _Mark) -> bool:
        return taken * BRISK_S >= self.lines.much * ((self._at or 0.0) - since.at)

    def _must_stop(self, writers: list[str], running: dict[str, Use], coming: int, is_traced: bool) -> bool:
        """Judge the writers of files that stay. ``is_traced``: not only their writes are known, but where."""
        lines, recent, before = self.lines, self._marks[0], self._before_low
        assert before is not None
        left = _left_by(writers, running, is_traced)
        is_brisk = self._is_brisk(recent.free - self.free, recent)
        if self._deficit > 0:
            # Stopping others would only give a brisk one more to fill. A slow one is ranked with them.
            return is_brisk or not is_traced or all(use.held - use.claim <= left for use in running.values())

        def taken_since(mark: _Mark) -> int:
            return left - _left_by(writers, mark.uses, is_traced)

        def matches(mark: _Mark) -> bool:
            loss = mark.free - self.free
            return abs(taken_since(mark) - loss) * MATCH_PART <= loss

        is_certain = is_traced or (matches(recent) and matches(before))
        # A modest writer goes on below ``Lines.kept``, until it has taken more than it leaves to others.
        line = min(lines.kept, lines.recovered + taken_since(before))
        return is_brisk and is_certain and self.free_soon + coming < line

    def _over_claims(
        self, running: dict[str, Use], suspects: list[str], deficit: float, spares_idle: bool
    ) -> list[str]:
        """Return the tasks whose files make up for ``deficit``."""
        lines = self.lines
        # Placement does not count claims, so one can be larger than all that stopping others would free.
        excess = sum(max(use.held - use.claim, 0) for use in running.values())
        tasks = [
            task
            for task in suspects
            if self.free < lines.needed or running[task].claim - running[task].held > excess
        ]
        deficit -= sum(running[task].held for task in tasks)
        for task, use in sorted(running.items(), key=lambda item: item[1].claim - item[1].held):
            is_large = use.held - use.claim >= max(lines.much, self._spares_up_to) and not spares_idle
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
            tasks &= {*explaining({task: size for task, size in written.items() if size <= 2 * loss}, loss)}
        return sorted(tasks)


def _complete(uses: Mapping[str, Use]) -> dict[str, Use]:
    return {task: use for task, use in uses.items() if use.is_complete and use.is_running}


def _left_by(writers: list[str], uses: Mapping[str, Use], is_traced: bool) -> int:
    return sum(uses[task].kept if is_traced else uses[task].written for task in writers if task in uses)


def explaining[K](amounts: Mapping[K, int], loss: int) -> list[K]:
    """Return those with the largest amounts, if all together make up half of a loss."""
    if not loss or 2 * sum(max(amount, 0) for amount in amounts.values()) < loss:
        return []
    largest = max(amounts.values())
    return [task for task, amount in amounts.items() if 2 * amount >= largest]


def is_suspect(local: LocalTask, status: TaskStatus, lifetime_s: float) -> bool:
    """Say whether files count against an ended task even where others write too.

    They may be another's, but a job that waits costs less than a second full disk. So they count if it has
    failed, or if a successor could do the same before an operator has time to act. A service that waits is an
    outage: for that it takes both. Of an evicted task, enough is known without guessing.
    """
    if is_eviction(status.stop_code, status.stopped_reason):
        return False
    is_own_end = status.stop_code is StopCode.ESSENTIAL_CONTAINER_EXITED
    has_failed = is_own_end and any(container.exit_code for container in status.containers)
    is_quick = lifetime_s < QUICK_S
    return has_failed and is_quick if local.task.service else has_failed or is_quick


def refused_services(gauges: Iterable[Gauge]) -> tuple[str, ...]:
    """A job avoids a machine after a failed start. A service would choose it again, to spread its tasks."""
    refused = {workload for gauge in gauges if gauge.is_low for workload in gauge.refused}
    return tuple(workload_name(*each) for each in sorted(refused) if each[1].startswith(SERVICE_GROUP))


def claim_bytes(local: LocalTask, inside: list[LocalTask]) -> int:
    """Return a task's limit; 0: none. An executor also has those of the live tasks ``inside`` it."""
    own, *others = (each.definition.disk_mib(each.task.overrides) for each in (local, *inside))
    files = (own and local.task.job and local.task.job.files_bytes) or 0
    return (own + sum(others)) * MIB + files if all(others) else 0


def over_limit(used: int, claim: int) -> str:
    return f"{DISK_LIMIT}: the task wrote {BYTES.shown(used)}, and its limit is {BYTES.shown(claim)}"


def under_pressure(gauge: Gauge, path: str, use: Use, elsewhere: str) -> str:
    """``elsewhere``: the path outside the task's directories that has grown most."""
    shown = gauge.resource.shown
    claim = f"its claim of {shown(use.claim)}" if use.claim else "no claim"
    claim = f" with {claim}" if gauge.resource.is_bytes else ""
    what = f"held {shown(use.held)}{claim}" if use.held >= gauge.lines.much else "was filling it"
    what = "was fetching its image or inputs" if use.is_loading else what
    where = f"; it wrote to {printable(elsewhere)}" if elsewhere and use.kept > use.held else ""
    return f"{gauge.pressure_on(path)}, and the task {what}{where}"


def printable(path: str) -> str:
    """A file's name need not be UTF-8."""
    return "".join(filter(str.isprintable, path[:200]))


def family_use(held: int, tasks: Collection[Use], *, is_complete: bool) -> Use:
    """Return a family's temporary files as one more task. Its claim is what its tasks leave of theirs."""
    running = [use for use in tasks if use.is_running]
    claim = sum(max(use.claim - use.held, 0) for use in running)
    return Use(held, claim, is_running=bool(running), is_complete=is_complete)


def family_under_pressure(gauge: Gauge, path: str, use: Use) -> str:
    held = gauge.resource.shown(use.held)
    return f"{gauge.pressure_on(path)}, and the task's family held {held} in /tmp or /var/tmp"


def refusal(gauge: Gauge, path: str) -> str:
    return (
        f"{DISK_PRESSURE}: an earlier task of this kind filled the disk of {path} with files that stay:"
        f" delete files or enlarge it until {gauge.resource.shown(gauge.lines.low)} are free"
    )


def trouble(gauge: Gauge, path: str) -> str:
    """The text has no current amount: each change of it is a write to the journal."""
    wanted = gauge.resource.shown(gauge.lines.recovered)
    return f"the disk of {path} is nearly full: delete files or enlarge it until {wanted} are free"


def warning(gauge: Gauge, path: str) -> str:
    return f"the disk of {path} has less than {gauge.resource.shown(gauge.lines.low)} free"
