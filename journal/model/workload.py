"""Hooks that give a node policy for the applications on top of it, whose records it does not interpret. PURE.

Neither hook affects a verdict, so nodes need not agree on them.
"""

from __future__ import annotations

from typing import Protocol

from journal.versions import Record


class Keys(Protocol):
    """Read access to the current key space."""

    def get(self, key: bytes) -> Record | None: ...

    def scan(
        self, start: bytes, end: bytes, at: int | None, limit_keys: int, limit_bytes: int
    ) -> tuple[list[tuple[bytes, Record]], bytes | None]: ...


class Workload:
    """An application's hints to a node about full disks and compaction. Subclass it; the base gives none."""

    def is_urgent(self, key: bytes, *, exists: bool) -> bool:
        """Return whether ``key`` may be written on a full disk, because it stops work or frees resources."""
        return False

    def unread_after(self, keys: Keys) -> int | None:
        """Return the revision after which the application needs history, to delay compaction; or None."""
        return None
