"""asyncio-specific behaviour: cancellation propagates between asyncio tasks and the client, both ways."""

import asyncio
import threading

import pytest
import trio

from journal import aio, recipes
from journal.client import LeaseLost
from journal.offers import Offer, Put
from tests.support.waiting import until

from .fake import FakeCluster
from .ways import in_ways

on_asyncio = in_ways("aio")


@pytest.fixture
def cluster():
    return FakeCluster()


def opened(cluster):
    return aio.connect(cluster.endpoints, connector=cluster)


async def cancelled(task):
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


@on_asyncio
async def test_cancelling_a_call_cancels_it_in_the_client_thread(way, cluster):
    begun, ended = threading.Event(), threading.Event()

    async def forever(_journal):
        begun.set()
        try:
            await trio.sleep_forever()
        finally:
            ended.set()

    async with opened(cluster) as journal:
        call = asyncio.create_task(journal.call(forever))
        await way.until(begun.is_set)
        await cancelled(call)
        await way.until(ended.is_set)


@on_asyncio
async def test_offer_cancelled_before_it_was_sent_is_never_committed(way, cluster):
    async with opened(cluster) as journal:
        cluster.lead(None)
        put = asyncio.create_task(journal.put(b"a", b""))
        await way.until(lambda: journal.counters.redirects > 2)
        await cancelled(put)
        cluster.lead("n1:1")
        await journal.put(b"b", b"")
        assert await journal.get(b"a") is None


@on_asyncio
async def test_tail_message_that_arrives_as_its_reader_is_cancelled_goes_to_the_next_read(way, cluster):
    async with opened(cluster) as journal, journal.tail(0) as tail:
        for revision in range(1, 4):
            wait = asyncio.create_task(anext(tail.commits()))
            await asyncio.sleep(0)
            put = threading.Thread(target=asyncio.run, args=(journal.put(b"a", b""),))
            put.start()
            put.join()
            until(lambda: tail.has_message, "the message, while the loop is blocked")
            await cancelled(wait)
            assert tail.revision == revision - 1
            assert (await anext(tail.commits())).revision == revision


@on_asyncio
async def test_cancelled_lock_waiter_deletes_its_key(way, cluster):
    async def wait():
        async with recipes.lock(journal, b"job"):
            raise AssertionError

    async with opened(cluster) as journal, recipes.lock(journal, b"job") as held:
        for turns in (1, 2, None):
            waiter = asyncio.create_task(wait())
            for _ in range(turns or 0):
                await asyncio.sleep(0)
            if turns is None:
                await way.until(lambda: len(cluster.journal.scan(b"job/", b"job0", 10**9)) == 2)
            await cancelled(waiter)
            assert [key for key, _record in (await journal.scan(b"job/", b"job0")).items] == [held.key]


@on_asyncio
async def test_lock_acquired_just_as_its_waiter_is_cancelled_is_released(way, cluster):
    async def wait():
        async with recipes.lock(journal, b"job"):
            raise AssertionError

    async with opened(cluster) as journal:
        waiter = asyncio.create_task(wait())
        for _ in range(3):  # until the call is handed over; then this loop is blocked
            await asyncio.sleep(0)
        until(lambda: any(node.tails for node in cluster.nodes.values()), "the holder's watch")
        await cancelled(waiter)
        assert not cluster.journal.leases


@on_asyncio
async def test_lease_loss_raises_lease_lost_from_any_await_and_leaves_the_task_uncancelled(way, cluster):
    async with opened(cluster) as journal:
        with pytest.raises(LeaseLost):
            async with recipes.lock(journal, b"job") as held:
                other = asyncio.create_task(journal.delete(held.key))
                try:
                    await asyncio.Event().wait()
                finally:
                    with pytest.raises(LeaseLost):
                        await journal.put(b"late", b"")
                    await asyncio.shield(journal.put(b"cleanup", b""))
        await other
        assert asyncio.current_task().cancelling() == 0


@on_asyncio
async def test_external_cancellation_is_not_reported_as_lease_loss(way, cluster):
    async def hold():
        async with recipes.lock(journal, b"job") as held:
            try:
                await journal.delete(held.key)
                await asyncio.Event().wait()
            finally:
                asyncio.current_task().cancel()
                await asyncio.sleep(0)

    async with opened(cluster) as journal:
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(hold())


@on_asyncio
async def test_cancelled_consumer_leaves_its_item_in_the_queue(way, cluster):
    async with opened(cluster) as journal:
        await recipes.enqueue(journal, b"jobs", b"1")
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(None) as timeout, recipes.take(journal, b"jobs"):
                timeout.reschedule(0)
                await asyncio.Event().wait()
        async with recipes.take(journal, b"jobs", timeout_s=30) as job:
            assert job.value == b"1"


def test_client_opens_without_an_event_loop_and_works_across_loops(cluster):
    async def many():
        return await asyncio.gather(*(journal.offer(Offer((Put(b"a", b""),))) for _ in range(50)))

    journal = opened(cluster)
    assert sorted(asyncio.run(many()) + asyncio.run(many())) == list(range(1, 101))
    asyncio.run(journal.close())
