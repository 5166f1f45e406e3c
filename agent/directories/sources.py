"""Reads from the journal which archives a task needs."""

from collections.abc import Sequence
from typing import NamedTuple

import trio

from agent.directories.model import (
    Place,
    Source,
    checkpoints,
    failed_outputs,
    is_array_of_one,
    outputs,
    place_of,
    without_failed,
)
from cluster import keys
from cluster.batch.jobs import decoded_attempts, ended_attempts
from cluster.kinds import Kind
from cluster.records.jobs import Attempt, StepProgress, When, recent_job
from cluster.records.tasks import JobTask
from journal.client import Journal
from journal.offers import prefix_range

REMEMBERED_MAX = 16
"""Steps with their outputs."""
PAGE_TASKS = 1_000
"""Their attempts are decoded at a time, while the agent does nothing else."""


class JobGone(Exception):
    """The record of a task's job, or of a step in it, does not exist."""


class _Read(NamedTuple):
    revision: int
    """Of the step's progress, which changes with every outcome."""
    sources: list[Source]


class Sources:
    """Of one agent. Methods raise ``JournalError`` and ``RecordInvalid``."""

    def __init__(self, journal: Journal, cluster: str) -> None:
        self._journal, self._cluster = journal, cluster
        self._steps: dict[tuple[str, str], _Read] = {}
        self._scanning = trio.Lock()

    async def checkpoint(self, task: JobTask) -> Source | None:
        attempts = await ended_attempts(self._journal, self._cluster, task.job, task.step, _own(task))
        earlier = (each for each in attempts if each.number < task.attempt)
        return next(iter(checkpoints(task.job, earlier)), None)

    async def inputs(self, task: JobTask) -> dict[Source, Place]:
        """Return a task's inputs, with their places. Raises ``JobGone``."""
        names = list(dict.fromkeys((*task.inputs, *task.paired_inputs)))
        wanted = [keys.job(self._cluster, task.job)]
        wanted += [Kind.STEP.key(self._cluster, task.job, name) for name in names]
        stored, *progresses = (await self._journal.get_many(wanted)).records
        if stored is None:
            raise JobGone(f"job {task.job} no longer exists")
        job = recent_job(stored.value)
        own, places = job.step(task.step), {}
        for name, progress in zip(names, progresses, strict=True):
            step = job.step(name)
            if own is None or step is None or progress is None:
                raise JobGone(f"job {task.job} has no record of step {name}")
            if name in task.inputs:
                sources = await self._all_outputs(task.job, name, step.count, progress.mod)
            else:
                sources = await step_outputs(self._journal, self._cluster, task.job, name, _own(task))
            if own.when is not When.SUCCESS:  # any other task must not start with a part of its inputs
                sources = without_failed(sources, StepProgress.unpack(progress.value))
            for source in sources:
                places[source] = Place(place_of(source.archive, step.count), is_array_of_one(step))
        return places

    async def outputs(self, job: str, name: str) -> Sequence[Source]:
        """Return those of a step; none if its job is gone."""
        wanted = [keys.job(self._cluster, job), Kind.STEP.key(self._cluster, job, name)]
        stored, progress = (await self._journal.get_many(wanted)).records
        step = recent_job(stored.value).step(name) if stored else None
        return await self._all_outputs(job, name, step.count, progress.mod) if step and progress else ()

    async def _all_outputs(self, job: str, step: str, count: int, revision: int) -> Sequence[Source]:
        """Return a step's outputs; read them once for all tasks of an array."""
        if count == 1:
            return await step_outputs(self._journal, self._cluster, job, step, range(count))
        async with self._scanning:
            read = self._steps.get((job, step))
            if read is None or read.revision < revision:
                read = _Read(
                    revision, await step_outputs(self._journal, self._cluster, job, step, range(count))
                )
            remember(self._steps, (job, step), read)
            return read.sources


async def step_outputs(
    journal: Journal, cluster: str, job: str, step: str, indexes: range, *, of_failed: bool = False
) -> list[Source]:
    """Return the outputs of some tasks of a step. Raises ``JournalError``."""
    sources = []
    for start in range(0, len(indexes), PAGE_TASKS):
        page = indexes[start : start + PAGE_TASKS]
        attempts = await ended_attempts(journal, cluster, job, step, page)
        sources += (failed_outputs if of_failed else outputs)(job, attempts)
    return sources


async def job_outputs(journal: Journal, cluster: str, job: str) -> dict[str, list[Source]]:
    """Return the outputs of each step. Raises ``JournalError``."""
    attempts: dict[str, list[Attempt]] = {}
    start: bytes | None
    start, end = prefix_range(Kind.ATTEMPT.key(cluster, job))
    while start is not None:
        _, page, start = await journal.scan(start, end, limit=PAGE_TASKS)
        for attempt in decoded_attempts(record.value for _, record in page):
            attempts.setdefault(attempt.step, []).append(attempt)
    return {step: outputs(job, of_step) for step, of_step in attempts.items()}


def _own(task: JobTask) -> range:
    return range(task.index, task.index + 1)


def remember[K, V](recent: dict[K, V], key: K, value: V) -> None:
    recent.pop(key, None)
    recent[key] = value
    if len(recent) > REMEMBERED_MAX:
        del recent[next(iter(recent))]
