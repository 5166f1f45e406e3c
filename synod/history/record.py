"""The recorder, which appends each client event to a history file as one JSON line.

A line is written (and flushed to the kernel) before a request is sent and after its
response arrives, so a killed client process leaves a history whose last operations are
correctly indeterminate. The clock is read before the invocation is written and after the
response arrives. A recorded interval therefore contains the real one, and the checker's
real-time constraints produce no false positives.
"""

import json
import os
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from synod.history.format import FORMAT, VERSION


class Recorder:
    """Writer of one history file. The tasks and threads of a process may share it."""

    def __init__(
        self,
        path: Path,
        *,
        foreign_any: bool = False,
        first_op: int = 0,
        clock_ns: Callable[[], int] = time.monotonic_ns,
    ) -> None:
        self.path = path
        self._file = path.open("a", encoding="utf-8")
        self._clock_ns = clock_ns
        self._lock = threading.Lock()
        self._next_op = first_op
        self._write(
            {
                "event": "begin",
                "format": FORMAT,
                "version": VERSION,
                "process": os.getpid(),
                "wall_ms": int(time.time() * 1000),
                "t": clock_ns(),
                "foreign_any": foreign_any,
            }
        )

    def _write(self, event: dict[str, Any]) -> None:
        line = json.dumps(event, separators=(",", ":")) + "\n"
        with self._lock:
            if not self._file.closed:
                self._file.write(line)
                self._file.flush()

    def number(self) -> int:
        """Return the number of the next operation: offers carry it in their label."""
        with self._lock:
            self._next_op += 1
            return self._next_op

    def invoke(self, client: str, op: int, kind: str, **asked: Any) -> None:
        """Record an invocation. Call this before the request is sent."""
        now = self._clock_ns()
        self._write({"event": "invoke", "client": client, "op": op, "t": now, "kind": kind, **asked})

    def complete(self, client: str, op: int, **answer: Any) -> None:
        """Record a completion. Call this after the response has arrived."""
        now = self._clock_ns()
        self._write({"event": "complete", "client": client, "op": op, "t": now, **answer})

    def message(self, client: str, op: int, first: int, last: int, commits: list[Any]) -> None:
        now = self._clock_ns()
        event = {"event": "message", "client": client, "op": op, "t": now, "first": first, "last": last}
        self._write({**event, "commits": commits})

    def run(self, client: str, op: int, **run: Any) -> None:
        """Record a run of a transaction's function. Call this before its offer is made."""
        self._write({"event": "run", "client": client, "op": op, "t": self._clock_ns(), **run})

    def note(self, text: str, **facts: Any) -> None:
        """Record a nemesis event, such as a kill or a pause, as context for the report."""
        self._write({"event": "note", "t": self._clock_ns(), "text": text, **facts})

    def base(self, revision: int, items: Sequence[Sequence[Any]], *, resumes: bool = False) -> None:
        """Record the key space before the first recorded operation, or where a tail ``resumes``."""
        fields = {"revision": revision, "items": items} | ({"resumes": True} if resumes else {})
        self._write({"event": "base", "t": self._clock_ns(), **fields})

    def chain(self, node: int, slot: int, chain: str) -> None:
        self._write({"event": "chain", "t": self._clock_ns(), "node": node, "slot": slot, "chain": chain})

    def close(self) -> None:
        """End the recording. Later events are dropped."""
        with self._lock:
            self._file.close()
