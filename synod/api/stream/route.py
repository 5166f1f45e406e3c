"""``GET /_synod/events``: the stream as server-sent events, or as one JSON object a line."""

import json
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from urllib.parse import parse_qsl

import trio

from cluster.records.events import DEFAULT_BUS
from journal.errors import JournalError
from journal.http import Reply, Request
from journal.util.open_files import allowed
from synod.api.auth.policy.charging import on_own_work, on_work
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import ROOT, Principal
from synod.api.aws.errors import THROTTLED, ApiError, invalid, translate
from synod.api.core.routes import Route, Visit
from synod.api.core.settings import EVENT_READERS_SHARE
from synod.api.ecs.arns import EcsArns
from synod.api.stream.event import Event, Filter, Position, Type
from synod.api.stream.hub import HEARTBEAT_S, Hub
from synod.api.stream.reading import earliest

PATH = "/_synod/events"
SSE, LINES = "text/event-stream", "application/x-ndjson"
PARAMETERS = ("after", "follow", "type", "cluster", "service")


def to_read_bus(arns: EcsArns, bus: str) -> Need:
    return Need("events:DescribeEventBus", arns.arn("events", f"event-bus/{bus}"))


def to_read(arns: EcsArns, cluster: str, team: str = "") -> Need:
    """Return what it takes to see a cluster's events, or a team's there; without a name, those of none."""
    if not cluster:
        return to_read_bus(arns, DEFAULT_BUS)
    return on_work(arns, "ecs:DescribeTasks", cluster, team)


def readable_by(who: Principal, arns: EcsArns) -> Callable[[Event], bool]:
    """Return a filter of events. Shares may come and go while a stream is open; policies end it."""

    @cache
    def by_policy(cluster: str, bus: str) -> bool:
        return who._replace(live=None).may(to_read(arns, cluster) if cluster else to_read_bus(arns, bus))

    if who is ROOT:
        return lambda _event: True
    return lambda it: (
        by_policy(it.cluster, it.bus) or (bool(it.team) and who.may(to_read(arns, it.cluster, it.team)))
    )


class Stream:
    """Serves the readers of one process."""

    def __init__(self, hub: Hub) -> None:
        self.readers = 0
        self.route = Route(PATH, self._respond)
        self.hub = hub
        self._by_user: Counter[str] = Counter()

    async def _respond(self, visit: Visit) -> Reply:
        if visit.request.method not in ("GET", "HEAD"):
            raise ApiError("MethodNotAllowed", "Events are read with GET.", status=405)
        wanted, after, follows = _asked(visit.request)
        present = Position((await visit.api.live.latest()).revision)
        for cluster in wanted.clusters:
            visit.require(on_own_work(visit.who, self.hub.arns, "ecs:DescribeTasks", cluster))
        if after is not None:
            await self._check(visit, after, present)
        self.admit(visit)
        start, is_sse = after or present, SSE in visit.request.headers.get("accept", "")
        may_read = readable_by(visit.who, self.hub.arns)
        pieces = self._pieces(
            visit.who.name,
            start,
            None if follows else present,
            lambda event: wanted.passes(event) and may_read(event),
            is_sse,
        )
        headers = {"cache-control": "no-store", "x-accel-buffering": "no", "x-synod-revision": str(present)}
        first, content_type = (_as_sse((), start), SSE) if is_sse else (b"", LINES)
        return Reply(first, 200, content_type, headers, pieces, is_finite=not follows)

    def admit(self, visit: Visit) -> None:
        """A user or role gets no more places than it leaves free. Callers without a name have no share."""
        most, user = allowed(visit.api.settings.event_readers_max, EVENT_READERS_SHARE), visit.who.name
        if self.readers >= most:
            raise ApiError(THROTTLED, f"This process serves {most} readers already (event_readers_max).")
        if user and (held := self._by_user[user]) >= most - self.readers:
            raise ApiError(THROTTLED, f"{user} has {held} readers already: its share of event_readers_max.")

    @contextmanager
    def counting(self, user: str) -> Iterator[None]:
        """Hold the place of an admitted reader."""
        self.readers += 1
        self._by_user[user] += 1
        try:
            yield
        finally:
            self.readers -= 1
            self._by_user[user] -= 1
            if not self._by_user[user]:
                del self._by_user[user]

    async def _check(self, visit: Visit, after: Position, present: Position) -> None:
        if after > present:
            raise invalid(f"after: revision {after} is in the future: the journal is at {present}.")
        if not self.hub.holds(after):
            first = await earliest(visit.api.journal, after.complete)
            if first > after.complete:
                why = f"The events after {after} are compacted: the history starts after {first}."
                raise ApiError("RevisionCompacted", why, status=410)

    async def _pieces(
        self,
        user: str,
        position: Position,
        end: Position | None,
        passes: Callable[[Event], bool],
        is_sse: bool,
    ) -> AsyncIterator[bytes]:
        sent_at = trio.current_time()
        with self.counting(user):
            try:
                while end is None or position < end:
                    events, position = await self.hub.until(position, end)
                    shown = [event for event in events if passes(event)]
                    if shown or trio.current_time() - sent_at >= HEARTBEAT_S / 2:
                        sent_at = trio.current_time()
                        yield _as_sse(shown, position) if is_sse else _as_lines(shown)
            except JournalError as error:
                said = json.dumps({"error": str(error), "position": str(position)}).encode()
                yield b"event: error\ndata: %b\n\n" % said if is_sse else said + b"\n"


def _as_sse(events: Sequence[Event], position: Position) -> bytes:
    """The heartbeat is an id without data: a reader that filters much does not fall behind compaction."""
    sent = b"".join(b"id: %b\ndata: %b\n\n" % (str(one.position).encode(), one.json) for one in events)
    return sent or f"id: {position}\n\n".encode()


def _as_lines(events: Sequence[Event]) -> bytes:
    """The heartbeat is a space before the next object, so that every line is JSON."""
    return b"".join(event.json + b"\n" for event in events) or b" "


def _asked(request: Request) -> tuple[Filter, Position | None, bool]:
    """Return which events, after which position, and whether to follow. Raises ``ApiError``."""
    query = request.query
    for name in query:
        if name not in PARAMETERS and not name.lower().startswith("x-amz-"):
            raise invalid(f"{name[:40]!r}: no such parameter; there are {', '.join(PARAMETERS)}.")
    if query.get("follow", "true") not in ("true", "false"):
        raise invalid("follow: expected true or false.")
    named = [value for name, value in parse_qsl(request.query_string) if name == "type"]
    with translate(ValueError, invalid, f"type: expected some of {', '.join(Type)}."):
        types = frozenset(Type(one) for value in named for one in value.split(","))
    resumed = request.headers.get("last-event-id")  # it wins: a browser reconnects with its first URL
    after = resumed or query.get("after")
    with translate(ValueError, invalid, "Last-Event-ID: {}." if resumed else "after: {}."):
        position = None if after is None else Position.read(after)
    clusters, services = ({query.get(name, "")} - {""} for name in ("cluster", "service"))
    wanted = Filter(types=types, clusters=clusters, services=services)
    return wanted, position, query.get("follow") != "false"
