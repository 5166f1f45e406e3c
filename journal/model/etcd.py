"""The layout of etcd's state in the journal, for etcd's API and for the rules on applications. PURE."""

import re
from typing import Final

PREFIX: Final = b"etcd/"
LABEL: Final = "etcd"
"""The label of the offers that a node makes for etcd's clients."""

COMPACTED: Final = b"synod/etcd/compacted"
"""The key that holds the revision of the last etcd Compact call, in decimal. Older history is only hidden
from etcd's clients: Synod's own processes share it, so only the journal's retention policy deletes it."""

LEASES: Final = b"synod/etcd/lease/"
"""Prefix of the marker key bound to each lease of an etcd client. Leases without one are hidden from etcd."""


def lease_key(lease: int) -> bytes:
    return b"%b%016x" % (LEASES, lease)


def lease_of(key: bytes) -> int:
    """Return the lease whose ``lease_key`` this is; 0 for any other key."""
    return int(key[-16:], 16) if re.fullmatch(LEASES + b"[0-9a-f]{16}", key) else 0
