"""Data of 0.2.0: finds the services that it created from a Compose file, so a project can adopt them.

They have no ``project``. Each is named after its first container, and has one for every Compose service that
depended on another or shared a volume with it.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from cluster.containers.runtimes import (
    DOCKER,
    PROCESS,
    kinds_in,
    needs_container,
    needs_processes,
    runtime_for,
    runtimes_of,
)
from cluster.deployments.projects import is_active, service_name, services_of
from cluster.fit.feasible import Judge, need_of
from cluster.query import BudgetSpent
from cluster.records import InstanceStatus, TaskDefinition
from cluster.records.pins import (
    COMPOSE_MEMORY_MIB,
    has_own_volume,
    host_paths_name,
    pinned_volumes,
    shared_volumes,
)
from cluster.state import ClusterState, InstanceView, ServiceView
from cluster.storage.handover import Overlapping, unstopped, uses_in, uses_of
from cluster.storage.volumes import Whereabouts, named
from journal.offers import Offer
from synod.apply.steps import PlanInvalid

_BY_CONTAINER = ("loadBalancers", "serviceRegistries")


def earlier_services(
    state: ClusterState, cluster: str, project: str, start_first: Collection[str] = ()
) -> Iterator[ServiceView]:
    """Yield the services that have the names and the defaults which that release gave to a project's.

    One with ``order: start-first`` and memory limits has no such default. It is known by the file, whose
    services ``start_first`` say the same.
    """
    for view in state.services(cluster):
        service = view.service
        at = state.definition(service.task_definition)
        if service.project or at is None or not view.name.startswith(f"{project}-"):
            continue
        definition, containers = at.record, at.record.container_definitions
        if not view.name == definition.family == service_name(project, containers[0].name):
            continue
        if definition.cpu is not None or definition.memory is not None or needs_container(definition):
            continue
        if (
            service.deployment_configuration.maximum_percent == 100
            or any(it.memory is None and it.memory_reservation == COMPOSE_MEMORY_MIB for it in containers)
            or any(volume.name.startswith(f"{project}_") for volume in shared_volumes(definition))
            or _containers(definition).intersection(start_first)
        ):
            yield view


def runs_as_processes(
    state: ClusterState, cluster: str, project: str, names: Collection[str], start_first: Collection[str]
) -> bool:
    """Say whether a project runs as processes. ``names``: the services of its file.

    That is so if no service needs a container, unless Docker runs every one of them anyway.
    """

    def runtimes(view: ServiceView) -> set[str] | None:
        """Return what its tasks run in, or would; None if they need containers."""
        at = state.definition(view.service.task_definition)
        if at is None or needs_container(at.record):
            return None
        if view.service.project and needs_processes(at.record):
            return {PROCESS}
        hosts = (state.instance(cluster, task.instance) for task in unstopped(state, cluster, view.name))
        kinds = {runtimes_of(host.attributes) for host in hosts if host} or kinds_in(state, cluster)
        used = {runtime_for(at.record, kind) for kind in kinds}
        return used if view.service.project or used == {PROCESS} else None

    views = services_of(state, cluster, project)
    for view in earlier_services(state, cluster, project, start_first):
        if (at := state.definition(view.service.task_definition)) and _containers(at.record).intersection(
            names
        ):
            views.append(view)
    active = [runtimes(view) for view in views if is_active(view)]
    return None not in active and any(used != {DOCKER} for used in active)


def is_succeeded(state: ClusterState, view: ServiceView, wanted: Mapping[str, TaskDefinition]) -> bool:
    """Say whether the file has an earlier service's name, one of its containers, or data that it writes.

    Nothing else shows that it came from this file: two folders may have had the same name.
    """
    data = Overlapping(use.data for definition in wanted.values() for use in uses_of(definition))
    names = [view.service.task_definition, *(each.task_definition for each in view.service.deployments)]
    return view.name in wanted or any(use.data in data for use in uses_in(state, names))


def holders(state: ClusterState, views: Sequence[ServiceView], wanted: TaskDefinition) -> list[ServiceView]:
    """Return the services that run a definition's container until now."""

    def has_it(view: ServiceView) -> bool:
        at = state.definition(view.service.task_definition)
        return at is not None and bool(_containers(at.record) & _containers(wanted))

    return [view for view in views if is_active(view) and has_it(view)]


def inherited(
    now: ServiceView | None, sources: Sequence[ServiceView], wanted: Mapping[str, TaskDefinition], name: str
) -> dict[str, Any]:
    """Return what was set by hand and follows a container from ``sources`` to the service ``name``, as
    parameters: its count, and what sends requests to it. What follows another one is taken from ``now``."""
    found: dict[str, Any] = {}
    others = [view for view in sources if view.name != name]
    if others and all(view.service.is_replica for view in sources):
        found["desiredCount"] = max(view.service.desired_count for view in sources)
    own = _containers(wanted[name])
    elsewhere = {each for definition in wanted.values() for each in _containers(definition)} - own
    for key in _BY_CONTAINER:
        before = now.service.to_map().get(key, []) if now and is_active(now) else []
        after = [each for each in before if each.get("containerName") not in elsewhere]
        for view in others:
            entries = view.service.to_map().get(key, [])
            after += [each for each in entries if each.get("containerName") in own and each not in after]
        if after != before:
            found[key] = after
    return found


def anonymous_data(
    state: ClusterState, cluster: str, views: Sequence[ServiceView], wanted: TaskDefinition
) -> tuple[list[Offer], list[str]]:
    """Return the offers that have a member's anonymous volumes start with the data that they had in another
    family's task, and notes. Raises ``PlanInvalid``."""
    pins, notes = list[Offer](), []
    for volume in pinned_volumes(wanted):
        if not volume.replaces or state.volume(cluster, volume.name):
            continue
        had = [
            (bool(unstopped(state, cluster, view.name)), at.record.family)
            for view in views
            if (at := state.definition(view.service.task_definition))
            if has_own_volume(at.record, volume.replaces)
        ]
        if not had:
            continue
        runs, family = max(had)
        if not runs:
            notes.append(
                f"no task of {family} runs: unless volume {volume.name} exists, it starts with the data of"
                " the last stopped task, or empty if that task is no longer kept"
            )
        where = Whereabouts(state, cluster, [replace(volume, family=family)])
        [location] = where.locations
        if family != wanted.family and location.has_predecessor:
            if location.problem:
                raise PlanInvalid(f"volume {volume.name} {location.problem}")
            pins += where.found()
    return pins, notes


def host_path_data(
    state: ClusterState,
    cluster: str,
    project: str,
    views: Sequence[ServiceView],
    wanted: Mapping[str, TaskDefinition],
) -> tuple[list[Offer], list[str]]:
    """Return the offers that give a project's new volume for host paths its home where they are written
    until now, and notes. Placement would choose any machine, and keep the services away from their data.

    Raises ``PlanInvalid`` if that place is not known, unless the file's constraints choose one machine
    that may have the data.
    """
    name = host_paths_name(project)
    users = [(it, volume) for it in wanted.values() for volume in pinned_volumes(it) if volume.name == name]
    if not users:
        return [], []
    where = Whereabouts(state, cluster, [users[0][1]])
    if any(it.instance or it.problem for it in where.locations):
        return [], []
    paths = Overlapping(use.data for it, _ in users for use in uses_of(it) if use.data.startswith("/"))

    def writes(definition: str) -> bool:
        return any(use.data in paths for use in uses_in(state, [definition]))

    def was_pinned(definition: str) -> bool:
        at = state.definition(definition)
        return at is not None and any(volume.name == name for volume in pinned_volumes(at.record))

    writers = [view for view in views if view.service.is_replica]
    tasks = (task for view in writers for task in unstopped(state, cluster, view.name))
    hosts = {task.instance for task in tasks if writes(task.task.task_definition)}
    machines = [view for view in state.instances(cluster) if view.status is not InstanceStatus.INACTIVE]
    host = state.instance(cluster, min(hosts)) if len(hosts) == 1 else None
    if host and (DOCKER in runtimes_of(host.attributes) or not any(needs_container(it) for it, _ in users)):
        return list(where.conditions(host.id)), []
    earlier = (view.service.task_definition for view in writers)
    has_data = hosts or any(writes(definition) and not was_pinned(definition) for definition in earlier)
    if not has_data or len(machines) < 2:
        return [], []
    seen = (
        f"are written on instance {named(sorted(hosts))}"
        if hosts
        else "were written by tasks that have stopped"
    )
    chosen = _only_match(state, machines, [definition for definition, _ in users])
    if chosen and (chosen in hosts or not hosts):
        note = f"host paths {seen}; the constraints choose instance {named([chosen])}, and its data"
        return list(where.conditions(chosen)), [note]
    raise PlanInvalid(
        f"host paths {seen}, and their services could start on a machine without the data; choose one that"
        " has it with `deploy.placement.constraints: [node.hostname == NAME]`"
    )


def _only_match(
    state: ClusterState, machines: Sequence[InstanceView], definitions: Sequence[TaskDefinition]
) -> str:
    """Return the id of the one machine that satisfies the constraints of all definitions, or else ""."""
    judges = [Judge(state, need_of(definition)) for definition in definitions]
    with suppress(BudgetSpent):
        matches = [
            view.id
            for view in machines
            if all(check(judge.facts(view, 0)) for judge in judges for check in judge.checks)
        ]
        if len(matches) == 1:
            return matches[0]
    return ""


def image_data_notes(
    state: ClusterState, views: Sequence[ServiceView], wanted: Mapping[str, TaskDefinition]
) -> list[str]:
    """Return a warning if earlier services are replaced: their tasks' image volumes were never kept."""
    running = [it.name for it in views if not it.service.project and unstopped(state, it.cluster, it.name)]
    if not (running and any(map(needs_container, wanted.values()))):
        return []
    return [
        f"data that {', '.join(running)} wrote to an image's VOLUME with nothing mounted there is not carried"
        " over; `docker cp` reaches it as long as the stopped containers are kept (3 hours)"
    ]


def _containers(definition: TaskDefinition) -> set[str]:
    return {each.name for each in definition.container_definitions}
