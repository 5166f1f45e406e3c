"""Encoding and decoding of HTTP/2 frames (RFC 9113) and of gRPC responses."""

import binascii
from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from struct import Struct
lazy from urllib.parse import unquote

from hpack import Encoder, NeverIndexedHeaderTuple

from journal.rpc.http2.table import UPDATES_BYTES_MAX

Header = tuple[bytes, bytes]

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""The client connection preface."""

HEADER = Struct(">HBBBI")
"""A frame's header: length (its upper 16 bits, its lower 8), type, flags, stream."""
HEADER_BYTES = 9
FRAME_BYTES_MAX = 16_384
"""HTTP/2's default limit on a frame's payload, which we never raise."""
WINDOW_MAX = 2**31 - 1
DEFAULT_WINDOW_BYTES = 65_535

DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS = range(5)
PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(5, 10)
"""Frame types."""

END_STREAM = ACK = 0x1
END_HEADERS = 0x4
PADDED = 0x8
WITH_PRIORITY = 0x20

HEADER_TABLE_SIZE, ENABLE_PUSH, MAX_CONCURRENT_STREAMS = 1, 2, 3
INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE, MAX_HEADER_LIST_SIZE = 4, 5, 6
"""The identifiers of SETTINGS parameters."""

MESSAGE_PREFIX_BYTES = 5
"""Size of a gRPC message's prefix: a compression flag and the length."""


class Code(IntEnum):
    """The HTTP/2 error codes in RST_STREAM and GOAWAY frames."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    ENHANCE_YOUR_CALM = 11


class Http2Error(Exception):
    """A protocol error by the remote end, fatal to the connection."""

    def __init__(self, code: Code, why: str) -> None:
        super().__init__(why)
        self.code = code


_SETTINGS_BOUNDS = {
    ENABLE_PUSH: (0, 1, Code.PROTOCOL_ERROR),
    INITIAL_WINDOW_SIZE: (0, WINDOW_MAX, Code.FLOW_CONTROL_ERROR),
    MAX_FRAME_SIZE: (FRAME_BYTES_MAX, 2**24 - 1, Code.PROTOCOL_ERROR),
}
"""Minimum and maximum of some settings, and the error code for a value outside them."""


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    length = len(payload)
    return HEADER.pack(length >> 8, length & 0xFF, kind, flags, stream) + payload


def settings(values: dict[int, int]) -> bytes:
    packed = b"".join(key.to_bytes(2, "big") + value.to_bytes(4, "big") for key, value in values.items())
    return frame(SETTINGS, 0, 0, packed)


def unpack_settings(payload: bytes) -> Iterator[tuple[int, int]]:
    """Yield each (identifier, value) of a SETTINGS frame. Raises ``Http2Error`` for an invalid one."""
    if len(payload) % 6:
        raise Http2Error(Code.FRAME_SIZE_ERROR, "SETTINGS has a wrong length")
    for offset in range(0, len(payload), 6):
        setting = int.from_bytes(payload[offset : offset + 2], "big")
        value = int.from_bytes(payload[offset + 2 : offset + 6], "big")
        if setting in _SETTINGS_BOUNDS:
            minimum, maximum, code = _SETTINGS_BOUNDS[setting]
            if not minimum <= value <= maximum:
                raise Http2Error(code, f"setting {setting} is {value}, not {minimum} to {maximum}")
        yield setting, value


def window_update(stream: int, more: int) -> bytes:
    return frame(WINDOW_UPDATE, 0, stream, more.to_bytes(4, "big"))


def reset(stream: int, code: Code) -> bytes:
    return frame(RST_STREAM, 0, stream, code.to_bytes(4, "big"))


def goaway(last_stream: int, code: Code, why: str = "") -> bytes:
    payload = last_stream.to_bytes(4, "big") + code.to_bytes(4, "big") + why.encode()[:_TEXT_BYTES_MAX]
    return frame(GOAWAY, 0, 0, payload)


def unpadded(flags: int, payload: bytes) -> bytes:
    """Return the payload of a DATA or HEADERS frame without its padding. Raises ``Http2Error``."""
    if not flags & PADDED:
        return payload
    end = len(payload) - payload[0] if payload else 0
    if end < 1:
        raise Http2Error(Code.PROTOCOL_ERROR, "more padding than there is payload")
    return payload[1:end]


def pack_headers(fields: Iterable[Header]) -> bytes:
    """Encode a header block without the HPACK dynamic table, so that it is valid on any connection."""
    return Encoder().encode([NeverIndexedHeaderTuple(*header) for header in fields], huffman=False)


def headers(stream: int, block: bytes, *, is_last: bool) -> bytes:
    """Split a header block into HEADERS and CONTINUATION frames, leaving room for HPACK size updates."""
    size = FRAME_BYTES_MAX - UPDATES_BYTES_MAX
    parts = [block[offset : offset + size] for offset in range(0, len(block), size)] or [b""]
    last = len(parts) - 1
    return b"".join(
        frame(
            CONTINUATION if number else HEADERS,
            (END_STREAM if is_last and not number else 0) | (END_HEADERS if number == last else 0),
            stream,
            part,
        )
        for number, part in enumerate(parts)
    )


def with_updates(updates: bytes, data: bytes) -> bytes:
    """Insert HPACK table size ``updates`` at the start of the HEADERS frame that ``data`` begins with."""
    upper, lower, kind, flags, stream = HEADER.unpack_from(data)
    length = (upper << 8 | lower) + len(updates)
    return HEADER.pack(length >> 8, length & 0xFF, kind, flags, stream) + updates + data[HEADER_BYTES:]


def pieces(stream: int, data: bytes | memoryview, *, is_last: bool) -> bytes:
    """Split ``data``, which must not be empty, into DATA frames. ``is_last`` sets END_STREAM on the last."""
    parts: list[bytes | memoryview] = []
    size, view = len(data), memoryview(data)  # copied once: it may be large
    for offset in range(0, size, FRAME_BYTES_MAX):
        end = min(offset + FRAME_BYTES_MAX, size)
        flags = END_STREAM if is_last and end == size else 0
        parts += (HEADER.pack(end - offset >> 8, end - offset & 0xFF, DATA, flags, stream), view[offset:end])
    return b"".join(parts)


# -- gRPC responses -------------------------------------------------------------------------

_HEAD = [(b":status", b"200"), (b"content-type", b"application/grpc")]
_HEAD_BLOCK = pack_headers(_HEAD)
_OK_BLOCK = pack_headers([(b"grpc-status", b"0")])
_REPLY_HEAD = frame(HEADERS, END_HEADERS, 0, _HEAD_BLOCK)[:5], _HEAD_BLOCK  # before and after the stream id
_REPLY_TAIL = frame(HEADERS, END_HEADERS | END_STREAM, 0, _OK_BLOCK)[:5], _OK_BLOCK
_DATA_HEAD = Struct(">HBBBIBI")
"""A DATA frame's header, and the prefix of the message in it."""
_TEXT_BYTES_MAX, _TRAILERS_BYTES_MAX = 1_024, 4 * 1_024
"""Limits on a failure's message (up to three times as long once percent-encoded) and on its trailers.
Headers of 8 KiB or more make the client end the call, or the connection and all its other calls."""


def is_one_message(data: bytes) -> bool:
    """Return whether ``data`` is exactly one gRPC message, with its five-byte length prefix."""
    length = len(data) - MESSAGE_PREFIX_BYTES
    return length >= 0 and int.from_bytes(data[1:MESSAGE_PREFIX_BYTES], "big") == length


def plain(data: bytes | memoryview) -> bytes:
    """Strip the length prefix from a gRPC message. Raises ``Http2Error`` if the message is compressed."""
    if data[0]:
        raise Http2Error(Code.INTERNAL_ERROR, "the message is compressed, but no encoding was declared")
    return bytes(data[MESSAGE_PREFIX_BYTES:])


def messages(part: bytearray, take: Callable[[memoryview], bytes] = plain) -> Iterator[bytes]:
    """Remove and yield the complete gRPC messages at the front of the buffer ``part``. ``take`` converts
    each, length prefix included, to the yielded value. Raises ``Http2Error``."""
    while len(part) >= MESSAGE_PREFIX_BYTES:
        end = MESSAGE_PREFIX_BYTES + int.from_bytes(part[1:MESSAGE_PREFIX_BYTES], "big")
        if len(part) < end:
            return
        with memoryview(part) as view:  # copied once: it may be large
            message = take(view[:end])
        del part[:end]
        yield message


def message_prefix(length: int) -> bytes:
    """Return the five-byte prefix of an uncompressed gRPC message of ``length`` bytes."""
    return b"\0" + length.to_bytes(4, "big")


def reply_head(stream: int, metadata: Iterable[tuple[str, str]] = ()) -> bytes:
    """Return the frames of a response's initial headers."""
    more = [(name.encode(), _metadata_value(name, value)) for name, value in metadata]
    if not more:
        return frame(HEADERS, END_HEADERS, stream, _HEAD_BLOCK)
    return headers(stream, pack_headers([*_HEAD, *more]), is_last=False)


def reply_tail(stream: int) -> bytes:
    """Return the trailers frame of a successful call."""
    return frame(HEADERS, END_HEADERS | END_STREAM, stream, _OK_BLOCK)


def whole_reply(stream: int, message: bytes) -> bytes:
    """Return the headers, DATA and trailers frames of a unary response whose message fits into one frame."""
    number, length = stream.to_bytes(4, "big"), len(message)
    size = length + MESSAGE_PREFIX_BYTES
    return b"".join(
        (
            _REPLY_HEAD[0],
            number,
            _REPLY_HEAD[1],
            _DATA_HEAD.pack(size >> 8, size & 0xFF, DATA, 0, stream, 0, length),
            message,
            _REPLY_TAIL[0],
            number,
            _REPLY_TAIL[1],
        )
    )


def whole_message(stream: int, message: bytes) -> tuple[bytes, ...]:
    """Return the DATA frames that carry one message of a streamed response, with its length prefix, as parts
    to be joined. A short message is not copied, because many tails send the same one at once."""
    length = len(message)
    size = min(length + MESSAGE_PREFIX_BYTES, FRAME_BYTES_MAX)
    end = size - MESSAGE_PREFIX_BYTES
    head = _DATA_HEAD.pack(size >> 8, size & 0xFF, DATA, 0, stream, 0, length)
    if end == length:
        return head, message
    return head, message[:end], pieces(stream, memoryview(message)[end:], is_last=False)


def failure(
    stream: int,
    status: int,
    message: str,
    trailers: Iterable[tuple[str, str | bytes]] = (),
    *,
    has_begun: bool = False,
) -> bytes:
    """Return the frames that fail a call with a gRPC status: the trailers, plus the response headers unless
    those are sent (``has_begun``). An overlong message is truncated, and overlong trailers are omitted."""
    text = message.encode()[:_TEXT_BYTES_MAX].decode(errors="ignore")
    fields = [
        *(() if has_begun else _HEAD),
        (b"grpc-status", b"%d" % status),
        (b"grpc-message", _percent_encoded(text)),
    ]
    bytes_left = _TRAILERS_BYTES_MAX
    for name, value in trailers:
        header = name.encode(), _metadata_value(name, value)
        size = len(header[0]) + len(header[1])
        if size <= bytes_left:
            bytes_left -= size
            fields.append(header)
    return headers(stream, pack_headers(fields), is_last=True)


def http_failure(stream: int, status: int) -> bytes:
    """Return the response to a request that is not a gRPC call."""
    return headers(stream, pack_headers([(b":status", b"%d" % status)]), is_last=True)


def _percent_encoded(text: str) -> bytes:
    return b"".join(
        bytes((byte,)) if 0x20 <= byte <= 0x7E and byte != 0x25 else b"%%%02X" % byte
        for byte in text.encode()
    )


def percent_decoded(text: str) -> str:
    """Decode a ``grpc-message``, leaving invalid escapes as they are."""
    if "%" not in text:
        return text

    return unquote(text, errors="replace")


def metadata_of(name: str, value: str) -> str | bytes:
    """Decode a metadata value, which is base64 if its name ends in ``-bin``. Raises ``Http2Error``."""
    if not name.endswith("-bin"):
        return value
    try:
        return binascii.a2b_base64(value + "=" * (-len(value) % 4), strict_mode=True)
    except ValueError:
        raise Http2Error(Code.PROTOCOL_ERROR, f"{name} is not valid base64") from None


def _metadata_value(name: str, value: str | bytes) -> bytes:
    raw = value.encode() if isinstance(value, str) else value
    return binascii.b2a_base64(raw, newline=False).rstrip(b"=") if name.endswith("-bin") else raw
