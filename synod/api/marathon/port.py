"""Marathon's port: its calls, its errors and its event stream."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio

from journal.errors import JournalError
from journal.http import Reply
from synod.api.aws.errors import ApiError
from synod.api.core.calls import Api
from synod.api.core.ports import Call, Dialect
from synod.api.core.routes import Visit
from synod.api.ecs.arns import EcsArns
from synod.api.marathon import events, reads, writes
from synod.api.marathon.calls import Asked, answer
from synod.api.stream.event import Event, Position, Type
from synod.api.stream.hub import HEARTBEAT_S, Hub
from synod.api.stream.route import SSE, Stream

Handler = Callable[..., Awaitable[Reply]]

_APP, _GROUP = "v2/apps/(.+?)", "v2/groups(/.*?|)"
CALLS: tuple[tuple[str, str, Handler], ...] = (
    ("GET", "v2/apps/*", reads.list_apps),
    ("POST", "v2/apps/*", writes.create_app),
    ("PUT", "v2/apps/*", writes.put_apps),
    ("PATCH", "v2/apps/*", writes.put_apps),
    # Ids contain slashes, so these endings come first.
    ("GET", f"{_APP}/tasks/?", reads.list_tasks),
    ("DELETE", f"{_APP}/tasks/?", writes.kill_app_tasks),
    ("DELETE", f"{_APP}/tasks/([^/]+)", writes.kill_task),
    ("GET", f"{_APP}/versions/?", reads.list_versions),
    ("GET", f"{_APP}/versions/([^/]+)", reads.get_version),
    ("POST", f"{_APP}/restart/?", writes.restart_app),
    ("GET", _APP, reads.get_app),
    ("PUT", _APP, writes.put_apps),
    ("PATCH", _APP, writes.put_apps),
    ("DELETE", _APP, writes.delete_app),
    ("GET", f"{_GROUP}/versions/?", reads.list_group_versions),
    ("GET", f"{_GROUP}/versions/([^/]+)", reads.get_group_version),
    ("PUT", f"{_GROUP}/versions/([^/]+)", writes.put_group),
    ("GET", _GROUP, reads.get_group),
    ("POST", _GROUP, writes.create_group),
    ("PUT", _GROUP, writes.put_group),
    ("DELETE", _GROUP, writes.delete_group),
    ("GET", "v2/tasks/?", reads.list_tasks),
    ("POST", "v2/tasks/delete", writes.kill_tasks),
    ("GET", "v2/deployments/?", reads.list_deployments),
    ("DELETE", "v2/deployments/([^/]+)", writes.delete_deployment),
    ("GET", "v2/queue/?", reads.get_queue),
    ("DELETE", "v2/queue/(.+)/delay", writes.reset_delay),
    ("GET", "v2/pods(?:/|/::status)?", reads.list_pods),
    ("POST", "v2/pods/?", writes.create_pod),
    ("GET", "v2/info/?", reads.get_info),
    ("GET", "v2/leader/?", reads.get_leader),
)


def failure(error: ApiError) -> Reply:
    return answer({"message": error.message, **error.fields}, error.status)


async def _ping(_visit: Visit) -> Reply:
    return Reply(b"pong", 200)


class Port:
    """What one process serves for one cluster. ``hub.run`` must run beside it."""

    def __init__(self, api: Api, cluster: str) -> None:
        self.hub = Hub(api.journal, api.arns(EcsArns), api.log, partial(events.fold, cluster))
        self._cluster, self._stream = cluster, Stream(self.hub)
        listed = (*CALLS, ("GET", "v2/events/?", self._events))
        calls: list[Call] = [(method, path, partial(self._ask, handler)) for method, path, handler in listed]
        self.dialect = Dialect(
            name="marathon",
            calls=[*calls, ("GET", "ping", _ping), ("HEAD", "ping", _ping)],
            failure=failure,
            public=("/ping",),
            not_found="URI not found.",
            not_allowed="Method not allowed.",
            streams=lambda: self._stream.readers,
        )

    async def _ask(self, handler: Handler, visit: Visit, *groups: str) -> Reply:
        return await handler(Asked(visit, self._cluster), *groups)

    async def _events(self, asked: Asked) -> Reply:
        self._stream.admit(asked.visit)
        wanted, start = set(asked.values("event_type")), Position(asked.catalog.state.revision)

        def passes(event: Event) -> bool:
            if wanted and event.resource not in wanted:
                return False
            catalog, team = asked.catalog, None if event.type is Type.DEPLOYMENT else event.team
            if event.type is Type.TASK and not catalog.sees_tasks(event.team):
                return False
            return all(
                catalog.sees(it, team) if it.startswith("/") else catalog.reads(it)
                for it in event.service.split()
            )

        headers = {"cache-control": "no-store", "x-accel-buffering": "no"}
        return Reply(b"\r\n", 200, SSE, headers, self._pieces(asked.visit.who.name, start, passes))

    async def _pieces(
        self, user: str, position: Position, passes: Callable[[Event], bool]
    ) -> AsyncIterator[bytes]:
        """The stream ends if its reader falls behind compaction. Clients then connect, and list, again."""
        sent_at = trio.current_time()
        with self._stream.counting(user), suppress(JournalError):
            while True:
                batch, position = await self.hub.after(position)
                shown = [event for event in batch if passes(event)]
                if shown or trio.current_time() - sent_at >= HEARTBEAT_S / 2:
                    sent_at = trio.current_time()
                    pieces = (
                        b"event: %b\r\ndata: %b\r\n\r\n" % (it.resource.encode(), it.json) for it in shown
                    )
                    yield b"".join(pieces) or b"\r\n"
