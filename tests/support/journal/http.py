"""Helpers that send raw HTTP/1.1 requests over TCP and return the response bytes."""

import trio

GOOD = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n"


async def connected(port: int) -> trio.SocketStream:
    return await trio.open_tcp_stream("127.0.0.1", port)


async def said(stream: trio.SocketStream, data: bytes) -> bytes:
    """Send ``data`` and return the first bytes received; empty if the connection is closed."""
    try:
        if data:
            await stream.send_all(data)
        return bytes(await stream.receive_some(4096))
    except trio.BrokenResourceError:
        return b""


async def ask(port: int, request: str) -> str:
    """Send ``request`` on a new connection, and return everything received until the server closes it."""
    async with await connected(port) as stream:
        await stream.send_all(request.replace("\n", "\r\n").encode())
        return b"".join([chunk async for chunk in stream]).decode()


def request(path: str, method: str = "GET", more: str = "") -> str:
    return f"{method} {path} HTTP/1.1\nhost: here\n{more}connection: close\n\n"
