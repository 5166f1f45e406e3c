"""A fold that outlasts every lease TTL and timeout delays later writes, but breaks nothing."""

from contextlib import suppress

import pytest
import trio

from journal.errors import JournalError, LeaseNotFound, RevisionInFuture
from journal.offers import DeleteRange, LeaseGrant, LeaseRevoke, Offer
from journal.space import Space
from tests.journal.node.cluster import barrier, running, submit

TTL_S, FOLD_S, STEP_S = 2, 10, 0.01
LONG = DeleteRange(b"long", b"long0")


@pytest.fixture(autouse=True)
def long_folds(monkeypatch, autojump_clock):
    fold_in_steps = Space.fold_in_steps

    def slowly(space, slot, value, batches):
        until = trio.current_time() + FOLD_S * (LONG.start in value)
        while trio.current_time() < until:
            autojump_clock.jump(STEP_S)
            yield 1 << 30
        return (yield from fold_in_steps(space, slot, value, batches))

    monkeypatch.setattr(Space, "fold_in_steps", slowly)


async def keep_alive(node, lease):
    answers, done = [], trio.Event()
    node.keep_alive(lease, lambda answer: (answers.append(answer), done.set()), forward=True)
    await done.wait()
    return answers[0]


async def begin_long_fold(cluster, *mutations):
    """Grant leases 1 and 2, submit an offer that takes ``FOLD_S`` to fold, and return the leader mid-fold."""
    leader = await cluster.leader()
    await submit(leader, Offer(mutations=(LeaseGrant(1, TTL_S * 1000), LeaseGrant(2, TTL_S * 1000))))
    cluster.nursery.start_soon(_offer, leader, Offer(mutations=(LONG, *mutations)))
    await cluster.until(lambda: leader.parts.folding.is_mid_slot)
    return leader


async def _offer(node, offer):
    with suppress(JournalError):  # the leader may be killed
        await submit(node, offer)


async def test_renewals_succeed_during_a_long_fold_and_abandoned_leases_expire(autojump_clock):
    async with running(3) as cluster:
        leader = await begin_long_fold(cluster)
        follower = next(node for node in cluster.nodes.values() if node is not leader)
        while leader.parts.folding.is_mid_slot:
            with trio.fail_after(TTL_S / 2):
                assert await keep_alive(follower, 1) == TTL_S * 1000
        await cluster.until(lambda: 2 not in leader.space.leases, TTL_S / 2)
        assert 1 in leader.space.leases


async def test_node_tells_its_readers_while_a_long_fold_holds_up_writes(autojump_clock):
    async with running(3) as cluster:
        leader = await begin_long_fold(cluster)
        await cluster.until(lambda: leader.holds_up_writes, 1)
        await barrier(leader)
        assert not leader.holds_up_writes


async def test_lease_is_not_renewed_while_a_long_fold_revokes_it(autojump_clock):
    async with running(3) as cluster:
        leader = await begin_long_fold(cluster, LeaseRevoke(1))
        assert isinstance(await keep_alive(leader, 1), LeaseNotFound)


async def test_renewal_that_waited_for_the_fold_gets_a_full_ttl(autojump_clock):
    async def renew(lease):
        assert await keep_alive(leader, lease) == TTL_S * 1000

    async with running(3) as cluster:
        leader = await cluster.leader()
        await submit(leader, Offer(mutations=(LeaseGrant(1, TTL_S * 1000),)))
        rejected = Offer(mutations=(LeaseRevoke(1), LeaseRevoke(404)))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(submit, leader, Offer(mutations=(LONG, LeaseGrant(3, TTL_S * 1000))), rejected)
            await cluster.until(lambda: leader.parts.folding.is_mid_slot)
            nursery.start_soon(renew, 1), nursery.start_soon(renew, 3)
        await trio.sleep(TTL_S * 0.9)
        assert {1, 3} <= leader.space.leases.keys()


async def test_new_leader_renews_leases_while_it_folds_its_predecessors_slow_offer(autojump_clock):
    async with running(3) as cluster:
        old = await begin_long_fold(cluster)
        await cluster.kill(old.config.node)
        leader = await cluster.leader()
        await cluster.until(lambda: leader.parts.folding.is_mid_slot)
        assert await keep_alive(leader, 1) == TTL_S * 1000
        assert leader.parts.folding.is_mid_slot


async def test_linearizable_read_waits_for_a_long_fold_and_sees_its_result(autojump_clock):
    async with running(3) as cluster:
        leader = await begin_long_fold(cluster)
        before = leader.space.revision
        with trio.fail_after(FOLD_S / 2), pytest.raises(RevisionInFuture):
            await barrier(leader, at_least=10**9)
        assert await barrier(leader) == before + 1
