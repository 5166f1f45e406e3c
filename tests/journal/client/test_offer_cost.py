"""An offer costs no task of its own and few hand-overs between threads, and the rules still hold."""

import asyncio
import signal
import threading
from collections import Counter
from contextlib import contextmanager, suppress
from functools import partial

import pytest
import trio
import trio.testing

from journal import aio, recipes
from journal.client import ClientConfig, LeaseLost, OfferUnknown, connect
from journal.client.background import OrderedCalls
from journal.client.client_thread import Inbox
from journal.client.submitter import Submitter
from journal.errors import Unavailable
from journal.intake.gate import unpack_batch
from journal.offers import Offer, Put
from journal.util.transports import BUILTIN
from tests.journal.rpc.harness import connector_of, guest, served

from .fake import FakeCluster, FakeConnection, client
from .ways import done, entered, in_ways

PATIENT = ClientConfig(timeout_s=600, attempt_timeout_s=600)


class Steps(trio.abc.Instrument):
    """Counts the steps of the tasks that could take part in an offer, besides its caller and the reader."""

    def __init__(self):
        self.counts = Counter()

    def before_task_step(self, task):
        if task.name.startswith(
            tuple(f"journal.client.{name}" for name in ("submitter", "background", "portal"))
        ):
            self.counts[task.name] += 1


class Taskless(FakeConnection):
    """A connection with ``begin_submit``, like the built-in one. The node responds in a later round."""

    def begin_submit(self, data, report):
        cluster = self._cluster
        if cluster.refusals:
            cluster.refusals -= 1
            return None
        verdicts = cluster.journal.fold(unpack_batch(data, self._node.limits))
        cluster.calls.add(report)

        def respond():
            if report in cluster.calls:
                cluster.calls.remove(report)
                report(verdicts)

        if not self._node.stalls:
            trio.lowlevel.current_trio_token().run_sync_soon(respond)
        return partial(cluster.calls.remove, report)


class TasklessCluster(FakeCluster):
    def __init__(self):
        super().__init__(nodes=1)
        self.node = self.nodes["n1:1"]
        self.calls = set()
        self.refusals = 0

    async def connect(self, endpoint):
        return Taskless(self, self.nodes[endpoint])

    def message_sizes(self):
        return [len(batch.offers) for batch in self.journal.submissions]


# -- the counts ---------------------------------------------------------------------------


@guest
async def test_lone_offer_over_http2_runs_only_its_caller_and_the_reader():
    async with served() as here:
        connector = connector_of(BUILTIN)
        async with connect([here.connection.endpoint], connector=connector, config=PATIENT) as journal:
            await journal.put(b"first", b"")
            await journal.put(b"second", b"")
            trio.lowlevel.add_instrument(steps := Steps())
            for _ in range(20):
                await journal.put(b"a", b"")
            assert not steps.counts


@in_ways("aio", "sync")
async def test_offer_from_another_thread_is_one_hand_over_and_no_task(way):
    async def count(journal):
        await trio.testing.wait_all_tasks_blocked()
        trio.lowlevel.add_instrument(steps)

    cluster, steps = TasklessCluster(), Steps()
    async with way.connect(cluster.endpoints, connector=cluster, config=PATIENT) as journal:
        await done(journal.put(b"first", b""))
        await done(journal.call(count))
        inbox = journal._portal.thread._inbox
        drains = inbox._drains
        await done(journal.put(b"a", b""))
        await done(journal.offer(Offer((Put(b"a", b""),))))
        assert await done(journal.delete(b"a")) == 4
        assert (inbox._drains - drains, steps.counts) == (3, {})


@contextmanager
def busy(thread):
    """Keep a client's thread from running what is posted to it inside the block."""
    is_busy, may_go = threading.Event(), threading.Event()
    thread.soon(lambda: (is_busy.set(), may_go.wait()))
    is_busy.wait()
    try:
        yield
    finally:
        may_go.set()


@in_ways("aio")
async def test_concurrent_offers_under_asyncio_share_one_hand_over_and_one_message(way):
    cluster = TasklessCluster()
    async with aio.connect(cluster.endpoints, connector=cluster, config=PATIENT) as journal:
        await journal.put(b"first", b"")
        thread = journal._portal.thread
        with busy(thread):
            drains = thread._inbox._drains
            puts = asyncio.gather(*(journal.put(b"a", b"") for _ in range(64)))
            await asyncio.sleep(0)
        assert await puts == list(range(2, 66))
        assert (thread._inbox._drains - drains, cluster.message_sizes()) == (1, [1, 64])


@pytest.mark.parametrize("writers", [2, 64])
async def test_concurrent_writers_stay_in_one_message_for_one_step_of_the_sender(autojump_clock, writers):
    async def write():
        for _ in range(30):
            await journal.put(b"a", b"")

    async with client(cluster := TasklessCluster()) as journal:
        await journal.put(b"first", b"")
        trio.lowlevel.add_instrument(steps := Steps())
        async with trio.open_nursery() as nursery:
            for _ in range(writers):
                nursery.start_soon(write)
        assert cluster.message_sizes() == [1] + [writers] * 30
        assert steps.counts.total() <= 30 + 1  # and the sweeper, perhaps


# -- the rules ----------------------------------------------------------------------------


@pytest.mark.parametrize("how", ["cancelled", "overdue"])
async def test_sole_callers_offer_is_not_sent_if_its_scope_has_ended(autojump_clock, how):
    async with client(cluster := TasklessCluster()) as journal:
        await journal.put(b"first", b"")
        with trio.move_on_after(1) as scope:
            scope.cancel() if how == "cancelled" else autojump_clock.jump(2)
            await journal.put(b"late", b"")
        await trio.sleep(5)
        assert cluster.message_sizes() == [1]


@pytest.mark.parametrize("is_many", [False, True])
def test_ctrl_c_while_an_offer_is_queued_abandons_it(monkeypatch, is_many):
    """Otherwise it would be committed after all, and its verdict would wake the caller from another wait."""

    def interrupted(self):
        monkeypatch.undo()
        signal.raise_signal(signal.SIGINT)
        self._flush_soon()

    async def main():
        async with client(cluster) as journal:
            await journal.offer_many([offer])
            await trio.testing.wait_all_tasks_blocked()
            monkeypatch.setattr(Submitter, "_flush_soon", interrupted)
            with pytest.raises(KeyboardInterrupt):
                await (journal.offer_many([offer]) if is_many else journal.offer(offer))
            assert await journal.offer_many([offer]) == [2]

    cluster, offer = TasklessCluster(), Offer((Put(b"a", b""),))
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)  # or trio installs none
    try:
        trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    finally:
        signal.signal(signal.SIGINT, handler)


@in_ways("aio")
async def test_offer_cancelled_during_its_hand_over_is_not_sent(way):
    cluster = TasklessCluster()
    async with aio.connect(cluster.endpoints, connector=cluster, config=PATIENT) as journal:
        await journal.put(b"first", b"")
        with busy(journal._portal.thread):
            put = asyncio.create_task(journal.put(b"late", b""))
            await asyncio.sleep(0)
            put.cancel()
            await asyncio.wait([put])
        assert await journal.put(b"a", b"") == 2


async def test_attempt_without_a_task_is_cancelled_at_its_timeout_and_at_close(autojump_clock):
    async with client(cluster := TasklessCluster()) as journal:
        await journal.put(b"first", b"")
        await trio.sleep(60)  # the timer is off again
        cluster.node.stalls = True
        with pytest.raises(OfferUnknown, match="did not answer within 3 s"):
            await journal.put(b"a", b"", timeout_s=4)
        assert (cluster.message_sizes(), len(cluster.calls)) == ([1, 1, 1], 1)
    assert not cluster.calls


async def test_message_does_not_overtake_one_that_needs_a_task(autojump_clock, monkeypatch):
    async def submit(self, data):
        return cluster.journal.fold(unpack_batch(data, self._node.limits))

    monkeypatch.setattr(Taskless, "submit", submit)
    async with client(cluster := TasklessCluster(), message_offers_max=1) as journal:
        await journal.put(b"first", b"")
        cluster.refusals = 1
        assert await journal.offer_many([Offer((Put(b"a", b""),))] * 8) == list(range(2, 10))


async def test_proxy_that_intercepts_submit_sees_every_message(autojump_clock):
    class Proxy:
        def __init__(self, connection):
            self._connection = connection

        def __getattr__(self, name):
            return getattr(self._connection, name)

        async def submit(self, data):
            seen.append(data)
            return await self._connection.submit(data)

    class Proxied(TasklessCluster):
        async def connect(self, endpoint):
            return Proxy(await super().connect(endpoint))

    seen = []
    async with client(Proxied()) as journal:
        for _ in range(3):
            await journal.put(b"a", b"")
    assert len(seen) == 3


async def test_bug_in_the_handling_of_a_response_stops_the_client(autojump_clock, monkeypatch):
    monkeypatch.setattr(Submitter, "_handle_verdicts", lambda *_arguments: 1 / 0)
    with pytest.raises(ExceptionGroup) as caught:
        async with client(TasklessCluster()) as journal:
            with suppress(OfferUnknown):
                await journal.put(b"a", b"")
    assert caught.group_contains(ZeroDivisionError)


async def test_cancelled_call_reports_no_result_even_if_it_has_one():
    async def call():
        cancel()
        raise Unavailable("late")

    results = []
    async with trio.open_nursery() as nursery:
        cancel = OrderedCalls(nursery).start(call, results.append)
    assert not results


@in_ways("sync")
async def test_lease_loss_interrupts_an_offer_in_flight(way):
    def lose_the_lease(_raw):
        cluster.node.stalls = True
        cluster.journal.fold = fold
        held.lease.scope.cancel()
        return []

    cluster = TasklessCluster()
    fold = cluster.journal.fold
    async with way.connect(cluster.endpoints, connector=cluster, config=PATIENT) as journal:
        with pytest.raises(LeaseLost):
            async with entered(recipes.lock(journal, b"job", ttl_s=600)) as held:
                cluster.journal.fold = lose_the_lease
                try:
                    journal.put(b"a", b"")
                finally:
                    cluster.node.stalls = False


# -- the inbox ----------------------------------------------------------------------------


def interrupt(*_arguments):
    raise KeyboardInterrupt


def test_inbox_wakes_its_loop_once_for_the_functions_that_have_not_begun():
    drains, ran = [], []
    inbox = Inbox(drains.append, after=partial(ran.append, "after"))
    inbox.post(partial(inbox.post, partial(ran.append, "next")))
    inbox.post(partial(ran.append, "second"))
    assert len(drains) == 1
    drains.pop()()
    assert (ran, len(drains)) == (["second", "after"], 1)
    drains.pop()()
    assert (ran[2:], drains) == (["next", "after"], [])


def test_inbox_loses_no_wake_up_to_ctrl_c():
    drains, ran = [], []
    inbox = Inbox(interrupt)
    with pytest.raises(KeyboardInterrupt):
        inbox.post(interrupt)
    inbox._schedule = drains.append
    inbox.post(partial(ran.append, 1))
    with pytest.raises(KeyboardInterrupt):
        drains.pop()()
    drains.pop()()
    assert ran == [1]


@pytest.mark.parametrize("has_run", [False, True])
def test_inbox_of_an_ended_loop_says_whether_the_function_ran(has_run):
    def schedule(drain):
        if has_run:
            drain()
        raise RuntimeError("the loop has ended")

    assert Inbox(schedule).post(lambda: None) is has_run
