"""The receiving end of a peer's stream. It joins the parts of large parcels (batches of Paxos messages)."""

import asyncio
from collections.abc import Callable, Iterable

from google.protobuf.message import DecodeError

from journal.errors import ProtocolViolation
from journal.rpc.call import Call
from journal.rpc.pb import paxos_pb2 as px
from journal.types import NodeId


class IncomingStream:
    """One incoming stream from one peer. Await ``receive_by``, then call ``close``."""

    def __init__(
        self, sender: NodeId, deliver: Callable[[NodeId, px.Parcel], None], parcel_bytes_max: int
    ) -> None:
        """``deliver`` gets each batch of messages. ``parcel_bytes_max`` limits one that arrives in parts."""
        self._sender = sender
        self._deliver = deliver
        self._parcel_bytes_max = parcel_bytes_max
        self._parts = bytearray()
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def receive_by(self, call: Call, answer: Iterable[tuple[str, str]]) -> None:
        """Accept ``call`` with the metadata ``answer``, then deliver its messages until it is cancelled.

        Raises ``ProtocolViolation`` if the stream cannot be decoded, or the error that ``deliver`` raised or
        that was passed to ``end``. A peer that disconnects cancels the call.
        """
        call.accept(self._take_bytes, lambda: None, answer)
        await self._ended

    def end(self, error: Exception) -> None:
        """Make ``receive_by`` raise ``error``."""
        if not self._ended.done():
            self._ended.set_exception(error)

    def close(self) -> None:
        """Stop delivering the peer's messages."""
        if not self._ended.done():
            self._ended.set_result(None)
        elif not self._ended.cancelled():
            self._ended.exception()  # or asyncio logs it if ``receive_by`` was never called

    def _take_bytes(self, data: bytes) -> None:
        if self._ended.done():
            return
        try:
            self._take(px.Parcel.FromString(data))
        except DecodeError:
            self.end(ProtocolViolation(f"node {self._sender} sent a message that does not decode"))
        except Exception as error:  # a refusal, or a bug, which the caller of ``receive_by`` logs
            self.end(error)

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
