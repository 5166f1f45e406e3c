"""Closes the connections of revoked identities, and this node's stream to a revoked peer.

New connections are refused on admission (``listener``).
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
"""Minimum interval between scans of all connections, since any writer can trigger one."""

Disconnect = Callable[[Callable[[Caller], bool], JournalError], None]
"""Closes the connections of the callers that match a predicate, with an error."""


class Revocations:
    """Enforces revocations on one node while it is serving."""

    def __init__(self, edge: Edge, transport: GrpcTransport, disconnect: Disconnect) -> None:
        self._edge = edge
        self._transport = transport
        self._disconnect = disconnect
        self._due: asyncio.TimerHandle | None = None
        self._not_before = 0.0
        self._looked_at = edge.node.space.revision
        edge.node.tails.mentions[REVOKED] = self._noted
        transport.exclude(self.is_caller_revoked)

    def close(self) -> None:
        self._edge.node.tails.mentions.pop(REVOKED, None)
        if self._due is not None:
            self._due.cancel()

    def is_caller_revoked(self, caller: Caller) -> bool:
        """Return whether a caller's certificate has been revoked."""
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
        self._transport.exclude(self.is_caller_revoked)
        # Not PermissionDenied, which guarantees that nothing happened: an offer may already be in flight.
        self._disconnect(
            self.is_caller_revoked, Unavailable("the certificate of this connection was revoked")
        )
