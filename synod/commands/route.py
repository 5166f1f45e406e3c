"""Serves commands to callers with an access key: ``/_synod/commands/SERVICE/OPERATION``.

The parameters are a JSON object: the body of a POST, or ``?params=`` of a GET. The response has one JSON
object a line: any number of ``{"part": …}``, ``{"note": …}`` and ``{}`` (a heartbeat), then ``{"result": …}``
or an error. An operation is cancelled when its caller disconnects or loses its permissions.
"""

import json
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from http import HTTPStatus
from typing import Any

import trio

from agent.client.logs import LogReader
from cluster.access.upgrades import with_advice
from cluster.feed import SharedFeed
from cluster.ops import ClusterError
from journal.errors import JournalError
from journal.http import Reply
from journal.security.access import Access
from journal.util.text import decode_text
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import REFUSALS, ApiError, malformed, server
from synod.api.console import wire
from synod.api.console.inside import access_of
from synod.api.console.viewer import Viewer
from synod.api.core.calls import Call
from synod.api.core.routes import Route, Visit
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.rights import to_read, to_run
from synod.api.secretsmanager.lookup import exactly
from synod.api.stream.hub import Hub
from synod.api.stream.route import Stream
from synod.commands import PATH, READS
from synod.commands.session import Json, Permissions, Session

RUNNING_MAX = 512
RUNNING_OF_USER_MAX = 64
BUFFERED_MAX = 32
"""Lines that wait for a slow reader. Further parts block the operation; further notes are dropped."""
HEARTBEAT_S = 2.0


class Commands:
    """The route of one process. Operations run in ``nursery``, since they may outlast a request's timeout."""

    def __init__(self, feed: SharedFeed, stream: Stream, nursery: trio.Nursery) -> None:
        self.route = Route(PATH, self._respond)
        self._feed, self._stream, self._nursery = feed, stream, nursery
        self._running: Counter[str] = Counter()

    async def _respond(self, visit: Visit) -> Reply:
        service, operation, params = _parse(visit)
        user = visit.who.label
        wire.require_room(self._running, user, RUNNING_OF_USER_MAX, RUNNING_MAX, "commands are running")
        session = _Remote(visit, self._feed, self._stream)
        self._running[user] += 1
        self._nursery.start_soon(self._run, session, service, operation, params)
        try:
            first = await session.next_line()
        except BaseException:
            session.scope.cancel()
            raise
        headers = {"cache-control": "no-store", "x-accel-buffering": "no"}
        status = first.get("status", HTTPStatus.OK)
        return Reply(_encode(first), status, "application/x-ndjson", headers, session, is_finite=True)

    async def _run(self, session: _Remote, service: str, operation: str, params: Json) -> None:
        visit = session.visit
        try:
            with session.scope, session.outgoing:
                try:
                    if visit.who.teams:  # its permissions depend on the state
                        await visit.api.live.latest()
                    last: Json = {"result": await session.call(service, operation, params)}
                except Exception as error:
                    last = _failure(visit, error)
                await session.outgoing.send(last)
        finally:
            self._running -= Counter([visit.who.label])


def _parse(visit: Visit) -> tuple[str, str, Json]:
    request = visit.request
    service, _, operation = request.path.removeprefix(PATH).partition("/")
    wire.require_method(visit, *(("GET", "POST") if operation.startswith(READS) else ("POST",)))
    with suppress(ValueError, RecursionError):
        text = request.query.get("params", "{}") if request.method == "GET" else decode_text(request.body)
        params = json.loads(text)
        if isinstance(params, dict):
            return service, operation, params
    raise malformed("The parameters must be a JSON object, in UTF-8.")


def _failure(visit: Visit, error: BaseException) -> Json:
    """Return an error's line. By its ``classes`` the command finds the exit code, as for a local error."""
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    if isinstance(error, (ClusterError, JournalError)):
        classes = [each.__name__ for each in type(error).__mro__]
        hint = getattr(error, "hint", "")
        return {"classes": classes, "message": with_advice(error), "hint": hint, "status": 400}
    if not isinstance(error, ApiError):
        visit.api.log.error("api.bug", path=visit.request.path, exc_info=error)
        error = server("Internal error: see the API's log.")
    if error.code in REFUSALS:
        visit.audit.refused(visit.request.caller, visit.who, visit.request.path, visit.who.key, str(error))
    return {"__type": error.code, "message": error.message, "status": error.status}


def _encode(line: Json) -> bytes:
    return json.dumps(line).encode() + b"\n"


class _Remote(Session, AsyncIterator[bytes]):
    """The session of one request, and the stream of its response."""

    is_remote = True

    def __init__(self, visit: Visit, feed: SharedFeed, stream: Stream) -> None:
        self._call = wire.call_of(visit)
        self._feed, self._stream = feed, stream
        self.visit, self.journal = visit, visit.api.journal
        self.permissions = _Policy(visit, self._call)
        self.scope = trio.CancelScope()
        self.outgoing, self._lines = trio.open_memory_channel[Json](BUFFERED_MAX)

    def wall(self) -> float:
        return self.visit.api.wall()

    async def feed(self) -> SharedFeed:
        await self.visit.api.live.latest()
        return self._feed

    async def context(self) -> Call[Any]:
        return self._call

    async def invoke(self, service: str, operation: str, params: Mapping[str, Any]) -> Mapping[str, Any]:
        assert self.visit.invoke is not None
        return await self.visit.invoke(service, operation, params)

    def agent_access(self) -> Access | None:
        return access_of(self.visit)

    def log_reader(self) -> LogReader:
        return LogReader(access=access_of(self.visit), teams=self.visit.api.teams.names)

    @contextmanager
    def reading_events(self) -> Iterator[Hub]:
        self._stream.admit(self.visit)
        with self._stream.counting(self.visit.who.name):
            yield self._stream.hub

    async def send(self, part: Json) -> None:
        await self.outgoing.send({"part": part})

    def note(self, line: str) -> None:
        with suppress(trio.WouldBlock):
            self.outgoing.send_nowait({"note": line})

    async def next_line(self) -> Json:
        with trio.move_on_after(HEARTBEAT_S):
            return await anext(self._lines)
        return {}

    async def __anext__(self) -> bytes:
        return _encode(await self.next_line())

    async def aclose(self) -> None:
        self.scope.cancel()


class _Policy(Permissions):
    """What a user's policies allow."""

    arns: EcsArns

    def __init__(self, visit: Visit, call: Call[Any]) -> None:
        self._visit, self._call, self.arns, self.who = visit, call, call.arns, visit.who

    def may(self, action: str, resource: str = "*", cluster: str | None = None) -> bool:
        return self._visit.may(self._need(action, resource, cluster))

    def allows(self, need: Need) -> bool:
        return self._visit.may(need)

    async def require(self, action: str, resource: str = "*", cluster: str | None = None) -> None:
        await self.require_all([self._need(action, resource, cluster)])

    async def require_all(self, needs: Iterable[Need]) -> None:
        self._visit.require(*[await exactly(self._call, need) for need in needs])

    async def require_run(self, cluster: str, definition: str, overrides: Json | None = None) -> None:
        teams = self._call.api.teams.names()
        await self.require_all(to_run(self._call.state, self.arns, cluster, definition, overrides, teams))

    async def require_secret(self, value_from: str) -> None:
        await self.require_all(to_read(self.arns, value_from))

    def visible(self, kind: str, cluster: str) -> Callable[[str], bool]:
        return Viewer(self._visit.who, self.arns, cluster).sees(kind)

    def _need(self, action: str, resource: str, cluster: str | None) -> Need:
        arn = resource if resource == "*" else self.arns.arn(action.partition(":")[0], resource)
        return Need(action, arn, {} if cluster is None else {"ecs:cluster": self.arns.cluster(cluster)})
