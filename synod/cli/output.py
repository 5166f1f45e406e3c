"""Command output: JSON for programs, tables for people, and a spinner during waits."""

import contextlib
import json
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import click
lazy from rich.console import Console
lazy from rich.text import Text

from journal.util.lazy import dataclass
from journal.util.text import printable
from synod.cli.terminal import TerminalText, screen
lazy from synod.cli.tables import Table

Row = Sequence[object]


def emit_json(data: Any) -> None:
    """Print one JSON document on one line."""
    click.echo(_json(data))


def emit(as_json: bool, document: Any, *lines: object) -> None:
    """Print a command's result: the document, or those of the lines that are not empty."""
    for line in [_json(document)] if as_json else filter(None, lines):
        click.echo(line)


def emit_table(
    as_json: bool, document: Any, columns: Sequence[str], rows: Iterable[Row], *, right: Sequence[str] = ()
) -> None:
    """Print a command's result: the document, or a table."""
    if as_json:
        emit_json(document)
    else:
        table(columns, rows, right=right)


def warn(text: str | Exception) -> None:
    click.echo(f"synod: {text}", err=True)


@contextlib.contextmanager
def json_list(fields: Mapping[str, Any], name: str) -> Iterator[Callable[[Iterable[Any]], None]]:
    """Print one JSON document whose last field, ``name``, is a list that is read while it is printed.

    Yields a function that prints further items. ``fields`` may change until the first item is printed.
    """
    is_open = False

    def add(items: Iterable[Any]) -> None:
        nonlocal is_open
        for item in items:
            sys.stdout.write(
                (", " if is_open else _json({**fields, name: []}).removesuffix("]}")) + _json(item)
            )
            is_open = True
        sys.stdout.flush()

    yield add
    click.echo("]}" if is_open else _json({**fields, name: []}))


@dataclass(frozen=True)
class Listing[T]:
    """How items are printed as they arrive: as the list ``name`` of a JSON document, or as a table."""

    name: str
    to_json: Callable[[T], Any]
    columns: Sequence[str]
    to_row: Callable[[T], Row]
    right: Sequence[str] = ()
    empty: str = ""
    """Printed in place of a table without rows."""

    @contextlib.contextmanager
    def open(self, as_json: bool, fields: Mapping[str, Any]) -> Iterator[Callable[[Iterable[T]], None]]:
        """Yield a function that prints further items. ``fields``: as for ``json_list``."""
        if as_json:
            with json_list(fields, self.name) as add:
                yield lambda items: add(map(self.to_json, items))
        else:
            printed = Table(self.columns, right=self.right)
            yield lambda items: printed.add(map(self.to_row, items))
            printed.end(self.empty)


def _json(data: Any) -> str:
    text = json.dumps(data, ensure_ascii=False)
    if text.isprintable() or not sys.stdout.isatty():
        return text
    return "".join(each if printable(each) == each else json.dumps(each)[1:-1] for each in text)


def emit_bytes(data: bytes) -> None:
    """Print bytes: as they are, or as text where a terminal shows them."""
    if isinstance(sys.stdout, TerminalText):
        sys.stdout.write_bytes(data)
        return
    sys.stdout.flush()
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


def emit_value(value: bytes) -> None:
    """Print a stored value exactly; only a terminal gets a newline after it."""
    emit_bytes(value + b"\n" if sys.stdout.isatty() and not value.endswith(b"\n") else value)


def table(columns: Sequence[str], rows: Iterable[Row], *, right: Sequence[str] = ()) -> None:
    """Print a table; the columns named in ``right`` are aligned to the right."""
    printed = Table(columns, right=right)
    printed.add(rows)
    printed.end()


def next_table(columns: Sequence[str], rows: Iterable[Row], *, right: Sequence[str] = ()) -> None:
    """Print a table that follows other output, after an empty line."""
    click.echo()
    table(columns, rows, right=right)


@contextlib.contextmanager
def progress(text: str, *, quiet: bool = False) -> Iterator[Callable[[str], None]]:
    """Show on standard error what is being waited for; yields a function that changes the text.

    A spinner where that is a terminal; elsewhere the first text as one plain line, so that a log
    of a script says what took so long; nothing at all with ``quiet``. What is waited for goes on where nobody
    reads it any more: the terminal is closed, or a Ctrl-C ended ``tee`` as well.
    """
    unread = contextlib.suppress(OSError)
    if quiet or not sys.stderr.isatty():
        if not quiet:
            with unread:
                click.echo(text, err=True)
        yield lambda _text: None
        return

    status = Console(file=screen(sys.stderr)).status(Text(printable(text)))
    with unread:
        status.start()
    try:
        yield lambda more: status.update(Text.assemble(printable(text), " ", (printable(more), "dim")))
    finally:
        with unread:
            status.stop()


def clock(seconds: float, form: str = "%m-%d %H:%M:%S") -> str:
    """Format a time since the epoch in the local time zone."""
    return time.strftime(form, time.localtime(seconds))


def shortened(text: str, most: int = 60) -> str:
    return text if len(text) <= most else f"{text[:most]}…"
