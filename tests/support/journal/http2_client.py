"""A raw HTTP/2 client for testing the built-in server frame by frame."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
from hpack import Decoder

from journal.rpc import methods
from journal.rpc.http2 import frames
from journal.rpc.http2.frames import (
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    SETTINGS,
    WINDOW_UPDATE,
    Code,
    frame,
    pack_headers,
)
from journal.rpc.pb import journal_pb2 as pb
from tests.journal.rpc.harness import Served

BEGIN = frames.PREFACE + frame(SETTINGS, 0, 0)
VALUE = bytes(range(256)) * 200


def head(
    path: str = methods.GET.path, *, method: str = "POST", content_type: str = "application/grpc"
) -> bytes:
    fields = {
        ":method": method,
        ":scheme": "http",
        ":path": path,
        "content-type": content_type,
        "te": "trailers",
    }
    return pack_headers([(name.encode(), value.encode()) for name, value in fields.items()])


def message(data: bytes) -> bytes:
    return frames.message_prefix(len(data)) + data


GET_REQUEST = message(pb.GetRequest(keys=[b"key"]).SerializeToString())


def call(stream: int, body: bytes = GET_REQUEST, block: bytes = head()) -> bytes:
    return frame(HEADERS, END_HEADERS, stream, block) + frame(DATA, END_STREAM, stream, body)


A_TAIL = call(1, message(pb.TailRequest().SerializeToString()), head(methods.TAIL.path))
"""The frames that start a Tail call on stream 1, for tests that need a long-running call."""


class Client:
    """An HTTP/2 client connection on which the test writes every byte itself."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self.stream = stream
        self._data = b""
        self._decoder = Decoder(1 << 20)

    async def send(self, *parts: bytes) -> None:
        await self.stream.send_all(b"".join(parts))

    async def frame(self, *, but: tuple[int, ...] = (SETTINGS, WINDOW_UPDATE)) -> tuple[int, int, int, bytes]:
        """Return the next frame as (kind, flags, stream, payload), skipping the kinds in ``but``."""
        while True:
            found = await self._frame()
            if found[0] not in but:
                return found

    async def _frame(self) -> tuple[int, int, int, bytes]:
        await self._fill(frames.HEADER_BYTES)
        upper, lower, kind, flags, stream = frames.HEADER.unpack_from(self._data)
        end = frames.HEADER_BYTES + (upper << 8 | lower)
        await self._fill(end)
        payload, self._data = self._data[frames.HEADER_BYTES : end], self._data[end:]
        return kind, flags, stream, payload

    async def _fill(self, size: int) -> None:
        while len(self._data) < size:
            more = await self.stream.receive_some()
            if not more:
                raise EOFError
            self._data += more

    def headers(self, block: bytes) -> dict[str, str]:
        return {name.decode(): value.decode() for name, value in self._decoder.decode(block, raw=True)}

    async def reply(self, stream: int) -> tuple[bytes, str]:
        """Return the message of a call's reply and its gRPC status."""
        fields, data = {}, b""
        while "grpc-status" not in fields:
            kind, _flags, frame_stream, payload = await self.frame()
            assert frame_stream == stream
            if kind == HEADERS:
                fields.update(self.headers(payload))
            else:
                assert kind == DATA
                data += payload
        assert fields[":status"] == "200" and fields["content-type"] == "application/grpc"
        if data:
            assert data[:5] == frames.message_prefix(len(data) - 5)
        return data[5:], fields["grpc-status"]

    async def value(self, stream: int) -> bytes:
        """Return the value that a Get of one key was answered with."""
        data, status = await self.reply(stream)
        assert status == "0"
        (record,) = pb.GetReply.FromString(data).records
        return record.value

    async def hung_up(self) -> Code:
        """Wait for GOAWAY and the end of the connection; return the error code."""
        kind, _flags, stream, payload = await self.frame()
        assert (kind, stream) == (GOAWAY, 0)
        with pytest.raises((EOFError, trio.BrokenResourceError)):
            await self.frame()
        return Code(int.from_bytes(payload[4:8], "big"))


@asynccontextmanager
async def client_of(here: Served, *begin: bytes) -> AsyncIterator[Client]:
    """Connect to a node's main port and send ``begin``, by default the preface and empty settings."""
    stream = await trio.open_tcp_stream("127.0.0.1", here.server.port)
    async with stream:
        client = Client(stream)
        await client.send(*(begin or (BEGIN,)))
        yield client


async def status_of(client: Client) -> str:
    """Read a HEADERS frame and return its gRPC status, or "none" if it has no status."""
    kind, _flags, _stream, payload = await client.frame()
    assert kind == HEADERS
    return client.headers(payload).get("grpc-status", "none")


def more(stream: int, by: int) -> bytes:
    return frames.window_update(stream, by)
