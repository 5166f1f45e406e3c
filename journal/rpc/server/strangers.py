"""Connections of who shows no identity where one is needed, or one that does not count here.

They are told why nothing is done for them, or may join the cluster (by TLS, without a certificate): so much,
and nothing that takes room from others.
"""

from __future__ import annotations

import time
from typing import NamedTuple, cast

from journal.open_files import allowed
from journal.rpc.http2.call import Call, Carrier
from journal.rpc.http2.server import Connection

STRANGERS_MAX, STRANGERS_SHARE = 128, 1 / 16
"""Their connections; whoever has been here longest makes room for the next."""
STRANGER_S = 30.0
"""How long each of them lasts at least, if it does not have to make room."""
STRANGER_CALLS_MAX = 8
"""Calls that one of them may have open."""
STRANGER_REQUEST_BYTES_MAX = 64 * 1024


class _Stranger(NamedTuple):
    why: str
    """Nothing is done for it; empty: it may join."""
    since: float


class Strangers:
    """See the module."""

    def __init__(self) -> None:
        self._found: dict[Carrier, _Stranger] = {}

    def opened(self, connection: Connection, why: str) -> None:
        """``why``: nothing is done for it. Empty: it may join."""
        if len(self._found) >= allowed(STRANGERS_MAX, STRANGERS_SHARE):
            longest = next(iter(self._found))
            del self._found[longest]
            cast(Connection, longest).abort()
        self._found[connection] = _Stranger(why, time.monotonic())

    def __len__(self) -> int:
        return len(self._found)

    def __contains__(self, connection: Connection) -> bool:
        return connection in self._found

    def closed(self, connection: Connection) -> None:
        self._found.pop(connection, None)

    def refusal(self, call: Call) -> str:
        """Return why a call that has begun is not served; empty: it is, or is no stranger's."""
        stranger = self._found.get(call.connection)
        if stranger is None:
            return ""
        if stranger.why:
            return stranger.why
        is_busy = cast(Connection, call.connection).calls_open > STRANGER_CALLS_MAX
        return f"{call.caller} may have {STRANGER_CALLS_MAX} calls open" if is_busy else ""

    def is_too_large(self, call: Call) -> bool:
        """Whether more has come of a request than a stranger may ask for."""
        return call.held > STRANGER_REQUEST_BYTES_MAX and call.connection in self._found

    def end_old(self) -> None:
        """End the connections that have lasted long enough."""
        since = time.monotonic() - STRANGER_S
        for connection, stranger in list(self._found.items()):
            if stranger.since < since:
                cast(Connection, connection).leave("connections without an identity are closed")
