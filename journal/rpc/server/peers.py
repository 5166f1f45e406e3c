"""Server side of the Exchange RPC, which carries the streams from this node's peers."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager

from journal.rpc import methods
from journal.rpc.http2.call import Call
from journal.rpc.peers.incoming import IncomingStream
from journal.rpc.peers.transport import GrpcTransport
from journal.rpc.server.edge import Edge
from journal.security.policy import Caller

Metadata = tuple[tuple[str, str], ...]


class Peers:
    """Admits peers' streams and hands them to the transport."""

    def __init__(self, edge: Edge, transport: GrpcTransport) -> None:
        self._edge = edge
        self._transport = transport

    def invited(self, invitation: str) -> Callable[[Call], None] | None:
        """Return the receiver (``Call.accept``) for a stream that was invited to the direct port, or None
        if the invitation is unknown."""
        return self._transport.invited(invitation)

    async def serve(self, call: Call, metadata: Mapping[str, str]) -> None:
        """Serve a peer's stream until it ends."""
        async with self._admitted(metadata, call.caller) as (incoming, answer):
            await incoming.receive_by(call, answer)

    @asynccontextmanager
    async def _admitted(
        self, metadata: Mapping[str, str], caller: Caller
    ) -> AsyncIterator[tuple[IncomingStream, Metadata]]:
        """Verify the peer, then yield the receiver for its stream and the response metadata."""
        transport = self._transport
        self._edge.check_allowed(caller, methods.EXCHANGE, None)
        sender = transport.check(metadata, caller)
        await transport.admit(sender, metadata)
        with transport.incoming(sender, metadata.get(methods.MD_ENDPOINT, "")) as incoming:
            yield (
                incoming,
                (
                    (methods.MD_NODE, str(self._edge.node.config.node)),
                    *transport.own_incarnation,
                    *transport.known_of(sender),
                    *self._invitation(incoming, caller),
                ),
            )

    def _invitation(self, incoming: IncomingStream, caller: Caller) -> Metadata:
        """Return the metadata that invites a plaintext peer to the direct port, if there is one."""
        port = self._edge.direct_port
        if not port or caller.is_tls:
            return ()
        return ((methods.MD_DIRECT_PORT, str(port)), (methods.MD_INVITATION, incoming.invitation))
