"""Readers of a backlog of small slots read only the slots that concern them, and miss none."""

from unittest.mock import Mock

import msgpack
import pytest

from journal.commits import interest
from journal.errors import RecordDamaged, RevisionCompacted
from journal.node.fold import log_index, summaries, summarizer, tails
from journal.offers import Adjust, Delete, DeleteRange, Offer, Put
from journal.rpc.etcd import events, keys
from journal.rpc.etcd.events import WatchSpec
from journal.rpc.pb import etcd_pb2 as pb
from journal.space import older, passes
from journal.storage.log import LogStore
from journal.storage.records import (
    ACCEPTED,
    SUMMARY,
    family_end,
    number_key,
    number_of,
    verify_checksum,
    with_checksum,
)
from tests.journal.node.cluster import running
from tests.journal.node.test_disk import OFTEN, damage, storage_of
from tests.journal.node.test_shared_passes import EtcdWatch, Journal, restarted
from tests.journal.node.test_snapshots import SMALL, compact, load, trimmed

RUN = 40
OWN = list(range(10, 201, 10))
"""The revisions that change a key under ``etcd/own/``."""


@pytest.fixture(autouse=True)
def short_runs(monkeypatch):
    monkeypatch.setattr(summarizer, "RUN_SLOTS_MAX", RUN)
    monkeypatch.setattr(summarizer, "RUN_SLOTS_MIN", 4)
    monkeypatch.setattr(tails, "NEAR_BYTES_MAX", -1)


@pytest.fixture
def slots_read(monkeypatch) -> list[int]:
    """The slots whose entries were read from storage since the last restart, one by one or in a row."""
    slots, record, records = [], LogStore.record, LogStore.records

    def one(log, key):
        slots.append(number_of(key))
        return record(log, key)

    def several(log, first, last):
        for key, raw in records(log, first, last):
            slots.append(number_of(key))
            yield key, raw

    def restart_and_forget(journal):
        restart(journal)
        slots.clear()

    restart = Journal.restart
    monkeypatch.setattr(Journal, "restart", restart_and_forget)
    monkeypatch.setattr(LogStore, "record", one)
    monkeypatch.setattr(LogStore, "records", several)
    return slots


def quiet(slots: int = 200, restart_at: int = 0, own: bytes = b"etcd/own/") -> Journal:
    journal = Journal(summarizes=True)
    for slot in range(1, slots + 1):
        journal.offer(Offer((Put(b"%b%d" % (b"etcd/else/" if slot % 10 else own, slot % 70), b"value"),)))
        if slot == restart_at:
            journal.restart()
    journal.restart()
    return journal


def stored(storage) -> list[int]:
    return [number_of(key) for key, _raw in storage.iterate(number_key(SUMMARY, 1), family_end(SUMMARY))]


@pytest.mark.parametrize("searches", [False, True])
def test_narrow_reader_reads_only_its_entries_and_neither_searches_nor_decodes(
    monkeypatch, slots_read, searches
):
    journal = quiet()
    monkeypatch.setattr(tails.KeySearch, "scan", None)
    monkeypatch.setattr(passes, "commits", None)
    assert journal.catch_up([journal.watch([b"etcd/own/"], after=25)], searches=searches) == ([OWN[2:]], 1)
    assert slots_read == OWN[2:]


def test_watch_counts_its_keys_once_and_does_not_search_the_slots_after_the_last_summary(monkeypatch):
    journal = quiet(210)
    monkeypatch.setattr(tails, "FEW_CHANGES_DIVISOR", 0)
    monkeypatch.setattr(log_index, "STEP_WORK_MAX", 1)
    monkeypatch.setattr(journal.space.versions, "rows", rows := Mock(wraps=journal.space.versions.rows))
    assert len(journal.catch_up([journal.watch([b"etcd/else/"])], searches=True)[0][0]) == 189
    assert rows.call_count == 1


def test_watch_stops_counting_its_keys_if_their_values_are_large(monkeypatch):
    journal = quiet()
    journal.offer(Offer(tuple(Put(b"large/%d" % key, bytes(30_000)) for key in range(40))))
    monkeypatch.setattr(tails, "FEW_KEYS_MIN", 100)
    monkeypatch.setattr(journal.space.versions, "rows", rows := Mock(wraps=journal.space.versions.rows))
    journal.hub.take(journal.watch([b"large/"]), 1 << 18, until=100, searches=True)
    assert [call.args[2] for call in rows.call_args_list] == [16]


def test_lone_reader_reads_each_entry_once_however_short_its_steps(slots_read):
    journal = quiet()
    watch = journal.watch([b"etcd/"])
    while watch.first is not None:
        journal.hub.take(watch, 500)
    assert slots_read == list(range(1, 201))


def test_reader_gets_past_two_summaries_that_begin_together(monkeypatch):
    journal = quiet()
    monkeypatch.setattr(summarizer, "RUN_SLOTS_MAX", 25)
    journal.world.storage.write_now(
        [(key := number_key(SUMMARY, 25), quiet().world.storage.get(key))], sync=True
    )
    watch = journal.watch([b"etcd/own/"])
    monkeypatch.setattr(log_index, "STEP_WORK_MAX", 1)
    chunks = [journal.hub.take(watch, 1 << 18) for _ in range(40) if watch.first is not None]
    assert [commit.revision for chunk in chunks for commit in watch.interest.of(chunk.commits)] == OWN


def test_crowd_reads_each_entry_once_and_decodes_none(monkeypatch, slots_read):
    journal = quiet()
    monkeypatch.setattr(passes, "commits", None)
    assert journal.catch_up([journal.watch([b"etcd/own/"]) for _ in range(20)])[0] == [OWN] * 20
    assert slots_read == list(range(1, 201))


@pytest.mark.parametrize(("inline_max", "decoded"), [(1, RUN), (100, 0)])
def test_values_that_the_fold_computed_are_decoded_once_or_if_short_never(monkeypatch, inline_max, decoded):
    monkeypatch.setattr(summarizer, "INLINE_BYTES_MAX", inline_max)
    journal = Journal(summarizes=True)
    journal.offer(Offer((Put(b"key", b"\x80"),)))
    for _ in range(RUN - 1):
        journal.offer(Offer((Adjust(b"key", {"count": 1}),)))
    journal.restart()
    monkeypatch.setattr(passes, "commits", decode := Mock(wraps=passes.commits))
    assert journal.catch_up([journal.watch([b"key"]) for _ in range(3)])[0] == [list(range(1, RUN + 1))] * 3
    assert decode.call_count == decoded
    assert journal.hub.take(journal.watch([b"key"]), 1 << 18).commits == journal.commits


def test_short_value_beside_a_long_one_is_served_without_its_entry(slots_read):
    journal = Journal(summarizes=True)
    for slot in range(RUN):
        journal.offer(Offer((Put(b"long", bytes(20_000)), Put(b"short", b"%d" % slot))))
    journal.restart()
    watch = journal.watch([b"short"])
    watch_commits = journal.hub.take(watch, 1 << 18).commits
    assert watch_commits == watch.interest.of(journal.commits) and not slots_read


def test_crowd_reads_short_entries_in_a_row_past_a_rare_long_one(slots_read):
    journal = Journal(summarizes=True)
    for slot in range(1, RUN + 1):
        journal.offer(Offer((Put(b"own", b"") if slot % 15 else Put(b"long", bytes(200_000)),)))
    journal.restart()
    journal.catch_up([journal.watch([b"own"]) for _ in range(3)])
    assert slots_read == list(range(1, RUN + 1))


@pytest.mark.parametrize(("long_bytes", "is_log_read"), [(200_000, False), (20_000, True)])
def test_short_values_between_long_entries_are_in_the_summary_if_they_are_a_small_part(
    slots_read, long_bytes, is_log_read
):
    journal = Journal(summarizes=True)
    for slot in range(2 * RUN):
        put = Put(b"own", b"%0100d" % slot) if slot % 15 else Put(b"long", bytes(long_bytes))
        journal.offer(Offer((put,)))
    journal.restart()
    for watch in [journal.watch([b"own"]) for _ in range(3)]:
        assert journal.hub.take(watch, 1 << 18).commits == watch.interest.of(journal.commits)
    assert slots_read == (list(range(1, 2 * RUN + 1)) if is_log_read else [])
    assert len(journal.hub.summaries.reaching(1).values) <= 3 * long_bytes // summarizer.FOLLOWING_DIVISOR


def test_values_in_summaries_and_deletions_cost_a_step_no_seek(monkeypatch, slots_read):
    monkeypatch.setattr(log_index, "STEP_WORK_MAX", 200)
    journal = Journal(summarizes=True)
    journal.offer(Offer((Put(b"long", bytes(200_000)),)))
    journal.offer(Offer((Put(b"long", bytes(20_000)),)))  # which does not lower the allowance
    for slot in range(2 * RUN - 2):
        journal.offer(Offer((Delete(b"own") if slot % 2 else Put(b"own", b"value"),)))
    journal.restart()
    assert journal.hub.take(journal.watch([b"own"]), 1 << 18).last == 2 * RUN and not slots_read


def test_step_ends_after_the_summary_whose_long_entries_it_skipped(monkeypatch):
    monkeypatch.setattr(log_index, "STEP_WORK_MAX", 500)
    journal = Journal(summarizes=True)
    for slot in range(1, 2 * RUN + 1):
        journal.offer(Offer((Put(b"own", b"") if slot % 15 else Put(b"long", bytes(200_000)),)))
    journal.restart()
    assert journal.hub.take(journal.watch([b"own"]), 1 << 18).last == RUN


def test_long_entry_with_a_flipped_bit_is_not_served():
    journal = Journal(summarizes=True)
    for slot in range(RUN):
        journal.offer(Offer((Put(b"%d" % slot, bytes(5_000)),)))
    journal.restart()
    raw = journal.world.storage.get(key := number_key(ACCEPTED, 10))
    journal.world.storage.write_now([(key, raw[:2_000] + b"\1" + raw[2_001:])], sync=True)
    journal.hub._log.on_damage = Mock()
    with pytest.raises(RecordDamaged):
        journal.catch_up([journal.watch([b"9"])])


def test_summary_without_a_table_of_values_is_used(slots_read):
    journal, key = quiet(RUN), number_key(SUMMARY, RUN)
    payload = verify_checksum(key, journal.world.storage.get(key))
    shorter = payload[:8] + msgpack.packb(msgpack.unpackb(payload[8:])[:-1])
    journal.world.storage.write_now([(key, with_checksum(key, shorter))], sync=True)
    assert journal.catch_up([journal.watch([b"etcd/own/"])])[0] == [OWN[:4]] and slots_read == OWN[:4]


def test_crowd_searches_storage_once_for_the_summary_after_a_gap(monkeypatch):
    journal = quiet()
    journal.world.storage.write_now([(number_key(SUMMARY, 80), None)], sync=True)
    monkeypatch.setattr(summaries, "verify_checksum", read := Mock(wraps=verify_checksum))
    assert [journal.hub.summaries.reaching(revision).first for revision in (41, 60, 41)] == [81] * 3
    assert journal.hub.summaries.reaching(40).first == 1 and read.call_count == 2


def test_crowd_does_not_read_large_entries_in_a_row(slots_read):
    journal = Journal(summarizes=True)
    for slot in range(RUN):
        journal.offer(Offer((Put(b"%d" % (slot % 10), bytes(30_000)),)))
    journal.restart()
    journal.catch_up([journal.watch([b"1"]) for _ in range(4)])
    assert set(slots_read) == {2, 12, 22, 32}


@pytest.mark.parametrize("last", [(), (Put(b"gone", b""), Delete(b"gone"))])
def test_long_slots_among_short_ones_end_no_step_and_a_crowd_reads_each_once(slots_read, last):
    journal, own = Journal(summarizes=True), [Put(b"own/%d" % key, bytes(20_000)) for key in range(3)]
    for slot in range(1, RUN + 1):
        journal.offer(Offer((Put(b"else", b""),) if slot % 20 else (*own, *last)))
    journal.restart()
    assert journal.catch_up([journal.watch([put.key]) for put in own]) == ([[20, 40]] * 3, 3)
    assert slots_read == [20, 40]


@pytest.mark.parametrize("readers", [1, 20])
def test_reader_stops_at_a_damaged_entry_that_it_needs_and_at_no_other(readers):
    journal = quiet()
    journal.world.storage.write_now(
        [(number_key(ACCEPTED, slot), b"garbage") for slot in (15, 50)], sync=True
    )
    journal.hub._log.on_damage = on_damage = Mock()
    watches = [journal.watch([b"etcd/own/"]) for _ in range(readers)]
    assert [commit.revision for commit in journal.hub.take(watches[0], 1 << 18, until=49).commits] == OWN[:4]
    with pytest.raises(RecordDamaged):
        journal.hub.take(watches[0], 1 << 18)
    assert on_damage.call_args.args[0].key == number_key(ACCEPTED, 50)


def test_commits_are_those_of_the_log_even_if_a_value_begins_like_an_earlier_text():
    journal, text = Journal(summarizes=True), b"0123456789abcdef"
    for slot in range(RUN):
        puts = Put(b"key", text + b"!", 0), Put(b"empty", b"")
        journal.offer(
            Offer(puts, reads=(b"key", text + b"?"), at=slot, label=f"label {slot % 3}")
            if slot % 9 == 0
            else Offer(puts[:1], label="plain"),
            client=b"client %d" % (slot % 2),
            first=slot,
        )
    journal.restart()
    assert stored(journal.world.storage) == [RUN]
    assert journal.hub.take(journal.watch([b"e", b"k"]), 1 << 18).commits == journal.commits


def test_crowd_reads_each_summary_once(monkeypatch):
    journal = quiet()
    monkeypatch.setattr(journal.space.slots, "chain_at", checks := Mock(wraps=journal.space.slots.chain_at))
    journal.catch_up([journal.watch([b"none"], after=after) for after in range(30)])
    assert checks.call_count == 200 // RUN


def test_step_passes_few_enough_summaries_for_a_crowd_to_share_them(monkeypatch):
    journal = quiet(400)
    size = journal.hub._index._summaries.reaching(1).size
    monkeypatch.setattr(summaries, "CACHE_BYTES_MAX", 4 * size)
    monkeypatch.setattr(log_index, "SUMMARY_BYTES_PER_WORK", size / log_index.STEP_WORK_MAX * 2)
    journal.restart()
    monkeypatch.setattr(journal.space.slots, "chain_at", checks := Mock(wraps=journal.space.slots.chain_at))
    journal.catch_up([journal.watch([b"none"]) for _ in range(5)])
    assert checks.call_count == 400 // RUN


def test_watch_of_a_prefix_with_few_keys_searches_instead_of_passing_the_summaries():
    journal = quiet()
    journal.hub._index.select = None
    assert journal.catch_up([journal.watch([b"etcd/own/2"])], searches=True)[0] == [[20, 90, 160]]


def test_watch_of_one_key_reads_no_summary():
    journal = quiet()
    journal.hub.summaries.reaching = None
    assert journal.catch_up([journal.watch(exact=[b"etcd/own/20"])], searches=True)[0] == [[20, 90, 160]]


def test_step_ends_within_a_summary_if_asked_to():
    journal = quiet()
    assert journal.hub.take(journal.watch([b"none"]), 1 << 18, until=50).last == 50


def test_lone_reader_that_wants_most_slots_samples_nothing_and_fills_no_cache(monkeypatch):
    journal = quiet()
    monkeypatch.setattr(log_index, "_sample", None)
    assert len(journal.catch_up([journal.watch([b"etcd/else/"])])[0][0]) == 180
    assert not journal.hub._index._decoded.bytes and not journal.hub._index._entries.bytes


@pytest.mark.parametrize("readers", [1, 2])
def test_slots_without_a_summary_are_read_up_to_the_next_one(slots_read, readers):
    journal = quiet()
    journal.world.storage.write_now([(number_key(SUMMARY, 80), None)], sync=True)
    assert journal.catch_up([journal.watch([b"etcd/own/"]) for _ in range(readers)])[0][-1] == OWN
    assert set(slots_read) == {*OWN, *range(41, 81)}


def test_tail_gets_the_deletion_of_a_key_that_the_same_offer_created():
    journal = Journal(summarizes=True)
    for slot in range(1, RUN + 1):
        journal.offer(Offer((Put(b"own", b""), Delete(b"own")) if slot == 7 else (Put(b"else", b""),)))
    journal.restart()
    assert journal.catch_up([journal.watch([b"own"])])[0] == [[7]]


@pytest.mark.parametrize("fault", ["damaged", "missing", "of another history"])
def test_reader_does_without_a_summary_that_is_unusable(fault):
    journal, key = quiet(), number_key(SUMMARY, 80)
    other = quiet(own=b"etcd/other/").world.storage.get(key)
    raw = {"damaged": b"garbage", "missing": None}.get(fault, other)
    journal.world.storage.write_now([(key, raw)], sync=True)
    assert journal.catch_up([journal.watch([b"etcd/own/"])])[0] == [OWN]


def test_reader_is_told_that_the_log_begins_within_a_summary():
    journal = quiet()
    journal.space.slots.base = 15  # as after a snapshot that an earlier release installed
    with pytest.raises(RevisionCompacted):
        journal.catch_up([journal.watch([b"none"])])


@pytest.mark.parametrize("from_summaries", [False, True])
@pytest.mark.parametrize("then_deleted", [False, True])
def test_narrow_watch_looks_up_only_what_its_puts_superseded(monkeypatch, then_deleted, from_summaries):
    journal = quiet(400, restart_at=200)  # values from before a restart are stored whole when overwritten
    if then_deleted:
        journal.offer(Offer((DeleteRange(b"etcd/own/", b"etcd/own0"),)))
    journal.restart()
    checker = EtcdWatch.__new__(EtcdWatch)
    spec = WatchSpec(keys.span(b"own/", b"own0"), 1, puts=True, deletes=True, prev_kv=False, fragment=False)
    checker.journal, checker.position, checker.spec = journal, 0, spec
    chunk = journal.hub.take(journal.watch([b"etcd/own/"]), 1 << 18, until=400)
    with monkeypatch.context() as patch:
        patch.setattr(journal.space.versions, "current", None)
        patch.setattr(journal.space.versions, "superseded_between", None)
        if from_summaries:
            patch.setattr(journal.space.versions, "superseded_by", None)
        else:
            patch.setattr(events, "SUMMARY_REVISIONS", 0)
        (response,) = filter(None, journal.events.responses(spec, Mock(revision=0), chunk))
    checker.check(pb.WatchResponse.FromString(b"".join(response.events)).events, 400)


def test_lookups_of_superseded_versions_read_a_page_once_and_stop_at_their_limit(monkeypatch):
    old, new = [[b"etcd/%b/%d" % (age, key) for key in range(20)] for age in (b"old", b"new")]
    journal = restarted(2, lambda slot: old + new if slot else old)
    puts, versions = list(zip(new, range(41, 61), strict=True)), journal.space.versions
    monkeypatch.setattr(older, "heads_in", decoded := Mock(wraps=older.heads_in))
    assert not versions.superseded_by(puts, 1 << 20).keys() & set(puts)
    assert decoded.call_count == 1
    assert versions.superseded_by(puts, 500) is None


def test_summaries_that_an_earlier_release_left_below_the_log_are_deleted_in_steps():
    journal = quiet()
    journal.space.slots.base = 170
    for remaining in ([120, 160, 200], [200], []):
        journal.world.trim_step(2)
        journal.flush()
        assert stored(journal.world.storage) == remaining


@pytest.mark.parametrize(
    ("value_sizes", "count"),
    [
        ([0] * 1_100, passes.SMALL_ENTRIES_MAX + 1),
        (([0] * 9 + [900_000]) * 12, 90),  # ten long ones are over the limit in bytes
        ([0, 5_000] * 10, 2),
    ],
)
def test_read_of_small_entries_in_a_row_has_limits(value_sizes, count):
    journal = Journal()
    for size in value_sizes:
        journal.offer(Offer((Put(b"key", bytes(size)),)))
    journal.flush()
    assert len(passes.small_entries(journal.hub._log, 1, len(value_sizes))[0]) == count


def test_cache_of_long_slots_counts_their_decoded_changes():
    journal = Journal()
    journal.offer(Offer(tuple(Put(b"%d" % key, bytes(64)) for key in range(256))))
    journal.flush()
    long_slots = log_index._LongSlots(journal.hub)
    long_slots.slot_at(1)
    assert long_slots._cache.bytes > 256 * passes.CHANGE_BYTES


def test_summary_that_is_still_being_written_when_its_slots_are_trimmed_is_deleted():
    journal = quiet(RUN)
    world, key = journal.world, number_key(SUMMARY, RUN)
    world.compact(RUN)
    world.compact_all(50)
    world.flush()
    world.pending.append((journal.space.applied, [(key, world.storage.get(key))]))
    world.storage.write_now([(key, None)], sync=True)
    for _trim_then_sweep in range(2):
        world.trim_step(1_000)
    world.flush()
    assert journal.space.slots.base and stored(world.storage) == [RUN]
    world.trim_step(1_000)
    world.flush()
    assert not stored(world.storage)


def test_summary_that_is_queued_after_a_sweep_began_is_left_to_the_next_sweep():
    journal, key = quiet(80), number_key(SUMMARY, 80)
    world = journal.world
    world.compact(80)
    world.compact_all(50)
    world.flush()
    summary = world.storage.get(key)
    world.storage.write_now([(key, None)], sync=True)
    world.trim_step(5)
    world.pending.append((journal.space.applied, [(key, summary)]))
    world.trim_step(1_000)  # begins a sweep, which waits for the first step to be stored
    world.flush(1)
    for _ in range(5):
        world.trim_step(1_000)
        world.flush()
    assert journal.space.slots.base > 41 and not stored(world.storage)


def test_summaries_are_deleted_while_the_trimming_goes_on_ahead_of_storage():
    journal = quiet()
    world = journal.world
    world.compact(200)
    world.compact_all(50)
    world.flush()
    for _ in range(30):
        world.trim_step(5)
        world.flush(len(world.pending) - 1)
    assert 100 < journal.space.slots.base < 160 and stored(world.storage)[0] > 80


def test_value_in_a_summary_is_deleted_with_its_slot():
    journal, secret = quiet(RUN // 2), b"a password"
    journal.offer(Offer((Put(b"secret", secret), Put(b"long", bytes(40_000)))))
    for _ in range(RUN // 2):
        journal.offer(Offer((Delete(b"secret"), Put(b"long", b""))))
    journal.flush()

    def families_with_secret() -> set[bytes]:
        return {key[:1] for key, raw in journal.world.storage.iterate(b"", b"\xff") if secret in raw}

    assert SUMMARY in families_with_secret()
    journal.world.compact(journal.space.revision)
    journal.world.compact_all(50)
    for _trim_then_sweep in range(2):
        journal.world.trim_step(1_000)
        journal.flush()
    assert not families_with_secret()


def test_slots_of_neighbouring_revisions_are_found_without_a_search_each():
    slots = quiet().space.slots
    assert [slots.of_revision(revision) for revision in OWN] == OWN
    assert slots._cached_after.cache_info().hits + slots._cached_after.cache_info().misses <= 4 * len(OWN)


def test_lone_reader_skims_the_log_before_a_part_that_another_has_skimmed():
    journal = restarted(300, lambda _slot: [b"else"])
    for after in (200, 0):
        watch = journal.hub.watch(interest([b"own"]), lambda: None, after)
        journal.hub.take(watch, 1 << 18, until=after + 100)
        journal.hub.unwatch(watch)
    assert journal.hub._index._stretches.first_after(0) is None


async def test_nodes_store_summaries_and_delete_them_with_the_log_or_for_a_snapshot(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr(summarizer, "RUN_SLOTS_MAX", 10)
    async with running(3, SMALL) as cluster:
        await load(cluster, 25)
        await cluster.until(lambda: all(len(stored(storage)) == 2 for storage in cluster.storages.values()))
        leader = await cluster.leader()
        lagging = next(number for number, node in cluster.nodes.items() if node is not leader)
        await cluster.kill(lagging)
        revisions = await load(cluster, 150, first=26)
        await cluster.until(lambda: stored(leader.space.reader)[-1] == 170)
        await compact(cluster, revisions[-5])
        await trimmed(cluster)
        await cluster.start(lagging)
        await cluster.converge()
        await cluster.until(lambda: not leader.parts.writer.space_writes)
        kept = [last for last in range(10, 176, 10) if last - 10 >= leader.space.slots.base]
        assert stored(leader.space.reader) == kept and 0 < len(kept) < 15
        assert stored(cluster.storages[lagging]) == []
        await load(cluster, 10, first=176)
        await cluster.until(lambda: stored(cluster.storages[lagging]) == [185])


@pytest.mark.parametrize("place", [0, 1, -1])
@pytest.mark.parametrize("finder", ["scrub", "reader"])
async def test_damaged_summary_is_written_again(autojump_clock, monkeypatch, finder, place):
    monkeypatch.setattr(summarizer, "RUN_SLOTS_MAX", 5)
    async with running(1, OFTEN if finder == "scrub" else None) as cluster:
        await load(cluster, 20)
        node, storage = cluster.nodes[1], storage_of(cluster, 1)
        await cluster.until(lambda: len(stored(storage)) == 4 and node.parts.care.scrub.passes)
        last = stored(storage)[place]
        intact = storage.get(key := number_key(SUMMARY, last))
        damage(storage, key)
        if finder == "reader":
            assert node.tails.summaries.reaching(last) is None
        await cluster.until(lambda: storage.get(key) == intact)
        assert stored(storage) == [5, 10, 15, 20] and node.parts.care.found and not cluster.failures
