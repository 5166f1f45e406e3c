"""Paginated range reads in columnar form (``journal.pages``), merging storage with newer records. PURE.

``plain.scan`` copies the stored records that are visible at the revision straight into the columns. The few
others, which storage has in an outdated or a too recent version, are then looked up one by one. Where many
keys were deleted, the index of live keys (``live``) lists the others, which come from the cache or a copy.

A backward scan takes the same steps from the other end of the range.
"""

from bisect import bisect_left
from collections.abc import Callable
from typing import Final

from journal.pages import NUMBERS_BYTES, Page
from journal.space import plain
from journal.space.range_set import part_of, resume_at
from journal.space.record import PAYLOAD, VERSION, Stored, value_of
from journal.space.versions import Versions

HISTORY_BYTES_MAX: Final = 4 * 1024 * 1024
"""A page ends once it has decoded this much history. Each old value may lie in another large log entry."""

_StepBack = Callable[[bytes, Stored, int], Stored]


def read_page(
    versions: Versions,
    start: bytes,
    end: bytes,
    at: int,
    limit_keys: int,
    limit_bytes: int,
    *,
    keys_only: bool = False,
    counts_only: bool = False,
    since: int | None = None,
    reverse: bool = False,
) -> tuple[Page, bytes | None]:
    """Return a page of the range as of revision ``at``, which must be readable, and the next page's key.

    With ``keys_only``, all values are empty, and none is read from the log. Stored values still count
    towards ``limit_bytes``, which thus bounds the work. ``counts_only`` saves more: the records' numbers may
    be those of a later revision. Keys deleted up to revision ``since``, by default ``at``, may be skipped
    without counting as work. With ``reverse`` the keys descend, and the next page's key is its ``end``.
    """
    keys_only = keys_only or counts_only
    step_back = versions.presence_at if counts_only else versions.head_at if keys_only else versions.at
    history_end = versions.history_bytes_decoded + HISTORY_BYTES_MAX
    since = at if since is None else since
    page = Page()
    if end and start >= end:
        return page, None
    following: bytes | None = end if reverse else start
    rows_left = 4 * limit_keys + 1000
    keys_max, keys_min = limit_keys, 16
    while following is not None and len(page) < limit_keys and rows_left > 0:
        start, end = (start, following) if reverse else (following, end)
        rows = _Rows(keys_only, step_back, history_end, reverse)
        keys_max = min(keys_max, rows_left)
        listed, next_part = versions.live.next_part(start, end, since, keys_max, reverse)
        if listed is None:
            low, high = part_of(start, end, next_part, reverse)
            rows.read(versions, low, high, at, keys_max, rows_left, limit_bytes)
        elif versions.is_cheaper_to_iterate(listed):
            # An iterator runs on to the record after its range, so that must be a live one.
            if reverse:
                rows.look_up(versions, listed[-1:], at, limit_bytes)
            if rows.following is None:
                rows.read(versions, listed[0], listed[-1], at, keys_max, rows_left, limit_bytes)
            if rows.following is None and not reverse:
                rows.look_up(versions, listed[-1:], at, limit_bytes)
        else:
            rows.look_up(versions, listed, at, limit_bytes)
        following = rows.following or next_part
        rows_left -= max(1, rows.count)
        more = Page(rows.keys, rows.numbers, rows.values, rows.size)
        if more.size() > limit_bytes:
            fitting = more.fitting(limit_bytes)
            following = _cut(more, fitting if page or fitting else 1, reverse) or following
        page.extend(more)
        limit_bytes -= max(rows.size, rows.stored_bytes) if keys_only else rows.size
        is_full = (limit_bytes <= 0 or rows.hit_byte_limit) and (page or keys_only)
        if is_full or versions.history_bytes_decoded > history_end:
            break
        # The batches grow, in case the keys that follow are absent at this revision too.
        keys_max, keys_min = max(limit_keys - len(page), keys_min), 2 * keys_min
    return page, _cut(page, limit_keys, reverse) or following


def _cut(page: Page, count: int, reverse: bool) -> bytes | None:
    """Truncate ``page`` to ``count`` keys. Return where the scan continues, or None if it had no more."""
    removed = page.cut(count)
    return removed and resume_at(removed, reverse)


class _Rows:
    """One batch of a scan: the keys of a subrange that exist at a revision, in the columns of a ``Page``."""

    def __init__(self, keys_only: bool, step_back: _StepBack, history_end: int, reverse: bool) -> None:
        """``history_end``: the ``Versions.history_bytes_decoded`` past which the batch ends."""
        self._keys_only, self._step_back, self._history_end = keys_only, step_back, history_end
        self._reverse = reverse
        self.keys: list[bytes] = []
        self.numbers = bytearray()
        self.values: list[bytes] = []
        self.size = 0
        """Bytes of ``keys`` and ``values``."""
        self.stored_bytes = 0
        """Bytes of the keys and values that were read from storage, whether or not they are in the batch."""
        self.count = 0
        """The number of records that were examined, including tombstones."""
        self.following: bytes | None = None
        """Where the scan continues (``resume_at``), if the range has more keys."""
        self.hit_byte_limit = False

    def read(
        self,
        versions: Versions,
        start: bytes,
        end: bytes,
        at: int,
        keys_max: int,
        rows_max: int,
        bytes_max: int,
    ) -> None:
        """Iterate the range until one of the limits is reached, but at least one record."""
        newer: dict[bytes, Stored] = {}
        unread, count, size, stored_bytes = plain.scan(
            versions.stored_backwards(start, end) if self._reverse else versions.stored(start, end),
            at,
            keys_max,
            rows_max,
            bytes_max - self.stored_bytes,
            self._keys_only,
            self.keys,
            self.numbers,
            self.values,
            newer,
            versions.unstored.records,
        )
        self.following = unread and resume_at(unread, self._reverse)
        if self._reverse and self.following == start:  # only a sentinel is left
            self.following = None
        self.count += count
        self.size += size
        self.stored_bytes += stored_bytes
        self.hit_byte_limit = self.stored_bytes > bytes_max
        outdated = versions.outdated_keys(*part_of(start, end, self.following, self._reverse))
        if not (outdated or newer):
            return
        changed, changed_bytes = sorted(outdated.union(newer), reverse=self._reverse), 0
        for index, key in enumerate(changed):
            # Older versions can be larger than the stored ones.
            if (
                index >= keys_max
                or changed_bytes > bytes_max
                or versions.history_bytes_decoded > self._history_end
            ):
                self.hit_byte_limit = self.hit_byte_limit or changed_bytes > bytes_max
                self._end_before(key)
                return
            record = self._step_back(key, newer.get(key) or versions.current(key), at)
            changed_bytes += self._replace(key, record)
            self.count += key not in newer

    def look_up(self, versions: Versions, keys: list[bytes], at: int, bytes_max: int) -> None:
        """Add the ascending ``keys`` from the cache, a copy or one by one, up to about ``bytes_max``."""

        def step_back(key: bytes, record: Stored) -> Stored | None:
            is_spent = versions.history_bytes_decoded > self._history_end
            return None if is_spent else self._step_back(key, record, at)

        columns = self.keys, self.numbers, self.values
        first, examined, size = len(self.keys), 0, 0
        for part, copied in versions.copied_backwards(keys) if self._reverse else versions.copied(keys):
            bytes_left, records = bytes_max - self.stored_bytes - size, copied or versions.young
            count, part_bytes = plain.look_up(
                part, at, bytes_left, self._keys_only, records, versions.current, step_back, *columns
            )
            examined, size = examined + count, size + part_bytes
            if count < len(part) or part_bytes > bytes_left:
                break
        if examined < len(keys):
            self.following = resume_at(keys[-1 - examined if self._reverse else examined], self._reverse)
        self.count += examined
        self.stored_bytes += size
        self.size += sum(map(len, self.keys[first:])) if self._keys_only else size
        self.hit_byte_limit = self.stored_bytes > bytes_max

    def _replace(self, key: bytes, record: Stored) -> int:
        """Make ``record`` the version of ``key`` in this batch; return the bytes that it takes there."""
        keys, values = self.keys, self.values
        first = last = self._index_of(key)
        if first < len(keys) and keys[first] == key:
            self.size -= len(key) + len(values[first])
            last += 1
        numbers = slice(NUMBERS_BYTES * first, NUMBERS_BYTES * last)
        if not record[VERSION]:
            del keys[first:last], values[first:last], self.numbers[numbers]
            return 0
        value = b"" if self._keys_only else value_of(record)
        keys[first:last], values[first:last] = (key,), (value,)
        self.numbers[numbers] = record[PAYLOAD][:NUMBERS_BYTES]
        self.size += len(key) + len(value)
        return len(key) + len(value)

    def _end_before(self, key: bytes) -> None:
        count = self._index_of(key)
        self.size -= sum(map(len, self.keys[count:])) + sum(map(len, self.values[count:]))
        del self.keys[count:], self.values[count:], self.numbers[NUMBERS_BYTES * count :]
        self.following = resume_at(key, self._reverse)

    def _index_of(self, key: bytes) -> int:
        """Return how many keys of the batch come before ``key`` in the order of the scan."""
        return bisect_left(self.keys, True, key=key.__ge__) if self._reverse else bisect_left(self.keys, key)
