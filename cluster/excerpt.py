"""A part of one cluster's state, read once at one revision, for a command that only shows something.

Most of an old cluster's records are of tasks and jobs that have ended, and decoding them is what a command
would spend its time on. What an excerpt has not read looks absent, so each method says what it provides.
"""

from collections.abc import Iterable, Iterator
from typing import Any

import msgpack
import trio

from cluster import keys
from cluster.kinds import NAME, Kind
from cluster.records import LastStatus
from cluster.records.jobs import Attempt, JobState
from cluster.records.tasks import SERVICE_GROUP
from cluster.state import ClusterState, JobView
from journal.client import Journal
from journal.offers import prefix_range
from journal.pages import Page

KEYS_AT_ONCE = 500
RANGES_MAX = 200
"""With more, one pass over the whole state is cheaper."""
_OF_INSTANCES = (Kind.INSTANCE, Kind.SETTINGS, Kind.CAPACITY, Kind.ALIVE, Kind.AWAY)
_ACCUMULATING = (Kind.TASK, Kind.STATUS, Kind.JOB, Kind.RESULTS, Kind.TOKEN)
_STOPPED = msgpack.packb("lastStatus") + msgpack.packb(str(LastStatus.STOPPED))
_STOPPED_END = 3 + len(_STOPPED)
"""It follows the map's header. A status whose fields have another order is simply decoded."""
_ENDED = tuple(state for state in JobState if state.has_ended)


class WholeStateNeeded(Exception):
    """An excerpt cannot answer, for instance to suggest other names for one that does not exist."""


class Excerpt:
    """Call ``open`` first. Methods raise ``WholeStateNeeded`` and ``JournalError``."""

    def __init__(self, journal: Journal, cluster: str) -> None:
        self.state = ClusterState()
        self._journal, self._cluster = journal, cluster
        self._jobs: Page | None = None

    async def open(self) -> None:
        """Read the cluster's own record, which fixes the revision."""
        if NAME.fullmatch(self._cluster):
            await self._add_keys([keys.cluster(self._cluster)])
        if self.state.cluster(self._cluster) is None:
            raise WholeStateNeeded

    async def add_live(self) -> None:
        """Add everything but jobs, tokens, unused definitions, and stopped tasks that are of no service."""
        state, cluster = self.state, self._cluster
        areas = set(keys.PREFIXES) - {Kind.CLUSTER.area, Kind.TASK_DEFINITION.area}
        tasks, statuses, *others = await self._scan(
            prefix_range(Kind.TASK.key(cluster)),
            prefix_range(Kind.STATUS.key(cluster)),
            *_ranges_between(keys.cluster(cluster) + b"/", [kind.key(cluster) for kind in _ACCUMULATING]),
            *map(prefix_range, sorted(areas)),
        )
        for page in others:
            self._add(page)
        self._add_live_tasks(tasks, statuses)
        names = [view.task.task_definition for view in state.tasks(cluster)]
        names += [at.record.task_definition for at in state.queue(cluster).values()]
        for view in state.services(cluster):
            names += [
                view.service.task_definition,
                *(each.task_definition for each in view.service.deployments),
            ]
        await self.add_definitions(names)

    def _add_live_tasks(self, tasks: Page, statuses: Page) -> None:
        task_at, status_at = (len(kind.key(self._cluster)) for kind in (Kind.TASK, Kind.STATUS))
        stopped = {key[status_at:] for key, value in statuses.pairs() if _STOPPED in value[:_STOPPED_END]}
        group = SERVICE_GROUP.encode()  # a service's health depends on how its tasks ended
        stopped -= {key[task_at:] for key, value in tasks.pairs() if group in value}
        for page, name_at in ((tasks, task_at), (statuses, status_at)):
            self._add(page, [n for n, (key, _) in enumerate(page.pairs()) if key[name_at:] not in stopped])

    async def add_instances(self) -> None:
        await self._add_prefixes(kind.key(self._cluster) for kind in _OF_INSTANCES)

    async def add_jobs(self, *, active: bool = False) -> None:
        """Add all jobs, or those that have not ended, without their tasks."""
        page = await self._all_jobs()
        ended = set(_ended_jobs(page)) if active else set()
        self._add(page, [n for n, (key, _) in enumerate(page.pairs()) if key.split(b"/")[3] not in ended])

    async def add_job(self, text: str) -> JobView:
        """Add the job that ``find_job`` would find, its open attempts' tasks, and all instances."""
        if NAME.fullmatch(text):
            await self._add_job_records([text])
        if (view := self.state.job(self._cluster, text)) is None:
            _, job_id = max(_jobs_named(await self._all_jobs(), text), default=(0.0, ""))
            await self._add_job_records(filter(NAME.fullmatch, [job_id]))
            if (view := self.state.job(self._cluster, job_id)) is None:
                raise WholeStateNeeded
        await self.add_instances()
        await self.add_tasks(at.record for at in view.open.values())
        return view

    async def add_backlog(self, view: JobView) -> None:
        """Add all that decides why a job's tasks wait."""
        state, cluster = self.state, self._cluster
        await self.add_live()
        await self.add_jobs(active=True)
        active = [job for job_id in state.jobs(cluster) if (job := state.job(cluster, job_id))]
        steps = [step for job in active for step in job.job.steps]
        awaited = {other.job for step in steps for other in step.after} - state.jobs(cluster).keys()
        await self._add_job_records(filter(NAME.fullmatch, awaited))
        [results] = await self._scan(prefix_range(Kind.RESULTS.key(cluster)))
        ids = {job.id.encode() for job in active}
        self._add(results, [n for n, (key, _) in enumerate(results.pairs()) if key.split(b"/")[3] in ids])
        await self.add_tasks(at.record for job in active for at in job.open.values())
        await self.add_definitions(step.run.task_definition for step in steps)
        definitions = filter(None, (state.definition(step.run.task_definition) for step in view.job.steps))
        if any(at.record.volumes for at in definitions):
            raise WholeStateNeeded  # stopped tasks can tell where a volume is

    async def add_results(self, job_id: str) -> None:
        await self._add_prefixes([Kind.RESULTS.key(self._cluster, job_id)])

    async def add_tasks(self, attempts: Iterable[Attempt]) -> None:
        """Add the tasks of attempts, those whose claims they use, and their definitions."""
        places = {(attempt.instance, attempt.task) for attempt in attempts}
        await self._add_keys(self._task_keys(places))
        views = [view for _, task in places if (view := self.state.task(self._cluster, task))]
        await self._add_keys(self._task_keys({(view.instance, view.task.claim_of) for view in views}))
        await self.add_definitions(view.task.task_definition for view in views)

    def _task_keys(self, places: Iterable[tuple[str, str]]) -> Iterator[bytes]:
        for place in places:
            if all(map(NAME.fullmatch, place)) and self.state.task(self._cluster, place[1]) is None:
                yield from (kind.key(self._cluster, *place) for kind in (Kind.TASK, Kind.STATUS))

    async def add_definitions(self, names: Iterable[str]) -> None:
        """Add each ``family:revision``, and all revisions of each bare ``family``."""
        distinct = set(names) - {""}
        missing = [name for name in distinct if ":" in name and self.state.definition(name) is None]
        try:
            await self._add_keys(map(keys.task_definition, missing))
            await self._add_prefixes(keys.family(name) for name in distinct if ":" not in name)
        except keys.NameInvalid:
            raise WholeStateNeeded from None

    async def _all_jobs(self) -> Page:
        if self._jobs is None:
            [self._jobs] = await self._scan(prefix_range(Kind.JOB.key(self._cluster)))
        return self._jobs

    async def _add_job_records(self, job_ids: Iterable[str]) -> None:
        job_keys = [keys.job(self._cluster, job_id) for job_id in job_ids]
        await self._add_keys(job_keys)
        await self._add_prefixes(key + b"/" for key in job_keys)

    async def _add_keys(self, wanted: Iterable[bytes]) -> None:
        ordered = sorted(wanted)
        for start in range(0, len(ordered), KEYS_AT_ONCE):
            part = ordered[start : start + KEYS_AT_ONCE]
            reply = await self._journal.get_many(part, at=self.state.revision or None)
            records = zip(part, reply.records, strict=True)
            entries = [(key, record.value, record.mod) for key, record in records if record]
            self.state.jump(entries, self.state.revision or reply.revision)

    async def _add_prefixes(self, prefixes: Iterable[bytes]) -> None:
        for page in await self._scan(*map(prefix_range, prefixes)):
            self._add(page)

    def _add(self, page: Page, positions: Iterable[int] | None = None) -> None:
        records = page if positions is None else (page[position] for position in positions)
        self.state.jump(((key, record.value, record.mod) for key, record in records), self.state.revision)

    async def _scan(self, *ranges: tuple[bytes, bytes]) -> list[Page]:
        """Read the ranges side by side, so that a distant node costs one round trip."""
        if len(ranges) > RANGES_MAX:
            raise WholeStateNeeded
        pages: dict[tuple[bytes, bytes], Page] = {}

        async def read(start: bytes, end: bytes) -> None:
            pages[start, end] = (await self._journal.scan(start, end, at=self.state.revision)).items

        try:
            async with trio.open_nursery() as nursery:
                for start, end in ranges:
                    nursery.start_soon(read, start, end)
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None  # an outage fails them all
        return [pages[bounds] for bounds in ranges]


def _ranges_between(prefix: bytes, skipped: Iterable[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Return the ranges of the keys under ``prefix`` that are under none of the prefixes ``skipped``."""
    start, end = prefix_range(prefix)
    bounds = [start, *(bound for inner in sorted(skipped) for bound in prefix_range(inner)), end]
    return zip(bounds[::2], bounds[1::2], strict=True)


def _jobs_named(page: Page, name: str) -> Iterator[tuple[float, str]]:
    """Yield the time of submission and the id of each. A program may give a job any id."""
    field = msgpack.packb("name") + msgpack.packb(name, unicode_errors="replace")
    for key, value in page.pairs():
        if field in value and key.count(b"/") == 3 and (job := _peek(value)).get("name") == name:
            submitted_at = job.get("submittedAt")
            job_id = key.rpartition(b"/")[2].decode(errors="replace")
            yield submitted_at if isinstance(submitted_at, int | float) else 0.0, job_id


def _ended_jobs(page: Page) -> Iterator[bytes]:
    """Yield their ids, by the rule of ``cluster.state.jobs.status_of``."""
    values = dict(page.pairs())
    for key, value in values.items():
        if key.count(b"/") == 3:
            status = _peek(values.get(key + b"/status", b""))
            if status.get("state") in _ENDED and status.get("retries", 0) == _peek(value).get("retries", 0):
                yield key.rpartition(b"/")[2]


def _peek(value: bytes) -> dict[str, Any]:
    """Return a record's fields without checking them, which takes a tenth of the time."""
    try:
        fields = msgpack.unpackb(value)
    except ValueError, TypeError, msgpack.UnpackException:
        return {}
    return fields if isinstance(fields, dict) else {}
