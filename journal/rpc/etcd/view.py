"""The journal's keys at one revision, read a page at a time. No I/O other than the key space's.

Long operations are ``Steps`` generators that yield their cost in keys, and the node does other work between
steps. So every read names its revision, and raises ``RevisionCompacted`` if that is compacted meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from journal.rpc.etcd import keys
from journal.rpc.etcd.errors import Error
from journal.space import Record, Space

PAGE_KEYS: Final = 500
PAGE_BYTES: Final = 512 * 1024
STEP_KEYS: Final = 500
"""Keys that a long operation reads before it lets the node's event loop run other work."""
RESPONSE_BYTES_MAX: Final = 32 * 1024 * 1024
KEY_VALUE_BYTES: Final = 48
"""Upper bound on the size of a ``KeyValue`` beyond its key and value."""

Row = tuple[bytes, Record]


class Part(NamedTuple):
    """One page of a range read: all rows of the subrange ``span``, and the cost of reading them, in keys."""

    rows: Sequence[Row]
    span: keys.Span
    work: int


class View(NamedTuple):
    space: Space
    revision: int

    def get(self, key: bytes) -> Record | None:
        return self.space.get(key, self.revision)

    def parts(self, span: keys.Span) -> Iterator[Part]:
        start, end = span
        if keys.is_single(span):
            record = self.get(start)
            yield Part([(start, record)] if record else [], span, work_of(record))
            return
        while start < end:
            page, following = self.space.page(start, end, self.revision, PAGE_KEYS, PAGE_BYTES)
            work = STEP_KEYS if following else 4 + len(page) + page.size() // 1024
            yield Part(page, (start, following or end), work)
            start = following or end

    def compacted(self) -> int:
        """Return the oldest revision that this API reads; -1 before any compaction, as in etcd."""
        record = self.get(keys.COMPACTED)
        is_number = record is not None and record.value.isdigit() and len(record.value) < 19
        return max(int(record.value) if record and is_number else -1, self.space.compacted or -1)

    def check_readable(self, revision: int) -> None:
        if revision > self.revision:
            raise Error.FUTURE.failure()
        if revision < self.compacted():
            raise Error.COMPACTED.failure()

    def lease_granted_at(self, lease: int) -> int:
        """Return the revision at which etcd's API granted ``lease``; 0 if it did not, or if it is gone."""
        record = self.get(keys.lease_key(lease))
        return record.mod if record is not None and record.lease == lease != 0 else 0


def work_of(record: Record | None) -> int:
    return 1 + (len(record.value) // 1024 if record else 0)


def size_of(key: bytes, record: Record) -> int:
    return len(key) + len(record.value) + KEY_VALUE_BYTES


def fill(message: Any, key: bytes, record: Record) -> None:
    """Fill etcd's ``KeyValue`` message from a journal key and its record."""
    message.key = keys.outside(key)
    message.create_revision, message.mod_revision, message.version, message.lease, message.value = record
