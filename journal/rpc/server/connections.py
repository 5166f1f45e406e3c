"""The server's connection limit, and admission of further connections once it is reached.

A connection over the limit is not closed at once: it may be a peer's, and its client would not learn why. It
waits in a small overflow pool, from which newer ones evict it. On its first call it replaces an idle
connection, or takes capacity reserved for peers or operators; failing that, the call is rejected with the
limit's name. So leaked connections lock nobody out, and busy ones lock out only other clients.
"""

from __future__ import annotations

from functools import partial
from typing import cast

from journal.rpc.http2.call import Call
from journal.rpc.http2.server import Connection
from journal.security.identity import Role
from journal.util.open_files import ConnectionPool, allowed

LIMIT = "direct_connections_max"
CLIENTS_SHARE = 0.4
"""Clients' fraction of the process's connection budget (``journal.util.open_files``)."""
OVERFLOW_MAX, OVERFLOW_SHARE = 128, 1 / 16
PEERS_MAX, PEERS_SHARE = 64, 1 / 16
OPERATORS_MAX, OPERATORS_SHARE = 64, 1 / 32


class Connections:
    """Connection pools for authenticated clients and peers; without TLS, for all callers."""

    def __init__(self, clients_max: int) -> None:
        self._clients = ConnectionPool(partial(allowed, clients_max, CLIENTS_SHARE), _evict, _is_idle)
        self._peers = ConnectionPool(partial(allowed, PEERS_MAX, PEERS_SHARE), _evict, _is_idle)
        self._operators = ConnectionPool(partial(allowed, OPERATORS_MAX, OPERATORS_SHARE), _evict, _is_idle)
        self.overflow = ConnectionPool(partial(allowed, OVERFLOW_MAX, OVERFLOW_SHARE), _evict)

    @property
    def clients_max(self) -> int:
        """The effective limit: the configured one, or less if the open-file limit is low."""
        return self._clients.capacity()

    def opened(self, connection: Connection) -> bool:
        """Count a new connection; return whether it is within the limit."""
        is_within = not self._clients.is_full
        (self._clients if is_within else self.overflow).admit(connection)
        return is_within

    def closed(self, connection: Connection) -> None:
        for pool in (self._clients, self._peers, self._operators, self.overflow):
            pool.discard(connection)

    def admit(self, call: Call, *, is_of_peers: bool) -> bool:
        """Move a new call's connection out of the overflow pool if needed. Return False if no pool fits."""
        connection = cast(Connection, call.connection)
        if connection not in self.overflow:
            self._clients.touch(connection)
            return True
        role = call.caller.identity.role if call.caller.identity is not None else None
        pools = [self._clients]
        if role is Role.NODE or (role is None and is_of_peers):
            pools.insert(0, self._peers)
        elif role is Role.OPERATOR:
            pools.append(self._operators)
        if not any(pool.admit(connection) for pool in pools):
            return False
        self.overflow.discard(connection)
        return True


def _is_idle(connection: Connection) -> bool:
    return not connection.calls_open and not connection.unread_bytes


def _evict(connection: Connection) -> None:
    connection.evict(f"{LIMIT} is reached: connect again")
