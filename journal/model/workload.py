"""Hooks that give a node policy for the applications on top of it, whose records it does not interpret. PURE.

Neither hook affects a verdict, so nodes need not agree on them.
"""

from typing import Protocol

from journal.versions import Record


class Keys(Protocol):
    """Read access to the current key space."""

    def get(self, key: bytes) -> Record | None: ...

    def scan(
        self, start: bytes, end: bytes, at: int | None, limit_keys: int, limit_bytes: int
    ) -> tuple[list[tuple[bytes, Record]], bytes | None]: ...


class Workload:
    """Base class for telling a node which writes to allow on a full disk, and which history to keep."""

    def is_urgent(self, key: bytes, *, exists: bool) -> bool:
        """Return whether ``key`` may be written on a full disk, because it stops work or frees resources."""
        return False

    def unread_after(self, keys: Keys) -> int | None:
        """Return the revision after which the application needs history, to delay compaction; or None."""
        return None
