"""Logs of a job's attempts. An attempt names its instance, so its log outlives the task's record."""

from collections import defaultdict
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import field, replace
from typing import Annotated

import trio

from agent.client.deletions import Deletions
from agent.client.follow import FOLLOW_INTERVAL_S
from agent.client.logs import LogReader, LogsAway, LogsRemoved, ReceiverAway
from agent.client.merge import Stream, merged
from agent.client.places import definition_of, names_of
from agent.logs.lines import Wanted
from agent.logs.serve import SMALL_LOGS_MAX
from cluster.batch import jobs
from cluster.feed import Feed
from cluster.records import LastStatus, Task, TaskStatus
from cluster.records.jobs import ATTEMPT_NUMBERS, Attempt, Outcome, Step
from cluster.state import At, ClusterState, JobView, TaskView
from cluster.syntax import index_sets
from journal.errors import Unavailable
from journal.types import Revision
from journal.util.lazy import dataclass
from synod.commands import repeated
from synod.commands.job_lookup import current, require_reading, selected, to_read, visible_job
from synod.commands.session import Json, Session, validating

LAST_LINES, LINE_CHARACTERS_MAX = 10, 500
LAST_LINES_TIMEOUT_S = 2.0
PART_BYTES = 64 * 1024
AGENT_WAIT_S = 60.0
"""How long a follower goes on asking a silent agent for the logs of attempts that have ended."""
DONE_BETWEEN_RESUMES = 500
EXPIRED = "its log has expired"


async def get_job_logs(
    session: Session,
    *,
    cluster: str,
    job: str,
    step: str = "",
    index: Annotated[int | None, range(index_sets.COUNT_MAX)] = None,
    more_index: tuple[int, ...] = (),
    attempt: Annotated[int | None, range(1, ATTEMPT_NUMBERS)] = None,
    more_attempt: tuple[int, ...] = (),
    lines: Annotated[int | None, range(2**31)] = None,
    follow: bool = False,
    done: Mapping[str, str] | None = None,
    counts: Mapping[str, int] | None = None,
    reached: Mapping[str, int] | None = None,
) -> Json:
    """Send ``lines``, their bytes as Latin-1, attempt by attempt; or the ``trouble`` with an attempt's log.

    Returns how many ``attempts`` there were, and how many logs have ``expired`` or are ``unreachable``.
    The last three parameters are those of ``_Position``.
    """
    position = _Position.of(done or {}, counts or {}, reached or {})
    view, feed = await visible_job(session, cluster, job), await session.feed()
    chosen = selected(view, step, index, *more_index)
    await require_reading(session, feed.state, view, (each for each, _ in chosen))
    cursors = [_Cursor(each, indexes) for each, indexes in chosen]
    same = {"cluster": cluster, "job": view.id, "step": step}
    same |= repeated(index=(index, *more_index), attempt=(attempt, *more_attempt))

    async def send_resume() -> None:
        params = {**same, "follow": follow, "lines": lines, **position.to_params()}
        await session.send({"resume": ("GetJobLogs", params)})

    await session.send({"job": view.id, "tasks": sum(len(indexes) for _, indexes in chosen)})
    await send_resume()
    async with session.log_reader() as reader:
        sender = _Sender(session, feed, reader, view, position, follow=follow)
        while True:
            # Decided before reading, so that what was written last is seen.
            is_last = not follow or _has_ended(current(feed.state, cluster, view.id), cursors)
            await sender.send_open()
            for cursor in cursors:
                async with aclosing(cursor.new_attempts(session, feed, cluster, view.id)) as pages:
                    async for page in pages:
                        asked = [each for each in page if {attempt, *more_attempt} & {None, each.number}]
                        await sender.begin(
                            cursor.step, [it for it in asked if not position.is_done(it)], lines
                        )
                        if position.newly_done >= DONE_BETWEEN_RESUMES:
                            await send_resume()
            if is_last and not sender.has_open:
                return position.counts
            if lines is not None or position.newly_done:
                lines = None
                await send_resume()
            with trio.move_on_after(FOLLOW_INTERVAL_S):
                if is_last:
                    await trio.sleep_forever()
                await feed.until(lambda state: current(state, cluster, view.id).state.has_ended)


async def last_lines(session: Session, view: JobView, attempts: Sequence[Attempt]) -> list[Json]:
    """Return the last ``lines`` of each attempt, or the ``log_trouble`` that keeps them from being read."""
    feed, deletions = await session.shown(), Deletions(session.journal)
    results: list[Json] = [{"lines": [], "log_trouble": "its agent does not answer"} for _ in attempts]

    async def read(reader: LogReader, attempt: Attempt, result: Json) -> None:
        step = view.job.step(attempt.step)
        if step is None or not all(map(session.permissions.allows, to_read(session, feed.state, view, step))):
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
    ) -> AsyncGenerator[list[Attempt]]:
        """After the first time, it reads the records only of tasks that have changed."""
        view = current(feed.state, cluster, job_id)
        ended = _ended(view, self.step) & self.wanted
        changed, self.done = self.wanted if self.is_new else ended & ~self.done, ended
        self.is_new = False
        for it in (at.record for at in view.open.values() if at.record.step == self.step.name):
            if it.number - (not it.is_placed) > self.latest.get(it.index, 0):
                changed |= (1 << it.index) & self.wanted
        for indexes in index_sets.ranges(changed):
            pages = jobs.attempt_pages(session.journal, feed, cluster, job_id, self.step.name, indexes)
            async with aclosing(pages):
                async for page in pages:
                    new = [it for it in page if it.number > self.latest.get(it.index, 0)]
                    self.latest |= {it.index: it.number for it in new}
                    for start in range(0, len(new), SMALL_LOGS_MAX):
                        yield new[start : start + SMALL_LOGS_MAX]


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


@dataclass(slots=True)
class _Position:
    """What the caller has got, in a size that grows only with the attempts that are being read."""

    done: dict[str, int]
    """By ``STEP#NUMBER``, the tasks of which that attempt has been dealt with."""
    counts: dict[str, int]
    """Of those attempts."""
    reached: dict[str, int]
    """By ``STEP#NUMBER/INDEX/CONTAINER``, where the logs of other attempts go on."""
    newly_done: int = 0
    """Attempts since ``to_params``."""

    @classmethod
    def of(cls, done: Mapping[str, str], counts: Mapping[str, int], reached: Mapping[str, int]) -> _Position:
        """Raises ``Misused``."""
        with validating():
            sets = {name: index_sets.unpacked(text) for name, text in done.items()}
        counted = {name: counts.get(name, 0) for name in ("attempts", "expired", "unreachable")}
        return cls(sets, counted, dict(reached))

    def to_params(self) -> Json:
        self.newly_done = 0
        done = {name: index_sets.packed(indexes) for name, indexes in self.done.items()}
        return {"done": done, "counts": dict(self.counts), "reached": dict(self.reached)}

    def is_done(self, attempt: Attempt) -> bool:
        return bool(self.done.get(_round_of(attempt), 0) >> attempt.index & 1)

    def finish(self, attempt: Attempt, streams: Sequence[Stream], trouble: LogsAway | None) -> None:
        self.done[_round_of(attempt)] = self.done.get(_round_of(attempt), 0) | 1 << attempt.index
        for stream in streams:
            self.reached.pop(_name_of(attempt, stream), None)
        self.newly_done += 1
        self.counts["attempts"] += 1
        if trouble and not _never_started(trouble, attempt):
            self.counts["expired" if trouble.is_gone else "unreachable"] += 1


def _round_of(attempt: Attempt) -> str:
    return f"{attempt.step}#{attempt.number}"


def _name_of(attempt: Attempt, stream: Stream) -> str:
    return f"{_round_of(attempt)}/{attempt.index}/{stream.container}"


class _Sender:
    """Sends the lines of attempts. To ``follow``, it keeps open those of which more may come."""

    def __init__(
        self,
        session: Session,
        feed: Feed,
        reader: LogReader,
        view: JobView,
        position: _Position,
        *,
        follow: bool,
    ) -> None:
        self._session, self._feed, self._reader = session, feed, reader
        self._cluster, self._job = view.cluster, view.id
        self._position, self._follow = position, follow
        self._deletions = Deletions(session.journal)
        self._open: list[tuple[Attempt, list[Stream]]] = []
        self._told: set[str] = set()
        self._silent: dict[str, LogsAway] = {}
        """Instances that have not answered in this round. Each question could take a timeout."""
        self._silent_since: dict[str, float] = {}

    @property
    def has_open(self) -> bool:
        return bool(self._open)

    async def begin(self, step: Step, attempts: Sequence[Attempt], last: int | None) -> None:
        state, ended = self._feed.state, defaultdict[str, list[str]](list)
        for attempt in attempts:
            if attempt.outcome not in (None, Outcome.LOST) and attempt.instance not in self._silent:
                ended[attempt.instance].append(attempt.task)
        if ended and last is None and len(attempts) > 1:
            containers = names_of(state, _forgotten(self._cluster, step, attempts[0]), None)
            await self._reader.read_ahead(state, self._cluster, ended, containers)
        for attempt in attempts:
            await self._begin(step, attempt, last)

    async def _begin(self, step: Step, attempt: Attempt, last: int | None) -> None:
        try:
            streams = await _streams(self._feed.state, self._deletions, self._cluster, step, attempt, last)
        except LogsAway as error:
            raise Unavailable(str(error)) from None
        for stream in streams:
            if (place := self._position.reached.get(_name_of(attempt, stream))) is not None:
                stream.wanted, stream.last = replace(stream.wanted, after=place), None
        await self._send(attempt, streams)

    async def send_open(self) -> None:
        self._silent_since = {instance: self._silent_since[instance] for instance in self._silent}
        self._silent.clear()
        self._reader.begin_round()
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
        trouble, is_awaited = self._silent.get(attempt.instance), False
        if trouble is None or isinstance(trouble, ReceiverAway):
            trouble = await self._read(attempt, streams)
        if isinstance(trouble, LogsRemoved) and is_pending:  # its agent has not heard of it yet
            trouble = None
            for stream in streams:
                stream.last = None
        elif isinstance(trouble, LogsRemoved) and not is_open and attempt.outcome is None:
            attempt = await self._as_ended(attempt)
        elif trouble and not trouble.is_gone:
            self._silent[attempt.instance] = trouble
            since = self._silent_since.setdefault(attempt.instance, trio.current_time())
            is_awaited = trio.current_time() - since < AGENT_WAIT_S
        if self._follow and (is_open or is_awaited):
            self._open.append((attempt, streams))
        else:
            self._position.finish(attempt, streams, trouble)
        if trouble and attempt.task not in self._told:
            self._told.add(attempt.task)
            await self._session.send({**_about(attempt), "trouble": _said(trouble, attempt)})

    async def _as_ended(self, attempt: Attempt) -> Attempt:
        task = self._cluster, self._job, attempt.step, range(attempt.index, attempt.index + 1)
        ended = await jobs.ended_attempts(self._session.journal, *task)
        return next((it for it in ended if it.number == attempt.number), attempt)

    async def _read(self, attempt: Attempt, streams: list[Stream]) -> LogsAway | None:
        names, reached = [_name_of(attempt, stream) for stream in streams], self._position.reached
        lines: list[str] = []
        size = 0

        async def send() -> None:
            places = {name: reached[name] for name in names if name in reached}
            await self._session.send({**_about(attempt), "lines": lines, "reached": places})

        async with aclosing(merged(streams, self._reader, lambda: self._feed.state)) as found:
            async for number, line in found:
                lines.append(line.data.decode("latin-1"))
                reached[names[number]] = line.end
                if (size := size + len(line.data) + 1) > PART_BYTES:
                    await send()
                    lines, size = [], 0
        for name, stream in zip(names, streams, strict=True):
            if stream.wanted.after:  # also past lines that were not asked for
                reached[name] = stream.wanted.after
        if lines:
            await send()
        return next((stream.trouble for stream in streams if stream.trouble), None)


def _about(attempt: Attempt) -> Json:
    return {"step": attempt.step, "index": attempt.index, "attempt": attempt.number}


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
