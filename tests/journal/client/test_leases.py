"""Leases: kept alive, known to be lost only when they are, and given back."""

from __future__ import annotations

import pytest
import trio

from journal.client import LeaseLost
from journal.client.journal import CLOSE_TIMEOUT_S
from journal.errors import InvalidRequest, JournalError, LeaseNotFound

from .fake import FakeCluster, client


async def test_a_lease_is_kept_alive_and_revoked_at_the_end(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        async with journal.lease(3.0) as lease:
            await journal.put(b"alive", b"", lease=lease.id)
            assert cluster.journal.leases == {lease.id: 3000}
            for _ in range(20):
                await trio.sleep(1)
                assert lease.sure
                assert lease.sure_until - trio.current_time() > 1
        assert cluster.journal.leases == {}
        assert await journal.get(b"alive") is None, "its keys go with it"
    assert not lease.is_lost


async def test_a_lease_may_be_left_to_its_own_end(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        async with journal.lease(3.0, revoke=False):
            pass
        assert len(cluster.journal.leases) == 1


async def test_a_lost_lease_cancels_the_body_and_says_so(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        with pytest.raises(LeaseLost):
            async with journal.lease(3.0) as lease:
                await trio.sleep(2)
                del cluster.journal.leases[lease.id]
                await trio.sleep_forever()
        assert lease.is_lost
        assert not lease.sure
        assert trio.current_time() < 5


async def test_a_lost_lease_may_just_be_told(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal, journal.lease(3.0, cancel_on_loss=False) as lease:
        del cluster.journal.leases[lease.id]
        await lease.lost.wait()


async def test_who_waits_to_hold_a_lease_surely_is_told_that_it_is_lost(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal, journal.lease(3.0, cancel_on_loss=False) as lease:
        for node in cluster.nodes.values():
            node.up = False
        await trio.sleep(5)
        assert not lease.sure and not lease.is_lost
        del cluster.journal.leases[lease.id]
        for node in cluster.nodes.values():
            node.up = True
        with pytest.raises(LeaseLost):
            await lease.hold_surely()


async def test_what_must_not_go_on_in_doubt_is_cancelled_before_the_lease_can_end(
    autojump_clock: object,
) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        with pytest.raises(LeaseLost, match="no node renewed it") as lost:
            async with journal.lease(3.0) as lease:
                await lease.hold_surely()
                await trio.sleep(10)
                for node in cluster.nodes.values():
                    node.up = False
                began = trio.current_time()
                await trio.sleep_forever()
        assert not lost.value.is_known
        assert trio.current_time() <= began + 3 + CLOSE_TIMEOUT_S


async def test_a_journal_that_is_away_makes_a_lease_unsure_not_lost(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal, journal.lease(3.0) as lease:
        for node in cluster.nodes.values():
            node.up = False
        await trio.sleep(2)
        assert lease.sure
        await trio.sleep(60)
        assert not lease.sure
        assert not lease.is_lost
        for node in cluster.nodes.values():
            node.up = True
        cluster.lead("n2:1")
        await trio.sleep(2)
        assert lease.sure


async def test_a_lease_outlives_a_change_of_leader(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal, journal.lease(3.0) as lease:
        for endpoint in ("n2:1", "n3:1", "n1:1"):
            cluster.lead(endpoint)
            await trio.sleep(2)
            assert lease.sure


async def test_an_exception_of_the_body_is_the_bodys(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        with pytest.raises(KeyError):
            async with journal.lease(3.0):
                raise KeyError
        assert cluster.journal.leases == {}


async def test_leaving_does_not_hang_while_the_journal_is_away(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        async with journal.lease(3.0):
            for node in cluster.nodes.values():
                node.silent = True
        assert trio.current_time() < 5


async def test_terms_are_checked(autojump_clock: object) -> None:
    async with client(FakeCluster()) as journal:
        with pytest.raises(InvalidRequest, match="ttl_s"):
            async with journal.lease(0.1):
                pass


async def test_anybodys_lease_can_be_kept_alive(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        cluster.journal.leases[7] = 1500
        cluster.lead("n2:1")
        assert await journal.keep_alive(7) == 1500
        with pytest.raises(LeaseNotFound):
            await journal.keep_alive(8)


async def test_offers_that_wait_for_a_slow_disk_keep_no_lease_from_being_kept(autojump_clock: object) -> None:
    """Found by the simulator: an offer that was not answered was taken for a search for the leader, and the
    keep-alives waited until it had timed out."""
    cluster = FakeCluster()
    async with client(cluster) as journal, journal.lease(1.0) as lease, trio.open_nursery() as nursery:
        for node in cluster.nodes.values():
            node.stalls = True

        async def offer(number: int) -> None:
            with pytest.raises(JournalError):
                await journal.put(b"key%d" % number, b"v", timeout_s=20.0)

        for number in range(3):
            nursery.start_soon(offer, number)
        for _ in range(60):
            await trio.sleep(0.3)
            assert lease.sure, trio.current_time()


async def test_a_lease_is_kept_alive_though_its_grant_is_not_answered_yet(autojump_clock: object) -> None:
    """Found by the simulator: an offer that travelled with the grant waited for a slow disk, the verdicts
    came together, and when they came the lease had expired."""
    cluster = FakeCluster()
    for node in cluster.nodes.values():
        node.answers_after_s = 4.0
    async with client(cluster) as journal, journal.lease(1.0, revoke=False) as lease:
        assert trio.current_time() > 4.0
        assert lease.sure
        await trio.sleep(10)
        assert lease.sure


async def test_a_lease_is_not_sure_once_a_faster_clock_may_have_ended_it(autojump_clock: object) -> None:
    async with client(FakeCluster()) as journal, journal.lease(11.0) as lease:
        for _ in range(100):  # after the grant, and after renewals
            assert lease.sure and (lease.sure_until - trio.current_time()) * 1.1 <= lease.ttl_s
            await trio.sleep(0.1)
