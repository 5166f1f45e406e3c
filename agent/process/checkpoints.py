"""Gives a process's checkpoint the same path in every attempt, on every machine.

Programs note their newest checkpoint by its full path. A container has a mount for that; a process gets a
link to its task's home. The checkpoint itself is no link, because ``find`` and ``cp`` would not enter it.
"""

from contextlib import suppress
from pathlib import Path

from agent.decide.model import LocalTask
from agent.host import temporary
from agent.host.job_directories import CHECKPOINT, IN_CONTAINER
from agent.process.files import attempt_folder
from agent.supervision.state import is_alive, read_json
from cluster.kinds import digest
from cluster.records.tasks import JobTask


def _stable_path(task: JobTask) -> Path:
    return temporary.links() / digest(f"{task.job}/{task.step}/{task.index}")[:24] / CHECKPOINT


def aliases_of(local: LocalTask, name: str) -> list[str]:
    """Return the paths, other than its own, by which a task may know one of its directories."""
    if not local.is_process or local.definition.sandbox is not None:
        return [f"{IN_CONTAINER}/{name}"]
    return [str(_stable_path(local.task.job).with_name(name))] if local.task.job else []


def link(task: JobTask, home: Path) -> Path:
    """Return the checkpoint's stable path, or its own if that cannot lead to ``home``."""
    path, home = _stable_path(task), home.absolute()
    with suppress(OSError):
        if temporary.is_own(path.parent.parent):
            earlier = _target(path.parent)
            if earlier not in (None, home) and not _runs(earlier):
                path.parent.unlink()
            with suppress(FileExistsError):
                path.parent.symlink_to(home)
            if _target(path.parent) == home:
                return path
    return home / CHECKPOINT


def unlink(local: LocalTask, home: Path) -> None:
    if local.task.job and _target(name := _stable_path(local.task.job).parent) == home.absolute():
        with suppress(OSError):
            name.unlink()


def _target(name: Path) -> Path | None:
    with suppress(OSError):
        return name.readlink()
    return None


def _runs(home: Path | None) -> bool:
    """Say whether an earlier attempt still runs, under an agent of this machine that was lost."""
    containers = home.parent.glob("[!.]*/") if home else ()
    return any(is_alive(read_json(attempt_folder(base)[0] / "process.json")) for base in containers)
