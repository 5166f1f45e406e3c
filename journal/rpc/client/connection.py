"""``journal.connection`` implemented over grpcio, for programs under a plain ``trio.run``.

grpcio calls run on the asyncio side (``bridge``): the process's second thread, or the host
loop if the program runs in guest mode. Nothing is retried or redirected here; every
failure becomes one of ``journal.errors``.

Offers and reads bypass grpcio if the node has a direct port (``direct_port``). If it has none, or that
is unreachable, batches share a Submit stream (``submit_stream``).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from typing import Any

import grpc
import grpc.aio
import trio
from google.protobuf.message import DecodeError, Message

from journal.connection import NotSent, TailMessage
from journal.errors import JournalError, Unavailable
from journal.model.witness import Pin
from journal.pages import Page
from journal.rpc import bridge, methods
from journal.rpc.bridge import AsyncioSide, AsyncioThread
from journal.rpc.channels import channel_options
from journal.rpc.client.direct_port import DirectPortLink
from journal.rpc.client.requests import Requests
from journal.rpc.client.streamed import page_of, tail_message
from journal.rpc.client.submit_stream import SubmitStream, ended, to_trio
from journal.rpc.errors import error_of_call
from journal.rpc.methods import Method
from journal.rpc.pb import journal_pb2 as pb
from journal.util.endpoints import parse_endpoint

TAIL_MESSAGES_AHEAD_MAX = 4
"""Read-ahead limit of a tail, in messages."""


class GrpcConnector:
    """``journal.connection.Connector`` over grpcio. All nodes must belong to the first cluster contacted.

    ``cluster``: the expected cluster id or a saved ``history``, if known in advance.
    """

    def __init__(self, cluster: str | None = None) -> None:
        self.pin = Pin(cluster)
        self._side: AsyncioSide | None = None
        self._own_thread = False
        self._connections: set[GrpcConnection] = set()
        self._closed = False

    async def connect(self, endpoint: str) -> GrpcConnection:
        """Return a connection, which connects on first use. Raises ``InvalidRequest``."""
        endpoint = parse_endpoint(endpoint)
        if self._closed:
            raise NotSent("the connector is closed")
        side = self._asyncio_side()
        channel = await side.run(_open_channel, endpoint)
        connection = GrpcConnection(endpoint, side, channel, self.pin, self._connections.discard)
        self._connections.add(connection)
        return connection

    def _asyncio_side(self) -> AsyncioSide:
        if self._side is None:
            try:
                self._side = bridge.host()
            except RuntimeError:
                self._side = AsyncioThread.acquire()
                self._own_thread = True
        return self._side

    async def aclose(self) -> None:
        """Close the connections that are still open, and release the asyncio thread. Idempotent."""
        if self._closed:
            return
        self._closed = True
        with trio.CancelScope(shield=True):
            for connection in list(self._connections):
                await connection.aclose()
            if self._own_thread:
                await trio.to_thread.run_sync(AsyncioThread.release)


async def _open_channel(endpoint: str) -> grpc.aio.Channel:
    return grpc.aio.insecure_channel(endpoint, options=channel_options())


class GrpcConnection(Requests):
    """``journal.connection.Connection`` over grpcio."""

    def __init__(
        self,
        endpoint: str,
        side: AsyncioSide,
        channel: grpc.aio.Channel,
        pin: Pin,
        closed: Callable[[GrpcConnection], None],
    ) -> None:
        self._endpoint = endpoint
        self._side = side
        self._channel = channel
        self._pin = pin
        self._on_close = closed
        self._closed = False
        self._submits = SubmitStream(channel, side, pin, endpoint)
        self._direct = DirectPortLink(endpoint, pin, self._status)
        self.transfer_listeners = self._direct.transfer_listeners
        self._order_lock = trio.StrictFIFOLock()

    async def _submit(self, data: bytes) -> pb.SubmitResult:
        self._check_open()
        if self._order_lock.locked() or not self._direct.is_open:
            async with (
                self._order_lock
            ):  # keeps batches in call order, even while the direct port is being probed
                begun = self._begin(data, is_direct=await self._direct.open())
        else:
            begun = self._begin(data, is_direct=True)
        return await begun

    def _begin(self, data: bytes, *, is_direct: bool) -> Awaitable[pb.SubmitResult]:
        """Send a batch without yielding; return an awaitable for its result."""
        if is_direct:
            return self._direct.submitted(
                self._direct.begin(methods.SUBMIT_ONCE, pb.SubmitRequest(packed=data, forward=self.forwards))
            )
        return self._submits.result_of(self._submits.begin(data, forward=self.forwards))

    async def _get(self, request: pb.GetRequest) -> pb.GetReply:
        self._check_open()
        call = self._direct.ask if await self._direct.open() else self._call
        reply: pb.GetReply = await call(methods.GET, request)
        return reply

    async def _scan(self, request: pb.ScanRequest, page: Page) -> pb.ScanReply:
        self._check_open()
        if await self._direct.open():
            return await self._direct.scan(request, page)
        last: pb.ScanReply = await self._run(self._ask_scan, request, page)
        return last

    @asynccontextmanager
    async def _tail(self, request: pb.TailRequest) -> AsyncIterator[AsyncIterator[TailMessage]]:
        self._check_open()
        if await self._direct.open():
            with closing(self._direct.tail(request)) as messages:
                yield messages
            return
        stream = _TailStream(self._channel, self._side, self._pin, self._endpoint)
        try:
            await self._run(stream.open, request)
            yield stream
        finally:
            with trio.CancelScope(shield=True):
                await self._side.run(stream.close)

    async def aclose(self) -> None:
        if self._closed:
            return
        self._closed = True
        self._on_close(self)
        self._direct.close()
        with trio.CancelScope(shield=True):
            await self._side.run(self._close)

    async def _close(self) -> None:
        await self._submits.close()
        await self._channel.close()

    # -- calls ----------------------------------------------------------------------------

    def _check_open(self) -> None:
        if self._closed:
            raise NotSent(f"the connection to {self._endpoint} is closed")

    async def _pin_cluster(self) -> None:
        """Pin the cluster id before any other call, because a node serves any request that names no
        cluster."""
        self._check_open()
        if self._pin.cluster is None:
            await self._status()

    async def _call(self, method: Method, request: Message) -> Any:
        await self._pin_cluster()
        return await self._run(self._ask, method, request)

    async def _call_stream(self, method: Method, request: Message) -> Any:
        await self._pin_cluster()
        return await self._run(self._ask_stream, method, request)

    async def _run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Run a coroutine on the asyncio side, converting its exceptions to journal errors."""
        try:
            return await self._side.run(function, *arguments)
        except grpc.aio.AioRpcError as error:
            raise self.error_of(error) from None
        except (grpc.aio.UsageError, asyncio.InvalidStateError, DecodeError) as error:
            raise Unavailable(f"{self._endpoint}: {error or 'the connection is closed'}") from None

    def error_of(self, error: grpc.aio.AioRpcError) -> JournalError:
        """Convert a grpcio error to a journal error."""
        return error_of_call(error.code(), error.details(), error.trailing_metadata(), self._endpoint)

    async def _status(self) -> pb.NodeStatus:
        self._check_open()
        status: pb.NodeStatus = await self._run(self._ask, methods.STATUS, pb.StatusRequest())
        self._pin.observe(status.cluster, status.history)
        return status

    # asyncio side:

    async def _ask(self, method: Method, request: Message) -> Any:
        call = self._channel.unary_unary(
            method.path, request_serializer=methods.encode, response_deserializer=method.decode_reply
        )
        return await call(request, metadata=self._pin.metadata)

    async def _ask_scan(self, request: pb.ScanRequest, page: Page) -> Any:
        """Append the scanned records to ``page``; return the last response."""
        try:
            return await self._ask_parts(request, page)
        except grpc.aio.AioRpcError as error:
            if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
                raise
            reply = await self._ask(methods.SCAN, request)  # a node of an earlier version
            page.extend(page_of(reply))
            return reply

    async def _ask_parts(self, request: pb.ScanRequest, page: Page) -> Any:
        """Like ``_ask_scan``, over a stream. Each part is decoded while the next one is in transit."""
        method = methods.SCAN_IN_PARTS
        call = self._channel.unary_stream(
            method.path, request_serializer=methods.encode, response_deserializer=method.decode_reply
        )(request, metadata=self._pin.metadata)
        part: Any
        last: Any = None
        try:
            while (part := await call.read()) is not grpc.aio.EOF:
                page.extend(page_of(part))
                last = part
        finally:
            call.cancel()
        if last is None:
            raise Unavailable(f"{self._endpoint} closed the stream without a response")
        return last

    async def _ask_stream(self, method: Method, request: Message) -> Any:
        """Send one request on a stream of its own, and return its reply."""
        make = self._channel.stream_stream(
            method.path, request_serializer=methods.encode, response_deserializer=method.decode_reply
        )
        call = make(metadata=self._pin.metadata)
        try:
            await call.write(request)
            reply = await call.read()
            if reply is grpc.aio.EOF:
                raise Unavailable(f"{self._endpoint} closed the stream without a response")
            return reply
        finally:
            call.cancel()


# -- tails ------------------------------------------------------------------------------------


class _TailStream:
    """A tail's messages, read ahead on the asyncio side and consumed on the trio side."""

    def __init__(self, channel: grpc.aio.Channel, side: AsyncioSide, pin: Pin, endpoint: str) -> None:
        self._channel = channel
        self._side = side
        self._pin = pin
        self._endpoint = endpoint
        self._token = trio.lowlevel.current_trio_token()
        self._messages: deque[pb.TailMessage] = deque()
        self._failure: JournalError | None = None
        self._arrived = trio.Event()
        self._room = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def __aiter__(self) -> _TailStream:
        return self

    async def __anext__(self) -> TailMessage:
        while not self._messages:
            if self._failure is not None:
                raise self._failure
            self._arrived = trio.Event()
            await self._arrived.wait()
        full = len(self._messages) >= TAIL_MESSAGES_AHEAD_MAX
        message = self._messages.popleft()
        if full:
            self._side.post(self._room.set)
        return tail_message(message)

    # asyncio side:

    async def open(self, request: pb.TailRequest) -> None:
        self._task = self._side.loop.create_task(self._run(request))

    async def close(self) -> None:
        if self._task is not None:
            await ended(self._task)

    async def _run(self, request: pb.TailRequest) -> None:
        call = self._channel.unary_stream(
            methods.TAIL.path,
            request_serializer=methods.encode,
            response_deserializer=methods.TAIL.decode_reply,
        )(request, metadata=self._pin.metadata)
        failure: JournalError = Unavailable(f"{self._endpoint} ended the tail")
        try:
            async for message in call:
                while len(self._messages) >= TAIL_MESSAGES_AHEAD_MAX:
                    self._room.clear()
                    if len(self._messages) >= TAIL_MESSAGES_AHEAD_MAX:
                        await self._room.wait()
                self._messages.append(message)
                to_trio(self._side, self._token, self._notify)
        except grpc.aio.AioRpcError as error:
            failure = error_of_call(error.code(), error.details(), error.trailing_metadata(), self._endpoint)
        except (DecodeError, grpc.aio.UsageError, asyncio.InvalidStateError) as error:
            failure = Unavailable(f"{self._endpoint}: {error}")
        finally:
            call.cancel()
            self._failure = failure
            to_trio(self._side, self._token, self._notify)

    def _notify(self) -> None:
        self._arrived.set()
