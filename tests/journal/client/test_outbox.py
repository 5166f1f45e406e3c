"""``enqueue`` joins a transaction."""

from contextlib import suppress

import pytest
import trio

from journal import recipes
from journal.recipes import NotInTime
from synod.testing.sim.seeds import Simulator

from .fake import FakeCluster, client
from .test_consumers import write
from .ways import done, entered, every_way


async def take_all(journal):
    values = []
    with suppress(NotInTime):
        while True:
            async with entered(recipes.take(journal, b"jobs", timeout_s=0)) as taken:
                values.append(taken.value)
    return values


@every_way
async def test_enqueue_joins_a_transaction_in_order_with_or_without_await(way):
    cluster, ended = FakeCluster(), []

    async def produce(transaction):
        ended.append(transaction)
        recipes.enqueue(transaction, b"jobs", b"1", b"2")
        for number in range(3, 7):
            await recipes.enqueue(transaction, b"jobs", b"%d" % number)

    async def abort(transaction):
        recipes.enqueue(transaction, b"jobs", b"never")
        raise LookupError

    async with way.connect(cluster.endpoints, connector=cluster) as earlier:
        await write(earlier, b"ab")
        await done(recipes.enqueue(earlier, b"jobs", b"0"))
    async with way.connect(cluster.endpoints, connector=cluster) as journal:  # it has seen no revision
        await done(journal.transact(way.function(produce)))
        with pytest.raises(LookupError):
            await done(journal.transact(way.function(abort)))
        with pytest.raises(RuntimeError, match="has ended"):
            recipes.enqueue(ended[0], b"jobs", b"late")
        assert cluster.journal.revision == 4
        assert await take_all(journal) == [b"%d" % number for number in range(7)]


async def test_concurrent_producers_do_not_conflict(autojump_clock):
    async def produce(transaction):
        recipes.enqueue(transaction, b"jobs", b"item")

    async with client(FakeCluster()) as journal:
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(journal.transact, produce)
        assert (len(await take_all(journal)), journal.counters.conflicts) == (5, 0)


def test_history_check_accepts_a_transaction_that_enqueues():
    async def produce(transaction):
        recipes.enqueue(transaction, b"jobs", b"item")

    async def scenario(sim):
        await sim.journal.transact(produce)

    Simulator("pytest")(scenario, seeds=1)
