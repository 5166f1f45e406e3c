"""Ends what a revoked identity has open. What it asks for anew is refused where it comes in (``door``)."""

from __future__ import annotations

from collections.abc import Callable

from journal.commits import interest
from journal.errors import JournalError, Unavailable
from journal.rpc.server.edge import Edge
from journal.security.policy import Caller
from journal.security.records import REVOKED, is_revoked

Disconnect = Callable[[Callable[[Caller], bool], JournalError], None]
"""Ends the connections of the callers that are chosen, with an error."""


class Revocations:
    """Of one node, from when it serves until it does not."""

    def __init__(self, edge: Edge, disconnect: Disconnect) -> None:
        self._edge = edge
        self._disconnect = disconnect
        tails = edge.node.tails
        self._watch = tails.watch(interest([REVOKED]), self._noted, edge.node.space.revision)

    def close(self) -> None:
        self._edge.node.tails.unwatch(self._watch)

    def concern(self, caller: Caller) -> bool:
        """Whether the certificate of a caller was revoked."""
        return caller.identity is not None and is_revoked(self._read, caller.identity, caller.serial)

    def _read(self, key: bytes) -> bytes | None:
        record = self._edge.node.space.get(key)
        return record.value if record is not None else None

    def _noted(self) -> None:
        self._edge.loop.call_soon(self._end)  # not within the node's turn

    def _end(self) -> None:
        self._watch.take()
        self._watch.delivered()
        # Not PermissionDenied, which says that nothing was done: an offer may be on its way to a slot.
        self._disconnect(self.concern, Unavailable("the certificate that this came by was revoked"))
