"""A key's record as readers see it: nodes, clients and replicas. PURE."""

from __future__ import annotations

from typing import NamedTuple

from journal.types import Revision


class Record(NamedTuple):
    """The value and metadata of an existing key at some revision."""

    create: Revision
    """The revision that created it (again, if it was deleted before)."""
    mod: Revision
    """The revision that modified it last."""
    version: int
    """The number of revisions that wrote it since it was created: 1 for a new key."""
    lease: int
    """The lease that it is bound to; 0: none."""
    value: bytes


Record.__module__ = "journal.space.versions"  # its public import path
