"""An in-memory recorder of the clients' operation history, for the ``synod.history`` checker."""

import threading
from collections.abc import Callable
from typing import Any

from journal.commits import Commit
from synod.history.client import commit_json
from synod.history.format import History, Operation, _add_event
from synod.history.record import Recorder


class MemoryRecorder(Recorder):
    """A ``Recorder`` that builds the clients' operation history in memory, without writing a file."""

    def __init__(self, clock_ns: Callable[[], int], *, keep_events: bool = False) -> None:
        self._clock_ns = clock_ns
        self._lock = threading.Lock()  # never contended here, but ``Recorder.number`` needs one
        self._next_op = 0
        self.revision = 0
        """The last revision that was folded."""
        self._running: dict[tuple[str, int], Operation] = {}
        self.history = History()
        self.events: list[dict[str, Any]] | None = [] if keep_events else None

    def _write(self, event: dict[str, Any]) -> None:
        _add_event(self.history, self._running, event)
        if self.events is not None:
            self.events.append(event)

    def folded(self, commit: Commit) -> None:
        """Add a newly folded commit to the history, as if a tail had seen it at once. The history checker
        then knows commits that are compacted later, and the exact time from which each must be visible."""
        if not self.revision:
            self.invoke("folds", 0, "tail", after=0)
        self.revision = commit.revision
        self.message("folds", 0, commit.revision, commit.revision, [commit_json(commit)])

    def finished(self) -> History:
        """Return the history, in order of invocation."""
        self.history.operations.sort(key=lambda operation: operation.invoked)
        return self.history

    def close(self) -> None:
        pass
