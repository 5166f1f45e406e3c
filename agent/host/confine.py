"""Prepares an agent's directory for confined tasks. ``cluster.containers.confinement`` has the rules."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from structlog.typing import FilteringBoundLogger

from agent.decide.model import LocalTask
from agent.host.acls import Unsupported, close_except_to
from agent.host.folder import AgentFolder, FolderError
from agent.supervision.state import is_alive, read_json
from agent.supervisor import write_json
from agent.task_hooks import TaskHooks
from cluster.containers.confinement import CONFINES, Confinement
from cluster.containers.runtimes import DOCKER
from journal.util.files import exists, is_symlink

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
            if exists(note):
                log.warning("agent.unconfined", why="it ran with --confine before, and now runs any task")
                note.unlink()
            return {}
        if confinement.runtime != DOCKER and _can_link_any_file():
            raise FolderError(f"--confine: {_LINKS_UNPROTECTED}")
        if not exists(note):
            write_json(str(note), {})
        if confinement.runtime != DOCKER:
            _close(opened, log)
        return confinement.attributes(since=note.stat().st_mtime)
    except OSError as error:
        raise FolderError(f"--confine: {error.filename or folder}: {error.strerror}") from error


class Tenants(TaskHooks):
    """Closes the agent's files to its tasks when the first tenant's task comes."""

    def __init__(self, opened: AgentFolder, log: FilteringBoundLogger) -> None:
        self._opened, self._log = opened, log
        self._must_close = opened.identity.runtime != DOCKER and os.geteuid() == 0

    def resume(self) -> dict[str, str]:
        """Close them now if one came earlier; return the attributes to register. Raises ``FolderError``."""
        folder, identity = self._opened.path, self._opened.identity
        only_containers = {CONFINES: DOCKER} if DOCKER in identity.runtimes else {}
        if not self._must_close:
            return only_containers
        try:
            if exists(folder / TENANTS_NOTE):
                with suppress(Unsupported):  # tenants' tasks wait for it
                    self._close()
        except OSError as error:
            raise FolderError(f"{error.filename or folder}: {error.strerror}") from error
        if _can_link_any_file():
            self._log.warning("agent.takes_no_tenants", why=_LINKS_UNPROTECTED)
            return only_containers
        return {CONFINES: identity.runtime}

    def before_write(self, local: LocalTask) -> None:
        if local.task.confined and self._must_close:
            self._close()

    def _close(self) -> None:
        write_json(str(self._opened.path / TENANTS_NOTE), {})
        _close(self._opened, self._log)
        self._must_close = False


def unconfined_specs(task: Path) -> Iterator[dict[str, Any]]:
    """Yield the specs of a task's containers that have not ended, and are neither confined nor root."""
    for file in (*task.glob("[!.]*/spec.json"), *task.glob("[!.]*/restart.*/spec.json")):
        spec, process = read_json(file) or {}, read_json(file.with_name("process.json"))
        is_left = is_alive(process) if process else not exists(file.with_name("exit.json"))
        if is_left and spec.get("user") and spec["user"][0] != 0 and not spec.get("noNewPrivileges"):
            yield spec


def _can_link_any_file() -> bool:
    """A container cannot: its directories are mounts of their own. Some kernels do not show the setting."""
    with suppress(OSError):
        return PROTECTED_HARDLINKS.read_text().strip() == "0"
    return False


def _close(opened: AgentFolder, log: FilteringBoundLogger) -> None:
    opened.close_new_tasks()
    folder = opened.path
    for name in PRIVATE:
        (folder / name).mkdir(exist_ok=True)
    for entry in folder.iterdir():
        if not is_symlink(entry):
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
