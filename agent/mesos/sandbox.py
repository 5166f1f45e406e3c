"""The directory of a task with a ``mesos_sandbox``, and the variables that go with it.

``tasks/<task>/.mesos/`` is the agent's, and decides who gets to ``sandbox/`` in it, which is the task's. The
sandbox's ``stdout`` and ``stderr`` are hard links to files beside it. Output is written by those other names,
so nothing that the task does to its directory can send it elsewhere.
"""

import os
import re
import shutil
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from agent.decide.model import LocalTask
from cluster.fit.demands import MESOS_SANDBOXES
from cluster.records import NetworkBinding
from cluster.records.frameworks import DISK
from journal.util.files import exists

IN_CONTAINER = "/mnt/mesos/sandbox"
STREAMS = ("stdout", "stderr")


def home_of(task_folder: Path) -> Path:
    return task_folder / ".mesos"


def sandbox_of(task_folder: Path) -> Path:
    return home_of(task_folder) / "sandbox"


def attributes(agent_folder: Path) -> dict[str, str]:
    """Return what an agent registers about its sandboxes."""
    return {MESOS_SANDBOXES.attribute: "", DISK: str(shutil.disk_usage(agent_folder).total >> 20)}


def create(task_folder: Path, user: tuple[int, int] | None = None, *, for_anyone: bool = False) -> Path:
    """Create the sandbox unless it exists, and return it. Raises ``OSError``.

    ``user``: its owner and group; None: the agent's. ``for_anyone``: for a container, whose user only its
    image knows.
    """
    home, sandbox = home_of(task_folder), sandbox_of(task_folder)
    if exists(sandbox):
        return sandbox
    home.mkdir(0o700, parents=True, exist_ok=True)
    staged = home / "staged"
    staged.mkdir(0o700, exist_ok=True)
    for name in STREAMS:
        (home / name).touch()
        with suppress(FileExistsError):
            os.link(home / name, staged / name)
        (home / name).chmod(0o666 if for_anyone else 0o600)
    staged.chmod(0o777 if for_anyone else 0o700)
    if user is not None:
        for path in (staged, *(home / name for name in STREAMS)):
            os.chown(path, *user)
        os.chown(home, -1, user[1])
        home.chmod(0o710)
    return staged.rename(sandbox)


def variables(
    local: LocalTask, sandbox: str, bindings: Sequence[NetworkBinding], address: str
) -> dict[str, str]:
    """Return the variables of a task that sees its sandbox at that path. Each mapping has one binding."""
    framework = local.task.framework
    found = {
        "MESOS_SANDBOX": sandbox,
        "MESOS_DIRECTORY": sandbox,
        "MESOS_TASK_ID": (framework and framework.task_id) or local.id,
        "HOST": address or socket.gethostname(),
    }
    ports: list[str] = []
    for mapping, binding in zip(local.containers[0].port_mappings, bindings, strict=True):
        for inside, outside in binding.pairs():
            found[f"PORT{len(ports)}"] = str(outside)
            found.setdefault(f"PORT_{inside}", str(outside))
            if mapping.name:
                found.setdefault(f"PORT_{re.sub('[^A-Z0-9]', '_', mapping.name.upper())}", str(outside))
            ports.append(str(outside))
    return found | ({"PORT": ports[0], "PORTS": ",".join(ports)} if ports else {})
