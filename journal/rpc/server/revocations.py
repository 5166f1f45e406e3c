"""Ends what a revoked identity has open, and this node's stream to it if it is a peer.

What it asks for anew is refused where it comes in (``door``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from journal.errors import JournalError, Unavailable
from journal.offers import prefix_range
from journal.rpc.peers.transport import GrpcTransport
from journal.rpc.server.edge import Edge
from journal.security.policy import Caller
from journal.security.records import REVOKED, is_revoked

PAUSE_S = 0.1
"""Between two looks at all connections: anybody who writes may cause one."""

Disconnect = Callable[[Callable[[Caller], bool], JournalError], None]
"""Ends the connections of the callers that are chosen, with an error."""


class Revocations:
    """Of one node, from when it serves until it does not."""

    def __init__(self, edge: Edge, transport: GrpcTransport, disconnect: Disconnect) -> None:
        self._edge = edge
        self._transport = transport
        self._disconnect = disconnect
        self._due: asyncio.TimerHandle | None = None
        self._not_before = 0.0
        self._looked_at = edge.node.space.revision
        edge.node.tails.mentions[REVOKED] = self._noted
        transport.exclude(self.concern)

    def close(self) -> None:
        self._edge.node.tails.mentions.pop(REVOKED, None)
        if self._due is not None:
            self._due.cancel()

    def concern(self, caller: Caller) -> bool:
        """Whether the certificate of a caller was revoked."""
        return caller.identity is not None and is_revoked(self._read, caller.identity, caller.serial)

    def _read(self, key: bytes) -> bytes | None:
        record = self._edge.node.space.get(key)
        return record.value if record is not None else None

    def _noted(self) -> None:
        if self._due is None:
            self._due = self._edge.loop.call_at(self._not_before, self._end)  # not within the node's turn

    def _end(self) -> None:
        self._due, self._not_before = None, self._edge.loop.time() + PAUSE_S
        space = self._edge.node.space
        since, self._looked_at = self._looked_at, space.revision
        if space.is_unchanged([prefix_range(REVOKED)], since):  # each renewal has a condition on such a key
            return
        self._transport.exclude(self.concern)
        # Not PermissionDenied, which says that nothing was done: an offer may be on its way to a slot.
        self._disconnect(self.concern, Unavailable("the certificate of this connection was revoked"))
