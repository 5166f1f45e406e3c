"""The request for rows: what differs between the revision that a browser has and the one that it wants.

``have`` and ``epoch`` are from the last answer. ``at`` (a revision) or ``time`` (milliseconds) name a
moment of the past; with ``wait=1`` the answer comes with the next commit. It is a head, rows, and an end.
"""

import hashlib
from collections.abc import AsyncGenerator, Iterator
from contextlib import suppress
from itertools import chain, islice
from typing import NamedTuple

import trio

from cluster.codec import RecordInvalid
from cluster.kinds import Kind
from cluster.records import QueuedRun
from cluster.records.jobs import Job
from cluster.state import ClusterState
from journal.client import Journal
from journal.errors import RevisionCompacted
from journal.http import Reply
from journal.model.witness import is_same_history
from journal.types import Revision
from synod.api.console import rows, wire
from synod.api.console.past import Past
from synod.api.console.rows import Json
from synod.api.console.timeline import Timeline
from synod.api.console.viewer import Viewer
from synod.api.core.routes import Visit

WAIT_S = 20.0
PART_ROWS = 500
JOBS_READ_AT_ONCE = 8
"""A record may have half a MiB."""


class _Found(NamedTuple):
    parts: Iterator[Json]
    gone_jobs: list[str]
    """For a tenant. The state does not say whose they were, so they are not among the parts."""


def _is_same_epoch(epoch: str, scope: str, history: str) -> bool:
    try:
        earlier = bytes.fromhex(epoch.removeprefix(scope)).decode()
    except ValueError:
        return False
    return epoch.startswith(scope) and is_same_history(earlier, history)


async def changes(past: Past, timeline: Timeline, visit: Visit) -> Reply:
    viewer = wire.viewer_of(visit)
    visit.require(viewer.entry)
    have, at, time_ms = (wire.number(visit, name) for name in ("have", "at", "time"))
    # Rows of another history, cluster or set of rights are nothing to build on.
    source = viewer.cluster, visit.who.statements, visit.who.tenant_of(viewer.cluster)
    scope, history = hashlib.sha256(repr(source).encode()).hexdigest()[:16], visit.api.journal.history
    epoch = scope + history.encode().hex()  # clients put it into a URL as it is
    if not _is_same_epoch(visit.request.query.get("epoch", ""), scope, history):
        have = None

    async def since(have: int | None) -> tuple[Json, Iterator[Json]]:
        if at is None and time_ms is None:
            head, found = await _present(past, viewer, have, waits=bool(wire.number(visit, "wait")))
        else:
            head, found = await _earlier(past, timeline, viewer, have, at, time_ms or 0)
        try:
            gone = await _seen_at(visit.api.journal, viewer, found.gone_jobs, have) if have else []
        except RevisionCompacted:
            return await since(None)
        return head, chain(found.parts, [{"kind": "jobs", "rows": gone}] if gone else [])

    async def parts() -> AsyncGenerator[Json]:
        head, found = await since(have)
        yield {**head, "epoch": epoch}
        for part in found:
            yield part
            await trio.lowlevel.checkpoint()
        yield {"end": True}

    return wire.streamed(visit, parts())


async def _present(past: Past, viewer: Viewer, have: int | None, *, waits: bool) -> tuple[Json, _Found]:
    feed, written = past.feed, None
    if have is not None:
        with trio.move_on_after(WAIT_S if waits else 0):
            await feed.until(lambda state: state.revision > have)
        then = feed.revision
        written = await past.written(have, then)
        meanwhile = past.written_lately(then, feed.revision)
        written = None if written is None or meanwhile is None else written | meanwhile
    return {"revision": feed.revision, "whole": written is None}, _parts(feed.state, viewer, written)


async def _earlier(
    past: Past, timeline: Timeline, viewer: Viewer, have: int | None, at: int | None, time_ms: int
) -> tuple[Json, _Found]:
    within = await timeline.revisions()
    at = await timeline.revision_at(time_ms, within) if at is None else max(at, 1)
    if at < within.start:
        raise RevisionCompacted(Revision(at), Revision(within.start))
    written = None if have is None else await past.written(have, at)
    async with past.at(at) as state:
        found = _parts(state, viewer, written)
    head = {
        "revision": at,
        "whole": written is None,
        "time": await timeline.time_of(at) / 1000,
        "next": await timeline.time_of(at + 1) / 1000 if at + 1 in within else None,
    }
    return head, found


async def _seen_at(journal: Journal, viewer: Viewer, jobs: list[str], revision: int) -> list[str]:
    """Return those of some jobs and queued runs that the viewer saw at a revision."""
    seen = []
    for start in range(0, len(jobs), JOBS_READ_AT_ONCE):
        some = jobs[start : start + JOBS_READ_AT_ONCE]
        wanted = [kind.key(viewer.cluster, name) for name in some for kind in (Kind.JOB, Kind.QUEUE)]
        records = (await journal.get_many(wanted, at=Revision(revision))).records
        for name, job, run in zip(some, records[::2], records[1::2], strict=True):
            with suppress(RecordInvalid):
                was = Job.unpack(job.value) if job else QueuedRun.unpack(run.value) if run else None
                if was and viewer.sees_job(name, was.team):
                    seen.append(name)
    return seen


def _parts(state: ClusterState, viewer: Viewer, written: set[bytes] | None) -> _Found:
    """Return the parts of an answer, all of the revision at which the state stands now."""
    cluster = viewer.cluster
    named = rows.everything(state, cluster) if written is None else rows.touched(state, cluster, written)
    taken = {kind: zip(ids, rows.rows(state, cluster, kind, ids), strict=True) for kind, ids in named.items()}
    seeing = {kind: viewer.seen_among(state, kind, ids) for kind, ids in named.items()}

    def parts() -> Iterator[Json]:
        for kind, pairs in taken.items():
            sees = seeing[kind]
            while some := list(islice(pairs, PART_ROWS)):
                if seen := [row or name for name, row in some if sees(name)]:
                    yield {"kind": kind, "rows": seen}  # a bare id: that row is gone

    jobs, runs = state.jobs(cluster), state.queue(cluster)
    gone = [name for name in named["jobs"] if name not in jobs and name not in runs]
    return _Found(parts(), gone if viewer.who.tenant_of(cluster) else [])
