"""Both fixtures check each run of a transaction's function, by every client."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from functools import partial

import msgpack
import pytest
import trio

from journal.client import OfferRejected, OfferUnknown, Transaction, Unavailable
from journal.client.facade import finish
from journal.errors import JournalError
from synod.history import Rule, load
from synod.history.drivers import AsyncioDriver, ThreadDriver, TrioDriver
from synod.history.format import RangeRead, RecordRead, Returned, TransactRequest, ValueRead
from synod.testing.sim.seeds import SimulationFailed, Simulator
from tests.sim.planted_transactions import concurrent_reads_keep_their_own_revisions

pytestmark = [pytest.mark.slow, pytest.mark.synod(nodes=1)]


def by_each_client(cluster, use):
    """Run ``use(driver)`` under trio, under asyncio and in this thread."""

    async def under_trio():
        async with cluster.connect_trio() as journal:
            await use(TrioDriver(journal))

    async def under_asyncio():
        async with cluster.connect_asyncio() as journal:
            await use(AsyncioDriver(journal))

    trio.run(under_trio)
    asyncio.run(under_asyncio())
    with cluster.connect() as journal:
        finish(use(ThreadDriver(journal)))


def calls(cluster):
    operations = load([cluster.folder / "clients.jsonl"]).operations
    return [each for each in operations if isinstance(each.asked, TransactRequest)]


async def increment(transaction):
    transaction.put(b"count", b"%d" % (int(await transaction.get(b"count") or 0) + 1))


def test_every_method_of_a_transaction_is_recorded_and_keeps_its_meaning(synod_cluster):
    async def use_all(transaction):
        transaction.delete_range(b"a", b"z")
        transaction.put(b"a", memoryview(b"1"), ttl_s=60)
        transaction.put(key=b"b", value=b"2")
        assert await transaction.get_many(key for key in (b"a", b"c")) == [b"1", None]
        assert await transaction.scan(b"a", b"z", limit=1, reverse=True) == [(b"b", b"2")]
        assert await transaction.record(b"c") is None
        transaction.delete(b"b")
        transaction.put(b"map", msgpack.packb({}))
        transaction.adjust(b"map", {"count": 1}, maximum={"count": 1})
        transaction.set_add(b"map", "members", 1, 2)
        transaction.set_remove(b"map", "members", 1)
        transaction.expect(b"c", 0)
        return "result"

    async def use(driver):
        assert await driver.transact(use_all, label="mine") == "result"

    public = {name for name in vars(Transaction) if not name.startswith("_")}
    assert public - {"offer", "get"} <= set(use_all.__code__.co_names), "a new method needs to be recorded"
    by_each_client(synod_cluster, use)
    assert len(calls(synod_cluster)) == 3
    for call in calls(synod_cluster):
        [run] = call.runs
        assert [*map(type, run.reads)] == [ValueRead, ValueRead, RangeRead, RecordRead]
        assert (len(run.writes), run.expect) == (8, (("c", 0),))
    with synod_cluster.connect() as journal, journal.tail(call.answer.commit - 1) as tail:
        assert next(iter(tail.commits())).label == "mine"


def test_each_ending_of_transact_is_recorded(synod_cluster):
    async def fails(transaction):
        await increment(transaction)
        raise KeyError

    async def is_rejected(transaction):
        transaction.adjust(b"absent", {"count": 1})

    async def writes(transaction):
        transaction.put(b"a", b"1")

    async def main():
        async with synod_cluster.connect_trio() as journal:
            await journal.transact(increment)
            await journal.transact(lambda transaction: transaction.get(b"count"))
            for function, error in (fails, KeyError), (is_rejected, OfferRejected), (repr, TypeError):
                with pytest.raises(error):
                    await journal.transact(function)
            synod_cluster.pause(1)
            with pytest.raises(OfferUnknown):
                await journal.transact(writes, timeout_s=0.5)
            with pytest.raises(Unavailable):
                await journal.transact(increment, timeout_s=0.05)
            with trio.move_on_after(0.05):
                await journal.transact(writes)

    trio.run(main)
    endings = [call.answer for call in calls(synod_cluster)]
    assert endings[0].commit and endings[1] == Returned(None)
    names = [type(ending).__name__ for ending in endings[2:]]
    assert names == ["Raised", "Rejected", "Refused", "Unknown", "Refused", "Unknown"]


def test_reads_at_two_revisions_fail_a_test_without_assertions(synod_cluster, monkeypatch):
    async def fetch_newest(self, keys):  # as if it had begun together with the run's first read
        self.revision = None
        await fetch(self, keys)

    async def use(driver):
        async def read_twice(transaction):
            await transaction.get(b"count")
            await driver.transact(increment)
            await transaction.get(b"other")

        await driver.transact(read_twice)

    fetch = Transaction._fetch
    monkeypatch.setattr(Transaction, "_fetch", fetch_newest)
    by_each_client(synod_cluster, use)
    result = synod_cluster.check()
    assert not result.ok and result.rules[Rule.RUN_SNAPSHOT.value] == 3
    synod_cluster.check = lambda: replace(result, problems=[])  # or the plugin would fail this test


async def transfer(journal):
    async def move(transaction):
        scan = partial(transaction.scan, b"b", b"c")
        a, b = await TrioDriver(journal).gather(partial(transaction.get, b"a"), scan)
        transaction.put(b"a", b"%d" % (int(a or 0) + 1))
        transaction.put(b"b", b"%d" % (int(dict(b).get(b"b", 0)) - 1))

    for _ in range(10):
        with suppress(JournalError):
            await journal.transact(move)


def test_the_simulator_finds_concurrent_reads_at_two_revisions(monkeypatch):
    concurrent_reads_keep_their_own_revisions(monkeypatch)
    with pytest.raises(SimulationFailed, match=r"(?s)a bug in Synod.*RUN_SNAPSHOT"):
        Simulator("pytest")(lambda sim: sim.run(transfer, transfer, transfer))
