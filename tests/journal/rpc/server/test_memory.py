"""What a node keeps for its open calls is bounded in bytes, whatever their clients send or fail to read."""

import asyncio
from contextlib import AsyncExitStack
from functools import partial

import grpc
import pytest
import trio

from journal.errors import Overloaded
from journal.limits import Limits
from journal.offers import Offer, Put, Reason, Rejected
from journal.rpc import bridge, methods
from journal.rpc.etcd import backend, events
from journal.rpc.etcd.api import METHODS
from journal.rpc.etcd.ranges import Budget
from journal.rpc.http2.frames import DATA, END_HEADERS, HEADERS, frame
from journal.rpc.pb import etcd_pb2
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server import held_runs, reply_pacing
from journal.rpc.server.call_memory import FREE_BYTES, CallMemory
from journal.rpc.server.edge import EdgeLimits
from journal.security.identity import identity
from journal.security.policy import Caller
from tests.journal.rpc.etcd.harness import on_a_node
from tests.journal.rpc.harness import batch, guest, on_both, served, served_fake
from tests.support.journal.http2_client import BEGIN, client_of, head, message
from tests.support.journal.retained import traced
from tests.support.waiting import eventually

KIB = 1024
LONG_KEYS = [(b"%d" % number).ljust(4000, b"/") for number in range(25)]


def test_caller_that_has_spent_the_budget_locks_nobody_else_out():
    memory, size = CallMemory("limit", 160), FREE_BYTES + 10
    greedy = [Caller(identity("c", "reader", "greedy"), f"host:{port}") for port in range(17)]
    for caller in greedy[:16]:
        memory.take(caller, size)
    with pytest.raises(Overloaded, match="limit"):
        memory.take(greedy[16], size)
    memory.take(greedy[16], FREE_BYTES)

    for port in range(8):
        memory.take(Caller(address=f"other:{port}"), size)
    with pytest.raises(Overloaded):
        memory.take(Caller(address="other:8"), size)
    for port in range(8):
        memory.release(Caller(address=f"other:{port}"), size)
    memory.release(greedy[0], size)
    memory.take(greedy[16], size)


@on_both
@guest
async def test_requests_of_waiting_reads_count_until_they_end():
    async with served_fake(edge=EdgeLimits(open_request_bytes_max=250 * KIB)) as (node, here):
        get = partial(here.call, methods.GET, pb.GetRequest(keys=LONG_KEYS))
        for waiting in (2, 4):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(get)
                nursery.start_soon(get)
                await eventually(lambda waiting=waiting: len(node.reads) == waiting)
                with pytest.raises(grpc.RpcError, match="open_request_bytes_max"):
                    await get()
                nursery.cancel_scope.cancel()
            await eventually(lambda: not here.server._dispatcher._calls)


@on_a_node(edge=EdgeLimits(open_request_bytes_max=250 * KIB))
def test_last_request_of_an_etcd_stream_counts_until_the_next(node):
    large = etcd_pb2.WatchRequest(create_request={"key": bytes(200 * KIB)})
    with node.etcd.stream(large) as first:
        assert next(first).created
        assert node.etcd.outcome(large) == ("RESOURCE_EXHAUSTED", "etcdserver: too many requests")
        first.send(etcd_pb2.WatchRequest(create_request={"key": b"k"}))
        assert next(first).created
        assert node.etcd(large).created


@guest
async def test_filters_of_tails_count_with_their_overhead_until_they_end():
    async def open_tail(stack, keys):
        call = here.channel.unary_stream(methods.TAIL.path, methods.encode)(pb.TailRequest(keys=keys))
        stack.callback(call.cancel)
        await call.read()

    async def fill():
        async with AsyncExitStack() as stack:
            await open_tail(stack, short_keys)
            await open_tail(stack, short_keys)
            with pytest.raises(grpc.RpcError, match="tail_filter_bytes_max"):
                await open_tail(stack, short_keys)
            await open_tail(stack, [b"one"])

    short_keys = [b"%d" % number for number in range(1000)]
    async with served(edge=EdgeLimits(tail_filter_bytes_max=1200 * KIB)) as here:
        for _ in range(2):
            await bridge.host().run(fill)
            await eventually(lambda: not here.node.tails.open)


@guest
async def test_cached_runs_do_not_keep_the_filters_of_closed_tails(monkeypatch):
    async def read_once(number):
        request = pb.TailRequest(keys=[b"k", b"%d" % number, *LONG_KEYS])
        call = here.channel.unary_stream(methods.TAIL.path, methods.encode)(request)
        await call.read()
        call.cancel()

    monkeypatch.setattr("journal.rpc.server.runs.RUNS_BYTES_MAX", 500 * KIB)
    async with served() as here:
        await here.put(b"k")
        await bridge.host().run(read_once, 0)
        with traced() as in_use:
            for number in range(30):
                await bridge.host().run(read_once, number)
            await eventually(lambda: not here.node.tails.open)
            assert in_use() < 1500 * KIB


@on_both
@guest
async def test_idle_submit_stream_keeps_no_request():
    async def submit(stack):
        call = here.channel.stream_stream(methods.SUBMIT.path)()
        stack.callback(call.cancel)
        await call.write(request)
        await call.read()

    def requests_alive():
        frames = [task.get_coro().cr_frame for task in asyncio.all_tasks(here.server.edge.loop)]
        kept = [value for frame in frames if frame for value in frame.f_locals.values()]
        packed = [value.packed if isinstance(value, pb.SubmitRequest) else value for value in kept]
        return sum(isinstance(value, bytes) and len(value) > 100 * KIB for value in packed)

    request = pb.SubmitRequest(packed=batch(Offer((Put(b"k", bytes(500 * KIB)),)))).SerializeToString()
    async with served() as here, AsyncExitStack() as stack:
        await bridge.host().run(submit, stack)
        assert not requests_alive()


@guest
async def test_stream_whose_client_reads_nothing_loses_its_unsent_rejections_at_the_limit():
    request = message(pb.SubmitRequest(packed=b"unchecked").SerializeToString())
    begin = frame(HEADERS, END_HEADERS, 1, head(methods.SUBMIT.path)) + frame(DATA, 0, 1, request * 3)
    receipts = [Rejected(Reason.ABSENT, "mutations[0]", LONG_KEYS[0])] * 30
    async with (
        served_fake(edge=EdgeLimits(unsent_offers_max=1_500)) as (node, here),
        client_of(here, BEGIN, begin),
    ):
        await node.submissions(3)
        edge = here.server.edge
        node.submitted[0][1](receipts)
        await eventually(edge.unsent_bytes)  # more than the window, so that the stream's writer waits
        for _data, reply in node.submitted[1:]:
            reply(receipts)
        assert not edge.unsent_offers
        await eventually(lambda: not edge.streams)


@pytest.mark.parametrize(
    ("method", "read"),
    [
        (methods.GET, pb.GetRequest(keys=[b"etcd/k"])),
        (METHODS["KV/Range"], etcd_pb2.RangeRequest(key=b"k")),
    ],
    ids=["native", "etcd"],
)
@on_both
@guest
async def test_burst_of_large_reads_is_answered_as_fast_as_its_client_reads(method, read, monkeypatch):
    async def burst():
        replies = await asyncio.gather(*[here.call_here(method, read) for _ in range(60)])
        assert all(reply.ByteSize() > 500 * KIB for reply in replies)

    def reply(call, message):
        buffered.append(here.server.edge.unsent_bytes())
        original(call, message)

    monkeypatch.setattr(reply_pacing, "UNREAD_BYTES_MAX", 100 * KIB)
    async with served(etcd=True) as here:
        await here.put(b"etcd/k", bytes(500 * KIB))
        buffered, original = [], here.server._dispatcher._reply
        monkeypatch.setattr(here.server._dispatcher, "_reply", reply)
        await bridge.host().run(burst)
    assert len(buffered) == 60 and max(buffered) < 200 * KIB


@pytest.mark.parametrize(
    ("method", "read"),
    [
        (methods.GET, pb.GetRequest(keys=[b"etcd/k", *(b"absent/%d" % number for number in range(300))])),
        (METHODS["KV/Range"], etcd_pb2.RangeRequest(key=b"k", range_end=b"l")),
        (METHODS["Lease/LeaseTimeToLive"], etcd_pb2.LeaseTimeToLiveRequest(ID=7, keys=True)),
    ],
    ids=["native", "etcd", "etcd's lease"],
)
@guest
async def test_large_reads_that_were_queued_together_are_not_answered_together(method, read, monkeypatch):
    async def bind_keys():
        await here.call_here(METHODS["Lease/LeaseGrant"], etcd_pb2.LeaseGrantRequest(ID=7, TTL=600))
        for number in range(26):
            key = b"bound/%d" % number + bytes(2 * KIB)
            await here.call_here(METHODS["KV/Put"], etcd_pb2.PutRequest(key=key, lease=7))

    async def burst():
        scans = here.server.edge.shares.scans
        scans._is_exhausted = True
        replies = asyncio.gather(*[here.call_here(method, read) for _ in range(30)])
        while len(scans._waiting) < 30:  # noqa: ASYNC110
            await asyncio.sleep(0)
        scans._begin_slice()
        assert sum(step.done() for step in scans._waiting) == 1
        assert all(reply.ByteSize() > 50 * KIB for reply in await replies)

    monkeypatch.setattr("journal.rpc.server.shares.SEND_S_PER_BYTE", 1e-6)  # one response fills a slice
    async with served(etcd=True) as here:
        await here.put(b"etcd/k", bytes(50 * KIB))
        await bridge.host().run(bind_keys)
        await bridge.host().run(burst)


@pytest.mark.parametrize("api", ["native", "etcd"])
@guest
async def test_readers_that_stall_within_a_large_commit_lose_their_streams(api, monkeypatch):
    def stalled_reader(number):
        other = b"other/%d" % number
        if api == "native":
            path = methods.TAIL.path
            request = pb.TailRequest(after=revision - 1, prefixes=[b"etcd/", other], in_parts=True)
        else:
            path = METHODS["Watch/Watch"].path
            create = {"key": b"k", "range_end": other, "start_revision": revision, "fragment": True}
            request = etcd_pb2.WatchRequest(create_request=create)
        begin = frame(HEADERS, END_HEADERS, 1, head(path))
        return client_of(here, BEGIN, begin, frame(DATA, 0, 1, message(request.SerializeToString())))

    monkeypatch.setattr(held_runs, "STALLED_S", 0)
    monkeypatch.setattr(events, "MESSAGE_BYTES", 10 * KIB)
    limits = Limits(tail_message_bytes_max=10 * KIB, tail_recent_bytes_max=1)
    edge_limits = EdgeLimits(direct_stream_bytes_max=800 * KIB)
    async with served(limits=limits, edge=edge_limits, etcd=True) as here, AsyncExitStack() as stack:
        [revision] = await here.offer(*[Put(b"etcd/k%d" % number, bytes(10 * KIB)) for number in range(100)])
        await eventually(lambda: not here.node.tails._recent)
        held = here.server.edge.held_runs
        await stack.enter_async_context(stalled_reader(0))
        await eventually(lambda: held.bytes)
        await stack.enter_async_context(stalled_reader(1))
        await eventually(lambda: here.node.counters.limits_hit["direct_stream_bytes_max"])
        assert len(here.node.tails.watches) == 1 and held.bytes < 1100 * KIB
        await stack.aclose()
        await eventually(lambda: not held.bytes)


@guest
async def test_receipts_read_few_values_that_are_too_large_for_them(monkeypatch):
    async with served() as here:
        await here.put(b"k", bytes(1024 * KIB))
        reads, get = [], here.node.space.get
        monkeypatch.setattr(here.node.space, "get", lambda key, *at: reads.append(key) or get(key, *at))
        doomed = batch(*[Offer((Put(b"x", b""),), expect=((b"k", 0),))] * 100)
        await here.call(methods.SUBMIT_ONCE, pb.SubmitRequest(packed=doomed, receipt_values=True))
    assert reads.count(b"k") == 4


@pytest.mark.parametrize("order", [{}, {"sort_target": "VALUE"}], ids=["by key", "by value"])
@on_a_node
def test_only_one_etcd_response_at_a_time_grows_huge(node, order, monkeypatch):
    def note(budget, size):
        growing[budget] = budget.used + size
        if growing[budget] > 9_000_000:
            crowds.append(sum(2_000_000 < other < 9_000_000 for other in growing.values()))
        check(budget, size)

    growing, crowds, check = {}, [], Budget.check
    monkeypatch.setattr(backend, "HUGE_BYTES", 1_000_000)
    monkeypatch.setattr(backend, "LONG_READ_S", 600)
    monkeypatch.setattr(Budget, "check", note)
    for number in range(20):
        node.etcd.put(b"%d" % number, bytes(500_000))
    calls = [node.etcd.begin(etcd_pb2.RangeRequest(key=b"\0", range_end=b"\0", **order)) for _ in range(4)]
    assert [call.result().count for call in calls] == [20] * 4
    assert crowds and not any(crowds)
