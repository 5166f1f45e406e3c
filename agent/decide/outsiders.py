"""Detects Docker containers not managed by Synod that write to a task's data. PURE."""

from collections.abc import Collection, Mapping
from typing import Any

from agent.decide.model import LocalTask
from agent.decide.volumes import mounts_of, volume_of
from cluster.records.definitions import NO, PINNED
from cluster.records.pins import SHARES_DATA, holds_data
from cluster.storage.handover import Overlapping


def written_by(local: LocalTask, name: str) -> set[str]:
    """Return the shared volumes and the host paths that a task's container writes to."""
    container, written = local.container(name), set()
    for mount in () if SHARES_DATA in container.docker_labels else mounts_of(local, container):
        volume = volume_of(local, mount)
        docker = volume.docker_volume_configuration
        if mount.read_only:
            continue
        if docker is not None and docker.scope == "shared" and docker.labels.get(PINNED) != NO:
            written.add(volume.name)
        elif volume.host is not None and holds_data(volume.host.source_path):
            written.add(volume.host.source_path)
    return written


def shared_with(written: set[str], outsider: Mapping[str, Any], directories: Collection[str] = ()) -> str:
    """Return one of ``written`` that a container, as the engine lists it, can write to; "" if none.

    ``directories``: of volumes. A mount around one does not count: tools that manage an engine have those.
    """
    for mount in () if SHARES_DATA in (outsider.get("Labels") or {}) else outsider.get("Mounts") or ():
        source = mount.get("Source") or ""
        if not mount.get("RW"):
            continue
        for data in sorted(written):
            if data == mount.get("Name") or (holds_data(source) and data in Overlapping([source])):
                return data
        for directory in directories:
            if f"{source}/".startswith(f"{directory}/"):
                return directory
    return ""
