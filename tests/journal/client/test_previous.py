"""A tail's previous values are right, whatever their size, and despite failovers and compaction."""

import pickle
import random

import pytest

from journal.client import SnapshotPage, previous
from journal.errors import InvalidRequest, RevisionCompacted
from journal.offers import Delete, DeleteRange, Offer, Put

from .fake import FakeCluster, FakeConnection, client


def before_each_read(monkeypatch, function):
    get = FakeConnection.get

    async def intercepted(connection, keys, *, at, consistency):
        if at is not None:
            function(connection, keys)
        return await get(connection, keys, at=at, consistency=consistency)

    monkeypatch.setattr(FakeConnection, "get", intercepted)


async def checked_messages(cluster, tail):
    messages = []
    while tail.revision < cluster.journal.revision:
        first = tail.revision + 1
        messages.append(message := await anext(tail))
        assert message.first == first
        for commit in message.commits:
            assert message.first <= commit.revision <= message.last
            for change in commit.changes:
                record = cluster.journal.get(change.key, commit.revision - 1)
                assert change.previous == (record and record.value)
    return messages


@pytest.mark.parametrize("prefixes", [(), (b"a",)])
async def test_previous_values_are_right_although_nodes_fail_at_reads(autojump_clock, monkeypatch, prefixes):
    cluster, rng = FakeCluster(), random.Random(1)

    def mutation():
        key = rng.choice([b"a1", b"a2", b"b1", b"b2"])
        return rng.choice([Put(key, rng.randbytes(2)), Put(key, b""), Delete(key), DeleteRange(b"a2", b"b2")])

    def fail(connection, _keys):
        for node in cluster.nodes.values():
            node.up = node.endpoint != connection.endpoint or rng.random() < 0.6

    async with client(cluster) as journal:
        await journal.offer_many([Offer((mutation(), mutation())) for _ in range(100)])
        before_each_read(monkeypatch, fail)
        async with journal.tail(0, prefixes, previous=True) as tail:
            messages = await checked_messages(cluster, tail)
        commits = [commit for message in messages for commit in message.commits]
        assert commits == tail.interest.of(cluster.journal.commits)
        assert journal.counters.troubles


async def test_message_costs_one_read_and_changes_keep_three_fields(autojump_clock, monkeypatch):
    cluster, reads = FakeCluster(), []
    before_each_read(monkeypatch, lambda _connection, keys: reads.append(keys))
    async with client(cluster) as journal:
        await journal.offer_many([Offer((Put(b"a", b"%d" % n), Put(b"b", b""))) for n in range(5)])
        async with journal.tail(1, previous=True) as tail:
            change = (await anext(tail)).commits[0].changes[0]
        assert reads == [[b"a", b"b"]]
        assert (*change, pickle.loads(pickle.dumps(change)).previous) == (b"a", b"1", 0, b"0")
        async with journal.tail(1) as plain:
            with pytest.raises(AttributeError, match="previous"):
                _ = (await anext(plain)).commits[0].changes[0].previous


async def test_large_previous_values_are_read_and_delivered_in_parts(autojump_clock, monkeypatch):
    def limit(_connection, keys):
        if len(keys) > 2:
            raise InvalidRequest("keys", "the values are over get_bytes_max=200: get fewer keys")

    cluster = FakeCluster()
    before_each_read(monkeypatch, limit)
    monkeypatch.setattr(previous, "MESSAGE_BYTES_MAX", 300)
    async with client(cluster) as journal:
        await journal.offer(
            Offer(tuple(Put(b"%d%d" % (a, b), b"v" * 100) for a in range(5) for b in range(4)))
        )
        await journal.offer_many([Offer((DeleteRange(b"%d" % a, b"%d" % (a + 1)),)) for a in range(5)])
        async with journal.tail(1, previous=True) as tail:
            assert [len(message.commits) for message in await checked_messages(cluster, tail)] == [1] * 5


@pytest.mark.parametrize("snapshot", [False, True])
async def test_compacted_previous_value_counts_as_compacted_history(autojump_clock, monkeypatch, snapshot):
    cluster = FakeCluster()
    before_each_read(monkeypatch, lambda *_: setattr(cluster.journal, "compacted", 2))
    async with client(cluster) as journal:
        await journal.offer_many([Offer((Put(b"a", b"1"),)), Offer((Put(b"a", b"2"),))])
        async with journal.tail(1, snapshot=snapshot, previous=True) as tail:
            if snapshot:
                assert isinstance(await anext(tail), SnapshotPage)
                await journal.delete(b"a")
                assert (await anext(tail)).commits[0].changes[0].previous == b"2"
            else:
                with pytest.raises(RevisionCompacted):
                    await anext(tail)
