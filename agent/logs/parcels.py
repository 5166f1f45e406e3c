"""The end of a job's log, packed so that one request moves it to another machine.

Lines keep their places and times, so readers' tokens and events' ids stay valid.
"""

import zlib
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgpack

from agent.logs.lines import BYTES_MAX, LINES_MAX, Line

PARCEL_BYTES_MAX = 1 << 20
"""Compressed."""
PAGES_MAX = 16
"""Each is one answer of ``agent.logs.lines``."""
_INFLATED_BYTES_MAX = 2 * BYTES_MAX


class Parcel(NamedTuple):
    pages: Sequence[bytes]
    """Oldest first."""
    is_cut: bool
    """Whether earlier lines were left out."""

    @classmethod
    def unpack(cls, data: bytes) -> Parcel:
        """Raises ``ValueError``."""
        match msgpack.unpackb(data):
            case [list(pages), bool(is_cut)] if all(isinstance(page, bytes) for page in pages):
                if len(pages) <= PAGES_MAX:
                    return cls(pages, is_cut)
        raise ValueError(f"expected a parcel of at most {PAGES_MAX} pages")

    def batches(self) -> Iterator[list[Line]]:
        """Yield the lines of each page. Raises ``ValueError``: another team's machine may have packed it."""
        end = 0
        for page in self.pages:
            lines = []
            for row in _rows(page):
                match row:
                    case [int(place), int(after), int(at_ms), bytes(data)] if (
                        end <= place < after and at_ms >= 0
                    ):
                        lines.append(Line(place, end := after, at_ms, data))
                    case _:
                        raise ValueError("expected lines in the order of their places")
            yield lines


def packed(lines: Sequence[Line]) -> bytes:
    return zlib.compress(msgpack.packb([(it.place, it.end, it.at_ms, it.data) for it in lines]))


def _rows(page: bytes) -> list[object]:
    try:
        rows = msgpack.unpackb(zlib.decompressobj().decompress(page, _INFLATED_BYTES_MAX))
    except zlib.error, ValueError:
        rows = None
    if not isinstance(rows, list) or not 1 <= len(rows) <= LINES_MAX:
        raise ValueError(f"expected a page of 1 to {LINES_MAX} lines, within {_INFLATED_BYTES_MAX} bytes")
    return rows
