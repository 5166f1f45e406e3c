"""An agent's side of moving logs off a machine; ``synod.api.logs.handover`` drives it.

A log is named by ``task`` and ``container``, and by its task's ``cluster`` once it has been moved.

``GET /v1/parcels`` lists all logs here; with a name it returns that log's ``Parcel``.
``PUT /v1/moved`` stores a ``Kept`` with its parcel, as a job's log is moved; ``PUT /v1/pages`` stores a
``Page`` of any other, and answers with the ``Position``. ``GET /v1/moved`` with a name reads one, with the
parameters of ``Wanted``: 410 if it is not here.
A ``PUT`` gets 507 if the agent's options or its disk rule it out. ``GET /v1/streams`` includes moved logs
only for callers who may read them.
"""

import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Protocol

import msgpack
import trio

from agent.logs.keeper import LogKeeper, ReadRules
from agent.logs.kept import Kept
from agent.logs.lines import Lines, Wanted
from agent.logs.packing import parcel_of
from agent.logs.pages import Page
from agent.logs.parcels import Parcel
from agent.logs.pushed import FIELD_MAX
from agent.logs.room import StoreFull
from agent.logs.serve import MOVED_PATH, PAGES_PATH, PARCELS_PATH, STREAMS_PATH, Read
from cluster.keys import NameInvalid, check_name
from cluster.peers import why_not
from journal.errors import JournalError
from journal.http import Reply, Request, Respond, json_reply, text
from journal.security.identity import Role
from journal.util.lazy import dataclass

NAME_CHARACTERS_MAX = 2048


class _NotHere(Exception):
    pass


class OfJobs(Protocol):
    """``agent.store.job_logs.JobLogs``, which keeps a log as long as its job, and shares its room by team."""

    def worthiest(self, count: int) -> list[Kept]: ...
    def put_moved(self, kept: Kept, team: str, parcel: Parcel) -> None: ...
    def read_moved(self, cluster: str, task: str, container: str, wanted: Wanted) -> Lines | None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Handover:
    """Answers callers who may read logs, and passes other paths to ``others``."""

    keeper: LogKeeper
    read: Read
    of_jobs: OfJobs
    with_job: Callable[[Kept], Kept]
    """Adds its job to the log of a task that is still on this machine."""
    read_rules: ReadRules
    others: Respond
    cluster: str
    instance: str
    is_secure: bool
    """Whether callers need a certificate, even where the port accepts plaintext: any team's logs are here."""
    keeps_logs: bool

    async def respond(self, request: Request) -> Reply:
        why = why_not(request.caller, (Role.OPERATOR, Role.API), plain_too=not self.is_secure)
        if (request.method, request.path) == ("GET", STREAMS_PATH) and not why:
            group, prefix = request.query.get("group", ""), request.query.get("prefix", "")
            return json_reply({"streams": self.keeper.kept(group, prefix, moved_too=True)})
        if request.path not in (MOVED_PATH, PARCELS_PATH, PAGES_PATH):
            return await self.others(request)
        if request.query.get("instance") != self.instance:
            return text(f"this is container instance {self.instance}", HTTPStatus.MISDIRECTED_REQUEST)
        if why:
            return text(why, HTTPStatus.FORBIDDEN)
        try:
            if (request.method, request.path) == ("GET", MOVED_PATH):
                page = await self._read(request.query, Wanted.from_query(request.query))
                return json_reply(page.to_map())
            if (request.method, request.path) == ("GET", PARCELS_PATH):
                return await self._give(request.query)
            if (request.method, request.path) == ("PUT", MOVED_PATH):
                return await self._take(request.body)
            if (request.method, request.path) == ("PUT", PAGES_PATH):
                return await self._take_page(request.body)
            return text(f"{request.path} does not take {request.method}", HTTPStatus.METHOD_NOT_ALLOWED)
        except _NotHere:
            return text("no such log was moved here", HTTPStatus.GONE)
        except (NameInvalid, ValueError) as error:
            return text(str(error), HTTPStatus.BAD_REQUEST)
        except JournalError as error:
            return text(f"it cannot read the group's retention: {error}", HTTPStatus.SERVICE_UNAVAILABLE)
        except StoreFull as error:
            return text(str(error), HTTPStatus.INSUFFICIENT_STORAGE)
        except OSError as error:
            return text(f"its log store failed: {error}", HTTPStatus.SERVICE_UNAVAILABLE)

    async def _read(self, query: Mapping[str, str], wanted: Wanted) -> Lines:
        task, container = (check_name(query.get(name, ""), name) for name in ("task", "container"))
        if not query.get("cluster"):
            return await self.read(task, container, wanted) or Lines((), wanted.after)
        where = check_name(query["cluster"], "cluster"), task, container, wanted
        page = await self.keeper.read_moved(*where)
        if page is None:
            page = await trio.to_thread.run_sync(self.of_jobs.read_moved, *where)
        if page is None:
            raise _NotHere
        return page

    async def _give(self, query: Mapping[str, str]) -> Reply:
        if "task" not in query:
            logs = [self.with_job(kept) for kept in self.keeper.everything()]
            logs += await trio.to_thread.run_sync(self.of_jobs.worthiest, sys.maxsize)
            return json_reply({"streams": [kept.to_map() for kept in logs]})
        parcel = await parcel_of(partial(self._read, query))
        return Reply(msgpack.packb(parcel), HTTPStatus.OK, "application/msgpack")

    async def _take(self, body: bytes) -> Reply:
        kept, parcel = _delivery_in(body)
        await self._admit(kept)
        if kept.job and not kept.group:
            team = kept.team if kept.cluster == self.cluster else f"{kept.cluster}/{kept.team}"
            await trio.to_thread.run_sync(self.of_jobs.put_moved, kept, team, parcel)
        else:
            await trio.to_thread.run_sync(self.keeper.moved.put, kept, parcel)
        return text("stored", HTTPStatus.OK)

    async def _take_page(self, body: bytes) -> Reply:
        page = await trio.to_thread.run_sync(Page.unpack, body)
        await self._admit(page.kept)
        return json_reply((await trio.to_thread.run_sync(self.keeper.moved.add, page))._asdict())

    async def _admit(self, kept: Kept) -> None:
        """Raise ``ValueError`` for invalid names, and ``StoreFull`` for a log that would not be kept."""
        for name in ("cluster", "task", "container"):
            check_name(getattr(kept, name), name)
        check_name(kept.job or "-", "job")
        check_name(kept.team or "-", "team")
        has_times = all(0 <= at_ms < FIELD_MAX for at_ms in (kept.created_ms, kept.ended_ms))
        if not has_times or len(kept.group + kept.name) > NAME_CHARACTERS_MAX:
            raise ValueError(f"expected a log's times, and names of up to {NAME_CHARACTERS_MAX} characters")
        if not self.keeps_logs:
            raise StoreFull("it runs with --keep-logs-mib 0")
        if (kept.group or not kept.job) and not await self.keeper.would_keep(kept.group, self.read_rules):
            raise StoreFull("it runs with --keep-logs-days 0")


def _delivery_in(body: bytes) -> tuple[Kept, Parcel]:
    with suppress(TypeError, KeyError, OverflowError):
        about, parcel = msgpack.unpackb(body)
        return Kept.from_map(about), Parcel.unpack(parcel)
    raise ValueError("expected a log's names and times, and its parcel")
