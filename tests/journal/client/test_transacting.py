"""``transact`` is strictly serializable although its runs may read stale snapshots, and it shares work."""

import asyncio
import pickle
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from functools import partial

import pytest
import trio
import trio.testing

from journal import aio, sync
from journal.client import ClientConfig, OfferRejected, OfferUnknown, Unavailable, connect
from journal.client.submitter import OUTCOMES_KEPT_MAX
from journal.client.transacting import STALL_S
from journal.client.turns import OVERTAKES_MAX, Turn, Turns
from journal.connection import Level
from journal.errors import InvalidRequest
from journal.offers import Delete, Offer, Put, Reason

from .fake import FakeCluster, FakeConnection, Fault, client
from .ways import done, entered, every_way, in_ways


async def increment(transaction, key=b"count"):
    count = int(await done(transaction.get(key)) or 0) + 1
    transaction.put(key, b"%d" % count)
    return count


@pytest.fixture
def gets(monkeypatch):
    """The keys and the consistency level of each Get that reaches a node."""
    calls, get = [], FakeConnection.get

    async def noted(self, keys, *, at, consistency):
        calls.append((list(keys), consistency.level))
        return await get(self, keys, at=at, consistency=consistency)

    monkeypatch.setattr(FakeConnection, "get", noted)
    return calls


async def together(count, function, *arguments):
    results = []

    async def run():
        results.append(await function(*arguments))

    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(run)
    return results


def depose(cluster):
    """Leave the leader at its revision, unaware that another node leads."""
    cluster.nodes["n1:1"].frozen_at = cluster.journal.revision
    cluster.lead("n2:1")


# -- reads without a barrier ----------------------------------------------------------------


async def test_only_a_function_that_wrote_last_time_reads_without_a_barrier(autojump_clock, gets):
    async with client(FakeCluster()) as journal:
        for _ in range(2):
            await journal.transact(partial(increment, key=b"a"))
            await journal.transact(lambda transaction: transaction.get(b"a"))
    levels = [level for keys, level in gets if keys]
    assert levels == [Level.LINEARIZABLE, Level.LINEARIZABLE, Level.AT_LEAST, Level.LINEARIZABLE]


@pytest.mark.parametrize("read", ["get", "scan"])
@pytest.mark.parametrize("refusal", ["returns", LookupError, SystemExit, Unavailable, "is invalid"])
async def test_stale_run_without_a_commit_is_repeated(autojump_clock, read, refusal):
    cluster, seen = FakeCluster(), []

    async def withdraw(transaction):
        money = await transaction.get(b"a") if read == "get" else (await transaction.scan(b"a", b"b"))[0][1]
        seen.append(money)
        if money == b"1":
            transaction.put(b"a", b"0")
            return "paid"
        if isinstance(refusal, type):
            raise refusal
        if refusal == "is invalid":
            transaction.put(b"a", bytes(2**21))
        return "no money"

    async with client(cluster) as journal, client(cluster, seed=2) as other:
        await journal.put(b"a", b"1")
        assert await journal.transact(withdraw) == "paid"
        depose(cluster)
        await other.put(b"a", b"1")
        assert await journal.transact(withdraw) == "paid"
    assert seen == [b"1", b"0", b"1"]


async def test_run_without_writes_is_not_repeated_if_only_other_keys_have_changed(autojump_clock):
    runs = []

    async def create(transaction):
        runs.append(await transaction.get(b"a"))
        await other.put(b"b", b"")
        if runs[-1] is None:
            transaction.put(b"a", b"1")

    cluster = FakeCluster()
    async with client(cluster) as journal, client(cluster, seed=2) as other:
        await journal.transact(create)
        await journal.transact(create)
    assert runs == [None, b"1"]


async def test_function_runs_once_and_reads_current_values_if_only_one_attempt_is_allowed(autojump_clock):
    cluster = FakeCluster()
    async with client(cluster, conflict_attempts_max=1) as journal, client(cluster, seed=2) as other:
        await journal.transact(increment)
        depose(cluster)
        await other.transact(increment)
        assert await journal.transact(increment) == 3


async def test_compaction_during_concurrent_reads_repeats_the_run(autojump_clock):
    runs = []

    async def function(transaction):
        runs.append(await transaction.get(b"a"))
        if len(runs) == 1:
            await journal.compact(await journal.put(b"a", b"1"))
        async with trio.open_nursery() as nursery:  # which raises a group
            nursery.start_soon(transaction.get, b"b")

    async with client(FakeCluster()) as journal:
        await journal.transact(function)
    assert runs == [None, b"1"]


# -- shared work ------------------------------------------------------------------------------


async def test_concurrent_transactions_share_their_reads(autojump_clock, gets):
    keys = iter(range(50))
    async with client(FakeCluster()) as journal:
        await together(50, lambda: journal.transact(partial(increment, key=b"%d" % next(keys))))
    assert sorted(len(keys) for keys, _level in gets if keys) == [1, 49]


async def test_rerun_fetches_the_keys_of_the_last_run_at_once_but_depends_only_on_those_it_reads(
    autojump_clock, gets
):
    async def function(transaction):
        if await transaction.get(b"a") is None:
            await transaction.get(b"b")
            await other.put(b"a", b"")
        else:
            await other.put(b"b", b"")
        transaction.put(b"c", b"")

    cluster = FakeCluster()
    async with client(cluster) as journal, client(cluster, seed=2) as other:
        await journal.transact(function)
        assert journal.counters.conflicts == 1
    assert [set(keys) for keys, _level in gets if keys] == [{b"a"}, {b"b"}, {b"a", b"b"}]


async def append(transaction):
    last = await transaction.scan(b"list/", b"list0", 1, reverse=True)
    number = int(last[0][1]) + 1 if last else 1
    transaction.put(b"list/%04d" % number, b"%d" % number)
    return number


async def allocate(transaction):
    """Claims another key in each run."""
    number = await increment(transaction)
    await increment(transaction, b"item/%d" % number)
    return number


@pytest.mark.parametrize("function", [increment, append, allocate])
async def test_200_tasks_on_one_key_take_turns_and_none_gives_up(autojump_clock, function):
    async with client(FakeCluster(), conflict_attempts_max=4) as journal:
        assert sorted(await together(200, journal.transact, function)) == list(range(1, 201))
        assert journal.counters.offers <= 202
        assert not journal._turns._lines and not journal._turns._turns


@in_ways("aio", "sync")
async def test_tasks_and_threads_take_turns(way):
    cluster = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        function = way.function(increment)
        if way.module is sync:
            with ThreadPoolExecutor(40) as pool:
                counts = list(pool.map(journal.transact, [function] * 40))
        else:
            counts = await asyncio.gather(*map(journal.transact, [function] * 40))
        assert sorted(counts) == list(range(1, 41))
        assert not journal._portal.thread.turns._lines


async def test_transactions_that_share_only_a_read_or_a_blind_write_do_not_wait(autojump_clock):
    keys = iter(range(50))

    async def function(transaction):
        await transaction.get(b"settings")
        transaction.put(b"last", b"")
        await increment(transaction, b"%d" % next(keys))

    async with client(FakeCluster()) as journal:
        await together(50, journal.transact, function)
        assert journal.counters.conflicts == 0


def test_turn_whose_claims_are_free_overtakes_a_waiting_one_but_only_a_few_times():
    turns = Turns()
    holder, both = Turn({"a"}), Turn({"a", "b"})
    assert turns.join(holder) and not turns.join(both)
    for _ in range(OVERTAKES_MAX):
        quick = Turn({"b"})
        assert turns.join(quick)
        turns.leave(quick)
    late = Turn({"b"})
    assert not turns.join(late)
    turns.leave(holder)
    assert not both.is_waiting and late.is_waiting
    turns.leave(both)
    assert not late.is_waiting


@pytest.mark.parametrize("seed", range(20))
def test_holders_never_share_a_claim_and_some_turn_always_holds(seed):
    rng, turns, joined = random.Random(seed), Turns(), []
    for step in range(600):
        if step < 300 and rng.random() < 0.6:
            joined.append(Turn(set(rng.sample(range(5), rng.randint(1, 3)))))
            turns.join(joined[-1])
        elif joined:
            leaving = [turn for turn in joined if not turn.is_waiting or rng.random() < 0.02]
            joined.remove(turn := rng.choice(leaving))
            turns.leave(turn)
        held = [claim for turn in joined if not turn.is_waiting for claim in turn.claims]
        assert len(held) == len(set(held)) and bool(held) == bool(joined)
    assert not turns._lines


def test_asyncio_transactions_that_start_together_make_one_read_and_one_offer_message(gets):
    async def main():
        async with aio.connect(cluster.endpoints, connector=cluster) as journal:
            await journal.put(b"first", b"")
            await asyncio.gather(*(journal.transact(partial(increment, key=b"%d" % n)) for n in range(50)))

    cluster = FakeCluster()
    asyncio.run(main())
    assert [len(keys) for keys, _level in gets if keys] == [50]
    assert [len(batch.offers) for batch in cluster.journal.submissions] == [1, 50]


@pytest.mark.parametrize("keys", [1, 20])
async def test_slow_transaction_that_only_reads_its_clients_busy_keys_gets_a_turn(autojump_clock, keys):
    async def keep_busy(key):
        while True:
            await journal.transact(partial(increment, key=key))

    async def report(transaction):
        values = await transaction.get_many([b"%d" % number for number in range(keys)])
        await trio.sleep(0.1)
        transaction.put(b"report", repr(values).encode())

    async with client(FakeCluster(), conflict_attempts_max=4) as journal, trio.open_nursery() as nursery:
        for number in range(keys):
            nursery.start_soon(keep_busy, b"%d" % number)
        await journal.transact(report)
        nursery.cancel_scope.cancel()


async def test_line_that_moves_slowly_is_kept(autojump_clock):
    cluster = FakeCluster()
    cluster.nodes["n1:1"].answers_after_s = STALL_S / 2
    async with client(cluster) as journal:
        await together(30, journal.transact, increment)
        assert journal.counters.offers <= 31


async def test_transaction_that_waits_for_one_behind_it_does_not_deadlock(autojump_clock):
    runs = []

    async def outer(transaction):
        runs.append(await increment(transaction))
        if len(runs) == 1:
            await journal.put(b"count", b"10")
        elif len(runs) == 2:  # it has its turn
            await journal.transact(increment)

    async with client(FakeCluster()) as journal:
        with trio.fail_after(3 * STALL_S):
            await journal.transact(outer)
    assert runs == [1, 11, 12]


@pytest.mark.parametrize("timeout_s", [STALL_S / 2, 5])
async def test_waiting_transactions_fail_together_in_an_outage(autojump_clock, timeout_s):
    cluster = FakeCluster()
    cluster.nodes["n1:1"].stalls = True

    async def attempt():
        with pytest.raises((OfferUnknown, Unavailable)):
            await journal.transact(increment, timeout_s=timeout_s)

    async with client(cluster) as journal:
        with trio.fail_after(timeout_s + 3 * STALL_S):
            await together(100, attempt)


# -- replicas -------------------------------------------------------------------------------------


@every_way
async def test_transaction_reads_from_a_replica_without_a_round_trip(way, gets):
    async def function(transaction):
        assert await done(transaction.get_many([b"r/1", b"r/9"])) == [b"1", None]
        assert await done(transaction.scan(b"r/", b"r0", 1)) == [(b"r/1", b"1")]
        assert await done(transaction.scan(b"r/", b"r0", 1, reverse=True)) == [(b"r/3", b"3")]
        transaction.put(b"r/9", b"")

    cluster = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        await done(journal.offer(Offer(tuple(Put(b"r/%d" % n, b"%d" % n) for n in (1, 2, 3)))))
        async with entered(journal.replica(b"r/")) as replica:
            gets.clear()
            await done(journal.transact(way.function(function), replica=replica))
            assert not [keys for keys, _level in gets if keys]
            async with way.connect(cluster.endpoints, connector=cluster) as other:
                with pytest.raises(InvalidRequest, match="replica: must be one that this client"):
                    await done(other.transact(way.function(function), replica=replica))
    [(_, _, _, reads, ranges, *_)] = cluster.journal.submissions[-1].offers
    assert (reads, ranges) == ((b"r/1", b"r/9"), ((b"r/", b"r/2"), (b"r/3", b"r0")))


async def test_run_sees_one_revision_while_its_replica_moves_on(autojump_clock):
    seen = []

    async def function(transaction):
        first = await transaction.get(b"r/a")
        if not seen:
            change = Offer((Put(b"r/a", b"2"), Put(b"r/b", b"2"), Delete(b"r/c"), Put(b"x", b"2")))
            await replica.wait_for(await journal.offer(change))
        rest = await transaction.get_many([b"r/b", b"r/c", b"x"])
        seen.append([first, *rest, len(await transaction.scan(b"r/", b"r0"))])

    async with client(FakeCluster()) as journal:
        await journal.offer(Offer(tuple(Put(key, b"1") for key in (b"r/a", b"r/b", b"r/c", b"x"))))
        async with journal.replica(b"r/") as replica:
            await journal.transact(function, replica=replica)
    assert seen == [[b"1", b"1", b"1", b"1", 3], [b"2", b"2", None, b"2", 2]]


async def test_stalled_replica_changes_no_result(autojump_clock):
    cluster = FakeCluster()
    async with client(cluster) as journal, journal.replica() as replica:
        for node in cluster.nodes.values():
            node.spoil_tail = lambda _message: []
        assert [await journal.transact(increment, replica=replica) for _ in range(3)] == [1, 2, 3]
        assert await journal.transact(lambda run: run.get(b"count"), replica=replica) == b"3"
        assert replica.revision == 0


# -- unknown outcomes -----------------------------------------------------------------------------


async def unknown_of(call):
    while True:
        with suppress(Unavailable):  # on a busy machine, the time can be up before the offer is sent
            with pytest.raises(OfferUnknown) as raised:
                await done(call())
            return raised.value


@every_way
async def test_resolve_returns_the_functions_result_or_says_that_nothing_was_committed(way):
    cluster = FakeCluster()
    config = ClientConfig(attempt_timeout_s=0.3)
    async with way.connect(cluster.endpoints, connector=cluster, config=config) as journal:
        await done(journal.put(b"count", b"41"))
        transact = partial(journal.transact, way.function(increment), timeout_s=0.2)
        cluster.faults.script = [Fault.SILENT_REPLY]
        committed = await unknown_of(transact)
        assert [await done(journal.resolve(committed)) for _ in range(2)] == [42, 42]
        cluster.faults.script = [Fault.SILENT_REQUEST]
        with pytest.raises(Unavailable, match="never will be"):
            await done(journal.resolve(await unknown_of(transact)))
        with pytest.raises(InvalidRequest, match="this process"):
            await done(journal.resolve(pickle.loads(pickle.dumps(committed))))
    with pytest.raises(OfferUnknown) if way.module in (aio, sync) else nullcontext():
        await done(journal.resolve(committed))  # "closed" is an ``Unavailable``: not committed
    assert cluster.journal.get(b"count").value == b"42"


async def test_resolve_raises_the_same_error_while_the_outcome_is_unknown(autojump_clock):
    cluster = FakeCluster()
    async with client(cluster) as journal:
        await journal.put(b"a", b"")
        cluster.faults.script = [Fault.SILENT_REPLY] * 3
        unknown = await unknown_of(partial(journal.put, b"a", b"", timeout_s=1))
        with pytest.raises(OfferUnknown) as again:
            await journal.resolve(unknown, timeout_s=1)
        assert again.value is unknown
        assert await journal.resolve(unknown) == 2


async def test_resolve_says_that_a_rejected_transaction_may_be_repeated(autojump_clock):
    async def conflicting(transaction):
        await increment(transaction)
        await journal.put(b"count", b"7")
        cluster.faults.script = [Fault.SILENT_REPLY]

    async def fenced(transaction):
        transaction.expect(b"count", 0)
        transaction.put(b"a", b"")
        cluster.faults.script = [Fault.SILENT_REPLY]

    cluster = FakeCluster()
    async with client(cluster) as journal:
        for function in (conflicting, fenced):
            with pytest.raises(Unavailable):
                await journal.resolve(await unknown_of(partial(journal.transact, function, timeout_s=1)))
        cluster.faults.script = [Fault.SILENT_REPLY]
        offer = Offer((Put(b"a", b""),), expect=((b"count", 0),))
        with pytest.raises(OfferRejected):
            await journal.resolve(await unknown_of(partial(journal.offer, offer, timeout_s=1)))


async def test_another_client_cannot_say_that_an_offer_never_commits(autojump_clock):
    cluster = FakeCluster()
    async with client(cluster, seed=2) as other:
        async with connect(cluster.endpoints, connector=cluster) as journal:
            await journal.put(b"a", b"")
            cluster.faults.script = [Fault.LATE, *[Fault.SILENT_REQUEST] * 9]
            unknown = await unknown_of(partial(journal.transact, increment, timeout_s=0.05))
        with pytest.raises(OfferUnknown):
            await other.resolve(unknown)
        await trio.sleep(5)
        assert await other.resolve(unknown) == 1


async def test_outcomes_are_kept_for_as_long_as_their_errors(autojump_clock):
    cluster, count = FakeCluster(), OUTCOMES_KEPT_MAX + 10
    async with client(cluster) as journal:
        await journal.put(b"a", b"")
        cluster.faults.script = [Fault.SILENT_REPLY] * 2
        errors = await together(count, unknown_of, partial(journal.put, b"a", b"", timeout_s=1))
        await trio.sleep(60)
        assert sorted([await journal.resolve(error) for error in errors]) == list(range(2, count + 2))


# -- misuse ---------------------------------------------------------------------------------------

CALLS = {
    "get": (b"a",),
    "get_many": ([b"a"],),
    "record": (b"a",),
    "scan": (b"a", b"b"),
    "put": (b"a", b""),
    "delete": (b"a",),
    "delete_range": (b"a", b"b"),
    "adjust": (b"a", {"n": 1}),
    "set_add": (b"a", "s", 1),
    "set_remove": (b"a", "s", 1),
    "expect": (b"a", 0),
}


@every_way
async def test_transaction_refuses_text_as_a_key_and_any_use_after_its_function(way):
    async def keep(transaction):
        assert {name for name in dir(transaction) if name[0] != "_"} - {"label", "revision", "offer"} == {
            *CALLS
        }
        for name, (_key, *rest) in CALLS.items():
            with pytest.raises(InvalidRequest, match=r"must be .*bytes, not str"):
                await done(getattr(transaction, name)("a", *rest))
        await done(transaction.get(b"a"))
        return transaction

    cluster = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        ended = await done(journal.transact(way.function(keep)))
        for name, arguments in CALLS.items():
            with pytest.raises(RuntimeError, match="has ended"):
                await done(getattr(ended, name)(*arguments))
    assert cluster.journal.revision == 0


async def test_read_that_outlives_its_function_raises(autojump_clock):
    async def late(transaction):
        with pytest.raises(RuntimeError, match="has ended"):
            await transaction.get(b"a")

    async def function(transaction):
        nursery.start_soon(late, transaction)
        await trio.testing.wait_all_tasks_blocked()

    async with client(FakeCluster()) as journal, trio.open_nursery() as nursery:
        await journal.transact(function)


@every_way
async def test_wrong_kind_of_function_raises_and_writes_nothing(way):
    def plain(transaction):
        transaction.put(b"a", b"")

    async def asynchronous(transaction):
        plain(transaction)

    async def forgets_to_await(transaction):
        plain(transaction)
        return asynchronous(transaction)

    def generator(transaction):
        yield plain(transaction)

    async def asynchronous_generator(transaction):
        yield plain(transaction)

    wrong = [asynchronous] if way.module is sync else [plain, forgets_to_await]
    cluster = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        for function in (*wrong, generator, asynchronous_generator, None):
            with pytest.raises(TypeError):
                await done(journal.transact(function))
    assert cluster.journal.revision == 0


@every_way
async def test_expect_is_checked_without_writes_and_each_expectation_counts(way):
    async def check(transaction, revisions, writes):
        for revision in revisions:
            transaction.expect(b"lock", revision)
        if writes:
            transaction.put(b"a", b"")

    cluster = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:
        held = await done(journal.put(b"lock", b""))
        for writes in (False, True):
            await done(journal.transact(way.function(partial(check, revisions=[held], writes=writes))))
            with pytest.raises(OfferRejected) as rejected:
                await done(journal.transact(way.function(partial(check, revisions=[0, held], writes=writes))))
            assert (rejected.value.receipt.reason, rejected.value.receipt.revision) == (Reason.EXPECT, held)


def test_threads_of_one_blocking_transaction_read_one_revision(monkeypatch):
    """The first read is served, then a commit changes both keys, and then the second read is served."""
    cluster, served, committed, get = FakeCluster(), threading.Event(), threading.Event(), FakeConnection.get

    async def held_back(self, keys, **terms):
        reply = await get(self, keys, **terms)
        if keys == [b"a"] and not served.is_set():
            served.set()
            await trio.to_thread.run_sync(committed.wait)
        return reply

    def function(transaction):
        with ThreadPoolExecutor() as pool:
            first = pool.submit(transaction.get, b"a")
            served.wait()
            journal.offer(Offer((Put(b"a", b"1"), Put(b"b", b"1"))))
            second = transaction.get(b"b")
            committed.set()
            return first.result(), second

    monkeypatch.setattr(FakeConnection, "get", held_back)
    with sync.connect(cluster.endpoints, connector=cluster) as journal:
        assert journal.transact(function) == (b"1", b"1")
