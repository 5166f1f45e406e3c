"""Leases that fall due together expire in bounded batches, also across leader changes."""

from collections.abc import Iterator

import pytest
from trio.testing import MockClock

from journal.limits import Limits
from journal.node.lease.clock import STALL_S, LeaseClock
from journal.offers import LeaseGrant, Offer, Put
from journal.space.leases import Lease
from tests.journal.node.cluster import Cluster, running, submit

TTL_MS = 1_000
EXPIRIES_MAX = 4
"""Maximum number of leases per expiry batch in these tests."""


def bound(lease: int, keys: int = 1) -> Offer:
    """Return an offer that grants ``lease`` and attaches ``keys`` keys to it."""
    puts = (Put(b"of/%03d/%d" % (lease, key), b"", lease) for key in range(keys))
    return Offer(mutations=(LeaseGrant(lease, TTL_MS), *puts))


def expired_by_slot(cluster: Cluster) -> Iterator[list[int]]:
    """Yield the leases that expired in each slot, in order, as read from one node."""
    node = next(iter(cluster.nodes.values()))
    slots: dict[int, list[int]] = {}
    for commit in node.tails.read(type(node.space.revision)(0), 1 << 30).commits:
        if commit.label.endswith("expired"):
            slots.setdefault(int(commit.slot), []).append(int(commit.label.split()[1]))
    yield from slots.values()


async def test_leases_that_fall_due_together_expire_in_batches(autojump_clock: MockClock) -> None:
    async with running(3, Limits(lease_ends_max=EXPIRIES_MAX)) as cluster:
        leader = await cluster.leader()
        await submit(leader, *(bound(lease) for lease in range(1, 31)))
        await cluster.until(lambda: not leader.space.leases)
        await cluster.converge()
        batches = list(expired_by_slot(cluster))
        assert sorted(lease for batch in batches for lease in batch) == list(range(1, 31))
        assert max(map(len, batches)) == EXPIRIES_MAX
        assert leader.space.scan(b"of/", b"of0", None, 10, 1000) == ([], None)


async def test_expiry_batch_is_bounded_by_keys_but_never_splits_a_lease(autojump_clock: MockClock) -> None:
    async with running(1, Limits(lease_end_keys_max=10)) as cluster:
        leader = await cluster.leader()
        keys = {1: 4, 2: 4, 3: 4, 4: 25, 5: 1, 6: 9}
        await submit(leader, *(bound(lease, count) for lease, count in keys.items()))
        await cluster.until(lambda: not leader.space.leases)
        assert list(expired_by_slot(cluster)) == [[1, 2], [3], [4], [5, 6]]


async def test_expiry_progress_survives_leader_changes(autojump_clock: MockClock) -> None:
    """Each new leader gives the remaining leases a full TTL, yet all expire even if leaders keep failing."""
    async with running(3, Limits(lease_ends_max=EXPIRIES_MAX)) as cluster:
        left = 30
        await submit(await cluster.leader(), *(bound(lease) for lease in range(1, left + 1)))
        while left:
            left = await fewer(cluster, left)
            number = int((await cluster.leader()).config.node)
            await cluster.kill(number)
            await cluster.leader(other_than=number)
            await cluster.start(number)
        await cluster.converge()


async def fewer(cluster: Cluster, than: int) -> int:
    """Wait until the leader has fewer leases than ``than``; return how many it has."""
    leader = await cluster.leader()
    await cluster.until(lambda: len(leader.space.leases) < than)
    return len(leader.space.leases)


# -- the clock alone --------------------------------------------------------------------------------


def leases(count: int) -> dict[int, Lease]:
    return {lease: Lease(TTL_MS, lease) for lease in range(1, count + 1)}


def take_overdue(clock: LeaseClock, living: dict[int, Lease]) -> list[int]:
    return clock.take(living, leases_max=1_000, keys_max=1_000)


def test_tick_checks_a_bounded_number_of_leases_and_eventually_all() -> None:
    clock, living = LeaseClock(10), leases(25)
    clock.lead(0.0)
    expired: list[int] = []
    for tick in range(1, 60):
        clock.tick(living, tick * 0.1)
        batch = take_overdue(clock, living)
        assert len(batch) <= 10
        expired += batch
    assert sorted(expired) == list(range(1, 26))


def test_overdue_lease_can_be_renewed_until_its_expiry_is_submitted() -> None:
    clock, living = LeaseClock(10), leases(3)
    clock.lead(0.0)
    for now in (0.1, 0.4, 0.7, 1.0, 1.2):
        clock.tick(living, now)
    clock.renew(2, living[2], 1.2)
    assert take_overdue(clock, living) == [1, 3]
    clock.renew(1, living[1], 1.2)  # too late: its expiry is in flight
    clock.tick(living, 1.3)
    assert take_overdue(clock, living) == []
    clock.settled(1)  # its expiry was not admitted
    clock.tick(living, 1.4)
    assert take_overdue(clock, living) == [1]


def test_regranted_id_gets_a_full_ttl() -> None:
    clock, living = LeaseClock(10), leases(1)
    clock.lead(0.0)
    clock.tick(living, 0.1)
    living[1] = Lease(TTL_MS, 9)
    for now in (0.5, 0.9, 1.2, 1.4):
        clock.tick(living, now)
        assert take_overdue(clock, living) == []
    clock.tick(living, 1.6)
    assert take_overdue(clock, living) == [1]


def test_process_pause_does_not_count_against_a_lease() -> None:
    clock, living = LeaseClock(10), leases(1)
    clock.lead(0.0)
    clock.tick(living, 0.1)
    clock.tick(living, 0.1 + 10 * STALL_S)
    assert take_overdue(clock, living) == []
    clock.renew(1, living[1], 0.3 + 10 * STALL_S)
    for step in range(4, 13):
        clock.tick(living, step / 10 + 10 * STALL_S)
        assert take_overdue(clock, living) == []
    clock.tick(living, 1.4 + 10 * STALL_S)
    assert take_overdue(clock, living) == [1]


# -- planted bugs -----------------------------------------------------------------------------------


def _all_at_once(patch: pytest.MonkeyPatch) -> None:
    """Plant a bug: expire all overdue leases in one batch."""
    original = LeaseClock.take

    def take(self: LeaseClock, living: dict[int, Lease], **_limits: int) -> list[int]:
        return original(self, living, leases_max=1 << 30, keys_max=1 << 30)

    patch.setattr(LeaseClock, "take", take)


@pytest.mark.parametrize(
    "test",
    [
        test_leases_that_fall_due_together_expire_in_batches,
        test_expiry_batch_is_bounded_by_keys_but_never_splits_a_lease,
    ],
)
async def test_batching_tests_fail_if_all_overdue_leases_expire_at_once(
    test: object, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    _all_at_once(monkeypatch)
    assert callable(test)
    with pytest.raises(ExceptionGroup) as noticed:
        await test(autojump_clock)
    assert noticed.group_contains(AssertionError)
