"""What a job's attempts have written. An attempt names its instance, so this outlasts the task's record."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from typing import Annotated

import trio

from agent.client.deletions import Deletions
from agent.client.follow import FOLLOW_INTERVAL_S
from agent.client.logs import LogReader, LogsAway, LogsRemoved
from agent.client.merge import Stream, merged
from agent.client.places import definition_of, names_of
from agent.logs.lines import Wanted
from api.auth.policy.charging import on_work
from api.auth.policy.needs import Need
from api.commands.job_lookup import current, selected, visible_job
from api.commands.session import Json, Session
from cluster import index_sets, jobs
from cluster.feed import Feed
from cluster.records import LastStatus, Task, TaskStatus
from cluster.records.jobs import ATTEMPT_NUMBERS, Attempt, Step
from cluster.records.logs import group_of
from cluster.state import At, ClusterState, JobView, TaskView
from journal.types import Revision

LAST_LINES, LINE_CHARACTERS_MAX = 10, 500
LAST_LINES_TIMEOUT_S = 2.0
PART_BYTES = 64 * 1024
EXPIRED = "its log has expired"


async def get_job_logs(
    session: Session,
    *,
    cluster: str,
    job: str,
    step: str = "",
    index: Annotated[int | None, range(index_sets.COUNT_MAX)] = None,
    attempt: Annotated[int | None, range(1, ATTEMPT_NUMBERS)] = None,
    lines: Annotated[int | None, range(2**31)] = None,
    follow: bool = False,
) -> Json:
    """Send ``lines``, their bytes as Latin-1, attempt by attempt; or the ``trouble`` with an attempt's log.

    Returns how many ``attempts`` there were, and how many logs have ``expired`` or are ``unreachable``.
    """
    view, feed = await visible_job(session, cluster, job), await session.feed()
    chosen = selected(view, step, index)
    needs = {repr(need): need for each, _ in chosen for need in _to_read(session, feed.state, view, each)}
    await session.permissions.require_all(needs.values())
    cursors = [_Cursor(each, indexes) for each, indexes in chosen]
    await session.send({"job": view.id, "tasks": sum(len(indexes) for _, indexes in chosen)})
    async with session.log_reader() as reader:
        sender = _Sender(session, feed, reader, view, lines)
        while True:
            # Decided before reading, so that what was written last is seen.
            is_last = not follow or _has_ended(current(feed.state, cluster, view.id), cursors)
            await sender.send_open()
            for cursor in cursors:
                async for each in cursor.new_attempts(session, feed, cluster, view.id):
                    if attempt in (None, each.number):
                        await sender.begin(cursor.step, each)
            if is_last:
                return sender.counts
            sender.lines = None
            with trio.move_on_after(FOLLOW_INTERVAL_S):
                await feed.until(lambda state: current(state, cluster, view.id).state.has_ended)


async def last_lines(session: Session, view: JobView, attempts: Sequence[Attempt]) -> list[Json]:
    """Return the last ``lines`` of each attempt, or the ``log_trouble`` that keeps them from being read."""
    feed, deletions = await session.feed(), Deletions(session.journal)
    results: list[Json] = [{"lines": [], "log_trouble": "its agent does not answer"} for _ in attempts]

    async def read(reader: LogReader, attempt: Attempt, result: Json) -> None:
        step = view.job.step(attempt.step)
        if step is None or not all(
            map(session.permissions.allows, _to_read(session, feed.state, view, step))
        ):
            result["log_trouble"] = "you may not read its log"
            return
        try:
            streams = await _streams(feed.state, deletions, view.cluster, step, attempt, LAST_LINES)
        except LogsAway:
            return
        async with aclosing(merged(streams, reader, lambda: feed.state)) as found:
            texts = [line.data.decode(errors="replace")[:LINE_CHARACTERS_MAX] async for _, line in found]
        trouble = next((_said(it.trouble, attempt) for it in streams if it.trouble), "")
        result.update(lines=texts[-LAST_LINES:], log_trouble=trouble)

    async with session.log_reader() as reader:
        with trio.move_on_after(LAST_LINES_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for attempt, result in zip(attempts, results, strict=True):
                    if attempt.instance:
                        nursery.start_soon(read, reader, attempt, result)
                    else:
                        result["log_trouble"] = ""
    return results


def _to_read(session: Session, state: ClusterState, view: JobView, step: Step) -> Iterator[Need]:
    """Yield what ``synod logs`` needs for a step's tasks. Without a log group, the cluster counts."""
    arns, at = session.permissions.arns, state.definition(step.run.task_definition)
    for group in [group_of(each) for each in at.record.container_definitions] if at else [""]:
        resource = arns.arn("logs", f"log-group:{group or view.cluster}:log-stream:")
        yield Need("logs:GetLogEvents", resource, on_work(arns, "", view.cluster, view.job.team).context)


@dataclass(slots=True)
class _Cursor:
    """Which attempts of a step have been found."""

    step: Step
    indexes: range
    is_new: bool = True
    done: int = 0
    """The tasks that have ended, and of which all have."""
    latest: dict[int, int] = field(default_factory=dict)
    """The highest number that was found, by index."""

    @property
    def wanted(self) -> int:
        return index_sets.below(len(self.indexes)) << self.indexes.start

    async def new_attempts(
        self, session: Session, feed: Feed, cluster: str, job_id: str
    ) -> AsyncIterator[Attempt]:
        """After the first time, it reads the records only of tasks that have changed."""
        view = current(feed.state, cluster, job_id)
        ended = _ended(view, self.step) & self.wanted
        changed, self.done = self.wanted if self.is_new else ended & ~self.done, ended
        self.is_new = False
        for it in (at.record for at in view.open.values() if at.record.step == self.step.name):
            if it.number - (not it.instance) > self.latest.get(it.index, 0):
                changed |= (1 << it.index) & self.wanted
        for indexes in index_sets.ranges(changed):
            async for page in jobs.attempt_pages(
                session.journal, feed, cluster, job_id, self.step.name, indexes
            ):
                for attempt in page:
                    if attempt.number > self.latest.get(attempt.index, 0):
                        self.latest[attempt.index] = attempt.number
                        yield attempt


def _ended(view: JobView, step: Step) -> int:
    progress, ended = view.progress(step.name), 0
    for indexes in (progress.succeeded, progress.failed, progress.skipped, progress.cancelled):
        ended |= index_sets.unpacked(indexes)
    return ended


def _has_ended(view: JobView, cursors: Sequence[_Cursor]) -> bool:
    tallies = view.tallies()
    still_open = (
        (tallies[it.step.name].waiting | tallies[it.step.name].running) & it.wanted for it in cursors
    )
    return view.state.has_ended or not any(still_open)


class _Sender:
    """Sends the lines of attempts, and keeps its place in those that have not ended."""

    def __init__(
        self, session: Session, feed: Feed, reader: LogReader, view: JobView, lines: int | None
    ) -> None:
        self.lines = lines
        self.counts = {"attempts": 0, "expired": 0, "unreachable": 0}
        self._session, self._feed, self._reader = session, feed, reader
        self._cluster, self._job = view.cluster, view.id
        self._deletions = Deletions(session.journal)
        self._open: list[tuple[Attempt, list[Stream]]] = []
        self._told: set[str] = set()
        self._silent: dict[str, LogsAway] = {}
        """Instances that have not answered in this round. Each question could take a timeout."""

    async def begin(self, step: Step, attempt: Attempt) -> None:
        self.counts["attempts"] += 1
        streams = await _streams(self._feed.state, self._deletions, self._cluster, step, attempt, self.lines)
        await self._send(attempt, streams)

    async def send_open(self) -> None:
        self._silent.clear()
        attempts, self._open = self._open, []
        for attempt, streams in attempts:
            await self._send(attempt, streams)

    async def _send(self, attempt: Attempt, streams: list[Stream]) -> None:
        state = self._feed.state
        is_open = attempt.task in current(state, self._cluster, self._job).open
        task = state.task(self._cluster, attempt.task)
        is_pending = is_open and (task is None or task.last_status is LastStatus.PENDING)
        for stream in streams:
            stream.view = task or stream.view
        about = {"step": attempt.step, "index": attempt.index, "attempt": attempt.number}
        trouble = self._silent.get(attempt.instance) or await self._read(about, streams)
        if is_open:
            self._open.append((attempt, streams))
        if trouble is None or (isinstance(trouble, LogsRemoved) and is_pending):
            return
        if not trouble.is_gone:
            self._silent[attempt.instance] = trouble
        if attempt.task not in self._told:
            self._told.add(attempt.task)
            if not _never_started(trouble, attempt):
                self.counts["expired" if trouble.is_gone else "unreachable"] += 1
            await self._session.send({**about, "trouble": _said(trouble, attempt)})

    async def _read(self, about: Json, streams: list[Stream]) -> LogsAway | None:
        lines: list[str] = []
        size = 0
        async with aclosing(merged(streams, self._reader, lambda: self._feed.state)) as found:
            async for _, line in found:
                lines.append(line.data.decode("latin-1"))
                if (size := size + len(line.data) + 1) > PART_BYTES:
                    await self._session.send({**about, "lines": lines})
                    lines, size = [], 0
        if lines:
            await self._session.send({**about, "lines": lines})
        return next((stream.trouble for stream in streams if stream.trouble), None)


async def _streams(
    state: ClusterState, deletions: Deletions, cluster: str, step: Step, attempt: Attempt, last: int | None
) -> list[Stream]:
    """Return a stream for each container of an attempt. Raises ``LogsAway``."""
    view = state.task(cluster, attempt.task) or _forgotten(cluster, step, attempt)
    names = names_of(state, view, None)
    deleted = await deletions.times_ms([definition_of(state, view, name) for name in names])
    return [
        Stream(view, name, Wanted(since_ms=ms), last=last) for name, ms in zip(names, deleted, strict=True)
    ]


def _forgotten(cluster: str, step: Step, attempt: Attempt) -> TaskView:
    """Return what readers need to know of a task whose records are gone."""
    task = Task(task_definition=step.run.task_definition, cpu=0, memory=0)
    status = TaskStatus(last_status=LastStatus.STOPPED)
    view = TaskView(cluster=cluster, instance=attempt.instance, id=attempt.task)
    return replace(view, desired=At(task, Revision(0)), observed=At(status, Revision(0)))


def _never_started(trouble: LogsAway, attempt: Attempt) -> bool:
    return isinstance(trouble, LogsRemoved) and attempt.outcome is not None and attempt.started_at is None


def _said(trouble: LogsAway, attempt: Attempt) -> str:
    if _never_started(trouble, attempt):
        return "it has no log: it did not start"
    return f"{EXPIRED}: {trouble}" if isinstance(trouble, LogsRemoved) else str(trouble)
