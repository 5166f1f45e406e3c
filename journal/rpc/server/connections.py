"""The server's connection limit, and admission of further connections once it is reached.

A connection over the limit is not closed at once: it may be a peer's, and its client would not learn why. It
waits in a small overflow pool, from which newer ones evict it. On its first call it replaces an idle
connection, or takes capacity reserved for peers or operators; failing that, the call is rejected with the
limit's name. So leaked connections lock nobody out, and busy ones lock out only other clients. Applications
together get only a part of the clients' connections.
"""

import asyncio
from collections.abc import Collection
from functools import partial
from typing import Protocol, cast

from journal.rpc.call import Call, Trailers
from journal.security.identity import Role
from journal.security.policy import Caller
from journal.util.open_files import ConnectionPool, allowed

LIMIT = "direct_connections_max"
CLIENTS_SHARE = 0.4
"""Clients' fraction of the process's connection budget (``journal.util.open_files``)."""
APPLICATIONS_DIVISOR = 2
"""Applications together may have 1/N of the clients' connections."""
OVERFLOW_MAX, OVERFLOW_SHARE = 128, 1 / 16
PEERS_MAX, PEERS_SHARE = 64, 1 / 16
OPERATORS_MAX, OPERATORS_SHARE = 64, 1 / 32


class ServedConnection(Protocol):
    """A client's connection on either transport, as the dispatcher manages it."""

    caller: Caller
    certificate: bytes
    """The client's, as PEM; empty if it has none."""
    trusted_until: float
    """Expiry of the client's certificate, as Unix time."""
    stream_bytes: int
    """Buffered stream messages: responses blocked by flow control, and requests not yet consumed."""
    done: asyncio.Future[None]
    """Resolved when the connection has ended."""

    @property
    def calls_open(self) -> int: ...

    @property
    def unread_bytes(self) -> int:
        """Response bytes that the client has not read, apart from ``stream_bytes``."""

    @property
    def unflushed_bytes(self) -> int:
        """Bytes written in this loop iteration, which are not yet in ``unread_bytes``."""

    def largest_stream(self) -> Call:
        """Return the call that buffers the most stream messages on this connection."""

    def end_unfinished(self) -> None:
        """Fail the calls whose requests were incomplete at the previous check and still are."""

    def check_alive(self) -> None:
        """Ping a silent client, and disconnect it if it has not answered by the next check."""

    def leave(self, why: str) -> None:
        """Ask the client to reconnect."""

    def dismiss(self, status: int, why: str, trailers: Trailers = ()) -> None:
        """Fail all calls with a gRPC status, and close."""

    def evict(self, why: str) -> None:
        """Close an idle connection to make room for another."""

    def abort(self) -> None:
        """Close without waiting for the client to read anything."""

    def close(self) -> None:
        """Close after the pending responses, because the node stops."""


def sockets_max(clients_max: int) -> int:
    """Return the limit on all of a node's connections: clients, peers, operators and the overflow pool."""
    reserves = (OVERFLOW_MAX, OVERFLOW_SHARE), (PEERS_MAX, PEERS_SHARE), (OPERATORS_MAX, OPERATORS_SHARE)
    return allowed(clients_max, CLIENTS_SHARE) + sum(allowed(*reserve) for reserve in reserves)


class Connections:
    """Connection pools for authenticated clients and peers; without TLS, for all callers."""

    def __init__(self, clients_max: int) -> None:
        self._clients = ConnectionPool(partial(allowed, clients_max, CLIENTS_SHARE), _evict, _is_idle)
        self._applications = ConnectionPool(
            lambda: max(1, self.clients_max // APPLICATIONS_DIVISOR), _evict, _is_idle
        )
        """These are in ``_clients`` too."""
        self._peers = ConnectionPool(partial(allowed, PEERS_MAX, PEERS_SHARE), _evict, _is_idle)
        self._operators = ConnectionPool(partial(allowed, OPERATORS_MAX, OPERATORS_SHARE), _evict, _is_idle)
        self.overflow = ConnectionPool(partial(allowed, OVERFLOW_MAX, OVERFLOW_SHARE), _evict)

    @property
    def clients_max(self) -> int:
        """The effective limit: the configured one, or less if the open-file limit is low."""
        return self._clients.capacity()

    def opened(self, connection: ServedConnection) -> bool:
        """Count a new connection; return whether it is within the limit."""
        is_application = connection.caller.grant is not None
        is_within = not (self._clients.is_full or (is_application and self._applications.is_full))
        if is_within and is_application:
            self._applications.admit(connection)
        (self._clients if is_within else self.overflow).admit(connection)
        return is_within

    def closed(self, connection: ServedConnection) -> None:
        for pool in (self._clients, self._applications, self._peers, self._operators, self.overflow):
            pool.discard(connection)

    def admit(self, call: Call, *, is_of_peers: bool) -> bool:
        """Move a new call's connection out of the overflow pool if needed. Return False if no pool fits."""
        connection = cast(ServedConnection, call.connection)
        if connection not in self.overflow:
            self._clients.touch(connection)
            self._applications.touch(connection)
            return True
        role = call.caller.identity.role if call.caller.identity is not None else None
        pools = [self._clients]
        if role is Role.NODE or (role is None and is_of_peers):
            pools.insert(0, self._peers)
        elif role is Role.OPERATOR:
            pools.append(self._operators)
        elif role is Role.APP and not self._applications.admit(connection):
            return False
        if not any(pool.admit(connection) for pool in pools):
            self._applications.discard(connection)
            return False
        self.overflow.discard(connection)
        return True


def _is_idle(connection: ServedConnection) -> bool:
    return not connection.calls_open and not connection.unread_bytes


def _evict(connection: ServedConnection) -> None:
    connection.evict(f"{LIMIT} is reached: connect again")


def greedy_or_stalled(buffering: Collection[ServedConnection], bytes_max: int) -> ServedConnection:
    """Return the connection that loses a stream because all together buffer over ``bytes_max``. The first
    of ``buffering`` has made no progress for the longest time.

    A healthy reader may briefly hold more than each of many stalled ones. So size counts for little, unless
    some connection takes a large part of the limit.
    """
    most = max(connection.stream_bytes for connection in buffering)
    enough = most * (3 / 4 if most > bytes_max / 8 else 1 / 8)
    return next(connection for connection in buffering if connection.stream_bytes >= enough)
