"""The dispatcher behind either server, called with plain grpcio: methods, refusals, limits and shutdown."""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import grpc
import grpc.aio
import pytest
import trio
from google.protobuf.message import Message
from grpc_health.v1 import health_pb2  # type: ignore[import-untyped]

from journal.errors import Unavailable
from journal.rpc import bridge, methods
from journal.rpc.methods import Method
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.edge import EdgeLimits
from journal.rpc.server.generic import HEALTH_CHECK
from journal.util.transports import BUILTIN, GRPCIO
from tests.journal.rpc.harness import Default, FakeNode, Served, guest, on_both, served, served_fake
from tests.support.journal.dispatcher import SUBMIT, connections_of, dispatcher_of, is_idle
from tests.support.waiting import eventually

pytestmark = on_both


async def soon(holds: Callable[[], object]) -> None:
    """Poll until ``holds()`` is true, on the asyncio side."""
    while not holds():  # noqa: ASYNC110
        await asyncio.sleep(0.001)


def raw_method(channel: grpc.aio.Channel, path: str) -> Any:
    """Return a unary method whose request and response are raw bytes."""
    return channel.unary_unary(path)


async def error_of_call(here: Served, method: Method, request: Message, **more: Any) -> Any:
    with pytest.raises(grpc.aio.AioRpcError) as failed:
        await here.call(method, request, **more)
    return failed.value


# -- serving calls --------------------------------------------------------------------------


@guest
async def test_health_distinguishes_liveness_from_readiness() -> None:
    async with served_fake() as (node, here):

        async def check(service: str) -> int:
            request = health_pb2.HealthCheckRequest(service=service)
            reply = await here.call(HEALTH_CHECK, request)
            return int(reply.status)

        serving, not_serving = (
            health_pb2.HealthCheckResponse.SERVING,
            health_pb2.HealthCheckResponse.NOT_SERVING,
        )
        assert [await check(""), await check(methods.JOURNAL)] == [serving, serving]
        node.leader_endpoint = (None, None)  # type: ignore[assignment]
        assert [await check(""), await check(methods.JOURNAL)] == [serving, not_serving]
        error = await error_of_call(here, HEALTH_CHECK, health_pb2.HealthCheckRequest(service="nobody"))
        assert error.code() is grpc.StatusCode.NOT_FOUND


@guest
async def test_wrong_cluster_id_fails_only_that_call() -> None:
    async with served() as here:
        for _ in range(3):  # from the second time on, the headers are cached
            error = await error_of_call(
                here, methods.SUBMIT_ONCE, SUBMIT, metadata=(("synod-cluster", "another"),)
            )
            assert error.code() is grpc.StatusCode.FAILED_PRECONDITION
            assert "'another'" in error.details()
            ours = await here.call(methods.GET, pb.GetRequest(), (("synod-cluster", "test-cluster"),))
            assert ours.revision == 0


@guest
async def test_large_requests_and_responses_pass_flow_control() -> None:
    """The messages are far larger than a frame and than a connection's initial flow control windows."""
    async with served() as here:
        value = bytes(range(256)) * 2_000
        puts = [pb.Offer(mutations=[pb.Mutation(put=pb.Put(key=b"%d" % n, value=value))]) for n in range(3)]
        result = await here.call(methods.SUBMIT_ONCE, pb.SubmitRequest(batch=pb.Batch(offers=puts)))
        assert [verdict.accepted for verdict in result.verdicts.verdicts] == [1, 2, 3]
        request = pb.GetRequest(keys=[b"0", b"1", b"2"])
        for reply in [await here.call(methods.GET, request) for _ in range(3)]:
            assert [record.value for record in reply.records] == [value] * 3
        await eventually(lambda: is_idle(here.server))


@guest
async def test_concurrent_calls_on_one_connection_each_get_their_own_response() -> None:
    async with served() as here:

        async def submit(number: int) -> int:
            put = pb.Mutation(put=pb.Put(key=b"%d" % number, value=b"%d" % number))
            request = pb.SubmitRequest(id=number, batch=pb.Batch(offers=[pb.Offer(mutations=[put])]))
            result = await here.call_here(methods.SUBMIT_ONCE, request)
            assert result.id == number
            return int(result.verdicts.verdicts[0].accepted)

        async def submit_all() -> list[int]:
            return await asyncio.gather(*(submit(number) for number in range(500)))

        revisions = await bridge.host().run(submit_all)
        assert sorted(revisions) == list(range(1, 501))
        for number, revision in enumerate(revisions):
            record = here.node.space.get(b"%d" % number)
            assert record is not None and (record.value, record.mod) == (b"%d" % number, revision)


@guest
async def test_retried_offer_id_gets_its_original_verdict_on_either_port() -> None:
    """A client that lost a response retries with the same id, on either port; the offer is applied once."""
    async with served() as here:
        put = pb.Mutation(put=pb.Put(key=b"k", value=b"v"))
        named = pb.Batch(client=b"plain", base=1, offers=[pb.Offer(sequence=1, mutations=[put])])
        await here.put(b"before")
        results = [
            await here.call(methods.SUBMIT_ONCE, pb.SubmitRequest(batch=named), direct_port=direct_port)
            for direct_port in (True, False, True)
        ]
        assert [result.verdicts.verdicts[0].accepted for result in results] == [2, 2, 2]
        assert here.node.space.revision == 2


# -- limits -----------------------------------------------------------------------------------


@guest
async def test_calls_over_the_limit_are_refused_with_retry_after() -> None:
    async with served_fake(edge=EdgeLimits(direct_calls_max=2)) as (node, here):
        results: list[Any] = []

        async def submit() -> None:
            results.append(await here.call(methods.SUBMIT_ONCE, SUBMIT))

        async with trio.open_nursery() as nursery:
            for number in (1, 2):
                nursery.start_soon(submit)
                await node.submissions(number)
            error = await error_of_call(here, methods.SUBMIT_ONCE, SUBMIT)
            assert error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
            assert "direct_calls_max=2" in error.details()
            assert dict(error.trailing_metadata())["retry-after-ms"] == "50"
            assert len(node.submitted) == 2
            for _data, reply in node.submitted:
                reply([1])
        assert len(results) == 2
        async with trio.open_nursery() as nursery:
            nursery.start_soon(submit)
            await node.submissions(3)
            node.submitted[2][1]([1])
        await eventually(lambda: is_idle(here.server))


@guest
async def test_cancelled_call_counts_toward_the_limit_until_the_node_finishes_it() -> None:
    """Otherwise a client that cancels and retries could load the node with any number of batches."""
    async with served_fake(edge=EdgeLimits(direct_calls_max=2)) as (node, here):
        for number in (1, 2):
            await _submit_and_cancel(here, node, number)
        error = await error_of_call(here, methods.SUBMIT_ONCE, SUBMIT)
        assert "direct_calls_max=2" in error.details()
        for _data, reply in node.submitted:
            reply([1])
        await eventually(lambda: is_idle(here.server))
        assert here.log.named("rpc.bug") == []


async def _submit_and_cancel(here: Served, node: FakeNode, number: int) -> None:
    """Make a call, cancel it once the node has it, and wait until the server sees the cancellation."""

    async def call() -> None:
        made = raw_method(here.channel, methods.SUBMIT_ONCE.path)(SUBMIT.SerializeToString())
        await soon(lambda: len(node.submitted) == number)
        made.cancel()
        await soon(lambda: not dispatcher_of(here.server)._waiting)

    await bridge.host().run(call)


@guest
async def test_bytes_of_incomplete_requests_are_bounded_in_total() -> None:
    async with served_fake(edge=EdgeLimits(direct_request_bytes_max=100_000)) as (node, here):
        error = await error_of_call(here, methods.SUBMIT_ONCE, pb.SubmitRequest(packed=bytes(200_000)))
        assert error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "direct_request_bytes_max=100000" in error.details()
        assert dict(error.trailing_metadata())["retry-after-ms"] == "50"
        assert node.submitted == []
        await eventually(lambda: is_idle(here.server))


# -- how calls end -----------------------------------------------------------------------------


@guest
async def test_cancelled_read_is_released_and_its_late_result_ignored() -> None:
    async with served_fake() as (node, here):

        async def call() -> None:
            made = raw_method(here.channel, methods.GET.path)(b"")
            await soon(lambda: node.reads)
            made.cancel()
            await soon(lambda: is_idle(here.server))

        await bridge.host().run(call)
        node.reads[0](Unavailable("too late"))
        assert here.log.named("rpc.bug") == []


@guest
async def test_call_of_a_client_that_disconnects_is_released_once_the_node_finishes_it() -> None:
    async with served_fake() as (node, here):

        async def vanish() -> None:
            address = f"127.0.0.1:{here.server.port}"
            async with grpc.aio.insecure_channel(address) as channel:
                made = raw_method(channel, methods.SUBMIT_ONCE.path)(SUBMIT.SerializeToString())
                await soon(lambda: node.submitted)
                del made
            await soon(lambda: not any(connection.calls_open for connection in connections_of(here.server)))
            if Default.transport == BUILTIN:  # grpcio's server does not report that a connection has closed
                await soon(lambda: not connections_of(here.server))

        await bridge.host().run(vanish)
        node.submitted[0][1]([1])
        await eventually(lambda: is_idle(here.server))


@guest
async def test_responses_produced_during_shutdown_reach_the_client() -> None:
    async with served_fake() as (node, here):
        outcomes: list[Any] = []

        async def submit() -> None:
            try:
                outcomes.append(await here.call(methods.SUBMIT_ONCE, SUBMIT))
            except grpc.aio.AioRpcError as error:
                packed_error = dict(error.trailing_metadata() or ())["synod-error-bin"]
                unknown = pb.Error.FromString(packed_error).outcome_unknown
                outcomes.append((error.code(), error.details(), unknown))

        async with trio.open_nursery() as nursery:
            for number in (1, 2, 3):
                nursery.start_soon(submit)
                await node.submissions(number)

            async def end() -> None:
                # Like a node that shuts down: respond where possible, then close the port.
                node.submitted[0][1]([1])
                node.submitted[1][1](Unavailable("the leadership moved"))
                await dispatcher_of(here.server).aclose()

            await bridge.host().run(end)
        unavailable = grpc.StatusCode.UNAVAILABLE
        assert len(outcomes) == 3
        assert (unavailable, "the leadership moved", True) in outcomes
        assert (unavailable, "the node is stopping", True) in outcomes
        assert [1] in [list(r.packed[1:2]) for r in outcomes if isinstance(r, pb.SubmitResult)]


@guest
async def test_a_port_that_is_closed_takes_no_more_calls() -> None:
    async with served_fake() as (_node, here):
        await here.call(HEALTH_CHECK, health_pb2.HealthCheckRequest())
        await bridge.host().run(dispatcher_of(here.server).aclose)
        error = await error_of_call(here, methods.SUBMIT_ONCE, SUBMIT)
        assert error.code() is grpc.StatusCode.UNAVAILABLE
        assert not connections_of(here.server)
        await bridge.host().run(dispatcher_of(here.server).aclose)  # closing is idempotent


@guest
async def test_connection_accepted_just_as_the_port_closes_is_closed(both_transports: str) -> None:
    async with served_fake() as (_node, here):
        dispatcher = dispatcher_of(here.server)

        async def close() -> bytes:
            with socket.create_connection(("127.0.0.1", here.server.port), timeout=5) as late:
                late.setblocking(False)
                for _turn in range(2):  # just enough loop iterations to accept it
                    await asyncio.sleep(0)
                await dispatcher.aclose()
                if both_transports == GRPCIO:  # it sends its settings first, and closes from another thread
                    while await asyncio.get_running_loop().sock_recv(late, 1_000):
                        pass
                return late.recv(1)

        with suppress(ConnectionResetError):
            assert await bridge.host().run(close) == b""
