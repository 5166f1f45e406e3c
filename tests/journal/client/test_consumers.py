"""A consumer applies each commit once, whatever happens to it or to the journal."""

import random
import threading
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from journal import recipes, sync
from journal.client import OfferRejected
from journal.errors import InvalidRequest, RevisionCompacted, Unavailable, WrongCluster
from journal.offers import Offer, Put
from journal.recipes import NotInTime, cursors

from .fake import FakeCluster, Fault, Faults, client
from .ways import done, every_way, in_ways

CURSOR = b"view/consumer.cursor"


async def append(transaction, commit):
    """Append the commit's values to the key ``log``."""
    values = b"".join(change.value for change in commit.changes)
    transaction.put(b"log", (await done(transaction.get(b"log")) or b"") + values)


def value(cluster, key=b"log"):
    record = cluster.journal.get(key)
    return record and record.value


async def write(journal, values):
    await done(journal.offer_many([Offer((Put(b"in/a", bytes([each])),)) for each in values]))


def consume(journal, function=append, name=b"view", **options):
    return recipes.consume(journal, name, function, **{"prefixes": [b"in/"], **options})


@asynccontextmanager
async def consuming(journal, *arguments, **options):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(consume, journal, *arguments, **options))
        yield
        nursery.cancel_scope.cancel()


async def drain(journal, *arguments, **options):
    async with consuming(journal, *arguments, **options):
        await recipes.caught_up(journal, b"view", timeout_s=60)


@every_way
async def test_function_runs_in_the_callers_thread_with_previous_values_until_stopped(way):
    cluster, stop, seen = FakeCluster(), threading.Event(), []

    async def function(transaction, commit):
        await append(transaction, commit)
        seen.append((commit.changes[0].previous, threading.current_thread()))
        if commit.changes[0].value == b"b":
            stop.set()

    if way.module is sync:
        function = lambda *arguments, run=function: way.run(partial(run, *arguments))  # noqa: E731
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        await write(journal, b"ab")
        await done(consume(journal, function, previous=True, stop=stop))
    assert value(cluster) == b"ab"
    assert seen == [(None, threading.current_thread()), (b"a", threading.current_thread())]


async def test_each_commit_takes_effect_once_despite_killed_copies_and_lost_messages(autojump_clock):
    rng = random.Random(1)
    cluster = FakeCluster(faults=Faults(random.Random(1), rate=0.3))

    async def copy(seed):
        async with client_of(cluster, seed) as journal:
            while True:
                with trio.move_on_after(rng.expovariate(1)):
                    await consume(journal)

    def client_of(cluster, seed):
        return client(cluster, seed, timeout_s=0.3)

    async with trio.open_nursery() as nursery:
        for seed in (2, 3, 4):
            nursery.start_soon(copy, seed)
        await trio.sleep(0.1)
        async with client(cluster, timeout_s=600) as journal:
            for number in range(30):
                await write(journal, [number])
            await recipes.caught_up(journal, b"view", timeout_s=600)
        nursery.cancel_scope.cancel()
    assert value(cluster) == bytes(range(30))


async def test_consumer_outlasts_an_unknown_offer_and_an_outage(autojump_clock):
    cluster = FakeCluster()
    async with client(cluster, timeout_s=1) as journal, consuming(journal):
        await recipes.caught_up(journal, b"view")
        cluster.faults.script = [Fault.NONE, Fault.SILENT_REPLY]
        await write(journal, b"a")
        await trio.sleep(0.1)
        for is_up in (False, True):
            for node in cluster.nodes.values():
                node.up = is_up
            await trio.sleep(15)
        await write(journal, b"b")
        await recipes.caught_up(journal, b"view")
        cluster.faults.script = [Fault.NONE, Fault.SILENT_REQUEST]
        await recipes.caught_up(journal, b"view", timeout_s=30)
    assert value(cluster) == b"ab"


async def test_backlog_is_applied_in_batches_that_fit_an_offer(autojump_clock):
    async def fan_out(transaction, commit):
        await append(transaction, commit)
        for number in range(100):
            transaction.delete(b"out/%d" % number)

    cluster = FakeCluster()
    async with client(cluster) as journal:
        await write(journal, range(40))
        await drain(journal, fan_out)
    assert value(cluster) == bytes(range(40))
    assert 4 <= len(cluster.journal.history[b"log"]) <= 8


async def test_consumers_of_all_keys_are_not_given_cursors(autojump_clock):
    cluster, seen = FakeCluster(), []

    def note(_transaction, commit):
        seen.extend(change.key for change in commit.changes)

    async with client(cluster) as journal:
        await write(journal, b"a")
        async with consuming(journal, note, prefixes=()), consuming(journal, note, b"other", prefixes=()):
            await recipes.caught_up(journal, b"view")
            await trio.sleep(5)
    assert seen == [b"in/a"] * 2
    assert cluster.journal.revision < 10


async def test_idle_consumer_keeps_its_cursor_ahead_of_compaction_and_then_writes_nothing(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr(cursors, "IDLE_SAVE_S", 2)
    cluster = FakeCluster()
    async with client(cluster) as journal:
        async with consuming(journal):
            await recipes.caught_up(journal, b"view")
            revision = await journal.put(b"other", b"")
            await trio.sleep(10)
        assert cluster.journal.revision == revision + 1
        for values in (b"a", b"b"):
            await journal.compact(cluster.journal.revision)
            await write(journal, values)
            await drain(journal)
    assert value(cluster) == b"ab"


def test_cursor_is_stored_sooner_on_a_busy_journal():
    assert [cursors.is_save_due(*case) for case in [(1, 59), (1, 60), (1000, 0.5), (1000, 1)]] == [0, 1, 0, 1]


async def test_own_write_to_a_followed_key_is_delivered_after_a_restart(autojump_clock):
    cluster, stop = FakeCluster(), trio.Event()

    async def echo(transaction, commit):
        await append(transaction, commit)
        if commit.changes[0].key == b"in/a":
            transaction.put(b"in/echo", b"e")
            stop.set()

    async with client(cluster) as journal:
        await drain(journal)
        await write(journal, b"a")
        await consume(journal, echo, stop=stop)
        await drain(journal, echo)
    assert value(cluster) == b"ae"


async def test_compacted_commits_raise_until_the_cursor_is_deleted_and_a_start_is_chosen(autojump_clock):
    cluster = FakeCluster()
    async with client(cluster) as journal:
        await drain(journal)
        await write(journal, b"ab")
        await journal.compact(cluster.journal.revision)
        with pytest.raises(RevisionCompacted, match="consumer at"):
            await consume(journal)
        await journal.delete(CURSOR)
        with pytest.raises(RevisionCompacted):
            await consume(journal)
        async with consuming(journal, after=None):
            await recipes.wait_for(journal, CURSOR)
            await write(journal, b"c")
            await recipes.caught_up(journal, b"view")
    assert value(cluster) == b"c"


async def test_lagging_copy_goes_on_from_the_cursor_of_another_after_compaction(autojump_clock):
    cluster, resumed = FakeCluster(), trio.Event()

    async def paused(transaction, commit):
        await resumed.wait()
        await append(transaction, commit)

    async with client(cluster) as journal, consuming(journal, paused):
        await write(journal, b"a")
        await trio.sleep(1)
        await write(journal, b"b" * 30)
        await drain(journal)
        await journal.compact(cluster.journal.revision)
        resumed.set()
        await write(journal, b"c")
        await recipes.caught_up(journal, b"view", timeout_s=60)
    assert value(cluster) == b"a" + b"b" * 30 + b"c"


async def test_stopped_consumer_stores_how_far_it_has_skipped(autojump_clock):
    stop = trio.Event()
    async with client(FakeCluster()) as journal:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(consume, journal, stop=stop))
            await recipes.caught_up(journal, b"view")
            await journal.compact(await journal.put(b"other", b""))
            await trio.sleep(2)
            stop.set()
        await drain(journal)


async def test_running_copy_follows_a_cursor_that_was_moved_back(autojump_clock):
    cluster = FakeCluster()
    async with client(cluster) as journal, consuming(journal):
        await write(journal, b"ab")
        await recipes.caught_up(journal, b"view")
        await journal.put(CURSOR, cursors.pack_cursor(0, journal.history, is_quiet=False))
        await recipes.caught_up(journal, b"view")
    assert value(cluster) == b"abab"


@pytest.mark.parametrize(
    ("cursor", "error"),
    [
        (cursors.pack_cursor(0, "another", is_quiet=False), WrongCluster),
        (cursors.pack_cursor(99, "", is_quiet=False), WrongCluster),
        (b"7", InvalidRequest),
        (b"\xff", InvalidRequest),
    ],
)
async def test_foreign_cursor_is_not_misread(autojump_clock, cursor, error):
    async with client(FakeCluster()) as journal:
        await journal.put(CURSOR, cursor)
        with pytest.raises(error, match="view/consumer"):
            await consume(journal)


@pytest.mark.parametrize("error", [LookupError, OfferRejected])
async def test_failing_commit_is_raised_and_not_skipped(autojump_clock, error):
    async def fail_at_b(transaction, commit):
        await append(transaction, commit)
        if commit.changes[0].value == b"b":
            if error is LookupError:
                raise error
            transaction.adjust(b"absent", {"n": 1})

    cluster = FakeCluster()
    async with client(cluster) as journal:
        await write(journal, b"abc")
        with pytest.raises(error):
            await consume(journal, fail_at_b)
        with pytest.raises(NotInTime, match="did not catch up"):
            await recipes.caught_up(journal, b"view", timeout_s=1)
        await drain(journal)
    assert value(cluster) == b"abc"


@every_way
async def test_function_that_would_never_run_raises(way):
    def generator(transaction, commit):
        yield

    cluster = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        await write(journal, b"a")
        for function in (generator, None, *[append] * (way.module is sync)):
            with pytest.raises(TypeError, match="consume"):
                await done(consume(journal, function))


@in_ways("aio", "sync")
async def test_closing_the_client_ends_its_consumer(way):
    cluster = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        await write(journal, b"a")
        with pytest.raises(Unavailable, match="closed"):
            await done(consume(journal, lambda *_: journal.close()))


async def test_record_shows_what_the_function_wrote_for_earlier_commits(autojump_clock):
    async def count(transaction, _commit):
        record = await transaction.record(b"total")
        transaction.put(b"total", b"%d" % (int(record.value) + 1 if record else 1))

    async with client(FakeCluster()) as journal, trio.open_nursery() as nursery:
        await journal.offer_many([Offer((Put(b"in/%d" % number, b""),)) for number in range(10)])
        nursery.start_soon(partial(recipes.consume, journal, b"counter", count, prefixes=[b"in/"]))
        await recipes.caught_up(journal, b"counter")
        assert (await journal.get(b"total")).value == b"10"
        nursery.cancel_scope.cancel()
