"""The format of a data directory that may hold leases which version 1.0 cannot handle. PURE.

It is a field of the identity record (``journal.storage.identity``), the only one that a running node changes.
"""

from __future__ import annotations

from typing import Final

import msgpack

from journal.storage import Storage, Write
from journal.storage.records import IDENTITY, verify_checksum, with_checksum

FORMAT_NEWER: Final = 3


def newer_writes(storage: Storage) -> list[Write]:
    """Return the writes that give a directory ``FORMAT_NEWER``. Raises ``RecordDamaged``."""
    fields = _fields(storage)
    if not fields:
        return []
    return [(IDENTITY, with_checksum(IDENTITY, msgpack.packb(fields | {"format": FORMAT_NEWER})))]


def has_newer_format(storage: Storage) -> bool:
    return _fields(storage).get("format") == FORMAT_NEWER


def _fields(storage: Storage) -> dict[str, object]:
    raw = storage.get(IDENTITY)
    return {} if raw is None else dict(msgpack.unpackb(verify_checksum(IDENTITY, raw)))
