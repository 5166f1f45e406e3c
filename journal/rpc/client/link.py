"""Calls on a built-in HTTP/2 connection that reconnects when needed. Everything runs on trio."""

from collections import deque
from collections.abc import Callable
from copy import copy
from functools import partial
from typing import Any

import trio
from google.protobuf.message import Message

from journal.connection import NotSent, TailMessage
from journal.errors import JournalError, Unavailable
from journal.model.witness import Pin
from journal.pages import Page
from journal.rpc import methods
from journal.rpc.client.streamed import decoded, page_of, tail_message
from journal.rpc.errors import error_of
from journal.rpc.http2.client import Failure, headers_of
from journal.rpc.http2.on_trio import TrioConnection
from journal.rpc.methods import Method
from journal.rpc.pb import journal_pb2 as pb

_REPORTED_S_MIN = 0.05
"""Transfer time is reported in steps of this size, so that a fast link with many reads pays little for it."""


class Link:
    """Makes calls on one connection, and reconnects when needed. Subclasses implement ``_opened``."""

    def __init__(self, endpoint: str, pin: Pin) -> None:
        self._endpoint = endpoint
        self._pin = pin
        self._headers: dict[str, bytes] = {}
        self._socket: TrioConnection | None = None
        self._opening = trio.Lock()
        self._waiting_for_stream = trio.lowlevel.ParkingLot()
        self._failure: NotSent | None = None
        self._is_closed = False
        self.transfer_listeners: set[Callable[[float], None]] = set()
        self._unreported_s = 0.0

    async def _opened(self) -> TrioConnection:
        """Return a new connection. Raises ``NotSent`` or ``WrongCluster``."""
        raise NotImplementedError

    @property
    def is_open(self) -> bool:
        """True if a call can be started immediately."""
        opened = self._socket
        return opened is not None and not (opened.caller.is_full or opened.caller.is_spent)

    @property
    def may_reorder(self) -> bool:
        """True if the node's server is grpcio's, which may start a call before earlier ones."""
        return self._socket is not None and self._socket.caller.is_server_grpcio

    async def open(self) -> None:
        """Wait until a call can be started immediately. Raises ``NotSent`` or ``WrongCluster``."""
        while not self.is_open:
            if self._socket is None:
                await self._connect()
            elif self._socket.caller.is_spent:
                self._socket.retire()
                self._socket = None
            else:
                await self._waiting_for_stream.park()

    async def _connect(self) -> None:
        earlier = self._failure
        async with self._opening:
            if self._socket is not None:
                return
            if self._failure and self._failure is not earlier:  # calls that wait for one attempt share it
                raise copy(self._failure)
            if not self._is_closed:
                try:
                    self._socket = opened = await self._opened()
                except NotSent as error:
                    self._failure = copy(error)
                    raise
                opened.on_ready = self._waiting_for_stream.unpark_all
                opened.waited_for_link = self._report_transfer
            if self._is_closed:  # possibly while connecting
                self.close()
                raise NotSent(f"the connection to {self._endpoint} is closed")

    def _report_transfer(self, seconds: float) -> None:
        self._unreported_s += seconds
        if self._unreported_s >= _REPORTED_S_MIN:
            for listener in self.transfer_listeners:
                listener(self._unreported_s)
            self._unreported_s = 0.0

    async def _status_at(self, opened: TrioConnection) -> pb.NodeStatus:
        """Fetch the node's status over a new connection."""
        self._headers.clear()  # the pinned metadata in the cached headers may have changed
        data = await self._begin(opened, methods.STATUS, pb.StatusRequest()).message()
        return pb.NodeStatus.FromString(data)

    def _lost(self, lost: TrioConnection) -> None:
        if self._socket is lost:
            self._socket = None
            self._waiting_for_stream.unpark_all()

    def close(self) -> None:
        """Close the connection permanently, failing its calls."""
        self._is_closed = True
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def begin(self, method: Method, request: Message, on_end: Callable[[Reply], None] | None = None) -> Reply:
        """Start a unary call synchronously. Raises ``NotSent`` unless ``is_open``. ``on_end`` runs in the
        connection's reader when the call has ended, unless it was cancelled."""
        return self._begin(self._socket, method, request, on_end)

    def _begin(
        self,
        opened: TrioConnection | None,
        method: Method,
        request: Message,
        on_end: Callable[[Reply], None] | None = None,
    ) -> Reply:
        reply = Reply(self._error_of, on_end)
        reply.cancel = self._start_call(opened, method, request, reply.received, reply.over)[1]
        return reply

    def stream(self, method: Method, request: Message) -> Replies:
        """Start a server-streaming call, whose result must be closed. Raises ``NotSent``."""
        replies = Replies(self._error_of)
        replies.taken, replies.cancel = self._start_call(
            self._socket, method, request, replies.received, replies.over, is_paced=True
        )
        return replies

    async def ask(self, method: Method, request: Message) -> Any:
        """Make a unary call and return its reply. Raises ``JournalError``."""
        return decoded(method, await self.begin(method, request).message())

    async def submitted(self, reply: Reply) -> pb.SubmitResult:
        """Wait for and decode the result of a SubmitOnce call started with ``begin``."""
        result: pb.SubmitResult = decoded(methods.SUBMIT_ONCE, await reply.message())
        return result

    async def scan(self, request: pb.ScanRequest, page: Page) -> pb.ScanReply:
        """Append the scanned records to ``page``; return the last part."""
        last: pb.ScanReply | None = None
        replies = self.stream(methods.SCAN_IN_PARTS, request)
        try:
            async for data in replies:
                last = decoded(methods.SCAN_IN_PARTS, data)
                page.extend(page_of(last))
        finally:
            replies.close()
        if last is None:
            raise Unavailable(f"{self._endpoint} closed the stream without a response")
        return last

    def tail(self, request: pb.TailRequest) -> LinkTail:
        """Start a tail, which must be closed."""
        return LinkTail(self.stream(methods.TAIL, request), self._endpoint)

    def _start_call(
        self,
        opened: TrioConnection | None,
        method: Method,
        request: Message,
        received: Callable[[bytes], None],
        ended: Callable[[Failure | None], None],
        *,
        is_paced: bool = False,
    ) -> tuple[Callable[[bytes], None], Callable[[], None]]:
        """Start a call; return one function that reports a message as consumed, and one that cancels."""
        headers = self._headers.get(method.path)
        if headers is None:
            headers = self._headers[method.path] = headers_of(method.path, self._endpoint, self._pin.metadata)
        if opened is not None:
            caller = opened.caller
            call = caller.call(headers, request.SerializeToString(), received, ended, is_paced=is_paced)
            if call is not None:
                return partial(caller.taken, call), partial(caller.cancel, call)
        raise NotSent(f"{self._endpoint} accepts no more calls on this connection")

    def _error_of(self, failure: Failure) -> JournalError:
        return error_of(failure, self._endpoint)


class Reply:
    """The pending response of a unary call."""

    __slots__ = ("_data", "_ended", "_error_of", "_failure", "_on_end", "cancel")

    def __init__(
        self, error_of: Callable[[Failure], JournalError], on_end: Callable[[Reply], None] | None = None
    ) -> None:
        self._on_end = on_end
        self._error_of = error_of
        self._ended = trio.Event()
        self._data: bytes | None = None
        self._failure: Failure | None = None
        self.cancel: Callable[[], None] = lambda: None

    async def message(self) -> bytes:
        """Wait for the response message. Raises ``JournalError``."""
        try:
            await self._ended.wait()
        except trio.Cancelled:
            self.cancel()
            raise
        return self.result()

    def result(self) -> bytes:
        """Return the response message of a call that has ended. Raises ``JournalError``."""
        if self._failure is not None:
            raise self._error_of(self._failure)
        if self._data is None:
            raise Unavailable("the reply has no message")
        return self._data

    def received(self, message: bytes) -> None:
        self._data = message

    def over(self, failure: Failure | None) -> None:
        self._failure = failure
        self.cancel = lambda: None  # break the reference cycle, which would keep the data until the next GC
        if self._on_end is None:
            self._ended.set()
        else:
            self._on_end(self)


class Replies:
    """The messages of a streamed response. The stream's window bounds those not yet consumed."""

    def __init__(self, error_of: Callable[[Failure], JournalError]) -> None:
        self._error_of = error_of
        self._messages: deque[bytes] = deque()
        self._wakeup = trio.Event()
        self._is_over = False
        self._failure: Failure | None = None
        self.taken: Callable[[bytes], None] = lambda _message: None
        self.cancel: Callable[[], None] = lambda: None

    def __aiter__(self) -> Replies:
        return self

    async def __anext__(self) -> bytes:
        """Return the next message. Raises ``JournalError`` if the call has failed."""
        while not self._messages:
            if self._failure is not None:
                raise self._error_of(self._failure)
            if self._is_over:
                raise StopAsyncIteration
            self._wakeup = trio.Event()
            await self._wakeup.wait()
        message = self._messages.popleft()
        self.taken(message)
        return message

    def close(self) -> None:
        """Cancel the call unless it has ended."""
        if not self._is_over:
            self.cancel()

    def received(self, message: bytes) -> None:
        self._messages.append(message)
        self._wakeup.set()

    def over(self, failure: Failure | None) -> None:
        self._is_over, self._failure = True, failure
        self._wakeup.set()


class LinkTail:
    """A tail's messages, received over the built-in HTTP/2."""

    def __init__(self, replies: Replies, endpoint: str) -> None:
        self._replies = replies
        self._endpoint = endpoint

    def __aiter__(self) -> LinkTail:
        return self

    def close(self) -> None:
        self._replies.close()

    async def __anext__(self) -> TailMessage:
        try:
            data = await anext(self._replies)
        except StopAsyncIteration:
            raise Unavailable(f"{self._endpoint} ended the tail") from None
        return tail_message(decoded(methods.TAIL, data))
