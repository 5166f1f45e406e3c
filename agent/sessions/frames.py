"""The framing protocol of an exec session, used after the HTTP upgrade. PURE.

A frame is a byte for its kind, four for its length (big-endian), and its data:

============  ==========  ==================================================================================
``INPUT``     to agent    for the command to read; empty: that was all
``SIZE``      to agent    rows and columns of the terminal, two bytes each
``INTERRUPT``  to agent   Ctrl-C where there is no terminal, which makes that itself
``OUTPUT``    from agent  what the command wrote
``ERRORS``    from agent  what it wrote to its standard error
``TAKEN``     from agent  so many bytes of input (four bytes) have been read; see ``AHEAD_MAX``
``EXIT``      from agent  the last one: the exit code, four bytes
``FAILED``    from agent  the last one: why the command was not run, or did not come to its end
============  ==========  ==================================================================================

Neither end believes the other one: what is no frame, or too much, ends the session.
"""

import struct
from collections.abc import Iterator
from enum import IntEnum
from typing import NamedTuple

PROTOCOL = "synod-session"
"""As HTTP's ``Upgrade`` names it."""
DATA_MAX = 64 * 1024
"""Bytes of a frame's data."""
AHEAD_MAX = 256 * 1024
"""Bytes of input that may be under way and not be taken. So an agent can always hear what else is said,
and that nobody is there any more, though the command reads nothing."""

_HEAD = struct.Struct(">BI")
_SIZE = struct.Struct(">HH")
_NUMBER = struct.Struct(">I")


class Kind(IntEnum):
    INPUT = 0
    SIZE = 1
    INTERRUPT = 2
    OUTPUT = 16
    ERRORS = 17
    TAKEN = 18
    EXIT = 19
    FAILED = 20


TO_AGENT = frozenset({Kind.INPUT, Kind.SIZE, Kind.INTERRUPT})
FROM_AGENT = frozenset(Kind) - TO_AGENT
_LENGTHS = {Kind.SIZE: _SIZE.size, Kind.INTERRUPT: 0, Kind.TAKEN: _NUMBER.size, Kind.EXIT: _NUMBER.size}


class FrameInvalid(ValueError):
    """What the other end sent is none of its frames."""


class Frame(NamedTuple):
    kind: Kind
    data: bytes = b""

    def pack(self) -> bytes:
        return _HEAD.pack(self.kind, len(self.data)) + self.data

    @property
    def number(self) -> int:
        """Of ``TAKEN`` and ``EXIT``."""
        value: int = _NUMBER.unpack(self.data)[0]
        return value

    @property
    def size(self) -> tuple[int, int]:
        """Rows and columns."""
        rows, columns = _SIZE.unpack(self.data)
        return rows, columns


def numbered(kind: Kind, number: int) -> Frame:
    return Frame(kind, _NUMBER.pack(number & 0xFFFFFFFF))


def sized(rows: int, columns: int) -> Frame:
    return Frame(Kind.SIZE, _SIZE.pack(min(rows, 0xFFFF), min(columns, 0xFFFF)))


class Frames:
    """Takes a stream apart that has frames of some kinds only."""

    def __init__(self, kinds: frozenset[Kind]) -> None:
        self._kinds = kinds
        self._buffer = bytearray()

    def feed(self, data: bytes | bytearray) -> Iterator[Frame]:
        """Yield what is whole by now. Raises ``FrameInvalid``."""
        buffer = self._buffer
        buffer += data
        while len(buffer) >= _HEAD.size:
            number, length = _HEAD.unpack_from(buffer)
            if number not in self._kinds:
                raise FrameInvalid(f"unexpected frame of kind {number}")
            kind = Kind(number)
            if length > DATA_MAX or length != _LENGTHS.get(kind, length):
                raise FrameInvalid(f"invalid length {length} for a frame {kind.name}")
            end = _HEAD.size + length
            if len(buffer) < end:
                return
            frame = Frame(kind, bytes(buffer[_HEAD.size : end]))
            del buffer[:end]
            yield frame
