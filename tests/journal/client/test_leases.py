"""Client leases: keep-alives, loss detection without false positives, and revocation."""

import pytest
import trio

from journal.client import LeaseLost
from journal.client.journal import CLOSE_TIMEOUT_S
from journal.errors import InvalidRequest, JournalError, LeaseNotFound

from .fake import FakeCluster, client


async def test_lease_is_kept_alive_during_its_block_and_revoked_on_exit(autojump_clock: object) -> None:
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


async def test_lease_is_not_revoked_with_revoke_false(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        async with journal.lease(3.0, revoke=False):
            pass
        assert len(cluster.journal.leases) == 1


async def test_lease_loss_cancels_the_body_and_raises_lease_lost(autojump_clock: object) -> None:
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


async def test_with_cancel_on_loss_false_a_lost_lease_sets_its_lost_event_and_cancels_nothing(
    autojump_clock: object,
) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal, journal.lease(3.0, cancel_on_loss=False) as lease:
        del cluster.journal.leases[lease.id]
        await lease.lost.wait()


async def test_waiting_for_a_lease_in_doubt_to_be_renewed_raises_lease_lost_if_it_is_gone(
    autojump_clock: object,
) -> None:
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


async def test_after_hold_surely_the_with_block_is_cancelled_before_an_unrenewed_lease_can_expire(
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


async def test_lease_is_in_doubt_but_not_lost_while_the_journal_is_unreachable(
    autojump_clock: object,
) -> None:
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


async def test_exception_in_the_body_propagates_and_the_lease_is_revoked(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        with pytest.raises(KeyError):
            async with journal.lease(3.0):
                raise KeyError
        assert cluster.journal.leases == {}


async def test_leaving_a_lease_block_does_not_hang_while_the_journal_is_unreachable(
    autojump_clock: object,
) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        async with journal.lease(3.0):
            for node in cluster.nodes.values():
                node.silent = True
        assert trio.current_time() < 5


async def test_ttl_below_the_minimum_is_rejected(autojump_clock: object) -> None:
    async with client(FakeCluster()) as journal:
        with pytest.raises(InvalidRequest, match=r"ttl_s.*LEASE_TTL_MS_MIN"):
            async with journal.lease(0.1):
                pass


async def test_keep_alive_renews_another_clients_lease(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        cluster.journal.leases[7] = 1500
        cluster.lead("n2:1")
        assert await journal.keep_alive(7) == 1500
        with pytest.raises(LeaseNotFound):
            await journal.keep_alive(8)


async def test_offers_stalled_on_a_slow_disk_do_not_block_keep_alives(autojump_clock: object) -> None:
    """A stalled offer counts as the probe for the leader. Keep-alives must not wait until it times out."""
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


async def test_lease_is_kept_alive_while_its_grant_awaits_a_verdict(autojump_clock: object) -> None:
    """The grant's verdict may be delayed beyond the TTL by another offer in the same message that waits for
    a slow disk."""
    cluster = FakeCluster()
    for node in cluster.nodes.values():
        node.answers_after_s = 4.0
    async with client(cluster) as journal, journal.lease(1.0, revoke=False) as lease:
        assert trio.current_time() > 4.0
        assert lease.sure
        await trio.sleep(10)
        assert lease.sure


async def test_holder_stops_relying_on_a_lease_before_a_ten_percent_faster_leader_clock_expires_it(
    autojump_clock: object,
) -> None:
    async with client(FakeCluster()) as journal, journal.lease(11.0) as lease:
        for _ in range(100):  # after the grant, and after renewals
            assert lease.sure and (lease.sure_until - trio.current_time()) * 1.1 <= lease.ttl_s
            await trio.sleep(0.1)
