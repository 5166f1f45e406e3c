"""Log lines of a container, and the queries that select them. PURE.

A line's place is a number that grows along the output and never changes: whoever has read up to ``end`` goes
on there, and sees each line once, however often files are put aside meanwhile.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from journal.util.lazy import dataclass

LINES_MAX = 10_000
"""Of one answer."""
BYTES_MAX = 1 << 20
"""Of one answer, about."""
LINE_BYTES_MAX = 1 << 18
"""A longer line is several."""
BATCH_LINES_MAX = 4096
NOTICE = b"[synod] "
DAMAGED = "lines were lost here: their file is damaged"
NO_ROOM = "lines were dropped here: the disk was full when the task was removed"
OVERFLOWED = "lines were dropped here: the container wrote more than its log files hold"
_GAP = re.compile(rb"(?m)^\[synod\] (?:earlier lines|lines|events|[0-9]+ bytes) were (?:dropped|lost)\b")


@dataclass(frozen=True, slots=True)
class Line:
    place: int
    end: int
    """The place of what follows."""
    at_ms: int
    """When it came, in milliseconds since the epoch."""
    data: bytes
    """Without its line end."""


def notice(place: int, end: int, at_ms: int, text: str) -> Line:
    """Return a line of the agent's own, such as the one that stands where lines are missing."""
    return Line(place, end, at_ms, NOTICE + text.encode())


def has_gap(data: bytes) -> bool:
    """Say whether these lines have a notice that stands where output is missing."""
    return NOTICE in data and _GAP.search(data) is not None


class Batch(NamedTuple):
    """Lines from a runtime's buffer, and where to go on reading it after them."""

    lines: Sequence[Line]
    cursor: Any
    """Anything that msgpack can store."""
    lacks_start: bool = False
    """Whether the buffer turned out to have lost lines before the stream's first one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """Which lines are asked for: all that fit, from the first on, or, with ``newest``, up to the last."""

    after: int = 0
    """Not before this place."""
    before: int | None = None
    """Nothing that begins at this place or behind it."""
    since_ms: int = 0
    until_ms: int | None = None
    """Nothing that came then or later."""
    limit: int = LINES_MAX
    newest: bool = False

    def fits(self, line: Line) -> bool:
        is_early = line.place < self.after or line.at_ms < self.since_ms
        return not is_early and not self.is_past(line.place, line.at_ms)

    def is_past(self, place: int, at_ms: int) -> bool:
        """Say whether a line there, and so every later one, is too late."""
        return (self.before is not None and place >= self.before) or (
            self.until_ms is not None and at_ms >= self.until_ms
        )

    def to_query(self) -> dict[str, str]:
        """Return it as the parameters of a request."""
        found = {"after": self.after, "since": self.since_ms, "limit": self.limit, "newest": int(self.newest)}
        optional = {"before": self.before, "until": self.until_ms}
        found.update({name: value for name, value in optional.items() if value is not None})
        return {name: str(value) for name, value in found.items()}

    @classmethod
    def from_query(cls, query: Mapping[str, str], digits_max: int = 19) -> Wanted:
        """Raises ``ValueError`` that names the parameter that is wrong."""

        def number(name: str, default: int | None) -> Any:
            text = query.get(name)
            if text is None:
                return default
            if not (text.isascii() and text.isdecimal() and len(text) <= digits_max):
                raise ValueError(f"{name} must be a number, not {text[:40]!r}")
            return int(text)

        limit = number("limit", LINES_MAX)
        if not 1 <= limit <= LINES_MAX:
            raise ValueError(f"limit must be from 1 to {LINES_MAX}, not {limit}")
        return cls(
            after=number("after", 0),
            before=number("before", None),
            since_ms=number("since", 0),
            until_ms=number("until", None),
            limit=limit,
            newest=bool(number("newest", 0)),
        )


@dataclass(frozen=True, slots=True)
class Lines:
    """An answer."""

    lines: tuple[Line, ...]
    next: int
    """Where to go on."""
    more: bool = False
    """Whether there is something at ``next`` already."""

    def to_map(self) -> dict[str, Any]:
        """Return it as JSON has it: bytes that are no text survive."""
        lines = [[e.place, e.end, e.at_ms, e.data.decode("utf-8", "surrogateescape")] for e in self.lines]
        return {"lines": lines, "next": self.next, "more": self.more}

    @classmethod
    def from_map(cls, told: Mapping[str, Any]) -> Lines:
        """Raises ``ValueError``, ``TypeError`` or ``KeyError`` for what is no answer."""
        lines = tuple(
            Line(int(place), int(end), int(at), text.encode("utf-8", "surrogateescape"))
            for place, end, at, text in told["lines"]
        )
        return cls(lines, int(told["next"]), bool(told["more"]))


def page_of(lines: Iterable[Line], wanted: Wanted) -> tuple[Lines, bool]:
    """Return the first page of lines that come in the direction asked for, and whether any are left."""
    found: list[Line] = []
    size, more = 0, False
    for line in lines:
        if len(found) == wanted.limit or (found and size + len(line.data) > BYTES_MAX):
            more = True
            break
        found.append(line)
        size += len(line.data)
    if wanted.newest:
        found.reverse()
    return Lines(tuple(found), found[-1].end if found else wanted.after, more and not wanted.newest), more


def piece_end(data: bytes, start: int = 0) -> int:
    """Return where to cut a line that begins at ``start`` and is too long: not inside a UTF-8 character."""
    limit = start + LINE_BYTES_MAX
    for end in range(limit, limit - 4, -1):
        if data[end] & 0xC0 != 0x80:  # not a continuation byte
            return end
    return limit


def split(data: bytes, *, ended: bool) -> Iterator[tuple[int, int, bytes]]:
    """Yield (start, end, text) of each line. What has no line end yet is one only where nothing follows."""
    start = 0
    while start < len(data):
        stop = data.find(b"\n", start, start + LINE_BYTES_MAX + 1)
        if stop >= 0:
            yield start, stop + 1, data[start:stop].removesuffix(b"\r")
            start = stop + 1
        elif len(data) - start > LINE_BYTES_MAX:
            stop = piece_end(data, start)
            yield start, stop, data[start:stop]
            start = stop
        else:
            if ended:
                yield start, len(data), data[start:]
            return
