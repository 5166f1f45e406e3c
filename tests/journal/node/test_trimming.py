"""Compaction of the history, and the log trimming that follows it."""

from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from journal.errors import RevisionCompacted
from journal.space.slot_index import SlotIndex
from journal.storage.records import ACCEPTED, ENDED, IDENTIFIER, OUTCOME, family_end
from journal.types import Revision, Slot

from .cluster import running
from .test_snapshots import SMALL, compact, load, slots_of, trimmed

pytestmark = pytest.mark.slow


async def test_log_is_not_trimmed_before_a_compaction(autojump_clock: MockClock) -> None:
    async with running(3, SMALL) as cluster:
        await load(cluster, 60)
        await trio.sleep(5)
        assert all(node.space.slots.first == 1 for node in cluster.nodes.values())
        assert slots_of(cluster, 1, ACCEPTED)[0] == 1


async def test_log_is_trimmed_after_compaction_and_later_commits_stay_readable_across_a_restart(
    autojump_clock: MockClock,
) -> None:
    async with running(3, SMALL) as cluster:
        revisions = await load(cluster, 100)
        await compact(cluster, revisions[80])
        await trimmed(cluster)
        await cluster.converge()
        await trio.sleep(2)
        for number, node in cluster.nodes.items():
            space = node.space
            # Tails need the log from revision compacted + 1. Historical reads also need the values that were
            # put within SMALL.log_reach_bytes before it.
            first_needed = Revision(space.versions.log_needed_after(space.compacted) + 1)
            assert space.slots.first == space.slots.of_revision(first_needed) > 1
            assert 37 < space.compacted - first_needed < 80
            kept = list(range(space.slots.first, space.applied + 1))
            for family in (ACCEPTED, IDENTIFIER, OUTCOME):
                assert slots_of(cluster, number, family) == kept
            assert space.slots.oldest_tail == space.compacted == revisions[80]
            with pytest.raises(RevisionCompacted):
                node.tails.read(Revision(space.compacted - 1), 1 << 20)
            after, labels = space.compacted, []
            while after < space.revision:
                chunk = node.tails.read(after, 100)
                labels += [commit.label for commit in chunk.commits]
                after = chunk.last
            assert labels == [f"label {sequence}" for sequence in range(82, 101)]
            assert node.tails.label_of(Revision(revisions[90])) == "label 91"
            assert node.tails.label_of(Revision(revisions[3])) == ""
            assert list(space.reader.iterate(ENDED, family_end(ENDED))), "some older versions are in the log"
            assert space.slots.chain_at(space.slots.first) is not None
            assert space.slots.chain_at(Slot(space.slots.first - 2)) is None
        # A restart finds all that it needs.
        before = {
            number: (node.space.chain, node.space.slots.first) for number, node in cluster.nodes.items()
        }
        for number in (1, 2, 3):
            await cluster.kill(number)
        await cluster.start()
        assert {n: (node.space.chain, node.space.slots.first) for n, node in cluster.nodes.items()} == before
        await load(cluster, 3, first=101)
        await cluster.converge()


async def test_most_recent_slots_are_kept_after_compaction(autojump_clock: MockClock) -> None:
    async with running(3, SMALL) as cluster:
        revisions = await load(cluster, 60)
        await compact(cluster, revisions[-1])
        await trimmed(cluster)
        await trio.sleep(2)
        for number in cluster.nodes:
            kept = slots_of(cluster, number, ACCEPTED)
            assert len(kept) == SMALL.log_slots_retained


async def test_retained_log_is_bounded_in_bytes(autojump_clock: MockClock) -> None:
    bytes_max = 2_000
    async with running(3, replace(SMALL, log_slots_retained=60, log_bytes_retained=bytes_max)) as cluster:
        revisions = await load(cluster, 60)
        await compact(cluster, revisions[-1])

        def retained(number: int) -> int:
            node = cluster.nodes[number]
            kept = node._log.read(node.space.slots.first, node.space.applied, 1 << 20)
            return sum(len(entry.value) for entry in kept)

        await cluster.until(lambda: all(retained(number) <= bytes_max for number in cluster.nodes))
        await trio.sleep(2)
        assert all(retained(number) > bytes_max * 0.8 for number in cluster.nodes)


async def test_the_leader_compacts_by_number_of_revisions(autojump_clock: MockClock) -> None:
    async with running(3, SMALL, retain_revisions=32) as cluster:
        await load(cluster, 150)
        leader = await cluster.leader()
        await cluster.until(lambda: leader.space.compacted >= leader.space.revision - 34)
        assert leader.space.compacted <= leader.space.revision - 32
        await cluster.converge()
        await trimmed(cluster)


async def test_the_leader_compacts_by_time(autojump_clock: MockClock) -> None:
    async with running(3, SMALL, retain_s=60.0) as cluster:
        old = await load(cluster, 30)
        await trio.sleep(55)
        young = await load(cluster, 30, first=31)
        leader = await cluster.leader()
        assert leader.space.compacted == 0
        await trio.sleep(10)
        assert old[-1] - 5 <= leader.space.compacted <= young[0]
        await trio.sleep(100)
        assert leader.space.compacted == leader.space.revision


def test_log_is_not_trimmed_by_size_if_the_limit_falls_among_slots_of_forgotten_size() -> None:
    stretch = SlotIndex(Slot(1), Revision(0))
    for revision in range(1, 101):
        stretch.append(Revision(revision), entry_bytes=10)
    assert stretch.within(300) == 71
    stretch.forget(60)
    assert stretch.within(300) == 71
    assert stretch.within(500) == 0, "the limit falls among slots whose sizes were dropped"
