"""One request's share of a log that is being moved to another machine. PURE.

A log of any length moves page by page. The receiver takes a page only if it begins where its copy ends, and
answers with that end. So a sender may die, repeat itself, or run beside another.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

import msgpack

from agent.logs.kept import Kept
from agent.logs.lines import BYTES_MAX, Line, Lines
from agent.logs.parcels import Parcel, packed

PACKED_BYTES_MAX = BYTES_MAX + (1 << 16)
"""The longest event fits, and so does the request in an agent's limit."""
NUMBER_MAX = 1 << 63


class Position(NamedTuple):
    """How much of a log its receiver has."""

    end: int
    is_whole: bool


class Page(NamedTuple):
    kept: Kept
    after: int
    lines: Sequence[Line]
    is_last: bool

    @classmethod
    def of(cls, kept: Kept, after: int, read: Lines) -> Page:
        """Return as many of the lines that were read after a place as fit into a request."""
        lines = [replace(line, place=max(line.place, after)) for line in read.lines]  # a notice begins at 0
        while len(lines) > 1 and len(packed(lines)) > PACKED_BYTES_MAX:
            lines = lines[: len(lines) // 2]
        return cls(kept, after, lines, not read.more and len(lines) == len(read.lines))

    def pack(self) -> bytes:
        rows = [packed(self.lines)] if self.lines else []
        return bytes(msgpack.packb((self.kept.to_map(), self.after, rows, self.is_last)))

    @classmethod
    def unpack(cls, body: bytes) -> Page:
        """Raises ``ValueError``."""
        with suppress(TypeError, KeyError, OverflowError):
            match msgpack.unpackb(body):
                case [dict(about), int(after), [] | [bytes()] as rows, bool(is_last)]:
                    lines = [line for batch in Parcel(rows, False).batches() for line in batch]
                    if all(after <= it.place and max(it.end, it.at_ms) < NUMBER_MAX for it in lines):
                        return cls(Kept.from_map(about), after, lines, is_last)
        raise ValueError("expected a log's names and times, a place, and lines from there on")
