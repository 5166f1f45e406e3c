"""The cluster-state service. A caller sees the tasks and instances that it may describe."""

import json
import re
from collections.abc import AsyncIterator, Collection, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from itertools import islice

from cluster.arn import name_in
from cluster.records import LastStatus
from cluster.state import InstanceView, TaskView
from journal.errors import JournalError
from journal.http import Reply
from synod.api.aws.errors import invalid
from synod.api.blox import entities
from synod.api.blox.entities import Shown
from synod.api.blox.rest import (
    JSON,
    NO_PAGE,
    answer,
    arns_of,
    cluster_named,
    encoded,
    filters,
    need,
    not_found,
)
from synod.api.core.ports import Call
from synod.api.core.routes import Visit
from synod.api.ecs import present
from synod.api.stream.derive import Describing
from synod.api.stream.event import Position, Type
from synod.api.stream.hub import Hub
from synod.api.stream.reading import earliest

ITEMS_AT_ONCE = 100
"""A list has no pages. It is sent in pieces, between which others are served."""

_TASKS, _INSTANCES = "DescribeTasks", "DescribeContainerInstances"


def calls(hub: Hub) -> list[Call]:
    return [
        ("GET", "tasks", list_tasks),
        ("GET", r"tasks/([\w-]{1,255})/(.+)", get_task),
        ("GET", "instances", list_instances),
        ("GET", r"instances/([\w-]{1,255})/(.+)", get_instance),
        ("GET", "stream/tasks", partial(stream, hub, Type.TASK)),
        ("GET", "stream/instances", partial(stream, hub, Type.INSTANCE)),
    ]


async def get_task(visit: Visit, cluster: str, arn: str) -> Reply:
    in_arn, task = _named(arn, "task")
    visit.require(need(visit, _TASKS, cluster, arns_of(visit).task(cluster, task)))
    view = visit.api.live.state.task(cluster, task)
    if view is None or in_arn not in ("", cluster):
        raise not_found("Task not found")
    return answer(_task(visit, view, _version(visit, view)))


async def get_instance(visit: Visit, cluster: str, arn: str) -> Reply:
    in_arn, instance = _named(arn, "container-instance")
    visit.require(need(visit, _INSTANCES, cluster, arns_of(visit).instance(cluster, instance)))
    view = visit.api.live.state.instance(cluster, instance)
    if view is None or in_arn not in ("", cluster):
        raise not_found("Instance not found")
    return answer(_instance(visit, view))


def _named(arn: str, kind: str) -> tuple[str, str]:
    """Return the cluster in an ARN ("" in the short form) and the id. Raises ``ApiError``."""
    cluster, _, name = (name_in(arn, "ecs", f"{kind}/") or "").rpartition("/")
    if not name:
        raise not_found(NO_PAGE)
    return cluster, name


async def list_tasks(visit: Visit) -> Reply:
    asked, arns = filters(visit, ("status", "cluster", "startedBy"), "unsupported"), arns_of(visit)
    status = _status(asked, ("PENDING", "RUNNING", "STOPPED"))
    last, started_by = LastStatus(status) if status else None, asked.get("startedBy") or None
    found = [
        (view, _version(visit, view))
        for cluster in _clusters(visit, asked)
        for view in visit.api.live.state.tasks(cluster, last=last, started_by=started_by)
    ]

    def is_visible(view: TaskView) -> bool:
        return visit.may(need(visit, _TASKS, view.cluster, arns.task(view.cluster, view.id), view.task.team))

    return _listed(visit, (_task(visit, view, version) for view, version in found if is_visible(view)))


async def list_instances(visit: Visit) -> Reply:
    asked, arns = filters(visit, ("status", "cluster"), "unsupported"), arns_of(visit)
    status = _status(asked, ("ACTIVE", "INACTIVE"))
    found = [
        view
        for cluster in _clusters(visit, asked)
        for view in visit.api.live.state.instances(cluster)
        if status in ("", view.status)
        and visit.may(need(visit, _INSTANCES, cluster, arns.instance(cluster, view.id)))
    ]
    return _listed(visit, (_instance(visit, view) for view in found))


async def stream(hub: Hub, kind: Type, visit: Visit) -> Reply:
    """Send every change from ``entityVersion`` on, that one included; without one, from now on."""
    given = visit.request.query.get("entityVersion") or "0"
    if not re.fullmatch(r"[0-9]{1,19}", given):
        raise invalid("Invalid entity version")
    after: int = visit.api.live.state.revision
    if first := int(given):
        if first > after + 1 or await earliest(visit.api.journal, first - 1) >= first:
            raise invalid("Entity version is out of range")
        after = first - 1

    action = _TASKS if kind is Type.TASK else _INSTANCES

    async def lines(position: Position) -> AsyncIterator[bytes]:
        with suppress(JournalError):  # the stream ends; the reader learns why when it resumes
            while True:
                events, position = await hub.after(position)
                yield b"".join(
                    _line(kind, event.json)
                    for event in events
                    if event.type is kind
                    and visit.may(need(visit, action, event.cluster, event.resource, event.team))
                )

    return Reply(b"", 200, "application/octet-stream", stream=lines(Position(after)))


@lru_cache(maxsize=1_000)
def _line(kind: Type, event: bytes) -> bytes:
    shape = entities.task if kind is Type.TASK else entities.instance
    return encoded(shape(json.loads(event)["detail"])) + b"\n"


def _listed(visit: Visit, items: Iterator[Shown]) -> Reply:
    async def rest() -> AsyncIterator[bytes]:
        comma = b""
        while some := list(islice(items, ITEMS_AT_ONCE)):
            yield comma + b",".join(map(encoded, some))
            comma = b","
        yield b"]}\n"

    return Reply(b'{"items":[', 200, JSON, {"x-synod-revision": str(visit.api.live.state.revision)}, rest())


def _version(visit: Visit, view: TaskView) -> int:
    state = visit.api.live.state
    return present.shown_version(state, state.instance(view.cluster, view.instance), view)


def _task(visit: Visit, view: TaskView, version: int) -> Shown:
    """``version``: as it was when the view was taken, for the state moves on while a list is sent."""
    shown = present.task(Describing(visit.api.live.state, arns_of(visit)), view)
    return entities.task({**shown, "version": version})


def _instance(visit: Visit, view: InstanceView) -> Shown:
    shown = present.instance(Describing(visit.api.live.state, arns_of(visit)), view)
    return entities.instance({**shown, "clusterArn": arns_of(visit).cluster(view.cluster)})


def _clusters(visit: Visit, asked: dict[str, str]) -> list[str]:
    return (
        [cluster_named(asked["cluster"])] if asked.get("cluster") else sorted(visit.api.live.state.clusters)
    )


def _status(asked: dict[str, str], known: Collection[str]) -> str:
    status = asked.get("status", "").upper()
    if status and status not in known:
        raise invalid("Invalid status")
    return status
