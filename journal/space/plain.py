"""Plain offers, and the loops that each of them goes through. PURE.

An offer is *plain* if it puts one value under one key, without a lease, and demands at most that keys were
not modified since it read them. Nearly all offers are, and a node decides tens of thousands a second. So each
of these loops goes as far as the offers are plain and nothing speaks against them. The first of which that is
not true is for the caller, who knows all of the rules and says why.

``make setup`` compiles this module where there is a C compiler: from this very source, with the types in
``plain.pxd``, so there is one form of the rules. Only what is imported of ``record`` has another in C.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from journal.limits import KEY_BYTES_MAX, LABEL_BYTES_MAX

try:
    import cython
except ImportError:
    from journal.space import interpreted as cython

if not cython.compiled:
    from journal.space.record import BOUND_TO, CREATED, MODIFIED, PAYLOAD, VERSION, head_of, succeed

if TYPE_CHECKING:
    from journal.space.older import Page
    from journal.space.record import Stored

IS_COMPILED: Final = bool(cython.compiled)
_KEY_BYTES_MAX: Final = KEY_BYTES_MAX
_LABEL_CHARS_MAX: Final = LABEL_BYTES_MAX // 4
"""So many are within the limit in any script."""
_INT64_MAX: Final = 2**63 - 1


def check(offers: tuple[Any, ...], index: int, low: int, end: int, value_max: int, is_rising: bool) -> int:
    """The gate's: return the index of the first offer from ``index`` on that is not plain, or breaks a limit.

    Sequences lie from ``low`` to below ``end``, and rise if ``is_rising``.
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


def changed_read(
    at: int, reads: Sequence[bytes], records: dict[bytes, Stored], load: Callable[[bytes], Stored]
) -> int:
    """Return the index of the first of ``reads`` that was modified after ``at``; -1 if none was.

    That is what an offer demands of the keys that it has read, for the fold and for whoever looks before it.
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
    """The leader's: whether all ``offers`` are plain (a lease does no harm), and neither what is present nor
    what is in flight (``writers``, by key) speaks against one. Then their keys are appended to ``keys``."""
    written: list[bytes] = []
    for offer in offers:
        _sequence, _label, at, reads, ranges, expect, mutations = offer
        if ranges or expect or len(mutations) != 1 or mutations[0][0]:
            return False
        if reads and (at < compacted or changed_read(at, reads, records, load) >= 0):
            return False
        for key in reads:
            if key in writers:
                return False
        written.append(mutations[0][1])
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
    """The fold's: accept the offers from ``index`` on, the first of them at the revision after ``revision``.

    Returns the index of the first that is not plain, or whose conditions do not hold.
    """
    count = len(offers)
    while index < count:
        _sequence, _label, at, reads, ranges, expect, mutations = offers[index]
        if ranges or expect or len(mutations) != 1:
            break
        mutation = mutations[0]
        if mutation[0] or mutation[3]:  # not a put, or one with a lease
            break
        if reads and (not compacted <= at <= revision or changed_read(at, reads, records, load) >= 0):
            break
        key = mutation[1]
        old = records.get(key) or load(key)
        version = old[VERSION]
        if old[BOUND_TO]:
            break
        revision += 1
        accepted = revision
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
    """The slot's: put versions that it ended into its ``page``, from ``index`` on, and what took their places
    into ``unstored``.

    That is all for one that an earlier slot made (up to revision ``before``, but after the page's floor) and
    that a single put ended. Returns the index of the first other one, and how many bytes those before it had.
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
