"""The fast path: hot loops that validate, propose and apply plain offers, and that scan records. PURE.

An offer is *plain* if it puts a few distinct keys without a lease, and its only precondition, if any, is that
the keys it read are unmodified. Nearly all offers are plain, and a node decides tens of thousands per second.
Each loop runs while the offers are plain and pass its checks. It leaves the first other offer to the caller,
which implements the full rules and reports the reason for a rejection.

If a C compiler is available, ``make setup`` compiles this same source with the types in ``plain.pxd``, so the
rules have one implementation. Only the names imported from ``record`` when interpreted have a second, in C.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

from journal.limits import KEY_BYTES_MAX, LABEL_BYTES_MAX
from journal.space.record import decode
from journal.storage.checksum import crc32

try:
    import cython
except ImportError:
    from journal.space import interpreted as cython

if not cython.compiled:
    from journal.space.record import (
        BOUND_TO,
        CREATED,
        MODIFIED,
        PAYLOAD,
        VERSION,
        append_record,
        append_row,
        field_of,
        head_of,
        parse_whole,
        succeed,
        value_size,
    )

if TYPE_CHECKING:
    from journal.space.older import Page
    from journal.space.record import Stored

IS_COMPILED: Final = bool(cython.compiled)
PUTS_MAX: Final = 8
"""Puts in a plain offer. The fold cannot pause within one."""
_KEY_BYTES_MAX: Final = KEY_BYTES_MAX
_LABEL_CHARS_MAX: Final = LABEL_BYTES_MAX // 4
"""A label of this many characters fits the byte limit even at 4 bytes per character."""
_INT64_MAX: Final = 2**63 - 1
_LOOKUPS_TOGETHER: Final = 64


def check(offers: tuple[Any, ...], index: int, low: int, end: int, value_max: int, is_rising: bool) -> int:
    """Validate offers from ``index`` on; return the index of the first that exceeds a limit, or is not a
    plain offer of one put and at most one read.

    Sequence numbers must be in ``range(low, end)``, and strictly increasing if ``is_rising``.
    """
    count = len(offers)
    while index < count:
        offer = offers[index]
        if type(offer) is not tuple or len(offer) != 7:
            break
        sequence, label, at, reads, ranges, expect, mutations = offer
        if type(sequence) is not int or not low <= sequence < end:
            break
        if type(at) is not int or not 0 <= at <= _INT64_MAX:
            break
        if type(label) is not str or len(label) > _LABEL_CHARS_MAX or ranges != () or expect != ():
            break
        if reads != ():
            if type(reads) is not tuple or len(reads) != 1:
                break
            read = reads[0]
            if type(read) is not bytes or not 0 < len(read) <= _KEY_BYTES_MAX:
                break
        if type(mutations) is not tuple or len(mutations) != 1:
            break
        mutation = mutations[0]
        if type(mutation) is not tuple or len(mutation) != 4:
            break
        kind, key, value, lease = mutation
        if type(kind) is not int or kind != 0 or type(lease) is not int or lease != 0:
            break
        if type(key) is not bytes or not 0 < len(key) <= _KEY_BYTES_MAX:
            break
        if type(value) is not bytes or len(value) > value_max:
            break
        if is_rising:
            low = sequence + 1
        index += 1
    return index


def are_plain(mutations: Sequence[Any]) -> bool:
    """Return whether validated mutations are those of a plain offer."""
    count = len(mutations)
    if not 0 < count <= PUTS_MAX:
        return False
    for position in range(count):
        mutation = mutations[position]
        if mutation[0] or mutation[3]:  # not a put, or one with a lease
            return False
        for earlier in range(position):
            if mutations[earlier][1] == mutation[1]:
                return False
    return True


def changed_read(
    at: int, reads: Sequence[bytes], records: dict[bytes, Stored], load: Callable[[bytes], Stored]
) -> int:
    """Return the index of the first of ``reads`` that was modified after ``at``; -1 if none was.

    This is the read-set check, shared by the fold and the leader's early check.
    """
    for index, key in enumerate(reads):
        if (records.get(key) or load(key))[MODIFIED] > at:
            return index
    return -1


def may_propose(
    offers: Sequence[Any],
    compacted: int,
    records: dict[bytes, Stored],
    load: Callable[[bytes], Stored],
    writers: dict[bytes, Any],
    keys: list[bytes],
) -> bool:
    """Return whether all ``offers`` are plain (here a lease is allowed) and conflict neither with the current
    state nor with writes in flight (``writers``, by key). If so, append the keys they write to ``keys``."""
    written: list[bytes] = []
    for offer in offers:
        _sequence, _label, at, reads, ranges, expect, mutations = offer
        if ranges or expect or len(mutations) > PUTS_MAX:
            return False
        if reads and (at < compacted or changed_read(at, reads, records, load) >= 0):
            return False
        for key in reads:
            if key in writers:
                return False
        for mutation in mutations:
            if mutation[0]:
                return False
            written.append(mutation[1])
    keys += written
    return True


def accept(
    offers: Sequence[Any],
    index: int,
    revision: int,
    compacted: int,
    records: dict[bytes, Stored],
    load: Callable[[bytes], Stored],
    changed: dict[bytes, Stored],
    superseded: list[tuple[bytes, int, Stored]],
    verdicts: list[Any],
) -> int:
    """Apply the offers from ``index`` on, for the fold. The first gets revision ``revision + 1``.

    Returns the index of the first that is not plain, or whose conditions do not hold.
    """
    count = len(offers)
    while index < count:
        _sequence, _label, at, reads, ranges, expect, mutations = offers[index]
        if ranges or expect or not are_plain(mutations):
            break
        if reads and (not compacted <= at <= revision or changed_read(at, reads, records, load) >= 0):
            break
        olds = []
        for mutation in mutations:
            old = records.get(mutation[1]) or load(mutation[1])
            if old[BOUND_TO]:
                return index
            olds.append(old)
        revision += 1
        accepted = revision
        for position in range(len(olds)):
            mutation, old = mutations[position], olds[position]
            key, version = mutation[1], old[VERSION]
            if version or old[MODIFIED] > compacted:
                superseded.append((key, accepted, old))
            create = old[CREATED] if version else accepted
            record = succeed(old, create, accepted, version + 1, 0, mutation[2], compacted)
            records[key] = changed[key] = record
        verdicts.append(accepted)
        index += 1
    return index


def end(
    superseded: list[tuple[bytes, int, Stored]],
    index: int,
    before: int,
    changed: dict[bytes, Stored],
    page: Page,
    unstored: dict[bytes, Stored],
) -> tuple[int, int]:
    """Add a slot's superseded versions, from ``index`` on, to ``page``, and their successors to ``unstored``.

    Handles only versions that an earlier slot wrote (after the page's floor, up to revision ``before``) and
    that a single put superseded. Returns the index of the first other version, and the payload bytes handled.
    """
    floor, keys, ends, heads = page.floor, page.keys, page.ends, page.heads
    size = 0
    count = len(superseded)
    while index < count:
        key, revision, record = superseded[index]
        present = changed[key]
        if (
            not floor < record[MODIFIED] <= before
            or present[MODIFIED] != revision
            or present[CREATED] != record[CREATED]
        ):
            break
        unstored[key] = present
        keys.append(key)
        ends.append(revision)
        heads.append(head_of(record))
        size += len(record[PAYLOAD])
        index += 1
    return index, size


def scan(
    records: Iterator[tuple[bytes, bytes]],
    at: int,
    keys_max: int,
    rows_max: int,
    bytes_max: int,
    keys_only: bool,
    keys: list[bytes],
    numbers: bytearray,
    values: list[bytes],
    newer: dict[bytes, Stored],
    deferred: dict[bytes, Stored],
) -> tuple[bytes | None, int, int, int]:
    """Append stored records to the columns of a page, skipping tombstones. Raises ``RecordDamaged``.

    Records that were written after revision ``at`` go to ``newer`` instead. The loop ends after ``keys_max``
    of both kinds, after ``rows_max`` records of any kind, or once their keys and values pass ``bytes_max``.
    Returns (the next key or None, the records read, the bytes appended, the bytes read).

    ``deferred`` has the versions, all live, that supersede the stored records of their keys (``unstored``).
    """
    rows = page_bytes = stored_bytes = 0
    for stored_key, raw in records:
        size = value_size(stored_key, raw, crc32)
        if size < 0:
            decode(stored_key, raw)
            raise AssertionError("a damaged record was decoded")
        # The next record is verified too, because the scan continues from its key.
        if keys_max <= 0 or rows >= rows_max or stored_bytes > bytes_max:
            return stored_key[1:], rows, page_bytes, stored_bytes
        rows += 1
        stored_bytes += len(stored_key) - 1 + size
        if deferred and (record := deferred.get(key := stored_key[1:])) is not None:
            if record[MODIFIED] > at:
                newer[key] = record
            else:
                row_bytes = append_record(key, record, keys_only, keys, numbers, values)
                stored_bytes += max(0, row_bytes - len(key) - size)
                page_bytes += len(key) if keys_only else row_bytes
            keys_max -= 1
        elif field_of(raw, MODIFIED) > at:
            newer[stored_key[1:]] = decode(stored_key, raw)
            keys_max -= 1
        elif field_of(raw, VERSION):
            if keys_only:
                size = 0
            append_row(stored_key, raw, size, keys, numbers, values)
            page_bytes += len(stored_key) - 1 + size
            keys_max -= 1
    return None, rows, page_bytes, stored_bytes


def look_up(
    listed: list[bytes],
    at: int,
    bytes_max: int,
    keys_only: bool,
    cache: dict[bytes, Stored],
    load: Callable[[bytes], Stored],
    step_back: Callable[[bytes, Stored], Stored | None],
    keys: list[bytes],
    numbers: bytearray,
    values: list[bytes],
) -> tuple[int, int]:
    """Append the ``listed`` keys that exist at revision ``at`` to the columns of a page, until their keys and
    values pass ``bytes_max``. ``step_back`` replaces a newer record, or returns None to end the loop. Returns
    (the keys examined, the bytes of the keys and values that exist)."""
    index = size = 0
    while index < len(listed):
        # Cached records are scattered in memory. In this short loop, the CPU waits for many at once.
        records = [cache.get(key) for key in listed[index : index + _LOOKUPS_TOGETHER]]
        for record in records:
            if size > bytes_max:
                return index, size
            key = listed[index]
            if record is None:
                record = load(key)
            if record[MODIFIED] > at:
                record = step_back(key, record)
                if record is None:
                    return index, size
            if record[VERSION]:
                size += append_record(key, record, keys_only, keys, numbers, values)
            index += 1
    return index, size


def parse_all(keys: list[bytes], payloads: list[bytes]) -> dict[bytes, Stored]:
    """Return the records of ``keys``. Raises ``ValueError`` or ``TypeError`` if one is malformed."""
    if len(keys) != len(payloads):
        raise ValueError("keys and records differ in number")
    records = {}
    for index in range(len(keys)):
        records[keys[index]] = parse_whole(payloads[index])
    return records
