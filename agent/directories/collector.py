"""Deletes the archives of jobs that are gone, and those that a later attempt has superseded.

It goes by consistent reads only. While the journal is unreachable nothing is deleted.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf

import trio
from structlog.typing import FilteringBoundLogger

from agent.directories.eviction import Holding, evictions
from agent.directories.model import Archive, Content, is_obsolete
from agent.directories.sources import PAGE_TASKS
from agent.directories.store import LocalStore, Store
from cluster import keys
from cluster.batch.jobs import ended_attempts
from cluster.codec import RecordInvalid
from cluster.kinds import Kind
from cluster.records.jobs import Attempt, Job, JobState, JobStatus, StepProgress
from journal.client import Journal
from journal.errors import JournalError
from journal.versions import Record

COLLECT_S = 30.0
READ_KEYS_MAX = 500
READ_JOBS_MAX = 8
"""A job's record may have half a MiB."""
DELETED_AT_ONCE_MAX = 100
"""A call to the shared file system has a time limit."""
EVICTION_ROUNDS_MAX = 20


class Collector:
    """Of one store."""

    def __init__(self, journal: Journal, cluster: str, store: Store, log: FilteringBoundLogger) -> None:
        self._journal, self._cluster, self._store, self._log = journal, cluster, store, log
        self._collected: dict[str, int] = {}
        """By job: the revision of its status, which changes with every outcome, at the last pass."""
        self._teams: dict[str, str] = {}
        self._turn = trio.Lock()

    async def collect(self) -> dict[str, JobStatus]:
        """Make one pass; return the status of each job that is left. Raises ``JournalError``, ``OSError``."""
        async with self._turn:
            jobs, left = await self._store.call(self._store.jobs), {}
            records = await self._read([keys.job_status(self._cluster, job) for job in jobs])
            for job, record in zip(jobs, records, strict=True):
                if record is None:
                    if await self._journal.get(keys.job(self._cluster, job)) is None:
                        await self._delete(await self._archives(job))
                        await self._store.call(partial(self._store.delete_job, job))
                    continue
                with suppress(RecordInvalid):
                    left[job] = JobStatus.unpack(record.value)
                    if self._collected.get(job) != record.mod:
                        await self._collect_in(job, left[job])
                        self._collected[job] = record.mod
            self._collected = {job: self._collected[job] for job in left if job in self._collected}
            self._teams = {job: self._teams[job] for job in left if job in self._teams}
            self._store.collected()
            return left

    async def make_room(self, size: int, team: str) -> bool:
        """Delete what is obsolete, then what ``evictions`` picks; say whether a team's ``size`` bytes fit."""
        store = self._store
        assert isinstance(store, LocalStore)
        if size > store.bytes_max:
            return False
        try:
            left = await self.collect()
            for _ in range(EVICTION_ROUNDS_MAX):  # another task's save may take the room that was just made
                async with self._turn:
                    sizes = await trio.to_thread.run_sync(store.sizes)
                    teams = await self._teams_of(list(sizes))
                    ended = {job: it.ended_at or 0.0 for job, it in left.items() if it.state.has_ended}
                    holdings = [Holding(job, teams[job], sizes[job], ended.get(job, inf)) for job in sizes]
                    used = store.used
                    doomed = evictions(holdings, team, size, used + size - store.limit(size))
                    for each in doomed:
                        self._log.warning(
                            "job.data_evicted", job=each.job, why="the room for jobs' data is used up"
                        )
                        if each.has_ended:
                            await trio.to_thread.run_sync(store.delete_job, each.job)
                        else:
                            await trio.to_thread.run_sync(store.shrink, each.job, each.size)
                if store.used + size <= store.limit(size):
                    return True
                if store.used <= used - sum(each.size for each in doomed):
                    break  # nobody took it, so deleting more may not help either
        except (JournalError, OSError) as error:
            self._log.warning("job.data_not_collected", reason=str(error))
        return store.used + size <= store.limit(size)

    async def evict_ended(self, team: str, excess: Callable[[], int]) -> bool:
        """Delete a team's ended jobs, the earliest first, if that frees its excess; say whether any went."""
        store, left = self._store, await self.collect()
        assert isinstance(store, LocalStore)
        async with self._turn:
            teams = await self._teams_of(list(store.sizes()))
            ended = [job for job in teams if teams[job] == team and job in left and left[job].state.has_ended]
            sizes = await store.call(lambda: {job: store.charged(job) for job in ended})
            holdings = [Holding(job, team, sizes[job], left[job].ended_at or 0.0) for job in ended]
            for each in (doomed := evictions(holdings, team, 0, excess())):
                self._log.warning(
                    "job.data_evicted", job=each.job, why="its team's quota of files is used up"
                )
                await trio.to_thread.run_sync(store.delete_job, each.job)
        return bool(doomed)

    async def team_of(self, job: str) -> str:
        """Raises ``JournalError``."""
        if job in self._teams:
            return self._teams[job]
        async with self._turn:
            return (await self._teams_of([*{job, *self._teams}]))[job]

    async def _teams_of(self, jobs: Sequence[str]) -> dict[str, str]:
        unknown = [job for job in jobs if job not in self._teams]
        records = await self._read([keys.job(self._cluster, job) for job in unknown], READ_JOBS_MAX)
        for job, record in zip(unknown, records, strict=True):
            with suppress(RecordInvalid):
                self._teams[job] = Job.unpack(record.value).team if record else ""
        self._teams = {job: self._teams.get(job, "") for job in jobs}
        return self._teams

    async def _collect_in(self, job: str, status: JobStatus) -> None:
        archives = await self._archives(job)
        doomed = []
        if status.state is JobState.SUCCEEDED:  # it cannot be retried
            doomed = [each for each in archives if each.content is Content.CHECKPOINT]
            archives = [each for each in archives if each.content is Content.OUTPUT]
        by_step: dict[str, list[Archive]] = {}
        for archive in archives:
            by_step.setdefault(archive.step, []).append(archive)
        records = await self._read([Kind.STEP.key(self._cluster, job, step) for step in by_step])
        for step, record in zip(by_step, records, strict=True):
            if record is not None and StepProgress.unpack(record.value).highest_attempt > 1:
                doomed += await self._obsolete(by_step[step])
        await self._delete(doomed)

    async def _obsolete(self, archives: Sequence[Archive]) -> list[Archive]:
        """Return those of one step's archives that can never count again."""
        job, step = archives[0].job, archives[0].step
        pages: dict[int, list[Archive]] = {}
        for archive in archives:
            pages.setdefault(archive.task_index // PAGE_TASKS, []).append(archive)
        obsolete = []
        for page in pages.values():
            indexes = [each.task_index for each in page]
            by_index: dict[int, list[Attempt]] = {}
            span = range(min(indexes), max(indexes) + 1)
            for attempt in await ended_attempts(self._journal, self._cluster, job, step, span):
                by_index.setdefault(attempt.index, []).append(attempt)
            obsolete += [each for each in page if is_obsolete(each, by_index.get(each.task_index, ()))]
        return obsolete

    async def _archives(self, job: str) -> list[Archive]:
        return await self._store.call(lambda: list(self._store.archives(job)))

    async def _delete(self, archives: Sequence[Archive]) -> None:
        def delete(start: int) -> None:
            for archive in archives[start : start + DELETED_AT_ONCE_MAX]:
                self._store.delete(archive)

        for start in range(0, len(archives), DELETED_AT_ONCE_MAX):
            await self._store.call(partial(delete, start))

    async def _read(self, wanted: Sequence[bytes], at_once: int = READ_KEYS_MAX) -> list[Record | None]:
        records: list[Record | None] = []
        for start in range(0, len(wanted), at_once):
            records += (await self._journal.get_many(wanted[start : start + at_once])).records
        return records
