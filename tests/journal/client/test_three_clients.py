"""``journal.client``, ``journal.aio`` and ``journal.sync`` behave alike: the same tests pass with each."""

import asyncio
import inspect
import pickle
import threading

import pytest

from journal import aio, client, recipes, sync
from journal.client import LeaseLost, OfferId, OfferRejected, OffersUnresolved, OfferUnknown, SnapshotPage
from journal.client.client_thread import Settings
from journal.client.replica import Replica
from journal.connection import NotSent
from journal.errors import InvalidRequest, JournalError, RevisionInFuture, Unavailable
from journal.offers import LeaseRevoke, Offer, Put, Reason, Rejected, prefix_range
from journal.recipes import NotInTime
from tests.support.waiting import until

from .fake import FakeCluster, Fault
from .ways import done, each, entered, every_way, following, in_ways


@pytest.fixture
def cluster():
    return FakeCluster()


def opened(way, cluster):
    return way.connect(cluster.endpoints, connector=cluster)


def public(cls):
    return {name: member for name, member in inspect.getmembers(cls) if not name.startswith("_")}


def parameters(function):
    return [(each.name, each.kind, each.default) for each in inspect.signature(function).parameters.values()]


# -- the same methods ---------------------------------------------------------------------


@pytest.mark.parametrize("facade", [aio.AsyncJournal, sync.SyncJournal])
def test_facade_has_every_journal_method_with_the_same_parameters(facade):
    differing = []
    for name, method in public(client.Journal).items():
        if isinstance(method, property):
            assert isinstance(getattr(facade, name), property)
            continue
        assert "timeout_s" in inspect.signature(method).parameters, name
        ours, theirs = parameters(getattr(facade, name)), parameters(method)
        assert [each[:2] for each in ours] == [each[:2] for each in theirs], name
        differing += [f"{name} {one[0]}" for one, other in zip(ours, theirs, strict=True) if one != other]
    released = ["lease cancel_on_loss", "replica timeout_s"]
    assert differing == (released if facade is sync.SyncJournal else [])
    assert {*Settings.__annotations__, "endpoints"} == {*inspect.signature(client.connect).parameters}


@pytest.mark.parametrize(
    ("original", "facades", "internal"),
    [
        (
            client.Tail,
            (aio.AsyncTail, sync.SyncTail),
            {"arrival", "take", "take_in", "take_commit", "prepare", "run"},
        ),
        (Replica, (aio.AsyncReplica, sync.SyncReplica), {"run", "wait_ready"}),
        (client.Transaction, (sync.SyncTransaction,), {"offer"}),
    ],
)
def test_tail_replica_and_transaction_facades_have_every_public_method(original, facades, internal):
    for facade in facades:
        assert public(original).keys() - public(facade).keys() == internal


@pytest.mark.slow
@every_way
async def test_each_client_writes_reads_tails_and_holds_a_lease_on_real_nodes(way, processes):
    prefix = b"ways/%s/" % way.module.__name__.encode()
    async with way.connect(processes.endpoints) as journal:
        revision = await done(journal.put(prefix + b"a", b"1", timeout_s=30))
        assert await done(journal.offer_many([Offer((Put(prefix + b"b", b"2"),))])) > [revision]
        assert (await done(journal.get(prefix + b"a", timeout_s=30))).value == b"1"
        assert (await done(journal.scan_page(*prefix_range(prefix), limit_keys=1))).next_key is not None
        [page] = await each(journal.scan_pages(*prefix_range(prefix)))
        assert [record.value for _key, record in page.items] == [b"1", b"2"]
        assert (await each(journal.snapshot()))[-1].end is not None
        assert await done(journal.leader()) in [member.node for member in await done(journal.members())]
        assert (await done(journal.status())).cluster == journal.cluster == processes.cluster_id
        assert journal.seen > revision and journal.history and journal.counters.offers >= 2
        async with entered(journal.lease(5.0)) as lease, entered(journal.tail(keys=[prefix + b"c"])) as tail:
            assert await done(journal.keep_alive(lease.id)) == 5_000
            revision = await done(journal.put(prefix + b"c", b"", lease=lease.id))
            assert (await following(tail.commits())).revision == revision
        assert not lease.sure
        assert await done(journal.get(prefix + b"c")) is None
        with pytest.raises(RevisionInFuture):
            await done(journal.get(prefix, at=10**9))


@every_way
async def test_calls_to_hung_nodes_raise_unavailable_at_their_timeout(way, cluster):
    for node in cluster.nodes.values():
        node.silent = True
    async with opened(way, cluster) as journal:
        for call in (journal.revision, journal.members, lambda **terms: journal.put(b"a", b"", **terms)):
            with pytest.raises(Unavailable):
                await done(call(timeout_s=0.01))
        with pytest.raises(Unavailable):
            async with entered(journal.tail(timeout_s=0.01)):
                pass


@every_way
async def test_transaction_function_runs_in_the_callers_thread_also_after_a_conflict(way, cluster):
    threads = []

    async def increment(transaction):
        count = int(await done(transaction.get(b"count")) or b"0") + 1
        if not threads:
            await done(journal.put(b"count", b"10"))
        threads.append(threading.current_thread())
        transaction.put(b"count", b"%d" % count)
        return count

    async with opened(way, cluster) as journal:
        assert await done(journal.transact(way.function(increment))) == 11
    assert threads == [threading.current_thread()] * 2


@every_way
async def test_tail_revision_is_the_last_delivered_commit(way, cluster):
    """If it were the message's last revision, resuming from it would skip the rest of that message."""
    async with opened(way, cluster) as journal:
        await done(journal.offer_many([Offer((Put(b"a", b""),))] * 5))
        async with entered(journal.tail(0)) as tail:
            for revision in (1, 2):
                assert (await following(tail.commits())).revision == tail.revision == revision
            assert tail.has_message
            rest = await following(tail)
            assert (rest.first, [commit.revision for commit in rest.commits]) == (3, [3, 4, 5])
        async with entered(journal.tail(snapshot=True)) as tail:
            assert isinstance(await following(tail), SnapshotPage)


@every_way
async def test_replica_shows_a_write_and_notifies_its_listener(way, cluster):
    changes = []
    async with opened(way, cluster) as journal, entered(journal.replica(b"p/")) as replica:
        replica.subscribe(lambda key, record: changes.append((key, record.value)))
        revision = await done(journal.put(b"p/a", b"1"))
        assert await done(replica.changed(revision - 1)) == revision
        assert (len(replica), b"p/a" in replica, replica.lag) == (1, True, 0)
        assert [(key, record.value) for key, record in replica.scan()] == [(b"p/a", b"1")]
        await way.until(lambda: changes == [(b"p/a", b"1")])
        with pytest.raises(InvalidRequest, match="key: must be bytes, not str"):
            replica.get("p/a")


# -- recipes ------------------------------------------------------------------------------


@every_way
async def test_every_recipe_works_with_each_client_and_leaves_no_lease(way, cluster):
    async with opened(way, cluster) as journal:
        async with entered(recipes.lock(journal, b"job", value=b"me")) as held:
            await done(journal.offer(held.fenced(Put(b"a", b"1"))))
            assert held.lease.sure
            assert (await done(recipes.leader(journal, b"job"))).value == b"me"
            with pytest.raises(NotInTime):
                async with entered(recipes.lock(journal, b"job", timeout_s=0.02)):
                    pass
        async with entered(recipes.semaphore(journal, b"pool", 2)):
            async with entered(recipes.semaphore(journal, b"pool", 2)):
                pass
            with pytest.raises(InvalidRequest, match="in use with 2 permits, not 3"):
                async with entered(recipes.semaphore(journal, b"pool", 3)):
                    pass
        assert [await done(recipes.count(journal, b"visits")) for _ in range(3)] == [1, 2, 3]
        await done(recipes.enqueue(journal, b"jobs", b"1", b"2"))
        with pytest.raises(LookupError):
            async with entered(recipes.take(journal, b"jobs", retry_delay_s=0)):
                raise LookupError
        for value in (b"1", b"2"):
            async with entered(recipes.take(journal, b"jobs")) as job:
                assert job.value == value
        async with entered(recipes.double_barrier(journal, b"race", 1)):
            await done(recipes.barrier(journal, b"gate"))
        assert (await done(recipes.wait_for(journal, b"a"))).value == b"1"
    assert not cluster.journal.leases


HOLDS = {
    "lock": lambda journal: recipes.lock(journal, b"job", ttl_s=0.5),
    "semaphore": lambda journal: recipes.semaphore(journal, b"job", 2, ttl_s=0.5),
    "take": lambda journal: recipes.take(journal, b"job", ttl_s=0.5),
}


@every_way
@pytest.mark.parametrize(
    ("recipe", "how"),
    [("lock", "revoked"), ("lock", "cut off"), *((recipe, "deleted") for recipe in HOLDS)],
)
async def test_holder_blocked_in_a_call_gets_lease_lost_if_its_lease_or_key_is_gone(
    way, cluster, recipe, how
):
    async with opened(way, cluster) as journal:
        await done(recipes.enqueue(journal, b"job", b"item"))
        with pytest.raises(LeaseLost):
            async with entered(HOLDS[recipe](journal)) as value:
                held = getattr(value, "held", value)
                if how == "revoked":
                    await done(journal.offer(Offer((LeaseRevoke(held.lease.id),))))
                elif how == "deleted":
                    await done(journal.delete(held.key))
                else:
                    cluster.lead(None)
                try:
                    await done(recipes.wait_for(journal, b"never", timeout_s=30))
                finally:
                    assert not held.lease.sure
                    cluster.lead("n1:1")
        assert not cluster.journal.leases


@every_way
async def test_put_inside_a_lock_block_is_not_committed_once_the_lock_is_known_lost(way, cluster):
    async with opened(way, cluster) as journal:
        with pytest.raises(LeaseLost, match="its key b'job/line/"):
            async with entered(recipes.lock(journal, b"job")) as held:
                await done(journal.delete(held.key))
                await way.until(lambda: not held.lease.sure)
                await done(journal.put(b"late", b""))
        assert await done(journal.get(b"late")) is None


@every_way
async def test_lock_exit_raises_lease_lost_for_a_deleted_key_that_no_tail_has_reported(way, cluster):
    for node in cluster.nodes.values():
        node.spoil_tail = lambda _message: []
    async with opened(way, cluster) as journal:
        with pytest.raises(LeaseLost):
            async with entered(recipes.lock(journal, b"job")) as held:
                await done(journal.delete(held.key))


@every_way
async def test_block_that_lost_its_lock_keeps_its_lease_until_exit_and_raises_its_own_exception(way, cluster):
    async with opened(way, cluster) as journal:
        with pytest.raises(LookupError):
            async with entered(recipes.lock(journal, b"job")) as held:
                try:
                    await done(journal.delete(held.key))
                    await done(recipes.wait_for(journal, b"never", timeout_s=30))
                finally:
                    calls = sum(node.calls for node in cluster.nodes.values())
                    if way.module is not client:  # the client's thread goes on meanwhile
                        other = threading.Thread(target=way.run, args=(lambda: done(journal.revision()),))
                        other.start()
                        other.join()
                        assert sum(node.calls for node in cluster.nodes.values()) > calls
                    assert held.lease.id in cluster.journal.leases
                    raise LookupError


@every_way
async def test_lease_loss_does_not_interrupt_the_block_without_cancel_on_loss(way, cluster):
    async with opened(way, cluster) as journal, entered(journal.lease(0.5, cancel_on_loss=False)) as lease:
        cluster.journal.leases.clear()
        await (way.until(lambda: lease.is_lost) if way.module is sync else lease.lost.wait())
        assert lease.lost.is_set() and await done(journal.put(b"a", b""))


# -- closing ------------------------------------------------------------------------------


@in_ways("aio", "sync")
async def test_closing_the_client_inside_a_transaction_makes_its_commit_raise_not_sent(way, cluster):
    async def close(transaction):
        await done(journal.close())
        transaction.put(b"a", b"")

    async with opened(way, cluster) as journal:
        with pytest.raises(NotSent, match="closed"):
            await done(journal.transact(way.function(close)))


@in_ways("aio", "sync")
async def test_closing_the_client_inside_a_lock_block_releases_the_lock_and_raises(way, cluster):
    async with opened(way, cluster) as journal:
        with pytest.raises(NotSent, match="closed"):
            async with entered(recipes.lock(journal, b"job")):
                await done(journal.close())
    assert not cluster.journal.leases


@in_ways("aio", "sync")
async def test_offer_in_flight_when_the_client_closes_raises_offer_unknown(way, cluster):
    def close():
        until(lambda: cluster.journal.revision == 1, "the commit")
        way.run(lambda: done(journal.close()))

    cluster.faults.script = [Fault.SILENT_REPLY] * 100
    async with opened(way, cluster) as journal:
        closer = threading.Thread(target=close)
        closer.start()
        with pytest.raises(OfferUnknown):
            await done(journal.put(b"a", b""))
        closer.join()


def test_wait_for_condition_that_calls_the_client_raises_instead_of_deadlocking(cluster):
    with sync.connect(cluster.endpoints, connector=cluster) as journal:
        with pytest.raises(RuntimeError, match="client's thread"):
            recipes.wait_for(journal, b"a", lambda _record: journal.get(b"b"))
        assert journal.put(b"a", b"") == 1


# -- errors -------------------------------------------------------------------------------


def test_opening_the_trio_client_under_asyncio_raises_an_error_that_recommends_journal_aio(cluster):
    async def main():
        async with client.connect(cluster.endpoints, connector=cluster):
            pass

    with pytest.raises(RuntimeError, match=r"journal\.aio"):
        asyncio.run(main())


def subclasses(cls):
    return {cls}.union(*map(subclasses, cls.__subclasses__()))


def test_every_error_can_be_pickled():
    receipt, unknown = Rejected(Reason.READ, "reads[0]", b"a", 3), OfferUnknown(OfferId(b"c", 1), "why")
    values = {
        "receipt": receipt,
        "offer_id": unknown.id,
        "verdicts": [1, unknown],
        "why": "why",
        "name": "it",
    }
    kinds = [kind for kind in subclasses(JournalError) if kind.__module__.startswith("journal.")]
    assert {OfferRejected, OffersUnresolved, NotInTime, RevisionInFuture} < set(kinds)
    for kind in kinds:
        names = inspect.signature(kind.__init__).parameters if inspect.isfunction(kind.__init__) else None
        error = (
            kind(**{name: values.get(name, 7) for name in list(names)[1:] if name != "more"})
            if names
            else kind("text")
        )
        error.add_note("a note")
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), repr(vars(copy))) == (kind, str(error), repr(vars(error)))
