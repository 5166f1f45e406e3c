"""Tables that are printed as their rows come.

The first rows say how wide the columns are; where a later cell is wider, its column is from there on. So a
table of a million rows needs the memory of a few hundred, and its first lines are there at once. rich lays
out whole tables only, and takes more than a millisecond a row.
"""

import sys
import unicodedata
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
lazy import shutil
lazy from bisect import bisect_right

from journal.util.text import printable
from synod.cli.terminal import screen

PIPE_COLUMNS = 240
"""How wide a table may be where nobody looks at it through a window."""

ROWS_AT_ONCE = 200
GAP = "   "

BOLD, RED, GREEN, YELLOW = "1", "31", "32", "33"
_STYLES = {
    "leader": f"{BOLD};{GREEN}",
    **dict.fromkeys(("ok", "RUNNING"), GREEN),
    **dict.fromkeys(("down", "unreachable"), RED),
    **dict.fromkeys(("paused", "PENDING"), YELLOW),
}


def _window_columns() -> int:
    return shutil.get_terminal_size().columns


class Table:
    """A table on standard output, whose rows are added when they are known. ``right``: the columns that are
    aligned to the right."""

    def __init__(self, columns: Sequence[str], *, right: Sequence[str] = ()) -> None:
        self._is_terminal = sys.stdout.isatty()
        self._out = screen(sys.stdout)
        self._columns = [self._text(column) for column in columns]
        self._right = [column in right for column in columns]
        self._widths = [_width(column) for column in self._columns]
        self._has_head = False
        window = _window_columns() if self._is_terminal else PIPE_COLUMNS
        self._room = max(window - len(GAP) * (len(columns) - 1), len(columns))

    def add(self, rows: Iterable[Sequence[object]]) -> None:
        """Print further rows."""
        cells = iter([self._text(str(cell)) for cell in row] for row in rows)
        while some := list(islice(cells, ROWS_AT_ONCE)):
            text = "".join(map("".join, some))
            is_plain = text.isascii() and "\n" not in text
            width_of = len if is_plain else _width
            for index, column in enumerate(zip(*some, strict=True)):
                self._widths[index] = max(self._widths[index], *map(width_of, column))
            widths = _fitted(self._widths, self._room)
            self._print_head(widths)
            if is_plain and widths == self._widths and not self._is_terminal:
                # By far the most rows, at a tenth of the time.
                form = GAP.join(
                    f"{{:{'>' if r else '<'}{w}}}" for r, w in zip(self._right, widths, strict=True)
                )
                self._out.writelines(form.format(*row).rstrip() + "\n" for row in some)
            else:
                self._out.writelines(line + "\n" for row in some for line in self._lines(row, widths))
            self._out.flush()

    def end(self, empty: str = "") -> None:
        """If there were no rows, print the line ``empty``, or else the head."""
        if empty and not self._has_head:
            print(empty)
        else:
            self._print_head(_fitted(self._widths, self._room))
        self._out.flush()

    def _text(self, cell: str) -> str:
        """Escape in a pipe too: a table is for people, and ``synod ps | grep`` ends on their terminal."""
        return printable(cell, "" if self._is_terminal else "\n")

    def _print_head(self, widths: Sequence[int]) -> None:
        if self._has_head:
            return
        self._has_head = True
        sys.stdout.flush()
        for line in self._lines(self._columns, widths, BOLD):
            self._out.write(line + "\n")
        self._out.write("─" * (sum(widths) + len(GAP) * (len(widths) - 1)) + "\n")

    def _lines(self, row: Sequence[str], widths: Sequence[int], style: str = "") -> Iterator[str]:
        """Lay out one row: more than one line where a cell does not fit into its column."""
        folded = [list(_fold(cell, width)) for cell, width in zip(row, widths, strict=True)]
        for number in range(max(map(len, folded))):
            line = []
            for index, parts in enumerate(folded):
                part = parts[number] if number < len(parts) else ""
                blank = " " * (widths[index] - _width(part))
                code = style or _STYLES.get(row[index])
                if self._is_terminal and code and part:
                    part = f"\x1b[{code}m{part}\x1b[0m"
                line.append(blank + part if self._right[index] else part + blank)
            yield GAP.join(line).rstrip()


def _fitted(widths: Sequence[int], room: int) -> list[int]:
    """Return the widths with the widest columns cut to one width, if they need more than ``room``."""
    if sum(widths) <= room:
        return list(widths)
    limits = range(1, max(widths, default=0) + 1)
    limit = bisect_right(limits, room, key=lambda limit: sum(min(width, limit) for width in widths))
    return [min(width, max(limit, 1)) for width in widths]


def _fold(text: str, width: int) -> Iterator[str]:
    """Part a cell into lines of at most ``width``: at blanks, and within words that are too long."""
    for line in text.split("\n"):
        start, end = 0, _cut(line, 0, width)
        while end < len(line):
            blank = line.rfind(" ", start + 1, end + 1)
            yield line[start : blank if blank > 0 else end]
            start = blank + 1 if blank > 0 else end
            end = _cut(line, start, width)
        yield line[start:]


def _cut(text: str, start: int, width: int) -> int:
    """Return the end of what fits into ``width`` from ``start`` on: at least one character."""
    end = min(start + width, len(text))
    if text.isascii():
        return end
    used = 0
    for index in range(start, len(text)):
        used += _width(text[index])
        if used > width:
            return max(index, start + 1)
    return len(text)


def _width(text: str) -> int:
    """Return how many columns of a terminal ``text`` takes, or the longest of its lines."""
    if "\n" in text:
        return max(map(_width, text.split("\n")))
    return len(text) if text.isascii() else sum(map(_columns_of, text))


def _columns_of(character: str) -> int:
    if unicodedata.category(character) in ("Mn", "Me", "Cf"):
        return 0
    return 2 if unicodedata.east_asian_width(character) in "WF" else 1
