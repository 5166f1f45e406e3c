"""Where etcd's state is in the journal. No request can name a key outside ``PREFIX``. PURE."""

from __future__ import annotations

from typing import Final

from journal.limits import KEY_BYTES_MAX
from journal.offers import prefix_range

PREFIX: Final = b"etcd/"
ALL: Final = prefix_range(PREFIX)
ETCD_KEY_BYTES_MAX: Final = KEY_BYTES_MAX - len(PREFIX)

COMPACTED: Final = b"synod/etcd/compacted"
"""The revision of the last Compact, in decimal. The history below it is hidden from this API, but not
removed: it is the cluster's history too, and the journal's retention decides about it."""

LEASES: Final = b"synod/etcd/lease/"
"""Each lease of this API has a key here that is bound to it. Other leases do not exist for this API."""

Span = tuple[bytes, bytes]
"""Keys of the journal from the first up to the second. Empty unless the first is the lower."""


def span(key: bytes, range_end: bytes) -> Span:
    """Return the journal's keys that a request's ``key`` and ``range_end`` mean."""
    end = ALL[1] if range_end == b"\0" else PREFIX + (range_end or key + b"\0")
    # A bound that is longer than any key divides the keys as its beginning does.
    return (PREFIX + key)[: KEY_BYTES_MAX + 1], end[: KEY_BYTES_MAX + 1]


def is_single(keys: Span) -> bool:
    return keys[1] == keys[0] + b"\0"


def covering_prefix(keys: Span) -> bytes:
    """Return a prefix that all of ``keys`` have."""
    start, end = keys
    shared = next(
        (at for at, (low, high) in enumerate(zip(start, end, strict=False)) if low != high), len(start)
    )
    return start if prefix_range(start) == keys else start[: max(shared, len(PREFIX))]


def outside(key: bytes) -> bytes:
    """Return a key of the journal as etcd's clients know it."""
    return key[len(PREFIX) :]


def lease_key(lease: int) -> bytes:
    return b"%b%016x" % (LEASES, lease)
