"""A lock's block, and the tasks that it starts, cannot write once the lock is gone."""

import asyncio
import contextvars
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack

import pytest
import trio

from journal import aio, recipes, sync
from journal.client import LeaseLost, OfferRejected
from journal.client.fences import unfenced
from journal.offers import Offer, Put

from .fake import FakeCluster, client
from .ways import done, entered, every_way


@pytest.fixture
def cluster():
    """A cluster whose tails are silent, so that a holder does not learn that its key is gone."""
    cluster = FakeCluster()
    for node in cluster.nodes.values():
        node.spoil_tail = lambda _message: []
    return cluster


async def put_in_transaction(transaction):
    transaction.put(b"late", b"")


WRITES = {
    "put": lambda way, journal: journal.put(b"late", b""),
    "put with a TTL": lambda way, journal: journal.put(b"late", b"", ttl_s=60),
    "delete": lambda way, journal: journal.delete(b"kept"),
    "offer": lambda way, journal: journal.offer(Offer((Put(b"late", b""),), expect=((b"late", 0),))),
    "offer_many": lambda way, journal: journal.offer_many([Offer((Put(b"late", b""),))]),
    "transact": lambda way, journal: journal.transact(way.function(put_in_transaction)),
    "count": lambda way, journal: recipes.count(journal, b"late"),
    "enqueue": lambda way, journal: recipes.enqueue(journal, b"late", b""),
}
HOLDS = {
    "lock": lambda journal: recipes.lock(journal, b"job"),
    "election": lambda journal: recipes.election(journal, b"job"),
    "semaphore": lambda journal: recipes.semaphore(journal, b"job", 2),
}


def assert_nothing_late(cluster):
    assert not cluster.journal.scan(b"late", b"latf", cluster.journal.revision)


@every_way
@pytest.mark.parametrize("hold", HOLDS)
async def test_every_kind_of_write_is_rejected_once_the_lock_is_lost_unnoticed(way, cluster, hold):
    elsewhere = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        with pytest.raises(LeaseLost, match="was deleted"):
            async with entered(HOLDS[hold](journal)) as held:
                await done(journal.put(b"kept", b""))
                await done(journal.delete(held.key))
                for write in WRITES.values():
                    with pytest.raises(LeaseLost, match="b'job' is no longer held"):
                        await done(write(way, journal))
                with pytest.raises(OfferRejected):
                    await done(journal.offer(held.fenced(Put(b"late", b""))))
                with unfenced():
                    await done(journal.put(b"unfenced", b""))
                async with way.connect(elsewhere.endpoints, connector=elsewhere) as other:
                    await done(other.put(b"other client", b""))
        await done(journal.put(b"afterwards", b""))
    assert_nothing_late(cluster)
    assert all(map(cluster.journal.get, (b"kept", b"unfenced", b"afterwards")))


@every_way
async def test_nested_locks_both_fence_and_an_inner_one_is_released_without_the_outer(way, cluster):
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        with pytest.raises(LeaseLost, match="was deleted"):
            async with entered(recipes.lock(journal, b"outer")) as outer:
                async with entered(recipes.lock(journal, b"inner")) as inner:
                    await done(journal.delete(outer.key))
                    with pytest.raises(LeaseLost, match="b'outer' is no longer held"):
                        await done(journal.put(b"late", b""))
                assert cluster.journal.get(inner.key) is None
        assert not cluster.journal.leases


@every_way
async def test_holder_may_change_the_value_of_its_own_key(way, cluster):
    async with (
        way.connect(cluster.endpoints, connector=cluster) as journal,
        entered(recipes.election(journal, b"job")) as held,
    ):
        for value in (b"1", b"2"):
            await done(journal.put(held.key, value, lease=held.lease.id))
        assert await done(journal.offer_many([Offer((Put(b"a", b""),))] * 2)) == [5, 6]
        assert (await done(recipes.leader(journal, b"job"))).value == b"2"


async def test_trio_task_stays_fenced_after_its_block_until_it_takes_the_lock_itself(autojump_clock):
    async def straggler():
        await released.wait()
        with pytest.raises(LeaseLost, match="the block that started this task"):
            await journal.put(b"late", b"")
        async with recipes.lock(journal, b"job"):
            await journal.put(b"again", b"")

    async def free(key):
        await released.wait()
        await journal.put(key, b"")

    cluster, released = FakeCluster(), trio.Event()
    async with client(cluster) as journal, trio.open_nursery() as nursery:
        nursery.start_soon(free, b"before")
        async with recipes.lock(journal, b"job"):
            nursery.start_soon(straggler)
            with unfenced():
                nursery.start_soon(free, b"unfenced")
        released.set()
    assert_nothing_late(cluster)
    assert all(map(cluster.journal.get, (b"again", b"before", b"unfenced")))


def test_asyncio_task_stays_fenced_after_its_block(cluster):
    async def straggler(journal, released):
        await released.wait()
        await journal.put(b"late", b"")

    async def main():
        async with aio.connect(cluster.endpoints, connector=cluster) as journal:
            released = asyncio.Event()
            async with recipes.lock(journal, b"job"):
                await asyncio.gather(journal.put(b"kept", b""))
                task = asyncio.create_task(straggler(journal, released))
            released.set()
            with pytest.raises(LeaseLost):
                await task

    asyncio.run(main())
    assert_nothing_late(cluster)


def test_thread_that_inherits_the_context_of_a_block_is_fenced(cluster):
    with sync.connect(cluster.endpoints, connector=cluster) as journal, ThreadPoolExecutor() as pool:
        with recipes.lock(journal, b"job"):
            context = contextvars.copy_context()
        with pytest.raises(LeaseLost):
            pool.submit(context.run, journal.put, b"late", b"").result()
    assert_nothing_late(cluster)


def test_block_that_is_left_in_another_task_no_longer_fences_the_one_that_entered(cluster):
    async def main():
        async with aio.connect(cluster.endpoints, connector=cluster) as journal:
            stack = AsyncExitStack()
            await stack.enter_async_context(recipes.lock(journal, b"job"))
            await asyncio.create_task(stack.aclose())
            await journal.put(b"a", b"")

    asyncio.run(main())
    assert cluster.journal.get(b"a")


def test_block_that_is_left_in_another_thread_no_longer_fences_the_one_that_entered(cluster):
    with sync.connect(cluster.endpoints, connector=cluster) as journal, ThreadPoolExecutor() as pool:
        stack = ExitStack()
        stack.enter_context(recipes.lock(journal, b"job"))
        pool.submit(stack.close).result()
        journal.put(b"b", b"")
    assert cluster.journal.get(b"b")


def test_blocking_holder_that_knows_of_its_loss_can_still_write_unfenced():
    cluster = FakeCluster()
    with sync.connect(cluster.endpoints, connector=cluster) as journal:
        with pytest.raises(LeaseLost), recipes.lock(journal, b"job") as held:
            with pytest.raises(LeaseLost):
                journal.delete(held.key)
                recipes.wait_for(journal, b"never", timeout_s=30)
            with unfenced():
                journal.put(b"lost", b"")
        assert cluster.journal.get(b"lost")
