"""Inspection of a server's dispatcher and its connections."""

from typing import Any

from journal.offers import Offer, Put
from journal.rpc.http2.on_trio import TrioConnection
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.dispatch import Dispatcher
from journal.rpc.server.server import Server
from tests.journal.rpc.harness import Served, batch

A_PUT = Offer(mutations=(Put(b"key", b"value"),))
SUBMIT = pb.SubmitRequest(packed=batch(A_PUT))


def dispatcher_of(server: Server) -> Dispatcher:
    assert server._dispatcher is not None
    return server._dispatcher


def connections_of(server: Server) -> list[Any]:
    """Return the connections that are registered with a server's dispatcher."""
    return list(dispatcher_of(server)._connections)


def is_idle(server: Server) -> bool:
    """Return whether a server's dispatcher holds no call and counts no buffered bytes."""
    dispatcher = dispatcher_of(server)
    held_bytes = dispatcher._held_bytes or dispatcher._stream_bytes
    return not (dispatcher._calls or dispatcher._waiting or held_bytes or dispatcher._answers)


def client_socket(here: Served) -> TrioConnection | None:
    """Return the current HTTP/2 connection of ``here.connection``, which must use the built-in transport."""
    return here.connection._link._socket


def other_connections(here: Served) -> set[Any]:
    """Return the built-in server's connections, except that of ``here.connection``."""
    own = client_socket(here)
    own_address = own._socket.getsockname() if own is not None else None
    return {connection for connection in connections_of(here.server) if connection.peer_name != own_address}
