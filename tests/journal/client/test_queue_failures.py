"""A queue's items count their attempts, wait after a failure, and end as dead letters."""

import asyncio
from contextlib import AsyncExitStack, suppress
from itertools import pairwise

import pytest
import trio

from journal import recipes
from journal.client import OfferRejected
from journal.errors import InvalidRequest
from journal.offers import Adjust, LeaseRevoke, Offer, Put
from journal.recipes import LeaseLost, NotInTime, queue_items
from tests.journal.node.cluster import running

from .fake import FakeCluster, Fault, client
from .test_recipes import client as client_of_nodes
from .ways import done, entered, every_way


async def fail(journal, error=LookupError, **options):
    """Take an item, raise ``error`` in the block, and return what was taken."""
    with pytest.raises(type(error) if isinstance(error, BaseException) else error):
        async with entered(recipes.take(journal, b"jobs", **{"timeout_s": 5, **options})) as taken:
            raise error
    return taken


async def complete(journal, name=b"jobs", **options):
    async with entered(recipes.take(journal, name, timeout_s=0, **options)) as taken:
        return taken.value, taken.attempts


async def expire_timers(cluster, journal):
    for lease in list(cluster.journal.leases):
        await done(journal.offer(Offer((LeaseRevoke(lease),))))


def stored(cluster):
    return [key for key, _record in cluster.journal.scan(b"", b"", cluster.journal.revision)]


async def test_failed_item_waits_longer_each_time_and_ends_as_a_dead_letter(autojump_clock):
    async with running(1) as cluster, client_of_nodes(cluster) as journal:
        await recipes.enqueue(journal, b"jobs", b"bad", b"good")
        times = []
        for attempt in (1, 2, 3):
            taken = await fail(journal, attempts_max=3)
            assert (taken.value, taken.attempts) == (b"bad", attempt)
            times.append(trio.current_time())
            if attempt == 1:
                assert await complete(journal) == (b"good", 1)
        assert [int(later - earlier) for earlier, later in pairwise(times)] == [1, 2]
        assert await complete(journal, b"jobs/dead") == (b"bad", 1)
        assert not (await journal.scan(b"jobs", b"jobs0")).items


def test_delay_doubles_within_its_limits():
    assert [queue_items.delay_s(1, attempts) for attempts in (1, 2, 9, 10, 10**6)] == [1, 2, 256, 300, 300]
    assert (queue_items.delay_s(0.01, 1), queue_items.delay_s(3600, 5)) == (0.5, 3600)


@every_way
async def test_item_that_is_due_comes_before_newer_items(way):
    cluster = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        await done(recipes.enqueue(journal, b"jobs", b"1", b"2", b"3"))
        await fail(journal)
        assert await complete(journal) == (b"2", 1)
        await expire_timers(cluster, journal)
        assert [await complete(journal), await complete(journal)] == [(b"1", 2), (b"3", 1)]
    assert not stored(cluster)


@pytest.mark.parametrize(("options", "attempts"), [({}, 10), ({"attempts_max": None}, 12)])
async def test_attempts_are_limited_by_default(autojump_clock, options, attempts):
    async with client(FakeCluster()) as journal:
        await recipes.enqueue(journal, b"jobs", b"bad")
        with suppress(NotInTime):
            for _ in range(12):
                taken = await fail(journal, retry_delay_s=0, timeout_s=0, **options)
        assert taken.attempts == attempts


async def test_item_that_kills_its_consumers_ends_as_a_dead_letter(autojump_clock):
    cluster = FakeCluster()
    async with client(cluster) as journal:
        await recipes.enqueue(journal, b"jobs", b"bad", b"good")
        for attempt in (1, 2):
            with pytest.raises(LeaseLost):
                async with recipes.take(journal, b"jobs", attempts_max=2) as taken:
                    assert (taken.value, taken.attempts) == (b"bad", attempt)
                    await expire_timers(cluster, journal)
                    await trio.sleep_forever()
        assert await complete(journal, attempts_max=2) == (b"good", 1)
        assert await complete(journal, b"jobs/dead") == (b"bad", 1)
    assert not stored(cluster)


@every_way
async def test_shutdown_is_not_a_failure_unless_an_error_comes_with_it(way):
    cluster = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        await done(recipes.enqueue(journal, b"jobs", b"1"))
        await fail(journal, BaseExceptionGroup("", [SystemExit(), LookupError()]), retry_delay_s=0)
        for error in (SystemExit, asyncio.CancelledError, BaseExceptionGroup("", [KeyboardInterrupt()])):
            assert (await fail(journal, error, attempts_max=2)).attempts == 2
        assert await complete(journal) == (b"1", 2)


async def test_cancellation_at_any_time_counts_no_attempt_and_leaves_no_key(autojump_clock):
    cluster = FakeCluster()
    async with client(cluster) as journal:
        for half_ms in range(1, 36):
            await recipes.enqueue(journal, b"jobs", b"1")
            with trio.move_on_after(half_ms / 2000) as scope:
                async with recipes.take(journal, b"jobs"):
                    await trio.sleep(0.001)
            await expire_timers(cluster, journal)
            with suppress(NotInTime):
                assert await complete(journal) == (b"1", 1)
            assert not stored(cluster)
        assert not scope.cancelled_caught


async def test_claim_that_arrives_after_its_cancellation_does_not_count(autojump_clock, monkeypatch):
    cluster, held_back = FakeCluster(), []
    async with client(cluster) as journal:
        await recipes.enqueue(journal, b"jobs", b"1")
        offer = journal.offer

        async def reordering(made, **options):
            if len(made.expect) == 2:  # the claim
                held_back.append(made)
                scope.cancel()
                await trio.sleep_forever()
            revision = await offer(made, **options)
            if held_back:
                with suppress(OfferRejected):
                    await offer(held_back.pop())
            return revision

        with monkeypatch.context() as patch, trio.CancelScope() as scope:
            patch.setattr(journal, "offer", reordering)
            async with recipes.take(journal, b"jobs"):
                pass
        assert await complete(journal) == (b"1", 1)


async def test_cancellation_after_an_unconfirmed_removal_leaves_no_counter(autojump_clock):
    cluster = FakeCluster()
    async with client(cluster) as journal:
        await recipes.enqueue(journal, b"jobs", b"1")
        await fail(journal, retry_delay_s=0)
        with trio.move_on_after(1):
            async with recipes.take(journal, b"jobs"):
                cluster.faults.script = [Fault.SILENT_REPLY]
    assert not stored(cluster)


async def test_rejected_results_are_a_failure_and_late_results_raise(autojump_clock):
    async with client(FakeCluster()) as journal:
        await recipes.enqueue(journal, b"jobs", b"bad", b"good")
        with pytest.raises(OfferRejected):
            async with recipes.take(journal, b"jobs") as taken:
                taken.results.append(Adjust(b"absent", {"n": 1}))
        assert await complete(journal) == (b"good", 1)
        with pytest.raises(AttributeError):
            taken.results.append(Put(b"late", b""))


async def test_waiting_items_share_their_leases(autojump_clock):
    cluster = FakeCluster()
    async with client(cluster) as journal:
        await recipes.enqueue(journal, b"jobs", *[b"bad"] * 10)
        for _ in range(10):
            await fail(journal, retry_delay_s=300)
    assert len(cluster.journal.leases) == 1


async def test_take_reads_no_more_if_more_items_wait(autojump_clock, monkeypatch):
    async def records_read(waiting):
        cluster, reads = FakeCluster(), []
        async with client(cluster) as journal:
            await recipes.enqueue(journal, b"jobs", *[b"bad"] * waiting, b"good")
            for number in range(waiting):
                await fail(journal, retry_delay_s=1 + number % 2)
            get_many = journal.get_many
            journal.get_many = lambda keys, **options: reads.extend(keys) or get_many(keys, **options)
            assert await complete(journal) == (b"good", 1)
        return len(reads)

    assert await records_read(24) == await records_read(10)


async def test_item_that_is_due_is_found_behind_longer_waits_and_claimed_items(autojump_clock):
    cluster = FakeCluster()
    async with client(cluster) as journal, AsyncExitStack() as stack:
        await recipes.enqueue(journal, b"jobs", *[b"%d" % number for number in range(12)])
        for _ in range(6):
            await fail(journal, retry_delay_s=1)
        waiting = set(cluster.journal.leases)
        for _ in range(6):
            await fail(journal, retry_delay_s=2)
        await journal.offer(Offer(tuple(map(LeaseRevoke, cluster.journal.leases.keys() - waiting))))
        for number in range(6, 12):
            taken = await stack.enter_async_context(recipes.take(journal, b"jobs", timeout_s=0))
            assert taken.value == b"%d" % number
        with pytest.raises(NotInTime):
            await complete(journal)


@pytest.mark.parametrize(
    "options", [{"attempts_max": 0}, {"retry_delay_s": -1}, {"retry_delay_s": 1e9}, {"timeout_s": -1}]
)
async def test_take_rejects_an_invalid_limit(options):
    async with client(FakeCluster()) as journal:
        with pytest.raises(InvalidRequest, match=f"{next(iter(options))}: expected"):
            async with recipes.take(journal, b"jobs", **options):
                pass
