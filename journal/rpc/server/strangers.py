"""Connections that lack a required certificate, or whose certificate is not valid in this cluster.

They may only receive the reason for their refusal, or join the cluster (over TLS, without a certificate).
They have their own limits, so they take no capacity from other callers.
"""

from __future__ import annotations

import time
from typing import NamedTuple, cast

from journal.open_files import allowed
from journal.rpc.http2.call import Call, Carrier
from journal.rpc.http2.server import Connection

STRANGERS_MAX, STRANGERS_SHARE = 128, 1 / 16
"""Cap on these connections; the oldest is dropped for a new one."""
STRANGER_S = 30.0
"""Minimum lifetime of such a connection, unless it is dropped for a new one."""
STRANGER_CALLS_MAX = 8
"""Open calls allowed on one such connection."""
STRANGER_REQUEST_BYTES_MAX = 64 * 1024


class _Stranger(NamedTuple):
    why: str
    """The reason to refuse all its calls; empty if it may join."""
    since: float


class Strangers:
    """Tracks a node's unauthenticated connections and enforces their limits."""

    def __init__(self) -> None:
        self._found: dict[Carrier, _Stranger] = {}

    def opened(self, connection: Connection, why: str) -> None:
        """Track a connection. ``why`` is the reason to refuse all its calls; empty if it may join."""
        if len(self._found) >= allowed(STRANGERS_MAX, STRANGERS_SHARE):
            oldest = next(iter(self._found))
            del self._found[oldest]
            cast(Connection, oldest).abort()
        self._found[connection] = _Stranger(why, time.monotonic())

    def __len__(self) -> int:
        return len(self._found)

    def __contains__(self, connection: Connection) -> bool:
        return connection in self._found

    def closed(self, connection: Connection) -> None:
        self._found.pop(connection, None)

    def refusal(self, call: Call) -> str:
        """Return the reason to refuse a new call; empty if it is allowed or its connection is not tracked."""
        stranger = self._found.get(call.connection)
        if stranger is None:
            return ""
        if stranger.why:
            return stranger.why
        is_busy = cast(Connection, call.connection).calls_open > STRANGER_CALLS_MAX
        return f"{call.caller} may have {STRANGER_CALLS_MAX} calls open" if is_busy else ""

    def is_too_large(self, call: Call) -> bool:
        """Return whether an unauthenticated caller's request has exceeded the size limit."""
        return call.held > STRANGER_REQUEST_BYTES_MAX and call.connection in self._found

    def end_old(self) -> None:
        """Close the connections older than ``STRANGER_S``."""
        since = time.monotonic() - STRANGER_S
        for connection, stranger in list(self._found.items()):
            if stranger.since < since:
                cast(Connection, connection).leave("connections without an identity are closed")
