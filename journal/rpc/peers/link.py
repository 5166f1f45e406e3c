"""The outgoing stream to one peer, with its send queue and reconnection.

* The queue holds at most ``peer_queue_bytes_max`` and drops what does not fit (``send_queue``).
* While the peer is unreachable, only the latest ``_OFFLINE_BYTES_MAX`` are kept. That is enough
  for an election's first messages to survive connection set-up, and anything older has been
  retransmitted by then.
* Messages queued during a write go out together in the next *parcel* (one gRPC message); a large
  message is split into parts.
* Nothing is written to a peer whose certificate was revoked. It is dialled again every few seconds,
  since it may present a new one.
"""

import asyncio
from collections.abc import Callable, Mapping
from itertools import count
from typing import Protocol

import grpc
import grpc.aio
from structlog.typing import FilteringBoundLogger

from journal.connection import NotTrusted
from journal.errors import JournalError, Unavailable, WrongCluster
from journal.paxos.messages import Message, message_bytes
from journal.rpc import methods
from journal.rpc.pb import paxos_pb2 as px
from journal.rpc.peers.calls import PeerCall, StreamEnd, call_peer
from journal.rpc.peers.outgoing import Stream
from journal.rpc.peers.pings import PING_INTERVAL_S, PeerPings
from journal.rpc.peers.send_queue import SendQueue
from journal.security.access import Access
from journal.security.policy import Caller
from journal.status import LinkStatus
from journal.types import NodeId

_OFFLINE_BYTES_MAX = 1024 * 1024
ADDRESS_TIMEOUT_S = 1.0
"""Timeout per address for a peer that may be at either of two addresses."""
_RETRY_S = 0.1
_REFUSED_RETRY_S = 3.0

_ENVELOPE_TAG = bytes([px.Parcel.ENVELOPES_FIELD_NUMBER << 3 | 2])
"""The protobuf tag that precedes each envelope's length and bytes in a serialized ``px.Parcel``."""


def _varint(number: int) -> bytes:
    packed = bytearray()
    while number > 127:
        packed.append(number & 127 | 128)
        number >>= 7
    packed.append(number)
    return bytes(packed)


class LinkOwner(Protocol):
    """The part of the local node's ``GrpcTransport`` that a ``Link`` uses."""

    implementation: str
    """The transport's name: grpcio or builtin."""

    @property
    def access(self) -> Access | None:
        """The credentials for calling peers; None means plaintext."""

    @property
    def own_endpoint(self) -> tuple[tuple[str, str], ...]:
        """The metadata that advertises this node's endpoint."""

    def pings(self, node: NodeId) -> PeerPings:
        """Return a peer's ping state, which outlives its streams."""

    def packed(self, message: Message) -> bytes:
        """Return ``message`` serialized as a protobuf envelope."""

    async def admit(self, peer: NodeId, metadata: Mapping[str, str | bytes]) -> None:
        """Verify that ``peer`` has the data directory that it had before. Raises ``JournalError``."""

    def is_revoked(self, peer: Caller) -> bool:
        """Return whether the peer's certificate has been revoked."""

    def refused(self, peer: NodeId, error: JournalError | None) -> None:
        """Report that ``peer`` rejected the stream with ``error``, or accepted it if that is None."""


class Link:
    """The outgoing stream to one peer, with its send queue."""

    def __init__(
        self,
        owner: LinkOwner,
        peer: NodeId,
        addresses: tuple[str, ...],
        metadata: tuple[tuple[str, str], ...],
        *,
        queue_bytes_max: int,
        log: FilteringBoundLogger,
    ) -> None:
        self.endpoint = addresses[0]
        """The peer's address that is connected or being tried."""
        self._addresses = addresses
        self._owner = owner
        self._peer = peer
        self._metadata = metadata
        self._log = log
        self._queue = SendQueue(queue_bytes_max)
        self._connected = False
        self._logged_error: str | None = None  # the error logged last, to avoid repeating it
        self._dropped = 0
        self._dropped_total = 0
        self._why = "not reached yet"
        self._is_refused = False
        self._stream: Stream | None = None
        """The current stream, while it is writable."""
        self._recheck: Callable[[], None] | None = None
        """Ends the current stream if the peer's certificate has been revoked."""
        self._split_parcel = b""
        """The serialized large message that is being written in parts."""
        self._due = False
        """True if there may be messages or a ping to write."""
        self._loop = asyncio.get_running_loop()
        self._task = self._loop.create_task(self._run())

    def can_keep(self, addresses: tuple[str, ...]) -> bool:
        """Return whether the peer's new ``addresses`` are unchanged, or include the connected one."""
        if self._connected and self.endpoint in addresses:
            self._addresses = addresses
        return self._addresses == addresses

    def put(self, message: Message) -> None:
        """Queue a message; if full, drop it or, while disconnected, the oldest. Call ``flush`` afterwards."""
        if not self._connected:
            self._queue.trim(_OFFLINE_BYTES_MAX - message_bytes(message))
        if self._queue.put(message):
            self._due = True
        else:
            self._drop()

    def wake(self) -> None:
        """Write the queued messages, and the ping or pong that is due."""
        self._due = True
        self.flush()

    def flush(self) -> None:
        """Write the queued messages while the stream is ready. The rest follow together afterwards."""
        while self._due and self._stream is not None and self._stream.is_ready:
            parcel = self._next_parcel()
            if not parcel:
                return
            self._stream.send(parcel)

    def _next_parcel(self) -> bytes:
        """Return the next gRPC message to write to the peer, serialized; empty if there is none."""
        if self._split_parcel and (ping := self._ping()):
            return ping
        messages, part, parts = self._queue.take()
        if not self._queue.bytes:
            self._due, self._dropped = False, 0
        if parts == 1:
            return self._serialize(messages) + self._ping()
        if part == 0:
            self._split_parcel = self._serialize(messages)
        whole, more = self._split_parcel, part + 1 < parts
        if not more:
            self._split_parcel = b""
        piece = whole[len(whole) * part // parts : len(whole) * (part + 1) // parts]
        return px.Parcel(part=piece, more=more).SerializeToString()

    def status(self) -> LinkStatus:
        pings = self._owner.pings(self._peer)
        return LinkStatus(
            connected=self._connected,
            heard_ago_s=pings.heard_ago_s,
            round_trip_s=pings.round_trip_s,
            why=self._why,
            queue_bytes=self._queue.bytes,
            dropped=self._dropped_total,
            round_trips=pings.round_trips,
            is_refused=self._is_refused and not self._connected,
            clock_s=pings.clock_s,
        )

    def _drop(self) -> None:
        if self._dropped == 0:
            self._log.warning("peer.queue_full", bytes=self._queue.bytes)
        self._dropped += 1
        self._dropped_total += 1

    def end_if_revoked(self) -> None:
        """Stop writing immediately if the peer's certificate has been revoked."""
        if self._recheck is not None:
            self._recheck()

    def close(self) -> None:
        self._task.cancel()

    async def closed(self) -> None:
        """Wait until the stream is closed."""
        await asyncio.wait([self._task])

    async def _run(self) -> None:
        delay_s = _RETRY_S
        for attempt in count():
            self.endpoint = self._addresses[attempt % len(self._addresses)]
            end = await self._attempt()
            self._lost(end.is_refused, end.why)
            if end.said is not None:
                self._owner.refused(self._peer, end.said)
            delay_s = min(2 * delay_s, _REFUSED_RETRY_S) if end.is_hung_up else _RETRY_S
            await asyncio.sleep(_REFUSED_RETRY_S if end.is_refused else delay_s)

    async def _attempt(self) -> StreamEnd:
        """Open a stream and write to it until it ends; return the reason."""
        metadata = (*self._metadata, *self._owner.own_endpoint)
        transport, access, why = self._owner.implementation, self._owner.access, ""
        try:
            async with call_peer(transport, self._peer, self.endpoint, metadata, access) as call:
                try:
                    await self._write_to(call, ADDRESS_TIMEOUT_S if len(self._addresses) > 1 else None)
                except asyncio.CancelledError:  # grpcio also raises this when a call has ended
                    if self._closing():
                        raise
                except grpc.RpcError, asyncio.InvalidStateError, grpc.aio.UsageError:
                    pass
                except Unavailable as error:
                    why = str(error)
                except TimeoutError:
                    why = f"not reached at {self.endpoint}"
                finally:
                    self._connected = False
                    self._owner.pings(self._peer).lost()
                end = await call.end()
                return end if end.is_refused else end._replace(why=why or end.why)
        except NotTrusted as error:
            return StreamEnd(str(error), True, error)
        except WrongCluster as error:  # the peer accepts this node, but this node rejects the peer
            return StreamEnd(str(error), True)
        except (OSError, Unavailable) as error:
            return StreamEnd(str(error))
        except Exception as error:  # if this task ended, the peer would never be dialled again
            if repr(error) != self._why:
                self._log.exception("peer.failed")
            return StreamEnd(repr(error))

    @staticmethod
    def _closing() -> bool:
        task = asyncio.current_task()
        return task is not None and task.cancelling() > 0

    async def _write_to(self, call: PeerCall, timeout_s: float | None) -> None:
        revoked = f"the certificate of node/{self._peer} was revoked"
        async with asyncio.timeout(timeout_s):
            answer = await call.answer()
        if self._owner.is_revoked(call.peer):  # before ``admit`` trusts its metadata
            raise WrongCluster(revoked)
        if methods.MD_NODE not in answer:
            return
        await self._owner.admit(self._peer, answer)
        self._owner.refused(self._peer, None)
        broken: asyncio.Future[None] = self._loop.create_future()

        def end(error: Unavailable | None) -> None:
            if broken.done():
                return
            if error is None:
                broken.set_result(None)
            else:
                broken.set_exception(error)

        def recheck() -> None:
            if self._owner.is_revoked(call.peer):
                self._stream = None
                end(Unavailable(revoked))

        stream = call.stream(self.flush, end)
        self._connected = True
        self._logged_error = None
        self._why = ""
        self._dropped = 0
        self._log.info("peer.connected", by=stream.by, tls=call.peer.is_tls)
        pings = self._loop.create_task(self._wake_for_pings(self._owner.pings(self._peer)))
        self._stream, self._recheck = stream, recheck
        try:
            recheck()  # it may have been revoked while it was admitted
            self.wake()
            await broken
        finally:
            self._stream = self._recheck = None
            stream.close()
            pings.cancel()

    async def _wake_for_pings(self, pings: PeerPings) -> None:
        while True:
            await asyncio.sleep(max(pings.next_in_s, PING_INTERVAL_S / 10))
            if pings.due:
                self.wake()

    def _serialize(self, messages: list[Message]) -> bytes:
        """Serialize ``messages`` as one ``px.Parcel``.

        Concatenated protobuf messages of one type parse as one merged message. So a parcel is assembled
        from its envelopes' bytes, which are copied only once.
        """
        pieces: list[bytes] = []
        for message in messages:
            packed = self._owner.packed(message)
            pieces += (_ENVELOPE_TAG, _varint(len(packed)), packed)
        return b"".join(pieces)

    def _ping(self) -> bytes:
        """Return a serialized ``px.Parcel`` with the ping or pong that is due; empty if none is."""
        pings = self._owner.pings(self._peer)
        if not pings.due:
            return b""
        stamp = px.Parcel()
        pings.stamp(stamp)
        return stamp.SerializeToString()

    def _lost(self, refused: bool, reason: str) -> None:
        """Trim the queue after a stream has ended, and log the reason unless it is a repeat."""
        self._queue.trim(_OFFLINE_BYTES_MAX)
        self._split_parcel = b""
        self._why, self._is_refused = reason, refused
        event = "peer.refused" if refused else "peer.lost"
        error = reason if refused else event
        if error == self._logged_error:
            return
        self._logged_error = error
        if refused:
            self._log.error(event, reason=reason)
        else:
            self._log.warning(event, reason=reason)
