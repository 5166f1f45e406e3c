"""Escapes control characters in user-supplied text when standard output or error is a terminal.

A value, a label, a task's log or the text of an error may hold what moves the cursor, changes the window's
title or writes from right to left. All that commands print goes through ``sys.stdout`` and ``sys.stderr``,
so it is escaped there, whichever command it is. What draws (colours, a spinner) writes to ``screen()``
itself. Pipes and files get every byte as it was, except in tables.
"""

import codecs
import io
import sys
from typing import TextIO

from journal.util.text import printable
from synod.cli.reader import discarding_unread

LINE_ENDS = "\n\t"


class TerminalText(io.TextIOWrapper):
    """A terminal as a text stream that escapes what is not text."""

    def __init__(self, terminal: TextIO) -> None:
        # click takes an ASCII stream for misconfigured, and would write past this one to its buffer.
        encoding = "utf-8" if codecs.lookup(terminal.encoding).name == "ascii" else terminal.encoding
        super().__init__(terminal.buffer, encoding=encoding, errors="backslashreplace", line_buffering=True)
        self.terminal = terminal
        self._decode = codecs.getincrementaldecoder("utf-8")("backslashreplace").decode

    def write(self, text: str) -> int:
        super().write(printable(text, LINE_ENDS))
        return len(text)

    def write_bytes(self, data: bytes) -> None:
        """Show bytes that may be text, and may come in pieces."""
        self.write(self._decode(data).replace("\r\n", "\n"))
        self.flush()


def guard() -> None:
    """Replace the standard streams: no user's text steers a terminal, and no closed pipe ends the program."""
    sys.stdout, sys.stderr = (
        TerminalText(stream) if stream.isatty() else discarding_unread(stream)
        for stream in (sys.stdout, sys.stderr)
    )


def screen(stream: TextIO) -> TextIO:
    """Return what takes colours and the like, for text of ours alone."""
    return stream.terminal if isinstance(stream, TerminalText) else stream
