"""Hands data over from one container of a Compose project to another, so that both never write at once. PURE.

That happens when a Compose service is renamed, when a volume moves to another one, and when a task into which
release 0.2.0 merged several is split. The offer that applies the project then does three things:

* it takes from the giver every deployment that has the old writer, so none is left to fall back on;
* it stops their tasks, even if the giver's new deployment still waits;
* it has the taker wait (``Condition.HANDED_OVER``) until those tasks are known to have stopped.

Afterwards ``takes_back`` refuses a rollback to the old writer.
"""

import posixpath
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from cluster.records import InstanceStatus, ServiceStatus, TaskDefinition
from cluster.records.pins import shared_volumes
from cluster.state import ClusterState, ServiceView, TaskView

_CONTAINER = "container "


class Use(NamedTuple):
    container: str
    data: str
    """``volume NAME`` or a host path that it writes to; or ``container NAME``, for all that is its own."""


class Handover(NamedTuple):
    given_up: Mapping[str, set[Use]]
    """By service. No deployment or task with one of these may stay."""
    awaited: Mapping[str, set[str]]
    """By service, the givers that it waits for."""


def uses_of(definition: TaskDefinition) -> set[Use]:
    lasting = {volume.name: f"volume {volume.name}" for volume in shared_volumes(definition)}
    for volume in definition.volumes:
        if volume.host and volume.host.source_path:
            lasting[volume.name] = posixpath.normpath(volume.host.source_path)
    found = set()
    for container in definition.container_definitions:
        written = (mount.source_volume for mount in container.mount_points if not mount.read_only)
        data = [_CONTAINER + container.name, *(lasting[name] for name in written if name in lasting)]
        found |= {Use(container.name, each) for each in data}
    return found


class Overlapping:
    """Contains some data, and each host path that is inside or around one of its own."""

    def __init__(self, data: Iterable[str]) -> None:
        self._own = sorted({_as_folder(each) for each in data})
        self._outermost: list[str] = []
        for each in self._own:  # what is in a folder comes right after it
            if not (self._outermost and each.startswith(self._outermost[-1])):
                self._outermost.append(each)

    def __contains__(self, data: str) -> bool:
        folder = _as_folder(data)
        after, before = bisect_left(self._own, folder), bisect_right(self._outermost, folder)
        is_around = after < len(self._own) and self._own[after].startswith(folder)
        return is_around or (before > 0 and folder.startswith(self._outermost[before - 1]))


def _as_folder(data: str) -> str:
    return f"{data.rstrip('/')}/"


def uses_in(state: ClusterState, definitions: Iterable[str]) -> set[Use]:
    found = (state.definition(name) for name in set(definitions))
    return {use for at in found if at for use in uses_of(at.record)}


def unstopped(state: ClusterState, cluster: str, service: str) -> list[TaskView]:
    """Return a service's tasks that may be running: also those that it gave up with their machine, until an
    operator deregisters that."""

    def may_run(task: TaskView) -> bool:
        instance = state.instance(cluster, task.instance)
        return not task.stopped and instance is not None and instance.status is not InstanceStatus.INACTIVE

    return [task for task in state.tasks(cluster, group=f"service:{service}") if may_run(task)]


def lingering(state: ClusterState, cluster: str, service: str) -> list[TaskView]:
    """Return the tasks that may be running, though their service or their deployment is gone."""
    view = state.service(cluster, service)
    kept = {each.id for each in view.service.deployments} if view and _is_active(view) else set()
    return [task for task in unstopped(state, cluster, service) if task.task.started_by not in kept]


def handover(
    state: ClusterState, views: Iterable[ServiceView], wanted: Mapping[str, TaskDefinition]
) -> Handover:
    """Return who gives what up, and who waits. ``wanted``: by service, what replaces ``views``."""
    after = {name: uses_of(definition) for name, definition in wanted.items()}
    running, left = {}, {}
    for view in views:
        tasks = unstopped(state, view.cluster, view.name)
        running[view.name] = uses_in(state, (task.task.task_definition for task in tasks))
        left[view.name] = (running[view.name] | _deployed(state, view)) - after.get(view.name, set())
    given_up: dict[str, set[Use]] = {}
    awaited: dict[str, set[str]] = {}
    for taker, uses in after.items():
        taken = Overlapping(use.data for use in uses - running.get(taker, set()))
        for giver in left:
            if moved := {use for use in left[giver] if use.data in taken}:
                given_up.setdefault(giver, set()).update(moved)
                for name in (taker, giver):
                    if any(not use.data.startswith(_CONTAINER) for use in after.get(name, ())):
                        awaited.setdefault(name, set()).add(giver)
    return Handover(given_up, awaited)


def takes_back(state: ClusterState, view: ServiceView, definition: str) -> str:
    """Return why a project's service must not be updated to a definition by hand; "" if it may."""
    project = view.service.project
    new = uses_in(state, [definition]) - _deployed(state, view) if project else set()
    for other in state.services(view.cluster) if new else ():
        if other.service.project != project or other.name == view.name:
            continue
        tasks = unstopped(state, other.cluster, other.name)
        theirs = _deployed(state, other) | uses_in(state, (task.task.task_definition for task in tasks))
        held = Overlapping(use.data for use in theirs)
        for use in sorted(each for each in new if each.data in held):
            if not use.data.startswith(_CONTAINER):
                return f"would write to {use.data}, as service {other.name} does"
            if other.name == f"{project}-{use.container}".replace(".", "-"):
                return f"has {use.data}, which now runs as service {other.name}"
    return ""


def _is_active(view: ServiceView) -> bool:
    return view.service.status is ServiceStatus.ACTIVE


def _deployed(state: ClusterState, view: ServiceView) -> set[Use]:
    deployments = view.service.deployments if _is_active(view) else ()
    return uses_in(state, (each.task_definition for each in deployments))
