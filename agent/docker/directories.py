"""Mounts a job's directories into a container."""

from pathlib import Path, PurePosixPath
from typing import Any

from agent.decide.model import LocalTask
from agent.docker.failures import Failed
from agent.host import temporary
from agent.host.job_directories import FILES, IN_CONTAINER, INPUTS, VARIABLES, create, create_home
from journal.util.files import is_dir, is_symlink


def with_directories(config: dict[str, Any], local: LocalTask, task_folder: Path) -> dict[str, Any]:
    """Return the body of a create call with its task's directories. Raises ``OSError``, ``Failed``."""
    paths = create(local, task_folder)
    if not paths:
        return config
    if FILES in paths:
        _require(PurePosixPath(config.get("WorkingDir") or "/"), Path(paths[FILES]))
    mounts = [
        {"Type": "bind", "Source": path, "Target": f"{IN_CONTAINER}/{name}", "ReadOnly": name == INPUTS}
        for name, path in paths.items()
    ]
    host = config["HostConfig"]
    return {
        **config,
        "Env": [*config["Env"], *(f"{VARIABLES[name]}={IN_CONTAINER}/{name}" for name in paths)],
        "HostConfig": {**host, "Mounts": [*host.get("Mounts", ()), *mounts]},
    }


def with_own_temporary(
    config: dict[str, Any], local: LocalTask, task_folder: Path, start_of_image: str
) -> dict[str, Any]:
    """Move the ``TMPDIR`` of a job's container that starts in it, and so keeps it. Raises ``OSError``."""
    start = PurePosixPath(config.get("WorkingDir") or start_of_image)
    usual = f"TMPDIR={temporary.IN_CONTAINER}"
    is_shared = usual in config["Env"] and start.is_relative_to(temporary.IN_CONTAINER)
    if local.task.job is None or local.definition.sandbox is not None or not is_shared:
        return config
    (source := create_home(task_folder) / temporary.NAME).mkdir(exist_ok=True)
    source.chmod(0o1777)
    host, target = config["HostConfig"], f"{IN_CONTAINER}/{temporary.NAME}"
    mount = {"Type": "bind", "Source": str(source), "Target": target}
    return {
        **config,
        "Env": [f"TMPDIR={target}" if it == usual else it for it in config["Env"]],
        "HostConfig": {**host, "Mounts": [*host.get("Mounts", ()), mount]},
    }


def _require(working_directory: PurePosixPath, files: Path) -> None:
    """Fail for a directory that is not among the job's files: the engine would create it, empty."""
    if not working_directory.is_relative_to(root := f"{IN_CONTAINER}/{FILES}"):
        return
    below = working_directory.relative_to(root)
    for name in below.parts:
        if name == ".." or is_symlink(files := files / name):  # only the container can tell where to
            return
        if not is_dir(files):
            raise Failed(f"CannotStartContainerError: the job's files have no directory {below}")
