"""Identifies the task whose files put this machine out of service, before its retry is placed."""

import os
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import NamedTuple

import trio

from agent.decide import disk
from agent.decide.disk import Gauge, Use
from agent.decide.model import LocalTask
from agent.disk import leavings
from agent.disk.leavings import Left, Search, Writer
from agent.features import Context
from agent.process import accounts
from cluster.records import TaskStatus
from cluster.records.instances import workload_name

LEFT_MAX = 100
TELLING_S = 120.0
"""How long the report of a stop waits for the journal to take the name."""


class Watch(NamedTuple):
    path: str
    device: int
    gauge: Gauge


class Ended(NamedTuple):
    local: LocalTask
    started_at: float
    lifetime_s: float
    uses: Sequence[Use]
    """Its last measurements, by watch."""
    is_suspect: bool


class DiskFillers:
    """Part of the feature ``Disk``. It examines the tasks that end while a disk is short."""

    def __init__(
        self,
        context: Context,
        watches: Sequence[Watch],
        devices: Collection[int],
        engine_path: str,
        started_at: Mapping[str, float],
        has_ended: Callable[[str], bool],
    ) -> None:
        self._context, self._watches, self._devices = context, watches, devices
        self._engine_path, self._started_at, self._has_ended = engine_path, started_at, has_ended
        self.examined: dict[str, bool] = {}
        """By task: whether that is over, so that its stop may be reported."""
        self.ended_at: dict[str, float] = {}
        """By the wall clock."""
        self.blamed: set[str] = set()
        """Tasks that were stopped for new files: those count against them, wherever they are."""
        self.left: list[tuple[int, str]] = []
        """Bytes and path of the largest file that each such task has left, for the operator."""
        self._waiting: dict[str, Ended] = {}
        self._turn = trio.Lock()

    def examine(self, local: LocalTask, status: TaskStatus, started_at: float, uses: Sequence[Use]) -> None:
        self.ended_at[local.id] = status.stopped_at or time.time()
        lifetime_s = self.ended_at[local.id] - started_at
        is_suspect = local.id in self.blamed or disk.is_suspect(local, status, lifetime_s)
        self.examined[local.id] = False
        self._waiting[local.id] = Ended(local, started_at, lifetime_s, uses, is_suspect)
        if len(self._waiting) == 1:
            self._context.nursery.start_soon(self._examine_waiting)

    def forget(self, task: str) -> None:
        self.examined.pop(task, None)
        self.ended_at.pop(task, None)
        self.blamed.discard(task)

    def largest_left(self) -> list[str]:
        """Return the one of them that is still there, if any. They are all on the watched disks."""
        while self.left and not os.path.lexists(self.left[-1][1]):
            self.left.pop()
        return [path for _, path in self.left[-1:]]

    def writers(self, since: float, also: Collection[LocalTask] = ()) -> dict[str, Writer]:
        """Return the tasks that have run after a time, and ``also``, which may have been removed."""
        agent, folder = self._context.agent, self._context.folder.path
        users, writers = {family: user for user, family in accounts.recorded(folder).items()}, {}
        for local in (*(each for each in agent.local.values() if self._end_of(each.id) > since), *also):
            is_confined = local.task.confined or agent.confinement is not None
            has_user = local.is_process and is_confined and not any(each.user for each in local.containers)
            volumes = leavings.volumes_of(local, folder, self._engine_path)
            writers[local.id] = Writer(
                local,
                volumes,
                volumes | leavings.places_of(local),
                users.get(local.definition.family) if has_user else None,
                # A confined process's temporary files have an owner of their own, and are deleted.
                local.is_process and not is_confined,
                self._started_at.get(local.id, inf),
                self._end_of(local.id),
            )
        return writers

    def _end_of(self, task: str) -> float:
        return self.ended_at.get(task, -inf if self._has_ended(task) else inf)

    async def _examine_waiting(self) -> None:
        async with self._turn:
            tasks, self._waiting = self._waiting, {}
            young = {task: Left() for task in tasks}
            with suppress(OSError):
                since = min((ended.started_at for ended in tasks.values()), default=inf)
                writers = {
                    task: writer
                    for task, writer in self.writers(since, [ended.local for ended in tasks.values()]).items()
                    # One that ended while there was room has not filled the disk.
                    if task in tasks or task in self.examined or not self._has_ended(task)
                }
                young = await trio.to_thread.run_sync(self._search, tasks, writers, abandon_on_cancel=True)
        async with trio.open_nursery() as nursery:
            for task, ended in tasks.items():
                nursery.start_soon(self._judge, ended, young[task])

    def _search(self, tasks: Mapping[str, Ended], writers: Mapping[str, Writer]) -> dict[str, Left]:
        """Blocks."""
        writing = leavings.by_path(writers.values())

        def beside(ended: Ended, others: Iterable[Writer]) -> Iterator[Writer]:
            own = disk.workload_of(ended.local)
            return (
                each
                for each in others
                if each.ended_at > ended.started_at and disk.workload_of(each.local) != own
            )

        def is_shared(ended: Ended, path: str) -> bool:
            return not ended.is_suspect and any(beside(ended, writing[path]))

        searches = {
            task: Search(
                ended.started_at,
                writers[task].paths,
                partial(is_shared, ended),
                has_temporary=ended.is_suspect and writers[task].has_temporary,
                user=writers[task].user,
            )
            for task, ended in tasks.items()
        }
        young = leavings.find(searches, writing, [str(self._context.folder.path / "tasks")], self._devices)
        for task, ended in tasks.items():
            leavings.discount_neighbours_file(young[task], writers[task], beside(ended, writers.values()))
        return young

    async def _judge(self, ended: Ended, young: Left) -> None:
        agent, local = self._context.agent, ended.local
        for (path, device, gauge), use in zip(self._watches, ended.uses, strict=True):
            if gauge.was_filled_by(use, young.amounts[device, gauge.resource], ended.lifetime_s):
                self._context.log.warning(
                    "disk.filled", task=local.id, path=path, largest=ascii(young.largest[1])[1:-1]
                )
                self.left = sorted({*self.left, young.largest})[-LEFT_MAX:]
                with trio.move_on_after(TELLING_S):
                    await agent.presence.tell_filler(workload_name(*disk.workload_of(local)))
                break
        if local.id in self.examined:
            self.examined[local.id] = True
            agent.look_at(local.id)
