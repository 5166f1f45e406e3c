"""The agent's state directory: its identity, and each task, persisted before it is acted on.

======================================  ================================================
``lock``                                held by the one agent that uses the folder
``agent.json``                          container instance, cluster, journal, and the
                                        newest revision that was acted on
``tasks/<task>/task.json``              a task as it is desired, and its definition
``tasks/<task>/<container>/``           what ``agent.supervisor`` keeps of a container
``redo/``                               recent writes, for after a power loss
``trash/``                              large directories of removed tasks, until they are deleted
``ballast/``                            room set aside for the journal (``agent.decide.ballast``)
``store/``                              content by team and SHA-256 (``agent.store``)
``jobs/``, ``fetched/``                 jobs' outputs and checkpoints (``agent.directories``)
``job-copies/``                        the results of other machines
``fetcher/``                            what fetches a container's files (``agent.mesos.kit``)
``usage.history``                       a day of tasks' usage (``cluster.measure.frames``)
``logs/<task>.<container>/``            a log stream (``agent.logs.store``)
======================================  ================================================

Everything is JSON under ECS's names, for people who look. A lost folder means a new
container instance: nothing here is ever guessed.
"""

import errno
import fcntl
import json
import os
import stat
import uuid
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache, partial
from pathlib import Path
from typing import Any

from agent.decide.ignored_images import KEPT
from agent.decide.model import LocalTask
from agent.host import trees
from agent.supervision import redo
from agent.supervision.output import SPOOL
from agent.supervision.state import read_json, stage_text, sync_by, write_json
from cluster.codec import RecordInvalid
from cluster.keys import NameInvalid, check_name
from cluster.records import Task, TaskDefinition
from journal.types import Revision
from journal.util.files import exists, is_dir
from journal.util.lazy import dataclass

VOLUMES = "volumes"
VOLUME_DATA = "data"
TRASH = "trash"
BALLAST = "ballast"
FORMAT = 1
STOP_MARK = stat.S_IXUSR
"""In the mode of a ``task.json``."""
OWNER = "agent"
"""Of its redo log."""
NOTHING_SEEN = Revision(0)


class FolderError(Exception):
    """The folder cannot be used, and the text says why."""


class FolderLocked(FolderError):
    """Another agent that is alive uses the folder."""


@dataclass(frozen=True, slots=True)
class Identity:
    """Who an agent is, across its restarts."""

    instance: str
    cluster: str
    journal: str = ""
    """The journal's cluster id, once it was heard: the agent follows another one only where an operator says
    that it takes the place of this one (``agent.control.succession``)."""
    history: str = ""
    """What the journal said of its history: another one may have the same id."""
    registered: bool = False
    runtime: str = "process"
    """The value of ``--runtime``. Tasks of one runtime cannot be taken over by another."""
    engine: str = ""
    """Docker's socket, for ``synod exec`` and ``synod logs``."""
    seen: Revision = NOTHING_SEEN
    """The newest revision whose state was acted on: an older state is refused."""
    kept: tuple[str, ...] = ()
    """Tasks from before the journal's successor: where that does not know them, they are taken in."""
    began_with: str = ""
    """The one runtime that it had before it had both."""
    ignores_images: str = ""
    """Why it does, if it does: ``agent.decide.ignored_images``."""

    @property
    def runtimes(self) -> list[str]:
        return self.runtime.split(",")

    def runtime_of(self, record: Mapping[str, Any]) -> str:
        """Return a task's runtime, given its ``task.json``. Data of 0.2.0: it is not there."""
        return str(record.get("runtime") or self.began_with or self.runtimes[0])


class AgentFolder:
    """An open, locked folder. Writes are durable when a method returns."""

    def __init__(self, path: Path, identity: Identity, lock: int) -> None:
        self.path = path
        self.identity = identity
        self._task_mode = 0o777
        """Of new tasks' directories, before the umask."""
        self.has_trash = any(path.glob(f"{TRASH}/*"))
        """Whether ``empty_trash`` may have something to do. Its caller resets this."""
        self._lock = lock
        self._redo = redo.RedoLog(str(path), OWNER)
        self._on_disk = identity
        """What ``agent.json`` has. A newer ``seen`` may be in the redo log alone."""
        self._is_marked = _is_marked(path)

    @classmethod
    def open(cls, path: Path, cluster: str, new_instance: str, runtime: str = "process") -> AgentFolder:
        """Open a folder, or make one for ``new_instance`` where there is none.

        Raises ``FolderLocked`` while another agent uses it, ``FolderError`` where it belongs to
        another cluster or runtime, or cannot be read.
        """
        path = path.absolute()
        try:
            path.mkdir(0o700, parents=True, exist_ok=True)
            (path / "tasks").mkdir(exist_ok=True)
            lock = os.open(path / "lock", os.O_RDWR | os.O_CREAT, 0o644)
        except OSError as error:
            raise FolderError(f"agent directory {path} cannot be used: {error.strerror}") from error
        try:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                owner = os.pread(lock, 32, 0).decode("ascii", "replace").strip() or "unknown"
                raise FolderLocked(
                    f"agent directory {path} is in use by another agent (pid {owner})"
                ) from None
            with suppress(OSError):  # in place: a full disk has no other block for it
                os.ftruncate(lock, os.pwrite(lock, str(os.getpid()).encode(), 0))
            _recover(path)
            identity = read_identity(path)
            if identity is None:
                if any((path / "tasks").iterdir()):
                    raise FolderError(f"agent directory {path} has tasks but no agent.json to identify it")
                identity = Identity(check_name(new_instance, "container instance"), cluster, runtime=runtime)
                _write_identity(path, identity)
            if identity.cluster != cluster:
                raise FolderError(
                    f"agent directory {path} belongs to cluster {identity.cluster}, not to {cluster}"
                )
            _check_runtime(path, identity, runtime)
            for folder in (path / "tasks").iterdir():
                if not exists(folder / "task.json"):  # a removal that was interrupted, with its logs
                    _discard(path, folder)
            with suppress(OSError):  # now, because a task may fill the disk
                (path / TRASH).mkdir(0o700, exist_ok=True)
            opened = cls(path, identity, lock)
            if runtime != identity.runtime:
                opened.update(runtime=runtime, began_with=identity.runtime_of({}) if "," in runtime else "")
            return opened
        except OSError as error:
            os.close(lock)
            raise FolderError(f"agent directory {path} cannot be used: {error.strerror}") from error
        except BaseException:
            os.close(lock)
            raise

    def close(self) -> None:
        """Unlock it. Idempotent."""
        if self._lock >= 0:
            try:
                self._write_identity()
            except OSError:
                self._redo.abandon()
            else:
                self._redo.close()
            os.close(self._lock)
            self._lock = -1

    def why_unwritable(self) -> str:
        """Rewrite a byte of the lock file, durably; return why that fails, or "". Blocks.

        A disk that is only full has its own rules (``agent.decide.disk``).
        """
        try:
            file = os.open(self.path / "lock", os.O_RDWR)
            try:
                os.pwrite(file, os.pread(file, 1, 0), 0)
                os.fdatasync(file)
            finally:
                os.close(file)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT, errno.ENOENT, errno.EMFILE, errno.ENFILE):
                return f"agent directory {self.path} cannot be written: {error.strerror}"
        return ""

    def checkpoint(self) -> Callable[[], None]:
        """Begin to empty the redo log; return the rest of that, which blocks. Both raise ``OSError``."""
        self._write_identity()
        return partial(self._redo.retire, self._redo.seal())

    def _write_identity(self) -> None:
        if self._on_disk != self.identity:
            _write_identity(self.path, self.identity)
            self._on_disk = self.identity

    def update(self, **changes: Any) -> None:
        """Change fields of the identity. Raises ``FolderError`` where the disk does not take it."""
        identity = replace(self.identity, **changes)
        if identity != self.identity:
            try:
                self._redo.commit({f"{self.path}/agent.json": json.dumps(_identity_map(identity))})
                if changes.keys() != {"seen"} or not self._is_marked:
                    _write_identity(self.path, identity)
                    self._on_disk, self._is_marked = identity, True
            except OSError as error:
                raise FolderError(
                    f"agent directory {self.path} cannot be written: {error.strerror}"
                ) from error
            self.identity = identity

    def tasks(self) -> Mapping[str, LocalTask]:
        """Read every task that is written down. Raises ``FolderError`` where one cannot be read."""
        found: dict[str, LocalTask] = {}
        for folder in sorted((self.path / "tasks").iterdir()):
            file = folder / "task.json"
            if exists(file):  # a folder without one is a write that never finished, or a removal
                found[folder.name] = _read_task(file, self.identity)
        return found

    def close_new_tasks(self) -> None:
        """From now on a new task's directory is the agent's alone, until it starts: ``accounts.reserve``."""
        self._task_mode = 0o700

    def write(self, *tasks: LocalTask) -> None:
        """Write tasks down, with one sync."""
        if not self._is_marked:
            _write_identity(self.path, self.identity)
            self._is_marked = True
        files, staged = {}, {}
        for local in tasks:
            folder = self.task_folder(local.id)
            with suppress(FileExistsError):
                folder.mkdir(mode=self._task_mode)
            path = f"{folder}/task.json"
            files[path] = json.dumps(
                {
                    "task": local.task.to_map(),
                    "revision": local.revision,
                    "definition": local.definition.to_map(),
                    "runtime": local.runtime,
                    "boot": local.boot,
                }
            )
            staged[path] = stage_text(path, files[path])
        self._redo.commit(files)  # first: the next agent acts on any record that it finds
        for path, temporary in staged.items():
            os.replace(temporary, path)  # noqa: PTH105

    def mark_stopped(self, task: str) -> None:
        """Note a stop that ``write`` has no room for. It takes no space, and the next ``write`` clears it."""
        with suppress(OSError):
            file = self.task_folder(task) / "task.json"
            file.chmod(file.stat().st_mode | STOP_MARK)
            sync_by(os.fsync, str(file))

    def marked_stopped(self) -> set[str]:
        files = self.path.glob("tasks/*/task.json")
        return {file.parent.name for file in files if file.stat().st_mode & STOP_MARK}

    def remove(self, task: str) -> None:
        """Delete a task's folder, its record first: half a removal is no task. Idempotent."""
        folder = self.task_folder(task)
        if f"{folder}/task.json" in self._redo:  # or it would come back, without the record of its start
            try:
                self._redo.commit({f"{folder}/task.json": None})
            except OSError:  # the disk is full, perhaps with this task's files
                self.checkpoint()()
        (folder / "task.json").unlink(missing_ok=True)
        self.has_trash |= _discard(self.path, folder)

    def empty_trash(self, replace_with_file: Callable[[Path], None] | None) -> None:
        """Delete what ``remove`` has left for later. Blocks, for minutes if there are millions of files.

        ``replace_with_file`` gets each directory that this user cannot delete.
        """
        with suppress(OSError):
            for each in list((self.path / TRASH).iterdir()):
                trees.remove(each)
                if replace_with_file and is_dir(each):
                    replace_with_file(each)
                with suppress(OSError):
                    each.unlink()

    def task_folder(self, task: str) -> Path:
        return self.path / "tasks" / check_name(task, "task")


def volume_directory(folder: Path, name: str) -> Path:
    """Return where the data of a process's pinned volume is. ``folder`` is the agent's."""
    return folder / VOLUMES / name / VOLUME_DATA


@lru_cache(maxsize=1024)
def container_folder(agent_folder: Path, task: str, container: str) -> Path:
    """Return where a container's files are. Raises ``NameInvalid`` for a name that would lead elsewhere."""
    return agent_folder.joinpath("tasks", check_name(task, "task"), check_name(container, "container"))


def log_files(agent_folder: Path, task: str, container: str) -> list[Path]:
    """Return the container's log files that exist, oldest first."""
    folder = container_folder(agent_folder, task, container)
    older = [path for path in folder.glob("log.*") if path.suffix[1:].isdigit()]
    newest = [folder / "log"] if exists(folder / "log") else []
    spool = [path for path in folder.glob(f"{SPOOL}.*") if path.suffix[1:].isdigit()]
    older.sort(key=lambda path: -int(path.suffix[1:]))
    return older + newest + sorted(spool, key=lambda path: int(path.suffix[1:]))


def read_identity(path: Path) -> Identity | None:
    """Return whose folder it is, without opening it; None where there is none. Raises ``FolderError``."""
    file = path / "agent.json"
    try:
        value = json.loads(file.read_text("utf-8"))
    except FileNotFoundError, NotADirectoryError:
        return None
    except (OSError, ValueError) as error:
        raise FolderError(f"{file} cannot be read: {error}") from error
    try:
        if value["format"] != FORMAT:
            raise FolderError(f"{file} has format {value['format']}, this agent knows {FORMAT}")
        runtime = str(value.get("runtime", "process"))
        return Identity(
            check_name(value["containerInstance"], "container instance"),
            check_name(value["cluster"], "cluster"),
            str(value.get("journal", "")),
            str(value.get("history", "")),
            bool(value.get("registered", False)),
            runtime,
            str(value.get("engine", "")),
            Revision(int(value.get("seen", 0))),
            tuple(check_name(task, "task") for task in value.get("kept", ())),
            str(value.get("beganWith", "")),
            str(value.get("ignoresImages", KEPT if runtime.startswith("process") else "")),
        )
    except (KeyError, TypeError, ValueError) as error:
        raise FolderError(f"{file} is damaged: {error!r}") from error


def _check_runtime(path: Path, identity: Identity, runtime: str) -> None:
    """An agent may gain a runtime at any time, and lose one of two once none of its tasks has it."""
    kept = set(identity.runtimes) & set(runtime.split(","))
    if not kept:
        raise FolderError(
            f"agent directory {path} belongs to an agent with --runtime {identity.runtime},"
            f" not {runtime}: its tasks could not be adopted; start this one with"
            f" --runtime {runtime},{identity.runtime}, or in a new directory"
        )
    if len(kept) < len(identity.runtimes):
        for file in sorted(path.glob("tasks/*/task.json")):
            if (its := _read_task(file, identity).runtime) not in kept:
                raise FolderError(
                    f"agent directory {path} still has task {file.parent.name} of the runtime {its}, which"
                    f" --runtime {runtime} could not adopt; keep --runtime {identity.runtime} until such"
                    " tasks have stopped and are removed (--keep-stopped-hours)"
                )


def _discard(path: Path, folder: Path) -> bool:
    """Delete a task's folder, or move it to the trash if that would take long; return whether it is there."""
    if trees.remove_if_small(folder):
        return False
    try:
        (path / TRASH).mkdir(0o700, exist_ok=True)
        folder.rename(path / TRASH / uuid.uuid4().hex)
    except OSError:
        trees.remove(folder)
        return False
    return True


def _recover(path: Path) -> None:
    """Write again what a power loss may have taken: tasks, then what supervisors recorded of them."""
    is_marked = _is_marked(path)
    redo.recover(str(path), OWNER, lambda _file: is_marked)
    for owner in redo.owners(str(path)):
        redo.recover(str(path), owner, lambda file: exists(path.joinpath(*file.split("/")[:2], "task.json")))


def _is_marked(path: Path) -> bool:
    """Say whether the last agent here kept a redo log. Data of 0.2.0: any log is stale."""
    return bool((read_json(path / "agent.json") or {}).get("hasRedoLog"))


def _write_identity(path: Path, identity: Identity) -> None:
    write_json(str(path / "agent.json"), _identity_map(identity))


def _identity_map(identity: Identity) -> dict[str, Any]:
    return {
        "format": FORMAT,
        "containerInstance": identity.instance,
        "cluster": identity.cluster,
        "journal": identity.journal,
        "registered": identity.registered,
        "runtime": identity.runtime,
        "engine": identity.engine,
        "seen": identity.seen,
        "history": identity.history,
        "kept": identity.kept,
        "hasRedoLog": True,
        "ignoresImages": identity.ignores_images,
        **({"beganWith": identity.began_with} if identity.began_with else {}),
    }


def _read_task(file: Path, identity: Identity) -> LocalTask:
    try:
        value = json.loads(file.read_text("utf-8"))
        return LocalTask(
            id=check_name(file.parent.name, "task"),
            task=Task.from_map(value["task"], "task"),
            revision=Revision(int(value["revision"])),
            definition=TaskDefinition.from_map(value["definition"], "definition"),
            runtime=identity.runtime_of(value),
            boot=str(value.get("boot", "")),
        )
    except (OSError, KeyError, TypeError, ValueError, RecordInvalid, NameInvalid) as error:
        raise FolderError(f"{file} is damaged: {error!r}") from error
