"""Lagging tails and watches get exactly what a lone reader of the whole log gets, and share the work."""

import random
from dataclasses import replace
from itertools import pairwise
from unittest.mock import Mock, patch

import pytest

from journal import decoding
from journal.commits import commits, interest
from journal.errors import RecordDamaged, RevisionCompacted
from journal.node.fold import log_index, summaries, summarizer, tails
from journal.node.fold.summarizer import Summarizer
from journal.node.fold.tails import TailHub
from journal.offers import Adjust, Delete, DeleteRange, LeaseGrant, LeaseRevoke, Offer, Put
from journal.paxos.messages import AcceptedValue
from journal.rpc.etcd import encoding, events, keys, shared_heads
from journal.rpc.etcd.events import Cursor, Events, WatchSpec
from journal.rpc.etcd.view import fill
from journal.rpc.pb import etcd_pb2 as pb
from journal.space import older, passes
from journal.storage.log import LogStore
from journal.storage.records import ACCEPTED, HISTORY, OUTCOME, number_key
from journal.types import Ballot
from tests.journal.space.world import LIMITS, World, batch, entry
from tests.support.journal.interpreted import interpret

KEYS = [b"etcd/" + key for key in (b"a", b"a\0", b"a/1", b"a/2", b"b", b"b/1", b"c", b"rare")] + [b"other"]
WEIGHTS = [4, 2, 4, 4, 2, 2, 1, 0.2, 8]
LEASE = 2**64 - 1
ENCODINGS = [encoding, interpret(encoding)]


def interpret_passes(monkeypatch) -> None:
    """Make tails run the interpreted form of ``passes`` and ``decoding``."""
    decoder, reader = interpret(decoding), interpret(passes)
    for name in ("Change", "Commit", "_Reversal"):
        setattr(decoder, name, getattr(decoding, name))
    reader.commits = decoder.commits
    for module in (tails, log_index, older):
        for name, function in vars(module).items():
            if getattr(function, "__module__", "") == passes.__name__:
                monkeypatch.setattr(module, name, getattr(reader, name))


class Journal:
    """A key space with its ``TailHub``, and the plain list of all commits to compare with."""

    def __init__(self, recent_bytes: int = 0, *, summarizes: bool = False) -> None:
        self.world, self.commits = World(log_reach_bytes=1 << 20), []
        self._limits = replace(LIMITS, tail_recent_bytes_max=recent_bytes)
        self.summarizes = False
        self.restart()
        self.summarizes = summarizes

    def restart(self) -> None:
        if self.summarizes:
            self.flush()
        self.world.flush()
        self.world.crash()
        self.space = self.world.space
        self.hub = TailHub(self.space, LogStore(self.world.storage, LIMITS), self._limits)
        self.events = Events(self.space, self.hub.summaries)
        self.summarizer, self.flushed = Summarizer(self.space, self.hub), self.space.applied

    def offer(self, *offers: Offer, **options) -> None:
        folded = self.world.fold(value := entry(batch(*offers, **options)))
        self.commits += commits(folded.slot, value, folded.outcome)
        self.hub.publish(AcceptedValue(folded.slot, Ballot.ZERO, value), folded)

    def flush(self) -> None:
        self.world.flush()
        self.flushed = self.space.applied
        self.hub.flushed(self.flushed)
        while self.summarizes and self.summarize_step():
            pass

    def summarize_step(self) -> bool:
        if is_due := self.summarizer.is_due(self.flushed):
            self.world.storage.write_now(self.summarizer.step(self.flushed), sync=True)
        return is_due

    def watch(self, prefixes=(), exact=(), after=0):
        return self.hub.watch(interest(prefixes, exact), lambda: None, after)

    def catch_up(self, watches, *, searches=False) -> tuple[list[list[int]], int]:
        """Serve ``watches`` round-robin; return the revisions that each got, and the number of steps."""
        revisions, steps = [[] for _ in watches], 0
        while any(watch.first is not None for watch in watches):
            for watch, received in zip(watches, revisions, strict=True):
                if watch.first is not None:
                    chunk = self.hub.take(watch, 1 << 18, searches=searches)
                    received += [commit.revision for commit in watch.interest.of(chunk.commits)]
                    steps += 1
        return revisions, steps


def random_offer(rng: random.Random) -> Offer:
    def mutation():
        key, kind = rng.choices(KEYS, WEIGHTS)[0], rng.random()
        if kind < 0.05:
            return DeleteRange(key[: rng.choice([5, 9])], key + b"\xff")
        return Delete(key) if kind < 0.3 else Put(key, rng.randbytes(rng.choice([0, 3, 200])))

    if rng.random() < 0.15:  # changes that only the outcome has in full
        key = rng.choice(KEYS)
        grant = LeaseGrant(LEASE, 1000), Put(key, b"\x80", LEASE)
        count, revoke = (Adjust(key, {"count": 1}),), (LeaseRevoke(LEASE),)
        return Offer(rng.choice([grant, grant + count, grant + revoke, revoke, count, count + revoke]))
    expect = ((b"absent", 1),) if rng.random() < 0.1 else ()
    return Offer(tuple(mutation() for _ in range(rng.choice([1, 1, 2, 5]))), expect=expect)


class Tail:
    """A filtered tail, which checks each chunk against the plain list of commits."""

    def __init__(self, journal: Journal, rng: random.Random, after: int) -> None:
        self.journal, self.position = journal, after
        prefixes = rng.sample([b"etcd/a/", b"etcd/b", b"o", b"none"], rng.randrange(3))
        self.watch = journal.watch(prefixes, rng.sample(KEYS, rng.randrange(3)), after)

    def step(self, rng: random.Random) -> None:
        until = rng.choice([None, None, self.watch.first + rng.randrange(9)])
        chunk = self.journal.hub.take(self.watch, rng.choice([1, 500, 10**6]), until=until)
        if chunk.last >= chunk.first and rng.random() < 0.1:
            self.journal.hub.rewind(self.watch, chunk.first)
        else:
            self.check(chunk.commits, chunk.last)

    def check(self, received, last: int) -> None:
        matching = self.watch.interest.of
        assert matching(received) == matching(self.journal.commits[self.position : last])
        self.position = last


class EtcdWatch:
    """An etcd watch, which checks its events against reads of the key space."""

    def __init__(self, journal: Journal, rng: random.Random, after: int) -> None:
        self.journal, self.position = journal, after
        span = keys.span(
            *rng.choice([(b"a", b""), (b"rare", b""), (b"a", b"b"), (b"a/", b"c"), (b"a", b"\0")])
        )
        puts, deletes = rng.choice([(True, True), (True, True), (True, False), (False, True)])
        self.spec = WatchSpec(span, after + 1, puts, deletes, rng.random() < 0.5, fragment=False)
        self.watch = journal.hub.watch(self.spec.interest, lambda: None, after, [span])
        self.cursor = Cursor()

    def step(self, rng: random.Random) -> None:
        chunk = self.journal.hub.take(self.watch, rng.choice([1, 500, 10**6]), searches=rng.random() < 0.9)
        for response in filter(None, self.journal.events.responses(self.spec, self.cursor, chunk)):
            if rng.random() < 0.1:  # as when it has to wait for the send budget
                self.journal.hub.rewind(self.watch, response.first)
                return
            self.check(pb.WatchResponse.FromString(b"".join(response.events)).events, response.last)
        self.check([], chunk.last)

    def check(self, received, last: int) -> None:
        space, spec, expected = self.journal.space, self.spec, []
        for commit in self.journal.commits[max(self.position, space.compacted) : last]:
            for key, value, _lease in commit.changes:
                if spec.span[0] <= key < spec.span[1] and (spec.deletes if value is None else spec.puts):
                    before, record = space.get(key, commit.revision - 1), space.get(key, commit.revision)
                    event = pb.WatchResponse().events.add()
                    event.kv.key, event.kv.mod_revision = keys.outside(key), commit.revision
                    event.type = event.PUT if record else event.DELETE
                    for message, content in ((event.kv, record), (event.prev_kv, spec.prev_kv and before)):
                        if content:
                            fill(message, key, content)
                    expected += [event] * bool(before or record)
        assert list(received) == expected
        self.position = last


@pytest.mark.parametrize(
    "seed", [*range(12), *[pytest.param(n, marks=pytest.mark.long) for n in range(12, 60)]]
)
def test_readers_that_catch_up_together_get_what_a_lone_reader_gets(monkeypatch, seed) -> None:
    rng = random.Random(seed)
    for module, name, values in (
        (tails, "NEAR_BYTES_MAX", [-1, 500]),
        (tails, "SEARCH_COST_MIN", [0, 256, 10**6, 10**6]),
        (tails, "SEARCH_STEP_COST", [0, 1000]),
        (log_index, "STEP_WORK_MAX", [1, 60, 6000]),
        (log_index, "STRETCHES_BYTES_MAX", [0, 5000, 10**6]),
        (log_index, "DECODED_BYTES_MAX", [0, 5000, 10**6]),
        (log_index, "LEAD_BYTES_MAX", [0, 10**6]),
        (events, "ENCODED_BYTES_MAX", [0, 3000, 10**6]),
        (events, "MESSAGE_BYTES", [1, 10**6]),
        (events, "PAUSE_WORK", [1, 32]),
        (events, "BULK_WORK_MIN", [1, 1, 32]),
        (events, "BULK_EVENT_BYTES", [768, 10**6]),
        (events, "encoding", ENCODINGS),
        (log_index, "SAMPLE_CHANGES", [1, 64]),
        (log_index, "SKIM_BYTES_MAX", [0, 10**6]),
        (log_index, "LOOKUP_DIVISOR", [0, 3]),
        (events, "SCATTERED_SLOTS", [0, 2]),
        (events, "SUMMARY_REVISIONS", [0, 64, 64]),
        (events, "BULK_BYTES_MAX", [2000, 10**6, 10**6]),
        (log_index, "UNPLACED_DIVISOR", [0, 8]),
        (log_index, "LONG_SLOT_BYTES", [0, 300]),
        (summarizer, "LONG_BYTES", [0, 300, 10**6]),
        (summarizer, "FOLLOWING_DIVISOR", [1, 16]),
        (log_index, "LONG_SLOTS_BYTES_MAX", [0, 10**6]),
        (summarizer, "INLINE_BYTES_MAX", [0, 2_048]),
        (shared_heads, "CACHE_BYTES_MAX", [0, 10**6]),
        (shared_heads, "encoding", ENCODINGS),
        (shared_heads, "PAUSE_WORK", [1, 4_000]),
        (shared_heads, "READ_BYTES_MIN", [0, 10**6]),
        (log_index, "ENTRIES_BYTES_MAX", [1, 10**6]),
        (tails, "FEW_CHANGES_DIVISOR", [0, 32]),
        (tails, "FEW_KEYS_MIN", [1, 8]),
        (summarizer, "SMALL_SLOT", [2, 16]),
        (summarizer, "RUN_SLOTS_MIN", [1, 3]),
        (summarizer, "RUN_SLOTS_MAX", [3, 20]),
        (summarizer, "STEP_SLOTS", [1, 64]),
        (summarizer, "STEP_PUTS", [2, 128]),
        (summarizer, "STEP_BYTES", [1, 10**6]),
        (summaries, "CACHE_BYTES_MAX", [0, 10**6]),
    ):
        monkeypatch.setattr(module, name, rng.choice(values))
    if seed % 4 > 1:
        interpret_passes(monkeypatch)
    journal, readers = Journal(rng.choice([0, 2000, 10**6]), summarizes=seed % 5 > 2), []

    def write() -> None:
        journal.offer(*[random_offer(rng) for _ in range(rng.choice([1, 1, 6]))])
        if rng.random() < 0.5:
            journal.flush()

    def step(reader) -> None:
        try:
            reader.step(rng)
        except RevisionCompacted:
            assert reader.position < journal.space.compacted
            journal.hub.unwatch(reader.watch)
            readers.remove(reader)

    for _ in range(40):
        write()
    if seed % 2:
        journal.restart()
    for turn in range(400):
        space, pending = journal.space, [reader for reader in readers if reader.watch.first is not None]
        if 0 < seed % 5 <= 2:  # the summaries come late, while readers and a compaction pass them
            journal.summarize_step()
        if turn == 150 and seed % 3 == 0:
            journal.world.compact(rng.randrange(space.revision // 2))
            journal.world.compact_all(50)
            journal.world.trim_step(rng.choice([2, 100]))
            journal.flush()
        elif (action := rng.random()) < 0.06:
            after = rng.choice([space.compacted, rng.randint(space.compacted, space.revision)])
            readers.append(rng.choice([Tail, EtcdWatch])(journal, rng, after))
        elif action < 0.12:
            write()
        elif action < 0.14:
            journal.world.trim_step(2)
            journal.flush()
        elif pending:
            step(rng.choice(pending))
    while pending := [reader for reader in readers if reader.watch.first is not None]:
        step(pending[0])
    for reader in readers:
        reader.check([], journal.space.revision)
    assert not journal.hub._lagging
    cache = journal.hub._index._stretches
    stretches = [cache.starting_at(first)[:2] for first in cache._firsts]
    assert all(earlier[1] < later[0] for earlier, later in pairwise(stretches))


@pytest.mark.parametrize("family", [ACCEPTED, OUTCOME])
@pytest.mark.parametrize("damaged", [None, b"", b"garbage"])
@pytest.mark.parametrize("prefixes", [[], [b"k"], [b"skimmed"]])
def test_tail_stops_at_a_damaged_slot_instead_of_skipping_it(family, damaged, prefixes) -> None:
    journal = Journal()
    for _ in range(9):
        journal.offer(Offer((Put(b"k", b""),)))
    journal.flush()
    journal.world.storage.write_now([(number_key(family, 4), damaged)], sync=True)
    watch = journal.watch(prefixes)
    journal.hub._log.on_damage = on_damage = Mock()
    with pytest.raises(RecordDamaged):
        journal.catch_up([watch])
    assert watch.first <= 4
    assert on_damage.called == (family == ACCEPTED)


@pytest.fixture
def decode(monkeypatch) -> Mock:
    """Counts the slots that are decoded for tails."""
    monkeypatch.setattr(passes, "commits", spy := Mock(wraps=commits))
    return spy


def restarted(slots: int, keys_of) -> Journal:
    journal = Journal()
    for slot in range(slots):
        journal.offer(*[Offer((Put(key, b"value"),)) for key in keys_of(slot)])
    journal.restart()
    return journal


@pytest.mark.parametrize("searches", [False, True])
def test_crowd_with_busy_keys_decodes_each_slot_once_even_if_the_log_exceeds_the_caches(
    monkeypatch, decode, searches
) -> None:
    monkeypatch.setattr(log_index, "STEP_WORK_MAX", 35)  # one slot
    monkeypatch.setattr(log_index, "STRETCHES_BYTES_MAX", 30_000)
    monkeypatch.setattr(log_index, "DECODED_BYTES_MAX", 100_000)
    monkeypatch.setattr(log_index, "LEAD_BYTES_MAX", 100_000 // 3)
    names = [b"key/%d" % number for number in range(30)]
    journal = restarted(40, lambda _slot: names)
    revisions, _steps = journal.catch_up([journal.watch(exact=[key]) for key in names], searches=searches)
    assert revisions == [list(range(first, 1201, 30)) for first in range(1, 31)]
    assert decode.call_count == 40


def test_tails_that_arrive_one_after_another_skip_the_indexed_log_in_one_step(monkeypatch, decode) -> None:
    monkeypatch.setattr(log_index, "STEP_WORK_MAX", 100)
    monkeypatch.setattr(log_index, "DECODED_BYTES_MAX", 0)
    journal = restarted(200, lambda slot: [b"%d/key" % slot])
    monkeypatch.setattr(log_index, "SKIM_BYTES_MAX", 10_000)
    assert journal.catch_up([journal.watch([b"none"])])[1] > 10, "a step skims a bounded part of the log"
    assert not decode.called
    assert journal.catch_up([journal.watch([b"none"])])[1] > 10, "a step decodes a bounded part of the log"
    decode.reset_mock()
    for slot in range(50, 70):
        assert journal.catch_up([journal.watch([b"%d/" % slot], after=slot - 50)]) == ([[slot + 1]], 1)
    assert decode.call_count == 20


@pytest.mark.parametrize(
    "span", [(b"own/1", b"own/2"), (b"own/1", b"own/1\0"), (b"own/0", b"own/5"), (b"own/", b"own0")]
)
def test_first_lone_tail_decodes_only_the_slots_that_spell_out_its_keys(decode, span) -> None:
    journal = restarted(100, lambda slot: [b"own/1" if slot % 50 == 9 else b"else"])
    journal.offer(Offer((DeleteRange(b"o", b"p"),)))  # only the outcome names the key
    journal.restart()
    watch = journal.hub.watch(interest([b"own/"]), lambda: None, 0, [span])
    assert journal.catch_up([watch]) == ([[10, 60, 101]], 1)
    assert decode.call_count == 3


@pytest.mark.parametrize("wanted", [{"exact": [b"own/100"]}, {"prefixes": [b"own/"]}])
def test_watch_of_quiet_keys_decodes_only_their_slots_after_a_restart(decode, wanted) -> None:
    journal = restarted(200, lambda slot: [b"own/100" if slot % 50 == 9 else b"other"])
    assert journal.catch_up([journal.watch(**wanted, after=10)], searches=True) == ([[60, 110, 160]], 1)
    assert decode.call_count == 3


def test_watches_that_arrive_one_after_another_stop_searching_once_a_pass_would_have_been_cheaper() -> None:
    journal = restarted(20, lambda slot: [b"%d" % key if slot < 5 else b"other" for key in range(100)])
    for key in range(4):
        assert not journal.hub._index.covers(1)
        journal.catch_up([journal.watch(exact=[b"%d" % key])], searches=True)
    assert journal.hub._index.covers(1)


def test_watch_that_is_rewound_gets_its_commit_again_in_the_next_step(monkeypatch) -> None:
    monkeypatch.setattr(tails, "SEARCH_STEP_COST", 0)
    journal = restarted(2, lambda slot: [b"%d" % key for key in range(1 if slot else 50)])
    watch = journal.watch([b"0", b"1"], after=50)
    assert journal.catch_up([watch], searches=True) == ([[51]], 2)
    journal.hub.rewind(watch, 51)
    assert journal.catch_up([watch], searches=True) == ([[51]], 1)


def test_crowd_does_not_scan_a_large_range_once_for_each_watch(monkeypatch) -> None:
    monkeypatch.setattr(tails, "SEARCH_COST_MIN", 0)
    journal = restarted(20, lambda slot: [b"%d/%d" % (slot > 3, 100 * slot + key) for key in range(100)])
    monkeypatch.setattr(log_index.LogIndex, "covers", lambda *_arguments: False)
    monkeypatch.setattr(journal.space.versions, "rows", rows := Mock(wraps=journal.space.versions.rows))
    journal.catch_up([journal.watch([b"0/"], after=400) for _ in range(20)], searches=True)
    assert rows.call_count < 20 * 400 / 16 / 2


@pytest.mark.parametrize("prev_kv", [False, True])
def test_old_versions_are_looked_up_once_for_each_key_and_events_are_built_once(monkeypatch, prev_kv) -> None:
    journal = restarted(30, lambda _slot: [b"etcd/a", b"etcd/b"])
    spec = WatchSpec(keys.ALL, 5, puts=True, deletes=True, prev_kv=prev_kv, fragment=False)
    monkeypatch.setattr(journal.space, "get", get := Mock(wraps=journal.space.get))
    versions = journal.space.versions
    monkeypatch.setattr(versions, "superseded_at", step_back := Mock(wraps=versions.superseded_at))
    for lead in range(1, 10):  # each watch builds a few events more than the one before
        watch, cursor, count = journal.hub.watch(spec.interest, lambda: None, 4), Cursor(), 0
        for step in range(1, 4):
            chunk = journal.hub.take(watch, 10**6, until=4 + 2 * step * lead)
            count += sum(len(each.events) for each in journal.events.responses(spec, cursor, chunk) if each)
        assert count == 6 * lead
    assert (get.call_count, step_back.call_count) == ((2, 0) if prev_kv else (0, 2))


@pytest.mark.parametrize(("value_bytes", "pauses"), [(0, 320 // events.PAUSE_WORK - 1), (70_000, 319)])
def test_building_events_pauses_by_the_work_done_and_trims_the_record_cache(monkeypatch, value_bytes, pauses):
    journal = Journal()
    for slot in range(32):
        journal.offer(Offer(tuple(Put(b"etcd/%d/%d" % (slot, key), bytes(value_bytes)) for key in range(10))))
    spec = WatchSpec(keys.ALL, 1, puts=True, deletes=True, prev_kv=False, fragment=False)
    chunk = journal.hub.read(0, 10**9)
    monkeypatch.setattr(journal.space.versions, "trim", trim := Mock())
    assert [*journal.events.responses(spec, Cursor(), chunk)].count(None) == trim.call_count == pauses


def receive(journal: Journal, after: int, *, prev_kv: bool = False, fragment: bool = False) -> list:
    """Return the responses and pauses of a watch of all keys that catches up, and check its events."""
    watch = EtcdWatch(journal, random.Random(0), after)
    journal.hub.unwatch(watch.watch)
    watch.spec = spec = WatchSpec(keys.ALL, after + 1, True, True, prev_kv, fragment)
    position, responses = journal.hub.watch(spec.interest, lambda: None, after), []
    with patch.object(journal.space.versions, "current", wraps=journal.space.versions.current) as current:
        while position.first is not None:
            responses += journal.events.responses(spec, watch.cursor, journal.hub.take(position, 1 << 18))
    journal.lookups = current.call_count
    journal.hub.unwatch(position)
    encoded = b"".join([event for response in filter(None, responses) for event in response.events])
    watch.check(pb.WatchResponse.FromString(encoded).events, journal.space.revision)
    return responses


@pytest.mark.parametrize("encoder", ENCODINGS, ids=["as built", "interpreted"])
def test_lone_watch_that_receives_everything_looks_up_no_key_and_fills_no_cache(monkeypatch, encoder) -> None:
    monkeypatch.setattr(events, "encoding", encoder)
    rng, journal = random.Random(1), Journal()
    for slot in range(100):
        offers = [random_offer(rng).mutations for _ in range(rng.choice([1, 6]))]
        # Deletions come first: a key that one offer puts and then deletes needs a lookup.
        journal.offer(
            *[Offer(tuple(sorted(each, key=lambda op: isinstance(op, Put | Adjust)))) for each in offers]
        )
        if slot == 50:
            journal.restart()
    journal.restart()
    receive(journal, 7)
    assert journal.lookups == 0
    assert not journal.events._young
    assert not journal.hub._index._decoded.bytes


def test_events_that_are_built_in_bulk_are_handed_on_in_few_pieces() -> None:
    journal = restarted(100, lambda slot: [b"etcd/%d" % slot])
    spec = WatchSpec(keys.ALL, 4, puts=True, deletes=True, prev_kv=False, fragment=False)
    ((first, last, encoded),) = journal.events._events(spec, Cursor(), journal.hub.read(3, 10**6))
    assert (first, last, len(encoded)) == (4, 100, 97)


@pytest.mark.parametrize("encoder", ENCODINGS, ids=["as built", "interpreted"])
@pytest.mark.parametrize(("puts", "lookups"), [((), 0), ((Put(b"etcd/new", b""),), 41)])
def test_deletions_are_reported_without_reading_what_they_deleted(
    monkeypatch, encoder, puts, lookups
) -> None:
    monkeypatch.setattr(events, "encoding", encoder)
    journal = restarted(1, lambda _slot: [b"etcd/%d" % key for key in range(40)])
    journal.offer(Offer((Delete(b"etcd/0"),)), Offer((DeleteRange(b"etcd/", b"etcd0"), *puts)))
    journal.restart()
    monkeypatch.setattr(journal.space, "get", None)
    monkeypatch.setattr(journal.space.versions, "superseded_between", None)
    monkeypatch.setattr(
        journal.space.versions, "current", current := Mock(wraps=journal.space.versions.current)
    )
    spec = WatchSpec(keys.ALL, 41, puts=True, deletes=True, prev_kv=False, fragment=False)
    (response,) = filter(None, journal.events.responses(spec, Cursor(), journal.hub.read(40, 10**6)))
    assert (len(response.events), current.call_count) == (40 + len(puts), lookups)


def test_watch_with_prev_kv_looks_up_no_key_while_all_keys_are_new() -> None:
    journal = restarted(10, lambda slot: [b"etcd/%d/%d" % (slot, key) for key in range(10)])
    receive(journal, 0, prev_kv=True)
    assert journal.lookups == 0
    journal.offer(Offer((Put(b"etcd/0/0", b"again"),)))
    journal.restart()
    receive(journal, 0, prev_kv=True)
    assert 0 < journal.lookups <= 2


def test_events_that_are_built_in_bulk_come_with_pauses_and_in_fragments(monkeypatch) -> None:
    monkeypatch.setattr(events, "BULK_PAUSE_EVENTS", 40)
    monkeypatch.setattr(events, "MESSAGE_BYTES", 1)
    journal = Journal()
    journal.offer(*[Offer(tuple(Put(b"etcd/%d" % key, b"") for key in range(20)))] * 6)
    journal.restart()
    for fragment, count in ((False, 6), (True, 120)):
        responses = receive(journal, 0, fragment=fragment)
        assert (responses.count(None), len(responses), journal.lookups) == (3, 3 + count, 0)


@pytest.mark.parametrize("obstacle", ["size", "damage"])
def test_watch_does_without_the_superseded_versions_of_other_keys_if_large_or_damaged(obstacle) -> None:
    journal = Journal()
    journal.offer(Offer((Put(b"other", bytes(100_000 if obstacle == "size" else 0)),)))
    journal.offer(Offer((Delete(b"other"), *[Put(b"etcd/%d" % key, b"") for key in range(40)])))
    journal.restart()
    if obstacle == "damage":
        journal.world.storage.write_now([(number_key(HISTORY, 2) + b"other", b"garbage")], sync=True)
    receive(journal, 1)
    assert journal.lookups == 40


def test_watches_of_the_same_keys_try_only_once_to_read_superseded_versions_that_are_too_large() -> None:
    journal = Journal()
    journal.offer(Offer((Put(b"other", bytes(100_000)),)))
    journal.offer(Offer((Delete(b"other"), *[Put(b"etcd/%d" % key, b"") for key in range(40)])))
    journal.restart()
    versions = journal.space.versions
    with patch.object(versions, "superseded_between", wraps=versions.superseded_between) as read:
        receive(journal, 1)
        receive(journal, 1)
    assert read.call_count == 1


def test_watch_does_not_skip_a_deletion_whose_history_record_is_lost() -> None:
    journal = restarted(1, lambda _slot: [b"etcd/%d" % key for key in range(40)])
    journal.offer(Offer((DeleteRange(b"etcd/", b"etcd0"),)))
    journal.restart()
    journal.world.storage.write_now([(number_key(HISTORY, 41) + b"etcd/7", None)], sync=True)
    spec, chunk = WatchSpec(keys.ALL, 41, True, True, prev_kv=False, fragment=False), journal.hub.read(40, 1)
    assert [len(each.events) for each in journal.events.responses(spec, Cursor(), chunk) if each] == [40]
    with pytest.raises(RecordDamaged):
        list(journal.events.responses(spec._replace(prev_kv=True), Cursor(), chunk))


def test_watch_does_not_take_keys_for_new_whose_history_was_compacted_since_their_commits_were_read() -> None:
    journal = restarted(3, lambda _slot: [b"etcd/%d" % key for key in range(40)])
    chunk = journal.hub.read(40, 10**6)
    journal.world.compact(80)
    spec = WatchSpec(keys.ALL, 41, puts=True, deletes=True, prev_kv=False, fragment=False)
    with pytest.raises(RevisionCompacted):
        list(journal.events.responses(spec, Cursor(), chunk))


def test_watch_from_a_future_revision_gets_no_earlier_event_in_bulk() -> None:
    journal = restarted(1, lambda _slot: [b"etcd/%d" % key for key in range(80)])
    spec = WatchSpec(keys.ALL, 41, puts=True, deletes=True, prev_kv=False, fragment=False)
    (response,) = filter(None, journal.events.responses(spec, Cursor(), journal.hub.read(0, 10**6)))
    assert response.first == 41


def test_crowd_that_receives_everything_decodes_each_slot_once(decode) -> None:
    journal = restarted(20, lambda _slot: [b"key"])
    assert journal.catch_up([journal.watch([b"k"]) for _ in range(3)])[0] == [list(range(1, 21))] * 3
    assert decode.call_count == 20


def test_watch_with_prev_kv_keeps_track_of_previous_values_across_a_chunk_of_new_keys(monkeypatch) -> None:
    journal = restarted(4, lambda slot: [b"etcd/%d" % key for key in range(40)] if slot == 2 else [b"etcd/a"])
    spec, cursor = WatchSpec(keys.ALL, 2, puts=True, deletes=True, prev_kv=True, fragment=False), Cursor()
    monkeypatch.setattr(journal.space, "get", get := Mock(wraps=journal.space.get))
    for after in (1, 2, 42):
        assert any(list(journal.events.responses(spec, cursor, journal.hub.read(after, 1))))
    assert get.call_count == 1


@pytest.mark.parametrize(("bytes_max", "reads"), [(10**6, 1), (100, 11)])
def test_watches_that_divide_large_slots_read_the_superseded_versions_once(monkeypatch, bytes_max, reads):
    """If that is over the limit, none tries it again, and each tries only its own smaller limit."""
    monkeypatch.setattr(tails, "NEAR_BYTES_MAX", -1)
    monkeypatch.setattr(events, "BULK_BYTES_MAX", bytes_max)
    monkeypatch.setattr(shared_heads, "READ_BYTES_MIN", 0)
    journal = Journal()
    for _ in range(3):
        journal.offer(Offer(tuple(Put(b"etcd/%03d" % key, b"") for key in range(1_000))))
    journal.restart()
    versions, checkers = journal.space.versions, []
    monkeypatch.setattr(versions, "superseded_between", between := Mock(wraps=versions.superseded_between))
    for digit in range(10):
        checkers.append(checker := EtcdWatch(journal, random.Random(0), 0))
        journal.hub.unwatch(checker.watch)
        checker.spec = WatchSpec(keys.span(b"%d" % digit, b"%d~" % digit), 1, True, True, False, False)
        checker.watch = journal.hub.watch(checker.spec.interest, lambda: None, 0, [checker.spec.span])
    for checker in checkers:
        chunk = journal.hub.take(checker.watch, 10**6)._replace(readers=10)
        (response,) = filter(None, journal.events.responses(checker.spec, checker.cursor, chunk))
        checker.check(pb.WatchResponse.FromString(b"".join(response.events)).events, 3)
    assert between.call_count == reads


def read_shared(shared, wanted, span, bytes_max):
    reading = shared.superseded_in(wanted, span, bytes_max)
    try:
        while True:
            next(reading)
    except StopIteration as end:
        return end.value


def test_shared_versions_are_read_only_between_cached_parts_and_again_with_a_higher_limit(monkeypatch):
    monkeypatch.setattr(shared_heads, "READ_BYTES_MIN", 0)
    journal, span = restarted(30, lambda _slot: [b"key"]), (b"k", b"l")
    versions, shared = journal.space.versions, shared_heads.SharedHeads(journal.space)
    expected = versions.superseded_between(1, 30, 10**6)
    monkeypatch.setattr(versions, "superseded_between", between := Mock(wraps=versions.superseded_between))
    assert read_shared(shared, journal.commits, span, 30) is None
    assert read_shared(shared, journal.commits[10:20], span, 10**4)
    assert read_shared(shared, journal.commits, span, 30_000) == expected
    reads = [(1, 30, 30), (11, 20, 10**4), (1, 10, 10**4), (21, 30, 10**4)]
    assert [call.args for call in between.call_args_list] == reads


@pytest.mark.parametrize("are_stored_whole", [False, True])
def test_watches_that_each_want_one_revision_of_a_large_slot_read_it_once(monkeypatch, are_stored_whole):
    journal, names = Journal(), [b"%d" % key for key in range(500)]
    for _ in range(3):
        journal.offer(*[Offer((Put(key, b""),)) for key in names])
        journal.restart() if are_stored_whole else journal.flush()
    versions, shared = journal.space.versions, shared_heads.SharedHeads(journal.space)
    monkeypatch.setattr(versions, "superseded_between", between := Mock(wraps=versions.superseded_between))
    for index in random.Random(0).sample(range(500), 50):
        commit = journal.commits[500 + index]
        assert [*read_shared(shared, [commit], (b"0", b"a"), 1)] == [(names[index], commit.revision)]
    assert [call.args[:2] for call in between.call_args_list] == [(501, 1_000)]


def test_slots_that_are_too_large_to_share_are_tried_once_each_and_again_by_a_wide_watch(monkeypatch):
    monkeypatch.setattr(shared_heads, "READ_BYTES_MIN", 1_000)
    journal, span = Journal(), (b"0", b"a")
    for _ in range(4):
        journal.offer(*[Offer((Put(b"%d" % key, b""),)) for key in range(20)])
        journal.restart()
    versions, shared = journal.space.versions, shared_heads.SharedHeads(journal.space)
    monkeypatch.setattr(versions, "superseded_between", between := Mock(wraps=versions.superseded_between))
    pauses = sum(
        len([*shared.superseded_in([journal.commits[first + watch]], span, 1_000)])
        for watch in range(20)
        for first in (20, 40, 60)
    )
    assert between.call_count == pauses == 3
    for bytes_max in (2_000, 3_000):
        assert read_shared(shared, journal.commits[20:40], span, bytes_max) is None
    assert between.call_count == 4 and shared._failures._firsts == [21, 41, 61]
    assert len(read_shared(shared, journal.commits[20:40], span, 10_000)) == 20


def test_failed_read_rules_out_one_that_ends_in_it_but_not_one_with_twice_the_limit(monkeypatch):
    monkeypatch.setattr(shared_heads, "READ_BYTES_MIN", 0)
    journal, span = restarted(30, lambda _slot: [b"key"]), (b"k", b"l")
    versions, shared = journal.space.versions, shared_heads.SharedHeads(journal.space)
    monkeypatch.setattr(versions, "superseded_between", between := Mock(return_value=None))
    for first, bytes_max, reads in [(29, 1_000, 1), (0, 1_500, 1), (0, 2_010, 2)]:
        read_shared(shared, journal.commits[first:], span, bytes_max)
        assert between.call_count == reads


@pytest.mark.parametrize(
    "reads",
    [
        pytest.param([(0, 30, 1_000, True), (0, 10, 1_000, True), (0, 9, 1_000, False)], id="narrower"),
        pytest.param(
            [(0, 1, 1_000, True), (0, 30, 3_000, True), (0, 1, 1_000, False), (0, 30, 3_000, False)],
            id="narrow and wide in turns",
        ),
        pytest.param(
            [(0, 30, 3_000, True), (0, 1, 1_000, True), (10, 30, 2_000, False), (5, 6, 1_000, True)],
            id="only the wide one overlaps",
        ),
        pytest.param([(0, 1, 1_000, True), (0, 30, 3_000, True), (10, 20, 1_000, False)], id="widened"),
    ],
)
def test_each_failed_read_from_one_start_rules_out_overlapping_ones_below_twice_its_limit(monkeypatch, reads):
    monkeypatch.setattr(shared_heads, "READ_BYTES_MIN", 0)
    journal = restarted(30, lambda _slot: [b"key"])
    shared = shared_heads.SharedHeads(journal.space)
    for start, end, bytes_max, is_tried in reads:
        monkeypatch.setattr(journal.space.versions, "superseded_between", between := Mock(return_value=None))
        read_shared(shared, journal.commits[start:end], (b"k", b"l"), bytes_max)
        assert between.called == is_tried, (start, end)


def test_many_reads_that_decode_little_pause_too():
    journal = restarted(100, lambda slot: [b"%d" % slot])
    shared = shared_heads.SharedHeads(journal.space)
    assert sum(len([*shared.superseded_in([commit], (b"0", b"a"), 1)]) for commit in journal.commits) == 2


def test_versions_are_shared_as_soon_as_they_are_flushed():
    journal = Journal()
    for _ in range(3):
        journal.offer(Offer((Put(b"key", b""),)))
    shared = shared_heads.SharedHeads(journal.space)
    assert read_shared(shared, journal.commits, (b"k", b"l"), 10**6) is None
    journal.flush()
    assert len(read_shared(shared, journal.commits, (b"k", b"l"), 10**6)) == 2


@pytest.mark.parametrize("is_compacted", [False, True])
def test_crowd_pauses_between_reads_of_versions_and_notices_a_compaction(monkeypatch, is_compacted):
    monkeypatch.setattr(shared_heads, "PAUSE_WORK", 40)
    journal = restarted(4, lambda _slot: [b"etcd/%d" % key for key in range(40)])
    checker = EtcdWatch(journal, random.Random(0), 40)
    checker.spec = WatchSpec(keys.ALL, 41, puts=True, deletes=True, prev_kv=False, fragment=False)
    assert read_shared(journal.events._shared_heads, journal.commits[120:], keys.ALL, 10**6)
    responses = journal.events.responses(
        checker.spec, Cursor(), journal.hub.read(40, 10**6)._replace(readers=2)
    )
    assert next(responses) is None
    if is_compacted:
        journal.world.compact(120)
        journal.world.compact_all(50)
        with pytest.raises(RevisionCompacted):
            list(responses)
    else:
        pause, response = responses
        assert pause is None
        checker.check(pb.WatchResponse.FromString(b"".join(response.events)).events, 160)
