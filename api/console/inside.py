"""What only agents know of tasks: what they write, and what they use."""

from __future__ import annotations

from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus

import trio

from agent.client.ask import Agents
from agent.client.deletions import Deletions
from agent.client.logs import LogReader, LogsAway
from agent.client.reach import AgentAway
from agent.logs.lines import LINES_MAX, Wanted
from agent.serve import usage as agents_usage
from api.aws.errors import ApiError, invalid
from api.console import wire
from api.console.past import Past
from api.console.rows import Json
from api.core.routes import Visit
from cluster.records import ContainerDefinition
from cluster.records.logs import group_of
from cluster.state import ClusterState, TaskView
from journal.security.access import Access, find_access

PAGE_LINES = 500
TASKS_MAX = 20
"""Whose usage one request asks for."""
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
        async with LogReader(ASK_TIMEOUT_S, access_of(visit)) as reader:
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


async def usage(visit: Visit) -> Json:
    """Return what the tasks in ``ids`` have used, as far as their agents say."""
    viewer, state = wire.viewer_of(visit), visit.api.live.state
    ids = visit.request.query.get("ids", "").split(",")
    if len(ids) > TASKS_MAX:
        raise invalid(f"ids can name at most {TASKS_MAX} tasks.")
    visit.require(*(viewer.on("tasks", task) for task in ids))
    found: Json = {}

    async def ask(task: str) -> None:
        view = state.task(viewer.cluster, task)
        machine = state.instance(view.cluster, view.instance) if view else None
        if machine is not None and machine.record.logs:
            with suppress(AgentAway, ValueError, TypeError, KeyError):
                said = (await agents.get(machine, agents_usage.PATH, {"task": task})).json()
                found[task] = {name: float(said[name]) for name in ("time", "cpuSeconds", "memoryBytes")}

    async with aclosing(Agents(ASK_TIMEOUT_S, access_of(visit))) as agents, trio.open_nursery() as nursery:
        for task in ids:
            nursery.start_soon(ask, task)
    return {"tasks": found}


def access_of(visit: Visit) -> Access | None:
    own = visit.api.journal.credentials
    return None if own is None else find_access(own)
