"""The summaries of a log are the same whenever they are built, and building them takes small steps."""

from unittest.mock import Mock

import msgpack
import pytest
import trio

from journal.entries import unpack_offers
from journal.node.disk import maintenance
from journal.node.disk.capacity import DiskSpace
from journal.node.fold import summarizer
from journal.offers import Adjust, Delete, DeleteRange, Offer, Put
from journal.repair import rebuild
from journal.space import older
from journal.storage.records import ACCEPTED, ENDED, OUTCOME, SUMMARIZED, SUMMARY, family_end, number_key
from journal.storage.state import read_state
from journal.storage.usage import Usage
from tests.journal.node.cluster import running
from tests.journal.node.test_shared_passes import Journal
from tests.journal.node.test_snapshots import load
from tests.journal.node.test_summaries import OWN, RUN, quiet, short_runs, slots_read, stored  # noqa: F401
from tests.journal.space.world import LIMITS, batch, entry

MANY = [Put(b"x%d" % key, b"") for key in range(50)]
ALL_RUNS = [40, 80, 120, 160, 200]


def records(journal: Journal) -> dict[bytes, bytes]:
    return dict(journal.world.storage.iterate(SUMMARY, family_end(SUMMARY)))


def unsummarized(slots: int = 200) -> Journal:
    """Return a restarted journal whose log is as an earlier release leaves it."""
    journal = quiet(slots)
    journal.world.storage.write_now([(key, None) for key in records(journal)], sync=True)
    journal.summarizes = False
    journal.restart()
    return journal


def finish(journal: Journal) -> None:
    assert not all(journal.summarize_step() for _ in range(1_000)), "it never ends"


@pytest.mark.parametrize("steps_per_start", [4, 5, 6, 1_000])
def test_old_log_gets_the_summaries_of_a_new_one_however_often_the_node_is_killed(steps_per_start):
    journal = unsummarized()
    for _start in range(len(ALL_RUNS)):
        for _ in range(steps_per_start):
            journal.summarize_step()
        journal.restart()
    assert stored(journal.world.storage) == ALL_RUNS
    assert records(journal) == records(quiet())


def test_restart_leaves_no_gap():
    assert stored(quiet(restart_at=55).world.storage) == ALL_RUNS


def test_start_reads_only_the_open_run_again(slots_read):  # noqa: F811
    finish(quiet(207))
    assert slots_read == list(range(201, 208))


def test_start_does_not_read_all_large_slots_again(slots_read):  # noqa: F811
    journal = quiet(0)
    for _ in range(2 * RUN + 3):
        journal.offer(Offer(tuple(MANY)))
        journal.flush()
    journal.restart()
    finish(journal)
    assert slots_read == [81, 82, 83]


def test_following_the_fold_reads_no_entry_from_storage(slots_read):  # noqa: F811
    journal = Journal(recent_bytes=1 << 20, summarizes=True)
    for _ in range(RUN):
        journal.offer(Offer((Put(b"key", b""),)))
        journal.flush()
    assert stored(journal.world.storage) == [RUN] and not slots_read


@pytest.mark.parametrize("position", [None, b"garbage"])
def test_summaries_are_replaced_and_not_doubled_if_the_position_is_lost(monkeypatch, position):
    journal = quiet()
    journal.world.storage.write_now([(SUMMARIZED, position)], sync=True)
    monkeypatch.setattr(summarizer, "RUN_SLOTS_MAX", 50)
    journal.restart()
    finish(journal)
    assert stored(journal.world.storage) == [50, 100, 150, 200]


def test_position_is_not_among_the_ranges_that_are_reclaimed():
    storage = quiet().world.storage
    removed = Usage(storage, Mock(), read_state(storage)).removed()
    assert not any(start <= SUMMARIZED < stop for start, stop in removed)


@pytest.mark.parametrize(
    ("small_slots", "offers", "summarized"),
    [
        (3, [Offer(tuple(MANY))], []),
        (4, [Offer(tuple(MANY))], [4]),
        (4, [Offer((MANY[0],))] * 50, [4]),
        (4, [Offer((*MANY, DeleteRange(b"x", b"y")))], [4]),
        (RUN - 1, [Offer((Put(b"a", bytes(40_000)), Put(b"b", b"")))], [RUN]),
        (RUN - 1, [Offer((Put(b"a", b""),)), Offer((Put(b"b", bytes(40_000)),), expect=((b"b", 1),))], [RUN]),
        (RUN - 1, [Offer(tuple(MANY))], [RUN]),
    ],
)
def test_slot_ends_a_run_if_it_is_too_large_for_those_before(small_slots, offers, summarized):
    journal = quiet(0)
    for _ in range(small_slots):
        journal.offer(Offer((Put(b"small", b""),)))
    journal.offer(*offers)
    journal.flush()
    assert stored(journal.world.storage) == summarized


def test_slots_of_many_offers_or_many_deleted_keys_are_not_decoded(monkeypatch):
    journal = quiet(0)
    monkeypatch.setattr(summarizer, "commits", decode := Mock())
    journal.offer(*[Offer((Put(b"%0100d" % key, b""),)) for key in range(300)])
    journal.offer(Offer((DeleteRange(b"0", b"1"),)))
    journal.flush()
    assert not decode.called


@pytest.mark.parametrize(
    "offers", [[Offer((Put(b"key", bytes(20_000)),))] * 2, [Offer((Adjust(b"long", {"count": 1}),))]]
)
def test_long_entry_of_several_offers_begins_no_run_and_a_huge_outcome_is_not_decoded(monkeypatch, offers):
    journal = quiet(0)
    journal.offer(Offer((Put(b"long", msgpack.packb({"text": bytes(40_000)})), *MANY)))
    journal.flush()
    monkeypatch.setattr(summarizer, "OUTCOME_BYTES_MAX", 30_000)
    monkeypatch.setattr(summarizer, "commits", decode := Mock())
    journal.offer(*offers)
    journal.flush()
    assert journal.space.revision == 1 + len(offers) and not decode.called


def test_deletion_of_a_few_long_keys_does_not_end_a_run():
    journal = quiet(0)
    for key in range(RUN - 1):
        journal.offer(Offer((Put(b"%01000d" % key, b""),)))
    journal.offer(Offer((DeleteRange(b"0", b"1"),)))
    journal.flush()
    assert stored(journal.world.storage) == [RUN]


def test_run_of_long_keys_ends_early(monkeypatch):
    monkeypatch.setattr(summarizer, "RUN_TEXT_BYTES_MAX", 99)
    assert stored(quiet(9).world.storage) == [9]


@pytest.mark.parametrize(("missed_max", "values"), [(0, b""), (10**6, b"\x81\xa1n\x02")])
def test_search_for_computed_values_has_a_limit(monkeypatch, missed_max, values):
    monkeypatch.setattr(summarizer, "MISSED_BYTES_MAX", missed_max)
    journal = quiet(RUN - 1)
    journal.offer(Offer((Put(b"key", b"\x81\xa1n\x01"), Adjust(b"key", {"n": 1}))))
    journal.flush()
    assert journal.hub.summaries.reaching(1).values == values


def test_slots_without_a_revision_do_not_end_a_run():
    journal = quiet(RUN - 1)
    for _ in range(3 * summarizer.STEP_SLOTS):
        journal.offer(Offer((Put(b"key", b""),), expect=((b"absent", 1),)))
    journal.offer(Offer((Put(b"key", b""),)))
    journal.flush()
    assert journal.hub.summaries.reaching(1).last == RUN


def test_entry_from_before_1970_is_left_out():
    journal = quiet(0)
    _time_ms, batches = unpack_offers(entry(batch(Offer((Put(b"key", b""),)))))
    journal.world.fold(b"\x01" + msgpack.packb([-1, batches]))
    for _ in range(RUN):
        journal.offer(Offer((Put(b"key", b""),)))
    journal.flush()
    assert journal.hub.summaries.reaching(1).first == 2


@pytest.mark.parametrize("damaged", [None, b"garbage"])
@pytest.mark.parametrize("family", [ACCEPTED, OUTCOME])
def test_no_summary_spans_a_damaged_slot(family, damaged):
    journal = unsummarized()
    journal.world.storage.write_now([(number_key(family, 53), damaged)], sync=True)
    journal.hub._log.on_damage = Mock()
    finish(journal)
    assert {40, 52, 173} <= set(stored(journal.world.storage))
    assert journal.hub.summaries.reaching(53).first > 53


def test_run_gets_no_summary_if_a_version_that_it_superseded_is_damaged():
    journal = unsummarized()
    journal.world.storage.write_now([(number_key(ENDED, 100), b"garbage")], sync=True)
    finish(journal)
    assert stored(journal.world.storage) == [40, 80, 160, 200]


def test_summary_has_the_live_versions_that_puts_superseded_and_no_others():
    journal, put = quiet(0), Put(b"key", b"")
    for mutation in [put, put, Delete(b"key"), put, put] + [Put(b"other", b"")] * (RUN - 5):
        journal.offer(Offer((mutation,)))
    journal.flush()
    assert [end for (_key, end), _head in journal.hub.summaries.reaching(1).heads_in(b"k", b"l")] == [2, 5]


def test_steps_read_a_bounded_number_of_bytes(monkeypatch, slots_read):  # noqa: F811
    journal, sizes = Journal(), []
    for value in (bytes(100_000), b""):  # after a restart, superseded versions are stored whole
        for key in range(RUN // 2):
            journal.offer(Offer((Put(b"%d" % key, value),)))
        journal.restart()
    heads_in = older.heads_in
    monkeypatch.setattr(older, "heads_in", lambda read, limit: sizes.append(read) or heads_in(read, limit))
    while journal.summarize_step():
        assert len(sizes) <= 3 and sum(slot <= RUN // 2 for slot in slots_read) <= 3
        sizes.clear(), slots_read.clear()
    assert len([*journal.hub.summaries.reaching(1).heads_in(b"0", b"a")]) == RUN // 2


@pytest.mark.parametrize("is_trimmed", [False, True])
@pytest.mark.parametrize(("steps_before", "first"), [(0, 156), (9, 156), (10, 156), (11, 121)])
def test_compaction_may_overtake_the_build_and_leaves_no_summary_incomplete(steps_before, first, is_trimmed):
    """Step 10 reads the run from 121 to 160, and step 11 looks up what it superseded."""
    journal, whole = unsummarized(), quiet().space.versions.superseded_between(1, 200, 1 << 20)
    for _ in range(steps_before):
        journal.summarize_step()
    journal.world.compact(155)
    journal.world.compact_all(50)
    if is_trimmed:
        journal.world.trim_step(1_000)
    journal.flush()
    finish(journal)
    summary = journal.hub.summaries.reaching(156)
    ends = sorted(end for (_key, end), _head in summary.heads_in(b"a", b"z"))
    assert summary.first == first and ends == list(range(first, summary.last + 1))
    assert all(whole[put].startswith(head) for put, head in summary.heads_in(b"a", b"z"))
    assert journal.catch_up([journal.watch([b"etcd/own/"], after=155)])[0] == [OWN[15:]]


@pytest.mark.parametrize("step_slots", [RUN // 2, RUN])
def test_run_that_is_compacted_before_it_is_stored_gets_no_summary(monkeypatch, step_slots):
    monkeypatch.setattr(summarizer, "STEP_SLOTS", step_slots)
    monkeypatch.setattr(summarizer, "STEP_PUTS", step_slots)
    journal = unsummarized()
    for _read_and_look_up in range(2):
        journal.summarize_step()
    journal.space.slots.first, journal.space.slots.base = 156, 155
    finish(journal)
    assert stored(journal.world.storage) == [195] and journal.hub.summaries.reaching(156).first == 156


@pytest.mark.parametrize("steps_before", range(1, 6))
def test_run_begins_again_after_a_compaction_within_a_slot_whose_puts_wait(monkeypatch, steps_before):
    monkeypatch.setattr(summarizer, "STEP_PUTS", 4)
    journal = Journal()
    for _ in range(2 * RUN):
        journal.offer(*[Offer((Put(b"key", b""),))] * 2)
    journal.flush()
    for _ in range(steps_before):
        journal.summarize_step()
    journal.world.compact(21)
    journal.world.compact_all(50)
    finish(journal)
    summary = journal.hub.summaries.reaching(1)
    assert [end for (_key, end), _head in summary.heads_in(b"k", b"l")] == list(range(23, 103))
    assert summary.first == 23


async def test_rebuild_of_the_key_space_drops_what_was_summarized_from_it():
    journal = unsummarized()
    storage = journal.world.storage
    storage.write_now([(number_key(ENDED, 100), None)], sync=True)
    finish(journal)
    assert records(journal) != records(quiet())
    await rebuild.mark(storage)
    await rebuild.rebuild(storage, LIMITS)
    journal.restart()
    finish(journal)
    assert records(journal) == records(quiet())


def test_slots_without_a_revision_are_not_read_and_do_not_hold_the_position_back(monkeypatch, slots_read):  # noqa: F811
    monkeypatch.setattr(summarizer, "RUN_SPAN_MAX", RUN)
    journal = quiet(1)
    for _ in range(3 * RUN):
        journal.offer(Offer((Put(b"key", b""),), expect=((b"absent", 1),)))
    journal.flush()
    assert slots_read == [1] and stored(journal.world.storage) == [1]
    journal.restart()
    assert journal.summarizer.lag(journal.flushed) < RUN


def test_entry_that_cannot_be_decoded_only_loses_its_run(monkeypatch):
    journal, commits = unsummarized(), summarizer.commits
    monkeypatch.setattr(
        summarizer,
        "commits",
        lambda slot, *rest: commits(slot, *rest) if slot != 50 else commits(slot, b"\x01\xc1", rest[1]),
    )
    finish(journal)
    assert stored(journal.world.storage) == [40, 90, 130, 170]


async def test_idle_node_summarizes_at_full_speed_once_its_disk_has_room(autojump_clock, monkeypatch):
    monkeypatch.setattr(maintenance, "SUMMARY_BACKLOG_SLOTS", 10)
    monkeypatch.setattr(maintenance, "SUMMARY_STEPS_PER_TURN", 1)
    monkeypatch.setattr(summarizer, "STEP_SLOTS", 1)
    async with running(1) as cluster:
        node = await cluster.leader()
        with monkeypatch.context() as patch:
            patch.setattr(DiskSpace, "spare_bytes", 1)
            await load(cluster, 2 * RUN)
            await trio.sleep(5)
            assert not stored(node.space.reader) and not node.is_compacting
        await cluster.until(lambda: node.is_compacting)
        await trio.sleep(3 * RUN * node.config.tick_interval_s)
        assert not node.is_compacting
        await cluster.until(lambda: stored(node.space.reader) == [RUN, 2 * RUN])
