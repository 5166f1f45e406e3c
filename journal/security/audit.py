"""The audit log of logins, refusals and grants: one JSON object per line, never containing a secret.

It is separate from the process's main log, and records who did what and from which address. Commits are not
in it, since the journal itself records who offered each.
"""

import json
import os
import time
from collections import Counter
from collections.abc import Hashable
from pathlib import Path
from typing import Any

from journal.security.policy import Caller
from journal.util.files import exists

BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of the audit log. The file is then rotated to ``NAME.1``, replacing the previous one."""
AUDIT_LOG_PATH = Path("audit") / "audit.log"
"""The log's path within a process's directory. It is in a subdirectory, because LevelDB treats every
``*.log`` in a node's data directory as its own."""
TEXT_MAX = 1_000
"""Maximum characters of each string in an audit entry, since callers control some of them."""
REPEATS_MAX, REPEATS_S = 120, 60.0
"""Rate limit for one caller's refusals: entries per period in seconds. One further entry notes the omission.
This keeps a single caller from quickly rotating other entries out of the log."""
LOGIN_S = 3_600.0
"""Repeated logins with one certificate from one host are logged once per this interval."""
COUNTED_MAX = 10_000
"""Maximum number of callers tracked for rate-limiting refusals, and likewise for deduplicating logins."""


class _Counts:
    """Occurrence counts per key in the current time window."""

    def __init__(self, period_s: float) -> None:
        self._period_s = period_s
        self._since = time.monotonic()
        self._counts = Counter[Hashable]()

    def add(self, key: Hashable) -> int:
        now = time.monotonic()
        if now - self._since > self._period_s or len(self._counts) >= COUNTED_MAX:
            self._counts.clear()
            self._since = now
        self._counts[key] += 1
        return self._counts[key]


class Audit:
    """Appends to the audit log, creating the file on the first write; does nothing if ``path`` is None.
    Write errors are ignored, so that they never fail a request."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._size = path.stat().st_size if path is not None and exists(path) else 0
        self._refusals, self._logins = _Counts(REPEATS_S), _Counts(LOGIN_S)

    def login(self, caller: Caller) -> None:
        """Log that a caller authenticated with a certificate."""
        self.hourly("login", caller, serial=str(caller.serial))

    def hourly(self, event: str, caller: Caller, **fields: str) -> None:
        """Log ``event``, unless an identical one was logged for this caller within ``LOGIN_S``."""
        if self._logins.add((event, caller.identity, _host(caller), *fields.values())) == 1:
            self.write(event, caller, **fields)

    def write(self, event: str, caller: Caller, **fields: Any) -> None:
        """Log ``event``, such as ``refused``, with its fields."""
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
        line = json.dumps(entry, ensure_ascii=True, default=str) + "\n"  # ASCII: no terminal escapes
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
