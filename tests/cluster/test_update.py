"""The two ways to update a record, against a real journal."""

from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from cluster import keys
from cluster.feed import share
from cluster.records import Cluster
from cluster.state import ClusterState
from cluster.update import ATTEMPTS_MAX, Contended, SetAside, Table, change, transact
from journal.client import OfferRejected
from journal.client.transactions import Transaction
from journal.offers import Adjust, Offer
from tests.agent.world import world

CLUSTERS = Table(Cluster, keys.cluster, keys.CLUSTERS)


def counted(old: Cluster | None) -> Cluster:
    old = old or Cluster(cluster_name="a")
    return replace(old, extra={"count": old.extra.get("count", 0) + 1})


async def test_concurrent_updates_are_not_lost(tmp_path: Path, autojump_clock: MockClock) -> None:
    def decide(state: ClusterState) -> tuple[Offer, None]:
        at = state.cluster("a")
        return CLUSTERS.offer("a", counted(at and at.record), at.revision if at else 0), None

    async with world(tmp_path) as here, share(here.journal) as feed:
        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(CLUSTERS.update, here.journal, "a", counted)
                nursery.start_soon(change, here.journal, feed, decide)
        await change(here.journal, feed, decide)
        assert feed.state.cluster("a").record.extra == {"count": 17}, "and the feed shows the last one"


async def test_a_table(tmp_path: Path, autojump_clock: MockClock) -> None:
    a, b = Cluster(cluster_name="a"), Cluster(cluster_name="b")
    async with world(tmp_path) as here:
        journal = here.journal
        assert await CLUSTERS.create(journal, "a", a)
        assert not await CLUSTERS.create(journal, "a", b)
        assert await CLUSTERS.update(journal, "b", lambda _: b) == b
        await journal.put(keys.cluster("a") + b"/below", b.pack())
        revision = await journal.put(keys.cluster("bad"), b"\xc1")
        assert await CLUSTERS.list(journal) == {"a": a, "b": b}
        assert await CLUSTERS.list(journal, "b") == {"b": b}
        skipped = []
        assert await CLUSTERS.list(journal, "ba", skipped.append) == {}
        assert [error.key for error in skipped] == ["cluster/bad"]
        for use in (CLUSTERS.get, CLUSTERS.read, partial(CLUSTERS.update, decide=lambda _: a)):
            with pytest.raises(SetAside, match="cluster/bad is invalid"):
                await use(journal, "bad")
        assert await replace(CLUSTERS, unreadable=b).get(journal, "bad") == b
        assert not await CLUSTERS.create(journal, "bad", a)
        await CLUSTERS.update(journal, "a", lambda old: old)
        assert await journal.revision() == revision, "an update that changes nothing writes nothing"
        assert [await CLUSTERS.delete(journal, "bad") for _ in range(2)] == [True, False]
        await CLUSTERS.update(journal, "a", lambda _: None)
        assert await CLUSTERS.get(journal, "a") is None


async def test_listing_enforces_a_quota(tmp_path: Path, autojump_clock: MockClock) -> None:
    async def add(name: str) -> None:
        async def write(transaction: Transaction) -> None:
            if len(await CLUSTERS.list(transaction)) < 3:
                await CLUSTERS.create(transaction, name, Cluster(cluster_name=name))

        await transact(here.journal, write)

    async with world(tmp_path) as here:
        async with trio.open_nursery() as nursery:
            for number in range(8):
                nursery.start_soon(add, f"c{number}")
        assert len(await CLUSTERS.list(here.journal)) == 3


async def test_both_give_up(tmp_path: Path, autojump_clock: MockClock) -> None:
    attempts = []

    async def overtaken(old: Cluster | None) -> Cluster:
        await here.journal.put(keys.cluster("a"), counted(old).pack())
        return counted(old)

    async def stale(state: ClusterState) -> tuple[Offer, None]:
        attempts.append(state.revision)
        return CLUSTERS.offer("a", None, 0), None

    async with world(tmp_path) as here:
        with pytest.raises(Contended):
            await CLUSTERS.update(here.journal, "a", overtaken)
        with pytest.raises(Contended):
            await change(here.journal, here.feed, stale)
        assert len(attempts) == ATTEMPTS_MAX
        impossible = Offer((Adjust(keys.cluster("a"), {"clusterName": 1}),))
        with pytest.raises(OfferRejected, match="has the wrong type"):
            await change(here.journal, here.feed, lambda _: (impossible, None))
