"""Conversion of etcd's keys to the journal's. No request can name a key outside ``PREFIX``. PURE."""

from typing import Final

from journal.limits import KEY_BYTES_MAX
from journal.model.etcd import COMPACTED as COMPACTED
from journal.model.etcd import LEASES as LEASES
from journal.model.etcd import PREFIX as PREFIX
from journal.model.etcd import lease_key as lease_key
from journal.offers import UINT64_MAX, prefix_range

ALL: Final = prefix_range(PREFIX)
ETCD_KEY_BYTES_MAX: Final = KEY_BYTES_MAX - len(PREFIX)

Span = tuple[bytes, bytes]
"""A half-open range of journal keys, empty unless start < end."""


def span(key: bytes, range_end: bytes) -> Span:
    """Convert a request's ``key`` and ``range_end`` to a range of journal keys."""
    end = ALL[1] if range_end == b"\0" else PREFIX + (range_end or key + b"\0")
    # Truncating a bound that is longer than any key does not change which keys are in the range.
    return (PREFIX + key)[: KEY_BYTES_MAX + 1], end[: KEY_BYTES_MAX + 1]


def is_single(keys: Span) -> bool:
    return keys[1] == keys[0] + b"\0"


def covering_prefix(keys: Span) -> bytes:
    """Return a prefix common to all keys in the range."""
    start, end = keys
    shared = next(
        (index for index, (low, high) in enumerate(zip(start, end, strict=False)) if low != high), len(start)
    )
    return start if prefix_range(start) == keys else start[: max(shared, len(PREFIX))]


def outside(key: bytes) -> bytes:
    """Convert a journal key to the key that etcd's clients see."""
    return key[len(PREFIX) :]


def unsigned(lease: int) -> int:
    """Convert etcd's lease id, which may be negative, to the journal's. ``compares.signed`` reverts it."""
    return lease & UINT64_MAX
