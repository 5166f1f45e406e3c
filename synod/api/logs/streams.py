"""Maps containers to the log groups that they write to, and names their streams."""

from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from agent.logs.kept import Kept
from agent.logs.store import PUSHED
from cluster.records import LastStatus
from cluster.records.logs import RUNTIME_ID_CHARACTERS, PushedStream, group_of, stream_name
from cluster.state import ClusterState, InstanceView, TaskView
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class PartView(TaskView):
    """Where a part of a pushed stream is, in the form that readers of tasks' logs take."""

    since_ms: int


class Source(NamedTuple):
    view: TaskView
    container: str


@dataclass(frozen=True, slots=True)
class LogStream:
    """The output of one container of a task, or the events that were pushed under one name."""

    group: str
    name: str
    sources: tuple[Source, ...]
    created_at: float
    ended_at: float | None
    """None: its task runs, or the end is not known."""
    size: int = 0
    first_ms: int = 0
    last_ms: int = 0
    """The times of its oldest and newest stored lines; 0 where its agent has not said."""
    is_pushed: bool = False


def pushed_stream(
    group: str,
    record: PushedStream,
    kept: Mapping[tuple[str, str], Kept],
    answered: Collection[tuple[str, str]] = (),
) -> LogStream:
    """Return a pushed stream. ``kept``: the parts that agents list, by instance and id.

    A part that is not listed by an instance that ``answered`` is empty, and no reader need ask for it.
    """
    views = [
        PartView(
            cluster=part.cluster, instance=part.instance, id=record.part_id(part), since_ms=part.since_ms
        )
        for part in record.parts
        if (part.instance, record.part_id(part)) in kept or (part.cluster, part.instance) not in answered
    ]
    listed = [kept[view.instance, view.id] for view in views if (view.instance, view.id) in kept]
    last_ms = max((part.ended_ms for part in listed), default=0)
    return LogStream(
        group,
        record.name,
        tuple(Source(view, PUSHED) for view in views),
        record.created_at,
        ended_at=last_ms / 1000 if len(listed) == len(views) else None,
        size=sum(part.size for part in listed),
        first_ms=min((part.first_ms for part in listed), default=0),
        last_ms=last_ms,
        is_pushed=True,
    )


def kept_stream(instance: InstanceView, kept: Kept) -> LogStream:
    """Return a stream as its agent lists it. If its task runs, the end is only that of what is stored."""
    view = TaskView(cluster=instance.cluster, instance=instance.id, id=kept.task)
    if kept.cluster:  # its own machine is gone
        view = TaskView(cluster=kept.cluster, instance="", id=kept.task)
    times = kept.created_ms / 1000, kept.ended_ms / 1000
    return LogStream(
        kept.group,
        kept.name,
        (Source(view, kept.container),),
        *times,
        kept.size,
        kept.first_ms,
        kept.ended_ms,
    )


def families_of(state: ClusterState) -> dict[str, set[str]]:
    """Return the families of task definitions that write to each log group."""
    found: dict[str, set[str]] = {}
    for family in state.family_names():
        for at in state.family(family):
            for container in at.record.container_definitions:
                if group := group_of(container):
                    found.setdefault(group, set()).add(family)
    return found


def writers_of(state: ClusterState, group: str, families: set[str]) -> Iterator[TaskView]:
    """Yield the tasks of these families that write to a group, or did."""
    for cluster in state.cluster_names():
        for family in sorted(families):
            for view in state.tasks(cluster, family=family):
                at = state.definition(view.task.task_definition)
                if at is not None and group in map(group_of, at.record.container_definitions):
                    yield view


def streams_of(state: ClusterState, group: str) -> list[LogStream]:
    """Return the streams of a group, in the order of names: one for each container that has started."""
    found = [
        stream
        for view in writers_of(state, group, families_of(state).get(group, set()))
        for stream in _streams(state, view)
        if stream.group == group
    ]
    return sorted(found, key=lambda stream: stream.name)


def find_stream(state: ClusterState, group: str, name: str) -> LogStream | None:
    """Return a stream by its name, which ends with the id of its task, but where there is no prefix."""
    task = name.rpartition("/")[2]
    for cluster in state.cluster_names():
        view = state.task(cluster, task)
        for stream in _streams(state, view) if view else ():
            if (stream.group, stream.name) == (group, name):
                return stream
    if len(name) != RUNTIME_ID_CHARACTERS:
        return None
    return next((stream for stream in streams_of(state, group) if stream.name == name), None)


def _streams(state: ClusterState, view: TaskView) -> Iterator[LogStream]:
    at = state.definition(view.task.task_definition)
    if at is None or view.last_status is LastStatus.PENDING:
        return
    ids = {each.name: each.runtime_id or "" for each in view.status.containers} if view.status else {}
    started_at = view.status.started_at if view.status else None
    ended_at = view.status.stopped_at if view.status else None
    for container in at.record.container_definitions:
        if group := group_of(container):
            name = stream_name(container, view.id, ids.get(container.name, ""))
            created_at = started_at or view.task.created_at
            yield LogStream(group, name, (Source(view, container.name),), created_at, ended_at)
