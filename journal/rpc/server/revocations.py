"""Closes the connections of revoked identities, and this node's stream to a revoked peer.

New connections are refused on admission (``listener``).
"""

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
        self._checked_revision = edge.node.space.revision
        edge.node.tails.mentions[REVOKED] = self._schedule_check
        transport.exclude(self.is_caller_revoked)

    def close(self) -> None:
        self._edge.node.tails.mentions.pop(REVOKED, None)
        if self._due is not None:
            self._due.cancel()

    def is_caller_revoked(self, caller: Caller) -> bool:
        return caller.identity is not None and is_revoked(self._read, caller.identity, caller.serial)

    def _read(self, key: bytes) -> bytes | None:
        record = self._edge.node.space.get(key)
        return record.value if record is not None else None

    def _schedule_check(self) -> None:
        if self._due is None:
            # Deferred, because the node calls this from within its loop.
            self._due = self._edge.loop.call_at(self._not_before, self._disconnect_revoked)

    def _disconnect_revoked(self) -> None:
        self._due, self._not_before = None, self._edge.loop.time() + PAUSE_S
        space = self._edge.node.space
        since, self._checked_revision = self._checked_revision, space.revision
        if space.is_unchanged([prefix_range(REVOKED)], since):  # each renewal has a condition on such a key
            return
        self._transport.exclude(self.is_caller_revoked)
        # Not PermissionDenied, which guarantees that nothing happened: an offer may already be in flight.
        error = Unavailable("the certificate of this connection was revoked")
        self._disconnect(self.is_caller_revoked, error)
