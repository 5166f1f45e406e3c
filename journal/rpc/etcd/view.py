"""The journal's keys at one revision, read a page at a time. No I/O other than the key space's.

Long operations are ``Steps`` generators that yield their cost in keys, and the node does other work between
steps. So every read names its revision, and raises ``RevisionCompacted`` if that is compacted meanwhile.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from journal.intake.compares import signed
from journal.rpc.etcd import keys
from journal.rpc.etcd.errors import Error
from journal.space import Record, Space

PAGE_KEYS: Final = 500
PAGE_BYTES: Final = 512 * 1024
STEP_KEYS: Final = 500
"""Keys that a long operation reads before it lets the node's event loop run other work."""
RESPONSE_BYTES_MAX: Final = 32 * 1024 * 1024
"""Limit on a response of a watch. That of other calls is ``EdgeLimits.etcd_response_bytes_max``."""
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

    def parts(
        self,
        span: keys.Span,
        *,
        keys_only: bool = False,
        counts_only: bool = False,
        keys_wanted: int = 0,
        visits_deleted: bool = False,
    ) -> Iterator[Part]:
        """Yield the rows of ``span``, with empty values if ``keys_only``. A part ends after ``keys_wanted``
        rows in all, so that a caller who stops there has read no more. See ``Space.page`` for the options."""
        start, end = span
        if keys.is_single(span):
            record = self.get(start)
            rows = [(start, record._replace(value=b"") if keys_only else record)] if record else []
            yield Part(rows, span, work_of(record))
            return
        while start < end:
            limit = keys_wanted if 0 < keys_wanted < PAGE_KEYS else PAGE_KEYS
            page, following = self.space.page(
                start,
                end,
                self.revision,
                limit,
                PAGE_BYTES,
                keys_only=keys_only,
                counts_only=counts_only,
                visits_deleted=visits_deleted,
            )
            # A page that ends early has passed many bytes or many deleted keys.
            work = STEP_KEYS if following and len(page) < limit else 4 + len(page) + page.size() // 1024
            yield Part(page, (start, following or end), work)
            start, keys_wanted = following or end, keys_wanted - len(page)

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
    message.create_revision, message.mod_revision, message.version, lease, message.value = record
    message.lease = signed(lease)


def add_all(messages: Any, rows: Iterable[Row]) -> None:
    """Append a ``KeyValue`` for each row to a repeated field. Like ``fill``, without a call for each."""
    add, skip = messages.add, len(keys.PREFIX)
    for key, (create, mod, version, lease, value) in rows:
        message = add()  # assignments cost a third less than keyword arguments
        message.key, message.create_revision, message.mod_revision = key[skip:], create, mod
        message.version = version
        if lease:
            message.lease = signed(lease)
        if value:
            message.value = value
