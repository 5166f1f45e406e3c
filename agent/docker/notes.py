"""The agent's metadata file in a container's directory, ``docker.json``.

It says what the engine cannot: the container's id before it was started (so that one that is gone has
vanished, and is not made again), which attempt is meant, why it was refused.
"""

import errno
import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from agent.host.folder import container_folder
from agent.supervision.state import write_json
from journal.util.files import exists

NO_LIVE_RESTORE = "docker-no-live-restore"


class Notes:
    """``folder`` is the agent's."""

    def __init__(self, folder: Path, wall: Callable[[], float]) -> None:
        self._folder, self._wall = folder, wall
        self._unwritten: dict[tuple[str, str], dict[str, Any]] = {}

    def read(self, task: str, container: str) -> dict[str, Any]:
        file = container_folder(self._folder, task, container) / "docker.json"
        try:
            note = json.loads(file.read_text("utf-8"))
        except FileNotFoundError:
            return {}
        except ValueError as error:
            raise OSError(errno.EIO, f"{file} is damaged: {error}") from error
        return {**note, **self._unwritten.get((task, container), {})} if isinstance(note, dict) else {}

    def write(self, task: str, container: str, **changes: Any) -> None:
        folder = container_folder(self._folder, task, container)
        folder.mkdir(parents=True, exist_ok=True)
        write_json(str(folder / "docker.json"), {**self.read(task, container), **changes})
        self._unwritten.pop((task, container), None)

    def write_of_end(self, task: str, container: str, **changes: Any) -> None:
        """Note how a container has ended; in memory if the disk is full, so that its task can stop."""
        try:
            self.write(task, container, **changes)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            self._unwritten.setdefault((task, container), {}).update(changes)

    def had_live_restore(self) -> bool:
        """Say whether the engine had live-restore when an agent last asked it; True if none has."""
        return not exists(self._folder / NO_LIVE_RESTORE)

    def note_live_restore(self, is_on: bool) -> None:
        with suppress(OSError):  # the file is empty, so it fits on a full disk
            if is_on:
                (self._folder / NO_LIVE_RESTORE).unlink(missing_ok=True)
            else:
                (self._folder / NO_LIVE_RESTORE).touch(0o600)

    def vanished_at(self, task: str, container: str, note: Mapping[str, Any]) -> float:
        """Return when it was first missed: what is reported of it must not change."""
        if "vanishedAt" not in note:
            self.write_of_end(task, container, vanishedAt=self._wall())
            note = self.read(task, container)
        return float(note["vanishedAt"])


def pull_times(note: Mapping[str, Any]) -> dict[str, Any]:
    return {"pull_started_at": note.get("pullStartedAt"), "pull_stopped_at": note.get("pullStoppedAt")}
