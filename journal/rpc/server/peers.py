"""Server side of the Exchange RPC, which carries the streams from this node's peers."""

from collections.abc import Mapping

from journal.rpc import methods
from journal.rpc.call import Call
from journal.rpc.peers.transport import GrpcTransport
from journal.rpc.server.edge import Edge


class Peers:
    """Admits peers' streams and hands them to the transport."""

    def __init__(self, edge: Edge, transport: GrpcTransport) -> None:
        self._edge = edge
        self._transport = transport

    async def serve(self, call: Call, metadata: Mapping[str, str]) -> None:
        """Verify a peer, and serve its stream until it ends."""
        transport = self._transport
        self._edge.check_allowed(call.caller, methods.EXCHANGE, None)
        sender = transport.check(metadata, call.caller)
        await transport.admit(sender, metadata)
        with transport.incoming(sender, metadata.get(methods.MD_ENDPOINT, "")) as incoming:
            node = (methods.MD_NODE, str(self._edge.node.config.node))
            await incoming.receive_by(call, (node, *transport.own_incarnation, *transport.known_of(sender)))
