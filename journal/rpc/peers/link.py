"""The outgoing stream to one peer, and what waits for it.

* The queue has at most ``peer_queue_bytes_max`` and drops what does not fit (``send_queue``);
* while the peer cannot be reached, only the latest ``_OFFLINE_BYTES_MAX`` are kept: enough
  that the first words of an election are not lost to a connection being made, and what
  is older has been said again by then;
* all that gathered while a write was under way goes out in one parcel; a large message
  travels in parts;
* nothing is written to a peer whose certificate was revoked. It is dialled again every few seconds, and
  may show a new one.
"""

from __future__ import annotations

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
from journal.rpc.peers.calls import End, PeerCall, call_peer
from journal.rpc.peers.outgoing import Stream
from journal.rpc.peers.pulse import PING_INTERVAL_S, Pulse
from journal.rpc.peers.send_queue import SendQueue, is_commit_notice
from journal.security.access import Access
from journal.security.policy import Caller
from journal.status import LinkStatus
from journal.types import NodeId

_OFFLINE_BYTES_MAX = 1024 * 1024
_NEWS_DELAY_S = 0.003
"""How long the news of what was chosen waits for company. Nobody waits for it but readers on other nodes,
and a client that offers again at once brings the next Accept by then: a parcel less each way. Where the
news before had no company for so long, the next does not wait: that client is not there."""
LOOK_S = 1.0
"""How long a peer that may be at one of two places is waited for at the first, and then at the other."""
_RETRY_S = 0.1
_REFUSED_RETRY_S = 3.0

_ENVELOPE_TAG = bytes([px.Parcel.ENVELOPES_FIELD_NUMBER << 3 | 2])
"""Before the length and the bytes of an envelope in a serialized parcel."""


def _varint(number: int) -> bytes:
    """Return ``number`` in protobuf's form: seven bits a byte, the lowest first, the last below 128."""
    packed = bytearray()
    while number > 127:
        packed.append(number & 127 | 128)
        number >>= 7
    packed.append(number)
    return bytes(packed)


class Home(Protocol):
    """What a link asks of the node that it goes out from."""

    @property
    def access(self) -> Access | None:
        """By which identity peers are called; None: plain."""
        ...

    @property
    def own_endpoint(self) -> tuple[tuple[str, str], ...]:
        """The metadata by which the node says where it is reached."""
        ...

    def pulse(self, node: NodeId) -> Pulse:
        """Return the pulse of a peer, which outlives its streams."""
        ...

    def packed(self, message: Message) -> bytes:
        """Return ``message`` as the bytes of an envelope."""
        ...

    async def admit(self, peer: NodeId, metadata: Mapping[str, str | bytes]) -> None:
        """Return when ``peer`` is known as the one that it says it is. Raises ``JournalError``."""
        ...

    def is_revoked(self, peer: Caller) -> bool:
        """Whether the certificate that a peer has shown was revoked."""
        ...

    def refused(self, peer: NodeId, error: JournalError | None) -> None:
        """``peer`` does not take the stream, or (None) takes it."""
        ...


class Link:
    """The outgoing stream to one peer, and what waits for it."""

    def __init__(
        self,
        home: Home,
        peer: NodeId,
        places: tuple[str, ...],
        metadata: tuple[tuple[str, str], ...],
        *,
        queue_bytes_max: int,
        log: FilteringBoundLogger,
    ) -> None:
        self.endpoint = places[0]
        """Where the peer is, or is being looked for."""
        self._places = places
        self._home = home
        self._peer = peer
        self._metadata = metadata
        self._log = log
        self._queue = SendQueue(queue_bytes_max)
        self._connected = False
        self._trouble: str | None = None  # what was logged last, so that it is logged once
        self._dropped = 0
        self._dropped_ever = 0
        self._why = "not reached yet"
        self._is_refused = False
        self._stream: Stream | None = None
        """While it may be written to."""
        self._recheck: Callable[[], None] | None = None
        """Ends that stream if the certificate at its other end was revoked."""
        self._large = b""
        """The serialized parcel that is being written in parts."""
        self._due = False
        """Whether what is queued is to be written now."""
        self._news_timer: asyncio.TimerHandle | None = None
        self._news_at = 0.0
        self._company = True
        """Whether the latest news was followed by more within ``_NEWS_DELAY_S``, waiting or not."""
        self._loop = asyncio.get_running_loop()
        self._task = self._loop.create_task(self._run())

    def may_stay(self, places: tuple[str, ...]) -> bool:
        """Whether the link will do now that the peer may be at ``places``: one that stands at any of them."""
        if self._connected and self.endpoint in places:
            self._places = places
        return self._places == places

    def put(self, message: Message) -> None:
        """Queue a message, or drop it (or, while offline, an older one). ``flush`` when all are queued."""
        if not self._connected:
            self._queue.trim(_OFFLINE_BYTES_MAX - message_bytes(message))
        if not self._queue.put(message):
            self._drop()
            return
        now = self._loop.time()
        if not is_commit_notice(message):
            self._company = now - self._news_at < _NEWS_DELAY_S
            self._due = True
            return
        self._news_at = now
        if not self._company:
            self._due = True
        elif self._news_timer is None:
            self._news_timer = self._loop.call_later(_NEWS_DELAY_S, self._without_company)

    def _without_company(self) -> None:
        self._company = False
        self.wake()

    def wake(self) -> None:
        """There is something to write."""
        self._due = True
        self.flush()

    def flush(self) -> None:
        """Begin to write what is due, within this very call. What is due while a write is under way goes
        behind it, in one parcel."""
        while self._stream is not None and self._stream.is_ready:
            parcel = self._next_parcel()
            if parcel is None:
                return
            self._stream.send(parcel)

    def _next_parcel(self) -> bytes | None:
        """Return what is to be written next, None where nothing is due."""
        if not self._due:
            self._dropped = 0
            return None
        if self._large and (ping := self._ping()):
            return ping
        messages, part, parts = self._queue.take()
        self._due = bool(self._queue)
        if self._news_timer is not None:
            self._news_timer.cancel()
            self._news_timer = None
        if parts == 1:
            return self._serialize(messages) + self._ping() or None
        if part == 0:
            self._large = self._serialize(messages)
        whole, more = self._large, part + 1 < parts
        if not more:
            self._large = b""
        piece = whole[len(whole) * part // parts : len(whole) * (part + 1) // parts]
        return px.Parcel(part=piece, more=more).SerializeToString()

    def status(self) -> LinkStatus:
        pulse = self._home.pulse(self._peer)
        return LinkStatus(
            connected=self._connected,
            heard_ago_s=pulse.heard_ago_s,
            round_trip_s=pulse.round_trip_s,
            why=self._why,
            queue_bytes=self._queue.bytes,
            dropped=self._dropped_ever,
            round_trips=pulse.round_trips,
            is_refused=self._is_refused and not self._connected,
        )

    def _drop(self) -> None:
        if self._dropped == 0:
            self._log.warning("peer.queue_full", bytes=self._queue.bytes)
        self._dropped += 1
        self._dropped_ever += 1

    def end_if_revoked(self) -> None:
        """Write nothing more, from this call on, if the peer's certificate was revoked."""
        if self._recheck is not None:
            self._recheck()

    def close(self) -> None:
        self._task.cancel()
        if self._news_timer is not None:
            self._news_timer.cancel()

    async def closed(self) -> None:
        """Wait until the stream is closed."""
        await asyncio.wait([self._task])

    async def _run(self) -> None:
        for attempt in count():
            self.endpoint = self._places[attempt % len(self._places)]
            end = await self._attempt()
            self._lost(end.is_refused, end.why)
            if end.said is not None:
                self._home.refused(self._peer, end.said)
            await asyncio.sleep(_REFUSED_RETRY_S if end.is_refused else _RETRY_S)

    async def _attempt(self) -> End:
        """Have a stream for as long as it lasts; return why it ended."""
        metadata = (*self._metadata, *self._home.own_endpoint)
        why = ""
        try:
            async with call_peer(self._peer, self.endpoint, metadata, self._home.access, self._log) as call:
                try:
                    await self._write_to(call, LOOK_S if len(self._places) > 1 else None)
                except asyncio.CancelledError:  # gRPC raises it where a call has ended
                    if self._closing():
                        raise
                except (grpc.RpcError, asyncio.InvalidStateError, grpc.aio.UsageError):
                    pass
                except Unavailable as error:
                    why = str(error)
                except TimeoutError:
                    why = f"not reached at {self.endpoint}"
                finally:
                    self._connected = False
                    self._home.pulse(self._peer).lost()
                end = await call.end()
                return end if end.is_refused else end._replace(why=why or end.why)
        except NotTrusted as error:
            return End(str(error), True, error)
        except WrongCluster as error:  # the peer takes this node, but this node does not take it
            return End(str(error), True)
        except (OSError, Unavailable) as error:
            return End(str(error))
        except Exception as error:  # if this task ended, the peer would never be dialled again
            if repr(error) != self._why:
                self._log.exception("peer.failed")
            return End(repr(error))

    @staticmethod
    def _closing() -> bool:
        task = asyncio.current_task()
        return task is not None and task.cancelling() > 0

    async def _write_to(self, call: PeerCall, patience_s: float | None) -> None:
        revoked = f"the certificate of node/{self._peer} was revoked"
        async with asyncio.timeout(patience_s):
            answer = await call.answer()
        if self._home.is_revoked(call.peer):  # before ``admit`` believes what it says
            raise WrongCluster(revoked)
        if methods.MD_NODE not in answer:
            return
        await self._home.admit(self._peer, answer)
        self._home.refused(self._peer, None)
        broken: asyncio.Future[None] = self._loop.create_future()

        def end(error: Unavailable | None) -> None:
            if broken.done():
                return
            if error is None:
                broken.set_result(None)
            else:
                broken.set_exception(error)

        def recheck() -> None:
            if self._home.is_revoked(call.peer):
                self._stream = None
                end(Unavailable(revoked))

        stream = await call.stream(answer, self.flush, end)
        self._connected = True
        self._trouble = None
        self._why = ""
        self._dropped = 0
        self._log.info("peer.connected", by=stream.by)
        pings = self._loop.create_task(self._wake_for_pings(self._home.pulse(self._peer)))
        self._stream, self._recheck = stream, recheck
        try:
            recheck()  # it may have been revoked while it was admitted
            self.wake()
            await broken
        finally:
            self._stream = self._recheck = None
            stream.close()
            pings.cancel()

    async def _wake_for_pings(self, pulse: Pulse) -> None:
        while True:
            await asyncio.sleep(max(pulse.next_in_s, PING_INTERVAL_S / 10))
            if pulse.due:
                self.wake()

    def _serialize(self, messages: list[Message]) -> bytes:
        """Return a parcel of ``messages``.

        Serialized messages of one type, one behind the other, are one message with the fields of all: so a
        parcel is put together from its envelopes' bytes, which are copied once.
        """
        pieces: list[bytes] = []
        for message in messages:
            packed = self._home.packed(message)
            pieces += (_ENVELOPE_TAG, _varint(len(packed)), packed)
        return b"".join(pieces)

    def _ping(self) -> bytes:
        """Return a parcel with the ping or pong that is due; empty if none is."""
        pulse = self._home.pulse(self._peer)
        if not pulse.due:
            return b""
        stamp = px.Parcel()
        pulse.stamp(stamp)
        return stamp.SerializeToString()

    def _lost(self, refused: bool, reason: str) -> None:
        """Forget what waited for a connection that is gone, and say once why it went."""
        self._queue.trim(_OFFLINE_BYTES_MAX)
        self._large = b""
        self._why, self._is_refused = reason, refused
        event = "peer.refused" if refused else "peer.lost"
        trouble = reason if refused else event
        if trouble == self._trouble:
            return
        self._trouble = trouble
        if refused:
            self._log.error(event, reason=reason)
        else:
            self._log.warning(event, reason=reason)
