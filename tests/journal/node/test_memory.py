"""A node's buffers and tables take about the memory that their limits say, however small their items are."""

import msgpack
import pytest

from journal.limits import Limits
from journal.offers import Adjust, Offer, Put, Reason, Rejected
from journal.space import Space, live
from journal.space.fold import MISSING
from journal.space.sessions import Sessions
from journal.storage.batches import BATCH_BYTES, in_batches
from journal.types import Revision
from tests.journal.node.cluster import running, submit
from tests.support.journal.retained import traced


@pytest.mark.parametrize("puts", [1, 100])
async def test_recent_commits_stay_decoded_only_within_a_limit(puts, autojump_clock):
    limit = 100_000
    async with running(1, Limits(tail_recent_bytes_max=limit)) as cluster:
        node = await cluster.leader()
        offer = Offer(tuple(Put(b"%d" % number, b"") for number in range(puts)))
        for _ in range(20 if puts == 1 else 40):
            await submit(node, *[offer] * (200 // puts))
        assert node.tails.is_within(1, limit)

        with traced() as in_use:
            after = Revision(0)
            while after < node.space.revision:
                after = node.tails.read(after, 1).last
            assert in_use() < 3 * limit


@pytest.mark.parametrize("step", [1, 2], ids=["consecutive", "with gaps"])
def test_sessions_keep_rejections_in_about_the_bytes_that_they_count(step):
    def rejection(sequence):
        return Rejected(Reason.ABSENT, f"mutations[{sequence % 3}]", b"key/%d" % sequence)

    sessions = Sessions()
    with traced() as in_use:
        sessions.open(b"c", 0, 0, [])
        for first in range(0, 4000, 1000):
            sequences = list(range(first, first + 1000, step))
            sessions.close(b"c", (first, 0), 0, sequences[-1], sequences, [*map(rejection, sequences)], [])
        del sequences
        assert in_use() < 2 * sessions.get(b"c").size
    expected = [None if sequence % step else rejection(sequence) for sequence in range(4000)]
    assert [sessions.find(b"c", sequence) for sequence in range(4000)] == expected


def test_batch_of_records_ends_at_its_count_or_its_bytes():
    small, long_key = (b"k", b"v"), (bytes(BATCH_BYTES // 2), b"")
    assert [*map(len, in_batches([*[small] * 4, *[long_key] * 5], 3))] == [3, 3, 2, 1]


def test_index_remembers_large_deletions_within_a_limit_in_bytes(monkeypatch):
    monkeypatch.setattr(live, "WEIGHTS_BYTES_MAX", 20_000)
    index = Space(MISSING).versions.live
    for number in range(100):
        index._weigh(index.span_of(b""), (b"%d" % number).ljust(4_000), 1)
    assert 0 < sum(map(len, index._weights)) < 25_000


async def test_cache_of_older_versions_counts_computed_values(autojump_clock):
    async with running(1) as cluster:
        node = await cluster.leader()
        await submit(node, Offer((Put(b"k", msgpack.packb({"rest": bytes(100_000)})),)))
        for _ in range(3):
            await submit(node, Offer((Adjust(b"k", {"n": 1}, {}, {}),)))
        await cluster.until(lambda: node.space.versions.flushed_revision == node.space.revision)
        assert node.space.get(b"k", node.space.revision - 1)
        assert node.space.versions._older._cache_bytes > 100_000
