"""Locates and classifies a task's files in the agent's directory."""

import os
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path

from agent.decide.model import LocalTask
from agent.host import job_directories, temporary, trees
from agent.host.folder import volume_directory
from agent.mesos import sandbox
from cluster.records.pins import pinned_volumes


class Kind(Enum):
    SCRATCH = auto()
    """The task has written it, and it counts against its claim."""
    OVERHEAD = auto()
    """It goes with the task too: records, logs, inputs."""
    KEPT = auto()
    """It outlives the task."""


def places_of(local: LocalTask, task_folder: Path) -> dict[str, Kind]:
    """Return directories. One that is below another counts only as itself."""
    job = job_directories.home_of(task_folder)
    scratch = (
        *_disposable(local, task_folder),
        job / job_directories.OUTPUT,
        job / job_directories.CHECKPOINT,
        job / job_directories.FILES,
    )
    pinned = (volume_directory(task_folder.parent.parent, name) for name in written_volumes(local))
    return {
        **dict.fromkeys(map(str, scratch), Kind.SCRATCH),
        str(task_folder): Kind.OVERHEAD,
        **dict.fromkeys(map(str, pinned), Kind.KEPT),
    }


def written_volumes(local: LocalTask) -> set[str]:
    """Return the pinned volumes that a task may write to."""
    mounts = (mount for container in local.containers for mount in container.mount_points)
    written = {mount.source_volume for mount in mounts if not mount.read_only}
    return written & {volume.name for volume in pinned_volumes(local.definition)}


def _disposable(local: LocalTask, task_folder: Path) -> list[Path]:
    works = (task_folder / each.name / name for each in local.containers for name in ("work", temporary.NAME))
    return [*works, task_folder / ".volumes", sandbox.sandbox_of(task_folder)]


def clear(local: LocalTask, task_folder: Path) -> None:
    """Delete the scratch files of a task that has ended. Its records and logs stay. Blocks."""
    for directory in _disposable(local, task_folder):
        if os.path.islink(directory):  # noqa: PTH114
            continue
        with suppress(OSError), os.scandir(directory) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    trees.remove(Path(entry.path))
                elif not (local.definition.mesos_sandbox and entry.name in sandbox.STREAMS):
                    with suppress(OSError):
                        Path(entry.path).unlink()
