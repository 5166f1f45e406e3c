"""Terminal emulator that renders a screen as runs of styled text.

The terminal is emulated here and not in the browser: so no escape sequence reaches the page, which needs no
third-party script and no inline styles.
"""

from collections import deque
from contextlib import suppress
from itertools import groupby

import pyte
from pyte.screens import Char

from synod.api.console.rows import Json

SCROLLBACK_LINES = 500
CELL_CHARACTERS_MAX = 8
"""Of a letter with its combining marks."""
APPLICATION_KEYS = 1 << 5
"""DECCKM, as pyte numbers private modes: arrow keys send other sequences."""

Run = tuple[str, str, str, str]
"""Text, its colour, its background, and further styles."""


class Screen(pyte.Screen):
    def __init__(self, rows: int, columns: int) -> None:
        self._above: deque[list[Run]] = deque(maxlen=SCROLLBACK_LINES)
        self.replies = bytearray()
        """What the terminal answers to the program's questions."""
        super().__init__(columns, rows)
        self._stream = pyte.ByteStream(self)

    def feed(self, data: bytes) -> None:
        """Take in output. pyte raises for some odd sequences, and drops the rest of what it was given."""
        for number, piece in enumerate(data.split(b"\x1b")):
            with suppress(Exception):
                self._stream.feed(b"\x1b" + piece if number else piece)
        for line in self.buffer.values():
            for x, cell in line.items():
                if len(cell.data) > CELL_CHARACTERS_MAX:
                    line[x] = cell._replace(data=cell.data[:CELL_CHARACTERS_MAX])

    def index(self) -> None:
        if self.cursor.y == self.lines - 1:
            self._above.append(self._runs(0))
        super().index()

    def write_process_input(self, data: str) -> None:
        self.replies += data.encode()

    def shown(self) -> Json:
        cursor = self.cursor
        lines = [
            self._runs(y, cursor.x if y == cursor.y and not cursor.hidden else -1) for y in range(self.lines)
        ]
        return {"lines": [*self._above, *lines], "applicationKeys": APPLICATION_KEYS in self.mode}

    def _runs(self, y: int, cursor: int = -1) -> list[Run]:
        line = self.buffer[y]
        used = range(min(self.columns, max(cursor, *line, 0) + 1))
        return [
            ("".join(line[x].data for x in run), *style)
            for style, run in groupby(used, lambda x: _style(line[x], x == cursor))
        ]


def _style(cell: Char, is_cursor: bool) -> tuple[str, str, str]:
    styles = {"bold": cell.bold, "underline": cell.underscore, "reverse": cell.reverse, "cursor": is_cursor}
    return cell.fg, cell.bg, " ".join(name for name, is_on in styles.items() if is_on)
