"""The pre-release command: its task definition, and the deployments that need it. PURE.

``schedulers.service.before`` runs it.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from cluster.containers.runtimes import RUNTIME_LABEL, needs_container
from cluster.deployments.projects import projects_of
from cluster.records import Deployment, Service, TaskDefinition
from cluster.records.container_options import OPTIONS_LABEL, options_in
from cluster.records.definitions import EXCLUSIVE, PINNED, YES
from cluster.records.pins import BEFORE_SUFFIX, BORROWS_FROM, RUNS_BEFORE, SHARES_DATA, pinned_volumes
from cluster.state import ClusterState, ServiceView
from cluster.storage.image_volumes import keeping_project, with_kept_volumes
from cluster.storage.volumes import locate
from cluster.syntax.commands import check_words
from cluster.syntax.entry_points import entry_point_for
from cluster.syntax.networks import INTERNAL_LABEL, NETWORKS_LABEL, names_in, networks_label

Json = Mapping[str, Any]
_OF_SERVING = ("portMappings", "dependsOn", "links", "volumesFrom", "restartPolicy", "essential", "hostname")


def definition_before(
    state: ClusterState,
    cluster: str,
    service: Service,
    params: Json,
    command: Sequence[str],
    container: str | None = None,
    *,
    is_stored: bool = False,
) -> dict[str, Any]:
    """Return the parameters of RegisterTaskDefinition for a service's first container, or the one named.

    It runs beside the old release, so it has that one's data, but none of its ports and names.
    Raises ``ValueError`` if the command would not run as written, or not on the service's data.
    ``is_stored``: the command comes from the journal. Data of 1.0.0: it may not have been checked.
    """
    family = params["family"] + BEFORE_SUFFIX
    try:
        check_words(command, is_unchecked=is_stored and not _was_accepted(state, family, command))
    except ValueError as error:
        raise ValueError(f"the command before a release: {error}") from None
    containers = {each["name"]: each for each in params["containerDefinitions"]}
    main = containers[container or next(iter(containers))]
    definition = TaskDefinition.from_map({**params, "revision": 1, "cpu": None, "memory": None})
    _check_volumes(state, cluster, definition)
    project = keeping_project(state, cluster, service, definition)
    kept = with_kept_volumes(state, cluster, project, definition).volumes[len(definition.volumes) :]
    volumes = [*(params.get("volumes") or ()), *(volume.to_map() for volume in kept)]
    own = {name: value for name, value in main.items() if name not in (*_OF_SERVING, "healthCheck")} | {
        "command": list(command),
        "dockerLabels": _labels(main) | {RUNS_BEFORE: ""} | ({BORROWS_FROM: project} if project else {}),
        "mountPoints": _mounts(containers, main),
    }
    if main.get("entryPoint"):  # otherwise its agent does this with the image's
        own["entryPoint"] = list(entry_point_for(main["entryPoint"], command))
    return {**params, "family": family, "containerDefinitions": [own], "volumes": [*map(_shared, volumes)]}


def _was_accepted(state: ClusterState, family: str, command: Sequence[str]) -> bool:
    """Only releases that check a command's operators set the label."""
    latest = state.definition(family)
    job = latest.record.container_definitions[0] if latest else None
    return job is not None and RUNS_BEFORE in job.docker_labels and job.command == tuple(command)


def _labels(container: Json) -> dict[str, str]:
    labels = container.get("dockerLabels") or {}
    kept = {name: labels[name] for name in (RUNTIME_LABEL, INTERNAL_LABEL, SHARES_DATA) if name in labels}
    if networks := names_in(labels):
        kept[NETWORKS_LABEL] = networks_label(dict.fromkeys(networks, ("before-release",)))
    options = replace(
        options_in(labels.get(OPTIONS_LABEL, "{}")),
        host_addresses={},
        health=None,
        network_of="",
        post_start=(),
        pre_stop=(),
    )
    return kept | ({OPTIONS_LABEL: options.label()} if options.label() else {})


def _mounts(containers: Mapping[str, Json], container: Json) -> list[Json]:
    """Return a container's mount points, with those of ``volumesFrom``."""
    others = {name: other for name, other in containers.items() if other is not container}
    mounts = {mount["containerPath"]: mount for mount in container.get("mountPoints") or ()}
    for source in container.get("volumesFrom") or ():
        for mount in _mounts(others, others.get(source["sourceContainer"], {})):
            is_read_only = bool(mount.get("readOnly") or source.get("readOnly"))
            mounts.setdefault(mount["containerPath"], {**mount, "readOnly": is_read_only})
    return list(mounts.values())


def _shared(volume: Json) -> Json:
    """An anonymous volume is for one replica at a time. The command is no replica."""
    docker = volume.get("dockerVolumeConfiguration") or {}
    if (docker.get("labels") or {}).get(PINNED) != EXCLUSIVE:
        return volume
    return {**volume, "dockerVolumeConfiguration": {**docker, "labels": {**docker["labels"], PINNED: YES}}}


def _check_volumes(state: ClusterState, cluster: str, definition: TaskDefinition) -> None:
    for volume in pinned_volumes(definition):
        if volume.exclusive and not volume.replaces:
            raise ValueError(
                f"volume {volume.name} is for one task at a time, and the command before a release runs"
                f" beside the old task; label the volume {PINNED}={YES}, or release without the command"
            )
        home, location = state.volume(cluster, volume.name), locate(state, cluster, volume)
        inventory = state.inventories(cluster).get(location.instance)
        exists = inventory is not None and volume.name in inventory.record.volumes
        if not exists and (home.record.has_predecessor if home else location.has_predecessor):
            raise ValueError(
                f"volume {volume.name} gets its data only when the present task stops, so the command before"
                " a release would not see it; release once without the command"
            )


def borrows_volumes(job: Json) -> bool:
    """Say whether a ``definition_before`` gets its service's volumes at its image's ``VOLUME``."""
    return BORROWS_FROM in job["containerDefinitions"][0]["dockerLabels"]


def notes_on(state: ClusterState, cluster: str, service: Service, job: Json) -> Iterator[str]:
    """Yield where a ``definition_before`` cannot reach the data of all tasks."""
    definition = TaskDefinition.from_map({**job, "revision": 1, "cpu": None, "memory": None})
    volumes = {volume.name: volume for volume in definition.volumes}
    for mount in definition.container_definitions[0].mount_points:
        volume = volumes[mount.source_volume]
        if volume.file_system or mount.read_only:
            continue
        docker, host = volume.docker_volume_configuration, volume.host
        outlives_task = docker.scope == "shared" if docker else host and host.source_path
        if not (outlives_task and service.is_replica):
            yield f"each task has its own {mount.container_path}, and the command before a release runs once"
    if needs_container(definition) and not borrows_volumes(job):
        yield "if the image has a VOLUME with nothing mounted, the command before a release gets an empty one"


def project_command(state: ClusterState, view: ServiceView) -> tuple[str, ...]:
    """Return what a service's Compose file runs before each release."""
    project = projects_of(state, view.cluster).get(view.service.project)
    members = project.record.members if project else ()
    return next((member.before for member in members if member.service == view.name), ())


def images_of(state: ClusterState, definition: str) -> set[str]:
    at = state.definition(definition)
    return {container.image for container in at.record.container_definitions} if at else set()


def unfinished_command(state: ClusterState, view: ServiceView, definition: str) -> str:
    """Return the ``Deployment.before`` that a new deployment of a definition inherits.

    That is the present release's, if it has that image too; or the definition's own, if it never succeeded.
    """
    pending = view.service.primary.before if view.service.primary else ""
    if pending and images_of(state, pending) <= images_of(state, definition):
        return pending
    outcomes = (outcome.deployment for outcome in view.rollout.outcomes)
    known: dict[str, Deployment] = {}
    for deployment in (*view.service.deployments, *outcomes, *view.rollout.retired):
        if deployment.task_definition == definition:
            known.setdefault(deployment.id, deployment)
    commands = [deployment.before for deployment in known.values()]
    return commands[0] if commands and all(commands) else ""


def standing_command(
    state: ClusterState, view: ServiceView, definition: TaskDefinition
) -> tuple[tuple[str, ...], str | None]:
    """Return the command that a release of a definition runs unless it names one, and its container.

    An unfinished one is defined again, because the variables that name its data may have changed.
    """
    if at := state.definition(unfinished_command(state, view, definition.name)):
        job = at.record.container_definitions[0]
        for container in definition.container_definitions:
            entry_points = {container.entry_point}
            with suppress(ValueError):  # ``definition_before`` says so
                entry_points.add(entry_point_for(container.entry_point, job.command))
            if container.name == job.name and job.entry_point in entry_points:
                return job.command, job.name
    return project_command(state, view), None
