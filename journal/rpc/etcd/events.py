"""Conversion of commits to the responses of watches. No I/O other than the key space's.

A commit lacks the version, the create revision and the previous value that an event carries, and looking up
an old version takes several reads. So each event is built and encoded once for all watches, and a watch that
catches up derives a key's event from the one before.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from journal.commits import Change, Interest
from journal.errors import RevisionCompacted
from journal.node.fold.tails import TailChunk
from journal.rpc.etcd import keys, wire
from journal.rpc.etcd.errors import over_limit
from journal.rpc.etcd.view import RESPONSE_BYTES_MAX
from journal.rpc.pb import etcd_pb2 as pb
from journal.space import Space
from journal.space.record import CREATED, MODIFIED, ORDINAL, PAYLOAD, VERSION, Stored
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
PAUSE_WORK: Final = 32
"""The work after which building may pause. An event costs 1, and 1 more for each ``WORK_BYTES`` that it
handles. Looking up an old version costs all of it."""
WORK_BYTES: Final = 4096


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
    seen: int = 0
    """If this is the only response for its chunk, the cursor after the chunk; else 0."""


@dataclass(slots=True)
class Cursor:
    """The last revision in which a watch saw a change of its keys; 0 if that is unknown."""

    revision: int = 0


_Version = tuple[int, int, int, int, bytes]
"""The fields of a ``Record``. A plain tuple costs a tenth as much to make."""


@dataclass(slots=True)
class _Latest:
    """The records of some keys that will change again, as of a watch's position; None for a deleted key."""

    records: dict[bytes, _Version | None]
    size: int = 0

    def put(self, key: bytes, record: _Version | None) -> None:
        self.records[key] = record
        self.size += ENTRY_BYTES + len(key) + (len(record[-1]) if record else 0)

    def pop(self, key: bytes) -> _Version | None:
        record = self.records.pop(key)
        self.size -= ENTRY_BYTES + len(key) + (len(record[-1]) if record else 0)
        return record


class Events:
    """Builds the events of all watches of a node."""

    def __init__(self, space: Space) -> None:
        self._space = space
        # Two generations, so that a hit needs no bookkeeping. The key is revision, key and ``prev_kv``.
        self._young: dict[tuple[int, bytes, bool], bytes] = {}
        self._old: dict[tuple[int, bytes, bool], bytes] = {}
        self._young_bytes = 0
        self._work = 0  # since the last pause
        self._latest: LruCache[tuple[keys.Span, bool, int], _Latest] = LruCache(LATEST_BYTES_MAX)
        """By key range, ``prev_kv`` and cursor. The watch that builds the next event takes the entry."""

    def responses(self, wanted: WatchSpec, cursor: Cursor, chunk: TailChunk) -> Iterator[Response | None]:
        """Yield the responses for ``chunk``, and None after ``PAUSE_WORK``, where the caller may pause.

        A response holds the events of whole revisions, unless the watch allows fragments. Raises
        ``RevisionCompacted``, and ``CallFailed`` for a revision too large for one response.
        """
        events: list[bytes] = []
        first = last = Revision(0)
        size, is_whole = 0, True
        for revision, event in self._events(wanted, cursor, chunk):
            if event is None:
                yield None
                continue
            if size >= MESSAGE_BYTES and (wanted.fragment or revision != last):
                yield Response(first, last, events, size, fragment=revision == last)
                events, size, is_whole = [], 0, False
            first, last = first if events else revision, revision
            events.append(event)
            size += len(event)
            if size > RESPONSE_BYTES_MAX:
                why = f"the events of revision {revision} are over {RESPONSE_BYTES_MAX} bytes"
                raise over_limit(f"{why}: watch with fragment")
        if events:
            yield Response(first, last, events, size, fragment=False, seen=cursor.revision if is_whole else 0)

    def _events(
        self, wanted: WatchSpec, cursor: Cursor, chunk: TailChunk
    ) -> Iterator[tuple[Revision, bytes | None]]:
        (start, end), wanted_first, puts, deletes, prev_kv, _fragment = wanted
        # The caller may stop at any event, and read again from any revision of the chunk.
        seen, cursor.revision = cursor.revision if cursor.revision < chunk.first else 0, 0
        latest: _Latest | None = None
        for commit in chunk.commits:
            revision = commit.revision
            for change in commit.changes:
                key, value, _lease = change
                if not start <= key < end:
                    continue
                name = revision, key, prev_kv
                if revision < wanted_first or not (deletes if value is None else puts):
                    event: bytes | None = b""
                elif (event := self._young.get(name)) is None:
                    event = self._old.get(name)
                if event is None:
                    if self._work >= PAUSE_WORK:
                        self._work = 0
                        self._space.versions.trim()
                        if latest is not None:
                            yield revision, None
                    if latest is None and (
                        seen == revision or not (latest := self._latest.pop((wanted.span, prev_kv, seen)))
                    ):
                        latest = _Latest({})
                    event = self._build(revision, change, prev_kv, latest)
                elif latest is not None and key in latest.records:
                    latest.pop(key)
                seen = revision
                if event:
                    yield revision, event
        cursor.revision = seen
        if latest and latest.records and latest.size <= LATEST_BYTES_MAX:
            self._latest.put((wanted.span, prev_kv, seen), latest, latest.size)

    def _build(self, revision: Revision, change: Change, prev_kv: bool, latest: _Latest) -> bytes:
        """Encode and cache the event for ``change``; empty if there is none. Updates ``latest``."""
        key, value, lease = change
        current = self._space.versions.current(key)
        is_known = True
        before: _Version | None = None
        if key in latest.records:
            before = latest.pop(key)
        elif value is None or (prev_kv and (current[ORDINAL] > 1 or current[MODIFIED] != revision)):
            self._work += PAUSE_WORK
            before = self._space.get(key, revision - 1)
        else:
            is_known = False
        previous = wire.key_value(key, *before) if prev_kv and before else b""
        after: _Version | None = None
        if value is None:
            # Without ``before``, a single offer through the journal's own API put the key and deleted it.
            encoded = wire.delete_event(key, revision, previous) if before else b""
        else:
            if current[MODIFIED] == revision:
                create, version = current[CREATED], current[VERSION]
            elif (is_known and not before) or current[CREATED] == revision:
                create, version = revision, 1
            # One offer may delete a key and create it again, which its commit does not show.
            elif before and before[CREATED] == current[CREATED]:
                create, version = current[CREATED], before[VERSION] + 1
            else:
                create, version = self._origin(key, revision, current)
            encoded = wire.put_event(key, create, revision, version, lease, value, previous)
            after = create, revision, version, lease, value if prev_kv else b""
        if current[MODIFIED] > revision:
            latest.put(key, after)
        if self._young_bytes > ENCODED_BYTES_MAX // 2:
            self._old, self._young, self._young_bytes = self._young, {}, 0
        self._young[revision, key, prev_kv] = encoded
        self._young_bytes += ENTRY_BYTES + len(key) + len(encoded)
        self._work += 1 + (len(encoded) + len(current[PAYLOAD])) // WORK_BYTES
        return encoded

    def _origin(self, key: bytes, revision: Revision, current: Stored) -> tuple[int, int]:
        """Return the create revision and the version that the put at ``revision`` gave to ``key``, which has
        changed again since. Reads no value from the log."""
        self._work += PAUSE_WORK
        if revision <= self._space.compacted:  # since the commit was read
            raise RevisionCompacted(revision, Revision(self._space.compacted + 1))
        if 0 < current[CREATED] < revision:
            return current[CREATED], self._space.versions.superseded_at(key, revision)[VERSION] + 1
        record = self._space.versions.head_at(key, current, revision)
        assert record[VERSION], (key, revision)
        return record[CREATED], record[VERSION]
