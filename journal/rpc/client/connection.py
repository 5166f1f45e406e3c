"""``journal.connection`` implemented over grpcio, for programs under a plain ``trio.run``.

grpcio calls run on the asyncio side (``bridge``): the process's second thread, or the host
loop if the program runs in guest mode. Nothing is retried or redirected here; every
failure becomes one of ``journal.errors``.

Batches share one Submit stream (``submit_stream``); everything else is a call of its own.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from copy import copy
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
from journal.rpc.client.requests import Requests
from journal.rpc.client.streamed import page_of, tail_message
from journal.rpc.client.submit_stream import SubmitStream, ended, to_trio
from journal.rpc.errors import error_of_call
from journal.rpc.grpcio_tls import client_files, open_channel
from journal.rpc.methods import Method
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.releases import NodeTooOld, check_status
from journal.security.access import Access
from journal.security.credentials import Credentials, PemFiles
from journal.util.endpoints import parse_endpoint

TAIL_MESSAGES_AHEAD_MAX = 4
"""Read-ahead limit of a tail, in messages."""


def _stub(factory: Callable[..., Any], method: Method) -> Any:
    return factory(method.path, request_serializer=methods.encode, response_deserializer=method.decode_reply)


class GrpcConnector:
    """``journal.connection.Connector`` over grpcio. All nodes must belong to the first cluster contacted.

    ``cluster``: the expected cluster id or a saved ``history``; by default the identity's.
    ``access``: the identity for mutual TLS; None means plaintext.
    """

    def __init__(self, cluster: str | None = None, access: Access | None = None) -> None:
        self.credentials: Credentials | None = access.credentials if access else None
        self.pin = Pin(cluster or (access.credentials.identity.cluster if access else None))
        self._access = access
        self._side: AsyncioSide | None = None
        self._own_thread = False
        self._connections: set[GrpcConnection] = set()
        self._closed = False

    async def connect(self, endpoint: str) -> GrpcConnection:
        """Return a connection, which connects on first use. Raises ``InvalidRequest``."""
        endpoint = parse_endpoint(endpoint)
        if self._closed:
            raise NotSent("the connector is closed")
        connection = GrpcConnection(
            endpoint, self._asyncio_side(), self._access, self.pin, self._connections.discard
        )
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


class GrpcConnection(Requests):
    """``journal.connection.Connection`` over grpcio."""

    def __init__(
        self,
        endpoint: str,
        side: AsyncioSide,
        access: Access | None,
        pin: Pin,
        closed: Callable[[GrpcConnection], None],
    ) -> None:
        self._endpoint = endpoint
        self._side = side
        self._access = access
        self._pin = pin
        self._on_close = closed
        self._closed = False
        self._opening = trio.StrictFIFOLock()
        self._is_verified = False  # whether the node has reported the expected cluster
        self._failure: NotSent | None = None  # of the latest attempt to verify that
        self._files: PemFiles | None = None  # the certificate that the channel was opened with
        self._channel: grpc.aio.Channel
        self._submits: SubmitStream | None = None  # None until the channel is opened

    async def _submit(self, data: bytes) -> pb.SubmitResult:
        await self._open()
        assert self._submits is not None
        return await self._submits.result_of(self._submits.begin(data, forward=self.forwards))

    async def _scan_in_parts(self, request: pb.ScanRequest, page: Page) -> pb.ScanReply:
        await self._open()
        last: pb.ScanReply = await self._run(self._ask_parts, request, page)
        return last

    @asynccontextmanager
    async def _tail(self, request: pb.TailRequest) -> AsyncIterator[AsyncIterator[TailMessage]]:
        await self._open()
        stream = _TailStream(self._channel, self._side, self._pin, self._endpoint)
        try:
            await self._run(stream.open, request)
            yield stream
        finally:
            with trio.CancelScope(shield=True):
                await self._side.run(stream.close)

    async def _call(self, method: Method, request: Message) -> Any:
        await self._open()
        return await self._run(self._ask, method, request)

    async def _call_stream(self, method: Method, request: Message) -> Any:
        await self._open()
        return await self._run(self._ask_stream, method, request)

    async def _status(self) -> pb.NodeStatus:
        status: pb.NodeStatus = await self._call(methods.STATUS, pb.StatusRequest())
        self._pin.observe(status.cluster, status.history)
        return status

    async def aclose(self) -> None:
        if self._closed:
            return
        self._closed = True
        self._on_close(self)
        with trio.CancelScope(shield=True):
            await self._side.run(self._close_channel)

    # -- the channel ----------------------------------------------------------------------

    async def _open(self) -> None:
        """Wait until calls can be made. Raises ``NotSent``, ``WrongCluster`` and ``NotTrusted``.

        A node serves any request that names no cluster, so the first call asks for the node's cluster.
        Callers continue in the order in which they came, which keeps their batches in order.
        """
        if self._closed:
            raise NotSent(f"the connection to {self._endpoint} is closed")
        if self._is_verified and not self._opening.locked() and client_files(self._access) == self._files:
            return
        failure_before = self._failure
        async with self._opening:
            if self._failure is not None and self._failure is not failure_before:
                raise copy(self._failure)  # callers that waited for one attempt share its result
            try:
                await self._connect()
            except Unavailable as error:
                self._failure = error if isinstance(error, NodeTooOld) else NotSent(str(error))
                raise copy(self._failure) from None

    async def _connect(self) -> None:
        files = client_files(self._access)
        if self._submits is None or files != self._files:
            with trio.CancelScope(shield=True):
                await self._side.run(self._replace_channel, files)
        if not self._is_verified:
            status = await self._run(self._ask, methods.STATUS, pb.StatusRequest())
            check_status(status, self._endpoint)
            self._pin.observe(status.cluster, status.history)
            self._is_verified = True

    async def _run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Run a coroutine on the asyncio side, converting its exceptions to journal errors."""
        try:
            return await self._side.run(function, *arguments)
        except grpc.aio.AioRpcError as error:
            raise error_of_call(
                error.code(), error.details(), error.trailing_metadata(), self._endpoint
            ) from None
        except (grpc.aio.UsageError, asyncio.InvalidStateError, DecodeError) as error:
            raise Unavailable(f"{self._endpoint}: {error or 'the connection is closed'}") from None

    # asyncio side:

    async def _replace_channel(self, files: PemFiles | None) -> None:
        """Open a channel. A renewed certificate needs a new one, and calls on the old one fail."""
        await self._close_channel()
        if self._closed:
            raise NotSent(f"the connection to {self._endpoint} is closed")
        self._channel, self._files = open_channel(grpc.aio, self._endpoint, files), files
        self._submits = SubmitStream(self._channel, self._side, self._pin, self._endpoint)

    async def _close_channel(self) -> None:
        if self._submits is not None:
            await self._submits.close()
            await self._channel.close()

    async def _ask(self, method: Method, request: Message) -> Any:
        return await _stub(self._channel.unary_unary, method)(request, metadata=self._pin.metadata)

    async def _ask_parts(self, request: pb.ScanRequest, page: Page) -> Any:
        """Append a streamed scan's records to ``page`` as they arrive; return the last response."""
        call = _stub(self._channel.unary_stream, methods.SCAN_IN_PARTS)(request, metadata=self._pin.metadata)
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
        """Open a bidirectional stream, send one request, and return the first response."""
        call = _stub(self._channel.stream_stream, method)(metadata=self._pin.metadata)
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
        self._has_space = asyncio.Event()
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
            self._side.post(self._has_space.set)
        return tail_message(message)

    # asyncio side:

    async def open(self, request: pb.TailRequest) -> None:
        self._task = self._side.loop.create_task(self._run(request))

    async def close(self) -> None:
        if self._task is not None:
            await ended(self._task)

    async def _run(self, request: pb.TailRequest) -> None:
        call = None
        failure: JournalError = Unavailable(f"{self._endpoint} ended the tail")
        try:
            call = _stub(self._channel.unary_stream, methods.TAIL)(request, metadata=self._pin.metadata)
            async for message in call:
                while len(self._messages) >= TAIL_MESSAGES_AHEAD_MAX:
                    self._has_space.clear()
                    if len(self._messages) >= TAIL_MESSAGES_AHEAD_MAX:
                        await self._has_space.wait()
                self._messages.append(message)
                to_trio(self._side, self._token, self._notify)
        except grpc.aio.AioRpcError as error:
            failure = error_of_call(error.code(), error.details(), error.trailing_metadata(), self._endpoint)
        except (DecodeError, grpc.aio.UsageError, asyncio.InvalidStateError) as error:
            failure = Unavailable(f"{self._endpoint}: {error}")
        finally:
            if call is not None:
                call.cancel()
            self._failure = failure
            to_trio(self._side, self._token, self._notify)

    def _notify(self) -> None:
        self._arrived.set()
