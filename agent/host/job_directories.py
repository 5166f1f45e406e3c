"""Layout of the directories of a job's task. ``agent.directories`` fills and saves them.

They are below ``tasks/<task>/.job/``. That directory decides who gets to them; they themselves are open to
any user, because only an image knows which user its container runs as. What is in them keeps its
modes: see ``job_access``.
"""

import os
from contextlib import suppress
from functools import cache
from pathlib import Path

from agent.decide.model import LocalTask
from agent.supervision.state import boot_id

CHECKPOINT, OUTPUT, INPUTS, FILES = "checkpoint", "output", "inputs", "files"
VARIABLES = {name: f"SYNOD_{name.upper()}" for name in (CHECKPOINT, OUTPUT, INPUTS, FILES)}
IN_CONTAINER = "/synod"
BOOT = "boot"
"""A link that names the boot of the machine in which the directories were created."""
NOTICE = "notice"
"""A line for the start of the task's log."""
SHARED_VOLUME = "synod-jobs"
"""The file system (``synod agent --volume``) on which agents keep checkpoints and outputs."""
DIRECTORY_BYTES_MAX_DEFAULT = 1 << 30
KEPT_BYTES_MAX_DEFAULT = 20 << 30
WAIT_S_DEFAULT = 60.0

_this_boot = cache(boot_id)


def home_of(task_folder: Path) -> Path:
    return task_folder / ".job"


def create_home(task_folder: Path) -> Path:
    """Create the directory above them, unless it exists. Raises ``OSError``."""
    home = home_of(task_folder)
    with suppress(FileExistsError):
        home.mkdir(0o700)
    with suppress(FileExistsError):
        os.symlink(_this_boot(), f"{home}/{BOOT}")  # noqa: PTH211
    return home


def is_of_this_boot(home: Path) -> bool:
    """Say whether what was written there is intact even if it was never synced."""
    try:
        return os.readlink(f"{home}/{BOOT}") == _this_boot()  # noqa: PTH115
    except OSError:
        return False


def create(local: LocalTask, task_folder: Path) -> dict[str, str]:
    """Create those that are missing; return all by their names, none if the task has none.

    Raises ``OSError``.
    """
    if not local.has_directories:
        return {}
    home = create_home(task_folder)
    paths = {name: f"{home}/{name}" for name in (CHECKPOINT, OUTPUT, INPUTS)}
    paths |= {FILES: f"{home}/{FILES}"} if starts_empty(local) else {}
    for name, path in paths.items():
        with suppress(FileExistsError):
            os.mkdir(path)  # noqa: PTH102
            os.chmod(path, 0o555 if name == INPUTS else 0o777)  # noqa: PTH101
    return paths | ({FILES: f"{home}/{FILES}"} if has_files(local, home) else {})


def starts_empty(local: LocalTask) -> bool:
    """Say whether a task gets an empty ``FILES`` to start in: a sandbox's ``/tmp`` is gone when it stops."""
    if local.definition.sandbox is None or local.task.job is None or not local.has_directories:
        return False
    return not (local.task.job.files or local.containers[0].working_directory)


def has_files(local: LocalTask, home: Path) -> bool:
    """Say whether a task has got a copy of its job's files."""
    return bool(local.task.job and local.task.job.files) and os.access(f"{home}/{FILES}", os.F_OK)


def for_process(
    local: LocalTask, task_folder: Path, user: tuple[int, int, list[int]] | None
) -> dict[str, str]:
    """Create the directories and let a process's user in; return its variables. Raises ``OSError``."""
    paths = create(local, task_folder)
    if paths and user is not None:
        home = home_of(task_folder)
        for name in (CHECKPOINT, OUTPUT):  # `cp -a` and `tar` set the times of the directory that they fill
            os.chown(paths[name], user[0], user[1])
        os.chown(home, -1, user[1])
        home.chmod(0o710 if len({each.user for each in local.containers}) == 1 else 0o711)
    return {VARIABLES[name]: path for name, path in paths.items()}
