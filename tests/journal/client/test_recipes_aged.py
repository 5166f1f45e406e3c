"""The recipes do the same work after many keys have come and gone in their ranges as on a new journal."""

import pytest
import trio

from journal import recipes
from journal.client import Journal
from journal.offers import Delete, Offer, Put
from tests.journal.node.cluster import Cluster
from tests.support.journal.markers import CountingStorage

from .test_recipes import client

NAME = b"recipe"
PAST_KEYS = 1_000
FORMS = (b"/line/%013x.lock", b"/item/%036x", b"/taken/%036x", b"/size/0002-%013x")


async def lock_and_leader(journal: Journal) -> None:
    async with recipes.lock(journal, NAME):
        await recipes.leader(journal, NAME)


async def semaphore(journal: Journal) -> None:
    async with recipes.semaphore(journal, NAME, 1):
        pass


async def double_barrier(journal: Journal) -> None:
    async with recipes.double_barrier(journal, NAME, 1):
        pass


async def queue(journal: Journal) -> None:
    await recipes.enqueue(journal, NAME, b"work")
    async with recipes.take(journal, NAME):
        pass


async def work_of_recipes(past_keys: int, *, compacts: bool) -> dict[str, int]:
    """Return how many records and deletion markers each recipe that reads a range makes the node pass."""
    work: dict[str, int] = {}
    async with trio.open_nursery() as nursery:
        cluster = Cluster(nursery, 1)
        storage = cluster.storages[1] = CountingStorage()
        await cluster.start()
        node = await cluster.leader()
        async with client(cluster) as journal:
            for form in FORMS:
                keys = [NAME + form % number for number in range(past_keys)]
                await journal.offer_many([Offer((Put(key, b""),)) for key in keys])
                await journal.offer_many([Offer((Delete(key),)) for key in keys])
            if compacts:
                await journal.compact(await journal.put(b"other", b""))
            await trio.sleep(1)
            await cluster.until(lambda: not node.is_compacting)
            for recipe in (lock_and_leader, semaphore, double_barrier, queue):
                before = storage.reads + storage.markers_passed
                await recipe(journal)
                work[recipe.__name__] = storage.reads + storage.markers_passed - before
        nursery.cancel_scope.cancel()
    return work


@pytest.mark.parametrize("compacts", [False, True])
async def test_recipes_read_no_more_on_an_aged_journal(autojump_clock, compacts: bool) -> None:
    new = await work_of_recipes(1, compacts=compacts)
    aged = await work_of_recipes(PAST_KEYS, compacts=compacts)
    assert {recipe: work for recipe, work in aged.items() if work > new[recipe]} == {}
