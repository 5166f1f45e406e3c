"""Mounts a job's directories into a container."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from agent.decide.model import LocalTask
from agent.host.job_directories import IN_CONTAINER, INPUTS, VARIABLES, create


def with_directories(config: dict[str, Any], local: LocalTask, task_folder: Path) -> dict[str, Any]:
    """Return the body of a create call with the directories that its task has. Raises ``OSError``."""
    paths = create(local, task_folder)
    if not paths:
        return config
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
