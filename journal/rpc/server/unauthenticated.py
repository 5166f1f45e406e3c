"""Connections that lack a required certificate, or whose certificate is not valid in this cluster.

They may only receive the reason for their refusal, or join the cluster (over TLS, without a certificate).
They have their own limits, so they take no capacity from other callers.
"""

import time
from typing import NamedTuple, cast

from journal.rpc.call import Call
from journal.rpc.server.connections import ServedConnection
from journal.util.open_files import allowed

UNAUTHENTICATED_MAX, UNAUTHENTICATED_SHARE = 128, 1 / 16
"""Cap on unauthenticated connections; the oldest is dropped for a new one."""
UNAUTHENTICATED_LIFETIME_S = 30.0
"""Age from which an unauthenticated connection is closed at the next periodic check."""
UNAUTHENTICATED_CALLS_MAX = 8
"""Open calls allowed on one unauthenticated connection."""
UNAUTHENTICATED_REQUEST_BYTES_MAX = 64 * 1024


class _Unauthenticated(NamedTuple):
    why: str
    """The reason to refuse all its calls; empty if it may join."""
    since: float


class UnauthenticatedConnections:
    """Tracks a node's unauthenticated connections and enforces their limits."""

    def __init__(self) -> None:
        self._connections: dict[ServedConnection, _Unauthenticated] = {}

    def opened(self, connection: ServedConnection, why: str) -> None:
        """Track a connection. ``why`` is the reason to refuse all its calls; empty if it may join."""
        if len(self._connections) >= allowed(UNAUTHENTICATED_MAX, UNAUTHENTICATED_SHARE):
            oldest = next(iter(self._connections))
            del self._connections[oldest]
            oldest.abort()
        self._connections[connection] = _Unauthenticated(why, time.monotonic())

    def __len__(self) -> int:
        return len(self._connections)

    def __contains__(self, connection: ServedConnection) -> bool:
        return connection in self._connections

    def closed(self, connection: ServedConnection) -> None:
        self._connections.pop(connection, None)

    def refusal(self, call: Call) -> str:
        """Return the reason to refuse a new call; empty if it is allowed or its connection is not tracked."""
        connection = cast(ServedConnection, call.connection)
        tracked = self._connections.get(connection)
        if tracked is None:
            return ""
        if tracked.why:
            return tracked.why
        is_busy = connection.calls_open > UNAUTHENTICATED_CALLS_MAX
        return f"{call.caller} may have {UNAUTHENTICATED_CALLS_MAX} calls open" if is_busy else ""

    def is_too_large(self, call: Call) -> bool:
        """Return whether an unauthenticated caller's request has exceeded the size limit."""
        connection = cast(ServedConnection, call.connection)
        return call.held > UNAUTHENTICATED_REQUEST_BYTES_MAX and connection in self

    def end_old(self) -> None:
        """Close the connections older than ``UNAUTHENTICATED_LIFETIME_S``."""
        since = time.monotonic() - UNAUTHENTICATED_LIFETIME_S
        for connection, tracked in list(self._connections.items()):
            if tracked.since < since:
                connection.leave("connections without an identity are closed")
