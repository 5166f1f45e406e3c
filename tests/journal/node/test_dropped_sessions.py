"""After the fold drops old client sessions, it refuses unknown clients whose last seen revision is below the
*forgotten floor*. If that is ahead of the journal, the leader advances the revision with an empty offer.

Found by the simulator (seeds 767 and 875, with ``sessions=3``): every new client got ``Expired``, which uses
no slot, so the revision that it waited for never came.
"""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from trio.testing import MockClock

from journal.client import Journal, OfferRejected, connect
from journal.commits import Commit
from journal.connection_local import LocalConnector
from journal.errors import Overloaded, Unavailable
from journal.intake.admission import Admission
from journal.intake.proposals import Reply
from journal.node import Node
from journal.node.requests.floor import FLOOR_LABEL, FloorKeeper
from journal.offers import Offer, Put, RawBatch
from journal.types import Revision

from .cluster import ByEndpoint, Cluster, running


@asynccontextmanager
async def client(cluster: Cluster, number: int) -> AsyncIterator[Journal]:
    connector = LocalConnector(ByEndpoint(cluster))
    async with connect(cluster.endpoints, connector=connector, rng=random.Random(number)) as journal:
        yield journal


async def rejected(cluster: Cluster, number: int) -> None:
    """Connect a new client, have its offer rejected, and disconnect."""
    async with client(cluster, number) as journal:
        with pytest.raises(OfferRejected):
            await journal.offer(Offer((Put(b"a", b""),), expect=((b"a", 99),)))


def commits(node: Node) -> list[Commit]:
    return list(node.tails.read(Revision(0), 1 << 20).commits)


@pytest.fixture(autouse=True)
def few_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.sessions.FOLD_SESSIONS_MAX", 2)


async def test_new_client_commits_after_the_sessions_of_rejected_clients_were_dropped(
    autojump_clock: MockClock,
) -> None:
    async with running(3) as cluster:
        async with client(cluster, 0) as journal:
            await journal.put(b"a", b"1")
        for number in range(1, 6):
            await rejected(cluster, number)
        async with client(cluster, 6) as journal:
            await journal.put(b"b", b"2")
        await cluster.converge()
        for node in cluster.nodes.values():
            made = [commit for commit in commits(node) if commit.label == FLOOR_LABEL]
            assert made, "the leader advanced the revision"
            assert not any(commit.client or commit.changes for commit in made)
            assert len(made) <= 5, "at most one per session dropped at the current revision"
            assert node.space.forgotten_floor <= node.space.revision
            assert node.parts.admission.idle, "a follower offers nothing"


async def test_leader_does_not_advance_the_revision_if_the_dropped_sessions_had_committed(
    autojump_clock: MockClock,
) -> None:
    async with running(3) as cluster:
        for number in range(5):
            async with client(cluster, number) as journal:
                await journal.put(b"a", b"%d" % number)
                await journal.put(b"b", b"%d" % number)
        leader = await cluster.leader()
        assert leader.space.forgotten_floor > 0
        assert FLOOR_LABEL not in {commit.label for commit in commits(leader)}


async def test_new_leader_advances_the_revision_past_dropped_sessions_if_its_predecessor_did_not(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(3) as cluster:
        with monkeypatch.context() as patch:
            patch.setattr(FloorKeeper, "advance_if_needed", lambda self: None)
            async with client(cluster, 0) as journal:
                await journal.put(b"a", b"1")
            for number in range(1, 3):
                await rejected(cluster, number)
            old = await cluster.leader()
            assert old.space.forgotten_floor > old.space.revision
            await cluster.kill(int(old.config.node))
        new = await cluster.leader()
        await cluster.until(lambda: new.space.forgotten_floor <= new.space.revision)


async def test_leader_retries_advancing_the_revision_past_dropped_sessions_after_overload(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    submit = Admission.submit
    refused: list[RawBatch] = []

    def full_at_first(self: Admission, raw: RawBatch, reply: Reply, **options) -> None:
        if not raw.client and not refused:
            refused.append(raw)
            raise Overloaded("offers_inflight_max", 1, 10)
        submit(self, raw, reply, **options)

    monkeypatch.setattr(Admission, "submit", full_at_first)
    async with running(3) as cluster:
        async with client(cluster, 0) as journal:
            await journal.put(b"a", b"1")
        for number in range(1, 6):
            await rejected(cluster, number)
        leader = await cluster.leader()
        await cluster.until(lambda: leader.space.forgotten_floor <= leader.space.revision)
    assert refused


async def test_new_clients_are_refused_forever_if_the_revision_stays_behind_dropped_sessions(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(FloorKeeper, "advance_if_needed", lambda self: None)
    async with running(3) as cluster:
        async with client(cluster, 0) as journal:
            await journal.put(b"a", b"1")
        for number in range(1, 3):
            await rejected(cluster, number)
        for number in range(3, 6):
            with pytest.raises(Unavailable, match="accepts no base yet"):
                await rejected(cluster, number)
