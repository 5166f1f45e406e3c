"""Mounts secrets into a container as read-only files, as Compose does with a secret's ``file``.

Unlike a copy into the container, this also works with a read-only root, and below a volume or a tmpfs.
"""

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from cluster.records import ContainerDefinition
from cluster.records.container_options import File

FOLDER = "secrets"
"""In a container's directory. Only the agent's user may enter it."""


def with_secret_mounts(
    config: dict[str, Any], container: ContainerDefinition, secrets: Mapping[str, str], container_folder: Path
) -> dict[str, Any]:
    """Write a container's mounted secrets, and return the body of its create call. Raises ``OSError``."""
    if not (files := [file for file in container.options.secret_files if file.is_mounted]):
        return config
    folder = container_folder.absolute() / FOLDER
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    mounts = [*config["HostConfig"].get("Mounts", ())]
    for index, file in enumerate(files):
        _write(path := folder / str(index), file, secrets[file.content])
        mounts.append({"Type": "bind", "Source": str(path), "Target": file.path, "ReadOnly": True})
    return {**config, "HostConfig": {**config["HostConfig"], "Mounts": mounts}}


def _write(path: Path, file: File, value: str) -> None:
    """An agent that is not root cannot give a file to another user: it stays readable for that one."""
    path.unlink(missing_ok=True)
    path.write_bytes(value.encode(errors="surrogateescape"))
    path.chmod(file.mode | 0o444)
    with suppress(PermissionError):
        os.chown(path, file.uid, file.gid)
        path.chmod(file.mode)
