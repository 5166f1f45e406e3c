"""One client's connection to grpcio's server, adapted to the dispatcher's interface.

The dispatcher responds without waiting, whereas grpcio takes one awaited operation at a time. So each call
has a queue of operations, which grpcio's task for that call performs, and a task that reads its requests.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, cast

import grpc
import grpc.aio

from journal.rpc.call import Call, CallConnection, RequestHead, Trailers
from journal.rpc.channels import CONNECTION_IDLE_MS
from journal.rpc.errors import Status
from journal.rpc.http2.frames import message_prefix
from journal.rpc.http2.server import LINGER_S
from journal.rpc.server.dispatch import Dispatcher
from journal.rpc.server.grpcio_sockets import Sockets
from journal.security.policy import Caller

_STATUS_CODES = {code.value[0]: code for code in grpc.StatusCode}
_FORGET_AFTER_S = 2.2 * CONNECTION_IDLE_MS / 1_000
"""After this long without a call, grpcio has closed the connection: that takes it up to two idle periods."""
_COPIES = 2
"""The message of a failed stream counts this often: grpcio has its own copy, and can free neither."""


class _GrpcioCall(Call):
    """A call, with the part of its response that grpcio has not sent yet."""

    __slots__ = ("context", "has_output", "is_overdue", "is_taken", "output", "unsent_bytes")

    def __init__(self, connection: GrpcioConnection, context: Any, route: Any) -> None:
        super().__init__(cast(CallConnection, connection), 0, RequestHead(route, 0, ""))
        self.context = context
        self.output: deque[bytes | tuple[tuple[str, str], ...]] = deque()
        """The response headers and messages. The first is being written."""
        self.unsent_bytes = 0
        """The size of the streamed messages in ``output``, until the call is over."""
        self.has_output = asyncio.Event()
        self.is_taken = asyncio.Event()
        """Set when the handler has consumed the latest message of a streamed request."""
        self.is_overdue = False
        """True if the request was already missing at the previous ``end_unfinished``."""

    def queue(self, item: bytes | tuple[tuple[str, str], ...]) -> None:
        self.output.append(item)
        self.has_output.set()

    def wake_handler(self) -> None:
        if self.room is not None and not self.room.done():
            self.room.set_result(None)


class GrpcioConnection:
    """Implements ``ServedConnection`` and ``CallConnection``, where the methods are documented."""

    unflushed_bytes = 0

    def __init__(
        self,
        dispatcher: Dispatcher,
        sockets: Sockets,
        caller: Caller,
        certificate: bytes,
        trusted_until: float,
        on_forgotten: Callable[[], None],
    ) -> None:
        self.caller = caller
        self.certificate = certificate
        self.trusted_until = trusted_until
        self.unread_bytes = self.stream_bytes = 0
        self._dispatcher = dispatcher
        self._sockets = sockets
        self._on_forgotten: Callable[[], None] | None = on_forgotten
        self._loop = asyncio.get_running_loop()
        self.done: asyncio.Future[None] = self._loop.create_future()
        self._calls: dict[_GrpcioCall, None] = {}  # those that are not over
        self._serving: set[_GrpcioCall] = set()  # also calls whose responses are still being written
        self._idle_timer: asyncio.TimerHandle | None = None
        self._ordered: dict[_GrpcioCall, bytes | None] = {}  # calls not yet served, with their requests
        self._closed_because = "" if dispatcher.opened(self) else "the node is stopping"

    @property
    def calls_open(self) -> int:
        return len(self._calls)

    @property
    def is_closed(self) -> bool:
        return bool(self._closed_because)

    def forget(self) -> None:
        """Unregister the connection. If its address makes another call, that counts as a new connection."""
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._dispatcher.closed(self)
        if self._on_forgotten is not None:
            self._on_forgotten()
            self._on_forgotten = None

    # -- grpcio's side ----------------------------------------------------------------------------

    async def serve(self, context: Any, route: Any) -> None:
        """Serve one call until its response is written. grpcio cancels this if the client abandons it."""
        if time.time() >= self.trusted_until:
            self.leave(f"the certificate of {self.caller} has expired: reconnect with a new one")
        if self._closed_because:
            _set_status(context, Status.UNAVAILABLE, self._closed_because)
            self._sockets.close_soon(self.caller.address)
            return
        call = _GrpcioCall(self, context, route)
        self._calls[call] = None
        self._serving.add(call)
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        reader = None
        try:
            self._dispatcher.begun(call)
            if not call.is_over:
                if route.is_ordered:
                    self._ordered[call] = None
                reader = self._loop.create_task(self._read(call))
            await self._write(call)
        finally:
            if reader is not None:
                reader.cancel()
            self._drop(call)
            self._serving.remove(call)
            self._note_if_idle()

    async def _read(self, call: _GrpcioCall) -> None:
        """Deliver a call's requests to its handler."""
        while (message := await call.context.read()) is not grpc.aio.EOF and not call.is_over:
            if call.receive is None:
                call.is_served = True
                if call in self._ordered:
                    self._ordered[call] = message
                    self._dispatcher.hold(call, len(message))
                    self._serve_in_order()
                else:
                    self._dispatcher.serve(call, message)
                return
            if not call.is_paced:
                call.receive(message)
            elif self.hold(call, len(message := message_prefix(len(message)) + message)):
                call.is_taken.clear()
                call.receive(message)
                del message  # or an idle stream would keep it
                await call.is_taken.wait()
        if call.receive is None:
            call.fail(Status.INVALID_ARGUMENT, "request: must be one message, got none")
        elif not call.is_over:
            (call.finished or call.end)()

    def _serve_in_order(self) -> None:
        """Serve ordered calls up to the first whose request is missing: reads complete in any order.

        This is the order in which grpcio started the calls. Under load it can differ from the client's.
        """
        while self._ordered:
            call, message = next(iter(self._ordered.items()))
            if message is None:
                return
            self._leave_order(call)
            self._dispatcher.serve(call, message)

    def _leave_order(self, call: _GrpcioCall) -> None:
        self._dispatcher.hold(call, -len(self._ordered.pop(call) or b""))

    async def _write(self, call: _GrpcioCall) -> None:
        while call.output or not call.is_over:
            if not call.output:
                call.has_output.clear()
                await call.has_output.wait()
                continue
            item = call.output[0]
            write = call.context.write if isinstance(item, bytes) else call.context.send_initial_metadata
            try:
                await write(item)
            except grpc.aio.BaseError, RuntimeError:
                # The client has gone. On a return, grpcio would try to send a status, and log its failure.
                raise asyncio.CancelledError from None
            if call.output:  # unless ``abort`` has dropped it
                self._release(call, call.output.popleft())
            call.wake_handler()

    def _release(self, call: _GrpcioCall, item: object) -> None:
        """Stop counting a queued item against the limits."""
        if isinstance(item, bytes) and call.is_over:
            self.unread_bytes -= len(item) * (_COPIES if call.has_begun else 1)
        elif isinstance(item, bytes):
            self._count_unsent(call, -len(item))

    def _count_unsent(self, call: _GrpcioCall, more: int) -> None:
        call.unsent_bytes += more
        self._count_stream_bytes(more)

    def _count_stream_bytes(self, more: int) -> None:
        self.stream_bytes += more
        self._dispatcher.count_stream_bytes(self, more)

    def _drop(self, call: _GrpcioCall) -> None:
        """Release a call's response, and cancel its handler if the client has abandoned it."""
        while call.output:
            self._release(call, call.output.popleft())
        if not call.is_over:
            self._finish(call)
            call.leave()
            if call.gone is not None:
                call.gone()

    def _note_if_idle(self) -> None:
        if self._serving:
            return
        if self._closed_because and not self.done.done():
            self.done.set_result(None)
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        if self._on_forgotten is not None:
            self._idle_timer = self._loop.call_later(_FORGET_AFTER_S, self.forget)

    # -- the dispatcher's side: one call ----------------------------------------------------------

    def taken(self, call: _GrpcioCall, size: int) -> None:
        self.hold(call, -size)
        call.is_taken.set()

    def hold(self, call: _GrpcioCall, more: int) -> bool:
        call.held += more
        self._count_stream_bytes(more)
        return not call.is_over

    def begin(self, call: _GrpcioCall, metadata: Iterable[tuple[str, str]] = ()) -> None:
        call.has_begun = True
        call.queue(tuple(metadata))

    def send(self, call: _GrpcioCall, message: bytes) -> bool:
        call.has_begun = True
        call.queue(message)
        self._count_unsent(call, len(message))
        return False

    async def drained(self, call: _GrpcioCall) -> None:
        while call.output and not call.is_over:
            call.room = self._loop.create_future()
            await call.room

    def end(self, call: _GrpcioCall) -> None:
        self._finish(call)

    def flush(self) -> None:
        """Do nothing: grpcio decides when responses are written."""

    def reply(self, call: _GrpcioCall, message: bytes) -> None:
        self._finish(call)
        call.queue(message)
        self.unread_bytes += len(message)
        self._dispatcher.unread(len(message))

    def fail(self, call: _GrpcioCall, status: int, text: str, trailers: Trailers) -> None:
        _set_status(call.context, status, text, trailers)
        if call.unsent_bytes:
            # grpcio sends the status after the message that it is writing. If the client does not read, only
            # closing the connection frees that message.
            self._loop.call_later(LINGER_S, lambda: self.abort() if call.output else None)
        self._finish(call)

    def _finish(self, call: _GrpcioCall) -> None:
        call.is_over = True
        call.has_output.set()
        call.wake_handler()
        self.hold(call, -call.held)
        # grpcio holds on to a message that it is writing, so from now on that counts as an unread reply.
        unread = _COPIES * call.unsent_bytes
        self._count_unsent(call, -call.unsent_bytes)
        self.unread_bytes += unread
        if call in self._ordered:
            self._leave_order(call)
            self._loop.call_soon(self._serve_in_order)
        del self._calls[call]
        self._dispatcher.ended(call)
        if unread and not self._closed_because:
            self._dispatcher.unread(unread)

    # -- the dispatcher's side: the whole connection ----------------------------------------------

    def largest_stream(self) -> Call:
        return max(self._calls, key=lambda call: call.held + call.unsent_bytes)

    def end_unfinished(self) -> None:
        for call in [call for call in self._calls if call.receive is None and not call.is_served]:
            if call.is_overdue:
                call.fail(Status.DEADLINE_EXCEEDED, "the request was not completed")
            call.is_overdue = True

    def check_alive(self) -> None:
        pass  # grpcio sends its own pings

    def dismiss(self, status: int, why: str, trailers: Trailers = ()) -> None:
        was_open, self._closed_because = not self._closed_because, self._closed_because or why
        for call in list(self._calls):
            call.abandon(status, why, trailers)
        if was_open:
            self._dispatcher.closed(self)
            self._sockets.close_soon(self.caller.address)
            self._note_if_idle()

    def leave(self, why: str) -> None:
        self.dismiss(Status.UNAVAILABLE, why)  # grpcio cannot send GOAWAY on one connection

    def evict(self, why: str) -> None:
        self.leave(why)
        if not self._serving:
            self.forget()  # most idle connections have long closed, and a new client may get the address

    def abort(self) -> None:
        self.leave("the client does not read its responses")
        if self._serving:
            self._sockets.close_now(self.caller.address)
        for call in self._serving:
            _set_status(call.context, Status.UNAVAILABLE, self._closed_because)
            self._drop(call)

    def close(self) -> None:
        self.leave("the node is stopping")


def _set_status(context: Any, status: int, text: str, trailers: Trailers = ()) -> None:
    context.set_code(_STATUS_CODES[status])
    context.set_details(text)
    context.set_trailing_metadata(tuple(trailers))
