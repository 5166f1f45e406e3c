"""Recipes against in-process nodes, on virtual time: fairness, fencing, and cleanup after dead clients."""

import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import pairwise

import pytest
import trio

from journal import recipes
from journal.client import ClientConfig, Journal, OfferRejected, connect
from journal.connection_local import LocalConnector
from journal.errors import InvalidRequest
from journal.offers import Adjust, Offer, Put
from journal.recipes import LeaseLost, NotInTime
from journal.types import Revision
from tests.journal.node.cluster import ByEndpoint, Cluster, running
from tests.support.journal.timers import timers as timers

from .fake import FakeCluster
from .fake import client as client_of_fake
from .wire import Wire


@asynccontextmanager
async def client(cluster: Cluster, seed: int = 1, wire: Wire | None = None) -> AsyncIterator[Journal]:
    connector = LocalConnector(wire or ByEndpoint(cluster), "test")
    config = ClientConfig(tail_silence_max_s=3.0)
    async with connect(
        cluster.endpoints, connector=connector, config=config, rng=random.Random(seed)
    ) as journal:
        yield journal


@asynccontextmanager
async def two() -> AsyncIterator[tuple[Journal, Journal, Wire]]:
    """Two clients of one cluster; the first can be cut off."""
    async with running(3) as cluster:
        wire = Wire(cluster)
        async with client(cluster, 1, wire) as one, client(cluster, 2) as other:
            yield one, other, wire


# -- locks ---------------------------------------------------------------------------------


async def test_lock_is_exclusive_and_granted_in_fifo_order(autojump_clock) -> None:
    order: list[int] = []
    tokens: list[int] = []
    inside = 0

    async def work(journal: Journal, number: int) -> None:
        nonlocal inside
        async with recipes.lock(journal, b"job") as held:
            inside += 1
            assert inside == 1
            await journal.offer(held.fenced(Put(b"last", b"%d" % number)))
            order.append(number)
            tokens.append(held.revision)
            inside -= 1

    async with running(1) as cluster, client(cluster) as journal, trio.open_nursery() as nursery:
        async with recipes.lock(journal, b"job"):
            for number in range(8):
                nursery.start_soon(work, journal, number)
                await trio.sleep(1)
        assert not order
    assert order == list(range(8))
    assert tokens == sorted(tokens)


async def test_lock_waiter_wakes_only_when_its_predecessor_leaves(autojump_clock) -> None:
    async with running(1) as cluster, client(cluster) as journal, trio.open_nursery() as nursery:
        scans: list[bytes] = []
        scan = journal.scan

        async def counted(start: bytes, *arguments: object, **settings: object) -> object:
            scans.append(start)
            return await scan(start, *arguments, **settings)  # type: ignore[arg-type]

        journal.scan = counted  # type: ignore[method-assign, assignment]

        async def work() -> None:
            async with recipes.lock(journal, b"job"):
                pass

        async with recipes.lock(journal, b"job"):
            for _ in range(10):
                nursery.start_soon(work)
            await trio.sleep(5)
            assert len(scans) == 11, "each looked once"
    assert len(scans) == 21, "and once more when its turn came"


async def test_lock_waiter_that_times_out_deletes_its_key_and_does_not_block_the_next(autojump_clock) -> None:
    async with running(1) as cluster, client(cluster) as journal, trio.open_nursery() as nursery:
        entered = trio.Event()

        async def gives_up() -> None:
            with pytest.raises(NotInTime, match="b'job' was not free within 3 s"):
                async with recipes.lock(journal, b"job", timeout_s=3.0):
                    raise AssertionError

        async def last() -> None:
            async with recipes.lock(journal, b"job"):
                entered.set()

        async with recipes.lock(journal, b"job"):
            nursery.start_soon(gives_up)
            await trio.sleep(1)
            nursery.start_soon(last)
            await trio.sleep(5)
            assert len((await journal.scan(b"job/line/", b"job/line0")).items) == 2
            assert not entered.is_set()
        await entered.wait()


async def test_partitioned_holder_is_cancelled_before_another_client_gets_the_lock(autojump_clock) -> None:
    events: list[str] = []

    async def holder(journal: Journal, held: trio.Event) -> None:
        with pytest.raises(LeaseLost, match="no node renewed it") as lost:
            async with recipes.lock(journal, b"job", ttl_s=3.0):
                held.set()
                try:
                    await trio.sleep_forever()
                finally:
                    events.append("cancelled")
        assert not lost.value.is_known

    async with two() as (one, other, wire), trio.open_nursery() as nursery:
        held = trio.Event()
        nursery.start_soon(holder, one, held)
        await held.wait()
        wire.is_cut = True
        async with recipes.lock(other, b"job", timeout_s=30):
            events.append("next")
        wire.is_cut = False
    assert events == ["cancelled", "next"]


async def test_fenced_offer_from_a_former_holder_is_rejected(autojump_clock) -> None:
    async with two() as (one, other, _wire):
        with pytest.raises(LeaseLost):
            async with recipes.lock(one, b"job") as old:
                with trio.CancelScope(shield=True):  # like a paused process
                    await other.delete(old.key)  # as the expiry of its lease would
                    async with recipes.lock(other, b"job") as new:
                        assert new.revision > old.revision
                        with pytest.raises(OfferRejected, match="does not exist"):
                            await one.offer(old.fenced(Put(b"result", b"old")))
                        await other.offer(new.fenced(Put(b"result", b"new")))
        record = await one.get(b"result")
        assert record is not None and record.value == b"new"


async def test_lock_waiter_gets_lease_lost_if_its_key_is_deleted(autojump_clock) -> None:
    async def wait(journal: Journal) -> None:
        with pytest.raises(LeaseLost):
            async with recipes.lock(journal, b"job"):
                raise AssertionError

    async with (
        running(3) as cluster,
        client(cluster) as journal,
        recipes.lock(journal, b"job") as held,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(wait, journal)
        await trio.sleep(1)
        for key, _record in (await journal.scan(b"job/line/", b"job/line0")).items:
            if key != held.key:
                await journal.delete(key)


async def test_leader_returns_each_successive_election_winner(autojump_clock) -> None:
    async with running(1) as cluster, client(cluster) as journal, trio.open_nursery() as nursery:
        seen: list[bytes] = []

        async def follow() -> None:
            token = 0
            while len(seen) < 3:
                record = await recipes.leader(journal, b"boss", after=token)
                assert record.value is not None
                seen.append(record.value)
                token = record.create

        nursery.start_soon(follow)
        for name in (b"ann", b"bob", b"cyd"):
            await trio.sleep(1)
            async with recipes.election(journal, b"boss", value=name):
                await trio.sleep(1)
        with pytest.raises(NotInTime):
            await recipes.leader(journal, b"boss", timeout_s=1)


async def test_semaphore_admits_up_to_its_permits_in_fifo_order(autojump_clock) -> None:
    inside = most = 0
    order: list[int] = []

    async with running(1) as cluster, client(cluster) as journal:

        async def work(number: int) -> None:
            nonlocal inside, most
            async with recipes.semaphore(journal, b"pool", 3) as held:
                await journal.offer(held.fenced(Put(b"last", b"")))
                order.append(number)
                inside += 1
                most = max(most, inside)
                await trio.sleep(2)
                inside -= 1

        await journal.revision()  # there is a leader
        async with trio.open_nursery() as nursery:
            for number in range(9):
                nursery.start_soon(work, number)
                await trio.sleep(0.1)
        with pytest.raises(InvalidRequest, match="permits"):
            async with recipes.semaphore(journal, b"pool", 0):
                pass
        assert not (await journal.scan(b"pool", b"pool0")).items
    assert most == 3
    assert order == list(range(9))


# -- barriers ------------------------------------------------------------------------------


async def test_wait_for_checks_every_intermediate_value(autojump_clock) -> None:
    async with running(1) as cluster, client(cluster) as journal, trio.open_nursery() as nursery:

        async def change() -> None:
            await trio.sleep(1)
            await journal.offer_many([Offer((Put(b"level", b"%d" % value),)) for value in range(10)])
            await journal.put(b"level2", b"5")

        nursery.start_soon(change)
        record = await recipes.wait_for(journal, b"level", lambda it: it is not None and it.value == b"5")
        assert record is not None
        assert record.value == b"5"
        assert (await recipes.wait_for(journal, b"level")) is not None
        with pytest.raises(NotInTime, match="b'level' did not meet the condition within 1 s"):
            await recipes.wait_for(journal, b"level", recipes.is_absent, timeout_s=1)


async def test_barrier_blocks_all_callers_until_its_key_is_deleted(autojump_clock) -> None:
    async with running(1) as cluster, client(cluster) as journal:
        passed: list[float] = []

        async def come() -> None:
            await recipes.barrier(journal, b"gate")
            passed.append(trio.current_time())

        await journal.put(b"gate", b"")
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(come)
            await trio.sleep(5)
            assert not passed
            await journal.delete(b"gate")
        assert len(passed) == 3


async def test_double_barrier_synchronizes_entry_and_exit_and_is_reusable(autojump_clock) -> None:
    async with running(1) as cluster, client(cluster) as journal:
        rng = random.Random(7)
        spans: list[tuple[float, float]] = []
        left: list[float] = []

        async def party(count: int) -> None:
            await trio.sleep(rng.uniform(0, 5))
            async with recipes.double_barrier(journal, b"race", count):
                began = trio.current_time()
                await trio.sleep(rng.uniform(0, 5))
                spans.append((began, trio.current_time()))
            left.append(trio.current_time())

        for _ in range(2):
            spans.clear()
            left.clear()
            async with trio.open_nursery() as nursery:
                for _party in range(5):
                    nursery.start_soon(party, 5)
            assert max(spans)[0] - min(spans)[0] < 0.5
            assert min(left) >= max(end for _began, end in spans)
        assert not (await journal.scan(b"race", b"race0")).items


async def test_double_barrier_admits_surplus_parties_in_further_groups(autojump_clock) -> None:
    async with running(1) as cluster, client(cluster) as journal:
        began: list[float] = []

        async def party() -> None:
            async with recipes.double_barrier(journal, b"race", 3):
                began.append(trio.current_time())
                await trio.sleep(1)

        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                for _ in range(12):
                    nursery.start_soon(party)
        assert len(began) == 12


async def test_double_barrier_exit_does_not_wait_for_a_party_whose_lease_expired(autojump_clock) -> None:
    async with two() as (one, other, wire), trio.open_nursery() as nursery:

        async def dies() -> None:
            with pytest.raises(LeaseLost):
                async with recipes.double_barrier(one, b"race", 2, ttl_s=2):
                    wire.is_cut = True
                    await trio.sleep_forever()
            wire.is_cut = False

        nursery.start_soon(dies)
        with trio.fail_after(30):
            async with recipes.double_barrier(other, b"race", 2):
                pass


# -- work ------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_queue_items_are_taken_in_order_and_completed_once_despite_failures(autojump_clock) -> None:
    async with running(1) as cluster, client(cluster) as journal:
        rng = random.Random(3)
        begun: list[bytes] = []

        async def consumer() -> None:
            while True:
                try:
                    async with recipes.take(journal, b"jobs") as job:
                        begun.append(job.value)
                        await trio.sleep(rng.uniform(0, 0.5))
                        if rng.random() < 0.3:
                            raise LookupError
                        job.results.append(Adjust(b"done", {job.value.decode(): 1}))
                except LookupError:
                    pass

        await journal.put(b"done", recipes.work.EMPTY)
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(consumer)
            for number in range(20):
                await recipes.enqueue(journal, b"jobs", b"%02da" % number, b"%02db" % number)
            await recipes.wait_for(journal, b"done", lambda it: len(recipes.work.fields(it)) == 40)
            nursery.cancel_scope.cancel()
        assert set(recipes.work.fields(await journal.get(b"done")).values()) == {1}
        assert len(begun) > 40
        firsts = list(dict.fromkeys(begun))
        assert firsts == sorted(firsts)
        assert not (await journal.scan(b"jobs", b"jobs0")).items


async def test_queue_item_of_a_partitioned_consumer_goes_to_another_consumer(autojump_clock) -> None:
    async with two() as (one, other, wire), trio.open_nursery() as nursery:
        taken = trio.Event()

        async def loses() -> None:
            with pytest.raises(LeaseLost):
                async with recipes.take(one, b"jobs", ttl_s=2) as job:
                    job.results.append(Put(b"by", b"one"))
                    taken.set()
                    wire.is_cut = True
                    await trio.sleep_forever()
            wire.is_cut = False

        await recipes.enqueue(other, b"jobs", b"x")
        nursery.start_soon(loses)
        await taken.wait()
        async with recipes.take(other, b"jobs") as job:
            assert job.value == b"x"
            job.results.append(Put(b"by", b"other"))
        record = await other.get(b"by")
        assert record is not None and record.value == b"other"
        with pytest.raises(NotInTime, match="nothing in b'jobs'"):
            async with recipes.take(other, b"jobs", timeout_s=1):
                pass


async def test_results_of_a_consumer_that_lost_its_item_are_not_committed(autojump_clock) -> None:
    async with running(1) as cluster, client(cluster) as journal:
        await recipes.enqueue(journal, b"jobs", b"x")
        with pytest.raises(LeaseLost):
            async with recipes.take(journal, b"jobs") as job:
                job.results.append(Put(b"result", b""))
                await journal.delete(job.held.key)
        assert await journal.get(b"result") is None
        async with recipes.take(journal, b"jobs", timeout_s=5) as again:
            assert again.held.revision > job.held.revision


async def test_counter_returns_a_unique_value_to_each_caller(autojump_clock) -> None:
    async with two() as (one, other, _wire):
        values: list[int] = []

        async def add(journal: Journal) -> None:
            values.append(await recipes.count(journal, b"visits"))

        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(add, one)
                nursery.start_soon(add, other)
        assert sorted(values) == list(range(1, 41))
        assert await recipes.count(one, b"visits", -40) == 0
        assert all(a != b for a, b in pairwise(sorted(values)))


# -- names -----------------------------------------------------------------------------------


@pytest.mark.parametrize("inner", [b"3", b"0" * 13, b"0" * 36, b"\xff", b"0002-" + b"0" * 13])
async def test_recipes_ignore_the_keys_of_recipes_whose_names_are_nested_under_theirs(
    autojump_clock, inner: bytes
) -> None:
    async with client_of_fake(FakeCluster()) as journal, AsyncExitStack() as stack:
        for folder in (b"line", b"item", b"taken", b"size", b"permit"):
            name = b"plant/%s/%s" % (folder, inner)
            await recipes.enqueue(journal, name, b"theirs", b"theirs too")
            await stack.enter_async_context(recipes.take(journal, name))
            await stack.enter_async_context(recipes.lock(journal, name))
            await stack.enter_async_context(recipes.semaphore(journal, name, 2))
            await recipes.count(journal, b"plant/%s/visits" % folder)
        with pytest.raises(NotInTime):
            await recipes.leader(journal, b"plant", timeout_s=1)
        with pytest.raises(NotInTime):
            async with recipes.take(journal, b"plant", timeout_s=1):
                pass
        with pytest.raises(NotInTime):
            async with recipes.double_barrier(journal, b"plant", 2, timeout_s=1):
                pass
        await recipes.enqueue(journal, b"plant", b"ours")
        async with (
            recipes.lock(journal, b"plant", timeout_s=1),
            recipes.semaphore(journal, b"plant", 1, timeout_s=1),
            recipes.double_barrier(journal, b"plant", 1, timeout_s=1),
            recipes.take(journal, b"plant", timeout_s=1) as job,
        ):
            assert job.value == b"ours"


async def test_take_does_not_page_through_another_queue_nested_under_its_name(autojump_clock) -> None:
    cluster = FakeCluster()
    async with client_of_fake(cluster) as journal:
        await recipes.enqueue(journal, b"orders/item/0", *[b"theirs"] * 500)
        await recipes.enqueue(journal, b"orders", b"ours")
        async with recipes.take(journal, b"orders") as job:
            assert job.value == b"ours"
    assert sum(node.calls for node in cluster.nodes.values()) < 30


async def test_semaphore_rejects_clients_that_disagree_on_its_number_of_permits(autojump_clock) -> None:
    entered: list[int] = []
    refused: list[int] = []

    async def work(permits: int) -> None:
        try:
            async with recipes.semaphore(journal, b"pool", permits):
                entered.append(permits)
                await trio.sleep(1)
        except InvalidRequest:
            refused.append(permits)

    async with client_of_fake(FakeCluster()) as journal:
        async with trio.open_nursery() as nursery:
            for permits in (1, 2, 1, 2):
                nursery.start_soon(work, permits)
        assert sorted([entered, refused]) == [[1, 1], [2, 2]]
        await work(3)
        assert entered[-1] == 3, "once nobody uses it, it may have another size"


@pytest.mark.parametrize("recipe", [partial(recipes.semaphore, permits=1), recipes.take])
async def test_first_semaphore_or_queue_waiter_gets_lease_lost_if_its_key_is_deleted(
    autojump_clock, recipe
) -> None:
    async def wait() -> None:
        with pytest.raises(LeaseLost):
            async with recipe(journal, b"job", timeout_s=10):
                raise AssertionError

    async with (
        client_of_fake(FakeCluster()) as journal,
        recipes.semaphore(journal, b"job", 1),
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(wait)
        await trio.sleep(1)
        [(place, _record)] = (await journal.scan(b"job/line/", b"job/line0")).items
        await journal.delete(place)


async def test_lock_survives_an_update_of_its_key_and_notices_a_deletion_despite_compaction(
    autojump_clock,
) -> None:
    cluster = FakeCluster()
    async with client_of_fake(cluster) as journal:
        with pytest.raises(LeaseLost, match="was deleted"):
            async with recipes.lock(journal, b"job") as held:
                await journal.put(held.key, b"news", lease=held.lease.id)
                await trio.sleep(5)
                assert held.lease.sure
                cluster.journal.compacted = Revision(cluster.journal.revision + 1)
                await journal.delete(held.key)
                await trio.sleep(5)
                raise AssertionError
