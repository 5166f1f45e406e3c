"""Get, Scan, Outcome, leases, status and administration over gRPC."""

import asyncio
import math
from collections.abc import AsyncIterator
from functools import partial
from itertools import pairwise
from typing import Any

import grpc
import grpc.aio
import msgpack
import pytest
import trio
from google.protobuf.message import Message

from journal.client import OfferId, connect
from journal.connection import LINEARIZABLE, LOCAL, at_least
from journal.errors import (
    InvalidRequest,
    LeaseNotFound,
    RecordDamaged,
    RevisionCompacted,
    RevisionInFuture,
    Unavailable,
)
from journal.limits import Limits
from journal.node import Node
from journal.offers import EXPIRED, Adjust, Delete, LeaseGrant, Offer, Put
from journal.pages import Page
from journal.rpc import bridge, methods
from journal.rpc.methods import Method
from journal.rpc.pb import admin_pb2
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.edge import EdgeLimits
from journal.rpc.server.service import _TURNS_BETWEEN_PARTS, Service
from journal.status import Alarm
from journal.types import NodeId, Revision, Slot
from journal.versions import Record
from tests.journal.rpc.harness import Served, batch, builtin_in_ci, guest, served, served_fake
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("both_transports")


@guest
async def test_get_returns_records_in_request_order_and_all_at_one_revision() -> None:
    async with served() as here:
        await here.put(b"a", b"1")
        await here.put(b"b", b"2")
        await here.put(b"a", b"3")
        reply = await here.connection.get([b"b", b"none", b"a"], at=None, consistency=LINEARIZABLE)
        assert reply.revision == 3
        b, none, a = reply.records
        assert none is None
        assert b is not None and (b.value, b.create, b.mod, b.version, b.lease) == (b"2", 2, 2, 1, 0)
        assert a is not None and (a.value, a.create, a.mod, a.version) == (b"3", 1, 3, 2)
        before = await here.connection.get([b"a", b"b"], at=Revision(1), consistency=LINEARIZABLE)
        assert before.revision == 1
        assert before.records[0] is not None and before.records[0].value == b"1"
        assert before.records[1] is None
        assert (await here.connection.get([], at=None, consistency=LOCAL)).revision == 3


@guest
async def test_reads_that_wait_for_no_other_node_see_a_deferred_fold(monkeypatch: pytest.MonkeyPatch) -> None:
    async def defer(value: bytes) -> None:
        here.node.submit(batch(Offer((Put(b"a", value),))), lambda _verdicts: None)
        await eventually(lambda: here.node.is_fold_deferred)

    async with served() as here:
        await here.put(b"a")
        with monkeypatch.context() as patch:  # it defers like a follower, and no tick ends that
            forever = property(lambda _node: math.inf, lambda _node, _time: None)
            patch.setattr(Node, "_defers_fold_until", forever, raising=False)
            patch.setattr(Node, "_may_defer_fold", lambda node: not node.parts.reads.waiting)
            for consistency in (LOCAL, at_least(1)):
                await defer(b"get")
                (record,) = (await here.connection.get([b"a"], at=None, consistency=consistency)).records
                assert record is not None and record.value == b"get"
                await defer(b"scan")
                page = await here.connection.scan(b"a", b"b", at=None, consistency=consistency, limit_keys=1)
                assert [record.value for _key, record in page.items] == [b"scan"]


@guest
async def test_all_pages_of_a_scan_can_be_read_at_one_revision() -> None:
    async with served() as here:
        for number in range(7):
            await here.put(b"k%d" % number)
        first = await here.connection.scan(b"k", b"l", at=None, consistency=LINEARIZABLE, limit_keys=3)
        await here.offer(Delete(b"k4"))
        keys = [key for key, _record in first.items]
        page = first
        while page.next_key is not None:
            page = await here.connection.scan(
                page.next_key, b"l", at=first.revision, consistency=LINEARIZABLE, limit_keys=3
            )
            assert page.revision == first.revision
            keys += [key for key, _record in page.items]
        assert keys == [b"k%d" % number for number in range(7)]
        last = await here.connection.scan(b"k", b"", at=None, consistency=LINEARIZABLE, limit_keys=100)
        assert len(last.items) == 6


@guest
async def test_invalid_long_range_does_not_affect_other_calls() -> None:
    """Errors travel in headers, and a client closes the connection if the headers are too long."""
    start, end = b"\xff" * 4097, b"\xfe" * 4097
    async with served() as here, here.connection.tail(Revision(0), []) as tail:
        await anext(tail)
        with pytest.raises(InvalidRequest, match=r"range: start b'\\xff.*\.\.\. is not below end b'\\xfe"):
            await here.connection.scan(start, end, at=None, consistency=LOCAL, limit_keys=1)
        await here.put(b"key")
        while (await anext(tail)).last < 1:
            pass


@guest
async def test_scan_page_respects_the_byte_limit_but_holds_at_least_one_key() -> None:
    async with served() as here:
        for number in range(4):
            await here.put(b"k%d" % number, bytes(1000))
        page = await here.connection.scan(
            b"", b"", at=None, consistency=LOCAL, limit_keys=100, limit_bytes=2100
        )
        assert len(page.items) == 2
        page = await here.connection.scan(b"", b"", at=None, consistency=LOCAL, limit_keys=100, limit_bytes=1)
        assert len(page.items) == 1 and page.next_key is not None


@builtin_in_ci
@guest
async def test_scan_reads_a_large_page_in_steps_and_keys_only() -> None:
    async with served() as here:
        offer = Offer(mutations=tuple(Put(b"%04d" % number, b"value") for number in range(1000)))
        more = Offer(mutations=tuple(Put(b"%04d" % number, b"value") for number in range(1000, 1500)))
        await here.connection.submit(batch(offer, more))
        request = pb.ScanRequest(range=pb.Range(), keys_only=True)
        reply = await here.call(methods.SCAN, request)
        assert [record.key for record in reply.records] == [b"%04d" % number for number in range(1500)]
        assert {record.value for record in reply.records} == {b""}
        assert not reply.HasField("next")


@builtin_in_ci
@guest
@pytest.mark.parametrize("keys_only", [False, True])
async def test_scan_page_in_columnar_format_equals_the_page_of_protobuf_records(keys_only: bool) -> None:
    async with served() as here:
        offers = [Offer(mutations=(Put(b"%04d" % number, b"value %d" % number),)) for number in range(1500)]
        await here.connection.submit(batch(*offers))
        await here.connection.submit(batch(*offers[:500]))
        request = pb.ScanRequest(range=pb.Range(start=b"0100"), keys_only=keys_only, limit_keys=1200)
        typed = await here.call(methods.SCAN, request)
        request.columns = True
        packed = await here.call(methods.SCAN, request)
        assert not packed.records and packed.revision == typed.revision and packed.next == typed.next
        assert Page.unpack(packed.columns) == typed_items([typed])


@guest
async def test_reverse_scan_pages_from_the_end_of_its_range_at_one_revision() -> None:
    async with served() as here:
        for key in (b"a", b"k1", b"k2", b"k3", b"l"):
            await here.put(key, key)
        scan = partial(here.connection.scan, b"k", consistency=LOCAL, limit_keys=2, reverse=True)
        first = await scan(b"l", at=None)
        await here.put(b"k1", b"later")
        second = await scan(first.next_key, at=first.revision)
        assert list(first.items.pairs()) == [(b"k3", b"k3"), (b"k2", b"k2")]
        assert (list(second.items.pairs()), second.next_key) == ([(b"k1", b"k1")], None)


@builtin_in_ci
@guest
async def test_reverse_page_is_the_same_in_parts_in_records_and_in_columns() -> None:
    async with served() as here:
        offers = [Offer(mutations=(Put(b"%04d" % number, b"value"),)) for number in range(2500)]
        await here.connection.submit(batch(*offers))
        request = pb.ScanRequest(range=pb.Range(start=b"0100"), limit_keys=2300, reverse=True)
        whole = await here.call(methods.SCAN, request)
        assert [record.key for record in whole.records] == [b"%04d" % key for key in range(2499, 199, -1)]
        parts = await here.call_stream(methods.SCAN_IN_PARTS, request)
        assert [(part.next, part.reverse) for part in parts] == [(b"0499\0", True), (b"0199\0", True)]
        assert typed_items(parts) == typed_items([whole]) and whole.next == parts[-1].next
        request.columns = True
        assert Page.unpack((await here.call(methods.SCAN, request)).columns) == typed_items([whole])


@guest
async def test_parts_of_a_scan_concatenate_to_the_whole_page() -> None:
    async with served() as here:
        offers = [Offer(mutations=(Put(b"%04d" % number, b"value"),)) for number in range(2500)]
        await here.connection.submit(batch(*offers))
        request = pb.ScanRequest(range=pb.Range(start=b"0100"), limit_keys=2300)
        whole = await here.call(methods.SCAN, request)
        parts = await here.call_stream(methods.SCAN_IN_PARTS, request)
        assert [len(part.records) for part in parts] == [2000, 300]
        assert {part.revision for part in parts} == {whole.revision}
        assert typed_items(parts) == typed_items([whole])
        starts = [part.records[0].key for part in parts]
        assert [part.next for part in parts] == [*starts[1:], whole.next]
        request.columns = True
        columns = await here.call_stream(methods.SCAN_IN_PARTS, request)
        assert [pair for part in columns for pair in Page.unpack(part.columns)] == typed_items([whole])
        page = await here.connection.scan(b"0100", b"", at=None, consistency=LOCAL, limit_keys=2300)
        assert page.items == typed_items([whole]) and page.next_key == whole.next
        nothing = await here.connection.scan(b"x", b"", at=None, consistency=LOCAL, limit_keys=10)
        assert (len(nothing.items), nothing.next_key, nothing.revision) == (0, None, whole.revision)


async def six_keys_in_three_parts(here: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.rpc.server.service._SCAN_STEP_KEYS", 2)
    for number in range(6):
        await here.put(b"k%d" % number, b"old")


@guest
async def test_streamed_scan_stays_at_one_revision_despite_writes_between_its_parts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with served() as here:
        await six_keys_in_three_parts(here, monkeypatch)

        async def ask() -> list[pb.ScanReply]:
            call: Any = here.channel.unary_stream(
                methods.SCAN_IN_PARTS.path,
                request_serializer=methods.encode,
                response_deserializer=methods.SCAN_IN_PARTS.decode_reply,
            )(pb.ScanRequest(range=pb.Range()))
            return [await call.read() for _ in range(3)]

        space, plain = here.node.space, here.node.space.page
        steps = 0

        def page(*asked: Any, **options: Any) -> Any:
            nonlocal steps
            steps += 1
            if steps == 2:
                space.revision = Revision(space.revision + 1)  # simulate a commit between two parts
            return plain(*asked, **options)

        monkeypatch.setattr(space, "page", page)
        parts = await bridge.host().run(ask)
        space.revision = Revision(space.revision - 1)
        assert {part.revision for part in parts} == {6}


@guest
async def test_scan_fails_if_its_revision_is_compacted_between_parts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with served() as here:
        await six_keys_in_three_parts(here, monkeypatch)
        space, plain = here.node.space, here.node.space.page
        asked_for = []

        def page(*asked: Any, **options: Any) -> Any:
            asked_for.append(asked[0])
            if len(asked_for) == 2:
                space.compacted = Revision(6)
            return plain(*asked, **options)

        monkeypatch.setattr(space, "page", page)
        with pytest.raises(RevisionCompacted):
            await here.connection.scan(b"", b"", at=Revision(5), consistency=LOCAL, limit_keys=100)
        assert asked_for == [b"", b"k2"]


@guest
async def test_an_offer_that_comes_during_a_scan_waits_for_one_part_only(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Between two parts the event loop runs enough iterations for an offer to commit."""
    async with served() as here:
        await six_keys_in_three_parts(here, monkeypatch)
        space, plain = here.node.space, here.node.space.page
        rounds = 0
        at_part: list[int] = []

        def come_round() -> None:
            nonlocal rounds
            rounds += 1
            if len(at_part) < 3:
                asyncio.get_running_loop().call_soon(come_round)

        def page(*asked: Any, **options: Any) -> Any:
            if not at_part:
                asyncio.get_running_loop().call_soon(come_round)
            at_part.append(rounds)
            return plain(*asked, **options)

        monkeypatch.setattr(space, "page", page)
        await here.call_stream(methods.SCAN_IN_PARTS, pb.ScanRequest(range=pb.Range()))
        assert len(at_part) == 3
        assert all(later - earlier >= _TURNS_BETWEEN_PARTS for earlier, later in pairwise(at_part)), at_part


class Unread:
    """A call context whose client reads a message only when the test calls ``let``."""

    def __init__(self) -> None:
        self.writing: list[tuple[pb.ScanReply, asyncio.Future[None]]] = []

    async def write(self, message: bytes) -> None:
        read: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.writing.append((pb.ScanReply.FromString(message), read))
        await read

    async def let(self) -> pb.ScanReply:
        """Have the client read the one message that is being written; return it."""
        await turns()
        ((reply, read),) = self.writing
        self.writing.clear()
        read.set_result(None)
        return reply


async def turns() -> None:
    """Let the event loop run all ready tasks."""
    for _ in range(20):
        await asyncio.sleep(0)


@guest
async def test_scan_reads_no_part_ahead_of_the_one_being_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    async with served() as here:
        await six_keys_in_three_parts(here, monkeypatch)
        space, plain = here.node.space, here.node.space.page
        asked_for: list[bytes] = []

        def page(*asked: Any, **options: Any) -> Any:
            asked_for.append(asked[0])
            return plain(*asked, **options)

        monkeypatch.setattr(space, "page", page)

        async def ask() -> None:
            context: Any = Unread()
            request = pb.ScanRequest(range=pb.Range(), consistency=pb.CONSISTENCY_LOCAL)
            serving = asyncio.ensure_future(Service(here.server.edge).scan_in_parts(request, context))
            for number, more in ((0, [b""]), (2, [b"", b"k2"]), (4, [b"", b"k2", b"k4"])):
                await turns()
                assert asked_for == more
                assert [record.key for record in (await context.let()).records] == [
                    b"k%d" % number,
                    b"k%d" % (number + 1),
                ]
            await serving

        await bridge.host().run(ask)


@guest
async def test_scan_error_waits_for_the_part_being_sent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise the call would end in the middle of a message."""
    async with served() as here:
        await six_keys_in_three_parts(here, monkeypatch)
        plain = here.node.space.page

        def page(*asked: Any, **options: Any) -> Any:
            if asked[0]:
                raise RecordDamaged(b"kk2", "a test")
            return plain(*asked, **options)

        monkeypatch.setattr(here.node.space, "page", page)

        async def ask() -> None:
            context: Any = Unread()
            request = pb.ScanRequest(range=pb.Range(), consistency=pb.CONSISTENCY_LOCAL)
            serving = asyncio.ensure_future(Service(here.server.edge).scan_in_parts(request, context))
            await turns()
            assert not serving.done()
            await context.let()
            with pytest.raises(RecordDamaged):
                await serving

        await bridge.host().run(ask)


@guest
async def test_reverse_scan_fails_at_a_node_that_scans_forwards_instead() -> None:
    """Upgrade from 1.1.0: it ignores the request's ``reverse``."""
    async with served() as here:
        await here.put(b"a", b"1")
        await here.put(b"b", b"2")

        async def scan(data: bytes, _context: Any) -> AsyncIterator[bytes]:
            asked = pb.ScanRequest.FromString(data)
            asked.reverse = False
            yield (await here.call_here(methods.SCAN, asked)).SerializeToString()

        async def status(_data: bytes, _context: Any) -> bytes:
            return b""

        async def serve() -> tuple[grpc.aio.Server, int]:
            server = grpc.aio.server()
            handlers: dict[str, Any] = {
                "ScanInParts": grpc.unary_stream_rpc_method_handler(scan),
                "Status": grpc.unary_unary_rpc_method_handler(status),
            }
            server.add_generic_rpc_handlers(
                (grpc.method_handlers_generic_handler(methods.JOURNAL, handlers),)
            )
            port = server.add_insecure_port("127.0.0.1:0")
            await server.start()
            return server, port

        server, port = await bridge.host().run(serve)
        try:
            old = await here.connector.connect(f"127.0.0.1:{port}")
            page = await old.scan(b"", b"", at=None, consistency=LOCAL, limit_keys=100)
            assert [(key, record.value, record.mod) for key, record in page.items] == [
                (b"a", b"1", 1),
                (b"b", b"2", 2),
            ]
            with pytest.raises(Unavailable, match=f"127.0.0.1:{port} .* cannot scan backwards: upgrade"):
                await old.scan(b"", b"", at=None, consistency=LOCAL, limit_keys=100, reverse=True)
        finally:
            await bridge.host().run(server.stop, None)


def typed_items(replies: list[pb.ScanReply]) -> list[tuple[bytes, Record]]:
    return [
        (r.key, Record(Revision(r.create), Revision(r.mod), r.version, r.lease, r.value))
        for reply in replies
        for r in reply.records
    ]


@guest
async def test_only_non_local_reads_wait_for_a_read_barrier() -> None:
    async with served_fake() as (node, here):
        assert (await here.connection.get([], at=None, consistency=LOCAL)).revision == 0
        assert node.reads == []
        for consistency in (LINEARIZABLE, at_least(3)):
            async with trio.open_nursery() as nursery:
                revisions: list[int] = []

                async def ask(consistency: Any = consistency, revisions: list[int] = revisions) -> None:
                    revisions.append(
                        (await here.connection.get([], at=None, consistency=consistency)).revision
                    )

                nursery.start_soon(ask)
                await node.read_one.wait()
                assert revisions == []
                node.space.revision = Revision(5)
                node.reads.pop()(Revision(5))
            assert revisions == [5]
            node.space.revision = Revision(0)
            node.read_one = trio.Event()


@guest
async def test_read_of_a_locally_available_revision_needs_no_barrier() -> None:
    async with served_fake() as (node, here):
        node.space.revision = Revision(5)
        node.space.compacted = Revision(2)
        reply = await here.connection.get([b"a"], at=Revision(4), consistency=LINEARIZABLE)
        assert reply.revision == 4
        assert node.reads == []


@guest
async def test_read_of_the_past_sees_a_compaction_whose_fold_was_deferred() -> None:
    async with served_fake() as (node, here):
        node.space.revision, node.space.compacted, node.is_fold_deferred = Revision(5), Revision(0), True

        def fold(reply: Any, *, linearizable: bool) -> None:
            assert not linearizable, "the past can be read without a quorum"
            node.space.compacted = Revision(5)
            reply(node.space.revision)

        node.read_barrier = fold
        with pytest.raises(RevisionCompacted):
            await here.connection.get([b"a"], at=Revision(4), consistency=LINEARIZABLE)


@guest
async def test_read_without_a_quorum_is_unavailable() -> None:
    async with served_fake() as (node, here), trio.open_nursery() as nursery:

        async def ask() -> None:
            with pytest.raises(Unavailable, match="majority"):
                await here.connection.get([b"a"], at=None, consistency=LINEARIZABLE)

        nursery.start_soon(ask)
        await node.read_one.wait()
        node.reads.pop()(Unavailable("is a majority of the nodes up?"))


@guest
async def test_read_barrier_that_completes_after_its_read_was_cancelled_is_ignored() -> None:
    async with served_fake() as (node, here):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(here.connection.get, [b"a"], at=None, consistency=LINEARIZABLE))
            await node.read_one.wait()
            nursery.cancel_scope.cancel()
        await bridge.host().run(asyncio.sleep, 0.05)  # the cancellation reaches the node's side
        node.reads.pop()(Revision(1))


@builtin_in_ci
@guest
async def test_future_and_compacted_revisions_raise_their_errors() -> None:
    async with served() as here:
        for _ in range(4):
            await here.put(b"a")
        with pytest.raises(RevisionInFuture) as future:
            await here.connection.get([b"a"], at=Revision(99), consistency=LINEARIZABLE)
        assert (future.value.asked, future.value.current) == (99, 4)
        with pytest.raises(RevisionInFuture):
            await here.connection.get([b"a"], at=None, consistency=at_least(99))
        await here.connection.compact(Revision(3))
        with pytest.raises(RevisionCompacted) as gone:
            await here.connection.get([b"a"], at=Revision(1), consistency=LINEARIZABLE)
        assert (gone.value.asked, gone.value.compacted) == (1, 3)
        with pytest.raises(RevisionCompacted):
            await here.connection.scan(b"", b"", at=Revision(2), consistency=LOCAL, limit_keys=1)
        with pytest.raises(RevisionInFuture):
            await here.connection.compact(Revision(99))


BIG = 2**64 - 1

BAD_REQUESTS: list[tuple[str, Method, Message, str]] = [
    ("empty key", methods.GET, pb.GetRequest(keys=[b"a", b""]), "keys[1]: "),
    ("long key", methods.GET, pb.GetRequest(keys=[b"a" * 5000]), "keys[0]: 5000 bytes"),
    ("many keys", methods.GET, pb.GetRequest(keys=[b"a"] * 20_000), "keys: 20000 is over"),
    ("large values", methods.GET, pb.GetRequest(keys=[b"large"] * 50), "keys: the values are over"),
    ("consistency", methods.GET, pb.GetRequest(consistency=9), "consistency: 9"),  # type: ignore[arg-type]
    ("range", methods.SCAN, pb.ScanRequest(range=pb.Range(start=b"b", end=b"a")), "range: start"),
    (
        "range start",
        methods.SCAN,
        pb.ScanRequest(range=pb.Range(start=bytes(4098))),
        "range.start: 4098 bytes",
    ),
    ("range end", methods.SCAN, pb.ScanRequest(range=pb.Range(end=bytes(4098))), "range.end: 4098 bytes"),
    ("empty range", methods.SCAN, pb.ScanRequest(range=pb.Range(start=b"a", end=b"a")), "range: start"),
    ("client", methods.OUTCOME, pb.OutcomeRequest(client=bytes(65)), "client: 65 bytes"),
    ("sequence", methods.OUTCOME, pb.OutcomeRequest(client=b"c", sequence=BIG), "sequence: "),
    ("ttl", methods.LEASE_GRANT, pb.LeaseGrantRequest(ttl_ms=1), "offers[0].mutations[0].ttl_ms: "),
    ("member", methods.TRANSFER_LEADERSHIP, admin_pb2.TransferLeadershipRequest(to=9), "to: node 9"),
]


@builtin_in_ci
@pytest.mark.parametrize(
    ("method", "request_", "details"),
    [row[1:] for row in BAD_REQUESTS],
    ids=[row[0] for row in BAD_REQUESTS],
)
def test_invalid_request_gets_invalid_argument_with_the_reason(
    method: Method, request_: Message, details: str
) -> None:
    @guest
    async def run() -> None:
        async with served() as here:
            await here.put(b"large", bytes(100_000))
            with pytest.raises(grpc.aio.AioRpcError) as failed:
                await here.call(method, request_)
            assert failed.value.code() is grpc.StatusCode.INVALID_ARGUMENT
            assert (failed.value.details() or "").startswith(details)
            assert here.log.named("rpc.bug") == []
            await here.put(b"fine")

    run()


@builtin_in_ci
@pytest.mark.parametrize(
    ("method", "request_", "status"),
    [
        (methods.GET, pb.GetRequest(at=BIG), grpc.StatusCode.OUT_OF_RANGE),
        (
            methods.SCAN,
            pb.ScanRequest(at=BIG, consistency=pb.CONSISTENCY_LOCAL),
            grpc.StatusCode.OUT_OF_RANGE,
        ),
        (
            methods.GET,
            pb.GetRequest(consistency=pb.CONSISTENCY_AT_LEAST, at_least=BIG),
            grpc.StatusCode.OUT_OF_RANGE,
        ),
        (methods.LEASE_INFO, pb.LeaseInfoRequest(lease=BIG), grpc.StatusCode.NOT_FOUND),
        (methods.LEASE_REVOKE, pb.LeaseRevokeRequest(lease=7), grpc.StatusCode.NOT_FOUND),
        (methods.COMPACT, admin_pb2.CompactRequest(revision=BIG), grpc.StatusCode.OUT_OF_RANGE),
    ],
)
def test_out_of_range_number_in_a_request_gets_an_error_status_and_logs_no_bug(
    method: Method, request_: Message, status: grpc.StatusCode
) -> None:
    @guest
    async def run() -> None:
        async with served() as here:
            with pytest.raises(grpc.aio.AioRpcError) as failed:
                await here.call(method, request_)
            assert failed.value.code() is status
            assert here.log.named("rpc.bug") == []

    run()


@guest
async def test_outcome_returns_each_kind_of_verdict() -> None:
    async with served() as here:
        connection = here.connection
        await connection.submit(
            batch(
                Offer((Put(b"a", b"1"),), label="mine"),
                Offer((Put(b"a", b"2"),), expect=((b"a", 0),)),
                client=b"me",
            )
        )
        assert await connection.outcome(b"me", 0) == 1
        rejected = await connection.outcome(b"me", 1)
        assert rejected is not None and not isinstance(rejected, int)
        assert "a is at revision 1" in str(rejected)
        assert await connection.outcome(b"me", 2) is None
        assert await connection.outcome(b"stranger", 0) is None


@guest
async def test_outcome_of_an_evicted_session_is_expired_not_absent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.sessions.FOLD_SESSIONS_MAX", 1)
    async with served() as here, connect([here.endpoint]) as journal:
        for client in (b"forgotten", b"next"):
            await here.connection.submit(batch(Offer((Put(b"a", b"1"),)), client=client))
        assert await journal.outcome(OfferId(b"forgotten", 0)) == EXPIRED
        assert await journal.outcome(OfferId(b"new", 0), base=2) is None
        with pytest.raises(InvalidRequest, match="base: expected a revision"):
            await journal.outcome(OfferId(b"new", 0), base=-1)


@guest
async def test_rejected_adjustment_reports_the_fields_current_value() -> None:
    async with served() as here:
        await here.put(b"m", msgpack.packb({"cpu": 10}))
        await here.offer(Adjust(b"m", {"cpu": -20}, {"cpu": 0}))
        verdicts = await here.offer(Adjust(b"m", {"cpu": -20}, {"cpu": 0}))
        assert "field 'cpu' is at 10" in str(verdicts[0])


# -- leases ---------------------------------------------------------------------------------


@guest
async def test_lease_can_be_granted_renewed_and_revoked() -> None:
    async with served() as here:
        granted = await here.call(methods.LEASE_GRANT, pb.LeaseGrantRequest(ttl_ms=60_000))
        assert granted.lease and granted.ttl_ms == 60_000 and granted.revision == 1
        await here.put(b"bound", lease=granted.lease)
        info = await here.call(methods.LEASE_INFO, pb.LeaseInfoRequest(lease=granted.lease))
        assert (info.ttl_ms, info.granted_revision, list(info.keys)) == (60_000, 1, [b"bound"])
        assert await here.connection.lease_keep_alive(granted.lease) == 60_000
        with pytest.raises(grpc.aio.AioRpcError, match="exists already"):
            await here.call(methods.LEASE_GRANT, pb.LeaseGrantRequest(ttl_ms=60_000, lease=granted.lease))
        await here.call(methods.LEASE_REVOKE, pb.LeaseRevokeRequest(lease=granted.lease))
        reply = await here.connection.get([b"bound"], at=None, consistency=LOCAL)
        assert reply.records == [None]
        with pytest.raises(LeaseNotFound) as gone:
            await here.connection.lease_keep_alive(granted.lease)
        assert gone.value.lease == granted.lease


@guest
async def test_one_stream_keeps_many_leases_alive() -> None:
    async with served() as here:
        await here.offer(LeaseGrant(1, 5_000), LeaseGrant(2, 6_000))

        async def keep() -> dict[int, pb.LeaseKeepAliveReply]:
            call: Any = here.channel.stream_stream(
                methods.LEASE_KEEP_ALIVE.path,
                request_serializer=methods.encode,
                response_deserializer=methods.LEASE_KEEP_ALIVE.decode_reply,
            )()
            for lease in (1, 2, 3):
                await call.write(pb.LeaseKeepAliveRequest(lease=lease))
            await call.done_writing()
            return {reply.lease: reply async for reply in call}

        replies = await bridge.host().run(keep)
        assert (replies[1].ttl_ms, replies[2].ttl_ms) == (5_000, 6_000)
        assert replies[3].error.code == pb.ERROR_CODE_LEASE_NOT_FOUND


# -- status and administration ----------------------------------------------------------------


@guest
async def test_status_call_returns_what_the_node_reports_in_process() -> None:
    async with served() as here:
        await here.put(b"a")
        status = await here.connection.status()
        own = here.node.status()
        assert status.uptime_s <= own.uptime_s
        assert (status.node, status.role, status.leader, status.revision) == (1, "leader", 1, 1)
        assert status.chain == own.chain and status.members == own.members and status.health == "ok"
        for method in (methods.STATUS, methods.ADMIN_STATUS):
            reply = await here.call(method, pb.StatusRequest())
            assert reply.leader_endpoint == "127.0.0.1:1"
            assert reply.pid > 0


@guest
async def test_status_call_names_the_alarms(monkeypatch: pytest.MonkeyPatch) -> None:
    alarms = (Alarm("cannot_commit", "reworded"), Alarm("disk_full", "too", is_about_peer=True))
    monkeypatch.setattr("journal.node.report.alarms_of", lambda **_facts: alarms)
    async with served() as here:
        status = await here.connection.status()
        assert (status.alarms, status.health, status.is_stalled) == (alarms, "reworded; too", True)


@guest
async def test_hash_chain_can_be_read_by_slot() -> None:
    async with served() as here:
        await here.put(b"a")
        await here.put(b"b")
        status = await here.connection.status()
        assert (await here.connection.chain(status.applied) or b"").hex() == status.chain
        assert await here.connection.chain(Slot(10_000)) is None
        latest = await here.call(methods.CHAIN, admin_pb2.ChainRequest())
        assert (latest.slot, latest.chain.hex()) == (status.applied, status.chain)


@guest
async def test_single_node_cluster_cannot_transfer_leadership() -> None:
    async with served() as here:
        with pytest.raises(Unavailable, match="no other voter is reachable"):
            await here.connection.transfer_leadership(None)
        await here.connection.transfer_leadership(NodeId(1))
        with pytest.raises(InvalidRequest, match="node 2 is not a member"):
            await here.connection.transfer_leadership(NodeId(2))


@guest
async def test_scan_is_cut_at_scan_keys_max_and_get_is_refused_over_get_bytes_max() -> None:
    async with served(limits=Limits(scan_keys_max=2), edge=EdgeLimits(get_bytes_max=3)) as here:
        for key in (b"a", b"b", b"c"):
            await here.put(key)
        page = await here.connection.scan(b"", b"", at=None, consistency=LOCAL, limit_keys=1000)
        assert len(page.items) == 2
        with pytest.raises(InvalidRequest, match="get_bytes_max=3"):
            await here.connection.get([b"a", b"b"], at=None, consistency=LOCAL)
