"""Routes of ``synod exec`` and ``synod logs`` for users with an access key and no certificate.

As for the console's terminal, this process checks the user's rights and asks the agent under its own
identity. Both routes take ``cluster``, ``id`` (the start of a task's) and ``container``.
"""

import shlex
from collections import Counter
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing, contextmanager, suppress
from functools import partial
from http import HTTPStatus

import trio

from agent.client.deletions import Deletions
from agent.client.follow import FOLLOW_INTERVAL_S, Selection, tasks_of, written
from agent.client.logs import LogReader, LogsAway
from agent.client.places import names_of, only_container
from agent.client.sessions import relay
from agent.net.keepalive import notice_loss
from agent.sessions.command import Wanted
from agent.sessions.frames import PROTOCOL, Frame, Kind
from cluster.access.exec import exec_refusal
from cluster.ops import ClusterError, find_task
from cluster.state import ClusterState, TaskView
from journal.http import Reply
from synod.api.aws.errors import ApiError, invalid, translate
from synod.api.console import wire
from synod.api.console.inside import access_of
from synod.api.console.rows import Json
from synod.api.core.routes import Route, Visit
from synod.api.core.settings import EXEC_PATH, LOGS_PATH

TASK_NAME_MAX = 520
"""A Mesos task is named FRAMEWORK/TASK-ID, and both are free text."""
OPEN_MAX = 128
OPEN_OF_USER_MAX = 16
"""Commands and logs together."""


class Inside:
    """The two routes of one process."""

    def __init__(self) -> None:
        self._open: Counter[str] = Counter()
        self.routes = Route(EXEC_PATH, self._exec), Route(LOGS_PATH, self._logs)

    async def _exec(self, visit: Visit) -> Reply:
        """Hand the connection over to the frames of a session (``agent.sessions.frames``)."""
        request, credentials = visit.request, visit.api.journal.credentials
        wire.require_method(visit, "POST")
        state = await visit.api.live.latest()
        view = _task(visit, state)
        need = wire.viewer_of(visit).on("tasks", view.id, "ecs:ExecuteCommand")
        visit.require(need)
        if why := exec_refusal(state, view):
            raise invalid(why)
        with translate(ClusterError, invalid), translate(ValueError, invalid):
            container = only_container(state, view, request.query.get("container"))
            wanted = Wanted.unpack(request.body, task=view.id, container=container)
        if request.headers.get("upgrade", "").lower() != PROTOCOL:
            raise invalid(f"{EXEC_PATH} needs the header Upgrade: {PROTOCOL}, which a proxy must pass on.")
        machine = state.instance(view.cluster, view.instance)
        if machine is None or not machine.record.logs or credentials is None:
            raise invalid(f"Task {view.id} is unreachable: both this API and its agent need an identity.")

        async def use(stream: trio.abc.Stream) -> None:
            notice_loss(stream)
            try:
                with self._counted(visit):
                    visit.audit.ran(request.caller, visit.who, need.resource, shlex.join(wanted.command))
                    await relay(stream, credentials, machine.record.logs, machine.id, wanted)
            except (ClusterError, ApiError) as error:
                with suppress(trio.BrokenResourceError):
                    await stream.send_all(Frame(Kind.FAILED, str(error).encode()).pack())

        return Reply(b"", HTTPStatus.SWITCHING_PROTOCOLS, headers={"upgrade": PROTOCOL}, upgrade=use)

    async def _logs(self, visit: Visit) -> Reply:
        """Stream lines, their bytes as Latin-1. The last object is ``{"end": true}``, or an error."""
        wire.require_method(visit, "GET")
        state, viewer, query = await visit.api.live.latest(), wire.viewer_of(visit), visit.request.query
        one = None if "service" in query else _task(visit, state)
        services = [] if one else sorted(set(query["service"].split(",")))
        for service in services:
            wire.checked_name(service, "service")
            visit.require(viewer.on("services", service))
            if state.service(viewer.cluster, service) is None:
                raise wire.not_found(f"service {service} in cluster {viewer.cluster}")
        selection = Selection(
            container=query.get("container"),
            since_ms=wire.number(visit, "since") or 0,
            lines=wire.number(visit, "lines"),
            follow=bool(wire.number(visit, "follow")),
            is_one_task=one is not None,
        )
        allowed: set[str] = set()

        def choose(state: ClusterState) -> Sequence[TaskView]:
            views: Sequence[TaskView]
            if one is None:
                views = tasks_of(state, viewer.cluster, services)
                if visit.who.tenant_of(viewer.cluster):  # the name may have been another's before
                    views = [view for view in views if visit.may(viewer.on("tasks", view.id))]
            else:
                views = [state.task(viewer.cluster, one.id) or one]
            for view in views:
                if view.id not in allowed:
                    visit.require(*wire.viewer_of(visit).to_read_task_logs(state, view, selection.container))
                    allowed.add(view.id)
            return views

        async def parts() -> AsyncGenerator[Json]:
            pause = partial(trio.sleep, FOLLOW_INTERVAL_S)
            with self._counted(visit):
                try:
                    async with (
                        LogReader(access=access_of(visit), teams=visit.api.teams.names) as reader,
                        aclosing(
                            written(reader, lambda: live.state, choose, pause, selection, deletions)
                        ) as pieces,
                    ):
                        async for piece in pieces:
                            yield {**piece._asdict(), "data": piece.data.decode("latin-1")}
                except LogsAway as error:
                    raise ApiError("LogsAway", str(error)) from None
                except ClusterError as error:
                    raise invalid(str(error)) from None
            yield {"end": True}

        live, deletions = visit.api.live, Deletions(visit.api.journal)
        choose(state)
        return wire.streamed(visit, parts())

    @contextmanager
    def _counted(self, visit: Visit) -> Iterator[None]:
        user = visit.who.label
        wire.require_room(self._open, user, OPEN_OF_USER_MAX, OPEN_MAX, "commands and logs are open")
        self._open[user] += 1
        try:
            yield
        finally:
            self._open -= Counter([user])


def _task(visit: Visit, state: ClusterState) -> TaskView:
    """Return the task that a request names. Rights come first: a refusal must not complete an id."""
    viewer, start = wire.viewer_of(visit), visit.request.query.get("id", "")
    if not (0 < len(start) <= TASK_NAME_MAX and start.isprintable()):
        raise invalid(f"id must be 1 to {TASK_NAME_MAX} printable characters.")
    visit.require(viewer.to_look_for("tasks", start))
    with translate(ClusterError, invalid):
        keep = viewer.sees("tasks") if visit.who.tenant_of(viewer.cluster) else None
        view = find_task(state, viewer.cluster, start, keep)
        visit.require(viewer.on("tasks", view.id))
        names_of(state, view, visit.request.query.get("container"))
    return view
