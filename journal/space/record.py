"""One version of a key as it is stored: its metadata, its trail and its value. PURE.

The *trail* lists revisions of the key's earlier versions, as skip-list pointers into history (``versions``).
"""

from collections.abc import Callable
from struct import Struct, unpack_from
from typing import Final

from journal.errors import RecordDamaged
from journal.storage.records import CHECKSUM, CHECKSUM_BYTES, NUMBER, verify_checksum

Stored = tuple[int, int, int, int, bytes, int]
"""A key's version in memory, indexed by the constants below. A tuple, as the fold makes one per mutation."""
CREATED: Final = 0
"""The revision that created the key."""
MODIFIED: Final = 1
"""The revision that wrote this version. For an absent key: the tombstone's revision, or 0."""
VERSION: Final = 2
"""The key's version number: 1 at creation, incremented by each modification; 0 if the key is absent."""
BOUND_TO: Final = 3
"""The id of the lease that the key is bound to, or 0."""
PAYLOAD: Final = 4
"""The stored bytes: metadata (``HEAD``), pointers to earlier versions, and the value."""
ORDINAL: Final = 5
"""The record's position among all records of its key, counted from 1 (``versions``)."""

Superseded = tuple[bytes, int, Stored]
"""(key, the revision that overwrote or deleted the record, the record)."""

HEAD: Final = Struct(">QQQQQ")  # create, modified, version, lease, ordinal
HEAD_BYTES: Final = HEAD.size
ABSENT: Final[Stored] = (0, 0, 0, 0, b"", 0)


def decode(stored_key: bytes, sealed: bytes) -> Stored:
    """Verify the checksum of a stored value and return its record. Raises ``RecordDamaged``."""
    try:
        return parse_whole(verify_checksum(stored_key, sealed))
    except ValueError as error:
        raise RecordDamaged(stored_key, str(error)) from None


def parse_whole(payload: bytes) -> Stored:
    """Return the record of ``payload``. Raises ``ValueError`` if its trail is incomplete, because ``plain``
    copies that without a bounds check. ``plain.pxd`` has a copy in C."""
    if len(payload) >= HEAD_BYTES:
        create, modified, version, lease, ordinal = HEAD.unpack_from(payload)
        if ordinal and len(payload) >= HEAD_BYTES - 8 + 8 * ordinal.bit_count():
            return create, modified, version, lease, payload, ordinal
    raise ValueError("it is too short to hold a version")


def succeed(
    old: Stored, create: int, revision: int, version: int, lease: int, value: bytes, compacted: int
) -> Stored:
    """Return a key's next version after ``old``, with updated skip-list pointers to its earlier versions.
    ``plain.pxd`` has a copy in C for the fold's hot loop."""
    ordinal, trail = old[ORDINAL], b""
    if not old[VERSION] and old[MODIFIED] <= compacted:
        ordinal = 0  # other nodes may have compacted this tombstone, so the count restarts
    elif ordinal & 1:
        trail = old[PAYLOAD][HEAD_BYTES : HEAD_BYTES + 8 * (ordinal & (ordinal + 1)).bit_count()]
    else:
        trail = old[PAYLOAD][HEAD_BYTES : HEAD_BYTES + 8 * ordinal.bit_count() - 8] + NUMBER.pack(
            old[MODIFIED]
        )
    ordinal += 1
    payload = HEAD.pack(create, revision, version, lease, ordinal) + trail + value
    return (create, revision, version, lease, payload, ordinal)


def head_of(record: Stored) -> bytes:
    """Return a stored version without its value: the metadata and the pointers to earlier versions."""
    return record[PAYLOAD][: HEAD_BYTES - 8 + 8 * record[ORDINAL].bit_count()]


def without_value(record: Stored) -> Stored:
    return (
        record[CREATED],
        record[MODIFIED],
        record[VERSION],
        record[BOUND_TO],
        head_of(record),
        record[ORDINAL],
    )


def value_of(record: Stored) -> bytes:
    return record[PAYLOAD][HEAD_BYTES + 8 * record[ORDINAL].bit_count() - 8 :]


def unpack_trail(payload: bytes, count: int) -> tuple[int, ...]:
    return unpack_from(f">{count}Q", payload, HEAD_BYTES)


def parse(payload: bytes) -> Stored:
    create, modified, version, lease, ordinal = HEAD.unpack_from(payload)
    return create, modified, version, lease, payload, ordinal


# -- for ``plain.look_up`` and ``plain.scan``; ``plain.pxd`` has copies in C ---------------------------


def append_record(
    key: bytes, record: Stored, keys_only: bool, keys: list[bytes], numbers: bytearray, values: list[bytes]
) -> int:
    """Append a live record to the columns of a page; return the bytes of its key and value."""
    value = value_of(record)
    keys.append(key)
    numbers += record[PAYLOAD][:32]
    values.append(b"" if keys_only else value)
    return len(key) + len(value)


def value_size(stored_key: bytes, raw: bytes, crc32: Callable[[bytes], int]) -> int:
    """Return the size of a stored record's value, or a negative number if ``decode`` would raise."""
    if len(raw) < CHECKSUM_BYTES + HEAD_BYTES:
        return -1
    ordinal: int = HEAD.unpack_from(raw, CHECKSUM_BYTES)[4]
    if not ordinal or crc32(stored_key + raw[CHECKSUM_BYTES:]) != CHECKSUM.unpack_from(raw)[0]:
        return -1
    return len(raw) - (CHECKSUM_BYTES + HEAD_BYTES - 8 + 8 * ordinal.bit_count())


def field_of(raw: bytes, field: int) -> int:
    """Return a field, from ``CREATED`` to ``BOUND_TO``, of a record that ``value_size`` has verified."""
    number: int = NUMBER.unpack_from(raw, CHECKSUM_BYTES + 8 * field)[0]
    return number


def append_row(
    stored_key: bytes, raw: bytes, size: int, keys: list[bytes], numbers: bytearray, values: list[bytes]
) -> None:
    """Append a verified record to the columns of a page, with its last ``size`` bytes as the value."""
    keys.append(stored_key[1:])
    numbers += raw[CHECKSUM_BYTES : CHECKSUM_BYTES + 32]
    values.append(raw[len(raw) - size :])
