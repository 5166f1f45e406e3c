"""Decompression of request messages: gzip and deflate, as grpcio's server accepts.

A message of a few kilobytes may expand to gigabytes, and a thousand of them may arrive in one read. So the
output is capped at the message size limit, and each loop iteration decompresses only one message.
"""

import asyncio
import zlib
from collections import deque
from collections.abc import Callable

from journal.rpc.call import Call
from journal.rpc.http2.frames import MESSAGE_PREFIX_BYTES

PLAIN = "identity"
_WINDOW_BITS = {"deflate": zlib.MAX_WBITS, "gzip": 16 + zlib.MAX_WBITS}
ENCODINGS = (PLAIN, *_WINDOW_BITS)
"""The supported values of ``grpc-encoding``."""
_RESOURCE_EXHAUSTED, _INTERNAL = 8, 13  # gRPC status codes


class DecompressionError(Exception):
    """A message cannot be decompressed; ``status`` is the gRPC status to respond with."""

    def __init__(self, status: int, why: str) -> None:
        super().__init__(why)
        self.status = status


def unpacked(encoding: str, data: bytes | memoryview, bytes_max: int) -> bytes:
    """Decompress ``data`` to at most ``bytes_max`` bytes. Raises ``DecompressionError``."""
    if encoding not in _WINDOW_BITS:
        raise DecompressionError(
            _INTERNAL, "a message is marked as compressed, but the call has no grpc-encoding"
        )
    if not data:
        return b""
    decompressor = zlib.decompressobj(_WINDOW_BITS[encoding])
    try:
        message = decompressor.decompress(data, bytes_max + 1)
    except zlib.error as error:
        raise DecompressionError(_INTERNAL, f"a message is invalid {encoding}: {error}") from None
    if len(message) > bytes_max:
        why = f"a message unpacks to more than the {bytes_max} bytes that are allowed"
        raise DecompressionError(_RESOURCE_EXHAUSTED, why)
    if not decompressor.eof or decompressor.unused_data:
        raise DecompressionError(
            _INTERNAL, f"a message is invalid {encoding}: truncated, or with trailing data"
        )
    return message


class Decompressor:
    """Decompresses the messages of all connections, in order, one per loop iteration."""

    def __init__(self, loop: asyncio.AbstractEventLoop, bytes_max: int) -> None:
        self._loop = loop
        self._bytes_max = bytes_max
        self._waiting: deque[tuple[Call, bytes, Callable[[bytes], None]]] = deque()
        self._is_due = False

    def unpack(self, call: Call, data: bytes, done: Callable[[bytes], None]) -> None:
        """Decompress ``data``, a message with its prefix, and pass the result to ``done``. Invalid data
        fails the call. ``done`` is not called if the call is over."""
        self._waiting.append((call, data, done))
        self._schedule_next()

    def _schedule_next(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._next)

    def _next(self) -> None:
        self._is_due = False
        while self._waiting:
            call, data, done = self._waiting.popleft()
            if not call.is_over:
                self._decompress(call, data, done)
                break
        if self._waiting:
            self._schedule_next()

    def _decompress(self, call: Call, data: bytes, done: Callable[[bytes], None]) -> None:
        try:
            with memoryview(data) as view:
                message = unpacked(call.encoding, view[MESSAGE_PREFIX_BYTES:], self._bytes_max)
        except DecompressionError as error:
            call.abandon(error.status, str(error))
        else:
            done(message)
