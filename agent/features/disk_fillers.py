"""Names the task that has put this machine out of service with its files, before its retry is placed."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import NamedTuple

import trio

from agent.decide import disk
from agent.decide.disk import Gauge, Use
from agent.decide.model import LocalTask
from agent.disk import created, leavings
from agent.features import Context
from agent.process import accounts
from cluster.records import TaskStatus
from cluster.records.instances import workload_name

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
        has_ended: Callable[[str], bool],
    ) -> None:
        self._context, self._watches, self._devices = context, watches, devices
        self._engine_path, self._has_ended = engine_path, has_ended
        self.examined: dict[str, bool] = {}
        """By task: whether that is over, so that its stop may be reported."""
        self._ended_at: dict[str, float] = {}
        self._waiting: dict[str, Ended] = {}
        self._turn = trio.Lock()

    def examine(self, local: LocalTask, status: TaskStatus, started_at: float, uses: Sequence[Use]) -> None:
        self._ended_at[local.id] = status.stopped_at or time.time()
        lifetime_s = self._ended_at[local.id] - started_at
        is_suspect = disk.is_suspect(local, status, lifetime_s)
        self.examined[local.id] = False
        self._waiting[local.id] = Ended(local, started_at, lifetime_s, uses, is_suspect)
        if len(self._waiting) == 1:
            self._context.nursery.start_soon(self._examine_waiting)

    def forget(self, task: str) -> None:
        self.examined.pop(task, None)
        self._ended_at.pop(task, None)

    async def _examine_waiting(self) -> None:
        async with self._turn:
            tasks, self._waiting = self._waiting, {}
            young = {task: leavings.Left() for task in tasks}
            with suppress(OSError):
                arguments = self._searches(tasks), self._context.folder.path / "tasks", self._devices
                young = await trio.to_thread.run_sync(leavings.find, *arguments, abandon_on_cancel=True)
        async with trio.open_nursery() as nursery:
            for task, ended in tasks.items():
                nursery.start_soon(self._judge, ended, young[task])

    def _searches(self, tasks: Mapping[str, Ended]) -> dict[str, leavings.Search]:
        folder, writers = self._context.folder.path, dict[tuple[disk.Workload, str], float]()
        for other in self._context.agent.local.values():
            ended_at = self._end_of(other.id)
            for path in leavings.paths_of(other, folder, self._engine_path) if ended_at > -inf else ():
                key = disk.workload_of(other), path
                writers[key] = max(writers.get(key, -inf), ended_at)
        searches, users = {}, {family: user for user, family in accounts.recorded(folder).items()}
        for task, (local, started_at, *_, is_suspect) in tasks.items():
            own = disk.workload_of(local)
            others = (
                path for (workload, path), until in writers.items() if workload != own and until > started_at
            )
            is_confined = local.task.confined or self._context.agent.confinement is not None
            has_own_user = (
                local.is_process and is_confined and not any(each.user for each in local.containers)
            )
            searches[task] = leavings.Search(
                started_at,
                leavings.paths_of(local, folder, self._engine_path),
                of_others=() if is_suspect else {*others},
                # A confined process's temporary files have an owner of their own, and are deleted.
                has_temporary=is_suspect and local.is_process and not is_confined,
                user=users.get(local.definition.family) if has_own_user else None,
            )
        return searches

    def _end_of(self, task: str) -> float:
        """One that has ended before the disk was short counts as long gone."""
        return self._ended_at.get(task, -inf if self._has_ended(task) else inf)

    def _is_anothers(self, path: str, ended: Ended) -> bool:
        """Say whether a file is named by other work that could have made it, and not by its own command."""
        folder, own = self._context.folder.path, disk.workload_of(ended.local)
        above = {path, *map(str, Path(path).parents)}
        return not leavings.names(ended.local, path) and any(
            leavings.names(other, path)
            and above
            & created.real_paths([*leavings.paths_of(other, folder, self._engine_path), *created.TEMPORARY])
            for other in self._context.agent.local.values()
            if disk.workload_of(other) != own and self._end_of(other.id) > ended.started_at
        )

    async def _judge(self, ended: Ended, young: leavings.Left) -> None:
        agent, local = self._context.agent, ended.local
        if young.amounts and self._is_anothers(young.largest[1], ended):
            young = leavings.Left()
        for (path, device, gauge), use in zip(self._watches, ended.uses, strict=True):
            if gauge.was_filled_by(use, young.amounts[device, gauge.resource], ended.lifetime_s):
                self._context.log.warning(
                    "disk.filled", task=local.id, path=path, largest=ascii(young.largest[1])[1:-1]
                )
                with trio.move_on_after(TELLING_S):
                    await agent.presence.tell_filler(workload_name(*disk.workload_of(local)))
                break
        if local.id in self.examined:
            self.examined[local.id] = True
            agent.look_at(local.id)
