"""Closes an agent's directory, and prepares it for confined tasks (``cluster.containers.confinement``).

The directory is the agent's alone (0700) until a process of another user comes. From then on anyone may pass
through it (0711), and each entry is closed by itself.
"""

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
from structlog.typing import FilteringBoundLogger

from agent.decide.model import LocalTask
from agent.host.acls import Unsupported, close_except_to
from agent.host.folder import AgentFolder, FolderError
from agent.supervision.state import is_alive, read_json, write_json
from agent.task_hooks import TaskHooks
from cluster.containers.confinement import CONFINES, Confinement
from cluster.containers.runtimes import DOCKER
from journal.util.files import exists, is_symlink

NOTE = "confined.json"
"""Exists while the agent is confined. Its modification time is when that began."""
TENANTS_NOTE = "tenants.json"
"""Exists once a tenant's process, or one with a ``user``, has come. It is then as with ``--confine``."""
KEPT_OPEN_NOTE = "kept-open.json"
"""Exists if the directory was open at an upgrade, and closing it would have cut off a task."""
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
    """Closes the agent's files to other users, and lets such users' tasks get to their own."""

    def __init__(self, opened: AgentFolder, log: FilteringBoundLogger) -> None:
        self._opened, self._log = opened, log
        self._must_close = opened.identity.runtime != DOCKER and os.geteuid() == 0
        self.unsafe: list[str] = []
        """Why the directory stays open after ``resume``, with the remedy."""

    def resume(self) -> dict[str, str]:
        """Close them at a start; return the attributes to register. Raises ``FolderError``."""
        folder, identity = self._opened.path, self._opened.identity
        only_containers = {CONFINES: DOCKER} if DOCKER in identity.runtimes else {}
        may_confine = self._must_close
        try:
            self._close_at_start()
        except Unsupported as error:  # tenants' tasks wait for it
            self.unsafe.append(f"other users can read {error.filename}: {error.strerror}")
        except OSError as error:
            raise FolderError(f"{error.filename or folder}: {error.strerror}") from error
        if not may_confine:
            return only_containers
        if _can_link_any_file():
            self._log.warning("agent.takes_no_tenants", why=_LINKS_UNPROTECTED)
            return only_containers
        return {CONFINES: identity.runtime}

    def before_write(self, local: LocalTask) -> None:
        if self._must_close and (local.task.confined or (_names_user(local) and not self.unsafe)):
            self._close()

    def _close_at_start(self) -> None:
        folder = self._opened.path
        mode = folder.stat().st_mode
        if self._must_close and exists(folder / TENANTS_NOTE):
            self._close()
        elif not mode & 0o066:
            return
        elif mode & stat.S_ISVTX:
            self.unsafe.append(f"other users can read {folder}, which is shared: use another --dir")
        elif self._must_close and (exists(folder / KEPT_OPEN_NOTE) or _has_switched_user(folder)):
            write_json(str(folder / KEPT_OPEN_NOTE), {})
            self.unsafe.append(
                "other users can read its tasks' logs, because a process switched to another user by itself:"
                f" give that task a `user`, delete {KEPT_OPEN_NOTE} in its --dir, and restart it"
            )
        elif self._must_close and any(map(_names_user, self._opened.tasks().values())):
            self._close()
        else:
            try:
                folder.chmod(0o700)
            except PermissionError:
                if not self._opened.identity.registered:  # a new directory has no tasks to keep running
                    raise
                self.unsafe.append(
                    f"other users can read {folder}, which it does not own and so cannot close:"
                    " chown that to its user, and restart it"
                )

    def _close(self) -> None:
        write_json(str(self._opened.path / TENANTS_NOTE), {})
        _close(self._opened, self._log)
        self._must_close = False


def unconfined_specs(task: Path) -> Iterator[dict[str, Any]]:
    """Yield the specs of a task's containers that have not ended, and are neither confined nor root."""
    for file in (*task.glob("[!.]*/spec.json"), *task.glob("[!.]*/restart.*/spec.json")):
        spec, process = read_json(file) or {}, read_json(file.with_name("process.json"))
        is_left = is_alive(process) if process else not exists(file.with_name("exit.json"))
        is_confined = spec.get("isConfined", spec.get("noNewPrivileges"))  # Data of 1.1.0
        if is_left and spec.get("user") and spec["user"][0] != 0 and not is_confined:
            yield spec


def _names_user(local: LocalTask) -> bool:
    """Say whether a task has a process that may run as another user than the agent."""
    is_sandbox = local.definition.sandbox is not None
    return local.runtime != DOCKER and (is_sandbox or any(each.user for each in local.containers))


def _has_switched_user(folder: Path) -> bool:
    """Say whether a task that was started as root has a process of another user, as after ``gosu``."""
    for file in (*folder.glob("tasks/*/*/process.json"), *folder.glob("tasks/*/*/restart.*/process.json")):
        spec, recorded = read_json(file.with_name("spec.json")) or {}, read_json(file)
        if recorded and is_alive(recorded) and not (spec.get("user") or [0])[0]:
            with suppress(psutil.Error):
                first = psutil.Process(recorded["pid"])
                if any(each.uids().effective for each in (first, *first.children(recursive=True))):
                    return True
    return False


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
