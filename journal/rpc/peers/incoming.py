"""The receiving end of a peer's stream, on the main port or the direct port.

A peer opens its stream on the main port; that stream identifies it and detects its failure. If there is a
direct port, the response invites a plaintext peer to send its parcels there (``outgoing``). The peer need not
do so, since a firewall may block that port.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Iterable

from google.protobuf.message import DecodeError

from journal.errors import ProtocolViolation, Unavailable
from journal.rpc.http2.call import Call
from journal.rpc.pb import paxos_pb2 as px
from journal.types import NodeId

_ALREADY_EXISTS = 6
"""gRPC status code."""


class IncomingStream:
    """One incoming stream from one peer. Await ``receive_by``, then call ``close``."""

    def __init__(
        self, sender: NodeId, deliver: Callable[[NodeId, px.Parcel], None], parcel_bytes_max: int
    ) -> None:
        """``deliver`` gets each complete parcel. ``parcel_bytes_max`` limits one that arrives in parts."""
        self.invitation = secrets.token_hex(16)
        """The token that links a call on the direct port to this stream."""
        self._sender = sender
        self._deliver = deliver
        self._parcel_bytes_max = parcel_bytes_max
        self._parts = bytearray()
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._call: Call | None = None
        """The peer's call on the direct port, if any."""
        self._is_direct = False
        """True once a parcel has arrived on the direct port."""

    async def receive_by(self, call: Call, answer: Iterable[tuple[str, str]]) -> None:
        """Send ``answer`` as the response metadata, then deliver parcels. Cancelled if the peer disconnects.

        Raises ``ProtocolViolation`` if the stream cannot be decoded, or the error passed to ``end``,
        such as when the peer has opened a newer stream or this node stops.
        """
        call.accept(self._take_bytes, lambda: None, answer)
        await self._ended

    def end(self, error: Exception) -> None:
        """Make ``receive_by`` raise ``error``."""
        if not self._ended.done():
            self._ended.set_exception(error)

    def close(self) -> None:
        """Stop delivering parcels, and end the call on the direct port."""
        if not self._ended.done():
            self._ended.set_result(None)
        elif not self._ended.cancelled():
            self._ended.exception()  # or asyncio logs it if ``receive_by`` was never called
        if self._call is not None:
            self._call.end()

    # -- the direct port --------------------------------------------------------------------------

    def follow(self, call: Call) -> None:
        """Accept the peer's call on the direct port, which presented this stream's invitation."""
        if self._call is not None or self._ended.done():
            call.fail(_ALREADY_EXISTS, "this invitation was used already")
            return
        self._call = call
        call.accept(self._take_direct, self._left)

    def _left(self) -> None:
        if self._is_direct:
            self.end(Unavailable(f"node {self._sender} has closed its stream on the direct port"))
        else:  # the peer timed out before it saw the acceptance, and uses its grpcio stream
            self._call = None

    def _take_direct(self, data: bytes) -> None:
        self._is_direct = True
        self._take_bytes(data)

    def _take_bytes(self, data: bytes) -> None:
        if self._ended.done():
            return
        try:
            self._take(px.Parcel.FromString(data))
        except DecodeError:
            self.end(ProtocolViolation(f"node {self._sender} sent a message that does not decode"))
        except Exception as error:  # a bug, which the caller of ``receive_by`` logs
            self.end(error)

    # -- parcels ----------------------------------------------------------------------------------

    def _take(self, parcel: px.Parcel) -> None:
        if parcel.part:
            sender, parts, limit = self._sender, self._parts, self._parcel_bytes_max
            if len(parts) + len(parcel.part) > limit:
                raise ProtocolViolation(f"node {sender} sent a parcel of over {limit} bytes")
            parts += parcel.part
            if parcel.more:
                self._deliver(sender, px.Parcel())
                return
            try:
                parcel = px.Parcel.FromString(bytes(parts))
            except DecodeError as error:
                raise ProtocolViolation(f"node {sender} sent a parcel that does not decode") from error
            parts.clear()
        self._deliver(self._sender, parcel)
