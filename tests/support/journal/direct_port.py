"""Inspection of a server's direct port, and of a client's connection to it."""

from __future__ import annotations

from journal.offers import Offer, Put
from journal.rpc.http2.on_trio import TrioConnection
from journal.rpc.http2.server import Connection
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.dispatch import Dispatcher
from journal.rpc.server.server import Server
from tests.journal.rpc.harness import Served, batch

A_PUT = Offer(mutations=(Put(b"key", b"value"),))
SUBMIT = pb.SubmitRequest(packed=batch(A_PUT))


def listener_of(server: Server) -> Dispatcher:
    assert server._dispatcher is not None
    return server._dispatcher


def at_direct_port(server: Server) -> list[Connection]:
    """Return the open connections to the direct port."""
    open_ones = [each for each in listener_of(server)._connections if each._transport is not None]
    return [each for each in open_ones if each._transport.get_extra_info("sockname")[1] == server.direct_port]


def is_idle(server: Server) -> bool:
    """Return whether the listener holds no state of any call."""
    listener = listener_of(server)
    held = listener._held_bytes or listener._stream_bytes
    return not (listener._calls or listener._waiting or held or listener._answers)


def others_of(here: Served) -> set[Connection]:
    """Return the connections to the direct port, except that of ``here.connection``."""
    own = here.connection._direct._socket
    name = own._socket.getsockname() if own is not None else None
    return {one for one in at_direct_port(here.server) if one.peer_name != name}


def direct_of(here: Served) -> TrioConnection | None:
    return here.connection._direct._socket
