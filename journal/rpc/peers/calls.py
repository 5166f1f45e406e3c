"""Opening a stream to a peer over either transport, and reporting why it ended."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, closing
from itertools import count
from typing import Any, NamedTuple, Protocol

import grpc
import grpc.aio

from journal.connection import NotSent, NotTrusted
from journal.errors import JournalError, Unavailable
from journal.rpc import grpcio_tls, methods
from journal.rpc.errors import Status, error_of, error_of_call
from journal.rpc.http2.on_asyncio import AsyncioConnection
from journal.rpc.http2.tls import ClientTlsSession, PlaintextServer
from journal.rpc.peers.outgoing import BuiltinStream, Ended, GrpcStream, Stream
from journal.security.access import Access
from journal.security.credentials import caller_by
from journal.security.identity import is_node
from journal.security.policy import NOBODY, Caller
from journal.types import NodeId
from journal.util.endpoints import host_port
from journal.util.transports import GRPCIO

DIAL_S = 2.5
"""Time limit for connecting to a peer and completing the TLS handshake."""

Metadata = tuple[tuple[str, str], ...]
Answer = Mapping[str, str | bytes]

_REFUSALS = frozenset((Status.FAILED_PRECONDITION, Status.UNIMPLEMENTED, Status.PERMISSION_DENIED))
"""Statuses with which a peer rejects a stream, and would reject an immediate retry too."""
_channel_numbers = count()


class StreamEnd(NamedTuple):
    """The reason that a stream to a peer ended."""

    why: str
    is_refused: bool = False
    """True if one node rejected the other, so an immediate retry is pointless."""
    said: JournalError | None = None
    """The error with which the peer rejected this node, if any."""
    is_hung_up: bool = False
    """True if the port accepted a grpcio channel, but no handshake completed. Retries then back off."""


class PeerCall(Protocol):
    """An Exchange call to a peer, which may not have accepted it yet."""

    peer: Caller
    """The identity in the remote end's certificate; ``NOBODY`` on a plaintext connection."""

    async def answer(self) -> Answer:
        """Return the peer's response metadata, which lacks ``MD_NODE`` if it rejects the stream."""

    def stream(self, ready: Callable[[], None], ended: Ended) -> Stream:
        """Return the stream to write Paxos messages to."""

    async def end(self) -> StreamEnd:
        """End the call if it is still open, and return why it ended."""


@asynccontextmanager
async def call_peer(
    transport: str, peer: NodeId, endpoint: str, metadata: Metadata, access: Access | None
) -> AsyncIterator[PeerCall]:
    """Open an Exchange call to a peer. ``access`` holds this node's credentials; None means plaintext.

    Raises ``NotTrusted`` if either node distrusts the other, ``Unavailable`` or ``OSError``.
    """
    dialing = _probe(endpoint) if transport == GRPCIO else _dial(peer, endpoint, metadata, access)
    try:
        async with asyncio.timeout(DIAL_S):
            call = await dialing
    except TimeoutError:
        raise Unavailable(f"{endpoint} was not reached within {DIAL_S:g} s") from None
    if call is not None:
        with closing(call):
            yield call
        return
    # A new channel connects at once, whereas an old one would first wait out its backoff. The resolver
    # ignores the query, which makes the target unique for ``server_certificate``.
    target = f"dns:///{endpoint}?channel={next(_channel_numbers)}"
    files = grpcio_tls.client_files(access)
    async with grpcio_tls.open_channel(grpc.aio, target, files, to_peer=True) as channel:
        yield GrpcioPeerCall(channel, endpoint, metadata, peer, tls_target=target if files else "")


class GrpcioPeerCall:
    """A ``PeerCall`` over grpcio. ``tls_target`` is the channel's target if it uses TLS, otherwise empty."""

    peer = NOBODY

    def __init__(
        self, channel: grpc.aio.Channel, endpoint: str, metadata: Metadata, node: NodeId, *, tls_target: str
    ) -> None:
        self._call: Any = channel.stream_stream(methods.EXCHANGE.path)(metadata=metadata)
        self._endpoint = endpoint
        self._node = node
        self._tls_target = tls_target

    async def answer(self) -> Answer:
        accepted = dict(await self._call.initial_metadata() or ())
        # If the peer rejects the stream, the status with the reason follows the metadata.
        is_answered = methods.MD_NODE in accepted or (await self._call.code()).value[0] in _REFUSALS
        if is_answered and self._tls_target:  # a rejection, too, counts only if it is from that peer
            certificate = grpcio_tls.server_certificate(self._tls_target)
            if certificate is None:
                raise ConnectionError(f"{self._endpoint}: grpcio does not report the peer's certificate")
            self.peer = _verified(grpcio_tls.read_certificate(certificate, self._endpoint)[0], self._node)
        return accepted

    def stream(self, ready: Callable[[], None], ended: Ended) -> Stream:
        self._call.add_done_callback(lambda _call: ended(None))
        return GrpcStream(self._call, ready, ended)

    async def end(self) -> StreamEnd:
        self._call.cancel()
        status, details = await self._call.code(), await self._call.details()
        error = error_of_call(status, details, await self._call.trailing_metadata(), self._endpoint)
        if isinstance(error, NotTrusted):
            return StreamEnd(str(error), True, error)
        if isinstance(error, NotSent):
            return StreamEnd(str(error), is_hung_up=True)
        is_refused = status.value[0] in _REFUSALS
        return StreamEnd(details or "the stream ended", is_refused, error if is_refused else None)


class BuiltinPeerCall:
    """A ``PeerCall`` over the built-in HTTP/2."""

    def __init__(self, dialed: AsyncioConnection, peer: Caller, endpoint: str, metadata: Metadata) -> None:
        self.peer = peer
        self._endpoint = endpoint
        self._stream = BuiltinStream(dialed, endpoint, metadata)

    async def answer(self) -> Answer:
        try:
            return await self._stream.accepted
        except Unavailable:
            return {}

    def stream(self, ready: Callable[[], None], ended: Ended) -> Stream:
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


async def _probe(endpoint: str) -> None:
    """Raise ``OSError`` if nothing listens. This saves a channel, for each of which grpcio keeps memory."""
    (await asyncio.get_running_loop().create_connection(asyncio.Protocol, *host_port(endpoint)))[0].close()


async def _dial(peer: NodeId, endpoint: str, metadata: Metadata, access: Access | None) -> BuiltinPeerCall:
    """Connect with the built-in HTTP/2: over TLS, or in plaintext if either node lacks TLS and may do so."""
    if access is not None:
        try:
            return await _dial_tls(peer, endpoint, metadata, access)
        except PlaintextServer as no_tls:
            no_tls.check_allowed(access, endpoint)
    return BuiltinPeerCall(await AsyncioConnection.to(*host_port(endpoint)), NOBODY, endpoint, metadata)


async def _dial_tls(peer: NodeId, endpoint: str, metadata: Metadata, access: Access) -> BuiltinPeerCall:
    dialed = await AsyncioConnection.through(ClientTlsSession(access.credentials, endpoint), endpoint)
    try:
        presented = _verified(caller_by(dialed.certificate, endpoint), peer)
    except NotTrusted:
        dialed.close()
        raise
    return BuiltinPeerCall(dialed, presented, endpoint, metadata)


def _verified(presented: Caller, expected: NodeId) -> Caller:
    """Return the owner of a server's certificate, or raise ``NotTrusted`` if it is not the expected node."""
    if not is_node(presented.identity, expected):
        raise NotTrusted(f"{presented.address}: found {presented.identity}, expected node {expected}")
    return presented
