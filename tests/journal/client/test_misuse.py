"""Each method of the three clients is right or raises: after its end, with a zero limit, under gevent."""

import inspect
import subprocess
import sys

import pytest
import trio

from journal import client, recipes
from journal.client import LeaseLost, OfferId
from journal.errors import InvalidRequest, JournalError
from journal.model.heartbeats import Heartbeat
from journal.offers import Offer, Put
from journal.paxos.changes import Remove

from .fake import FakeCluster
from .fake import client as trio_client
from .ways import done, each, entered, every_way

OFFER = Offer((Put(b"a", b""),))


async def write(transaction):
    transaction.put(b"a", b"")


def arguments(way):
    """Return valid arguments for each method of ``Journal`` that reaches a node."""
    return {
        "activity": ("n1:1",),
        "change_members": (Remove(3),),
        "compact": (1,),
        "delete": (b"a",),
        "get": (b"a",),
        "get_many": ([b"a"],),
        "heartbeat": ("n1:1", Heartbeat("test", "test", "")),
        "keep_alive": (1,),
        "leader": (),
        "lease": (10,),
        "members": (),
        "offer": (OFFER,),
        "offer_many": ([OFFER],),
        "open_sealed": (b"a", b""),
        "outcome": (OfferId(b"other", 1),),
        "put": (b"a", b""),
        "replica": (),
        "revision": (),
        "scan": (b"", b""),
        "scan_page": (b"", b""),
        "scan_pages": (b"", b""),
        "seal": (b"a", b""),
        "snapshot": (),
        "status": (),
        "statuses": (),
        "tail": (0,),
        "transact": (way.function(write),),
        "transfer_leadership": (),
    }


RECIPES = {
    recipes.lock: (b"a",),
    recipes.leader: (b"a",),
    recipes.semaphore: (b"a", 2),
    recipes.barrier: (b"a",),
    recipes.double_barrier: (b"a", 2),
    recipes.wait_for: (b"a",),
    recipes.enqueue: (b"a", b""),
    recipes.take: (b"a",),
    recipes.count: (b"a",),
}


async def use(result):
    """Await, enter or iterate over what a method returned."""
    if hasattr(result, "__aenter__") or hasattr(result, "__enter__"):
        async with entered(result):
            return None
    return await (each if hasattr(result, "__anext__") or hasattr(result, "__next__") else done)(result)


@every_way
async def test_every_method_and_recipe_of_a_closed_client_raises(way):
    methods = {name for name, _ in inspect.getmembers(client.Journal, inspect.isfunction) if name[0] != "_"}
    assert methods - {"resolve"} == arguments(way).keys()
    cluster = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        pass
    for name, given in arguments(way).items():
        with pytest.raises(JournalError, match="closed"):
            result = await use(getattr(journal, name)(*given))
            for error in result.values() if name == "statuses" else ():
                raise error
    for recipe, given in RECIPES.items():
        with pytest.raises(JournalError, match="closed"):
            await use(recipe(journal, *given))
    assert cluster.journal.revision == 0


@every_way
async def test_every_method_and_recipe_refuses_a_timeout_that_is_not_a_number(way):
    cluster = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        for name, given in arguments(way).items():
            for timeout_s in ("1", float("nan")):
                with pytest.raises(InvalidRequest, match="timeout_s"):
                    await use(getattr(journal, name)(*given, timeout_s=timeout_s))
        for recipe in RECIPES.keys() - {recipes.enqueue, recipes.count}:  # those take no timeout
            for timeout_s in ("1", float("nan"), -1):
                with pytest.raises(InvalidRequest, match="timeout_s"):
                    await use(recipe(journal, *RECIPES[recipe], timeout_s=timeout_s))
    assert cluster.journal.revision == 0


@every_way
@pytest.mark.parametrize("reverse", [False, True])
async def test_scans_keep_their_direction_and_limit_even_if_that_is_zero(way, reverse):
    cluster, keys = FakeCluster(), [b"%d" % number for number in range(7)]
    for node in cluster.nodes.values():
        node.limits = type(node.limits)(scan_keys_max=2)
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        await done(journal.offer(Offer(tuple(Put(key, b"") for key in keys))))
        keys.sort(reverse=reverse)
        for limit in (0, 1, 5, 7, None):
            first = await done(journal.scan(b"", b"", limit=limit, reverse=reverse))
            pages = await each(journal.scan_pages(b"", b"", limit=limit, reverse=reverse))
            assert list(dict(first.items)) == [key for page in pages for key, _ in page.items] == keys[:limit]
            if first.next_key is not None:
                bounds = (b"", first.next_key) if reverse else (first.next_key, b"")
                assert list(dict((await done(journal.scan(*bounds, reverse=reverse))).items)) == keys[limit:]
        assert list(dict((await done(journal.scan_page(b"", b"", reverse=reverse))).items)) == keys[:2]
        for name, terms in (("scan", {"limit": -1}), ("scan_page", {"limit_keys": 0})):
            with pytest.raises(InvalidRequest, match="limit"):
                await done(getattr(journal, name)(b"", b"", **terms))


async def test_tasks_that_share_an_iterator_of_pages_get_each_page_once(autojump_clock):
    cluster, keys = FakeCluster(), []
    cluster.nodes["n1:1"].limits = type(cluster.nodes["n1:1"].limits)(scan_keys_max=2)

    async def read(pages):
        async for page in pages:
            keys.extend(dict(page.items))

    async with trio_client(cluster) as journal, trio.open_nursery() as nursery:
        await journal.offer(Offer(tuple(Put(b"%d" % number, b"") for number in range(7))))
        pages = journal.scan_pages(b"", b"")
        for _ in range(3):
            nursery.start_soon(read, pages)
    assert keys == [b"%d" % number for number in range(7)]


@every_way
async def test_keys_given_as_one_string_or_as_text_are_refused(way):
    cluster = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        for call in (
            lambda: journal.get("a"),
            lambda: journal.get_many(b"ab"),
            lambda: journal.get_many(["a"]),
            lambda: journal.scan("a", b""),
            lambda: recipes.lock(journal, "a"),
            lambda: recipes.semaphore(journal, "a", 1),
            lambda: recipes.leader(journal, "a"),
        ):
            with pytest.raises(InvalidRequest, match=r"bytes, (not|got)"):
                await use(call())
    assert cluster.journal.revision == 0


async def test_waiting_for_a_lease_to_be_sure_raises_once_its_block_has_ended(autojump_clock):
    async def wait(lease):
        with pytest.raises(LeaseLost, match="block has ended"):
            await lease.hold_surely()

    cluster = FakeCluster()
    async with trio_client(cluster) as journal, trio.open_nursery() as nursery:
        async with journal.lease(1) as lease:
            cluster.lead(None)
            await trio.sleep(1)
            nursery.start_soon(wait, lease)
            await trio.sleep(1)
        await wait(lease)


@pytest.mark.parametrize("module", ["sync", "aio"])
def test_client_says_at_once_that_it_cannot_run_under_gevent(module):
    code = (
        f"import gevent.monkey as m; m.patch_all(); from journal.{module} import connect; connect('[::1]:1')"
    )
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert "RuntimeError: the journal's client cannot run after gevent" in result.stderr.splitlines()[-1]
