"""Resolves a task's volumes on this machine, and the mounts of each container. PURE.

A volume is what its definition says, or its task is refused with the reason: data must not go to a folder
that nobody meant.
"""

import posixpath
from collections.abc import Iterable, Mapping, Set
from dataclasses import replace

from agent.decide.model import LocalTask
from cluster.records import (
    ContainerDefinition,
    MountPoint,
    TaskDefinition,
    Volume,
    VolumeCopy,
    VolumeHome,
    VolumeInventory,
)
from cluster.records.pins import (
    BORROWS_FROM,
    COMPOSE_PROJECT,
    IMAGE_VOLUME_OF,
    anonymous_name,
    pinned_volumes,
    shared_volumes,
    with_image_volumes,
)
from cluster.storage.volumes import SHOWN, vanished

INVENTORY_VOLUMES_MAX = 1_000
"""Volumes that an instance reports; those that an agent created, or reported before, go first."""
NAME_CHARACTERS_MAX = 255


class Unfit(Exception):
    """A definition that this agent cannot run, and why."""


def shared_folder(volume: Volume, file_systems: Mapping[str, str]) -> str | None:
    """Return the folder of a volume that is of a shared file system; None where it is of none.

    ``file_systems``: where each of them is on this machine, by its id. Raises ``Unfit``.
    """
    if volume.unknown:
        raise Unfit(f"volume {volume.name}: {volume.unknown} is not supported")
    system = volume.file_system
    if system is None:
        return None
    if system.id not in file_systems:
        raise Unfit(
            f"volume {volume.name}: file system {system.id} is not on this machine"
            f" (synod agent --volume {system.id}=FOLDER)"
        )
    return posixpath.join(file_systems[system.id], system.root) if system.root else file_systems[system.id]


def volume_of(local: LocalTask, mount: MountPoint) -> Volume:
    return next(volume for volume in local.definition.volumes if volume.name == mount.source_volume)


def mounts_of(local: LocalTask, container: ContainerDefinition) -> tuple[MountPoint, ...]:
    """Return the mount points of a container, with those it has from others; of one path, its own."""
    found = {mount.container_path: mount for mount in container.mount_points}
    for source in container.volumes_from:
        for mount in mounts_of(local, local.container(source.source_container)):
            inherited = MountPoint(
                source_volume=mount.source_volume,
                container_path=mount.container_path,
                read_only=mount.read_only or source.read_only,
            )
            found.setdefault(mount.container_path, inherited)
    return tuple(found.values())


# -- pinned volumes ---------------------------------------------------------------------


def surveyed(
    before: VolumeInventory,
    store: str,
    ids: Mapping[str, str],
    instance: str,
    homes: Mapping[str, VolumeHome],
    elsewhere: Mapping[str, str] | None = None,
    unclaimed: Set[str] = frozenset(),
) -> VolumeInventory:
    """Return the inventory of a store that has volumes with these ``ids``, by name.

    A volume that is pinned here and is gone, or is another one of the same name, stays listed as missing.
    ``homes``: the records of those that were listed ``before`` and may have changed. ``elsewhere``: the
    stores of those that are in another one. ``unclaimed``: see ``VolumeCopy``.
    """
    volumes = {
        name: VolumeCopy(id=found, store=(elsewhere or {}).get(name, ""), unclaimed=name in unclaimed)
        for name, found in ids.items()
    }
    for name, copy in before.volumes.items():
        home = homes.get(name)
        # Without an id, nothing tells one that is back from an empty one that somebody created since.
        is_same = ids.get(name) == copy.id and bool(copy.id or not copy.missing)
        if not is_same and home is not None and home.instance == instance and not home.removing:
            volumes[name] = replace(copy, missing=True)
    kept = sorted(
        volumes,
        key=lambda name: (not volumes[name].missing, not volumes[name].id, name not in before.volumes, name),
    )
    listed = {name: volumes[name] for name in kept[:INVENTORY_VOLUMES_MAX]}
    return replace(before, store=store, volumes=listed, truncated=len(listed) < len(volumes))


def of_images(labels: Mapping[str, Mapping[str, str]]) -> dict[str, tuple[str, ...]]:
    """Return ``VolumeInventory.of_images`` for volumes with these labels, by name."""
    families: dict[str, list[str]] = {}
    for name in sorted(labels):
        if family := labels[name].get(IMAGE_VOLUME_OF, "")[:NAME_CHARACTERS_MAX]:
            families.setdefault(family, []).append(name)
    return {family: tuple(names) for family, names in families.items()}


def image_project(local: LocalTask, container: ContainerDefinition) -> str:
    """Return the project whose volumes a container gets at its image's ``VOLUME``; "" if it has its own."""
    return local.task.image_volumes_of or container.docker_labels.get(BORROWS_FROM, "")


def image_mounts(local: LocalTask, container: ContainerDefinition, paths: Iterable[str]) -> dict[str, str]:
    """Return, by name, the paths of an image's ``VOLUME`` that get a pinned volume.

    Not those that the definition mounts something at, nor those that cannot be written as a bind.
    Raises ``Unfit``.
    """
    inherited = (posixpath.normpath(mount.container_path) for mount in mounts_of(local, container))
    free = {posixpath.normpath(path) for path in paths} - {*container.mounted_paths(), *inherited}
    mounts = {
        anonymous_name(image_project(local, container), container.name, path): path
        for path in sorted(free)
        if path.startswith("/") and ":" not in path
    }
    vouched = (local.task.image_volumes_of, local.task.borrows_from)
    if local.task.confined and image_project(local, container) not in vouched:
        # A tenant can write any label. Only the names of a definition's volumes are checked to be its own.
        for name in sorted(mounts.keys() - {volume.name for volume in local.definition.volumes}):
            raise Unfit(f"no scheduler has granted this task its service's volume at {mounts[name]}")
    return mounts


def with_image_mounts(local: LocalTask, container: str, mounts: Mapping[str, str]) -> LocalTask:
    """Return a task with one container that also has these ``image_mounts``."""
    project = image_project(local, local.container(container))
    definition = with_image_volumes(local.definition, project, container, mounts)
    points = tuple(MountPoint(source_volume=name, container_path=path) for name, path in mounts.items())
    containers = tuple(
        replace(each, mount_points=(*each.mount_points, *points)) if each.name == container else each
        for each in definition.container_definitions
    )
    return replace(local, definition=replace(definition, container_definitions=containers))


def start_problem(name: str, instance: str, home: VolumeHome | None, inventory: VolumeInventory) -> str:
    """Return why a task on this instance must not mount a pinned volume, whoever placed it; "": it may."""
    if home is None:
        return ""
    if home.instance != instance:
        return f"is on instance {home.instance[:SHOWN]}"
    if home.moving_to or home.removing:
        return f"is being {'removed' if home.removing else 'moved'}"
    copy = inventory.volumes.get(name)
    return vanished(name, instance) if copy is not None and copy.missing else ""


def guarded_writes(definition: TaskDefinition) -> set[str]:
    """Return the volumes that a task writes to and that are pinned or, as of a global service, Compose's."""
    containers = definition.container_definitions
    written = {
        mount.source_volume for each in containers for mount in each.mount_points if not mount.read_only
    }
    of_compose = {
        volume.name
        for volume in shared_volumes(definition)
        if volume.docker_volume_configuration and COMPOSE_PROJECT in volume.docker_volume_configuration.labels
    }
    return written & {*of_compose, *(volume.name for volume in pinned_volumes(definition))}


def may_replace(home: VolumeHome, instance: str, *, importing: bool) -> bool:
    """Say whether a volume's record lets an instance overwrite its copy, or else delete it."""
    if importing:
        return home.moving_to == instance != home.instance and not home.removing
    return home.removing or instance not in (home.instance, home.moving_to)
