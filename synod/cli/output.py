"""How results are shown: JSON for programs, tables for people, a spinner while they wait."""

from __future__ import annotations

import contextlib
import json
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import click

from journal.text import printable
from synod.cli.terminal import TerminalText, screen


def emit_json(data: Any) -> None:
    """Print one JSON document on one line."""
    click.echo(_json(data))


@contextlib.contextmanager
def json_list(fields: Mapping[str, Any], name: str) -> Iterator[Callable[[Iterable[Any]], None]]:
    """Print one JSON document whose last field, ``name``, is a list that is read while it is printed.

    Yields a function that prints further items.
    """
    before = _json(fields)[:-1] + (", " if fields else "") + f'"{name}": ['

    def add(items: Iterable[Any]) -> None:
        nonlocal before
        for item in items:
            sys.stdout.write(before + _json(item))
            before = ", "
        sys.stdout.flush()

    yield add
    click.echo((before if before != ", " else "") + "]}")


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


def table(columns: Sequence[str], rows: Iterable[Sequence[object]], *, right: Sequence[str] = ()) -> None:
    """Print a table; the columns named in ``right`` are aligned to the right."""
    from synod.cli.tables import Table

    printed = Table(columns, right=right)
    printed.add(rows)
    printed.end()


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
    from rich.console import Console
    from rich.text import Text

    status = Console(file=screen(sys.stderr)).status(Text(printable(text)))
    with unread:
        status.start()
    try:
        yield lambda more: status.update(Text.assemble(printable(text), " ", (printable(more), "dim")))
    finally:
        with unread:
            status.stop()


def size(count: int) -> str:
    """Return a number of bytes for people."""
    amount = float(count)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if amount < 1024:
            return f"{amount:.0f} {unit}" if unit == "B" else f"{amount:.1f} {unit}"
        amount /= 1024
    return f"{amount:.1f} TiB"
