"""A new leader delays lease expiry while holders are reconnecting, up to a limit."""

import pytest
import trio

from journal.node.lease.grace import GracePeriod
from journal.offers import LeaseGrant, Offer
from tests.journal.node.cluster import running, submit

TTL_S, DEAD = 2, 99


async def restarted(cluster, leases):
    grants = (Offer((LeaseGrant(lease, TTL_S * 1000),)) for lease in (*leases, DEAD))
    await submit(await cluster.leader(), *grants)
    await cluster.kill(1)
    await cluster.start(1)
    return await cluster.leader()


@pytest.mark.parametrize(("apart_s", "ends_after_s"), [(0.1, TTL_S), (1.2, 5 * 1.2 + TTL_S)])
async def test_new_leader_delays_lease_expiry_only_if_first_renewals_arrive_late(
    autojump_clock, apart_s, ends_after_s
):
    async with running(1) as cluster:
        leases = range(1, 6)
        leader = await restarted(cluster, leases)
        began = trio.current_time()
        with trio.fail_after(30):
            while DEAD in leader.space.leases:
                for lease in leases[: int((trio.current_time() - began) / apart_s)]:
                    leader.keep_alive(lease, lambda _: None)
                await trio.sleep(0.1)
        assert trio.current_time() - began == pytest.approx(ends_after_s + 0.3, abs=0.35)
        assert set(leader.space.leases) == set(leases)


async def test_clients_waiting_to_connect_delay_lease_expiry_by_at_most_ten_ttls(autojump_clock):
    async with running(1) as cluster:
        leader = await restarted(cluster, [])
        for second in range(10 * TTL_S + 2):
            assert second >= 10 * TTL_S or DEAD in leader.space.leases
            leader.parts.leases.note_deferred()
            await trio.sleep(1)
        assert not leader.space.leases


def test_grace_period_extends_a_long_lease_by_at_most_ten_minutes():
    grace = GracePeriod(0.0)
    grace.note_client_delayed(3_000.0)
    assert grace.ends_at(3_600.0) == 4_200.0
