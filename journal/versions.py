"""A key's record as readers see it: nodes, clients and replicas. PURE."""

from typing import NamedTuple

from journal.types import Revision


class Record(NamedTuple):
    """The value and metadata of an existing key at some revision."""

    create: Revision
    """The revision that created the key, or created it again after its last deletion."""
    mod: Revision
    """The revision that last modified the key."""
    version: int
    """The number of revisions that wrote the key since it was created: 1 for a new key."""
    lease: int
    """The lease that the key is bound to, or 0."""
    value: bytes


Record.__module__ = "journal.space.versions"  # its public import path
