"""Tails, replicas and recipes are right or raise, when shared, used late, or given wrong arguments."""

import asyncio
import sys

import pytest
import trio

from journal import aio, recipes
from journal.client import SnapshotPage
from journal.errors import InvalidRequest, PermissionDenied, Unavailable
from journal.offers import Offer, Put
from journal.recipes import LeaseLost

from .fake import FakeCluster, client
from .ways import done, entered, every_way, following, in_ways


def opened(way):
    cluster = FakeCluster()
    return way.connect(cluster.endpoints, connector=cluster)


async def is_anything(*_arguments):
    return False


async def test_tasks_that_share_a_tail_get_its_commits_in_order(autojump_clock):
    async def read(commits):
        revisions.append((await anext(commits)).revision)

    async with client(FakeCluster()) as journal:
        await journal.offer_many([Offer((Put(b"a", b""),))] * 103)
        async with journal.tail(0) as tail:
            revisions = []
            for count in [*[10] * 10, 3]:
                await trio.sleep(0.1)
                with trio.fail_after(1):
                    async with trio.open_nursery() as nursery:
                        for _ in range(count):
                            nursery.start_soon(read, tail.commits())
        assert revisions == list(range(1, 104))


@every_way
async def test_commits_of_a_snapshot_tail_raise_and_lose_no_page(way):
    async with opened(way) as journal, entered(journal.tail(snapshot=True)) as tail:
        with pytest.raises(InvalidRequest, match="cannot deliver a snapshot"):
            await following(tail.commits())
        assert isinstance(await following(tail), SnapshotPage)


@every_way
async def test_tail_and_replica_raise_after_their_block(way):
    async with opened(way) as journal:
        await done(journal.offer_many([Offer((Put(b"a", b""),))] * 3))
        async with entered(journal.tail(0)) as tail, entered(journal.replica()) as replica:
            await following(tail.commits())
        for use in (
            lambda: following(tail),
            lambda: following(tail.commits()),
            lambda: replica.get(b"a"),
            lambda: list(replica.scan()),
            lambda: len(replica),
            lambda: replica.wait_for(1),
            lambda: replica.changed(3),
            lambda: replica.subscribe(print),
        ):
            with pytest.raises(Unavailable, match="is closed"):
                await done(use())
        assert (tail.revision, replica.revision) == (1, 3)


async def test_replica_whose_tail_has_failed_serves_no_stale_data(autojump_clock):
    def refuse(_message):
        raise PermissionDenied("revoked")

    cluster = FakeCluster()
    async with client(cluster) as journal, journal.replica() as replica:
        for node in cluster.nodes.values():
            node.spoil_tail = refuse
        await trio.sleep(5)
        with pytest.raises(PermissionDenied):
            replica.get(b"a")


async def test_scan_of_a_replica_raises_instead_of_mixing_revisions(autojump_clock):
    async with client(FakeCluster()) as journal:
        await journal.offer(Offer((Put(b"a", b"1"), Put(b"b", b"1"))))
        async with journal.replica() as replica:
            with pytest.raises(RuntimeError, match="changed during a scan"):
                for _item in replica.scan():
                    await replica.wait_for(await journal.put(b"b", b"2"))


@in_ways("aio", "sync")
async def test_listener_that_raises_is_reported_and_stops_nothing(way, monkeypatch):
    errors = []
    monkeypatch.setattr(sys, "excepthook", lambda _kind, error, _traceback: errors.append(error))
    if way.module is aio:
        asyncio.get_running_loop().set_exception_handler(lambda _, report: errors.append(report["exception"]))
    async with opened(way) as journal, entered(journal.replica()) as replica:
        replica.subscribe(lambda key, _record: {}[key])
        for key in (b"a", b"b"):
            await done(replica.wait_for(await done(journal.put(key, b""))))
        await way.until(lambda: [error.args for error in errors] == [(b"a",), (b"b",)])


async def test_listener_that_raises_under_trio_ends_the_clients_block(autojump_clock):
    with pytest.RaisesGroup(KeyError, flatten_subgroups=True):
        async with client(FakeCluster()) as journal, journal.replica() as replica:
            replica.subscribe(lambda key, _record: {}[key])
            await journal.put(b"a", b"")
            await trio.sleep(1)


@every_way
async def test_async_listener_is_refused(way):
    async with opened(way) as journal, entered(journal.replica()) as replica:
        for listener in (is_anything, None):
            with pytest.raises(TypeError, match="expected a plain function"):
                replica.subscribe(listener)


@every_way
async def test_wrong_arguments_raise_an_error_that_names_them(way):
    async def enter(manager):
        async with entered(manager):
            pass

    async with opened(way) as journal, entered(journal.replica()) as replica:
        for where, use in (
            ("after", lambda: enter(journal.tail(b"prefix/"))),
            ("after", lambda: enter(journal.tail(-1))),
            ("after", lambda: recipes.consume(journal, b"a", print, after=-1)),
            ("start", lambda: list(replica.scan("a"))),
            ("key", lambda: recipes.wait_for(journal, "a")),
            ("key", lambda: recipes.count(journal, "a")),
            ("by", lambda: recipes.count(journal, b"a", 0.5)),
            ("name", lambda: recipes.consume(journal, "a", print)),
            ("name", lambda: recipes.enqueue(journal, "a", b"")),
            (r"values\[1\]", lambda: recipes.enqueue(journal, b"a", b"", "b")),
            ("name", lambda: recipes.caught_up(journal, "a")),
            ("name", lambda: enter(recipes.take(journal, "a"))),
            ("name", lambda: enter(recipes.double_barrier(journal, "a", 1))),
            ("parties", lambda: enter(recipes.double_barrier(journal, b"a", 0))),
            ("timeout_s", lambda: recipes.barrier(journal, b"a", timeout_s=-1)),
        ):
            with pytest.raises(InvalidRequest, match=f"^{where}: "):
                await done(use())
        with pytest.raises(TypeError, match="got an async function"):
            await done(recipes.wait_for(journal, b"a", is_anything))
        with pytest.raises(TypeError, match="expected a client from connect, got bytes"):
            recipes.count(b"a")
        assert await done(journal.revision()) == 0


async def test_lost_lock_around_take_stops_its_results_but_not_its_clean_up(autojump_clock):
    async with client(FakeCluster()) as journal:
        await recipes.enqueue(journal, b"jobs", b"1")
        with pytest.raises(LeaseLost):
            async with recipes.lock(journal, b"job") as held:
                with trio.CancelScope(shield=True):  # like a paused process
                    await journal.delete(held.key)
                    async with recipes.take(journal, b"jobs") as taken:
                        taken.results.append(Put(b"late", b""))
        assert await journal.get(b"late") is None
        async with recipes.take(journal, b"jobs", timeout_s=0) as taken:
            assert taken.attempts == 1
