"""Task logs, which only agents have."""

from dataclasses import replace
from functools import partial
from http import HTTPStatus

from agent.client.deletions import Deletions
from agent.client.logs import LogReader, LogsAway
from agent.logs.lines import LINES_MAX, Wanted
from cluster.records import ContainerDefinition
from cluster.records.logs import group_of
from cluster.state import ClusterState, TaskView
from journal.security.access import Access, find_access
from synod.api.aws.errors import ApiError
from synod.api.console import wire
from synod.api.console.past import Past
from synod.api.console.rows import Json
from synod.api.core.routes import Visit

PAGE_LINES = 500
ASK_TIMEOUT_S = 3.0


def container_of(visit: Visit, state: ClusterState) -> tuple[TaskView, ContainerDefinition]:
    """Return the task and the container (else its first) that a request names. Raises ``ApiError``."""
    viewer, task = wire.viewer_of(visit), wire.name(visit, "id")
    visit.require(viewer.in_state(state, "tasks", task))
    view = state.task(viewer.cluster, task)
    at = state.definition(view.task.task_definition) if view else None
    if view is None or at is None:
        raise wire.not_found(f"task {task}")
    containers = at.record.container_definitions
    name = wire.name(visit, "container", containers[0].name)
    for container in containers:
        if container.name == name:
            return view, container
    raise wire.not_found(f"container {name} in task {task}")


async def logs(past: Past, visit: Visit) -> Json:
    """Return the newest lines of a container between the places ``after`` and ``before``, up to the time
    ``until``; with ``bulk``, as many as an agent sends at once. ``older``: there are more in that range.

    Places are sent as text, because a browser would round them.
    """
    viewer = wire.viewer_of(visit)
    visit.require(viewer.to_look_for("tasks", wire.name(visit, "id")))
    async with past.at(wire.number(visit, "at")) as state:
        view, container = container_of(visit, state)
    visit.require(viewer.to_read_logs(group_of(container), view.task.team))
    after = wire.number(visit, "after", wire.PLACE_DIGITS_MAX) or 0
    try:
        [deleted_ms] = await Deletions(visit.api.journal).times_ms([container])
        wanted = Wanted(
            after=after,
            before=wire.number(visit, "before", wire.PLACE_DIGITS_MAX),
            since_ms=deleted_ms,
            until_ms=wire.number(visit, "until"),
            limit=LINES_MAX if wire.number(visit, "bulk") else PAGE_LINES,
            newest=True,
        )
        async with LogReader(ASK_TIMEOUT_S, access_of(visit), teams=visit.api.teams.names) as reader:
            read = partial(reader.read, visit.api.live.state, view, container.name)
            lines, has_older = (await read(wanted)).lines, False
            if lines and lines[0].place > after:
                has_older = bool((await read(replace(wanted, before=lines[0].place, limit=1))).lines)
    except LogsAway as error:
        raise ApiError("LogsAway", f"No logs: {error}.", status=HTTPStatus.BAD_GATEWAY) from None
    return {
        "lines": [
            {"place": str(line.place), "time": line.at_ms / 1000, "text": line.data.decode(errors="replace")}
            for line in lines
        ],
        "next": str(lines[-1].end if lines else after),
        "older": has_older,
    }


def access_of(visit: Visit) -> Access | None:
    own = visit.api.journal.credentials
    return None if own is None else find_access(own)
