"""An agent's side of PutLogEvents: ``/v1/pushed?instance=…``, and the removal of deleted streams.

``PUT …&part=…`` stores a ``Push``, in msgpack. ``GET …&part=…`` reads, with the parameters of ``Wanted``.
``GET …&group=…&prefix=…`` lists parts. A bare ``GET`` asks whether a ``PUT`` would be taken.

A handover uses ``/v1/parts?instance=…``. A bare ``GET`` succeeds once no more events will be stored.
``GET …&part=…`` reads a part as it is stored, and ``PUT`` stores a ``Page`` of another machine's.

Metric filters use ``/v1/counts?instance=…``: ``GET …&since=…`` lists groups with recent lines, and ``PUT``
answers a ``CountRequest``.
"""

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import field
from functools import partial
from http import HTTPStatus
from typing import Any

import msgpack
import trio
from structlog.typing import FilteringBoundLogger

from agent.logs.counting import CountRequest, active_groups, count
from agent.logs.lines import LINES_MAX, Wanted
from agent.logs.pages import Page
from agent.logs.pushed import FIELD_MAX, PLACE_DIGITS, Draining, Parts, Push
from agent.logs.room import StoreFull
from agent.logs.serve import COUNTS_PATH, PARTS_PATH, PUSHED_PATH
from agent.logs.store import PUSHED
from agent.repeat import repeat
from cluster.codec import RecordInvalid
from cluster.kinds import Kind
from cluster.peers import why_not
from cluster.records import InstanceStatus
from cluster.records.logs import PushedStream
from journal.client import Journal
from journal.errors import JournalError
from journal.http import Reply, Request, Respond, json_reply, text
from journal.security.identity import Role
from journal.util.lazy import dataclass

SWEEP_S = 60.0
STREAMS_A_READ = 100
HEAR_S_MAX, HEAR_PAUSE_S = 5.0, 0.02
"""How long a handover waits for the agent to learn of its drain."""
_PART = re.compile(r"[0-9a-f]{32}-[0-9]{1,9}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Intake:
    """Answers callers who may read logs, and passes other paths to ``others``."""

    parts: Parts
    others: Respond
    instance: str
    is_secure: bool
    """Whether callers need a certificate, even where the port accepts plaintext: any team pushes here."""
    keeps_logs: bool
    status: Callable[[], InstanceStatus | None]
    """Of its instance, as last heard. Only an ACTIVE one takes events."""
    _counting: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(1))

    async def respond(self, request: Request) -> Reply:
        if request.path not in (PUSHED_PATH, COUNTS_PATH, PARTS_PATH):
            return await self.others(request)
        if request.method not in ("GET", "PUT"):
            return text("only GET and PUT", HTTPStatus.METHOD_NOT_ALLOWED)
        if request.query.get("instance") != self.instance:
            return text(f"this is container instance {self.instance}", HTTPStatus.MISDIRECTED_REQUEST)
        if why := why_not(request.caller, (Role.OPERATOR, Role.API), plain_too=not self.is_secure):
            return text(why, HTTPStatus.FORBIDDEN)
        is_bare = request.method == "GET" and len(request.query) == 1
        if is_bare and request.path == PARTS_PATH:
            return await self._stop_intake()
        if (request.method == "PUT" or is_bare) and not self.keeps_logs and request.path != COUNTS_PATH:
            return text("it runs with --keep-logs-mib 0", HTTPStatus.INSUFFICIENT_STORAGE)
        try:
            if request.path == COUNTS_PATH:
                return await trio.to_thread.run_sync(self._count, request, limiter=self._counting)
            act = self._hand_over if request.path == PARTS_PATH else self._answer
            answer = await trio.to_thread.run_sync(act, request)
        except (ValueError, RecordInvalid) as error:
            return text(str(error), HTTPStatus.BAD_REQUEST)
        except StoreFull as error:
            return text(str(error), HTTPStatus.INSUFFICIENT_STORAGE)
        except Draining as error:
            return text(str(error), HTTPStatus.SERVICE_UNAVAILABLE)
        except OSError as error:
            return text(f"its log store failed: {error}", HTTPStatus.SERVICE_UNAVAILABLE)
        return json_reply(answer)

    def _is_active(self) -> bool:
        return self.status() is InstanceStatus.ACTIVE

    async def _stop_intake(self) -> Reply:
        with trio.move_on_after(HEAR_S_MAX):
            while self.status() is not InstanceStatus.DRAINING:  # noqa: ASYNC110
                await trio.sleep(HEAR_PAUSE_S)
            await trio.to_thread.run_sync(self.parts.wait_for_writers)
            return json_reply({})
        return text("it has not learned of its drain yet", HTTPStatus.SERVICE_UNAVAILABLE)

    def _hand_over(self, request: Request) -> Mapping[str, Any]:
        if request.method == "GET":
            key = _checked(request.query.get("part", "")), PUSHED
            return self.parts.store.read(key, Wanted.from_query(request.query)).to_map()
        page = Page.unpack(request.body)
        _checked(page.kept.task)
        if not page.kept.group or not 0 <= page.kept.created_ms < FIELD_MAX:
            raise ValueError("expected a part's group and time of creation")
        return self.parts.add(page, self._is_active)._asdict()

    def _count(self, request: Request) -> Reply:
        if request.method == "GET":
            groups = active_groups(self.parts.store, Wanted.from_query(request.query).since_ms)
            return json_reply(groups)
        counts = count(self.parts.store, CountRequest.unpack(request.body))
        return Reply(counts.pack(), HTTPStatus.OK, "application/msgpack")

    def _answer(self, request: Request) -> Mapping[str, Any]:
        query, part = request.query, request.query.get("part", "")
        if request.method == "GET" and not part:
            kept = self.parts.kept(query["group"], query.get("prefix", "")) if "group" in query else []
            return {"streams": [each.to_map() for each in kept]}
        _checked(part)
        if request.method == "GET":
            return self.parts.read(part, Wanted.from_query(query, PLACE_DIGITS)).to_map()
        self.parts.append(part, _push_in(request.body), self._is_active)
        return {}

    async def run(self, journal: Journal, log: FilteringBoundLogger) -> None:
        """Sweep until cancelled."""
        report = partial(log.warning, "logs.not_pruned")
        await repeat(partial(self.sweep, journal), SWEEP_S, (JournalError, OSError), report)

    async def sweep(self, journal: Journal) -> None:
        """Remove empty parts, and those that no stream lists. One is listed before it gets an event."""
        await trio.to_thread.run_sync(self.parts.prune)
        stored = [stream.about for stream in self.parts.streams()]
        for start in range(0, len(stored), STREAMS_A_READ):
            some = stored[start : start + STREAMS_A_READ]
            found = await journal.get_many([Kind.LOG_STREAM.key(about.group, about.name) for about in some])
            for about, record in zip(some, found.records, strict=True):
                with suppress(RecordInvalid):
                    stream = PushedStream.unpack(record.value or b"") if record else None
                    if stream is None or about.task not in map(stream.part_id, stream.parts):
                        await trio.to_thread.run_sync(self.parts.remove, about.task)


def _checked(part: str) -> str:
    if not _PART.fullmatch(part):
        raise ValueError(f"part must be a stream's id and a number, not {part[:60]!r}")
    return part


def _push_in(body: bytes) -> Push:
    match msgpack.unpackb(body):
        case [str(group), str(name), int(now_ms), list(events)] if group and 0 <= now_ms < FIELD_MAX:
            if 1 <= len(events) <= LINES_MAX and all(map(_is_event, events)):
                return Push(group, name, now_ms, events)
    raise ValueError(f"expected a group, a stream, a time and 1 to {LINES_MAX} events")


def _is_event(event: object) -> bool:
    match event:
        case [int(at_ms), bytes()]:
            return 0 <= at_ms < FIELD_MAX
    return False
