"""An expiry names only a lease id, but must never revoke a later grant of that id."""

import pytest
import trio

from journal.node.lease.clock import LeaseClock
from journal.node.lease.keeper import LeaseKeeper
from journal.offers import LeaseGrant, LeaseRevoke, Offer
from journal.paxos.messages import Accept, Accepted
from journal.space.leases import Lease
from tests.support.journal.forwarding import forwarded
from tests.support.journal.timers import timers as timers

SHORT_MS, LONG_MS = 1_000, 3_600_000
REGRANT = Offer((LeaseRevoke(7),)), Offer((LeaseGrant(7, LONG_MS),))
with_and_without_bug = pytest.mark.parametrize("is_planted", [False, True])


@with_and_without_bug
async def test_lease_revoked_and_granted_again_is_not_ended_by_the_old_grants_expiry(
    autojump_clock, monkeypatch, is_planted
):
    if is_planted:
        monkeypatch.setattr(LeaseKeeper, "_spared", lambda self: self._renewing)
    async with forwarded() as world:
        await world.offer(Offer((LeaseGrant(7, SHORT_MS),)))
        await trio.sleep(0.8)
        world.lose(Accepted)
        world.begin(*REGRANT, node=world.leader)
        await trio.sleep(0.7)
        world.lose()
        await trio.sleep(5)
        assert (7 in world.leader.space.leases) != is_planted


async def test_rejected_revocation_does_not_prevent_expiry(autojump_clock):
    async with forwarded() as world:
        await world.offer(Offer((LeaseGrant(7, SHORT_MS),)))
        await world.offer(Offer((LeaseRevoke(7), LeaseRevoke(8))))
        assert 7 in world.leader.space.leases
        await world.cluster.until(lambda: not world.leader.space.leases, 2)


@with_and_without_bug
async def test_new_leader_does_not_expire_a_lease_regranted_in_its_predecessors_pending_entries(
    autojump_clock, monkeypatch, is_planted
):
    if is_planted:
        monkeypatch.setattr(LeaseKeeper, "_has_folded_inherited", lambda self: True)
    async with forwarded() as world:
        await world.offer(Offer((LeaseGrant(7, SHORT_MS),)))
        await world.cluster.converge()
        world.lose(Accepted)
        world.begin(*REGRANT, node=world.leader)
        await trio.sleep(0.3)
        world.lose(Accept, Accepted)
        await world.cluster.kill(world.leader.config.node)
        nodes = world.cluster.nodes.values()
        [successor] = await world.cluster.until(
            lambda: [node for node in nodes if node.parts.leader_state.leads]
        )
        await trio.sleep(1.5)
        world.lose()
        await trio.sleep(5)
        assert (7 in successor.space.leases) != is_planted


@with_and_without_bug
@pytest.mark.parametrize("is_scanned", [False, True])
def test_overdue_lease_id_that_is_granted_again_does_not_expire(monkeypatch, is_planted, is_scanned):
    if is_planted:
        monkeypatch.setattr(LeaseClock, "_is_same_grant", lambda *_: True)
    clock, leases = LeaseClock(10), {7: Lease(SHORT_MS, 1)}
    clock.lead(0.0)
    for now in (0.1, 0.5, 0.9, 1.2):
        clock.tick(leases, now)
    leases[7] = Lease(LONG_MS, 3)
    if is_scanned:
        clock.tick(leases, 1.3)
    assert clock.take(leases, leases_max=1, keys_max=1) == [7] * is_planted
