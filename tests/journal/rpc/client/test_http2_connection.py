"""The built-in client's connection to a node: stream limits, reconnecting, and socket errors."""

import contextlib
import socket
from functools import partial
from typing import Any
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from journal.connection import LINEARIZABLE, LOCAL, NotSent
from journal.errors import NotLeader, Overloaded, SpaceFull, Unavailable
from journal.offers import Offer, Put
from journal.rpc.client import http2_connection
from journal.rpc.http2 import frames
from journal.rpc.http2.frames import Code
from journal.rpc.http2.on_trio import TrioConnection
from journal.rpc.peers.outgoing import BuiltinStream
from journal.rpc.server.edge import EdgeLimits
from journal.types import NodeId
from journal.util.transports import BUILTIN
from tests.journal.rpc.harness import batch, connector_of, guest, on_both, served, served_fake
from tests.support.journal.dispatcher import client_socket, connections_of, dispatcher_of, is_idle
from tests.support.journal.peers import connected_pair
from tests.support.journal.tcp import closed_port, tcp_server
from tests.support.waiting import eventually

A_PUT = Offer(mutations=(Put(b"key", b"value"),))


@guest
async def test_builtin_client_submits_batches_without_a_submit_stream() -> None:
    async with served() as here:
        assert await here.connection.submit(batch(A_PUT)) == [1]
        assert client_socket(here) is not None and here.server.edge.streams == 0
        assert await here.connection.submit(batch(A_PUT)) == [2]


@guest
async def test_broken_connection_leaves_the_outcome_unknown_and_the_next_batch_reconnects() -> None:
    async with served_fake() as (node, here):

        async def submit() -> None:
            with pytest.raises(Unavailable, match="connection was lost") as caught:
                await here.connection.submit(batch(A_PUT))
            assert not isinstance(caught.value, NotSent)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(submit)
            await node.submissions(1)
            (connection,) = connections_of(here.server)
            connection.abort()
        broken = client_socket(here)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(here.connection.submit, batch(A_PUT))
            await node.submissions(2)
            node.submitted[1][1]([1])
        assert client_socket(here) is not None and client_socket(here) is not broken


@on_both
@guest
async def test_refused_batch_raises_the_nodes_error_with_its_fields() -> None:
    async with served_fake() as (node, here):
        for error in (NotLeader(NodeId(2), "h:2"), Overloaded("x", 1, 7), SpaceFull(NodeId(1), 5, 6)):
            node.refuse = error
            with pytest.raises(type(error)) as caught:
                await here.connection.submit(batch(A_PUT))
            assert vars(caught.value) == vars(error)


@guest
async def test_calls_over_the_stream_limit_wait_for_a_free_stream() -> None:
    few = EdgeLimits(streams_per_connection_max=2)
    async with served_fake(edge=few) as (node, here), trio.open_nursery() as nursery:
        for number in range(6):
            nursery.start_soon(here.connection.submit, batch(Offer((Put(b"%d" % number, b""),))))
        for count in range(2, 7):
            await node.submissions(count)
            assert len(node.submitted) == count
            node.submitted[count - 2][1]([1])
        node.submitted[5][1]([1])


@guest
async def test_batches_keep_their_order_while_connecting_and_at_the_stream_limit() -> None:
    few = EdgeLimits(streams_per_connection_max=3)
    async with served_fake(edge=few) as (node, here), trio.open_nursery() as nursery:
        called: list[int] = []

        async def submit(number: int) -> None:
            called.append(number)
            await here.connection.submit(batch(Offer((Put(b"%02d" % number, b""),))))

        for number in range(10):
            nursery.start_soon(submit, number)
        for count in range(1, 31):
            await node.submissions(count)
            node.submitted[count - 1][1]([1])
            if count <= 20:
                nursery.start_soon(submit, 9 + count)
        received = [int(data[data.index(b"\xc4\x02") + 2 :][:2]) for data, _reply in node.submitted]
        assert received == called


@guest
async def test_connection_is_replaced_after_goaway_and_finishes_its_calls() -> None:
    async with served_fake() as (node, here), trio.open_nursery() as nursery:
        nursery.start_soon(here.connection.submit, batch(A_PUT))
        await node.submissions(1)
        draining = client_socket(here)
        assert draining is not None
        draining.caller._on_goaway((2**31 - 1).to_bytes(4, "big") + bytes(4))
        nursery.start_soon(here.connection.submit, batch(A_PUT))
        await node.submissions(2)
        assert client_socket(here) is not draining and not draining.is_closed
        node.submitted[0][1]([1])
        await eventually(lambda: draining.is_closed)
        assert client_socket(here) is not None
        node.submitted[1][1]([1])


@pytest.mark.parametrize(
    "greeting", [b"", b"HTTP/1.1 400 Bad Request\r\n\r\n", b"short", frames.settings({})]
)
@guest
async def test_client_raises_not_sent_and_disconnects_if_the_server_never_answers_a_call(
    greeting: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http2_connection, "OPEN_S", 0.1)
    monkeypatch.setattr(http2_connection, "HANDSHAKE_S", 0.2)
    disconnected = trio.Event()

    async def greet(stream: trio.SocketStream) -> None:
        with contextlib.suppress(trio.BrokenResourceError):
            await stream.send_all(greeting)
            while await stream.receive_some():
                pass
        disconnected.set()

    async with tcp_server(greet) as endpoint, contextlib.aclosing(connector_of(BUILTIN)) as connector:
        connection = await connector.connect(endpoint)
        with pytest.raises(NotSent):
            await connection.submit(batch(A_PUT))
        await disconnected.wait()


@guest
async def test_client_keeps_its_current_connection_when_a_replaced_one_closes() -> None:
    async with served() as here:
        await here.connection.submit(batch(A_PUT))
        present = client_socket(here)
        assert present is not None
        older = await TrioConnection.open("127.0.0.1", here.server.port, here.connection._link._lost)
        older.close()
        await eventually(lambda: older.caller.is_spent)
        assert client_socket(here) is present and not present.is_closed


@on_both
@guest
async def test_connection_can_be_closed_with_unsent_data() -> None:
    async with served_fake() as (node, here):
        for _ in range(5):
            another = await here.connector.connect(here.endpoint)

            async def submit(size: int, another: Any = another) -> None:
                with contextlib.suppress(Unavailable):
                    await another.submit(bytes(size))

            async with trio.open_nursery() as nursery:
                nursery.start_soon(submit, 10)
                await node.submissions(1)
                for _ in range(8):
                    nursery.start_soon(submit, 1_900_000)
                await trio.lowlevel.checkpoint()
                await another.aclose()
            node.submitted.clear()
        assert await here.connection.get([], at=None, consistency=LOCAL)


@on_both
@guest
async def test_batches_larger_than_the_socket_buffer_arrive_intact() -> None:
    async with served_fake() as (node, here):
        count, size = 24, 1_500_000
        async with trio.open_nursery() as nursery:
            for number in range(count):
                nursery.start_soon(here.connection.submit, bytes([number]) * size)
            await node.submissions(count)
            for data, reply in node.submitted:
                assert data and data == data[:1] * size
                reply([1])


class BlockingSocket:
    """A socket on which the first two sends and the first receive would block."""

    def __init__(self, real: socket.socket) -> None:
        self._real = real
        self._tries = self._reads = 0

    def send(self, data: bytes) -> int:
        self._tries += 1
        if self._tries <= 2:
            raise BlockingIOError
        return self._real.send(data)

    def recv(self, size: int) -> bytes:
        self._reads += 1
        if self._reads == 1:
            raise BlockingIOError
        return self._real.recv(size)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)


@guest
async def test_send_is_retried_after_a_full_socket_buffer() -> None:
    async with served() as here:
        await here.connection.submit(batch(A_PUT))
        opened: Any = client_socket(here)
        opened._socket = BlockingSocket(opened._socket)
        assert await here.connection.submit(batch(A_PUT)) == [2]
        assert opened._socket._tries == 3 and opened._socket._reads == 2, (
            "it continued after a spurious wake-up"
        )


@guest
async def test_closing_a_connection_fails_its_calls_in_flight() -> None:
    async with served_fake() as (node, here), trio.open_nursery() as nursery:

        async def submit() -> None:
            with pytest.raises(Unavailable):
                await here.connection.submit(batch(A_PUT))

        nursery.start_soon(submit)
        await node.submissions(1)
        await here.connection.aclose()
        await eventually(lambda: not connections_of(here.server))


@on_both
@guest
async def test_unreachable_node_raises_not_sent() -> None:
    with closed_port() as port:
        async with served_fake() as (_node, here):
            gone = await here.connector.connect(f"127.0.0.1:{port}")
            for call in (
                lambda: gone.submit(batch(A_PUT)),
                lambda: gone.get([], at=None, consistency=LOCAL),
                lambda: gone.scan(b"", b"", at=None, consistency=LOCAL, limit_keys=1),
            ):
                with pytest.raises(NotSent):
                    await call()


@on_both
@guest
async def test_submit_raises_not_sent_if_the_connections_first_status_call_fails() -> None:
    async with served_fake() as (node, here):
        node.status = Mock(side_effect=Unavailable("the node is stopping"))
        with pytest.raises(NotSent, match="the node is stopping"):
            await here.connection.submit(batch(A_PUT))
        assert not node.submitted


@guest
async def test_call_above_the_last_stream_id_of_a_goaway_raises_not_sent() -> None:
    async with served_fake() as (node, here), trio.open_nursery() as nursery:

        async def submit() -> None:
            with pytest.raises(NotSent, match="another time"):
                await here.connection.submit(batch(A_PUT))

        nursery.start_soon(submit)
        await node.submissions(1)
        (connection,) = connections_of(here.server)
        connection._write(frames.goaway(0, Code.NO_ERROR, "another time"))


@guest
async def test_tcp_keepalive_detects_a_dead_remote_end_within_seconds() -> None:
    async with served() as here, connected_pair() as (one, _two):
        await here.connection.submit(batch(A_PUT))
        opened, stream = client_socket(here), one.transport._links[NodeId(2)]._stream
        assert opened is not None and isinstance(stream, BuiltinStream)
        (accepted,) = connections_of(here.server)
        transports: list[Any] = [stream._dialed._transport, accepted._transport]
        for connected in (opened._socket, *(each.get_extra_info("socket") for each in transports)):
            option = partial(connected.getsockopt, socket.IPPROTO_TCP)
            assert option(socket.TCP_NODELAY) and connected.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert 0 < option(socket.TCP_USER_TIMEOUT) <= 5_000
            idle = option(socket.TCP_KEEPIDLE) + option(socket.TCP_KEEPINTVL) * option(socket.TCP_KEEPCNT)
            assert 0 < idle <= 5


@guest
async def test_cancelled_calls_are_reset_and_leak_nothing() -> None:
    async with served_fake() as (node, here):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(here.connection.submit, batch(A_PUT))
            await node.submissions(1)
            nursery.cancel_scope.cancel()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(here.connection.get, [], at=None, consistency=LINEARIZABLE))
            await node.read_one.wait()
            nursery.cancel_scope.cancel()
        await eventually(lambda: not dispatcher_of(here.server)._waiting)
        node.submitted[0][1]([1])  # a late verdict for the cancelled call
        await eventually(lambda: is_idle(here.server))
