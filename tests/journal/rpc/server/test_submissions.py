"""Submit and SubmitOnce: forms, errors, order, backpressure, and streams in flight when a node stops."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Any

import grpc
import grpc.aio
import pytest
import trio
import trio.testing

from journal.connection import LOCAL, NotSent
from journal.errors import (
    JournalError,
    NotLeader,
    OfferInvalid,
    Overloaded,
    StorageFailed,
    Unavailable,
    WrongCluster,
)
from journal.limits import Limits
from journal.offers import EXPIRED, Offer, Put, Reason, Rejected, unpack_verdicts
from journal.rpc import bridge, methods
from journal.rpc.client.connection import GrpcConnector
from journal.rpc.errors import unpack_error
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.edge import EdgeLimits
from journal.rpc.server.server import Server
from journal.types import NodeId
from tests.journal.rpc.harness import (
    Default,
    FakeNode,
    Served,
    batch,
    connector_of,
    guest,
    make_transport,
    on_both,
    served,
    served_fake,
)
from tests.support.waiting import eventually

A_PUT = Offer(mutations=(Put(b"key", b"value"),))

pytestmark = on_both


def submit_stream(here: Served) -> Any:
    """Open a Submit stream, as a client in any language does. For the asyncio side."""
    return here.channel.stream_stream(
        methods.SUBMIT.path,
        request_serializer=methods.encode,
        response_deserializer=methods.SUBMIT.decode_reply,
    )()


@asynccontextmanager
async def streaming_client(here: Served) -> AsyncIterator[Any]:
    """Yield a connection of the grpcio client, which sends its batches on a Submit stream."""
    async with aclosing(GrpcConnector()) as connector:
        yield await connector.connect(here.endpoint)


def typed_put(key: bytes, value: bytes = b"v", **offer: Any) -> pb.Offer:
    return pb.Offer(mutations=[pb.Mutation(put=pb.Put(key=key, value=value))], **offer)


# -- verdicts -----------------------------------------------------------------------------


@guest
async def test_msgpack_batch_gets_its_verdicts_in_the_order_of_its_offers() -> None:
    async with served() as here:
        verdicts = await here.connection.submit(
            batch(A_PUT, Offer((Put(b"key", b"x"),), expect=((b"key", 9),)))
        )
        assert verdicts[0] == 1
        assert isinstance(verdicts[1], Rejected)
        assert verdicts[1].reason is Reason.EXPECT


@guest
async def test_protobuf_batch_gets_protobuf_verdicts() -> None:
    async with served() as here:
        offers = [
            typed_put(b"a", label="first"),
            typed_put(b"a", expect=[pb.Expect(key=b"a", revision=7)], sequence=1),
        ]
        request = pb.SubmitRequest(id=5, batch=pb.Batch(offers=offers), receipt_values=True)
        result = await here.call(methods.SUBMIT_ONCE, request)
        assert result.id == 5
        accepted, lost = result.verdicts.verdicts
        assert accepted.accepted == 1
        assert lost.rejected.reason == pb.REASON_EXPECT
        assert (lost.rejected.key, lost.rejected.revision, lost.rejected.value) == (b"a", 1, b"v")
        assert lost.rejected.label == "first"
        assert "a is at revision 1" in lost.rejected.message


@guest
async def test_rejection_on_a_submit_stream_includes_the_keys_value_only_if_requested() -> None:
    async with served() as here:
        await here.put(b"key", b"present")
        lost = batch(Offer((Put(b"key", b"x"),), expect=((b"key", 9),)))

        async def ask() -> list[pb.SubmitResult]:
            call = submit_stream(here)
            await call.write(pb.SubmitRequest(id=0, packed=lost, receipt_values=True))
            await call.write(pb.SubmitRequest(id=1, packed=lost))
            await call.done_writing()
            results = [result async for reply in call for result in reply.results]
            return sorted(results, key=lambda result: result.id)

        with_value, without = await bridge.host().run(ask)
        (receipt,) = unpack_verdicts(with_value.packed)
        assert isinstance(receipt, Rejected) and receipt.value == b"present"
        (receipt,) = unpack_verdicts(without.packed)
        assert isinstance(receipt, Rejected) and receipt.value is None


@guest
async def test_submit_once_answers_a_msgpack_batch_with_msgpack_verdicts() -> None:
    async with served() as here:
        await here.put(b"key", b"present")
        packed = batch(A_PUT, Offer((Put(b"key", b"x"),), expect=((b"key", 9),)))
        request = pb.SubmitRequest(id=7, packed=packed, receipt_values=True)
        result = await here.call(methods.SUBMIT_ONCE, request)
        accepted, lost = unpack_verdicts(result.packed)
        assert (result.id, accepted) == (7, 2)
        assert isinstance(lost, Rejected) and lost.value == b"value"


@guest
async def test_batch_without_a_base_revision_is_accepted_and_its_retry_deduplicated() -> None:
    """Otherwise a new client's offer ids would look like those of a client whose session was evicted."""
    async with served() as here:
        await here.put(b"x")
        named = pb.Batch(client=b"plain", offers=[typed_put(b"a", sequence=1)])
        request = pb.SubmitRequest(batch=named)
        once = await here.call(methods.SUBMIT_ONCE, request)
        again = await here.call(methods.SUBMIT_ONCE, request, direct_port=True)
        assert once.verdicts.verdicts[0].accepted == 2
        assert again == once


@guest
async def test_later_batch_gets_its_verdicts_without_waiting_for_an_earlier_one() -> None:
    async with served_fake() as (node, here):
        completed: list[int] = []

        async def submit(number: int) -> None:
            await here.connection.submit(batch(A_PUT))
            completed.append(number)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(submit, 1)
            await node.submissions(1)
            nursery.start_soon(submit, 2)
            await node.submissions(2)
            node.submitted[1][1]([2])
            await eventually(lambda: completed == [2])
            node.submitted[0][1]([EXPIRED])
        assert completed == [2, 1]


@guest
async def test_batches_reach_the_node_in_the_order_of_the_calls() -> None:
    async with served_fake() as (node, here):
        async with trio.open_nursery() as nursery:
            for number in range(50):
                await trio.lowlevel.checkpoint()
                nursery.start_soon(here.connection.submit, batch(Offer((Put(b"%d" % number, b""),))))
                await trio.testing.wait_all_tasks_blocked()
            await node.submissions(50)
            for _data, reply in node.submitted:
                reply([1])
        assert [data for data, _reply in node.submitted] == [
            batch(Offer((Put(b"%d" % number, b""),))) for number in range(50)
        ]


@guest
async def test_verdicts_that_are_ready_together_share_one_stream_message() -> None:
    async with served_fake() as (node, here):
        replies: list[int] = []

        async def converse() -> None:
            call = submit_stream(here)
            for number in range(10):
                await call.write(pb.SubmitRequest(id=number, packed=batch(A_PUT)))
            while sum(replies) < 10:
                reply = await call.read()
                replies.append(len(reply.results))
            call.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(bridge.host().run, converse)
            await node.submissions(10)
            for _data, reply in node.submitted:
                reply([1])
        assert replies == [10]


# -- errors ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (NotLeader(NodeId(2), "127.0.0.1:2"), grpc.StatusCode.FAILED_PRECONDITION),
        (NotLeader(None, None), grpc.StatusCode.FAILED_PRECONDITION),
        (Overloaded("offers_inflight_max", 7, 50), grpc.StatusCode.RESOURCE_EXHAUSTED),
        (OfferInvalid("offers[0].at", "must be an int"), grpc.StatusCode.INVALID_ARGUMENT),
        (Unavailable("not now"), grpc.StatusCode.UNAVAILABLE),
    ],
)
def test_refusal_is_the_same_in_the_stream_and_in_the_unary_form(
    error: JournalError, status: grpc.StatusCode
) -> None:
    @guest
    async def run() -> None:
        async with served_fake() as (node, here):
            node.refuse = error
            with pytest.raises(type(error)) as caught:
                await here.connection.submit(batch(A_PUT))
            assert str(caught.value) == str(error)
            assert vars(caught.value) == vars(error)
            with pytest.raises(grpc.aio.AioRpcError) as failed:
                request = pb.SubmitRequest(packed=batch(A_PUT))
                await here.call(methods.SUBMIT_ONCE, request)
            assert failed.value.code() is status
            assert failed.value.details() == str(error)
            trailers = dict(failed.value.trailing_metadata() or ())
            wire_error = pb.Error.FromString(trailers["synod-error-bin"])
            assert vars(unpack_error(wire_error)) == vars(error) and not wire_error.outcome_unknown
            if isinstance(error, NotLeader) and error.leader:
                assert trailers["synod-leader"] == "2"
                assert trailers["synod-leader-endpoint"] == "127.0.0.1:2"
            if isinstance(error, Overloaded):
                assert trailers["retry-after-ms"] == "50"
            # The stream stays open after one request is refused.
            node.refuse = None
            async with trio.open_nursery() as nursery:
                nursery.start_soon(here.connection.submit, batch(A_PUT))
                await node.submissions(1)
                node.submitted[0][1]([1])

    run()


@guest
async def test_error_after_admission_marks_the_outcome_unknown() -> None:
    async with served_fake() as (node, here):

        async def results(requests: int) -> list[pb.SubmitResult]:
            call = submit_stream(here)
            received: list[pb.SubmitResult] = []
            for number in range(requests):
                await call.write(pb.SubmitRequest(id=number, packed=batch(A_PUT)))
            while len(received) < requests:
                received.extend((await call.read()).results)
            call.cancel()
            return sorted(received, key=lambda result: result.id)

        received: list[pb.SubmitResult] = []

        async def ask() -> None:
            received.extend(await bridge.host().run(results, 2))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            await node.submissions(2)
            node.submitted[0][1](Unavailable("the leadership moved"))
            node.submitted[1][1](NotLeader(None, None))
        assert [result.error.outcome_unknown for result in received] == [True, False]


@guest
async def test_unary_error_after_admission_marks_the_outcome_unknown() -> None:
    async with served_fake() as (node, here):

        async def submit(error: JournalError, *, unknown: bool) -> None:
            with pytest.raises(grpc.aio.AioRpcError) as failed:
                request = pb.SubmitRequest(packed=batch(A_PUT))
                await here.call(methods.SUBMIT_ONCE, request)
            assert failed.value.details() == str(error)
            packed_error = dict(failed.value.trailing_metadata() or ())["synod-error-bin"]
            assert pb.Error.FromString(packed_error).outcome_unknown is unknown

        for error, unknown in ((Unavailable("the leadership moved"), True), (NotLeader(None, None), False)):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(partial(submit, error, unknown=unknown))
                await node.submissions(1)
                node.submitted.pop()[1](error)


@guest
async def test_a_malformed_batch_is_refused_and_the_next_one_served() -> None:
    async with served() as here:
        for data in (b"", b"\xc1", b"\x93\x01\x02\x03", bytes(range(256))):
            with pytest.raises(OfferInvalid):
                await here.connection.submit(data)
        assert await here.connection.submit(batch(A_PUT)) == [1]


@guest
async def test_request_with_an_unset_oneof_is_refused() -> None:
    async with served() as here:
        for request, where in (
            (pb.SubmitRequest(), "form"),
            (
                pb.SubmitRequest(batch=pb.Batch(offers=[pb.Offer(mutations=[pb.Mutation()])])),
                "offers[0].mutations[0]",
            ),
            (
                pb.SubmitRequest(
                    batch=pb.Batch(
                        offers=[
                            pb.Offer(
                                mutations=[
                                    pb.Mutation(adjust=pb.Adjust(key=b"k", deltas={"cpu": pb.Number()}))
                                ]
                            )
                        ]
                    )
                ),
                "offers[0].mutations[0].deltas[cpu]",
            ),
        ):
            with pytest.raises(grpc.aio.AioRpcError) as failed:
                await here.call(methods.SUBMIT_ONCE, request)
            assert failed.value.code() is grpc.StatusCode.INVALID_ARGUMENT
            assert (failed.value.details() or "").startswith(f"{where}: ")


@guest
async def test_oversized_batch_is_refused_and_the_next_one_is_served() -> None:
    async with served(limits=Limits(batch_bytes_max=1024 * 1024)) as here:
        with pytest.raises(OfferInvalid, match="bytes"):
            await here.connection.submit(bytes(1024 * 1024 + 100_000))  # over the node's own limit
        with pytest.raises(OfferInvalid, match="more than one message"):
            await here.connection.submit(bytes(4 * 1024 * 1024))  # not even sent
        with pytest.raises(grpc.aio.AioRpcError) as failed:
            request = pb.SubmitRequest(packed=bytes(4 * 1024 * 1024))
            await here.call(methods.SUBMIT_ONCE, request)
        assert failed.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert await here.connection.submit(batch(A_PUT)) == [1]


@guest
async def test_a_client_of_another_cluster_is_refused_and_nothing_submitted() -> None:
    async with served_fake() as (node, here):
        connector = connector_of(Default.transport, "another")
        try:
            connection = await connector.connect(here.endpoint)
            with pytest.raises(WrongCluster, match=r"cluster test-cluster.*'another'"):
                await connection.submit(batch(A_PUT))
            with pytest.raises(WrongCluster):
                await connection.get([b"k"], at=None, consistency=LOCAL)
        finally:
            await connector.aclose()
        assert node.submitted == []


@guest
async def test_unexpected_exception_in_the_node_is_logged_and_reported_as_status_internal() -> None:
    async with served_fake() as (node, here):

        def broken(_data: bytes, _reply: object) -> None:
            raise ZeroDivisionError

        node.submit = broken  # type: ignore[method-assign, assignment]
        with pytest.raises(grpc.aio.AioRpcError) as failed:
            await here.call(methods.SUBMIT_ONCE, pb.SubmitRequest(packed=b""))
        assert failed.value.code() is grpc.StatusCode.INTERNAL
        with pytest.raises(Unavailable):
            await here.connection.submit(batch(A_PUT))
        assert len(here.log.named("rpc.bug")) == 2
        await eventually(lambda: not here.server._dispatcher._calls)


@guest
async def test_a_failed_disk_is_unavailable_to_clients() -> None:
    async with served_fake() as (node, here):
        node.refuse = StorageFailed("sync failed")
        with pytest.raises(Unavailable, match="sync failed"):
            await here.connection.submit(batch(A_PUT))


# -- backpressure -----------------------------------------------------------------------------


@guest
async def test_server_stops_reading_from_a_client_that_does_not_read() -> None:
    """The node's memory stays bounded, however much the client goes on sending."""
    limits = EdgeLimits(stream_requests_max=20)
    async with served_fake(edge=limits) as (node, here):

        async def talk_only() -> None:
            call = submit_stream(here)
            try:
                for number in range(10_000):
                    await call.write(pb.SubmitRequest(id=number, packed=b"x" * 10_000))
            finally:
                call.cancel()

        with trio.move_on_after(1.0):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(bridge.host().run, talk_only)
                answered = 0
                while True:
                    await node.submissions(answered + 1)
                    # Large receipts, so that unread responses quickly fill grpcio's buffers.
                    receipt = Rejected(Reason.READ, "reads[0]", b"k" * 4000, 1)
                    for _data, reply in node.submitted[answered:]:
                        reply([receipt] * 20)
                    answered = len(node.submitted)
        assert 20 <= len(node.submitted) < 1_000
        edge = here.server.edge
        await eventually(lambda: not edge.streams)
        assert edge.unsent_offers == 0


@guest
async def test_stream_is_closed_when_unsent_verdicts_exceed_the_total_limit() -> None:
    limits = EdgeLimits(unsent_offers_max=100, stream_unsent_offers_max=1_000)
    async with (
        served_fake(edge=limits) as (node, here),
        streaming_client(here) as connection,
        trio.open_nursery() as nursery,
    ):

        async def submit() -> None:
            with pytest.raises(Unavailable, match="unsent_offers_max=100"):
                await connection.submit(batch(A_PUT))

        nursery.start_soon(submit)
        await node.submissions(1)
        node.submitted[0][1]([1] * 101)
        await eventually(lambda: not here.server.edge.streams)
        assert here.server.edge.unsent_offers == 0


@guest
async def test_submit_stream_over_submit_streams_max_is_refused() -> None:
    async with (
        served_fake(edge=EdgeLimits(submit_streams_max=1)) as (node, here),
        streaming_client(here) as first,
        streaming_client(here) as second,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(first.submit, batch(A_PUT))
        await node.submissions(1)
        with pytest.raises(Overloaded, match="submit_streams_max=1"):
            await second.submit(batch(A_PUT))
        node.submitted[0][1]([1])


# -- cancellation and shutdown --------------------------------------------------------------


@guest
async def test_cancelled_submit_does_not_affect_later_ones() -> None:
    async with served_fake() as (node, here):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(here.connection.submit, batch(A_PUT))
            await node.submissions(1)
            nursery.cancel_scope.cancel()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(here.connection.submit, batch(A_PUT))
            await node.submissions(2)
            for _data, reply in node.submitted:
                reply([1])


@guest
async def test_stream_of_a_disconnected_client_is_released_and_its_late_verdict_dropped() -> None:
    async with served_fake() as (node, here):
        connector = connector_of(Default.transport)
        connection = await connector.connect(here.endpoint)
        with trio.move_on_after(5):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(connection.submit, batch(A_PUT))
                await node.submissions(1)
                nursery.cancel_scope.cancel()
        await connector.aclose()
        edge = here.server.edge
        await eventually(lambda: not edge.streams)
        node.submitted[0][1]([1])  # a late verdict for the closed connection
        assert edge.unsent_offers == 0


@guest
async def test_responses_produced_during_shutdown_reach_the_client() -> None:
    async with served_fake() as (node, here):
        outcomes: list[object] = []

        async def submit() -> None:
            try:
                outcomes.append(await here.connection.submit(batch(A_PUT)))
            except Unavailable as error:
                outcomes.append(str(error))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(submit)
            await node.submissions(1)
            nursery.start_soon(submit)
            await node.submissions(2)
            # Like a node that shuts down: respond and close the streams before the writer next runs.
            # These verdicts do not fit into one message, so the writer has to write twice.
            node.submitted[0][1]([7] * 5_000)
            node.submitted[1][1](Unavailable("the node is stopping"))
            here.server.edge.close()
        assert [7] * 5_000 in outcomes and "the node is stopping" in outcomes


@guest
async def test_offer_pending_at_shutdown_has_an_unknown_outcome() -> None:
    async with served_fake() as (node, here), trio.open_nursery() as nursery:

        async def submit() -> None:
            with pytest.raises(Unavailable, match=r"not known|node is stopping") as caught:
                await here.connection.submit(batch(A_PUT))
            assert not isinstance(caught.value, NotSent)

        nursery.start_soon(submit)
        await node.submissions(1)
        await bridge.host().run(here.server.aclose)


@guest
async def test_a_half_closed_stream_gets_all_its_replies_and_then_ends() -> None:
    async with served_fake() as (node, here):

        async def converse() -> list[int]:
            call = submit_stream(here)
            for number in range(3):
                await call.write(pb.SubmitRequest(id=number, packed=batch(A_PUT)))
            await call.done_writing()
            return [result.id async for reply in call for result in reply.results]

        ids: list[int] = []

        async def ask() -> None:
            ids.extend(await bridge.host().run(converse))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            await node.submissions(3)
            await _until_half_closed()
            for _data, reply in node.submitted:
                reply([1])
        assert sorted(ids) == [0, 1, 2]


async def _until_half_closed() -> None:
    await bridge.host().run(asyncio.sleep, 0.02)


@guest
async def test_submit_reconnects_after_a_server_restart() -> None:
    async with served_fake() as (_node, here):
        port = here.server.port
        await bridge.host().run(here.server.aclose)
        with pytest.raises(Unavailable):
            await here.connection.submit(batch(A_PUT))
        with pytest.raises(NotSent):
            await here.connection.submit(batch(A_PUT))
        node, server = _second_server(here, port)
        await bridge.host().run(server.start)
        verdicts: list[object] = []

        async def submit() -> None:
            while not verdicts:
                try:
                    verdicts.extend(await here.connection.submit(batch(A_PUT)))
                except NotSent:
                    await trio.sleep(0.02)

        try:
            with trio.fail_after(2):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(submit)
                    await node.submissions(1)
                    node.submitted[0][1]([7])
            assert verdicts == [7]
        finally:
            await bridge.host().run(server.aclose)


def _second_server(here: Served, port: int) -> Any:
    node: Any = FakeNode()
    return node, Server(node, make_transport(), listen=f"127.0.0.1:{port}", log=here.log.logger)
