"""The index of live keys: it changes no result, survives interruptions, and lets reads skip deleted keys."""

import random
from collections.abc import Callable, Iterable
from itertools import pairwise

import pytest

from journal.offers import Delete, DeleteRange, LeaseGrant, LeaseRevoke, Mutation, Offer, Put, Rejected
from journal.snapshots.records import walk
from journal.space import Space, copies, dead_ranges, live, spans
from journal.space.live import LiveKeys
from journal.space.record import ABSENT, VERSION
from journal.storage import Write
from journal.storage.log import trimmed_write
from journal.storage.memory import MemoryStorage
from journal.storage.records import CURRENT, SPANS, family_end
from tests.harness.sets import long
from tests.journal.space.indexed import (
    DEAD,
    LIVE,
    RANGE,
    come_and_go,
    commit,
    compact,
    copy_all,
    index_all,
    index_keys,
    restart,
    scanned,
    scanned_backwards,
    scrubbed,
    small_spans,  # noqa: F401
    with_live_keys,
    work_of,
)
from tests.journal.space.world import World, batch, entry, is_of_index, listed_keys
from tests.support.journal.markers import CountingStorage

# -- against a model ------------------------------------------------------------------------

KEYS = [b"%c%02d" % (letter, number) for letter in b"abc" for number in range(25)]


class Unindexed(World):
    """A key space as earlier releases have it: it always iterates, and stores no index."""

    def _load(self) -> Space:
        space = super()._load()
        index = space.versions.live
        index.next_part = lambda *_range: (None, None)  # type: ignore[method-assign]
        index.writes = lambda _revision: []  # type: ignore[method-assign,assignment]
        index.fold = lambda *_slot: iter(())  # type: ignore[method-assign,assignment,return-value]
        index._to_reindex.clear()
        return space


class Story:
    """Random offers and faults at one node, beside a node without an index and a set of keys per revision."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.world = World(cache_records_max=rng.choice((4, 4, 1000)), in_steps=rng.random() < 0.5)
        self.unindexed = Unindexed()
        self.history: list[set[bytes]] = [set()]

    def some_range(self) -> tuple[bytes, bytes]:
        start = self.rng.randrange(len(KEYS))
        end = start + self.rng.choice((1, 3, 10, 40, 80))
        return KEYS[start] if start else b"", KEYS[end] if end < len(KEYS) else b""

    def some_revision(self) -> int:
        space = self.world.space
        return max(space.compacted, space.revision - self.rng.choice((0, 0, 1, 3, 10, 1000)))

    def some_offer(self) -> Offer:
        rng = self.rng
        first = rng.randrange(len(KEYS))
        keys = rng.sample(KEYS, 3) if rng.random() < 0.5 else KEYS[first : first + rng.choice((1, 5, 20))]
        mutations: list[Mutation] = rng.choice(
            [
                *[[Put(key, b"v") for key in keys]] * 3,
                [Delete(key) for key in keys],
                [DeleteRange(*self.some_range())],
                [Put(keys[0], b"v"), DeleteRange(*self.some_range()), Put(keys[-1], b"v")],
            ]
        )
        ranges = (self.some_range(),) if rng.random() < 0.3 else ()
        return Offer(tuple(mutations), ranges=ranges, at=self.some_revision())

    def offers(self) -> None:
        offers = [self.some_offer() for _ in range(self.rng.choice((1, 1, 3)))]
        value = entry(batch(*offers))
        folded = self.world.fold(value)
        assert folded.chain == self.unindexed.fold(value).chain, "the index changes no verdict"
        self.unindexed.flush()
        for offer, verdict in zip(offers, folded.verdicts[0], strict=True):
            if isinstance(verdict, int):
                self.history.append(_after(self.history[-1], offer.mutations))

    def compaction(self) -> None:
        revision = self.some_revision()
        self.world.compact(revision)
        self.unindexed.compact(revision)

    def disk_fills(self) -> None:
        space = self.world.space
        if space.applied:
            self.world.pending.append((space.applied, space.drop_copies(self.rng.choice((0, 300)))))

    def older_release(self) -> None:
        """Fold a few slots, and compact, without updating the stored index."""
        world = self.world
        world.flush()
        self.world = Unindexed(storage=world.storage, entries=world.entries, chains=world.chains)
        for _ in range(self.rng.choice((1, 8))):
            self.offers()
        self.world.compact_all(10)
        self.world.flush()
        self.world = world
        world.crash()

    def damage(self) -> None:
        storage = self.world.storage
        if keys := [key for key, _raw in storage.iterate(SPANS, family_end(SPANS))]:
            key, raw = self.rng.choice(keys), self.rng.choice((None, b"damaged"))
            is_copy = key.startswith(copies.piece_key(b""))
            # Only a span's record leads to its sentinel, which would otherwise stay, as a harmless tombstone.
            storage.write_now(
                [(key, raw), *([] if raw or is_copy else [(spans.sentinel_key(key[2:]), None)])], sync=True
            )
            self.world.crash()
            if is_copy:  # a start does not read it, but the scrub does
                self.check_reads()
                self.world.space.versions.live.repair(key)
            index_all(self.world)

    def snapshot(self) -> None:
        world = self.world
        world.flush()
        records: list[Write] = list(walk(world.storage, is_trimmed=True))
        assert not any(is_of_index(key) for key, _raw in records)
        world.storage = MemoryStorage()
        world.storage.write_now([*records, trimmed_write(world.space.applied)], sync=True)
        world.crash()

    def play(self, events: int) -> None:
        rng = self.rng
        weighted: list[tuple[int, Callable[[], object]]] = [
            (30, self.offers),
            (8, lambda: self.world.flush(rng.choice((1, 2, None)))),
            (8, lambda: self.world.pending.append((self.world.space.applied, self.world.space.index_step()))),
            (8, lambda: copy_all(self.world)),
            (1, self.disk_fills),
            (4, lambda: self.world.compact_step(10)),
            (3, lambda: self.world.crash()),
            (2, self.compaction),
            (1, self.older_release),
            (1, rng.choice((self.damage, self.snapshot, lambda: self.world.space.versions.live.discard([])))),
        ]
        for _ in range(events):
            rng.choices([event for _, event in weighted], [weight for weight, _ in weighted])[0]()
            self.check_reads()
            check_structure(self.world.space.versions.live, self.history[-1])
        index_all(self.world)
        self.world.fold(b"")  # a start leaves its changes of the index to the next slot
        self.world.flush()
        assert not scrubbed(self.world.storage)
        index = self.world.space.versions.live
        expected = {
            SPANS,
            spans.LAST_SENTINEL,
            *map(spans.span_key, index._starts),
            *index._sentinels(0, 1000),
            *(copies.piece_key(first) for span in index._spans if span.copy for first in span.copy.firsts),
        }
        assert set(index_keys(self.world.storage)) == expected, "no record is left behind"

    def check_reads(self) -> None:
        space, (start, end), at = self.world.space, self.some_range(), self.some_revision()
        expected = sorted(key for key in self.history[at] if start <= key and (not end or key < end))
        assert scanned(space, start, end, at, self.rng.choice((1, 3, 100))) == expected
        assert scanned_backwards(space, start, end, at, 1 + at % 3 * 2) == expected[::-1]
        assert space.scan(start, end, at, 100, 1 << 20) == self.unindexed.space.scan(
            start, end, at, 100, 1 << 20
        )
        rows = [each.versions.rows(start, end, 100, since=at)[0] for each in (space, self.unindexed.space)]
        assert [row for row in rows[0] if row[1][VERSION]] == [row for row in rows[1] if row[1][VERSION]]


def _after(keys: set[bytes], mutations: Iterable[Mutation]) -> set[bytes]:
    for op in mutations:
        if isinstance(op, DeleteRange):
            keys = {key for key in keys if key < op.start or b"" < op.end <= key}
        else:
            assert isinstance(op, Put | Delete)
            keys = keys | {op.key} if isinstance(op, Put) else keys - {op.key}
    return keys


def check_structure(index: LiveKeys, keys: set[bytes]) -> None:
    assert (index._spans[0].start, index._spans[-1].end) == (b"", b"")
    assert all(first.start < first.end == second.start for first, second in pairwise(index._spans))
    assert index._starts == [span.start for span in index._spans]
    assert set(index._starts) <= {b"", *KEYS}, "no span starts at a sentinel"
    assert index._listed_bytes == sum(span.size for span in index._spans)
    assert set(index._to_reindex) == {span for span in index._spans if span.needs_reindex}
    assert index.copies.size == sum(span.copy.size for span in index._spans if span.copy)
    assert set(filter(index.copies.is_due, index._spans)) <= set(index.copies.waiting) <= set(index._spans)
    for span in index._spans:
        inside = sorted(key for key in keys if span.start <= key and (not span.end or key < span.end))
        assert span.keys in (None, inside)


@pytest.mark.parametrize("seeds", [range(12), long(range(12, 150))], ids=["few", "many"])
def test_index_changes_no_read_and_no_verdict_through_crashes_compaction_and_snapshots(
    seeds: range, monkeypatch: pytest.MonkeyPatch
) -> None:
    for seed in seeds:
        choice = random.Random(-seed).choice
        monkeypatch.setattr(spans, "SPAN_KEYS", choice((1, 2, 4, 8)))
        monkeypatch.setattr(spans, "GAPS_KEPT", choice((0, 1)))
        monkeypatch.setattr(spans, "SPAN_RANGES", choice((1, 2, 1000)))
        monkeypatch.setattr(dead_ranges, "RANGE_DELETIONS", choice((2, 5, 128)))
        monkeypatch.setattr(live, "PART_SPANS", choice((1, 32)))
        monkeypatch.setattr(live, "ROWS_TOGETHER", choice((3, 512)))
        monkeypatch.setattr(live, "REINDEX_ROWS_MAX", choice((3, 10, 100)))
        monkeypatch.setattr(live, "REPLAY_KEYS_MAX", choice((0, 30, 10_000)))
        monkeypatch.setattr(live, "LISTED_BYTES_MAX", choice((500, 1 << 20, 1 << 20)))
        monkeypatch.setattr(spans, "DELETION_BYTES", choice((20, 512)))
        monkeypatch.setattr(copies, "KEYS_MIN", 1)
        monkeypatch.setattr(copies, "LOOKUP_BYTES", choice((100, 10**6)))
        monkeypatch.setattr(copies, "PIECE_KEYS", choice((1, 2, 64)))
        monkeypatch.setattr(copies, "SAMPLE_STEP", 1)
        monkeypatch.setattr(copies, "DROP_DIVISOR", choice((0, 0, 2)))
        monkeypatch.setattr("journal.space.versions.TOMBSTONES_CACHED_MAX", choice((0, 5, 1000)))
        monkeypatch.setattr("journal.space.versions.ITERATED_DELETIONS_MAX", choice((0, 4, 1000)))
        monkeypatch.setattr("journal.space.recent.RUNS_UNMERGED", choice((2, 24)))
        monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", choice((100, 1000, 1 << 20)))
        for module in ("reached", "conditions"):
            monkeypatch.setattr(f"journal.space.{module}.FOLD_SCAN_RECORDS_MAX", (20, 1000)[seed % 2])
            monkeypatch.setattr(f"journal.space.{module}.ROWS_TOGETHER", choice((4, 512)))
        try:
            Story(seed).play(80)
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise


# -- the work of a read ---------------------------------------------------------------------


def scan_work(world: World, at: int | None = None) -> int:
    keys: list[bytes] = []
    work = work_of(world, lambda: keys.extend(scanned(world.space, *RANGE, at)))
    assert keys == LIVE
    return work


WORK_MAX = len(LIVE) * 3 // 2


@pytest.mark.usefixtures("small_spans")
@pytest.mark.parametrize("way", ["delete", "range", "lease"])
@pytest.mark.parametrize("place", DEAD)
def test_scan_costs_by_the_live_keys_also_after_a_restart_and_after_compaction(place: str, way: str) -> None:
    world = with_live_keys()
    come_and_go(world, DEAD[place], way)
    assert scan_work(world) <= WORK_MAX, "without any background work"
    restart(world)
    assert scan_work(world) <= WORK_MAX
    compact(world)
    assert scan_work(world) <= WORK_MAX
    restart(world)
    assert scan_work(world) <= WORK_MAX


@pytest.mark.usefixtures("small_spans")
def test_scan_of_the_last_keys_passes_no_marker_of_a_revoked_lease() -> None:
    world = with_live_keys()
    commit(world, [LeaseGrant(lease, 1000) for lease in range(1, 500)])
    commit(world, [LeaseRevoke(lease) for lease in range(1, 500)])
    assert scan_work(world) <= WORK_MAX


@pytest.mark.usefixtures("small_spans")
def test_scan_of_the_recent_past_pays_only_for_the_deletions_since() -> None:
    world = with_live_keys()
    come_and_go(world, DEAD["before"][:1_960])
    then = world.space.revision
    come_and_go(world, DEAD["before"][1_960:])
    assert scan_work(world, then) <= WORK_MAX + 2 * 40


def test_page_of_the_past_ends_after_a_bounded_number_of_lookups() -> None:
    world = with_live_keys()
    then = world.space.revision
    come_and_go(world, DEAD["before"])
    world.space.page(*RANGE, then, 2_000, 1 << 20)
    assert world.space.versions._history_gets <= 1_100
    assert scanned(world.space, *RANGE, then) == LIVE


@pytest.mark.usefixtures("small_spans")
def test_range_condition_examines_at_most_twice_the_keys_changed_since_its_revision() -> None:
    world = with_live_keys()
    come_and_go(world, DEAD["before"])
    first = world.space.revision
    for number in range(100):
        commit(world, [Put(b"other%d" % number, b"")])
    for at in (0, *range(first, first + 100, 9)):  # the oldest has the most keys merged
        work = work_of(world, lambda at=at: world.space.is_unchanged([RANGE], at))  # type: ignore[misc]
        assert not at or (work <= 100 and world.space.is_unchanged([RANGE], at))


@pytest.mark.usefixtures("small_spans")
@pytest.mark.parametrize("place", DEAD)
def test_old_range_condition_and_range_delete_skip_compacted_keys(
    place: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", 1000)
    world = with_live_keys()
    come_and_go(world, DEAD[place])
    compact(world)
    then = world.space.revision
    commit(world, [Put(b"other%d" % number, b"") for number in range(300)])
    assert world.space._recent.floor > then
    verdicts = []
    conditional = Offer((Put(b"other", b""),), ranges=(RANGE,), at=then)
    assert work_of(world, lambda: verdicts.extend(world.offer(conditional))) <= WORK_MAX
    assert work_of(world, lambda: verdicts.extend(world.offer(Offer((DeleteRange(*RANGE),))))) <= 5 * len(
        LIVE
    )
    assert all(isinstance(verdict, int) for verdict in verdicts) and not scanned(world.space, *RANGE)


@pytest.mark.usefixtures("small_spans")
def test_compaction_keeps_the_tombstones_of_a_span_that_waits_to_be_reindexed() -> None:
    world = with_live_keys()
    commit(world, [Put(key, b"") for key in DEAD["between"]])
    commit(world, [DeleteRange(key + b"-", key + b".") for key in LIVE])
    compact(world)
    index_all(world)
    assert scan_work(world) <= WORK_MAX


@pytest.mark.usefixtures("small_spans")
def test_keys_that_are_deleted_again_and_again_make_their_span_listed() -> None:
    """LevelDB keeps each version until it compacts them, but reindexing sees only the last."""
    world = with_live_keys()
    for _ in range(2 * spans.SPAN_KEYS):
        come_and_go(world, [b"p/m0050-"])
        index_all(world)
    assert b"p/m0050" in listed_keys(world.space)


@pytest.mark.usefixtures("small_spans")
def test_key_that_each_slot_deletes_and_creates_again_becomes_listed_and_stays_so() -> None:
    world, key = with_live_keys(), b"p/m0050"
    for _ in range(2 * spans.SPAN_KEYS):
        world.offer(Offer((Delete(key),)), Offer((Put(key, b""),)))
        index_all(world)
    assert key in listed_keys(world.space)
    commit(world, [Put(key + b"-%03d" % number, b"") for number in range(100)])
    assert key in listed_keys(world.space), "after its span is split"


@pytest.mark.usefixtures("small_spans")
@pytest.mark.parametrize("is_divided", [False, True])
@pytest.mark.parametrize("size", [10, 10_000])
def test_one_deleted_value_makes_its_span_listed_if_it_is_large(size: int, is_divided: bool) -> None:
    world, key = with_live_keys(), b"p/m0050-"
    if is_divided:
        come_and_go(world, [b"a"])
        index_all(world)
    commit(world, [Put(key, bytes(size))])
    commit(world, [Delete(key)])
    index_all(world)
    restart(world)
    listed = listed_keys(world.space)
    assert (b"p/m0050" in listed) == (size > 10) and len(listed) <= 2 * spans.SPAN_KEYS
    world.space.versions._empty_cache()
    assert not listed or not world.space.versions.is_cheaper_to_iterate(listed[:4])


@pytest.mark.usefixtures("small_spans")
def test_uncached_keys_among_few_deleted_ones_are_iterated_but_not_beyond_the_last() -> None:
    """A lookup in LevelDB costs ten steps of an iterator."""
    world = with_live_keys()
    come_and_go(world, [key + b"-" for key in LIVE[:-20]])
    index_all(world)
    come_and_go(world, DEAD["beyond the range"])
    compact(world)
    restart(world)
    assert set(LIVE[:-20]) <= set(listed_keys(world.space))
    looked_up, get = [], world.storage.get
    world.storage.get = lambda key: looked_up.append(key) or get(key)  # type: ignore[method-assign,func-returns-value]
    assert work_of(world, lambda: scanned(world.space, *RANGE, limit=30)) <= 2 * len(LIVE) + 20
    assert len(looked_up) <= 2 * spans.SPAN_KEYS


@pytest.mark.usefixtures("small_spans")
def test_uncached_keys_that_were_created_among_many_deleted_ones_are_not_iterated() -> None:
    world = World(storage=CountingStorage())
    come_and_go(world, DEAD["between"])
    commit(world, [Put(key, b"v") for key in LIVE])
    assert scan_work(world) <= WORK_MAX


@pytest.mark.usefixtures("small_spans")
def test_cache_keeps_only_the_newest_tombstones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.versions.TOMBSTONES_CACHED_MAX", 50)
    world = with_live_keys()
    come_and_go(world, DEAD["after"][:500])
    assert set(world.space.versions.young) == {*LIVE, *DEAD["after"][450:500]}


@pytest.mark.usefixtures("small_spans")
def test_tombstones_in_a_listed_span_count_towards_the_limit_of_an_old_condition(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Nodes without an index count them, and all nodes must reach the same verdict."""
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", 0)
    monkeypatch.setattr("journal.space.conditions.FOLD_SCAN_RECORDS_MAX", 250)
    world = with_live_keys()
    come_and_go(world, DEAD["after"][:200])
    then = world.space.revision
    commit(world, [Put(b"other", b"")])
    [verdict] = world.offer(Offer((Put(b"other", b""),), ranges=(RANGE,), at=then))
    assert isinstance(verdict, Rejected) and verdict.field == "FOLD_SCAN_RECORDS_MAX"


@pytest.mark.usefixtures("small_spans")
def test_page_that_visits_deleted_keys_spans_a_bounded_number_of_tombstones() -> None:
    world = with_live_keys()
    come_and_go(world, DEAD["before"])
    page, following = world.space.page(*RANGE, None, 10, 1 << 20, visits_deleted=True)
    assert not page and following is not None and following <= DEAD["before"][4 * 10 + 1000]


# -- the work of writes and of a start ------------------------------------------------------


@pytest.mark.usefixtures("small_spans")
def test_keys_created_between_two_ranges_of_deleted_keys_do_not_stay_listed() -> None:
    world = World()
    come_and_go(world, DEAD["before"][:200] + DEAD["after"][:200])
    commit(world, [Put(b"p/m%04d" % number, b"") for number in range(1_000)])
    assert len(listed_keys(world.space)) <= 4 * spans.SPAN_KEYS


@pytest.mark.usefixtures("small_spans")
def test_splitting_and_joining_a_span_does_not_multiply_its_deletions() -> None:
    world, keys = World(), [b"job/%03d" % number for number in range(100)]
    for _ in range(10):
        commit(world, [Put(key, b"") for key in keys])
        commit(world, [Delete(key) for key in keys])
        index_all(world)
    assert 10 * len(keys) <= world.space.versions.live.deletions_between(b"", b"z") <= 2 * 10 * len(keys)


def test_key_that_is_deleted_repeatedly_has_one_dead_range() -> None:
    span = spans.Span(b"", b"", keys=[])
    for revision in (1, 2, 3):
        span.update([(b"lock", (0, revision, 0, 0, b"", 2))])
    assert span.tombstones == [(b"lock", b"lock", 3, 1)]


def test_range_that_fills_up_is_cut_so_that_its_older_tombstones_are_skipped() -> None:
    ranges = [(b"a", b"z", 1, 2)]
    keys = [b"m%04d" % number for number in range(2_000)]
    for revision, key in enumerate(keys, 2):
        dead_ranges.add(ranges, key, revision, 1)
    [(first, last, _newest, _count)] = [dead for dead in ranges if dead[2] > 2_000]
    assert 0 < sum(first <= key <= last for key in keys) <= dead_ranges.RANGE_DELETIONS


@pytest.mark.usefixtures("small_spans")
@pytest.mark.parametrize("is_restarted", [False, True])
def test_span_is_split_for_its_tombstones_until_they_are_compacted(
    is_restarted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dead_ranges, "RANGE_DELETIONS", 4)
    monkeypatch.setattr(spans, "SPAN_RANGES", 64)
    world = World()
    come_and_go(world, DEAD["before"])
    sizes = [len(span.tombstones) for span in world.space.versions.live._spans]
    assert len(sizes) > 2 and max(sizes) <= 4 * spans.SPAN_RANGES + 20
    compact(world)
    if is_restarted:
        restart(world)
    [span] = world.space.versions.live._spans
    assert len(span.tombstones) <= 4 * spans.GAPS_KEPT and not scrubbed(world.storage)


@pytest.mark.usefixtures("small_spans")
@pytest.mark.parametrize(("is_restarted", "rows_max"), [(False, 9), (True, 9), (False, 2)])
def test_dead_range_whose_last_key_is_compacted_does_not_lead_into_the_markers_behind_it(
    is_restarted: bool, rows_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", 100)
    world = World(storage=CountingStorage())
    commit(world, [Put(b"z", b"")])
    come_and_go(world, [b"a0", *DEAD["after"]])
    [span] = world.space.versions.live._spans
    span.tombstones = [(b"a0", DEAD["after"][0], 2, 2), *span.tombstones[2:]]
    come_and_go(world, [b"a1", b"a2", b"a3"])
    then = world.space.revision - 1
    commit(world, [Put(b"z" * 200, b"")])
    monkeypatch.setattr(live, "REINDEX_ROWS_MAX", rows_max)
    world.compact(then)
    world.flush()
    world.compact_all(100)
    if is_restarted:
        restart(world)
    rows = []
    work = work_of(world, lambda: rows.extend(world.space.versions.rows(b"a", b"q", 9, since=then)[0]))
    assert [key for key, record in rows if record != ABSENT] == [b"a1", b"a2", b"a3"]
    assert work < 20 or rows_max == 2, "only what was left unread may stay as it was"


@pytest.mark.usefixtures("small_spans")
def test_scattered_deletions_rewrite_a_constant_number_of_dead_ranges_each(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def pack_span(span: spans.Span) -> bytes:
        packed.append(len(span.tombstones))
        return original(span)

    monkeypatch.setattr(dead_ranges, "RANGE_DELETIONS", 4)
    monkeypatch.setattr(spans, "SPAN_RANGES", 64)
    world, packed, original = World(), list[int](), spans.pack_span
    keys = random.Random(1).sample(DEAD["before"] + DEAD["after"], 4_000)
    come_and_go(world, keys[:3_000])
    monkeypatch.setattr(spans, "pack_span", pack_span)
    come_and_go(world, keys[3_000:])
    assert sum(packed) < 4 * 1_000


def test_compaction_keeps_exactly_the_ranges_with_a_later_tombstone() -> None:
    span = spans.Span(b"", b"", keys=[], tombstones=[(b"a", b"b", 5, 2), (b"c", b"d", 6, 2)])
    span.compact(5)
    assert span.tombstones == [(b"c", b"d", 6, 2)]


def test_spans_whose_starts_differ_by_trailing_zeros_have_sentinels_of_their_own() -> None:
    sentinels = [spans.sentinel_key(start) for start in (b"a", b"a\0", b"a\0\0", b"a\1")]
    assert sentinels == sorted(set(sentinels)) and all(map(spans.is_sentinel, sentinels))


def test_listed_span_remembers_few_ranges_that_cover_all_its_deleted_keys() -> None:
    rng, span = random.Random(1), spans.Span(b"", b"", keys=[])
    deleted = [b"%c%d" % (rng.choice(b"axz"), rng.randrange(10**6)) for _ in range(500)]
    for revision, key in enumerate(deleted, 1):
        span.update([(key, (0, revision, *ABSENT[2:]))])
    assert len(span.used) <= 4 * spans.GAPS_KEPT and len(span.tombstones) <= 4 * spans.GAPS_KEPT
    assert all(any(span.tombstones_after(before, key, key + b"\0")) for before, key in enumerate(deleted))
    assert not any(span.tombstones_after(0, b"m", b"n"))


@pytest.mark.usefixtures("small_spans")
def test_listed_keys_stay_near_their_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "LISTED_BYTES_MAX", 1_000)
    world = with_live_keys()
    come_and_go(world, DEAD["between"])
    assert world.space.versions.live._listed_bytes <= 3_000 and scanned(world.space, *RANGE) == LIVE


@pytest.mark.usefixtures("small_spans")
def test_spans_with_few_deletions_leave_memory_for_those_with_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "LISTED_BYTES_MAX", 20_000)
    world, others = with_live_keys(), [b"a%04d" % number for number in range(1_000)]
    commit(world, [Put(key, b"") for key in others])
    commit(world, [Delete(key) for key in others[::3]])
    index_all(world)
    come_and_go(world, DEAD["between"])
    assert scan_work(world) <= WORK_MAX


@pytest.mark.usefixtures("small_spans")
def test_busy_queue_stores_its_span_seldom_and_a_start_looks_up_few_keys() -> None:
    world = with_live_keys()
    come_and_go(world, DEAD["after"][:100])
    stored: list[bytes] = []
    world.storage.on_write = lambda writes, _sync: stored.extend(key for key, _ in writes if is_of_index(key))
    for key in DEAD["after"][100:550]:
        come_and_go(world, [key])
    assert len(stored) <= 3 * (1 + 900 // live.REPLAY_KEYS_MAX)
    looked_up, get = [], world.storage.get
    world.storage.get = lambda key: looked_up.append(key[:1]) or get(key)  # type: ignore[method-assign,func-returns-value]
    restart(world)
    assert looked_up.count(CURRENT) <= live.REPLAY_KEYS_MAX and not world.space.versions.live.needs_reindex


def test_scattered_deletions_do_not_each_rewrite_a_span(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "REPLAY_KEYS_MAX", 4)
    world, keys = World(), [b"%0200d" % number for number in range(4_000)]
    commit(world, [Put(key, b"") for key in keys])
    commit(world, [Delete(key) for key in keys[::2]])
    index_all(world)
    writes: list[Write] = []
    world.storage.on_write = lambda batch, _sync: writes.extend(batch)
    for key in random.Random(1).sample(keys[1::2], 500):
        commit(world, [Delete(key)])
    assert (
        sum(len(raw or b"") for key, raw in writes if is_of_index(key)) <= 500 * 2 * live.REPLAY_LISTED_BYTES
    )


@pytest.mark.usefixtures("small_spans")
@pytest.mark.parametrize("recent_bytes", [300, 1 << 20])
def test_frequent_restarts_neither_lose_the_index_nor_lengthen_its_catching_up(
    recent_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", recent_bytes)
    world = with_live_keys()
    for first in range(0, 1_000, 50):
        commit(world, [Put(key, b"") for key in DEAD["after"][first : first + 50]])
        assert work_of(world, lambda: restart(world)) <= live.REPLAY_KEYS_MAX + 100
        assert not world.space.versions.live.needs_reindex


@pytest.mark.usefixtures("small_spans")
def test_newly_listed_keys_are_put_in_the_cache() -> None:
    world = with_live_keys()
    restart(world)
    come_and_go(world, DEAD["between"])
    index_all(world)
    storage = world.storage
    assert isinstance(storage, CountingStorage)
    before = storage.reads
    assert scanned(world.space, *RANGE) == LIVE and storage.reads - before <= 2 * spans.SPAN_KEYS


# -- the migration, and a wrong index -------------------------------------------------------


@pytest.mark.usefixtures("small_spans")
def test_migration_continues_after_a_kill_at_every_step() -> None:
    old = with_live_keys(Unindexed)
    come_and_go(old, DEAD["between"])
    assert not index_keys(old.storage) and scan_work(old) > 2_000
    world, steps = World(storage=old.storage), 0
    while world.space.versions.live.needs_reindex:
        writes: list[Write] = []
        assert work_of(world, lambda: writes.extend(world.space.index_step())) <= 2 * live.REINDEX_ROWS_MAX  # noqa: B023
        world.storage.write_now(writes, sync=True)
        restart(world)
        assert scanned(world.space, *RANGE) == LIVE
        steps += 1
        assert steps <= 2_100 // live.REINDEX_ROWS_MAX + 2, "no step is repeated"
    assert scan_work(world) <= WORK_MAX and not world.space.versions.live.needs_merge


@pytest.mark.usefixtures("small_spans")
def test_migration_of_a_compacted_key_space_asks_for_a_merge_until_that_is_done() -> None:
    old = with_live_keys(Unindexed)
    come_and_go(old, DEAD["before"][:100])
    compact(old)
    world = World(storage=old.storage)
    index_all(world)
    restart(world)
    assert world.space.versions.live.needs_merge


@pytest.mark.usefixtures("small_spans")
def test_index_that_is_ahead_of_the_key_space_is_discarded() -> None:
    """An earlier release may rebuild the key space from a part of the log, and leave the index as it is."""
    world = with_live_keys()
    earlier = world.storage.crashed()
    come_and_go(world, DEAD["after"][:20])
    commit(world, [Delete(key) for key in LIVE[:60]])
    index_all(world)
    earlier.write_now(list(world.storage.iterate(SPANS, family_end(SPANS))), sync=True)
    assert scanned(Space.load(earlier), *RANGE) == LIVE


@pytest.mark.usefixtures("small_spans")
@pytest.mark.parametrize("fault", ["does not list the live key", "lacks the deletion", "lacks the change"])
def test_scrub_finds_a_span_that_would_hide_a_key(fault: str) -> None:
    world = with_live_keys()
    come_and_go(world, DEAD["between"])
    assert not scrubbed(world.storage)
    span = next(span for span in spans.read_spans(world.storage) if span.keys)
    if "live" in fault:
        span.keys = span.keys and span.keys[1:]
    elif "change" in fault:
        span.copy = spans.Copy(0, 0, [], set(), 0)
    else:
        span.deleted_at = 0
    world.storage.write_now([(spans.span_key(span.start), spans.pack_span(span))], sync=True)
    errors = scrubbed(world.storage)
    assert errors and all(fault in error for error in errors)


def test_small_slots_reindex_only_the_share_of_their_deletions() -> None:
    world, keys = World(storage=CountingStorage()), [b"k%05d" % number for number in range(10_000)]
    commit(world, [Put(key, b"") for key in keys])
    work = work_of(world, lambda: [commit(world, [Delete(key)]) for key in keys[-300:]])
    assert 300 * live.REINDEX_ROWS_PER_DELETION <= work < 300 * 10


def test_large_slot_leaves_most_reindexing_to_the_background(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "REINDEX_SLOT_ROWS_MAX", 500)
    world, keys = World(storage=CountingStorage()), [b"k%05d" % number for number in range(10_000)]
    commit(world, [*(Put(key, b"") for key in keys), Delete(keys[0])])
    assert work_of(world, lambda: commit(world, [DeleteRange(keys[-1_000], b"l")])) < 3_000


def test_slots_that_delete_large_values_keep_up_with_reindexing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "REINDEX_BYTES_MAX", 400_000)
    world, keys = World(), [b"k%03d" % number for number in range(100)]
    for key in keys:
        commit(world, [Put(key, bytes(100_000))])
    commit(world, [Delete(key) for key in keys[:50]])
    for key in keys[50:]:
        commit(world, [Delete(key)])
    assert world.space.versions.live.span_of(keys[45]).keys is not None


def test_step_of_reindexing_passes_few_large_deleted_values(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "REINDEX_BYTES_MAX", 100_000)
    world, keys = World(), [b"k%03d" % number for number in range(100)]
    for key in keys:
        commit(world, [Put(key, bytes(10_240))])
    index_all(world)
    commit(world, [Delete(key) for key in keys])
    index, works = world.space.versions.live, []
    while index.needs_reindex:
        works.append(index.reindex())
    assert len(works) == 10 and min(works) > 30
