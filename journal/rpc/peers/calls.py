"""Opening a stream to a peer, and reporting why it ended.

Nodes with identities use the built-in HTTP/2 over TLS, straight to the peer's endpoint. Otherwise grpcio
opens the stream, and the parcels go to the peer's direct port if it has one (``outgoing``).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any, NamedTuple, Protocol

import grpc
import grpc.aio
from structlog.typing import FilteringBoundLogger

from journal.connection import NotTrusted
from journal.errors import JournalError, Unavailable
from journal.rpc import methods
from journal.rpc.channels import channel_options
from journal.rpc.client.failures import error_of
from journal.rpc.errors import Status, error_of_call
from journal.rpc.http2.on_asyncio import AsyncioConnection
from journal.rpc.http2.tls import ClientTlsSession, PlaintextServer
from journal.rpc.pb import paxos_pb2 as px
from journal.rpc.peers.outgoing import DirectStream, Ended, GrpcStream, Stream
from journal.security.access import Access
from journal.security.credentials import caller_by
from journal.security.identity import is_node
from journal.security.policy import NOBODY, Caller
from journal.types import NodeId
from journal.util.endpoints import host_of

DIAL_S = 2.5
"""Time limit for connecting to a peer and completing the TLS handshake."""

Metadata = tuple[tuple[str, str], ...]
Answer = Mapping[str, str | bytes]

_REFUSALS = frozenset((Status.FAILED_PRECONDITION, Status.UNIMPLEMENTED, Status.PERMISSION_DENIED))
"""Statuses with which a peer rejects a stream, and would reject an immediate retry too."""


class StreamEnd(NamedTuple):
    """The reason that a stream ended."""

    why: str
    is_refused: bool = False
    """True if one node rejected the other, so an immediate retry is pointless."""
    said: JournalError | None = None
    """The error with which the peer rejected this node, if any."""


class PeerCall(Protocol):
    """An Exchange call to a peer, which may not have accepted it yet."""

    peer: Caller
    """The identity in the remote end's certificate; ``NOBODY`` on a plaintext connection."""

    async def answer(self) -> Answer:
        """Return the peer's response metadata, which lacks ``MD_NODE`` if it rejects the stream."""
        ...

    async def stream(self, answer: Answer, ready: Callable[[], None], ended: Ended) -> Stream:
        """Return the stream to write parcels to."""
        ...

    async def end(self) -> StreamEnd:
        """End the call if it is still open, and return why it ended."""
        ...


@asynccontextmanager
async def call_peer(
    peer: NodeId, endpoint: str, metadata: Metadata, access: Access | None, log: FilteringBoundLogger
) -> AsyncIterator[PeerCall]:
    """Open an Exchange call to a peer. ``access`` holds this node's credentials; None means plaintext.

    Raises ``NotTrusted`` if either node distrusts the other, ``Unavailable`` or ``OSError``.
    """
    secure = await _call_by_tls(peer, endpoint, metadata, access) if access is not None else None
    if secure is not None:
        try:
            yield secure
        finally:
            secure.close()
        return
    # Use a new channel each time: it tries to connect at once, whereas the old one would first wait
    # out its backoff.
    async with grpc.aio.insecure_channel(endpoint, options=channel_options()) as channel:
        yield GrpcioPeerCall(channel, endpoint, metadata, log)


class GrpcioPeerCall:
    """A ``PeerCall`` over grpcio, in plaintext."""

    peer = NOBODY

    def __init__(
        self, channel: grpc.aio.Channel, endpoint: str, metadata: Metadata, log: FilteringBoundLogger
    ) -> None:
        exchange: Any = channel.stream_stream(
            methods.EXCHANGE.path,
            request_serializer=None,  # parcels are bytes already
            response_deserializer=px.Empty.FromString,
        )
        self._call = exchange(metadata=metadata, wait_for_ready=True)
        self._endpoint = endpoint
        self._cluster = dict(metadata)[methods.MD_CLUSTER]
        self._log = log

    async def answer(self) -> Answer:
        accepted = dict(await self._call.initial_metadata() or ())
        if methods.MD_NODE not in accepted:
            await self._call.code()  # rejected: the status with the reason follows the metadata
        return accepted

    async def stream(self, answer: Answer, ready: Callable[[], None], ended: Ended) -> Stream:
        """Return a stream to the peer's direct port if it has a reachable one, otherwise grpcio's stream."""
        self._call.add_done_callback(lambda _call: ended(None))
        port, invitation = answer.get(methods.MD_DIRECT_PORT), answer.get(methods.MD_INVITATION)
        if port and invitation:
            metadata = ((methods.MD_CLUSTER, self._cluster), (methods.MD_INVITATION, str(invitation)))
            try:
                return await DirectStream.open(host_of(self._endpoint), int(port), metadata, ready, ended)
            except (OSError, ValueError, Unavailable) as error:
                self._log.warning("peer.direct_port_unreached", port=port, reason=str(error))
        return GrpcStream(self._call, ready, ended)

    async def end(self) -> StreamEnd:
        self._call.cancel()
        status, details = await self._call.code(), await self._call.details()
        trailing = await self._call.trailing_metadata()
        why = f"{details or 'the stream ended'} ({status.name})"
        if Status(status.value[0]) not in _REFUSALS:
            return StreamEnd(why)
        return StreamEnd(why, True, error_of_call(status, details, trailing, self._endpoint))


class TlsPeerCall:
    """A ``PeerCall`` over the built-in HTTP/2, with TLS."""

    def __init__(self, dialed: AsyncioConnection, peer: Caller, endpoint: str, metadata: Metadata) -> None:
        self.peer = peer
        self._endpoint = endpoint
        self._stream = DirectStream(dialed, endpoint, metadata)
        self._stream.by = "TLS"

    async def answer(self) -> Answer:
        try:
            return await self._stream.accepted
        except Unavailable:
            return {}

    async def stream(self, _answer: Answer, ready: Callable[[], None], ended: Ended) -> Stream:
        self._stream.set_callbacks(ready, ended)
        return self._stream

    async def end(self) -> StreamEnd:
        failure = self._stream.failure
        if failure is None:
            return StreamEnd("the stream ended")
        trouble = self._stream.trouble
        if isinstance(trouble, NotTrusted):
            return StreamEnd(str(trouble), True, trouble)
        if failure.status not in _REFUSALS:
            return StreamEnd(failure.text)
        return StreamEnd(failure.text, True, error_of(failure, self._endpoint))

    def close(self) -> None:
        self._stream.close()


async def _call_by_tls(peer: NodeId, endpoint: str, metadata: Metadata, access: Access) -> TlsPeerCall | None:
    """Open the call over TLS. Return None if the peer has no TLS and plaintext is allowed."""
    try:
        async with asyncio.timeout(DIAL_S):
            dialed = await AsyncioConnection.through(ClientTlsSession(access.credentials, endpoint), endpoint)
    except PlaintextServer as plain:
        plain.check_allowed(access, endpoint)
        return None
    except TimeoutError:
        raise Unavailable(f"{endpoint} was not reached within {DIAL_S:g} s") from None
    presented = caller_by(dialed.certificate, endpoint)
    if not is_node(presented.identity, peer):
        dialed.close()
        raise NotTrusted(f"{endpoint}: found {presented.identity}, expected node {peer}")
    return TlsPeerCall(dialed, presented, endpoint, metadata)
