"""Searches for new files when free space drops, and stops their creators (``agent.decide.new_files``)."""

import time
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import product
from math import inf
from operator import add
from typing import NamedTuple

import trio

from agent.decide import disk, new_files
from agent.decide.disk import BRISK_S, Workload
from agent.decide.new_files import Loss, NewFiles, Suspects
from agent.disk import leavings
from agent.disk.leavings import Earlier, Left, Search, Writer
from agent.disk.meter import Amounts
from agent.features import Context
from agent.features.disk_fillers import DiskFillers, Watch

SEARCH_S = 60.0
CLOCK_TICK_S = 0.02
"""The clock that dates files may be this far behind."""
SIZES_MAX = 100_000
OWN, NEARBY = "own", "nearby"

Crews = Mapping[Workload, Sequence[Writer]]
"""The tasks of each workload."""


class _Moment(NamedTuple):
    at: float
    """By the wall clock."""
    free: list[int]
    """By watch."""
    unsearched: _Moment | None = None
    """Where the time began that a search up to this moment had not covered when it gave way. A file may have
    been begun in that time, and filled since."""


class _Result(NamedTuple):
    since: _Moment
    start: _Moment
    crews: Crews
    left: Mapping[tuple[Workload, str], Left]
    is_cut_short: bool


class DiskSearches:
    """Part of the feature ``Disk``. One search runs at a time, beside the rounds."""

    def __init__(
        self,
        context: Context,
        watches: Sequence[Watch],
        devices: Collection[int],
        fillers: DiskFillers,
        ballasted: Collection[Watch],
        engine_paths: Collection[str],
        evict: Callable[[str, str, Watch], None],
    ) -> None:
        self._context, self._watches, self._devices = context, watches, devices
        self._fillers, self._evict = fillers, evict
        self._suspects = [Suspects(watch.gauge, has_ballast=watch in ballasted) for watch in watches]
        self._not_tasks = {*filter(None, engine_paths)}
        """What grows there is the engine's, even if a task mounts it."""
        self._earlier = Earlier()
        self._result: _Result | None = None
        self._since = self._now()
        self.is_under_way = self._has_given_way = False

    def _is_outdated(self, start: _Moment) -> bool:
        """A long search for a harmless loss must not delay that for one which leaves the journal short."""
        self._has_given_way = any(
            gauge.free < gauge.lines.needed <= free - gauge.lines.much
            for (*_, gauge), free in zip(self._watches, start.free, strict=True)
        )
        return self._has_given_way

    def _now(self) -> _Moment:
        return _Moment(time.time() - CLOCK_TICK_S, [watch.gauge.free for watch in self._watches])

    def note_given(self, watch: Watch, amount: int) -> None:
        """Take in that room was made. A task may take it before any look has seen it."""
        self._since.free[self._watches.index(watch)] += amount

    def tend(self) -> None:
        """Call it just after a look at the disks, and between rounds: a stop reads the meters."""
        if (result := self._result) is not None:
            self._result, self.is_under_way = None, False
            self._judge_all(result)
        if self.is_under_way:
            return
        now = self._now()
        losses = [
            (gauge, before - gauge.free)
            for (*_, gauge), before in zip(self._watches, self._since.free, strict=True)
            if gauge.is_watched
        ]
        is_critical = any(gauge.free < gauge.lines.critical for gauge, _ in losses)
        if any(loss >= gauge.lines.much for gauge, loss in losses):
            self.is_under_way = True
            self._context.nursery.start_soon(self._search, self._since, now)
            self._since = now._replace(free=[*now.free])
        elif any(-loss >= gauge.lines.much for gauge, loss in losses):
            self._since = now
        elif not losses or not (is_critical or 0 <= now.at - self._since.at < BRISK_S):
            self._since = now
            if not losses:
                self._earlier = Earlier()
            for suspects in self._suspects:
                suspects.clear()

    async def _search(self, since: _Moment, start: _Moment) -> None:
        crews, left = defaultdict[Workload, list[Writer]](list), {}
        enough, self._has_given_way = Amounts(), False
        for (_, device, gauge), before, free in zip(self._watches, since.free, start.free, strict=True):
            if gauge.is_watched and before - free >= gauge.lines.much:
                enough[device, gauge.resource] = (before - free) * 3 // 4
        with suppress(OSError):
            for writer in self._fillers.writers((since.unsearched or since).at).values():
                if writer.paths and writer.started_at < inf:
                    crews[disk.workload_of(writer.local)].append(writer)
            if len(self._earlier.sizes) > SIZES_MAX:
                self._earlier.sizes.clear()
            find = partial(self._find, crews, since, start, enough)
            left = await trio.to_thread.run_sync(find, abandon_on_cancel=True)
        self._result = _Result(since, start, crews if left else {}, left, self._has_given_way)

    def _find(
        self, crews: Crews, since: _Moment, start: _Moment, enough: Amounts
    ) -> dict[tuple[Workload, str], Left]:
        """Blocks."""
        writing = leavings.by_path(writer for crew in crews.values() for writer in crew)

        def is_shared(workload: Workload, user: int | None, path: str) -> bool:
            return any(
                user in (None, each.user) and disk.workload_of(each.local) != workload
                for each in writing[path]
            )

        searches, times = {}, (since.at, (since.unsearched or since).at)
        for (workload, crew), at in product(crews.items(), {*times}):
            user, born_after = crew[0].user, max(at, min(writer.started_at for writer in crew))
            paths = {path for each in crew for path in each.paths} - self._not_tasks
            volumes = {path for each in crew for path in each.volumes} & paths
            if user is None and (local := crew[0].local).task.service:  # it may only read what it names
                paths &= {*volumes, *(container.working_directory for container in local.containers)}
            has_temporary = user is None and leavings.names_temporary(paths, crew)
            own = volumes if user is None else paths
            searches[at, workload, OWN] = Search(
                born_after, own, partial(is_shared, workload, user), user=user
            )
            searches[at, workload, NEARBY] = Search(born_after, paths, has_temporary=has_temporary, user=user)
        folder = self._context.folder.path
        left_out = [str(folder), str(folder.parent), *self._not_tasks]  # nodes have their folders beside it
        left = leavings.find(
            searches,
            writing,
            left_out,
            self._devices,
            seconds=SEARCH_S,
            earlier=self._earlier,
            enough=enough,
            is_outdated=partial(self._is_outdated, start),
            changed_after=since.at,
            is_urgent=any(
                new_files.is_urgent(gauge.lines, before, free)
                for (*_, gauge), before, free in zip(self._watches, since.free, start.free, strict=True)
            ),
        )
        recent, begun_earlier = ({key[1:]: left[key] for key in left if key[0] == at} for at in times)
        # All of a file that was begun earlier counts, however little of it is new: so it is the last resort.
        is_explained = any(2 * each.amounts[key] >= enough[key] for each in recent.values() for key in enough)
        return recent if is_explained else begun_earlier

    def _judge_all(self, result: _Result) -> None:
        since, start, crews, left, is_cut_short = result
        rations = [after - free for after, free in zip(self._since.free, start.free, strict=True)]
        ended, first = len(self._fillers.ended_at), since.unsearched or since
        for watch, suspects, at_first, before, free, given in zip(
            self._watches, self._suspects, first.free, since.free, start.free, rations, strict=True
        ):
            in_all = max(at_first, before) + given - watch.gauge.free
            loss = Loss(before - free, in_all, time.time() - since.at, given)
            self._judge(watch, suspects, crews, left, loss)
        if is_cut_short and len(self._fillers.ended_at) == ended:
            self._since = self._since._replace(
                unsearched=_Moment(first.at, [*map(add, first.free, rations, strict=True)])
            )

    def _judge(
        self,
        watch: Watch,
        suspects: Suspects,
        crews: Crews,
        left: Mapping[tuple[Workload, str], Left],
        loss: Loss,
    ) -> None:
        path, device, gauge = watch
        running = {
            workload: [each.local.id for each in crew if each.local.id not in self._fillers.ended_at]
            for workload, crew in crews.items()
        }
        files = {
            workload: NewFiles(
                own=left[workload, OWN].amounts[device, gauge.resource],
                nearby=left[workload, NEARBY].amounts[device, gauge.resource],
                started_at=max(writer.started_at for writer in crew),
                is_running=bool(running[workload]),
            )
            for workload, crew in crews.items()
        }
        for workload, is_certain in suspects.culprits(files, loss).items():
            gauge.note_stopped([workload], files[workload].nearby)
            largest = left[workload, OWN if is_certain else NEARBY].largest[1]
            for task in running[workload]:
                if is_certain or not crews[workload][0].local.task.service:  # one that waits is an outage
                    self._fillers.blamed.add(task)
                self._evict(
                    task, new_files.under_pressure(gauge, path, largest, is_certain=is_certain), watch
                )
