"""The files of a stored log stream.

A segment is a sequence of frames, only ever appended to. A frame is a batch of lines together with the
collector's state after that batch, so a crash keeps both or neither: no line is stored twice or skipped.
Its header says which places and times it covers, so a reader decompresses only the frames of its page.
"""

import struct
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgpack

from agent.logs.lines import Line

_HEADER = struct.Struct("<QQQQII")


class Frame(NamedTuple):
    """A frame's header, and where its body begins in the file."""

    place: int
    end: int
    first_ms: int
    last_ms: int
    length: int
    checksum: int
    offset: int


class Damaged(Exception):
    """A frame's body does not match its checksum."""


def pack(lines: Sequence[Line], state: Any, end: int, last_ms: int) -> bytes:
    """Return a frame. ``end`` and ``last_ms`` are the stream's after it; ``lines`` may be empty."""
    rows = [(line.place, line.end, line.at_ms, line.data) for line in lines]
    body = zlib.compress(msgpack.packb((rows, state)), 1)
    place, first_ms = (lines[0].place, lines[0].at_ms) if lines else (end, last_ms)
    return _HEADER.pack(place, end, first_ms, last_ms, len(body), zlib.crc32(body)) + body


def frames(data: bytes) -> list[Frame]:
    """Return the complete frames of a segment. One that a crash cut short ends the list."""
    found, offset = [], 0
    while offset + _HEADER.size <= len(data):
        place, end, first_ms, last_ms, length, checksum = _HEADER.unpack_from(data, offset)
        offset += _HEADER.size
        if not length or offset + length > len(data):
            break
        found.append(Frame(place, end, first_ms, last_ms, length, checksum, offset))
        offset += length
    return found


def start_of(path: Path) -> tuple[int, int] | None:
    """Return the place and time at which a segment begins; None if it has no frame."""
    with path.open("rb") as file:
        header = file.read(_HEADER.size)
    if len(header) < _HEADER.size:
        return None
    place, _, first_ms, _, length, _ = _HEADER.unpack(header)
    return (place, first_ms) if length else None


def unpack(data: bytes, frame: Frame) -> tuple[list[list[Any]], Any]:
    """Return a frame's rows, (place, end, time, text) each, and its state. Raises ``Damaged``."""
    body = data[frame.offset : frame.offset + frame.length]
    if zlib.crc32(body) != frame.checksum:
        raise Damaged
    rows, state = msgpack.unpackb(zlib.decompress(body))
    return rows, state
