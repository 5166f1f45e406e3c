"""Finds the volumes of a task definition that are pinned to one machine. PURE.

A definition asks with the label ``io.synod.pinned`` on a shared Docker volume. A label, because the ECS API
has no field for it, and tools that copy a definition pass labels on unchanged.
"""

import hashlib
import posixpath
import re
from collections.abc import Iterable, Mapping
from dataclasses import replace

from cluster.records.definitions import (
    EXCLUSIVE,
    NO,
    PINNED,
    VOLUME_NAME,
    YES,
    DockerVolume,
    TaskDefinition,
    Volume,
)
from journal.util.lazy import dataclass

REPLACES = "io.synod.replaces"
"""Names the task-scoped volume, of earlier revisions of the family, whose data a pinned one starts with."""
IMAGE_VOLUME_OF = "io.synod.image-volume-of"
"""Has the ``own_family`` of the container for whose image's ``VOLUME`` an agent has created a volume."""
BORROWS_FROM = "io.synod.borrows-from"
"""The label of the command before a release: the project whose volumes it gets at its image's ``VOLUME``."""
RUNS_BEFORE = "io.synod.runs-before"
"""Marks the container of that command, also if it borrows nothing."""
BEFORE_SUFFIX = "-before"
"""After a service's family, it gives the family of that command."""
COMPOSE_PROJECT, COMPOSE_VOLUME = "com.docker.compose.project", "com.docker.compose.volume"
SHARES_DATA = "io.synod.shares-data"
"""The label of a container, Synod's or not, whose data one of the other kind may write at the same time."""
OF_THE_SYSTEM = ("/dev/", "/proc/", "/run/", "/sys/", "/var/run/", "/lib/modules/", "/etc/localtime/")
"""Each machine has its own, and none holds a service's data."""
COMPOSE_MEMORY_MIB = 256
"""What ``synod apply`` reserved, before there was the label, for a Compose service that names no memory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pinned:
    """A pinned volume, as the tasks of one definition use it."""

    name: str
    family: str = ""
    writes: bool = True
    exclusive: bool = False
    """One task at a time may mount it."""
    autoprovision: bool = True
    of_compose: bool = False
    replaces: str = ""
    of_image: bool = False
    """No definition names it: see ``cluster.storage.image_volumes``."""
    processes_under: frozenset[tuple[str, ...]] = frozenset()
    """See ``cluster.containers.runtimes``. There it is no Docker volume that the cluster has not claimed."""


def pinned_volumes(definition: TaskDefinition, *, daemon: bool = False) -> tuple[Pinned, ...]:
    """Return the pinned volumes of a definition.

    Compose files that were applied before there was the label count as if they had it, unless they run as
    a ``daemon``: ``mode: global`` means a volume on each machine.
    """
    shared = shared_volumes(definition)
    if not shared:
        return ()
    containers = definition.container_definitions
    written = {
        mount.source_volume for each in containers for mount in each.mount_points if not mount.read_only
    }
    is_unlabelled_compose = not daemon and _is_unlabelled_compose(definition, shared)
    found = []
    for volume in shared:
        docker = volume.docker_volume_configuration
        assert docker is not None
        is_local = docker.driver in ("", "local") and not docker.driver_opts
        mode = docker.labels.get(PINNED, YES if is_unlabelled_compose and is_local else NO)
        if mode != NO and VOLUME_NAME.fullmatch(volume.name):
            # A volume gets the data of ``family``, so no label may choose that for one that replaces another.
            owner = "" if REPLACES in docker.labels else docker.labels.get(IMAGE_VOLUME_OF, "")
            pinned = Pinned(
                name=volume.name,
                family=owner or _owning_family(definition, volume.name, docker),
                writes=volume.name in written or IMAGE_VOLUME_OF in docker.labels,
                exclusive=mode == EXCLUSIVE,
                autoprovision=bool(docker.autoprovision),
                of_compose=is_unlabelled_compose or COMPOSE_PROJECT in docker.labels,
                replaces=docker.labels.get(REPLACES, ""),
                of_image=IMAGE_VOLUME_OF in docker.labels,
            )
            found.append(pinned)
    return tuple(found)


def _owning_family(definition: TaskDefinition, name: str, docker: DockerVolume) -> str:
    """A volume that the command before a release is the first to mount belongs to its service.

    The names must show one project, or a tenant could get at the data of another team's family.
    """
    project, container = docker.labels.get(COMPOSE_PROJECT, ""), definition.container_definitions[0].name
    service = own_family(project, container)
    is_borrowed = definition.family == service + BEFORE_SUFFIX and name.startswith(project_prefix(project))
    return service if is_borrowed else definition.family


def shared_volumes(definition: TaskDefinition) -> list[Volume]:
    """Return the Docker volumes of a definition that outlive its tasks, pinned or not."""
    return [
        volume
        for volume in definition.volumes
        if volume.docker_volume_configuration and volume.docker_volume_configuration.scope == "shared"
    ]


def has_own_volume(definition: TaskDefinition, name: str) -> bool:
    """Say whether a definition has an anonymous volume of that name, as Compose files had them."""
    return any(each.name == name and each.host and not each.host.source_path for each in definition.volumes)


def replacement(own: str) -> DockerVolume:
    """Return the configuration of a pinned volume that takes the place of a task-scoped one."""
    return DockerVolume(scope="shared", autoprovision=True, labels={PINNED: EXCLUSIVE, REPLACES: own})


def with_replaced_volumes(definition: TaskDefinition, names: Mapping[str, str]) -> TaskDefinition:
    """Return a definition with pinned volumes instead of task-scoped ones: see ``Task.replaced_volumes``."""
    if not names:
        return definition
    volumes = tuple(
        Volume(name=names[each.name], docker_volume_configuration=replacement(each.name))
        if each.name in names
        else each
        for each in definition.volumes
    )
    containers = tuple(
        replace(
            container,
            mount_points=tuple(
                replace(mount, source_volume=names.get(mount.source_volume, mount.source_volume))
                for mount in container.mount_points
            ),
        )
        for container in definition.container_definitions
    )
    return replace(definition, volumes=volumes, container_definitions=containers)


def with_image_volumes(
    definition: TaskDefinition, project: str, container: str, names: Iterable[str]
) -> TaskDefinition:
    """Return a definition that also has these volumes, for the ``VOLUME`` of a container's image."""
    labels = {PINNED: EXCLUSIVE, IMAGE_VOLUME_OF: own_family(project, container), COMPOSE_PROJECT: project}
    configuration = DockerVolume(scope="shared", autoprovision=True, labels=labels)
    listed = {volume.name for volume in definition.volumes}
    new = (name for name in names if name not in listed)
    added = tuple(Volume(name=name, docker_volume_configuration=configuration) for name in new)
    return replace(definition, volumes=(*definition.volumes, *added)) if added else definition


def own_family(project: str, container: str) -> str:
    """Return the family of a project's container when it has a task to itself."""
    return f"{project}-{container}"


def anonymous_name(project: str, container: str, path: str) -> str:
    """Return the name of the volume at a path of a Compose service, whether its file or its image asks for
    it. That is how its data is found again: it must never change."""
    return derived_name(project, path_name(f"{container}-{path}"), f"{container}:{posixpath.normpath(path)}")


def holds_data(path: str) -> bool:
    """Say whether a host path can be a service's data: no part of the system, nor all of the machine."""
    return path.startswith("/") and path != "/" and not f"{path}/".startswith(OF_THE_SYSTEM)


def host_paths_name(project: str) -> str:
    """Return the name of the empty volume that keeps a project's services with their host paths."""
    return derived_name(project, "host-paths", "")


def derived_name(project: str, name: str, identity: str) -> str:
    digest = hashlib.sha256(identity.encode(errors="replace")).hexdigest()
    return f"{project_prefix(project)}{name[:100]}-{digest[:8]}"


def project_prefix(project: str) -> str:
    return f"{project[:100]}_"


def path_name(path: str) -> str:
    return re.sub(r"[^A-Za-z0-9_-]+", "-", path).strip("-")[-200:] or "root"


def _is_unlabelled_compose(definition: TaskDefinition, shared: list[Volume]) -> bool:
    """Recognize what ``synod apply`` made of a Compose file, by the names and defaults that it gave."""
    containers = definition.container_definitions
    project = definition.family.removesuffix(f"-{containers[0].name}".replace(".", "-"))
    if project == definition.family or definition.cpu is not None or definition.memory is not None:
        return False
    return any(volume.name.startswith(f"{project}_") for volume in shared) or any(
        each.memory is None and each.memory_reservation == COMPOSE_MEMORY_MIB for each in containers
    )
