"""Conversion of commits to the responses of watches. No I/O other than the key space's.

A commit lacks the version, the create revision and the previous value that an event carries. There are two
ways to find them:

* *In bulk.* Storage has the superseded versions in the order of the revisions that superseded them. A watch
  that receives a good part of the log reads them in one pass beside it, and looks up no key. Among small
  slots it takes them from the ``summaries``. A crowd shares the pass (``shared_heads``). Such events
  cost so little that none is cached. This gives no previous values.
* *By key.* Looking up an old version takes several reads. So each event is built and encoded once for all
  watches, and a watch that catches up derives a key's event from the one before.

A deletion without its previous value needs neither: its event has only the key and the revision.
"""

from bisect import bisect_left
from collections.abc import Generator, Iterator
from operator import itemgetter
from typing import Final, NamedTuple

from journal.commits import Change, Commit, Interest
from journal.errors import RecordDamaged, RevisionCompacted
from journal.node.fold.summaries import Summaries
from journal.node.fold.tails import TailChunk
from journal.rpc.etcd import encoding, keys
from journal.rpc.etcd.errors import over_limit
from journal.rpc.etcd.shared_heads import SharedHeads
from journal.rpc.etcd.view import RESPONSE_BYTES_MAX
from journal.rpc.pb import etcd_pb2 as pb
from journal.space import Space
from journal.space.older import Heads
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
ENTRY_BYTES, EVENT_BYTES = 250, 64
"""Python's memory overhead for an entry of either, and for an event of a response."""
PAUSE_WORK: Final = 32
"""The work after which building may pause. An event costs 1, and 1 more for each ``WORK_BYTES`` that it
handles. Looking up an old version costs all of it."""
WORK_BYTES: Final = 4096
BULK_WORK_MIN: Final = 32
"""The least work of a chunk's events that pays for reading superseded versions in bulk."""
BULK_EVENT_BYTES, BULK_BYTES_MAX = 768, 4 * 1024 * 1024
"""Limits on that read, which includes other keys: for each event, beside twice its value; and in all."""
SHARERS_MAX: Final = 16
"""A crowd multiplies the first limit, by at most this: not all readers that lag are at the same place."""
BULK_EVENTS_MAX: Final = 20_000
"""Limit on the events of such a chunk, since building pauses only between its commits."""
SCATTERED_SLOTS, SCATTERED_REVISIONS = 2, 2
"""A lookup for each put beats that read with more slots a put, and no more revisions a slot, than these."""
SCATTERED_PUTS_MAX: Final = 2_000
"""Limit on the puts of such a chunk, since building does not pause between their lookups."""
SUMMARY_REVISIONS: Final = 64
"""Summaries beat both if the watches that catch up need one put of this many revisions."""
BULK_PAUSE_EVENTS: Final = 512
BULK_PIECES: Final = 64
"""The events that are built in bulk are handed on in pieces, this many to a full response."""
_REVISION: Final = itemgetter(0)
"""Of a commit."""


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

    @property
    def memory_bytes(self) -> int:
        return self.size + EVENT_BYTES * len(self.events)

    def since(self, first: Revision) -> Response | None:
        """Return the response for a watch that has read up to before ``first``; None if no event is left."""
        events = self.events[bisect_left(self.events, first, key=_revision_of) :]
        size = sum(map(len, events))
        return self._replace(first=max(first, self.first), events=events, size=size) if events else None


def _revision_of(event: bytes) -> Revision:
    return Revision(pb.WatchResponse.FromString(event).events[0].kv.mod_revision)


@dataclass(slots=True)
class Cursor:
    """A revision that a watch has read, since which it saw no change of its keys; 0 if unknown."""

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


_Piece = tuple[Revision, Revision, list[bytes]]
"""Encoded events, of the revisions from the first to the second."""
_HeadsRead = Generator[None, None, Heads | None]
"""A read of superseded versions, which may pause."""


def _in_bulk(wanted: WatchSpec, commits: list[Commit], heads: Heads) -> Generator[_Piece | None, None, int]:
    """Yield the events of the commits up to the first that needs a lookup; return its index."""
    start = count = 0
    piece_bytes = 0 if wanted.fragment else MESSAGE_BYTES // BULK_PIECES
    while True:
        events, end = encoding.events_from(commits, start, wanted, heads, piece_bytes)
        if end == start:
            return start
        first, last, start = commits[start].revision, commits[end - 1].revision, end
        if wanted.fragment:  # all are of the last revision
            yield from [(last, last, [event]) for event in events]
        elif events:
            yield first, last, events
        count += len(events)
        if count >= BULK_PAUSE_EVENTS:
            count = 0
            yield None


def _is_scattered(commits: list[Commit], puts: int) -> bool:
    """Return whether the ``puts`` of ``commits`` are few, and lie far apart among small slots."""
    revisions, slots = commits[-1].revision - commits[0].revision, commits[-1].slot - commits[0].slot
    are_small = revisions <= SCATTERED_REVISIONS * slots
    return are_small and SCATTERED_SLOTS * puts < slots and puts <= SCATTERED_PUTS_MAX


def _puts_of(commits: list[Commit], span: keys.Span) -> list[tuple[bytes, int]]:
    start, end = span
    return [
        (key, commit.revision)
        for commit in commits
        for key, value, _lease in commit.changes
        if value is not None and start <= key < end
    ]


class Events:
    """Builds the events of all watches of a node."""

    def __init__(self, space: Space, summaries: Summaries) -> None:
        self._space = space
        self._summaries = summaries
        self._shared_heads = SharedHeads(space)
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
        for piece in self._events(wanted, cursor, chunk):
            if piece is None:
                yield None
                continue
            earliest, revision, more = piece
            if size >= MESSAGE_BYTES and (wanted.fragment or revision != last):
                yield Response(first, last, events, size, fragment=revision == last)
                events, size, is_whole = [], 0, False
            first, last = first if events else earliest, revision
            events += more
            size += sum(map(len, more))
            if size > RESPONSE_BYTES_MAX:
                why = f"the events of revision {revision} are over {RESPONSE_BYTES_MAX} bytes"
                raise over_limit(f"{why}: watch with fragment")
        if events:
            yield Response(first, last, events, size, fragment=False, seen=cursor.revision if is_whole else 0)

    def _events(self, wanted: WatchSpec, cursor: Cursor, chunk: TailChunk) -> Iterator[_Piece | None]:
        (start, end), wanted_first, puts, deletes, prev_kv, _fragment = wanted
        # The caller may stop at any event, and read again from any revision of the chunk.
        seen, cursor.revision = cursor.revision if cursor.revision < chunk.first else 0, 0
        commits = chunk.commits
        # A watch that is deriving previous values from earlier events would lose track of them.
        is_deriving = prev_kv and self._latest.get((wanted.span, prev_kv, seen)) is not None
        heads = None if is_deriving else (yield from self._superseded(wanted, commits, chunk.readers))
        if heads is not None:
            if done := (yield from _in_bulk(wanted, commits, heads)):
                seen, commits = commits[done - 1].revision, commits[done:]
            del heads
        latest: _Latest | None = None
        for commit in commits:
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
                            yield None
                    if latest is None and (
                        seen == revision or not (latest := self._latest.pop((wanted.span, prev_kv, seen)))
                    ):
                        latest = _Latest({})
                    event = self._build(revision, change, prev_kv, latest)
                elif latest is not None and key in latest.records:
                    latest.pop(key)
                seen = revision
                if event:
                    yield revision, revision, [event]
        cursor.revision = seen
        if latest and latest.records and latest.size <= LATEST_BYTES_MAX:
            self._latest.put((wanted.span, prev_kv, seen), latest, latest.size)

    def _superseded(self, wanted: WatchSpec, commits: list[Commit], readers: int) -> _HeadsRead:
        """Return the versions that the puts of ``commits`` superseded; None to build the events by key."""
        count, puts, size = encoding.measure(commits, *wanted.span)
        if not 0 < count <= BULK_EVENTS_MAX:
            return None
        first, last = commits[0].revision, commits[-1].revision
        if first < wanted.first or first <= self._space.compacted:
            return None
        if not puts:
            return {}
        heads, gaps = Heads(), [commits]
        if BULK_WORK_MIN <= last - first <= SUMMARY_REVISIONS * puts * readers:
            heads, gaps = self._from_summaries(wanted.span, commits)
        if gaps and len(gaps[0]) == len(commits):
            if puts + size // WORK_BYTES < BULK_WORK_MIN:
                return None
            samples = commits[0], commits[len(commits) // 2], commits[-1]
            if all(self._is_cached(commit, wanted.prev_kv) for commit in samples):
                return None  # another watch has built these events by key, and may have tried this read
        bytes_max, sharers = BULK_EVENT_BYTES * count + 2 * size, min(readers, SHARERS_MAX)
        for gap in gaps:
            limits = [min(factor * bytes_max, BULK_BYTES_MAX) // len(gaps) for factor in (1, sharers)]
            if (more := (yield from self._from_history(wanted, gap, *limits, is_alone=readers == 1))) is None:
                return None
            heads.update(more)
        return heads

    def _from_summaries(self, span: keys.Span, commits: list[Commit]) -> tuple[Heads, list[list[Commit]]]:
        """Return what summaries have of the superseded versions, and the runs of commits that they omit."""
        heads, gaps = Heads(), []
        index, revision, bytes_left = 0, commits[0].revision, BULK_BYTES_MAX
        while index < len(commits) and bytes_left > 0:
            summary = self._summaries.reaching(revision)
            if summary is None or summary.first > commits[-1].revision:
                break
            if summary.first > commits[index].revision:
                gaps.append(commits[index : bisect_left(commits, summary.first, index, key=_REVISION)])
            heads.update(summary.heads_in(*span))
            revision, bytes_left = Revision(summary.last + 1), bytes_left - summary.size
            index = bisect_left(commits, revision, index, key=_REVISION)
        return heads, [*gaps, commits[index:]] if index < len(commits) else gaps

    def _from_history(
        self, wanted: WatchSpec, commits: list[Commit], bytes_max: int, shared_max: int, *, is_alone: bool
    ) -> _HeadsRead:
        """Read ``bytes_max`` at most, or ``shared_max`` if other watches may use what is read."""
        versions, puts = self._space.versions, encoding.measure(commits, *wanted.span)[1]
        try:
            if not puts:
                return {}
            if not wanted.prev_kv and _is_scattered(commits, puts):
                return versions.superseded_by(_puts_of(commits, wanted.span), bytes_max)
            if not is_alone:
                heads = yield from self._shared_heads.superseded_in(commits, wanted.span, shared_max)
                if heads is not None or commits[0].revision <= self._space.slots.oldest_tail:
                    return heads
            return versions.superseded_between(commits[0].revision, commits[-1].revision, bytes_max)
        except RecordDamaged:  # perhaps of a key that the watch does not need
            return None

    def _is_cached(self, commit: Commit, prev_kv: bool) -> bool:
        return any((commit.revision, change.key, prev_kv) in self._young for change in commit.changes)

    def _build(self, revision: Revision, change: Change, prev_kv: bool, latest: _Latest) -> bytes:
        """Encode and cache the event for ``change``; empty if there is none. Updates ``latest``."""
        key, value, lease = change
        current = self._space.versions.current(key)
        is_old = current[MODIFIED] != revision
        # A single offer through the journal's own API may have created the key and deleted it.
        is_in_doubt = value is None and type(change) is not Change
        is_known = True
        before: _Version | None = None
        if key in latest.records:
            before = latest.pop(key)
        elif is_in_doubt or (prev_kv and (value is None or current[ORDINAL] > 1 or is_old)):
            self._work += PAUSE_WORK
            before = self._space.get(key, revision - 1)
        else:
            is_known = False
        previous = encoding.key_value(key, *before) if prev_kv and before else b""
        after: _Version | None = None
        if value is None:
            encoded = encoding.delete_event(key, revision, previous) if before or not is_known else b""
        else:
            if not is_old:
                create, version = current[CREATED], current[VERSION]
            elif (is_known and not before) or current[CREATED] == revision:
                create, version = revision, 1
            # One offer may delete a key and create it again, which its commit does not show.
            elif before and before[CREATED] == current[CREATED]:
                create, version = current[CREATED], before[VERSION] + 1
            else:
                create, version = self._origin(key, revision, current)
            encoded = encoding.put_event(key, create, revision, version, lease, value, previous)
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
