"""TCP keepalive for the long connections of sessions and volume copies."""

import socket

import trio

IDLE_S, AGAIN_S, TRIES = 15, 5, 4
"""A connection that is idle for ``IDLE_S`` is probed every ``AGAIN_S``, ``TRIES`` times."""


def notice_loss(stream: trio.abc.Stream) -> None:
    """Have a connection fail once the other machine has gone without a word, though nothing is sent."""
    if isinstance(stream, trio.SSLStream):
        stream = stream.transport_stream
    if isinstance(stream, trio.SocketStream):
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, IDLE_S)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, AGAIN_S)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, TRIES)
