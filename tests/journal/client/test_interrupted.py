"""The client's guarantees hold if it is cancelled or paused at any scheduling step of its tasks.

A scenario runs on virtual time, from a seed (``SEED``), once for every step of its tasks. Before that step,
either the application's current call is cancelled, or the clock jumps as it does for a stopped process.
The fake nodes are passive, so only the client is paused.
"""

import itertools
import os
from contextlib import suppress

import pytest
import trio

from cluster import keys
from cluster.feed import follow, share
from cluster.records import Cluster
from journal import recipes
from journal.client import Lease, LeaseLost, OfferUnknown, SnapshotPage, Unavailable
from journal.client.transacting import STALL_S
from journal.offers import Delete, LeaseRevoke, Offer, Put
from synod.testing.sim import determinism
from tests.harness.sets import in_ci

from .fake import FakeCluster, FakeConnection, Fault, client

SEED = int(os.environ.get("SEED") or 1)
TTL_S = 9.0
CANCEL, SHORT, LONG = 0.0, 0.6 * TTL_S, 60.0
"""A short pause exceeds the tail and attempt timeouts but not the lease TTL; a long one exceeds all."""


class Interruption(trio.abc.Instrument):
    """A trio instrument that acts before task step number ``step``: it cancels the application's call, or,
    with ``pause_s``, advances the clock as if the process had been paused."""

    def __init__(self, step, pause_s):
        self.steps_left, self.pause_s = step, pause_s
        self.scope = trio.CancelScope()

    def before_task_step(self, task):
        self.steps_left -= 1
        if self.steps_left == -1:
            self.scope.cancel()
            trio.lowlevel.current_clock().jump(self.pause_s)

    def call(self):
        """Return the cancel scope for one application call. Only a run without a pause cancels it."""
        if self.pause_s:
            return trio.CancelScope()
        self.scope = trio.CancelScope()
        return self.scope

    async def retry(self, function, *arguments):
        """Call ``function``, retrying whenever it is cancelled, and return its result."""
        while True:
            with self.call():
                return await function(*arguments)


class Nodes(FakeCluster):
    """A fake cluster with lease expiry and writes by another client."""

    def __init__(self):
        super().__init__()
        self.ends_at = {}
        self._sequence = itertools.count(1)
        fold = self.journal.fold

        def fold_and_start_ttls(raw):
            verdicts = fold(raw)
            self.expire()
            return verdicts

        self.journal.fold = fold_and_start_ttls

    def commit(self, *mutations):
        self.journal._apply(b"other", next(self._sequence), Offer(mutations))
        moved, self.journal._moved = self.journal._moved, trio.Event()
        moved.set()

    def expire(self):
        for lease in list(self.journal.leases):
            if self.ends_at.setdefault(lease, trio.current_time() + TTL_S) <= trio.current_time():
                self.commit(LeaseRevoke(lease))

    async def connect(self, endpoint):
        await trio.lowlevel.checkpoint()
        return Expiring(self, self.nodes[endpoint])

    async def write(self, offers):
        """Commit bursts of offers as another client. After the second, nodes with a tail go down."""
        for number, burst in enumerate(offers):
            await trio.sleep(0.1)
            for mutations in burst:
                self.commit(*mutations)
            if number == 1:
                for node in self.nodes.values():
                    node.up = not node.tails


class Expiring(FakeConnection):
    async def _travel(self):
        await super()._travel()
        self._cluster.expire()

    async def lease_keep_alive(self, lease):
        ttl_ms = await super().lease_keep_alive(lease)
        self._cluster.ends_at[lease] = trio.current_time() + TTL_S
        await trio.sleep(0.001)  # the response's latency
        return ttl_ms


# -- scenarios ------------------------------------------------------------------------------

BURSTS = [
    [(Put(b"k%d" % (revision % 3), b"%d" % revision),) for revision in burst]
    for burst in ([1], [2, 3, 4], [5, 6])
]


async def tail_by_commits(nodes, journal, interruption):
    nodes.nursery.start_soon(nodes.write, BURSTS)
    async with journal.tail(0) as tail:
        for revision in range(1, 7):
            commit = await interruption.retry(anext, tail.commits())
            assert commit.revision == tail.revision == revision


async def tail_resumed_at_its_revision(nodes, journal, interruption):
    nodes.nursery.start_soon(nodes.write, BURSTS)
    position, delivered = 0, []
    while position < 6:
        with interruption.call():
            async with journal.tail(position) as tail:
                while position < 6:
                    delivered += [commit.revision for commit in (await anext(tail)).commits]
                    position = tail.revision
    assert delivered == [1, 2, 3, 4, 5, 6]


async def tail_with_snapshots(nodes, journal, interruption):
    for node in nodes.nodes.values():
        node.limits = type(node.limits)(scan_keys_max=1)
    nodes.commit(Put(b"k0", b""), Put(b"gone", b""))
    copy = {}

    async def write():
        await nodes.write(BURSTS[:2])
        nodes.commit(Delete(b"gone"))
        nodes.journal.compacted = nodes.journal.revision
        await nodes.write(BURSTS[2:])

    nodes.nursery.start_soon(write)
    async with journal.tail(snapshot=True) as tail:
        while tail.revision < 8:
            message = await interruption.retry(anext, tail)
            if isinstance(message, SnapshotPage):
                copy = ({} if message.first else copy) | {key: record.value for key, record in message.items}
                if not message.last:
                    continue
            else:
                copy |= {key: value for commit in message.commits for key, value, _ in commit.changes}
            truth = {key: record.value for key, record in nodes.journal.scan(b"", b"", tail.revision)}
            assert {key: value for key, value in copy.items() if value is not None} == truth


async def offers(nodes, journal, interruption):
    """Each offer commits at most once, its reported outcome is true, and cancelling it affects no other."""
    nodes.faults.script = [Fault.NONE, Fault.REPLY_LOST, Fault.REQUEST_LOST]
    outcomes = {}

    async def put(key, scope):
        with scope:
            try:
                outcomes[key] = await journal.put(key, b"")
            except OfferUnknown as unknown:
                outcomes[key] = await journal.outcome(unknown.id)
            except Unavailable:
                outcomes[key] = None

    for round_ in range(2):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(put, b"%d cancelled" % round_, interruption.call())
            nursery.start_soon(put, b"%d beside" % round_, trio.CancelScope())
        assert interruption.pause_s == LONG or outcomes[b"%d beside" % round_]
    await trio.sleep(5)
    assert journal._submitter.acked == 5, "every offer is settled"
    assert set(nodes.journal.applied.values()) <= {1}
    assert outcomes == {key: nodes.journal.modified(key) or None for key in outcomes}


async def lease(nodes, journal, interruption):
    """A lease exists whenever ``sure`` is true, survives a short pause, and is revoked on exit."""
    held = None
    with (
        interruption.call(),
        suppress(*(LeaseLost, OfferUnknown, Unavailable) if interruption.pause_s == LONG else ()),
    ):
        async with journal.lease(TTL_S) as held:
            for _ in range(4):
                await trio.sleep(TTL_S / 4)
                nodes.expire()
                assert not held.sure or held.id in nodes.journal.leases
                assert interruption.pause_s == LONG or held.id in nodes.journal.leases
    if held is not None:
        assert not held.sure
        assert interruption.pause_s or held.id not in nodes.journal.leases


async def lock(nodes, journal, interruption):
    """A holder with a ``sure`` lease has the lock, a loss is raised, and a cancelled waiter leaves no key."""

    async def work(scope):
        with scope, suppress(*(LeaseLost, OfferUnknown, Unavailable) if interruption.pause_s == LONG else ()):
            async with recipes.lock(journal, b"job", ttl_s=TTL_S) as held:
                await trio.sleep(0.1)
                nodes.expire()
                places = nodes.journal.scan(b"job/", b"job0", nodes.journal.revision)
                is_held = bool(places) and min(places, key=lambda place: place[1].create)[0] == held.key
                assert is_held or not held.lease.sure
            assert is_held, "or the block would have raised"

    async with trio.open_nursery() as nursery:
        nursery.start_soon(work, interruption.call())
        nursery.start_soon(work, trio.CancelScope())
    assert interruption.pause_s or not nodes.journal.scan(b"job/", b"job0", nodes.journal.revision)


async def queue(nodes, journal, interruption):
    nodes.commit(*(Put(b"jobs/item/%036x" % number, b"%d" % number) for number in range(2)))
    while nodes.journal.scan(b"jobs/item/", b"jobs/item0", nodes.journal.revision):
        with (
            interruption.call(),
            suppress(*(LeaseLost, OfferUnknown, Unavailable) if interruption.pause_s else ()),
        ):
            async with recipes.take(journal, b"jobs", ttl_s=TTL_S, timeout_s=100) as job:
                job.results.append(Put(b"done", job.value))
        await trio.sleep(0.1)
    assert sorted(record.value for _, record in nodes.journal.history[b"done"]) == [b"0", b"1"]


async def transactions(nodes, journal, interruption):
    """A cancelled transaction takes effect at most once, and gives up its turn and its share of a read."""
    results = []

    async def move(transaction):
        first, second = await transaction.get(b"a"), await transaction.scan(b"b", b"c")
        count = int(first or 0)
        assert second == ([(b"b", b"%d" % count)] if count else [])
        transaction.put(b"a", b"%d" % (count + 1))
        transaction.put(b"b", b"%d" % (count + 1))
        transaction.put(b"seen", b"", ttl_s=1_000)
        return count + 1

    async def work(scope):
        with scope, suppress(*(OfferUnknown, Unavailable) if interruption.pause_s else ()):
            results.append(await journal.transact(move))

    began, scope = trio.current_time(), interruption.call()
    async with trio.open_nursery() as nursery:
        for each in (trio.CancelScope(), scope, trio.CancelScope()):
            nursery.start_soon(work, each)
    assert interruption.pause_s or (len(results) >= 2 and trio.current_time() - began < STALL_S)
    await trio.sleep(1)
    counts = [int(record.value) for _, record in nodes.journal.history.get(b"a", [])]
    assert counts == list(range(1, len(counts) + 1)) and len(counts) <= 3
    assert len({*results}) == len(results) and {*results} <= {*counts}
    assert not journal._turns._lines and not journal._reads.batcher._queues


def clusters(bursts):
    return [
        [(Put(keys.cluster(f"c{n}"), Cluster(cluster_name=f"c{n}").pack()),) for n in burst]
        for burst in bursts
    ]


async def feed(nodes, journal, interruption):
    nodes.commit(*clusters([[1]])[0][0])
    nodes.nursery.start_soon(nodes.write, clusters([[2], [3, 4], [5]]))
    async with follow(journal) as followed:
        notified = []
        followed.listener = lambda commit: notified.append(commit.revision)
        began = followed.state.revision
        for revision in range(1, 6):
            state = await interruption.retry(followed.reached, revision)
            assert len(state.clusters) == state.revision >= revision
        assert notified == list(range(began + 1, 6))


async def shared_feed(nodes, journal, interruption):
    nodes.nursery.start_soon(nodes.write, clusters([[1], [2, 3], [4]]))
    async with share(journal) as shared, trio.open_nursery() as nursery:
        nursery.start_soon(shared.reached, 4)
        nursery.start_soon(shared.until, lambda state: len(state.clusters) == 4)
        for revision in range(1, 5):
            state = await interruption.retry(shared.reached, revision)
            assert len(state.clusters) == state.revision >= revision
        with trio.move_on_after(1):
            await shared.reached(100)
        assert not shared._waiting, "who gave up is forgotten"


SCENARIOS = [
    tail_by_commits,
    tail_resumed_at_its_revision,
    tail_with_snapshots,
    offers,
    lease,
    lock,
    queue,
    transactions,
    feed,
    shared_feed,
]


def run(scenario, step, pause_s):
    """Run ``scenario`` with an interruption before ``step``; return False if it ended before that step."""
    interruption = Interruption(step, pause_s)

    async def main():
        nodes = Nodes()
        with trio.fail_after(300):
            async with client(nodes, seed=SEED, messages_inflight_max=2) as journal:
                await trio.testing.wait_all_tasks_blocked()
                trio.lowlevel.add_instrument(interruption)
                await scenario(nodes, journal, interruption)
                trio.lowlevel.remove_instrument(interruption)

    try:
        determinism.run(SEED, main)
    except BaseException as error:
        error.add_note(f"again: run({scenario.__name__}, {step}, {pause_s})")
        raise
    return interruption.steps_left < 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "pause_s", in_ci(1, [CANCEL, SHORT, LONG]), ids=["cancel", "short pause", "long pause"]
)
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_client_guarantees_hold_when_cancelled_or_paused_at_any_scheduling_step(scenario, pause_s):
    steps = next(step for step in itertools.count() if not run(scenario, step, pause_s))
    assert steps > 20


@pytest.mark.parametrize("late", ["submit", "lease_keep_alive"])
async def test_lease_is_renewed_immediately_after_a_process_pause_of_most_of_its_ttl(
    autojump_clock, monkeypatch, late
):
    """The process pauses after a response arrives, and before the client reads it."""
    call = getattr(Expiring, late)

    async def pausing(*arguments):
        monkeypatch.undo()
        result = await call(*arguments)
        autojump_clock.jump(0.9 * TTL_S)
        return result

    monkeypatch.setattr(Expiring, late, pausing)
    async with client(Nodes()) as journal, journal.lease(TTL_S):
        await trio.sleep(3 * TTL_S)


async def test_lock_and_semaphore_raise_lease_lost_if_the_lease_expires_before_they_queue(
    autojump_clock, monkeypatch
):
    async def never(_lease, _cancel_on_loss):
        nodes.journal.leases.clear()

    monkeypatch.setattr(Lease, "keep", never)
    async with client(nodes := Nodes()) as journal:
        for recipe in (recipes.lock(journal, b"job"), recipes.semaphore(journal, b"job", 1)):
            with pytest.raises(LeaseLost):
                async with recipe:
                    raise AssertionError


async def test_lock_holder_paused_past_its_ttl_gets_lease_lost_on_exit_even_without_an_await(autojump_clock):
    async with client(nodes := Nodes()) as journal:
        with pytest.raises(LeaseLost, match="no node renewed it"):
            async with recipes.lock(journal, b"job", ttl_s=TTL_S):
                autojump_clock.jump(LONG)
                for node in nodes.nodes.values():
                    node.up = False
