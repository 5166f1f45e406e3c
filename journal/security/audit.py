"""The log of who was let in, refused, and given what: one JSON object a line, never a secret.

It is apart from a process's other log: for those who ask later who did what, from where. What was committed
is not in it: the journal itself says who offered that.
"""

from __future__ import annotations

import json
import os
import time
from collections import Counter
from collections.abc import Hashable
from pathlib import Path
from typing import Any

from journal.security.policy import Caller

BYTES_MAX = 64 * 1024 * 1024
"""Of the file; then it becomes ``NAME.1``, and the one before goes."""
PLACE = Path("audit") / "audit.log"
"""Where it is in the folder of a process. Not in a node's data folder itself: LevelDB takes every ``*.log``
there for its own."""
TEXT_MAX = 1_000
"""Characters of one value: callers choose some of them."""
REPEATS_MAX, REPEATS_S = 120, 60.0
"""So many refusals of one caller are written in so many seconds, and then one that says so: nobody
pushes the others' entries out of the file in a moment."""
LOGIN_S = 3_600.0
"""A certificate that comes from one host again and again is noted once in so long."""
COUNTED_MAX = 10_000
"""Callers that either of these is kept track of for."""


class _Counts:
    """How often each thing happened in the present period."""

    def __init__(self, period_s: float) -> None:
        self._period_s = period_s
        self._since = time.monotonic()
        self._counts = Counter[Hashable]()

    def add(self, thing: Hashable) -> int:
        now = time.monotonic()
        if now - self._since > self._period_s or len(self._counts) >= COUNTED_MAX:
            self._counts.clear()
            self._since = now
        self._counts[thing] += 1
        return self._counts[thing]


class Audit:
    """Appends to a file, which it makes with the first word; without one it does nothing. What cannot be
    written must not stop anybody."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._size = path.stat().st_size if path is not None and path.exists() else 0
        self._refusals, self._logins = _Counts(REPEATS_S), _Counts(LOGIN_S)

    def login(self, caller: Caller) -> None:
        """Note that somebody came in by a certificate."""
        self.hourly("login", caller, serial=str(caller.serial))

    def hourly(self, event: str, caller: Caller, **fields: str) -> None:
        """Note ``event``, unless the same was noted of this caller within ``LOGIN_S``."""
        if self._logins.add((event, caller.identity, _host(caller), *fields.values())) == 1:
            self.write(event, caller, **fields)

    def write(self, event: str, caller: Caller, **fields: Any) -> None:
        """Note ``event``, such as ``refused``, and what there is to say of it."""
        if self._path is None:
            return
        repeats = self._refusals.add((caller.identity, _host(caller))) if event == "refused" else 0
        if repeats > REPEATS_MAX + 1:
            return
        if repeats > REPEATS_MAX:
            event, fields = "refusals left out", {"up_to_s": REPEATS_S}
        entry = {
            "time": round(time.time(), 3),
            "event": event,
            "who": caller.identity.short if caller.identity is not None else "",
            "from": caller.address,
            **{name: value[:TEXT_MAX] if isinstance(value, str) else value for name, value in fields.items()},
        }
        line = json.dumps(entry, ensure_ascii=True, default=str) + "\n"  # ASCII: no terminal obeys it
        try:
            if self._size + len(line) > BYTES_MAX:
                self._path.replace(self._path.with_name(f"{self._path.name}.1"))
                self._size = 0
            self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
            with os.fdopen(descriptor, "a", encoding="ascii") as file:
                file.write(line)
            self._size += len(line)
        except OSError:
            self._size = 0


def _host(caller: Caller) -> str:
    return caller.address.rpartition(":")[0]
