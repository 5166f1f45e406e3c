"""``/files`` at the master: each sandbox is read from its agent, for callers who may read its task's logs.

To others it does not exist.
"""

import errno
from collections.abc import Iterable, Iterator, Mapping
from contextlib import aclosing
from functools import partial
from http import HTTPStatus

import httpx

from agent.client.ask import Agents
from agent.client.reach import AgentAway
from agent.serve.files import SIZE, download
from cluster.feed import decode_all
from cluster.records.logs import group_of
from cluster.state import ClusterState, InstanceView, TaskView
from cluster.storage.mesos_paths import LATEST, Run, parse
from journal.http import Reply
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import ApiError, invalid
from synod.api.console.inside import access_of
from synod.api.console.wire import viewer_of
from synod.api.core.ports import Call
from synod.api.core.routes import Visit
from synod.api.mesos.wire import dumps

TIMEOUT_S = 30.0
JSON = "application/json"
_PASSED_ON = (HTTPStatus.BAD_REQUEST, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)


def calls(cluster: str) -> list[Call]:
    return [
        ("GET", r"files/debug(?:\.json)?", partial(_debug, cluster)),
        ("GET", r"files/(browse|read|download)(?:\.json)?", partial(_in_sandbox, cluster)),
    ]


async def _debug(cluster: str, visit: Visit) -> Reply:
    visit.require(viewer_of(visit, cluster).to_look_for("tasks", "*"))
    state = await visit.api.live.latest()
    await decode_all(state)
    paths = {run.path: run.path for _, run in _readable(visit, state, state.tasks(cluster))}
    return Reply(dumps(paths).encode(), HTTPStatus.OK, JSON)


async def _in_sandbox(cluster: str, visit: Visit, operation: str) -> Reply:
    query = visit.request.query
    visit.require(viewer_of(visit, cluster).to_look_for("tasks", "*"))
    if not (path := query.get("path", "")):
        raise invalid("expected path=value in the query")
    state = await visit.api.live.latest()
    wanted, names = parse(path) or (None, [])
    if wanted and wanted.container == LATEST:
        await decode_all(state)
    run = wanted and wanted.among(_readable(visit, state, _candidates(state, cluster, wanted)))
    view = state.task(cluster, run.container) if run else None
    instance = state.instance(cluster, view.instance) if view else None
    if run is None or view is None or instance is None:
        raise ApiError("NotFound", f"{path[:300]!r} is in no sandbox", status=HTTPStatus.NOT_FOUND)
    visit.require(*_to_read(visit, state, view))  # for the audit log
    exact = {**query, "path": "/".join((run.path, *names))}
    if operation != "download":
        return Reply((await _ask(visit, instance, operation, exact)).content, HTTPStatus.OK, JSON)

    async def piece(offset: int) -> tuple[bytes, int]:
        try:
            response = await _ask(visit, instance, operation, {**exact, "offset": str(offset)})
        except ApiError as error:
            if offset:  # the status has been sent
                raise OSError(errno.EIO, error.message) from error
            raise
        size = response.headers.get(SIZE, "")
        return response.content, int(size) if size.isascii() and size.isdigit() else 0

    return await download(piece, names)


def _candidates(state: ClusterState, cluster: str, wanted: Run) -> list[TaskView]:
    """The executor of a task without a framework has the task's id."""
    if wanted.container != LATEST:
        return list(filter(None, [state.task(cluster, wanted.container)]))
    of_framework = state.tasks(cluster, started_by=wanted.framework)
    return list(filter(None, [state.task(cluster, wanted.executor), *of_framework]))


def _readable(visit: Visit, state: ClusterState, views: Iterable[TaskView]) -> Iterator[tuple[float, Run]]:
    for view in views:
        run, needs = Run.of(view.cluster, view.instance, view.id, view.task), _to_read(visit, state, view)
        if needs and run.container == view.id and all(map(visit.may, needs)):
            yield view.task.created_at, run


def _to_read(visit: Visit, state: ClusterState, view: TaskView) -> list[Need]:
    """Return what it takes to read a task's sandbox; nothing if it has none."""
    viewer, at = viewer_of(visit, view.cluster), state.definition(view.task.task_definition)
    if at is None or at.record.mesos_sandbox is None:
        return []
    group = group_of(at.record.container_definitions[0])
    return [viewer.in_state(state, "tasks", view.id), viewer.to_read_logs(group, view.task.team)]


async def _ask(
    visit: Visit, instance: InstanceView, operation: str, query: Mapping[str, str]
) -> httpx.Response:
    who = f"The agent {instance.id}"
    if not instance.record.logs:
        raise ApiError("AgentAway", f"{who} runs with --logs off.", status=HTTPStatus.BAD_GATEWAY)
    try:
        async with aclosing(Agents(TIMEOUT_S, access_of(visit))) as agents:
            response = await agents.get(instance, f"/files/{operation}", query)
    except AgentAway as error:
        raise ApiError(
            "AgentAway", f"{who} does not respond: {error}", status=HTTPStatus.BAD_GATEWAY
        ) from None
    if response.status_code != HTTPStatus.OK:
        status = response.status_code if response.status_code in _PASSED_ON else HTTPStatus.BAD_GATEWAY
        raise ApiError("AgentRefused", response.text[:500].strip(), status=status)
    return response
