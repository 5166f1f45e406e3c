"""Rows for displaying a cluster's pinned volumes. PURE."""

from cluster.records import InstanceStatus
from cluster.records.pins import Pinned, shared_volumes
from cluster.state import ClusterState, TaskView
from cluster.storage.volumes import (
    NAMED_MAX,
    SHOWN,
    Whereabouts,
    as_service_runs,
    copies,
    named,
    volumes_of_service,
    volumes_of_task,
    why_out_of_reach,
)
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeRow:
    name: str
    instance: str
    """Its home; "": it has none."""
    host: str
    state: str
    """ok, new (no data yet), diverged, missing, moving, removing, unavailable, or unpinned."""
    reason: str
    """What an operator should know, if anything."""
    services: tuple[str, ...]
    other_copies: tuple[str, ...]


def wanted_volumes(state: ClusterState, cluster: str) -> dict[str, Pinned]:
    """Return the volumes that have a record, or that a service or a task wants pinned."""
    homes = (at.record for at in state.volumes(cluster))
    found = {
        it.name: Pinned(name=it.name, family=it.family, replaces=it.replaces, of_image=not it.replaces)
        for it in homes
    }
    live = (view for view in state.tasks(cluster) if not view.stopped)
    found.update((each.name, each) for view in live for each in volumes_of_task(state, view))
    for service in state.services(cluster):
        found.update((each.name, each) for each in volumes_of_service(state, service))
    return found


def known_names(state: ClusterState, cluster: str) -> dict[str, Pinned]:
    """Return these, and all other named volumes that agents have reported."""
    found = wanted_volumes(state, cluster)
    for inventory in state.inventories(cluster).values():
        names = (*inventory.record.volumes, *inventory.record.partial)
        found.update((name, Pinned(name=name)) for name in names if name not in found)
    return found


def partial_copies(state: ClusterState, cluster: str, name: str) -> list[str]:
    """Return the instances that have an unfinished copy of a volume."""
    return sorted(each for each, at in state.inventories(cluster).items() if name in at.record.partial)


def mounting_services(
    state: ClusterState, cluster: str, name: str, *, running_only: bool = False
) -> list[str]:
    """Return the services that mount a shared volume; ``running_only``: not those scaled to 0."""
    return [
        view.name
        for view in state.services(cluster)
        if view.service.status == "ACTIVE"
        and not (running_only and view.service.is_replica and not view.service.desired_count)
        and any(
            volume.name == name
            for deployment in view.service.deployments
            if (at := state.definition(deployment.task_definition))
            for volume in shared_volumes(as_service_runs(state, cluster, view.service, at.record))
        )
    ]


def volume_rows(state: ClusterState, cluster: str, *, everything: bool = False) -> list[VolumeRow]:
    """Return the pinned volumes by name; ``everything``: also the other named volumes of the machines."""
    wanted = wanted_volumes(state, cluster)
    names = known_names(state, cluster) if everything else wanted
    return [_row(state, cluster, names[name], name in wanted) for name in sorted(names)]


def _row(state: ClusterState, cluster: str, volume: Pinned, is_pinned: bool) -> VolumeRow:
    name, whereabouts = volume.name, Whereabouts(state, cluster, [volume])
    instance = whereabouts.locations[0].instance
    at, found = state.volume(cluster, name), copies(state, cluster, name, volume.processes_under)
    inventory = state.inventories(cluster).get(instance)
    copy = inventory.record.volumes.get(name) if inventory else None
    others = [each for each in found if each != instance]
    reason = whereabouts.blocked()
    if not reason and (trouble := why_out_of_reach(state, cluster, instance, name)):
        reason = f"volume {name} is on instance {instance[:SHOWN]}, which is not ready: {trouble}"
    if not is_pinned:
        word, reason = "unpinned", ""
    elif at is not None and (at.record.removing or at.record.moving_to):
        word = "removing" if at.record.removing else "moving"
    elif copy is not None and copy.missing:
        word = "missing"
    elif not instance and others:
        word = "diverged"
    else:
        word = "unavailable" if reason else "ok" if instance in found else "new"
    others += [each for each in partial_copies(state, cluster, name) if each != instance]
    if others and is_pinned and not reason:
        reason = _unused_copies(state, cluster, name, others)
    view = state.instance(cluster, instance)
    return VolumeRow(
        name=name,
        instance=instance,
        host=view.record.host if view else "",
        state=word,
        reason=reason,
        services=tuple(mounting_services(state, cluster, name)),
        other_copies=tuple(others),
    )


def _unused_copies(state: ClusterState, cluster: str, name: str, instances: list[str]) -> str:
    """Those of removed instances are not mentioned: no command could delete them."""
    views = filter(None, (state.instance(cluster, instance) for instance in instances))
    instances = [view.id for view in views if view.status is not InstanceStatus.INACTIVE]
    options = " ".join(f"--on {instance[:SHOWN]}" for instance in instances[:NAMED_MAX])
    command = f"synod volume rm {name} {options}"
    return options and f"volume {name} has an unused copy on {named(instances)}; `{command}` deletes it"


def pinned_tasks(state: ClusterState, cluster: str, instance: str) -> list[TaskView]:
    """Return the tasks of replica services that stay on a draining instance, for their volumes are there."""
    return [
        view
        for view in state.tasks(cluster, instance=instance)
        if view.desired_status == "RUNNING"
        and view.task.service
        and (service := state.service(cluster, view.task.service))
        and service.service.is_replica
        and volumes_of_task(state, view)
    ]


def is_drained(state: ClusterState, cluster: str, instance: str) -> bool:
    """Say whether an instance has no tasks but those, and the daemons that stay as long as they do."""
    pinned = {view.id for view in pinned_tasks(state, cluster, instance)}

    def stays(view: TaskView) -> bool:
        service = state.service(cluster, view.task.service)
        return view.id in pinned or (bool(pinned) and service is not None and not service.service.is_replica)

    return all(view.stopped or stays(view) for view in state.tasks(cluster, instance=instance))


def cannot_leave(state: ClusterState, cluster: str, instance: str) -> list[str]:
    """Return a line for each thing that draining an instance does not move, and how to move it."""
    lines = [
        f"task {view.id[:SHOWN]} of service {view.task.service} cannot leave instance {instance[:SHOWN]}: it"
        f" mounts {', '.join(each.name for each in volumes_of_task(state, view))}"
        for view in pinned_tasks(state, cluster, instance)
    ]
    if names := [row.name for row in volume_rows(state, cluster) if row.instance == instance]:
        lines.append(
            f"volumes stay on instance {instance[:SHOWN]} until they are moved:"
            f" synod volume move {' '.join(names)} --to INSTANCE"
        )
    return lines
