"""Readers of a backlog of small slots read only the slots that concern them, and miss none."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from journal.commits import interest
from journal.errors import RevisionCompacted
from journal.node.fold import log_index, summaries, tails
from journal.offers import Delete, DeleteRange, Offer, Put
from journal.rpc.etcd import keys
from journal.rpc.etcd.events import WatchSpec
from journal.rpc.pb import etcd_pb2 as pb
from journal.space import older, passes
from journal.storage.records import SUMMARY, family_end, number_key, number_of
from tests.journal.node.cluster import running
from tests.journal.node.test_disk import OFTEN, damage, fill, keys_of, storage_of
from tests.journal.node.test_shared_passes import EtcdWatch, Journal, restarted
from tests.journal.node.test_snapshots import SMALL, compact, load, trimmed

RUN = 40
OWN = list(range(10, 201, 10))
"""The revisions that change a key under ``etcd/own/``."""


@pytest.fixture(autouse=True)
def short_runs(monkeypatch):
    monkeypatch.setattr(summaries, "RUN_SLOTS_MAX", RUN)
    monkeypatch.setattr(summaries, "RUN_SLOTS_MIN", 4)
    monkeypatch.setattr(tails, "NEAR_BYTES_MAX", -1)


@pytest.fixture
def slots_read(monkeypatch) -> list[int]:
    """The slots that tails take from the log, whether or not they decode them."""
    slots = []

    def recording(*arguments):
        for folded in passes.stored_slots(*arguments):
            slots.append(folded.slot)
            yield folded
        return True

    monkeypatch.setattr(tails, "stored_slots", recording)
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
    return [number_of(key) for key, _raw in storage.iterate(SUMMARY, family_end(SUMMARY))]


@pytest.mark.parametrize("readers", [1, 2, 20])
@pytest.mark.parametrize("searches", [False, True])
def test_narrow_readers_read_only_their_slots_and_do_not_search(monkeypatch, slots_read, readers, searches):
    journal = quiet()
    monkeypatch.setattr(tails, "FEW_KEYS_MIN", 4)
    monkeypatch.setattr(tails.KeySearch, "scan", None)
    watches = [journal.watch([b"etcd/own/"], after=25) for _ in range(readers)]
    assert journal.catch_up(watches, searches=searches) == ([OWN[2:]] * readers, readers)
    assert slots_read == OWN[2:]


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
    journal.hub._index._summaries = None
    assert journal.catch_up([journal.watch(exact=[b"etcd/own/20"])], searches=True)[0] == [[20, 90, 160]]


def test_step_ends_within_a_summary_if_asked_to():
    journal = quiet()
    assert journal.hub.take(journal.watch([b"none"]), 1 << 18, until=50).last == 50


def test_lone_reader_that_wants_most_slots_samples_nothing_and_fills_no_cache(monkeypatch):
    journal = quiet()
    monkeypatch.setattr(log_index, "_sample", None)
    assert len(journal.catch_up([journal.watch([b"etcd/else/"])])[0][0]) == 180
    assert not journal.hub._index._decoded.bytes


@pytest.mark.parametrize("readers", [1, 2])
def test_slots_that_a_restart_left_without_a_summary_are_read_up_to_the_next_one(slots_read, readers):
    journal = quiet(175, restart_at=55)
    assert stored(journal.world.storage) == [40, 95, 135, 175]
    assert journal.catch_up([journal.watch([b"etcd/own/"]) for _ in range(readers)])[0][-1] == OWN[:17]
    assert slots_read == sorted({*OWN[:17], *range(41, 56)})


def test_large_slots_and_short_runs_get_no_summary():
    journal, many = Journal(summarizes=True), [Put(b"%d" % key, b"") for key in range(17)]
    come_and_go = Offer((*[Put(b"x%d" % key, b"") for key in range(17)], DeleteRange(b"x", b"y")))
    large = [[Offer(tuple(many))], [Offer((many[0],))] * 17, [come_and_go]]
    for run, offers in zip((3, 4, 5), large, strict=True):
        for _ in range(run):
            journal.offer(Offer((many[1],)))
        journal.offer(*offers)
    journal.flush()
    assert stored(journal.world.storage) == [8, 30]


def test_run_of_long_keys_ends_early(monkeypatch):
    monkeypatch.setattr(summaries, "RUN_KEY_BYTES_MAX", 99)
    assert stored(quiet(9).world.storage) == [9]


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


@pytest.mark.parametrize("then_deleted", [False, True])
def test_narrow_watch_looks_up_only_what_its_puts_superseded(monkeypatch, then_deleted):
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
    left = list(journal.world.storage.iterate(SUMMARY, family_end(SUMMARY)))
    journal.space.slots.base = 170
    for remaining in (3, 1, 1):
        journal.world.trim_step(2)
        journal.flush()
        assert stored(journal.world.storage) == [number_of(key) for key, _raw in left[-remaining:]]


def test_run_that_is_trimmed_before_it_ends_gets_no_summary():
    journal = Journal(summarizes=True)
    for _ in range(9):
        journal.offer(Offer((Put(b"key", b""),)))
    journal.space.slots.base = 9
    journal.offer(*[Offer((Put(b"other", b""),))] * 17)
    journal.flush()
    assert stored(journal.world.storage) == []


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
    assert not journal.hub._index._firsts


async def test_nodes_store_summaries_and_delete_them_with_the_log_or_for_a_snapshot(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr(summaries, "RUN_SLOTS_MAX", 10)
    async with running(3, SMALL) as cluster:
        await load(cluster, 25)
        await cluster.until(lambda: all(len(stored(storage)) == 2 for storage in cluster.storages.values()))
        leader = await cluster.leader()
        lagging = next(number for number, node in cluster.nodes.items() if node is not leader)
        await cluster.kill(lagging)
        revisions = await load(cluster, 150, first=26)
        await compact(cluster, revisions[-5])
        await trimmed(cluster)
        await cluster.start(lagging)
        await cluster.converge()
        await cluster.until(lambda: not leader.parts.writer.space_writes)
        kept = [last for last in range(10, 176, 10) if last > leader.space.slots.base]
        assert stored(leader.space.reader) == kept and 0 < len(kept) < 15
        assert stored(cluster.storages[lagging]) == []


async def test_scrub_drops_a_damaged_summary_while_the_node_runs(autojump_clock, monkeypatch):
    monkeypatch.setattr(summaries, "RUN_SLOTS_MAX", 5)
    async with running(1, OFTEN) as cluster:
        await fill(cluster)
        storage = storage_of(cluster, 1)
        damage(storage, key := keys_of(storage, SUMMARY)[0])
        await cluster.until(lambda: storage.get(key) is None)
        assert not cluster.failures
