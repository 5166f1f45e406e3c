"""Async wrappers through which a handler reads and writes a call's streams."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

import grpc.aio

from journal.rpc.call import Call
from journal.rpc.http2.compression import Decompressor
from journal.rpc.http2.frames import MESSAGE_PREFIX_BYTES
from journal.security.policy import Caller


class ResponseWriter:
    """The object through which a handler writes a streamed response; implements ``edge.Writer``."""

    def __init__(self, call: Call) -> None:
        self._call = call

    @property
    def caller(self) -> Caller:
        return self._call.caller

    async def write(self, message: Any) -> None:
        data = message if isinstance(message, bytes) else message.SerializeToString()
        if self._call.send(data):
            await asyncio.sleep(0)  # yield to other tasks even if flow control never blocks
        else:
            await self._call.drained()


class Http2BidiStream(ResponseWriter):
    """A bidirectional streaming call; implements ``edge.BidiStream``.

    Messages that the handler has not read are buffered here, bounded by the stream's receive window.
    """

    def __init__(self, call: Call, decode: Callable[[bytes], Any], unpacker: Decompressor) -> None:
        super().__init__(call)
        self._decode = decode
        self._decompressor = unpacker
        self._messages: deque[bytes] = deque()
        self._has_ended = False
        self._wakeup: asyncio.Future[None] | None = None
        call.pace(self._received, self._finished)

    def _received(self, data: bytes) -> None:
        self._messages.append(data)
        self._wake()

    def _finished(self) -> None:
        self._has_ended = True
        self._wake()

    def _wake(self) -> None:
        if self._wakeup is not None and not self._wakeup.done():
            self._wakeup.set_result(None)

    async def send_initial_metadata(self, metadata: Iterable[tuple[str, str]], /) -> None:
        self._call.begin(metadata)

    async def read(self) -> Any:
        """Return the next request message, decoded, or ``grpc.aio.EOF`` once the client has sent its last."""
        if self._messages:
            await asyncio.sleep(0)  # yield to other tasks even if messages are buffered
        while not self._messages:
            if self._has_ended:
                return grpc.aio.EOF
            self._wakeup = asyncio.get_running_loop().create_future()
            await self._wakeup
        data = self._messages.popleft()
        self._call.taken(data)
        return self._decode(await self._decompress(data) if data[0] else data[MESSAGE_PREFIX_BYTES:])

    async def _decompress(self, data: bytes) -> bytes:
        unpacked: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        def done(message: bytes) -> None:
            if not unpacked.done():  # done: the handler was cancelled
                unpacked.set_result(message)

        self._decompressor.unpack(self._call, data, done)
        return await unpacked
