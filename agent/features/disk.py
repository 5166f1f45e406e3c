"""Enforces tasks' disk claims, and keeps tasks from filling the disk (``agent.decide.disk``)."""

import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Self

import trio

from agent.decide import disk
from agent.decide.disk import BYTES, INODES, LOOK_S_MAX, Gauge, Use
from agent.decide.model import LEFT, ContainerState, LocalTask, Phase
from agent.decide.reserve import ReserveFor
from agent.disk import ballast, created, families, places
from agent.disk.layers import Layers
from agent.disk.meter import Meter, Subject, advance_all
from agent.disk.writers import OpenFile
from agent.docker.api import DockerError
from agent.docker.storage import layers_directory
from agent.features import Context, Feature
from agent.features.directories import JobDirectories
from agent.features.disk_ballast import DiskBallast
from agent.features.disk_fillers import DiskFillers, Watch
from agent.features.disk_searches import DiskSearches
from agent.host.folder import VOLUMES
from cluster.records import DesiredStatus, TaskStatus

ROUND_S = 0.1
"""How long one round measures, unless there are very many tasks."""
MEASURING_PART, REST_S_MAX = 20, 10.0
"""While the free room stays as it is, measuring takes this part of the time at most, up to such a rest."""
STOPPED_AT_ONCE_MAX = 100
"""Stopped tasks that one round measures."""
VOLUMES_S = 60.0
"""While there is room, pinned volumes are measured this often; those of a young task more often."""
CACHES_S, CACHES_WAIT_S = 60.0, 10.0
"""How often caches are emptied while room is low, and how long a task that does not grow waits for that."""
START_S = 1.0
"""How long a task may have run when its start is noted."""


class Disk(Feature):
    def __init__(self, context: Context, layers_path: str, engine_path: str) -> None:
        super().__init__(context)
        self._agent, self._tasks = context.agent, context.folder.path / "tasks"
        self._layers = Layers(context.engine, context.nursery) if context.engine else None
        self._layer_device = _device(layers_path)
        paths = {_device(path): path for path in (engine_path, layers_path, str(context.folder.path))}
        self._watches = [
            Watch(path, device, Gauge(resource))
            for device, path in paths.items()
            for resource in (BYTES, INODES)
            if device
        ]
        self._devices = {*paths, *map(_device, created.TEMPORARY)}
        self._claimants: set[str] = set()
        self._volumes_due: dict[str, float] = {}
        """By task that writes to pinned volumes: when to measure them."""
        self._started_at = dict.fromkeys(self._agent.local, time.time())
        """By the clock that dates files. An adopted task counts from the agent's start."""
        self._refusals: dict[str, str] = {}
        self._filled: dict[str, dict[str, OpenFile]] = {}
        """By evicted task: the files that it alone has filled outside its directories, until they go."""
        self._meters: dict[str, Meter] = {}
        self._family_files = families.FamilyFiles(context.folder.path)
        self._final: set[str] = set()
        """Tasks that were measured after their end."""
        self._fillers = DiskFillers(
            context, self._watches, self._devices, engine_path, self._started_at, self._has_ended
        )
        is_server = context.options.reserve_for is ReserveFor.SERVER
        ballasted = [watch for watch in self._watches if is_server and watch.path == str(context.folder.path)]
        for *_, gauge in ballasted:
            gauge.owed = ballast.recall_owed(context.folder.path, gauge)
        self._last_uses: list[dict[str, Use]] = [{} for _ in self._watches]
        """By watch. Meters cannot be asked while they measure."""
        self._evicted: set[str] = set()
        self._cleared: set[str] = set()
        self._busy: set[str] = set()
        self._caches_at = float("-inf")
        self._trouble = ""
        for local in self._agent.local.values():
            self.before_write(local)
        self._look()
        self._searches = DiskSearches(
            context,
            self._watches,
            self._devices,
            self._fillers,
            ballasted,
            (engine_path, layers_path),
            self._evict,
        )
        self._ballast = DiskBallast(context, ballasted, self._searches.note_given)

    @classmethod
    async def open(cls, context: Context) -> Self:
        if context.options.reserve_for is not ReserveFor.SERVER:
            await trio.to_thread.run_sync(ballast.drop, context.folder.path)
        info = {}
        if context.engine is not None:
            with suppress(DockerError):  # it has just answered, when its runtime was opened
                info = await context.engine.info()
        return cls(context, layers_directory(info), info.get("DockerRootDir", ""))

    def before_write(self, local: LocalTask) -> None:
        if local.definition.disk_mib(local.task.overrides):
            self._claimants.add(local.id)
        if places.written_volumes(local):
            self._volumes_due.setdefault(local.id, float("-inf"))
        for path, _, gauge in self._watches:
            if local.id not in self._agent.local and gauge.refuses(disk.workload_of(local)):
                self._refusals[local.id] = disk.refusal(gauge, path)

    def needs_preparing(self, local: LocalTask) -> bool:
        return local.id in self._refusals

    async def prepare(self, local: LocalTask) -> str:
        return self._refusals.get(local.id, "")

    def before_start(self, local: LocalTask) -> LocalTask:
        self._started_at.setdefault(local.id, time.time())
        return local

    def on_stop(self, local: LocalTask, status: TaskStatus) -> TaskStatus | None:
        """Hold the report back, and so the retry, until schedulers know whether it has filled a disk."""
        if local.id not in self._fillers.examined:
            self._fillers.ended_at.setdefault(local.id, status.stopped_at or time.time())
            if local.id not in self._started_at or not self._is_short_now():
                return status
            started_at = self._started_at[local.id]
            if status.started_at and status.started_at < started_at:  # it was adopted
                started_at = status.started_at - START_S
            uses = [of_watch.get(local.id, Use()) for of_watch in self._last_uses]
            self._fillers.examine(local, status, started_at, uses)
        return status if self._fillers.examined[local.id] else None

    def _is_short_now(self) -> bool:
        """A task can take all the room and end between two looks. Not always looking keeps the rates true."""
        for path, _, gauge in self._watches:
            with suppress(OSError):
                if not gauge.is_short and ballast.room(path, gauge)[0] < gauge.lines.short:
                    self._look()
        return any(gauge.is_short for *_, gauge in self._watches)

    async def before_removal(self, local: LocalTask) -> None:
        self._fillers.forget(local.id)
        self._refusals.pop(local.id, None)
        self._started_at.pop(local.id, None)

    async def run(self) -> None:
        due_at, is_done, gauges = 0.0, False, [watch.gauge for watch in self._watches]
        while True:
            self._look()
            began = trio.current_time()
            if began >= due_at or any(gauge.has_moved for gauge in gauges):
                is_done = await self._round()
                rest_s = min(max(LOOK_S_MAX, MEASURING_PART * (trio.current_time() - began)), REST_S_MAX)
                due_at = began + (0 if any(gauge.is_short for gauge in gauges) and not is_done else rest_s)
            self._searches.tend()
            if self._evicted - self._final and any(gauge.is_short for gauge in gauges):
                due_at, is_done = 0.0, False  # also after a search: the next round sees whether they are dead
            await self._ballast.tend(
                is_settled=is_done and not self._searches.is_under_way,
                is_killing=not all(map(self._has_ended, self._evicted)),
            )
            await trio.sleep(min(gauge.pause_s for gauge in gauges))

    def _look(self) -> None:
        """Read how much is free, and say whether the agent takes tasks."""
        for path, _, gauge in self._watches:
            with suppress(OSError):
                gauge.observe(trio.current_time(), *ballast.room(path, gauge))
        low = [disk.warning(gauge, path) for path, _, gauge in self._watches if gauge.free < gauge.lines.low]
        if not any(gauge.is_short for *_, gauge in self._watches):
            self._fillers.left.clear()
        left = [f"a task has left {disk.printable(path)}" for path in self._fillers.largest_left()]
        self._agent.presence.set_warning("; ".join([*low, *left]), source="disk", lacks_room=bool(low))
        self._agent.presence.set_refused_services(disk.refused_services(gauge for *_, gauge in self._watches))
        trouble = "; ".join(disk.trouble(gauge, path) for path, _, gauge in self._watches if gauge.is_short)
        if trouble != self._trouble:
            self._trouble = trouble
            self._agent.presence.set_disk_short(bool(trouble))
            self._agent.presence.set_trouble(trouble, source="disk")
            if trouble:
                self.context.log.warning("disk.short", reason=trouble)
            else:
                self.context.log.info("disk.recovered")

    async def _round(self) -> bool:
        """Measure, and act on it. Return whether nothing is under way that the next round has to see."""
        is_watched = any(watch.gauge.is_watched for watch in self._watches)
        claims = self._claims()
        self._volumes_due = {
            task: due for task, due in self._volumes_due.items() if not self._has_ended(task)
        }
        tasks = {*self._agent.local} if is_watched else {*claims, *self._volumes_due}
        self._forget(tasks)
        subjects = dict(self._subjects(tasks, claims, is_watched))
        ended = {task for task in subjects if self._has_ended(task)}
        if subjects:
            meters = {self._meters.setdefault(task, Meter()): subject for task, subject in subjects.items()}
            with suppress(OSError):  # no file can be opened at present: the next round tries again
                await trio.to_thread.run_sync(
                    advance_all, meters, self._devices, ROUND_S, abandon_on_cancel=True
                )
            self._look()
        if is_watched:
            await self._measure_families()
        else:
            self._family_files.forget()
        self._final |= {task for task in ended if not self._meters[task].is_under_way}
        for task, claim in claims.items():
            if task in self._meters and (used := self._meters[task].claimed_bytes) > claim:
                self._evict(task, disk.over_limit(used, claim))
        unknown = {task for task in tasks - self._final if self._has_ended(task)}
        self._last_uses = [self._relieve(watch, claims, has_unknown=bool(unknown)) for watch in self._watches]
        for task in [task for task in self._filled if self._has_ended(task) and task not in self._busy]:
            self._caches_at = float("-inf")  # it may have left fetched inputs
            self._start(task, partial(self._delete_temporary, task))
        is_measuring = self._family_files.is_under_way or any(
            each.is_under_way for each in self._meters.values()
        )
        return not (unknown or is_measuring or self._busy or self._evicted - self._final)

    async def _measure_families(self) -> None:
        filled = [meter.filled() for task, meter in self._meters.items() if not self._has_ended(task)]
        traced = {path for files in (*filled, *self._filled.values()) for path in files}
        advance = partial(self._family_files.advance, traced, self._spared(), ROUND_S)
        with suppress(OSError):
            await trio.to_thread.run_sync(advance, abandon_on_cancel=True)
        self._look()

    def _claims(self) -> dict[str, int]:
        """Return the limits of the tasks that have one, and have not ended."""
        local = self._agent.local
        self._claimants = {task for task in self._claimants if not self._has_ended(task)}
        inside: dict[str, list[LocalTask]] = {self._agent.host_of(task): [] for task in self._claimants}
        if any(local[task].task.framework for task in self._claimants):
            for each in local.values():
                if each.executor in inside and not self._has_ended(each.id):
                    inside[each.executor].append(each)
        claims = {task: disk.claim_bytes(local[task], inside[task]) for task in inside.keys() & local.keys()}
        return {task: claim for task, claim in claims.items() if claim}

    def _forget(self, tasks: set[str]) -> None:
        for task in self._meters.keys() - tasks:
            self._meters.pop(task).close()
        self._final &= tasks
        self._evicted &= self._agent.local.keys()
        self._cleared &= self._agent.local.keys()
        if self._layers is not None:
            self._layers.keep_only(tasks)

    def _states(self, task: str) -> list[ContainerState]:
        local, states = self._agent.local.get(task), self._agent.machine.containers
        return [states.get((task, each.name), ContainerState()) for each in local.containers] if local else []

    def _is_left(self, task: str) -> bool:
        return any(state.phase in LEFT for state in self._states(task))

    def _has_ended(self, task: str) -> bool:
        """An evicted task does not wait for its report: the journal may need its room to take that."""
        is_over = task not in self._agent.local or self._agent.has_stopped(task)
        return is_over or (task in self._evicted and not self._is_left(task))

    def _subjects(
        self, tasks: set[str], claims: dict[str, int], is_watched: bool
    ) -> Iterator[tuple[str, Subject]]:
        stopped = 0
        for task in sorted(tasks - self._final, key=lambda task: task not in self._meters):
            if self._has_ended(task) and (stopped := stopped + 1) > STOPPED_AT_ONCE_MAX:
                continue
            is_under_way = task in self._meters and self._meters[task].is_under_way
            is_due = is_watched or (not is_under_way and self._take_volumes_turn(task))
            if (is_due or is_under_way or task in claims) and (
                subject := self._subject(self._agent.local[task])
            ):
                yield (
                    task,
                    subject._replace(
                        started_at=self._start_of(task), skips_kept=not is_due, now=trio.current_time()
                    ),
                )

    def _start_of(self, task: str) -> float:
        return self._started_at.get(task, float("inf"))

    def _take_volumes_turn(self, task: str) -> bool:
        now = trio.current_time()
        if is_due := now >= self._volumes_due.get(task, float("inf")):
            self._volumes_due[task] = now + min(time.time() - self._start_of(task), VOLUMES_S)
        return is_due

    def _subject(self, local: LocalTask) -> Subject | None:
        own, states = places.places_of(local, self._tasks / local.id), self._states(local.id)
        if local.executor:
            return Subject(own)
        if self._layers is not None and not local.is_process:
            subject = self._layers.of(local, [(state.phase, state.attempt) for state in states])
            return subject and subject._replace(
                places={**subject.places, **own}, layer_device=self._layer_device
            )
        leaders = [state.pid for state in states if state.pid and state.phase is Phase.RUNNING]
        return Subject(own, leaders, volumes=self._volumes(local))

    def _volumes(self, local: LocalTask) -> tuple[str, ...]:
        volumes = (
            str(self.context.folder.path / VOLUMES),
            *self.context.options.task_file_systems.values(),
            *(volume.host.source_path for volume in local.definition.volumes if volume.host),
        )
        return tuple(f"{Path(path)}/" for path in volumes if path)

    def _relieve(self, watch: Watch, claims: dict[str, int], *, has_unknown: bool) -> dict[str, Use]:
        """Stop tasks and delete files; return the measurements that this rests on."""
        path, device, gauge = watch
        uses: dict[str, Use] = {
            task: meter.use(device, gauge.resource)._replace(
                claim=claims.get(task, 0) if gauge.resource is BYTES else 0,
                is_running=task not in self._evicted and not self._has_ended(task),
                is_loading=self._is_loading(task),
                workload=disk.workload_of(self._agent.local[task]),
            )
            for task, meter in self._meters.items()
            if task in self._agent.local
        }
        users = self._add_families(uses, watch)
        now = trio.current_time()
        if gauge.is_low and now >= self._caches_at + CACHES_S and "" not in self._busy:
            self._caches_at = now
            self._start("", self._empty_caches)
        is_emptying = "" in self._busy and now < self._caches_at + CACHES_WAIT_S
        is_freeing = has_unknown or is_emptying or self._agent.is_emptying_trash
        for name in gauge.victims(uses, is_freeing=is_freeing):
            if name in users:
                for task in self._tasks_of(users[name]):
                    self._evict(task, disk.family_under_pressure(gauge, path, uses[name]), watch)
            else:
                elsewhere = self._meters[name].grown_most(device, gauge.resource)
                self._evict(name, disk.under_pressure(gauge, path, uses[name], elsewhere), watch)
        for name in gauge.to_clear(uses):
            if name in self._busy:
                continue
            if name in users:
                self._start(name, partial(self._free_family, users[name], device))
            elif name in self._final:
                self._start(name, partial(self._free, self._agent.local[name]))
        return uses

    def _add_families(self, uses: dict[str, Use], watch: Watch) -> dict[str, int]:
        """Add each family's temporary files to ``uses``, under names that no task has; return the users."""
        users, files = {}, self._family_files
        for user, held in files.held(watch.device, watch.gauge.resource).items():
            tasks = [uses.get(task, Use()) for task in self._tasks_of(user)]
            if tasks or user not in files.busy:  # else the process is another agent's
                users[f"/{user}"] = user
                uses[f"/{user}"] = disk.family_use(held, tasks, is_complete=files.is_complete)
        return users

    def _tasks_of(self, user: int) -> list[str]:
        """Return those that have not ended, also between two of their containers."""
        family = self._family_files.names.get(user)
        return [
            local.id
            for local in self._agent.local.values()
            if local.definition.family == family
            and not (self._is_container(local) or self._has_ended(local.id))
        ]

    def _is_container(self, local: LocalTask) -> bool:
        return self._layers is not None and not local.is_process

    def _spared(self) -> set[str]:
        """Return the directories whose files stay even inside a temporary directory."""
        volumes = (path for local in self._agent.local.values() for path in self._volumes(local))
        return {str(self.context.folder.path), *self.context.options.task_file_systems.values(), *volumes}

    def _is_loading(self, task: str) -> bool:
        docker = self.context.runtimes.docker
        is_pulling = docker is not None and docker.starter.pulls.is_pulling_for(task)
        return is_pulling or self.context.feature(JobDirectories).is_fetching_for(task)

    def _evict(self, task: str, reason: str, short: Watch | None = None) -> None:
        """``short``: what there is too little of; None: the task is over its claim."""
        if task not in self._evicted and not self._has_ended(task):
            self._evicted.add(task)
            self._fillers.ended_at[task] = time.time()
            self.context.log.warning("task.evicted", task=task, reason=reason)
            self._agent.evict(task, reason)
            others = (meter for other, meter in self._meters.items() if other not in self._evicted)
            shared = {path for meter in others for path in meter.followed}
            files = self._meters.get(task, Meter()).filled()  # one of a family may be too new for a meter
            self._filled[task] = {
                path: files[path]
                for path in files.keys() - shared
                if short is None or (short.gauge.resource, short.device) == (BYTES, files[path].facts.st_dev)
            }

    async def _delete_temporary(self, task: str) -> None:
        ended, files = self._agent.local.get(task), self._filled[task]
        # One that ended by itself just before has kept its result, and these files may be part of that.
        if files and ended is not None and ended.task.desired_status is DesiredStatus.STOPPED:
            delete = partial(created.delete_temporary, files, self._start_of(task), self._spared())
            with suppress(OSError):
                if paths := await trio.to_thread.run_sync(delete, abandon_on_cancel=True):
                    self.context.log.warning("task.temporary_files_deleted", task=task, paths=paths)
        del self._filled[task]  # only now: until then they must not count for its family

    def _start(self, task: str, act: Callable[[], Awaitable[None]]) -> None:
        """Free room in the background. ``task`` "": that of caches."""

        async def run() -> None:
            await act()
            self._busy.discard(task)

        self._busy.add(task)
        self.context.nursery.start_soon(run)

    async def _free(self, local: LocalTask) -> None:
        """Delete a stopped task's scratch files. If it is picked again, remove it with its logs."""
        if local.id in self._cleared:
            if await self._agent.release(local.id):
                self.context.log.warning("task.removed", task=local.id, why="the disk is nearly full")
            return
        self._cleared.add(local.id)
        await trio.to_thread.run_sync(places.clear, local, self._tasks / local.id, abandon_on_cancel=True)
        self.context.log.warning("task.files_deleted", task=local.id, why="the disk is nearly full")
        self._final.discard(local.id)

    async def _free_family(self, user: int, device: int) -> None:
        delete = partial(families.delete, user, device, self._spared())
        with suppress(OSError):
            if count := await trio.to_thread.run_sync(delete, abandon_on_cancel=True):
                self.context.log.warning("family.temporary_files_deleted", user=user, entries=count)

    async def _empty_caches(self) -> None:
        def is_low() -> bool:
            self._look()
            return any(gauge.is_low for _, device, gauge in self._watches if device == self._layer_device)

        context = self.context
        try:
            await context.feature(JobDirectories).drop_fetched()
            if context.runtimes.docker and context.watched.clock.certain.is_set():
                await context.runtimes.docker.images.collect(context.options.images, is_low)
        except (DockerError, OSError) as error:
            context.log.warning("disk.not_freed", reason=str(error))


def _device(path: str) -> int:
    """Return 0 for what cannot be seen from here."""
    try:
        return Path(path).stat().st_dev if path else 0
    except OSError:
        return 0
