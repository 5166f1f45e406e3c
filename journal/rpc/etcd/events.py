"""Conversion of commits to the responses of watches. No I/O other than the key space's.

A commit lacks the version, the create revision and the previous value that an event carries, and looking up
an old version takes several reads. So each event is built and encoded once for all watches, and a watch that
catches up derives a key's event from the one before.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from journal.commits import Change, Interest
from journal.node.fold.tails import TailChunk
from journal.rpc.etcd import keys
from journal.rpc.etcd.errors import over_limit
from journal.rpc.etcd.view import RESPONSE_BYTES_MAX, fill
from journal.rpc.pb import etcd_pb2 as pb
from journal.space import Record, Space
from journal.space.record import CREATED, MODIFIED, VERSION
from journal.types import Revision
from journal.util.lazy import dataclass
from journal.util.lru import LruCache

MESSAGE_BYTES: Final = 1024 * 1024
"""Target size of a watch response. It is split only between revisions, unless the watch allows fragments."""
ENCODED_BYTES_MAX: Final = 16 * 1024 * 1024
"""Size limit of the cache of encoded events."""
LATEST_BYTES_MAX: Final = 32 * 1024 * 1024
"""Size limit of the keys' latest records, for all watches that catch up."""
ENTRY_BYTES: Final = 250
"""Python's memory overhead for an entry of either."""


class WatchSpec(NamedTuple):
    """A watch's key range, start revision and options."""

    span: keys.Span
    first: int  # the start revision
    puts: bool
    deletes: bool
    prev_kv: bool
    fragment: bool

    @classmethod
    def of(cls, request: pb.WatchCreateRequest, revision: int) -> WatchSpec:
        return cls(
            keys.span(request.key or b"\0", request.range_end),
            request.start_revision or revision + 1,
            request.NOPUT not in request.filters,
            request.NODELETE not in request.filters,
            request.prev_kv,
            request.fragment,
        )

    @property
    def interest(self) -> Interest:
        """A tail filter that covers at least the watched keys."""
        if keys.is_single(self.span):
            return Interest(keys=frozenset(self.span[:1]))
        return Interest(prefixes=(keys.covering_prefix(self.span),))


class Response(NamedTuple):
    """The encoded events of one response, of the revisions ``first`` to ``last``."""

    first: Revision
    last: Revision
    events: list[bytes]
    """Each is a ``WatchResponse`` with one event. Protobuf merges concatenated messages."""
    size: int
    fragment: bool
    """True if the next response has more events of revision ``last``."""


@dataclass(slots=True)
class _Latest:
    """Some keys' records as of a watch's position; None for a deleted key."""

    records: dict[bytes, Record | None]
    size: int = 0


class Events:
    """Builds the events of all watches of a node."""

    def __init__(self, space: Space) -> None:
        self._space = space
        # Two generations, so that a hit needs no bookkeeping. The key is revision, key and ``prev_kv``.
        self._young: dict[tuple[int, bytes, bool], bytes] = {}
        self._old: dict[tuple[int, bytes, bool], bytes] = {}
        self._young_bytes = 0
        self._latest: LruCache[tuple[keys.Span, bool, int], _Latest] = LruCache(LATEST_BYTES_MAX)
        """By key range, ``prev_kv`` and position. The next watch to read from there takes the entry along."""

    def responses(self, wanted: WatchSpec, chunk: TailChunk) -> Iterator[Response | None]:
        """Yield the responses for ``chunk``, and None between two new events, where the caller may pause.

        Raises ``RevisionCompacted``, and ``CallFailed`` for a revision too large for one response.
        """
        (start, end), prev_kv = wanted.span, wanted.prev_kv
        latest = self._latest.pop((wanted.span, prev_kv, chunk.first - 1)) or _Latest({})
        records = latest.records
        events: list[bytes] = []
        first = last = Revision(0)
        size, has_built = 0, False
        for commit in chunk.commits:
            revision = commit.revision
            for change in commit.changes:
                key, value, _lease = change
                if not start <= key < end:
                    continue
                name = revision, key, prev_kv
                if revision < wanted.first or not (wanted.deletes if value is None else wanted.puts):
                    event: bytes | None = b""
                elif (event := self._young.get(name)) is None:
                    event = self._old.get(name)
                if event is None:
                    if has_built:
                        yield None
                    event, has_built = self._build(revision, change, prev_kv, latest), True
                elif records and key in records:
                    latest.size -= _size(key, records.pop(key))
                if not event:
                    continue
                if size >= MESSAGE_BYTES and (wanted.fragment or revision != last):
                    yield Response(first, last, events, size, fragment=revision == last)
                    events, size = [], 0
                first, last = first if events else revision, revision
                events.append(event)
                size += len(event)
                if size > RESPONSE_BYTES_MAX:
                    why = f"the events of revision {revision} are over {RESPONSE_BYTES_MAX} bytes"
                    raise over_limit(f"{why}: watch with fragment")
        if records and chunk.last < self._space.revision and latest.size <= LATEST_BYTES_MAX:
            self._latest.put((wanted.span, prev_kv, chunk.last), latest, latest.size)
        if events:
            yield Response(first, last, events, size, fragment=False)

    def _build(self, revision: Revision, change: Change, prev_kv: bool, latest: _Latest) -> bytes:
        """Encode and cache the event for ``change``; empty if there is none. Updates ``latest``."""
        key, value, lease = change
        is_known, before = key in latest.records, latest.records.get(key)
        if is_known:
            latest.size -= _size(key, before)
        elif prev_kv or value is None:
            is_known, before = True, self._space.get(key, revision - 1)
        response, record = pb.WatchResponse(), None
        event = response.events.add()
        if value is None:
            event.type, event.kv.key, event.kv.mod_revision = event.DELETE, keys.outside(key), revision
        else:
            create, version = self._origin(key, revision, before, is_known=is_known)
            record = Record(create, revision, version, lease, value)
            fill(event.kv, key, record)
        if prev_kv and before is not None:
            fill(event.prev_kv, key, before)
        if record is not None and not prev_kv:
            record = Record(create, revision, version, lease, b"")
        latest.records[key] = record
        latest.size += _size(key, record)
        # Without either record, a single offer through the journal's own API put the key and deleted it.
        encoded = b"" if record is None and before is None else response.SerializeToString()
        if self._young_bytes > ENCODED_BYTES_MAX // 2:
            self._old, self._young, self._young_bytes = self._young, {}, 0
        self._young[revision, key, prev_kv] = encoded
        self._young_bytes += ENTRY_BYTES + len(key) + len(encoded)
        return encoded

    def _origin(
        self, key: bytes, revision: Revision, before: Record | None, *, is_known: bool
    ) -> tuple[Revision, int]:
        """Return the create revision and the version that the put at ``revision`` gave to ``key``.
        ``before`` is its previous record, if that ``is_known``."""
        if is_known and before is None:
            return revision, 1
        self._space.versions.trim()
        current = self._space.versions.current(key)
        if current[VERSION]:
            if current[MODIFIED] == revision:
                return Revision(current[CREATED]), current[VERSION]
            if current[CREATED] == revision:
                return revision, 1
            # One offer may delete a key and create it again, which its commit does not show.
            if before is not None and before.create == current[CREATED]:
                return before.create, before.version + 1
        record = self._space.get(key, revision)
        assert record is not None, (key, revision)
        return record.create, record.version


def _size(key: bytes, record: Record | None) -> int:
    return ENTRY_BYTES + len(key) + (len(record.value) if record else 0)
