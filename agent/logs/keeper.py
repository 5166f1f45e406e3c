"""An agent's logs: collects what containers write, answers reads, and applies the limits.

Containers with ``awslogs`` are collected all the time. Others at a Docker engine are collected when somebody
reads them, because only the store can page them. Other processes are read from their own files.
"""

import errno
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.model import ContainerState, LocalTask, Phase
from agent.logs import archive, files
from agent.logs.archive import ARCHIVE, kept_of
from agent.logs.collect import Batches, Collector, Source
from agent.logs.kept import Kept
from agent.logs.lines import Lines, Wanted
from agent.logs.moved import MovedLogs
from agent.logs.multiline import Joiner, pattern_of
from agent.logs.pushed import Parts
from agent.logs.retention import Limits, Retention
from agent.logs.store import BLOCK_BYTES, PUSHED, SEGMENT_BYTES, STORE, About, Key, Store
from agent.repeat import repeat
from cluster.query.automaton import PatternInvalid
from cluster.records import ContainerDefinition
from cluster.records.logs import GroupRules, group_of, stream_name
from journal.errors import JournalError
from journal.util.lazy import dataclass

LOOK_S = 0.25
IDLE_S_MAX = 4.0
"""A container that writes nothing is looked at less and less often, down to once in this time."""
RULES_S = 10.0
READ_WAIT_S = 3.0
"""How long a read waits for the collector to catch up."""
THREADS = 2
SEGMENTS_MIN = 64
"""A small limit makes small segments, so that a part of a stream can be dropped."""

ReadRules = Callable[[list[str]], Awaitable[Mapping[str, GroupRules]]]
"""Reads the rules of groups from the journal. Raises ``JournalError``."""


@dataclass(slots=True)
class _Job:
    """A stream that may still grow."""

    collector: Collector
    due_at: float = 0.0
    pause_s: float = LOOK_S
    drained: ContainerState | None = None
    """The stopped container of which everything was collected."""
    running: trio.Event | None = None
    """Set when the pass that is under way has ended."""
    passes: int = 0
    error: OSError | None = None
    has_warned: bool = False


class LogKeeper:
    """Of one agent. ``run`` must be running for ``read`` and ``leave`` to work."""

    def __init__(
        self,
        folder: Path,
        engine: Source | None,
        tasks: Callable[[], Mapping[str, LocalTask]],
        states: Mapping[Key, ContainerState],
        limits: Limits,
        adopted: Callable[[Key], Awaitable[None]],
        *,
        wall: Callable[[], float],
        log: FilteringBoundLogger,
    ) -> None:
        """Blocks while it opens the store. ``engine``: None without Docker. ``tasks`` and ``states``: of what
        is on this machine."""
        self._adopted = adopted
        """Waits until ``states`` is right about a container from before the agent's start."""
        share = (limits.nominal_bytes or limits.plain_bytes_max) // SEGMENTS_MIN
        self._store = Store(folder / STORE, min(SEGMENT_BYTES, max(share, BLOCK_BYTES)))
        self._retention = Retention(self._store, limits)
        self.parts = Parts(self._store, self._retention)
        self.moved = MovedLogs(folder, limits)
        self._archived = archive.archived(folder / ARCHIVE)
        self._folder = folder
        self._limits = limits
        self._engine = engine
        self._tasks = tasks
        self._states = states
        self._wall = wall
        self._log = log
        self._jobs: dict[Key, _Job] = {}
        self._noticed: set[str] = set()
        self._growing: set[Key] = set()
        self._leaving: set[str] = set()
        """Tasks whose streams are closed, and that the agent has not forgotten yet."""
        self._cut_short: dict[Key, Collector] = {}
        """Streams whose last lines found no room on the disk, and that do not say so yet."""
        self._threads = trio.CapacityLimiter(THREADS)
        self._nursery: trio.Nursery | None = None

    async def run(
        self, read_rules: ReadRules, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Collect and expire until cancelled."""
        async with trio.open_nursery() as self._nursery:
            log = partial(self._log.warning, "logs.not_pruned")
            self._nursery.start_soon(repeat, partial(self._tend, read_rules), RULES_S, OSError, log)
            task_status.started()
            while True:
                self._leaving = {task for task in self._leaving if task in self._tasks()}
                for key in self._collected():
                    job = self._job(key)
                    if job and job.due_at <= trio.current_time() and not self._is_drained(job):
                        self._begin(job)
                await trio.sleep(LOOK_S)

    def _collected(self) -> list[Key]:
        """Return the streams with ``awslogs`` that may grow. Most tasks here have stopped long ago."""
        tasks = self._tasks()
        self._growing.update(
            (task, container.name)
            for task in tasks.keys() - self._noticed
            for container in filter(group_of, tasks[task].containers)
        )
        self._noticed = set(tasks)
        self._growing = {key for key in self._growing if key[0] in tasks and not self._is_complete(key)}
        return sorted(self._growing)

    def _is_complete(self, key: Key) -> bool:
        """Say whether all is collected of a process that does not start again. Docker's may, by hand."""
        job = self._jobs.get(key)
        if self._engine_of(key) is not None or job is None or not self._is_drained(job):
            return False
        container = self._definition(key)
        return container is not None and container.restart_policy is None

    def has(self, task: str, container: str) -> bool:
        """Say whether a stream is stored."""
        return self._store.get((task, container)) is not None or (task, container) in self._archived

    def has_dropped(self, task: str, container: str) -> bool:
        """Say whether a log has gone with its task, or is going."""
        if task in self._tasks() and task not in self._leaving:
            return False
        stream = self._store.get((task, container))
        is_kept = stream is not None and self._retention.outlives_task(stream.about.group)
        return not is_kept and (task, container) not in self._archived

    def kept(self, group: str, prefix: str, *, moved_too: bool = False) -> list[dict[str, Any]]:
        """Return the stored streams of a group ("": of all) whose names begin with ``prefix``."""
        moved = self.moved.kept(self._now_ms()) if moved_too else []
        return [
            kept.to_map()
            for kept in (*self._unexpired().values(), *moved)
            if kept.group and group in ("", kept.group) and kept.name.startswith(prefix)
        ]

    def everything(self) -> list[Kept]:
        """Return every container's log that can be read here, whether or not it is in the store."""
        logs = self._unexpired()
        for task, local in self._tasks().items():
            for container in local.definition.container_definitions:
                state = self._states.get((task, container.name)) or ContainerState(phase=Phase.CREATED)
                group = group_of(container)
                unstored = Kept(
                    group=group,
                    name=stream_name(container, task, state.runtime_id or "") if group else "",
                    task=task,
                    container=container.name,
                    created_ms=round((state.started_at or self._wall()) * 1000),
                    ended_ms=round((state.stopped_at or local.task.created_at) * 1000),
                )
                logs.setdefault((task, container.name), unstored)
        return [*logs.values(), *self.moved.kept(self._now_ms())]

    def _unexpired(self) -> dict[Key, Kept]:
        stored = {stream.key: kept_of(stream) for stream in self._store.streams() if stream.about.group}
        return {
            key: replace(kept, parts=())
            for key, kept in {**stored, **self._archived}.items()
            if kept.container != PUSHED
            if kept.ended_ms >= self._retention.oldest_ms(kept.group, self._now_ms())
        }

    def warning(self) -> str:
        """See ``Retention.warning``. Blocks, and raises ``OSError``."""
        return self._retention.warning()

    async def would_keep(self, group: str, read_rules: ReadRules) -> bool:
        """Say whether a group ("": none) has any retention for a moved log. Raises ``JournalError``."""
        if self._limits.days != 0:
            return True
        rules = (await read_rules([group])).get(group) if group else None
        return bool(rules and rules.days)

    async def read_moved(self, cluster: str, task: str, container: str, wanted: Wanted) -> Lines | None:
        """Return a page of a log from another machine; None if it is not here. Raises ``OSError``."""
        return await trio.to_thread.run_sync(
            self.moved.read, cluster, task, container, wanted, self._now_ms()
        )

    async def read(self, task: str, container: str, wanted: Wanted) -> Lines:
        """Return a page, which includes what was written before this call. Raises ``OSError``.

        If the collector is too far behind for that, has failed or cannot begin yet, the page says that there
        is more.
        """
        key, definition = (task, container), self._definition((task, container))
        if self._engine_of(key) is None and definition is not None and not group_of(definition):
            return await trio.to_thread.run_sync(files.read, self._folder, task, container, wanted)
        with trio.move_on_after(READ_WAIT_S) as adopting:
            await self._adopted(key)
        if adopting.cancelled_caught:
            page = await self._page(key, wanted)
            if not page.lines:
                raise OSError("the agent has restarted and has not inspected the container yet")
            return replace(page, more=True)
        job = self._job(key)
        if job is None or self._is_drained(job):
            return await self._page(key, wanted)
        stream = self._store.get(key)
        if not wanted.newest or (wanted.before is not None and stream and wanted.before <= stream.end):
            page = await self._page(key, wanted)
            if page.more or wanted.newest:
                return page
        passes = job.passes + (job.running is not None)  # one that is under way may have looked too early
        with trio.move_on_after(READ_WAIT_S) as waiting:
            while job.passes <= passes and self._jobs.get(key) is job:
                await self._begin(job).wait()
        page = await self._page(key, wanted)
        if job.error is not None and not page.lines:
            raise OSError(str(job.error))
        return replace(page, more=True) if waiting.cancelled_caught or job.error else page

    async def leave(self, local: LocalTask) -> None:
        """Collect the rest of a task that is being removed. Raises ``OSError``.

        On a full disk the rest is given up: the task's own files may be what fills it.
        """
        keys = [(local.id, container.name) for container in local.containers]
        while job := next(filter(None, map(self._unfinished, keys)), None):
            await self._begin(job).wait()
            if job.error is not None and job.collector.about.group:
                if job.error.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise OSError(f"its log cannot be stored: {job.error}")
                self._cut_short[local.id, job.collector.about.container] = job.collector
        self._leaving.add(local.id)
        for key in keys:
            self._jobs.pop(key, None)
        for key in (key for key in keys if key in self._cut_short or self._store.get(key)):
            with suppress(OSError):  # ``expire`` tries again, and removing the task makes room for that
                await trio.to_thread.run_sync(self._close, key)

    async def expire(self, read_rules: ReadRules) -> None:
        """Read the groups' rules, and apply all limits once. Raises ``OSError``."""
        streams = self._store.streams()
        groups = {each.about.group for each in streams} | self.moved.groups()
        rules: Mapping[str, GroupRules] = {}  # without the journal nothing expires: they may have changed
        with trio.move_on_after(RULES_S), suppress(JournalError):
            rules = await read_rules(sorted(groups - {""}))
        self._retention.rules = rules
        for key in {*self._cut_short, *(each.key for each in streams if not each.about.is_closed)}:
            is_gone = key[1] != PUSHED and self._definition(key) is None
            if is_gone and key not in self._archived:
                with suppress(OSError):  # what follows may make the room for it
                    await trio.to_thread.run_sync(self._close, key)
        if gone := await trio.to_thread.run_sync(self._retention.expire, self._now_ms()):
            self._log.info("logs.pruned", streams=gone)
        await trio.to_thread.run_sync(self._retention.make_room)
        await trio.to_thread.run_sync(self.moved.expire, rules, self._now_ms())

    async def _tend(self, read_rules: ReadRules) -> None:
        for key in list(self._archived):
            if job := self._job(key):
                await self._begin(job).wait()
        await self.expire(read_rules)

    def _now_ms(self) -> int:
        return round(self._wall() * 1000)

    def _engine_of(self, key: Key) -> Source | None:
        local = self._tasks().get(key[0])
        return None if local is not None and local.is_process else self._engine

    def _definition(self, key: Key) -> ContainerDefinition | None:
        local = self._tasks().get(key[0])
        return next((each for each in local.containers if each.name == key[1]), None) if local else None

    async def _page(self, key: Key, wanted: Wanted) -> Lines:
        stream = self._store.get(key)
        oldest_ms = self._retention.oldest_ms(stream.about.group, self._now_ms()) if stream else 0
        wanted = replace(wanted, since_ms=max(wanted.since_ms, oldest_ms))
        return await trio.to_thread.run_sync(self._store.read, key, wanted)

    def _job(self, key: Key) -> _Job | None:
        """Return the job of a stream; None if it cannot grow, or not yet."""
        if key not in self._jobs and key[0] not in self._leaving:
            stream, joiner = self._store.get(key), None
            if kept := self._archived.get(key):
                group, name, created_ms = kept.group, kept.name, kept.created_ms
            else:
                container, state = self._definition(key), self._states.get(key)
                if container is None or state is None or (stream and stream.about.is_closed):
                    return None
                if stream is None and state.phase in (Phase.CREATED, Phase.STARTING):
                    return None  # its name may depend on its runtime id
                group = group_of(container)
                name = stream_name(container, key[0], state.runtime_id or "") if group else ""
                created_ms = round((state.started_at or self._wall()) * 1000)
                joiner = self._joiner(key, container) if group else None
            about = About(group=group, name=name, task=key[0], container=key[1], created_ms=created_ms)
            stored = partial(self._stored, key)
            self._jobs[key] = _Job(
                Collector(self._store, about, joiner, threads=self._threads, stored=stored)
            )
        return self._jobs.get(key)

    def _joiner(self, key: Key, container: ContainerDefinition) -> Joiner | None:
        assert container.log_configuration is not None
        try:
            pattern = pattern_of(container.log_configuration.options)
        except PatternInvalid as error:
            self._log.warning("logs.not_joined", task=key[0], container=key[1], reason=str(error))
            return None
        return Joiner(pattern) if pattern else None

    def _is_drained(self, job: _Job) -> bool:
        about = job.collector.about
        return job.drained is not None and job.drained == self._states.get((about.task, about.container))

    def _unfinished(self, key: Key) -> _Job | None:
        """Return the job that the removal of a container must wait for, if any."""
        container, state = self._definition(key), self._states.get(key)
        if container is not None and group_of(container) and state and state.phase is Phase.STOPPED:
            job = self._job(key)
            if job is not None and job.drained != state and key not in self._cut_short:
                return job
        job = self._jobs.get(key)
        return job if job is not None and job.running is not None else None

    def _begin(self, job: _Job) -> trio.Event:
        """Begin a pass unless one is under way; return what is set at its end."""
        assert self._nursery is not None
        if job.running is None:
            job.running = trio.Event()
            self._nursery.start_soon(self._pass, job, job.running)
        return job.running

    async def _pass(self, job: _Job, done: trio.Event) -> None:
        key = job.collector.about.task, job.collector.about.container
        try:
            has_copied = await (self._take_over if key in self._archived else self._collect)(key, job)
        except OSError as error:
            if job.error is None:
                self._log.warning("logs.not_collected", task=key[0], container=key[1], reason=str(error))
            job.error, has_copied = error, False
        else:
            job.error = None
            self._cut_short.pop(key, None)
        job.pause_s = LOOK_S if has_copied else min(2 * job.pause_s, IDLE_S_MAX)
        job.due_at = trio.current_time() + job.pause_s
        job.running, job.passes = None, job.passes + 1
        done.set()

    async def _collect(self, key: Key, job: _Job) -> bool:
        """Copy what is new in a container's buffer; say whether there was anything."""
        state, now_ms, collector = self._states.get(key), self._now_ms(), job.collector
        batches: Batches | None = partial(files.batches, self._folder, *key)
        if engine := self._engine_of(key):
            batches = await engine(*key)
        has_copied = batches is not None and await collector.copy(batches)
        has_stopped = state is not None and state.phase is Phase.STOPPED
        await collector.close_event(None if has_stopped else now_ms)
        if has_stopped and not has_copied:  # only a pass that finds nothing shows that none broke off
            job.drained = state
        if collector.joiner and collector.joiner.gave_up and not job.has_warned:
            job.has_warned = True
            self._log.warning(
                "logs.not_joined", task=key[0], container=key[1], reason="its pattern is too slow"
            )
        return has_copied

    async def _take_over(self, key: Key, job: _Job) -> bool:
        """Move a stream that an earlier agent archived into the store."""
        kept, folder = self._archived[key], self._folder / ARCHIVE
        await job.collector.copy(partial(archive.batches, folder, kept))
        await trio.to_thread.run_sync(self._close, key)
        await trio.to_thread.run_sync(archive.remove, folder, kept)
        del self._archived[key], self._jobs[key]
        return True

    def _stored(self, key: Key) -> None:
        """Free what a write has made unnecessary or excessive. Blocks."""
        stream = self._store.get(key)
        if self._engine_of(key) is None and stream and (spent := files.spent(self._folder, *key, stream.end)):
            self._store.sync(key)
            for path in spent:
                path.unlink(missing_ok=True)
        self._retention.make_room(key)

    def _close(self, key: Key) -> None:
        """Note that a stream is complete, or remove it if it does not outlive its task. Blocks."""
        if collector := self._cut_short.get(key):
            collector.note_loss()
            self._cut_short.pop(key, None)
        stream = self._store.get(key)
        if stream is not None and self._retention.outlives_task(stream.about.group):
            self._store.close(key)
        else:
            self._store.remove(key)
