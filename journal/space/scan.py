"""Paginated range reads in columnar form (``journal.pages``), merging storage with newer records. PURE."""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from itertools import compress, islice
from operator import itemgetter
from struct import pack
from typing import Final

from journal.pages import NUMBERS_BYTES, Page, big_endian
from journal.space.record import HEAD, HEAD_BYTES, PAYLOAD, Stored, decode, parse
from journal.space.versions import Versions
from journal.storage.checksum import crc32
from journal.storage.records import CHECKSUM_BYTES, CURRENT

HEAD_NUMBERS: Final = HEAD_BYTES // 8
PREFIX_WORDS: Final = (CHECKSUM_BYTES + HEAD_BYTES) // 4
"""Size of a stored record's checksum and fixed-size metadata (``HEAD``), in 4-byte words."""
ABSENT_PAYLOAD: Final = bytes(HEAD_BYTES)
"""Placeholder payload for a key without a record."""
OVERHEAD_BYTES: Final = len(CURRENT) + CHECKSUM_BYTES + HEAD_BYTES
"""Bytes of a stored record besides its key, its value and its pointers to earlier versions."""
VALUE_START: Final = [0, *(HEAD_BYTES + 8 * count for count in range(64))]
"""Offset of the value in a stored version, by the one bits in ``ORDINAL``, which set its header's size."""

BATCH_ROWS_MAX: Final = 64
"""Maximum records per read from storage. It bounds the over-read when large records follow small ones."""

_without_checksum = itemgetter(slice(CHECKSUM_BYTES, None))
_without_family = itemgetter(slice(len(CURRENT), None))


def read_page(
    versions: Versions, start: bytes, end: bytes, at: int, limit_keys: int, limit_bytes: int
) -> tuple[Page, bytes | None]:
    """Return a page of the range as of revision ``at``, which must be readable, and the next page's key."""
    page = Page()
    following: bytes | None = start
    rows_left = 4 * limit_keys + 1000
    rows_max, rows_min = limit_keys, 16
    while following is not None and len(page) < limit_keys and rows_left > 0:
        rows = _current_rows(versions, following, end, min(rows_max, rows_left), limit_bytes)
        _step_back(versions, rows, at, limit_bytes)
        following = rows.following
        rows_left -= len(rows.keys)
        more = rows.page()
        limit_bytes -= more.size()
        if limit_bytes < 0:
            fitting = more.fitting(limit_bytes + more.size())
            following = more.cut(fitting if page or fitting else 1) or following
        page.extend(more)
        if limit_bytes < 0 or (rows.hit_byte_limit and page):
            break
        rows_max, rows_min = max(limit_keys - len(page), rows_min), 2 * rows_min  # grows to skip tombstones
    return page, page.cut(limit_keys) or following


class _Rows:
    """Rows of the key space in key order, including tombstones."""

    __slots__ = ("following", "heads", "hit_byte_limit", "keys", "payloads")

    def __init__(self, keys: list[bytes], payloads: list[bytes], heads: bytes) -> None:
        self.keys, self.payloads = keys, payloads
        self.heads = big_endian(array("Q", heads))
        """Each row's metadata (the five integers of ``record.HEAD``), row after row."""
        self.following: bytes | None = None
        """The next key of the range, if there are more."""
        self.hit_byte_limit = False
        """True if the rows were cut off by the byte limit."""

    def cut(self, count: int, *, hit_byte_limit: bool) -> None:
        """Truncate to the first ``count`` rows. There must be more than that."""
        self.hit_byte_limit = hit_byte_limit
        self.following = self.keys[count]
        del self.keys[count:], self.payloads[count:], self.heads[HEAD_NUMBERS * count :]

    def replace(self, index: int, record: Stored) -> None:
        self.payloads[index] = record[PAYLOAD] or ABSENT_PAYLOAD
        self.heads[HEAD_NUMBERS * index : HEAD_NUMBERS * (index + 1)] = array(
            "Q", HEAD.unpack_from(self.payloads[index])
        )

    def page(self) -> Page:
        """Return the rows that are not tombstones, as a ``Page``."""
        keys, payloads, heads = self.keys, self.payloads, self.heads
        versions = heads[2::HEAD_NUMBERS]
        if 0 in versions:
            keys, payloads = list(compress(keys, versions)), list(compress(payloads, versions))
            heads = _Rows(keys, payloads, _heads(payloads)).heads
        numbers = array("Q", bytes(NUMBERS_BYTES * len(keys)))
        for column in range(4):
            numbers[column::4] = heads[column::HEAD_NUMBERS]
        starts = map(VALUE_START.__getitem__, map(int.bit_count, heads[4::HEAD_NUMBERS]))
        values = [payload[start:] for payload, start in zip(payloads, starts, strict=True)]
        return Page(keys, big_endian(numbers), values)


def _heads(payloads: list[bytes]) -> bytes:
    """Return the fixed-size metadata of ``payloads``, joined. A truncated payload shortens the result."""
    return b"".join([payload[:HEAD_BYTES] for payload in payloads])


def _current_rows(versions: Versions, start: bytes, end: bytes, rows_max: int, bytes_max: int) -> _Rows:
    """Return current rows of the range: at most ``rows_max`` and ``bytes_max``, but at least one row."""
    stored_keys, values, over_byte_limit = _stored_rows(versions.stored(start, end), rows_max, bytes_max)
    rows = _decoded(stored_keys, values)
    if over_byte_limit or len(values) > rows_max:
        # The extra row was verified too, because the scan continues from its key.
        rows.cut(len(values) - 1, hit_byte_limit=over_byte_limit)
    changed = versions.outdated_keys(start, end if rows.following is None else rows.following, rows.keys)
    return _overlaid(versions, rows, changed, rows_max) if changed else rows


def _stored_rows(
    records: Iterator[tuple[bytes, bytes]], rows_max: int, bytes_max: int
) -> tuple[list[bytes], list[bytes], bool]:
    """Return stored keys and values, and whether the byte limit ended the read.

    If the range continues, the result has one extra row, and at least two rows. Rows are read in batches,
    sized on the assumption that they are as large as the preceding rows.
    """
    stored_keys: list[bytes] = []
    values: list[bytes] = []
    bytes_left, batch_size = bytes_max, 1
    while batch := tuple(zip(*islice(records, min(batch_size, rows_max + 1 - len(values))), strict=True)):
        keys, more = batch
        size = max(0, sum(map(len, keys)) + sum(map(len, more)) - OVERHEAD_BYTES * len(keys))
        if size <= bytes_left:
            stored_keys += keys
            values += more
            bytes_left -= size
            batch_size = min(BATCH_ROWS_MAX, 1 + bytes_left * len(values) // (bytes_max - bytes_left + 1))
            continue
        for stored_key, value in zip(keys, more, strict=True):
            stored_keys.append(stored_key)
            values.append(value)
            bytes_left -= len(stored_key) + len(value) - OVERHEAD_BYTES
            if bytes_left < 0 and len(values) > 1:
                return stored_keys, values, True
        batch_size = 1
    return stored_keys, values, False


def _decoded(stored_keys: list[bytes], values: list[bytes]) -> _Rows:
    """Verify and decode records like ``record.decode``, but with loops in C. Raises ``RecordDamaged``."""
    payloads = list(map(_without_checksum, values))
    heads = b"".join([value[: CHECKSUM_BYTES + HEAD_BYTES] for value in values])
    if len(heads) == (CHECKSUM_BYTES + HEAD_BYTES) * len(values):  # so each of them is long enough
        words = array("I", heads)
        computed = map(crc32, payloads, map(crc32, stored_keys))
        if words[::PREFIX_WORDS].tobytes() == pack(f">{len(values)}I", *computed):
            del words[::PREFIX_WORDS]
            return _Rows(list(map(_without_family, stored_keys)), payloads, words.tobytes())
    for stored_key, value in zip(stored_keys, values, strict=True):
        decode(stored_key, value)
    raise AssertionError("records that are damaged together are each whole")


def _overlaid(versions: Versions, stored: _Rows, changed: set[bytes], rows_max: int) -> _Rows:
    """Return ``stored`` merged with the current records of ``changed``, which are keys of the same range."""
    by_key = dict(zip(stored.keys, stored.payloads, strict=True))
    keys = sorted(changed.union(stored.keys))
    following = stored.following
    if len(keys) > rows_max:
        following = keys[rows_max]
        del keys[rows_max:]
    for key in changed.intersection(keys):
        by_key[key] = versions.current(key)[PAYLOAD] or ABSENT_PAYLOAD
    payloads = [by_key[key] for key in keys]
    rows = _Rows(keys, payloads, _heads(payloads))
    rows.following, rows.hit_byte_limit = following, stored.hit_byte_limit
    return rows


def _step_back(versions: Versions, rows: _Rows, at: int, bytes_max: int) -> None:
    """Replace each record that is newer than ``at`` with the key's record as of ``at``."""
    mods = rows.heads[1::HEAD_NUMBERS]
    if max(mods, default=0) <= at:
        return
    for index, mod in enumerate(mods):
        if mod > at:
            rows.replace(index, versions.at(rows.keys[index], parse(rows.payloads[index]), at))
            bytes_max -= len(rows.payloads[index])
            if bytes_max < 0 and index + 1 < len(rows.keys):
                rows.cut(index + 1, hit_byte_limit=True)  # older versions can be larger than current ones
                return
