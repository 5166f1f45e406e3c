"""Stories: random or hand-written sequences of offers and node events, for differential testing.

A story uses relative revisions ("reads a, as of two revisions ago", not "as of revision 7"), so it is valid
after any prefix. ``play`` runs one on the reference model (``Twin``) and on two real key spaces (``World``),
and raises ``AssertionError`` if they disagree.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from itertools import chain
from typing import Any

import msgpack
import pytest
from hypothesis import strategies as st

from journal.commits import commits, outcome_head
from journal.entries import NOOP
from journal.intake.gate import unpack_batch
from journal.offers import (
    DELETE_RANGE,
    EXPIRED,
    LEASE_REVOKE,
    PUT,
    Adjust,
    Delete,
    DeleteRange,
    Expired,
    LeaseGrant,
    LeaseRevoke,
    Mutation,
    Offer,
    Put,
    RawBatch,
    Rejected,
    SetAdd,
    SetRemove,
    Verdict,
    offer_to_raw,
    pack_batch,
    pack_verdicts,
    prefix_range,
    unpack_verdicts,
)
from journal.snapshots.records import history
from journal.space import Space
from journal.space.record import decode
from journal.space.spans import is_sentinel
from journal.space.unstored import present
from journal.storage import Storage, Write
from journal.storage.records import CURRENT, ENDED, HISTORY, NUMBER, SPANS, STATE
from journal.types import Revision, Slot
from tests.journal.space.twin import Twin
from tests.journal.space.world import LIMITS, World, entry

KEYS = [b"a", b"a\x00", b"a\x00\x00", b"ab", b"b", b"b\xff", b"b\xff\xff", b"c"]
BOUNDS = [*KEYS, b"a\x00\x01", b"bb", b"d"]
FIELDS = ["cpu", "ports"]
CLIENTS = [b"", b"x", b"y", b"zz"]

REACHES = ((1, 1), (500, 1), (1_000_000, 3_500), (1_000_000, 1_000_000))
"""Pairs of (``log_reach_bytes``, ``late_bytes``) to test with. A value of 1 disables the feature."""

keys = st.sampled_from(KEYS)


def mostly_empty(found: st.SearchStrategy[list[Any]]) -> st.SearchStrategy[list[Any]]:
    return st.one_of(st.just([]), st.just([]), found)


numbers = st.one_of(st.integers(-3, 3), st.just(2**63 - 1), st.sampled_from([0.5, -0.5]))
values = st.one_of(
    st.binary(max_size=3),
    st.fixed_dictionaries(
        {}, optional={"cpu": numbers, "ports": st.lists(st.integers(0, 2), max_size=2), "x": st.booleans()}
    ).map(msgpack.packb),
)
leases = st.integers(1, 3)
members = st.lists(st.one_of(st.integers(0, 3), st.just("p")), min_size=1, max_size=2, unique=True).map(tuple)


@st.composite
def ranges(draw: st.DrawFn) -> tuple[bytes, bytes]:
    if draw(st.booleans()):
        return prefix_range(draw(st.sampled_from([b"", b"a", b"b", b"b\xff"])))
    low, high = sorted((draw(st.sampled_from(BOUNDS)), draw(st.sampled_from(BOUNDS))))
    return (low, high) if low < high else (low, b"")


mutations: st.SearchStrategy[Mutation] = st.one_of(
    st.builds(Put, keys, values, st.just(0)),
    st.builds(Put, keys, values, st.just(0)),
    st.builds(Put, keys, values, leases),
    st.builds(Delete, keys),
    ranges().map(lambda pair: DeleteRange(*pair)),
    st.builds(
        Adjust,
        keys,
        st.dictionaries(st.sampled_from(FIELDS), numbers, min_size=1),
    ),
    st.builds(
        lambda key, delta, low, high: Adjust(key, {"cpu": delta, "x2": 1}, {"cpu": low}, {"cpu": high}),
        keys,
        st.integers(-3, 3),
        st.integers(-3, 0),
        st.integers(0, 6),
    ),
    st.builds(SetAdd, keys, st.sampled_from(FIELDS), members),
    st.builds(SetRemove, keys, st.sampled_from(FIELDS), members),
    st.one_of(st.builds(LeaseGrant, leases, st.just(1000)), st.builds(LeaseRevoke, leases)),
)

offers = st.fixed_dictionaries(
    {
        "back": st.sampled_from([0, 0, 0, 1, 2, 6, -1]),  # how many revisions ago it read
        "reads": mostly_empty(st.lists(keys, min_size=1, max_size=2)),
        "ranges": mostly_empty(st.lists(ranges(), min_size=1, max_size=1)),
        # (key, whether the expected revision is correct)
        "expect": mostly_empty(
            st.lists(st.tuples(keys, st.sampled_from([True, True, False])), min_size=1, max_size=1)
        ),
        "mutations": st.one_of(
            st.lists(mutations, min_size=1, max_size=1), st.lists(mutations, min_size=1, max_size=3)
        ),
    }
)

batches = st.fixed_dictionaries(
    {
        "client": st.sampled_from(CLIENTS),
        "ack": st.integers(0, 3),  # how many more verdicts the client acknowledges
        "back": st.integers(0, 3),  # how far its base lags the current revision
        "again": st.integers(0, 4),  # how many earlier offers it resends
        "gap": st.integers(0, 1),
        "offers": st.lists(offers, min_size=1, max_size=3),
    }
)

events = st.one_of(
    st.lists(batches, min_size=1, max_size=3).map(lambda found: ("offers", found)),
    st.lists(batches, min_size=1, max_size=3).map(lambda found: ("offers", found)),
    st.lists(batches, min_size=1, max_size=3).map(lambda found: ("offers", found)),
    st.just(("noop", None)),
    st.integers(0, 5).map(lambda back: ("compact", back)),
    st.integers(1, 3).map(lambda count: ("flush", count)),
    st.just(("flush unreported", None)),
    st.integers(1, 4).map(lambda records: ("sweep", records)),
    st.just(("crash", None)),
)
stories = st.lists(events, min_size=1, max_size=14)


class Client:
    """A client's state: its next sequence number, its acknowledgements and the offers it has sent."""

    def __init__(self) -> None:
        self.next = 0
        self.acked = 0
        self.sent: dict[int, Offer] = {}
        self.bases: dict[int, int] = {}


class Play:
    """Runs a sequence of events on the model, a healthy node (``quiet``) and a crashing one (``rough``)."""

    def __init__(
        self, reach: tuple[int, int] = REACHES[2], /, *, in_steps: bool = False, **twin_options: Any
    ) -> None:
        self.twin = Twin(**twin_options)
        # A large cache, all versions stored whole, every write flushed at once, never crashes.
        self.quiet = World()
        self.rough = World(
            cache_records_max=2, log_reach_bytes=reach[0], late_bytes=reach[1], in_steps=in_steps
        )
        self.slots: list[tuple[int, int]] = []
        """For each slot: (the revision after it, the bytes of its entry)."""
        self.clients = {client: Client() for client in CLIENTS}
        self.tally: Counter[str] = Counter()

    def event(self, kind: str, detail: Any) -> None:
        if kind == "offers":
            self.fold_offers([self.make_batch(**found) for found in detail])
        elif kind == "noop":
            self.fold_same(NOOP)
        elif kind == "compact":
            revision = self.twin.revision - detail + 1
            self.twin.compact(max(0, revision))
            for world in (self.quiet, self.rough):
                world.compact(max(0, revision))
            self.slots.append((self.twin.revision, len(self.quiet.entries[-1])))
            self.quiet.flush()
        elif kind == "flush":
            self.rough.flush(detail)
        elif kind == "flush unreported":
            self.rough.flush(report=False)
        elif kind == "sweep":
            self.rough.trim_step(detail)
            self.rough.compact_step(detail)
        else:
            self.rough.crash()
        self.compare_states()

    def prelude(self) -> None:
        """Create the initial keys and a lease."""
        content = msgpack.packb({"x": True, "cpu": 1, "ports": [1, "p"]})
        first = Offer(
            (LeaseGrant(1, 1000), *(Put(key, content, index % 2) for index, key in enumerate(KEYS[:6])))
        )
        self.fold_offers([[b"", 0, 0, [offer_to_raw(0, first)]]])

    # -- building offers --------------------------------------------------------

    def make_offer(self, back: int, reads: Any, ranges: Any, expect: Any, mutations: Any) -> Offer:
        twin = self.twin
        expected = []
        for key, is_right in expect:
            mod = twin.keys[key].mod if key in twin.keys else 0
            expected.append((key, mod if is_right else max(0, mod - 1)))
        return Offer(
            tuple(mutations),
            reads=tuple(reads),
            ranges=tuple(ranges),
            expect=tuple(expected),
            at=max(0, twin.revision - back),
            label=f"at {back}",
        )

    def make_batch(self, client: bytes, ack: int, back: int, again: int, gap: int, offers: Any) -> list[Any]:
        state = self.clients[client]
        base = max(0, self.twin.revision - back)
        new_offers = [self.make_offer(**offer) for offer in offers]
        if not client:
            return [b"", 0, base, [offer_to_raw(0, offer) for offer in new_offers]]
        state.acked = min(state.next, state.acked + ack)
        # A retry may carry an older ``acked``, like a delayed copy that was in flight in another slot.
        acked = state.acked if again < 3 else max(0, state.acked - 1)
        sequences = [sequence for sequence in range(state.next - again, state.next) if sequence >= acked]
        for offer in new_offers:
            state.next += gap
            state.sent[state.next] = offer
            state.bases[state.next] = base
            sequences.append(state.next)
            state.next += 1
        # A client keeps the base that an offer was first sent with.
        base = min([base, *(state.bases[sequence] for sequence in sequences if sequence in state.bases)])
        sent = [
            offer_to_raw(sequence, state.sent[sequence]) for sequence in sequences if sequence in state.sent
        ]
        return [client, acked, base, sent]

    # -- folding and comparing ----------------------------------------------------

    def fold_same(self, value: bytes) -> list[list[Verdict]]:
        quiet, rough = self.quiet.fold(value), self.rough.fold(value)
        assert quiet.chain == rough.chain
        decided = [replace(folded, writes=[], older_bytes=0, moves=()) for folded in (quiet, rough)]
        assert decided[0] == decided[1], "the nodes decided differently"
        written = without_versions(quiet.writes), without_versions(rough.writes)
        assert written[0] == written[1], "the nodes' writes differ, apart from key versions"
        self.quiet.flush()
        self.slots.append((quiet.revision, len(value)))
        for verdicts in quiet.verdicts:
            assert unpack_verdicts(pack_verdicts(verdicts)) == verdicts
        return quiet.verdicts

    def fold_offers(self, batches: list[list[Any]]) -> None:
        packed = []
        for client, acked, base, raw_offers in batches:
            data = pack_batch(client, acked, base, [msgpack.packb(offer) for offer in raw_offers])
            packed.append(unpack_batch(data, LIMITS))
        early = self.early_verdicts(packed)
        before = len(self.twin.commits)
        verdicts = self.fold_same(entry(*(raw.data for raw in packed)))
        assert verdicts == self.twin.fold(batches)
        deleted = [keys for commit in self.twin.commits[before:] for keys in commit.deleted]
        assert self.deleted(packed) == deleted
        decided_ids: set[tuple[bytes, int]] = set()
        ids = [(raw.client, offer[0]) for raw in packed for offer in raw.offers]
        for decided, predicted, offer_id in zip(chain(*verdicts), chain(*early), ids, strict=True):
            # Early verdicts are final: whatever precedes it in the slot, a doomed offer is not accepted, and
            # an earlier verdict is repeated unless its client has acknowledged it since. An expired offer
            # is not applied by this copy, but another copy may have been applied, even in this slot.
            if isinstance(predicted, Rejected):
                assert isinstance(decided, Rejected | Expired), (predicted, decided)
            elif predicted is not None:
                assert decided in (predicted, EXPIRED) or (predicted == EXPIRED and offer_id in decided_ids)
            decided_ids.add(offer_id)
            self.tally.update(
                [decided.reason.name if isinstance(decided, Rejected) else type(decided).__name__]
            )

    def deleted(self, raws: list[RawBatch]) -> list[list[bytes]]:
        """Return the keys that the last slot recorded for each range deletion and lease revocation."""
        outcome = self.quiet.space.slots.outcome(self.quiet.space.applied)
        assert outcome is not None
        _not_applied, computed = msgpack.unpackb(outcome_head(outcome).body)
        return [
            result
            for batch, offer, mutation, result in computed
            if raws[batch].offers[offer][6][mutation][0] in (DELETE_RANGE, LEASE_REVOKE)
        ]

    def early_verdicts(self, raws: list[RawBatch]) -> list[list[Verdict | None]]:
        """Return the results of the leader's early check, before the slot is folded."""
        space = self.rough.space
        verdicts: list[list[Verdict | None]] = []
        for raw in raws:
            verdicts.append([])
            for offer in raw.offers:
                seen = space.seen(raw.client, offer[0], raw.base) if raw.client else None
                verdicts[-1].append(space.doomed(offer) if seen is None else seen)
            batch_verdicts = space.early_verdicts(raw.client, raw.base, raw.offers)
            assert batch_verdicts == {
                index: verdict for index, verdict in enumerate(verdicts[-1]) if verdict is not None
            }
            keys: list[bytes] = []
            if space.may_propose(raw, {}, keys):
                assert not batch_verdicts, "the fast path passed an offer that has an early verdict"
                assert [(PUT, key) for key in keys] == [put[:2] for offer in raw.offers for put in offer[6]]
        return verdicts

    def compare_states(self) -> None:
        twin = self.twin
        for world in (self.quiet, self.rough):
            space = world.space
            assert space.revision == twin.revision
            assert space.compacted == twin.compacted
            assert {id: lease.ttl_ms for id, lease in space.leases.items()} == twin.leases
            for id, lease in space.leases.items():
                assert lease.keys == {key for key, row in twin.keys.items() if row.lease == id}
            for client, state in self.clients.items():
                for sequence in state.sent:
                    assert space.outcome(client, sequence) == twin.outcome(client, sequence)
            for key in KEYS:
                compare_record(space, twin, key, None)

    def compare_history(self) -> None:
        """Compare all keys at every readable revision, by get, full scan and paginated scan."""
        twin = self.twin
        for world in (self.quiet, self.rough):
            space = world.space
            for revision in range(twin.compacted, twin.revision + 1):
                for key in KEYS:
                    compare_record(space, twin, key, revision)
                expected = sorted(twin.history[revision])
                rows, after = space.scan(b"", b"", revision, 1000, 1 << 20)
                assert after is None
                assert [key for key, _record in rows] == expected
                for key, record in rows:
                    assert tuple(record) == tuple(vars(twin.history[revision][key]).values())
                assert paged(space, b"a", b"c", revision) == [key for key in expected if b"a" <= key < b"c"]
        self.compare_commits()

    def compare_storage(self) -> None:
        """Check that after compaction completes, storage holds exactly the readable records."""
        twin, storage = self.twin, self.rough.storage
        expected = {key for key in KEYS if key in twin.keys or twin.modified.get(key, 0) > twin.compacted}
        assert {key[1:] for key, _value in storage.iterate(b"k", b"l") if not is_sentinel(key)} == expected
        for key, _value in storage.iterate(b"v", b"w"):
            assert int.from_bytes(key[1:9], "big") > twin.compacted
        slots = self.rough.space.slots
        for key, _value in storage.iterate(b"h", b"i"):
            assert int.from_bytes(key[1:9], "big") > slots.base
        late = self.rough.space.versions.unstored
        settled = self.slots[late.settled - 1][0] if late.settled else 0
        assert all(record[1] > settled for record in late.records.values()), "stored versions are freed"
        assert not late.has_unsettled(twin.compacted)
        if 0 < twin.compacted < twin.revision:
            needed = min(self.floor_at(twin.compacted + 1), twin.compacted)
            outcome = slots.outcome(slots.first)
            assert outcome is not None and outcome_head(outcome).after > needed, "the log is fully trimmed"

    def floor_at(self, revision: int) -> int:
        """Return the revision from which history could rely on the log when ``revision`` was committed."""
        number = next(number for number, (after, _size) in enumerate(self.slots) if after >= revision)
        size = 0
        for after, entry_bytes in reversed(self.slots[: number + 1]):
            size += entry_bytes
            if size > self.rough.log_reach_bytes:
                return after
        return 0

    def compare_snapshots(self) -> None:
        """Check that snapshots contain full versions however they are stored, and resume from any key."""
        quiet, rough = self.quiet.storage, self.rough.storage
        keys = seen(quiet, self.twin.compacted)
        assert seen(rough, self.twin.compacted) == keys
        for key, _raw in keys:
            assert [name for name, _ in present(rough, key)] == [name for name, _ in keys if name >= key]
        begin = HISTORY + NUMBER.pack(self.twin.compacted + 1)
        records = [record for record in history(quiet, begin) if record[0] > begin]
        assert list(history(rough)) == list(history(rough, begin)) == records
        for index in range(0, len(records), 3):
            assert list(history(rough, records[index][0])) == records[index:]

    def compare_commits(self) -> None:
        """Check that the commits read slot by slot from the crashing node equal those of the model."""
        space = self.rough.space
        found = []
        first, base = space.slots.first, space.slots.base
        for number, value in enumerate(self.rough.entries[first - 1 :], first):
            slot = Slot(number)
            outcome = space.slots.outcome(slot)
            assert outcome is not None
            assert space.slots.chain_at(slot) == self.rough.chains[slot]
            for commit in commits(slot, value, outcome):
                assert space.slots.of_revision(commit.revision) == slot
                found.append(commit)
        assert len(found) == len(self.twin.commits) - base
        replica = {key: row.value for key, row in self.twin.history[base].items()}
        for commit, expected in zip(found, self.twin.commits[base:], strict=True):
            assert commit.revision == expected.revision
            assert (commit.client, commit.sequence, commit.label) == (
                expected.client,
                expected.sequence,
                expected.label,
            )
            assert {change.key: (change.value, change.lease) for change in commit.changes} == expected.changes
            assert len({change.key for change in commit.changes}) == len(commit.changes)
            for key, value_, _lease in commit.changes:
                if value_ is None:
                    replica.pop(key, None)
                else:
                    replica[key] = value_
            assert replica == {key: row.value for key, row in self.twin.history[commit.revision].items()}


def compare_record(space: Space, twin: Twin, key: bytes, at: int | None) -> None:
    row = twin.keys.get(key) if at is None else twin.history[at].get(key)
    record = space.get(key, None if at is None else Revision(at))
    assert (None if record is None else tuple(record)) == (None if row is None else tuple(vars(row).values()))


def without_versions(writes: Sequence[Write]) -> list[Write]:
    return [write for write in writes if write[0][:1] not in (CURRENT, HISTORY, ENDED, SPANS, STATE)]


def seen(storage: Storage, compacted: int) -> list[Write]:
    """Return the current records as a snapshot has them, without tombstones that compaction may remove."""
    found = ((key, raw, decode(key, raw)) for key, raw in present(storage))
    return [(key, raw) for key, raw, record in found if record[2] or record[1] > compacted]


def paged(space: Space, start: bytes, end: bytes, at: int) -> list[bytes]:
    found: list[bytes] = []
    following: bytes | None = start
    while following is not None:
        position = following
        page, following = space.scan(position, end, at, 2, 1 << 20)
        assert following is None or following > position, "a page advances"
        assert len(page) <= 2
        found.extend(key for key, _record in page)
    return found


def play(
    story: list[tuple[str, Any]], reach: tuple[int, int] | None = None, /, **twin_options: Any
) -> Counter[str]:
    """Run ``story``; raise ``AssertionError`` if the key space and the model, or the two nodes, disagree.

    ``reach``: one of ``REACHES``; by default it is derived from the story. Returns the count of each kind of
    verdict.
    """
    run = Play(reach or REACHES[len(story) % len(REACHES)], **twin_options)
    run.prelude()
    for kind, detail in story:
        run.event(kind, detail)
    run.compare_history()
    run.rough.crash()
    run.compare_states()
    run.rough.flush()
    assert seen(run.rough.storage, run.twin.compacted) == seen(run.quiet.storage, run.twin.compacted)
    run.rough.compact_all(3)
    first = None
    while first != run.rough.space.slots.first:
        first = run.rough.space.slots.first
        run.rough.trim_step(2)
        run.rough.flush()
    run.compare_states()
    run.compare_history()
    run.compare_snapshots()
    run.event("noop", None)  # flushing this slot releases the records that compaction settled
    run.rough.flush()
    run.compare_storage()
    return run.tally


def take_small_steps(patch: pytest.MonkeyPatch) -> None:
    """Shrink the step sizes, so that ``Space.fold_in_steps`` pauses as often as possible."""
    for place in ("conditions.ROWS_TOGETHER", "reached.ROWS_TOGETHER", "versions.ROWS_TOGETHER"):
        patch.setattr(f"journal.space.{place}", 2)
    patch.setattr("journal.space.attempt.KEYS_PER_STEP", 1)
    patch.setattr("journal.space.versions.CACHED_PER_SLOT_MAX", 3)
    patch.setattr("journal.space.recent.LOOKUPS_PER_STEP", 1)
    patch.setattr("journal.space.versions.READ_BYTES_MAX", 100)
    patch.setattr("journal.space.cache.LARGE_BYTES", 1)
    for name in ("KEPT_BYTES_MAX", "VALUE_BYTES_MIN", "BATCH_BYTES"):
        patch.setattr(f"journal.space.moves.{name}", 1)


# -- directed stories -------------------------------------------------------------


def offered(*mutations: Mutation, back: int = 0, reads: Any = (), ranges: Any = (), expect: Any = ()) -> Any:
    return {"back": back, "reads": reads, "ranges": ranges, "expect": expect, "mutations": mutations}


def sent(*found: Any, client: bytes = b"", ack: int = 0, back: int = 0, again: int = 0, gap: int = 0) -> Any:
    return {"client": client, "ack": ack, "back": back, "again": again, "gap": gap, "offers": found}


def slot_of(*found: Any) -> tuple[str, Any]:
    return "offers", found


def one(*mutations: Mutation, **conditions: Any) -> tuple[str, Any]:
    """Return a slot with one offer and no client id."""
    return slot_of(sent(offered(*mutations, **conditions)))


FLUSH = ("flush", 100)
SWEEP = ("sweep", 1000)
CRASH = ("crash", None)
A, B, C = Put(b"a", b"1"), Put(b"b", b"1"), Put(b"c", b"1")

DIRECTED: dict[str, list[tuple[str, Any]]] = {
    "a superseded value is readable after the log is trimmed as far as allowed": [
        *(one(B), one(C), one(Put(b"b", b"2"))),
        *(FLUSH, ("compact", 2), FLUSH, SWEEP, FLUSH),
    ],
    "trimming keeps the log entry that an unflushed superseded version needs": [
        *(one(B), one(C), FLUSH),
        *(one(Put(b"b", b"2")), ("compact", 2), SWEEP, FLUSH),
    ],
    "compaction in the middle of a slot": [
        *(one(B), one(C), slot_of(sent(offered(Put(b"b", b"2")), offered(Put(b"c", b"2")))), ("compact", 2)),
    ],
    "a value superseded while the log is being trimmed stays readable": [
        *(one(B), one(C), one(A), FLUSH, ("compact", 1), FLUSH, ("sweep", 1)),
        *(one(Put(b"b", b"2")), FLUSH, SWEEP, FLUSH),
    ],
    "the second compaction lets the log be trimmed": [
        *(one(B), ("compact", 1), one(Put(b"b", b"2")), one(Put(b"b", b"3")), ("compact", 2)),
    ],
    "a key that is deleted and recreated survives a crash": [
        *(one(B), one(Delete(b"a"), A), FLUSH, CRASH),
        *(one(Delete(b"b")), one(B), FLUSH, CRASH),
    ],
    "a deferred write survives log trimming and a crash": [
        *(one(B), FLUSH, ("compact", 1), FLUSH, SWEEP, ("flush", 1), CRASH),
    ],
    "a key is created and overwritten in one slot": [
        slot_of(sent(offered(C), offered(Put(b"c", b"2")))),
        *(FLUSH, CRASH, slot_of(sent(offered(A), offered(Put(b"a", b"2"))))),
    ],
    "a key is overwritten while its deferred write is being flushed": [
        *(one(B), ("compact", 1), SWEEP, one(Put(b"b", b"2")), FLUSH, one(A), FLUSH),
    ],
    "a single put that read at a future revision is rejected": [one(A, back=-1, reads=[b"b"])],
    "a single put that expects the wrong revision is rejected": [one(A, expect=[(b"b", False)])],
    "a put with a lease, its revocation, and a put with an unknown lease": [
        *(one(Put(b"c", b"1", 1)), one(LeaseRevoke(1)), one(Put(b"c", b"1", 7))),
    ],
    "adding a present set member or removing an absent one is rejected": [
        *(one(SetAdd(b"a", "ports", (1,))), one(SetRemove(b"a", "ports", (7,)))),
    ],
    "a range deletion includes a key put earlier in its slot": [
        slot_of(sent(offered(C), offered(DeleteRange(b"b\xff", b"")), client=b"x")),
    ],
    "a new offer moves its session to the end of the eviction order": [
        *(slot_of(sent(offered(A), client=client)) for client in (b"x", b"y", b"x", b"zz")),
        slot_of(sent(offered(A), client=b"x", again=1, back=0)),
    ],
    "a key is overwritten between its write to storage and the flush notification": [
        *(one(A, B), ("flush unreported", None), one(Put(b"a", b"2"))),
    ],
    "slots that are too large for the cache follow unflushed slots": [
        *(one(A), FLUSH, one(Put(b"ab", b"3")), one(Put(b"a", b"2"), B, C, Put(b"a\x00", b"1"))),
        *(one(DeleteRange(b"a", b"")), one(A), FLUSH, one(B), one(C), one(Put(b"ab", b"2"))),
    ],
    "a range deletion replaces unflushed records that are in the cache's old generation": [
        *(one(A, C), CRASH, ("compact", 1), one(A, B)),
        *(("flush unreported", None), one(DeleteRange(b"a", b"ab"))),
    ],
    "deleting an absent key changes nothing": [one(Delete(b"c"))],
    "the retry of a rejected offer expires once its session is evicted": [
        *(slot_of(sent(offered(C, expect=[(b"a", False)]), client=client)) for client in (b"x", b"y", b"zz")),
        slot_of(sent(offered(A), client=b"x", again=1, back=0)),
    ],
    "adjusting a boolean field is rejected": [one(Adjust(b"a", {"x": 1}))],
    "delete_range sees what its own offer put and deleted": [
        one(C, DeleteRange(b"b\xff\xff", b"")),
        one(Delete(b"a"), DeleteRange(b"a", b"b"), Put(b"a", b"2")),
    ],
    "overlapping range deletions in one offer, with puts and deletes between them": [
        one(DeleteRange(b"a", b"b"), A, DeleteRange(b"a", b"c"), DeleteRange(b"a", b"c"), B),
        one(A, Put(b"ab", b"1"), C),
        one(DeleteRange(b"ab", b"b"), A, B, Delete(b"a"), DeleteRange(b"a", b"b\xff"), DeleteRange(b"", b"")),
        one(A, Put(b"a\x00", b"1", 1), C),
        one(DeleteRange(b"a", b"ab"), Put(b"a\x00", b"2", 1), LeaseRevoke(1), DeleteRange(b"a", b"")),
        one(A, B, C),
        one(DeleteRange(b"b", b"c"), Put(b"b", b"2"), Put(b"a\x00", b"2"), DeleteRange(b"a", b"")),
    ],
    "conditions on overlapping ranges": [
        *(one(A), one(B), one(C)),
        one(A, back=1, ranges=[(b"a", b"b"), (b"a", b"bb"), (b"a", b"c"), (b"a", b"")]),
        one(A, back=2, ranges=[(b"bb", b"c"), (b"a", b"b"), (b"a", b"bb"), (b"a", b"c"), (b"a", b"")]),
        one(A, ranges=[(b"bb", b"c"), (b"a", b"bb"), (b"", b"")]),
    ],
    "a key that its own offer unbinds outlives the lease": [one(Put(b"ab", b"1"), LeaseRevoke(1))],
    "a key that its own offer binds ends with the lease": [one(Put(b"c", b"1", 1), LeaseRevoke(1))],
    "an offer may grant a lease and use it, but not revoke one and grant it again": [
        one(LeaseGrant(2, 1000), Put(b"c", b"1", 2)),
        one(LeaseRevoke(2), LeaseGrant(2, 1000)),
        one(LeaseGrant(3, 1000), Put(b"c", b"2", 3), LeaseRevoke(3)),
    ],
    "a tombstone made after the compaction revision stays": [
        one(Delete(b"a")),
        one(A),
        one(Delete(b"a")),
        ("compact", 2),  # revision 3: between the two deletions
        FLUSH,
        SWEEP,
        FLUSH,
        CRASH,
        one(B, back=1, reads=[b"a"]),
    ],
    "a key that was deleted and recreated survives compaction": [
        one(Delete(b"a")),
        one(A),
        ("compact", 1),
        FLUSH,
        SWEEP,
        FLUSH,
        CRASH,
    ],
    "compaction removes the tombstone of a deleted key": [
        one(Delete(b"a")),
        one(B),
        ("compact", 1),
        FLUSH,
        SWEEP,
        FLUSH,
        CRASH,
        one(A, reads=[b"a"]),
        one(A, expect=[(b"a", True)]),
    ],
    "a condition on a read before the compaction revision is rejected": [
        one(A),
        one(A),
        ("compact", 1),
        one(B, back=1, reads=[b"a"]),
        one(B, back=2, reads=[b"c"]),
        one(B, back=2, ranges=[(b"c", b"d")]),
        one(B, back=2, expect=[(b"a", True)]),
    ],
    "compaction does not go backwards": [one(A), one(A), ("compact", 1), ("compact", 3)],
    "a range conflict names the lowest key changed in this slot or an earlier one": [
        one(B),
        slot_of(sent(offered(A), offered(C, back=1, ranges=[(b"a", b"d")]))),
        one(A),
        slot_of(sent(offered(B), offered(C, back=1, ranges=[(b"a", b"d")]))),
    ],
    "a range conflict is found after the index of changed keys is merged": [
        one(B),
        one(A),
        one(C, back=2, ranges=[(b"a", b"a\x00")]),
    ],
    "an offer that expects no key is accepted after a deletion in the same slot": [
        slot_of(sent(offered(Delete(b"a")), offered(C, expect=[(b"a", False)]))),
    ],
    "a number stays within 64 bits": [
        one(Adjust(b"a", {"cpu": 2**63 - 2})),
        one(Adjust(b"a", {"cpu": 1})),
        one(Adjust(b"b", {"cpu": -(2**63)})),
        one(Adjust(b"b", {"cpu": -1})),
    ],
    "adjust respects both the minimum and the maximum": [
        one(Adjust(b"a", {"cpu": -2}, {"cpu": 0}, {"cpu": 9})),
        one(Adjust(b"a", {"cpu": 9}, {"cpu": 0}, {"cpu": 9})),
        one(Adjust(b"a", {"cpu": -1}, {"cpu": 0}, {"cpu": 9})),
        one(Adjust(b"a", {"cpu": 9}, {"cpu": 0}, {"cpu": 9})),
    ],
    "a change at the read revision is no range conflict, even if its slot has later ones": [
        slot_of(sent(offered(A), offered(B))),
        one(C, back=1, ranges=[(b"a", b"a\x00")]),
    ],
    "a range conflict is found one revision after an old read": [
        *(one(Put(b"ab", b"%d" % number)) for number in range(3)),
        one(A),
        *(one(Put(b"b", b"%d" % number)) for number in range(3)),
        FLUSH,
        CRASH,
        one(C, back=4, ranges=[(b"a", b"a\x00")]),
        one(C, back=3, ranges=[(b"a", b"a\x00")]),
        one(C, back=6, ranges=[(b"a", b"a\x00")]),
    ],
    "several mutations of a key in one offer make one version": [one(A, A), one(Delete(b"a"), A, A), one(A)],
    "retries of an evicted session expire after a restart too": [
        slot_of(sent(offered(A), client=b"x")),
        slot_of(sent(offered(A), client=b"y")),
        slot_of(sent(offered(A), client=b"zz")),
        FLUSH,
        CRASH,
        slot_of(sent(offered(A), client=b"x", again=1, back=3)),
        slot_of(sent(offered(A), client=b"x", again=1, back=2)),
    ],
    "the eviction order of sessions survives a restart": [
        slot_of(sent(offered(A), client=b"y")),
        slot_of(sent(offered(A), client=b"x")),
        FLUSH,
        CRASH,
        slot_of(sent(offered(A), client=b"zz")),
        slot_of(sent(offered(A), client=b"x", again=1, back=0)),
    ],
    "a retry in the same slot gets the original verdict": [
        slot_of(
            sent(offered(A, expect=[(b"c", True)]), offered(C), client=b"x"),
            sent(offered(B), client=b"x", again=2),
            sent(offered(B), client=b"x", again=3, ack=2),
        ),
        FLUSH,
        CRASH,
        slot_of(sent(offered(B), client=b"x", again=4, ack=1)),
    ],
    "each of a key's many versions can be read": [
        slot_of(sent(*(offered(Put(b"a", b"%d" % number)) for number in range(11)))),
        FLUSH,
        slot_of(sent(*(offered(Adjust(b"b", {"cpu": 1}), A) for _ in range(11)))),
        one(Delete(b"a")),
        CRASH,
        slot_of(sent(*(offered(Put(b"a", b"%d" % number)) for number in range(6)))),
        FLUSH,
    ],
    "a recreated key is the same whether or not compaction has removed its tombstone": [
        one(Delete(b"a"), Delete(b"b"), Delete(b"a\x00")),
        one(C),
        ("compact", 1),
        FLUSH,
        SWEEP,
        FLUSH,
        CRASH,
        one(A),
        one(B, B),
        one(Put(b"a\x00", b"1"), DeleteRange(b"a\x00", b"ab")),
    ],
    "compaction that starts before a flush still removes all old versions": [
        one(A),
        ("compact", 1),
        SWEEP,
        FLUSH,
    ],
    "what was read at a revision stays readable while later slots wait for the disk": [
        one(A),
        FLUSH,
        one(Put(b"a", b"2")),
        one(Delete(b"a")),
        ("flush", 1),
        one(Put(b"a", b"3"), Put(b"c", b"3")),
        one(DeleteRange(b"", b"")),
    ],
}
"""Hand-written stories for cases that the random ones rarely reach."""
