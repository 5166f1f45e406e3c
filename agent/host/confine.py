"""Prepares an agent's directory for confined tasks. ``cluster.containers.confinement`` has the rules."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from structlog.typing import FilteringBoundLogger

from agent.host.acls import Unsupported, close_except_to
from agent.host.folder import AgentFolder, FolderError
from agent.supervision.state import is_alive, read_json
from agent.supervisor import write_json
from cluster.containers.confinement import CONFINES, Confinement
from cluster.containers.runtimes import DOCKER

NOTE = "confined.json"
"""Exists while the agent is confined. Its modification time is when that began."""
TENANTS_NOTE = "tenants.json"
"""Exists once a tenant's process has come. From then on the directory is closed as with ``--confine``."""
PRIVATE = ("streams", "logs")
"""Directories that are created on demand, and hold what other tasks wrote."""
SEARCHABLE = ("tasks", "volumes")
"""Directories that processes pass through on the way to their own."""
PROTECTED_HARDLINKS = Path("/proc/sys/fs/protected_hardlinks")
_LINKS_UNPROTECTED = (
    "a process could link a file that it cannot read into its output, which the agent packs as root:"
    " run `sysctl fs.protected_hardlinks=1`"
)


def prepare(
    opened: AgentFolder, confinement: Confinement | None, log: FilteringBoundLogger
) -> dict[str, str]:
    """Close the agent's files to its tasks; return the attributes to register. Raises ``FolderError``."""
    folder = opened.path
    note = folder / NOTE
    try:
        if confinement is None:
            if note.exists():
                log.warning("agent.unconfined", why="it ran with --confine before, and now runs any task")
                note.unlink()
            return {}
        if confinement.runtime != DOCKER and _can_link_any_file():
            raise FolderError(f"--confine: {_LINKS_UNPROTECTED}")
        if not note.exists():
            write_json(str(note), {})
        if confinement.runtime != DOCKER:
            opened.task_mode = 0o700  # until it starts: ``accounts.reserve``
            _close(folder, log)
        return confinement.attributes(since=note.stat().st_mtime)
    except OSError as error:
        raise FolderError(f"--confine: {error.filename or folder}: {error.strerror}") from error


def prepare_for_tenants(opened: AgentFolder, log: FilteringBoundLogger) -> dict[str, str]:
    """Return the attribute of an agent that can confine single tasks, if it can. Raises ``FolderError``."""
    runtime, note = opened.identity.runtime, opened.path / TENANTS_NOTE
    only_containers = {CONFINES: DOCKER} if DOCKER in opened.identity.runtimes else {}
    if runtime == DOCKER or os.geteuid() != 0:
        return only_containers

    def close() -> None:
        write_json(str(note), {})
        opened.task_mode = 0o700
        _close(opened.path, log)
        opened.before_confined = lambda: None

    opened.before_confined = close
    try:
        if note.exists():
            with suppress(Unsupported):  # tenants' tasks wait for it
                close()
    except OSError as error:
        raise FolderError(f"{error.filename or opened.path}: {error.strerror}") from error
    if _can_link_any_file():
        log.warning("agent.takes_no_tenants", why=_LINKS_UNPROTECTED)
        return only_containers
    return {CONFINES: runtime}


def unconfined_specs(task: Path) -> Iterator[dict[str, Any]]:
    """Yield the specs of a task's containers that have not ended, and are neither confined nor root."""
    for file in (*task.glob("[!.]*/spec.json"), *task.glob("[!.]*/restart.*/spec.json")):
        spec, process = read_json(file) or {}, read_json(file.with_name("process.json"))
        is_left = is_alive(process) if process else not file.with_name("exit.json").exists()
        if is_left and spec.get("user") and spec["user"][0] != 0 and not spec.get("noNewPrivileges"):
            yield spec


def _can_link_any_file() -> bool:
    """A container cannot: its directories are mounts of their own. Some kernels do not show the setting."""
    with suppress(OSError):
        return PROTECTED_HARDLINKS.read_text().strip() == "0"
    return False


def _close(folder: Path, log: FilteringBoundLogger) -> None:
    for name in PRIVATE:
        (folder / name).mkdir(exist_ok=True)
    for entry in folder.iterdir():
        if not entry.is_symlink():
            entry.chmod(0o711 if entry.name in SEARCHABLE else entry.stat().st_mode & 0o700)
    folder.chmod(0o711)
    for task in (folder / "tasks").iterdir():
        with suppress(FileNotFoundError):  # it is being removed
            if task.stat().st_mode & stat.S_IRWXO:  # what still runs there must get to its own directories
                close_except_to(task, {spec["user"][0] for spec in unconfined_specs(task)})
    if closed := next((above for above in folder.parents if not above.stat().st_mode & stat.S_IXOTH), None):
        log.warning(
            "confine.directory_closed",
            directory=str(closed),
            why="tasks cannot open their home and volumes by path: chmod o+x it, or move --dir",
        )
