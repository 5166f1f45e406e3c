"""Superseded key versions that are stored without their values, because the log already has them. PURE.

The log is retained as far back as history, so a value is already on disk when a later offer overwrites it.
Writing it again as history took a third of a node's CPU time under load. So the versions that a slot
superseded are stored in a single record, a *page*, under the slot's last revision. For each version the page
has the key, the revision that superseded it and its head (the numbers and the trail; see ``versions``). The
value is read back from the commit that wrote it, as for tails (``commits``).

**Log retention.** A version goes into a page only if it was modified after the current *floor*
(``Slots.floor``): after the point where the log begins or is about to, and within its last
``log_reach_bytes``. Other versions are stored in full. So is a version whose key was deleted (compaction
removes the tombstone together with it; see ``versions``), or deleted and created again.
A read at or after the compaction revision never sees a version superseded at or before that revision. So the
log is needed only from the floor of the first page after the compaction revision: floors only increase, hence
no later page refers to an earlier version (``Slots.trim_step``). That is at most ``log_reach_bytes`` before
the start of history.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from itertools import chain, groupby
from operator import itemgetter
from typing import Final

import msgpack

from journal.commits import commits
from journal.errors import RecordDamaged, RevisionCompacted
from journal.space.passes import RECORD_BYTES, heads_in, page_fields
from journal.space.slot_index import read_slot_index
from journal.storage import Reader
from journal.storage.log import read_value
from journal.storage.records import (
    ENDED,
    HISTORY,
    NUMBER,
    OUTCOME,
    family_end,
    number_key,
    number_of,
    verify_checksum,
    with_checksum,
)
from journal.types import Revision, Slot
from journal.util.lazy import dataclass

Heads = dict[tuple[bytes, int], bytes]
"""The metadata of versions (``record.head_of``), by their key and the revision that superseded them."""
PlaceOf = Callable[[Revision], tuple[Slot, Revision]]
"""Maps a revision within the retained log to (its slot, that slot's last revision)."""

CACHE_BYTES_MAX: Final = 160 * 1024 * 1024
"""Size limit of the cache in ``OlderVersions``. The newest item is kept regardless of its size.

A scan of the past needs values from ``log_reach_bytes`` of log, in key order. If those entries did not fit,
each key would decode a whole entry again."""
CACHED_VERSION_BYTES: Final = 224
"""Python's overhead for each version in that cache."""
BATCH_BYTES_MAX: Final = 4 * 1024 * 1024
"""Bytes of superseded versions that ``history`` rebuilds at once, so that a log entry is decoded seldom."""


@dataclass(slots=True)
class Page:
    """The key versions that one slot superseded, in order, without their values, which the log has."""

    floor: int
    """Every version in this page was written after this revision, so the log is needed only from there."""
    size: int
    """Total bytes of the versions, including the values that are in the log."""
    keys: list[bytes]
    ends: list[int]
    """For each version, the revision that superseded it."""
    heads: list[bytes]

    def record(self, last: int) -> tuple[bytes, bytes]:
        """Return the page's storage record; ``last`` is the slot's last revision."""
        key = number_key(ENDED, last)
        return key, with_checksum(
            key, msgpack.packb([self.floor, self.size, self.keys, self.ends, self.heads])
        )

    def by_end(self) -> Heads:
        return dict(zip(zip(self.keys, self.ends, strict=True), self.heads, strict=True))


def unpack_page(key: bytes, sealed: bytes) -> Page:
    """Decode the stored record of the versions that one slot superseded. Raises ``RecordDamaged``."""
    return Page(*page_fields(key, sealed))


def first_page(reader: Reader, after: int) -> Page | None:
    """Return the first stored ``Page`` of superseded versions whose slot ends after revision ``after``."""
    for key, raw in reader.iterate(number_key(ENDED, after + 1), family_end(ENDED)):
        return unpack_page(key, raw)
    return None


class OlderVersions:
    """Reads superseded versions: their metadata from ``Page`` records, their values from the log. Cached."""

    def __init__(self, reader: Reader, place_of: PlaceOf, cache_bytes_max: int = CACHE_BYTES_MAX) -> None:
        self._reader = reader
        self._cache_bytes_max = cache_bytes_max
        self._place_of = place_of
        self._cache: OrderedDict[bytes, tuple[int, dict[tuple[bytes, int], bytes]]] = OrderedDict()
        self._cache_bytes = 0
        self.bytes_decoded = 0
        """The size of all that was ever added to the cache."""

    def head(self, key: bytes, end: int) -> bytes | None:
        """Return the metadata of the version of ``key`` that revision ``end`` superseded; None if no ``Page``
        has it. Raises ``RecordDamaged``."""
        try:
            _slot, last = self._place_of(Revision(end))
        except RevisionCompacted:
            return None
        stored_key = number_key(ENDED, last)
        heads = self._find(stored_key)
        if heads is None:
            raw = self._reader.get(stored_key)
            if raw is None:
                return None
            heads = unpack_page(stored_key, raw).by_end()
            self._add_to_cache(stored_key, len(raw), heads)
        return heads.get((key, end))

    def between(self, first: int, last: int, bytes_max: int) -> Heads | None:
        """Return the metadata of every stored version that the revisions ``first`` to ``last`` superseded,
        and maybe of more; None if that costs over ``bytes_max``. Trails may be left out. Raises
        ``RecordDamaged``."""
        _slot, page_last = self._place_of(Revision(last))
        pages = self._reader.iterate(number_key(ENDED, first), number_key(ENDED, page_last + 1))
        whole = self._reader.iterate(number_key(HISTORY, first), number_key(HISTORY, last + 1))
        return heads_in(chain(pages, whole), bytes_max)

    def superseded_by(self, puts: Iterable[tuple[bytes, int]], bytes_max: int) -> Heads | None:
        """Like ``between``, for a few ``puts`` in small slots: each a key and the revision that wrote it."""
        records: dict[bytes, bytes | None] = {}
        heads: Heads = {}

        def read(stored_key: bytes) -> bool:
            nonlocal bytes_max
            if stored_key not in records:
                records[stored_key] = raw = self._reader.get(stored_key)
                if raw is not None:
                    heads.update(heads_in([(stored_key, raw)], bytes_max) or {})
                    bytes_max -= RECORD_BYTES + len(raw)
            return records[stored_key] is not None

        for key, revision in puts:
            # If the put is its slot's last revision, this finds the page without a search for the slot.
            if not read(number_key(ENDED, revision)):
                read(number_key(ENDED, self._place_of(Revision(revision))[1]))
            if (key, revision) not in heads:
                read(number_key(HISTORY, revision) + key)
            if bytes_max < 0:
                return None
        return heads

    def value(self, key: bytes, revision: int) -> bytes:
        """Return the value that ``revision`` gave to ``key``. Raises ``RecordDamaged``."""
        slot, _last = self._place_of(Revision(revision))
        outcome_key = number_key(OUTCOME, slot)
        values = self._find(outcome_key)
        if values is None:
            entry = read_value(self._reader, slot)
            outcome = self._reader.get(outcome_key)
            if outcome is None:
                raise RecordDamaged(outcome_key, "it is missing, though the log reaches back to its slot")
            values = {
                (change.key, commit.revision): change.value
                for commit in commits(slot, entry, verify_checksum(outcome_key, outcome))
                for change in commit.changes
                if change.value is not None
            }
            self._add_to_cache(outcome_key, len(entry) + len(outcome), values)  # which has computed values
        value = values.get((key, revision))
        if value is None:
            raise RecordDamaged(outcome_key, f"according to it, revision {revision} did not write {key!r}")
        return value

    def _find(self, stored_key: bytes) -> dict[tuple[bytes, int], bytes] | None:
        cached = self._cache.get(stored_key)
        if cached is None:
            return None
        self._cache.move_to_end(stored_key)
        return cached[1]

    def _add_to_cache(self, stored_key: bytes, size: int, decoded: dict[tuple[bytes, int], bytes]) -> None:
        size += CACHED_VERSION_BYTES * len(decoded)
        self._cache[stored_key] = size, decoded
        self._cache_bytes += size
        self.bytes_decoded += size
        while self._cache_bytes > self._cache_bytes_max and len(self._cache) > 1:
            _key, (dropped, _decoded) = self._cache.popitem(last=False)
            self._cache_bytes -= dropped


def history(view: Reader, start: bytes, compacted: int, revision: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield every version that was superseded up to ``revision``, from the storage key ``start`` on, in key
    order, with its value. Omits those kept only in the log that were superseded at or before ``compacted``.
    Raises ``RecordDamaged``."""
    stop = number_key(HISTORY, revision + 1)
    versions = merge(view.iterate(min(start, stop), stop), _from_pages(view, start, compacted))
    # A version is in both if a crash interrupted its move, and the second fold put it into a page.
    return (next(copies) for _key, copies in groupby(versions, itemgetter(0)))


def _from_pages(view: Reader, start: bytes, compacted: int) -> Iterator[tuple[bytes, bytes]]:
    first = max(compacted + 1, int(number_of(start[:9])) if len(start) >= 9 else 0)
    older = OlderVersions(view, read_slot_index(view).place_of, 4 * BATCH_BYTES_MAX)
    pages: list[Page] = []
    size = 0
    for key, raw in view.iterate(number_key(ENDED, first), family_end(ENDED)):
        page = unpack_page(key, raw)
        pages.append(page)
        size += page.size
        if size >= BATCH_BYTES_MAX:
            yield from _with_values(pages, start, compacted, older)
            pages, size = [], 0
    yield from _with_values(pages, start, compacted, older)


def _with_values(
    pages: list[Page], start: bytes, compacted: int, older: OlderVersions
) -> Iterator[tuple[bytes, bytes]]:
    versions = [
        (NUMBER.unpack_from(head, 8)[0], HISTORY + NUMBER.pack(end) + key, head)
        for page in pages
        for key, end, head in zip(page.keys, page.ends, page.heads, strict=True)
        if end > compacted
    ]
    versions.sort()  # by modification revision, which is log order
    records: list[tuple[bytes, bytes]] = []
    for modified, stored_key, head in versions:
        if stored_key < start:
            continue
        is_live = NUMBER.unpack_from(head, 16)[0]
        payload = head + older.value(stored_key[9:], modified) if is_live else head
        records.append((stored_key, with_checksum(stored_key, payload)))
    records.sort()
    yield from records
