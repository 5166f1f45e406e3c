"""Lets a test play the server, frame by frame, against the built-in HTTP/2 client."""

from journal.rpc.http2 import frames
from journal.rpc.http2.client import Failure, Http2Client, headers_of
from journal.rpc.http2.frames import DATA, END_STREAM

BLOCK = headers_of("/a.Service/Method", "host:1", [("synod-cluster", "c")])
SETTLED = frames.settings({frames.INITIAL_WINDOW_SIZE: 1 << 20}) + frames.window_update(0, 1 << 20)


class CallerUnderTest:
    """An HTTP/2 client under test, with the bytes that it wrote and the outcomes of its calls."""

    def __init__(self, *first: bytes) -> None:
        self.out = b""
        self.closing: list[str] = []
        self.got: dict[int, list[bytes]] = {}
        self.ended: dict[int, Failure | None] = {}
        self.accepted: list[int] = []
        self.caller = Http2Client(self._write, self.closing.append)
        self.caller.begin()
        self.out = b""
        self.hear(*first)
        self.out = b""

    def _write(self, data: bytes) -> None:
        self.out += data

    def hear(self, *parts: bytes) -> None:
        self.caller.data_received(b"".join(parts))

    def call(self, message: bytes | None) -> int:
        number = self.caller._next_stream
        got: list[bytes] = []
        self.got[number] = got
        made = self.caller.call(
            BLOCK,
            message,
            got.append,
            lambda failure: self.ended.__setitem__(number, failure),
            lambda _head: self.accepted.append(number),
        )
        assert made is not None
        return number

    def frames(self) -> list[tuple[int, int, int, bytes]]:
        """Return the frames written so far, and clear them."""
        parsed, offset, data = [], 0, self.out
        while offset < len(data):
            upper, lower, kind, flags, stream = frames.HEADER.unpack_from(data, offset)
            end = offset + frames.HEADER_BYTES + (upper << 8 | lower)
            parsed.append((kind, flags, stream, data[offset + frames.HEADER_BYTES : end]))
            offset = end
        self.out = b""
        return parsed

    def data(self) -> tuple[bytes, bool]:
        """Return the payload of the DATA frames written, and whether the last one ends its stream."""
        found = [one for one in self.frames() if one[0] == DATA]
        assert all(len(payload) <= frames.FRAME_BYTES_MAX for *_rest, payload in found)
        assert not any(flags & END_STREAM for _kind, flags, *_rest in found[:-1])
        return b"".join(payload for *_rest, payload in found), bool(found and found[-1][1] & END_STREAM)


def framed(message: bytes) -> bytes:
    return frames.message_prefix(len(message)) + message
