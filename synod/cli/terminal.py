"""Escapes control characters in user-supplied text when standard output or error is a terminal.

A value, a label, a task's log or the text of an error may hold what moves the cursor, changes the window's
title or writes from right to left. All that commands print goes through ``sys.stdout`` and ``sys.stderr``,
so it is escaped there, whichever command it is. What draws (colours, a spinner) writes to ``screen()``
itself. Pipes and files get every byte as it was, except in tables. What is written to a pipe
without a reader is discarded.
"""

import codecs
import io
import sys
from collections.abc import Buffer
from typing import TextIO

from journal.util.text import printable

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


class _Pipe(io.BufferedWriter):
    """Catches the error above the buffer. Below it, Ctrl-C could lose a write's count, and repeat it."""

    def write(self, data: Buffer, /) -> int:
        try:
            return super().write(data)
        except BrokenPipeError:
            return memoryview(data).nbytes

    def flush(self) -> None:
        try:  # uses no global: the last flush comes after Python has cleared the modules
            super().flush()
        except BrokenPipeError:
            return


def discarding_unread(stream: TextIO) -> TextIO:
    """Return a stream to the same file, which discards what is written after its reader has gone."""
    return io.TextIOWrapper(
        _Pipe(io.FileIO(stream.fileno(), "w", closefd=False)),
        encoding=stream.encoding,
        errors=stream.errors,
        line_buffering=bool(stream.line_buffering) or isinstance(stream.buffer, io.RawIOBase),  # python -u
    )


def guard() -> None:
    """Replace the standard streams: no user's text steers a terminal, and no closed pipe ends the program."""
    sys.stdout, sys.stderr = (
        TerminalText(stream) if stream.isatty() else discarding_unread(stream)
        for stream in (sys.stdout, sys.stderr)
    )


def screen(stream: TextIO) -> TextIO:
    """Return what takes colours and the like, for text of ours alone."""
    return stream.terminal if isinstance(stream, TerminalText) else stream
