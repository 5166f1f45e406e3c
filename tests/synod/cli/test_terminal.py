"""On a terminal, what users wrote is text; in a pipe it is what it was. On a real pseudo-terminal."""

import io
import json
import os
import pty
import re
import subprocess
import sys
from pathlib import Path

import click
import pytest

from journal.util.text import printable
from synod.cli.output import progress, table
from synod.cli.terminal import TerminalText
from synod.local import LocalCluster
from tests.synod.cli.conftest import Synod, synod_alone

EVIL = "a\x1b]0;title\x07\u202eb\x9b31m\rc"
SHOWN = r"a\x1b]0;title\x07\u202eb\x9b31m\rc"


def on_a_terminal(*arguments: str) -> str:
    """Return what a command shows on a terminal: standard output and error."""
    here, there = pty.openpty()
    with subprocess.Popen(
        [sys.executable, "-m", "synod", *arguments],
        stdin=subprocess.DEVNULL,
        stdout=there,
        stderr=there,
        env={**os.environ, "TERM": "xterm", "COLUMNS": "200"},
    ):
        os.close(there)
        shown = bytearray()
        while True:
            try:
                piece = os.read(here, 65_536)
            except OSError:  # the other end is closed
                break
            if not piece:
                break
            shown += piece
    os.close(here)
    return shown.decode().replace("\r\n", "\n")


def is_harmless(shown: str) -> bool:
    """Whether a terminal would only write it: but for our own colours."""
    for code in ("0", "1", "31", "32", "33", "1;32"):
        shown = shown.replace(f"\x1b[{code}m", "")
    return printable(shown, "\n") == shown


@pytest.mark.usefixtures("here")
@pytest.mark.slow
def test_every_command_shows_users_text_without_obeying_it(synod: Synod, here: LocalCluster) -> None:
    folder = ("--dir", str(here.folder))
    key = f"t/{EVIL}\nfake line"
    first = int(synod("put", key, f"{EVIL}\nsecond", "--label", EVIL).out.split()[1])
    shown = on_a_terminal("get", key, *folder)
    assert shown == f"{SHOWN}\nsecond\n", "a value of several lines stays one"
    for command in (
        ("get", key, key),
        ("scan", "t/"),
        ("scan", "t/", "--keys"),
        ("scan", "t/", "--json"),
        ("tail", "t/", "--after", str(first - 1), "--limit", "1"),
        ("tail", "t/", "--after", str(first - 1), "--limit", "1", "--json"),
        ("put", key, "again", "--expect", "0"),
        ("get", f"{key}?"),
        ("sql", f"select '{EVIL}' as x, 'two\nlines' as y"),
    ):
        shown = on_a_terminal(*command, *folder)
        assert is_harmless(shown), (command, shown)
        assert "\nfake line" not in shown and "\nlines" not in shown, (command, shown)
        assert "title" in shown, (command, shown)
        if "--json" in command:
            said = json.loads(shown[shown.index("{") :])
            assert key in (each["key"] for each in said.get("records") or said["changes"])


@pytest.mark.usefixtures("here")
def test_a_pipe_gets_every_byte(synod: Synod, here: LocalCluster) -> None:
    synod("put", f"u/{EVIL}", EVIL)
    assert synod("get", f"u/{EVIL}").out == EVIL
    assert synod("scan", "u/", "--keys").out == f"u/{EVIL}\n"
    assert EVIL in synod_alone("scan", "u/", "--json", "--dir", str(here.folder)).out.replace(
        r"\u001b", "\x1b"
    ).replace(r"\u0007", "\x07").replace(r"\r", "\r")


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("grüß 漢字 \u00a0 می‌خواهم", "grüß 漢字 \u00a0 می‌خواهم"),
        ("👩‍🚀", "👩‍🚀"),
        ("a\tb\n", r"a\tb\n"),
        ("\u2066\u2028\ud800\x7f", r"\u2066\u2028\ud800\x7f"),
    ],
)
def test_text_is_what_people_read(text: str, shown: str) -> None:
    assert printable(text) == shown
    assert printable("a\tb\n", "\n\t") == "a\tb\n"


def test_a_table_is_text_in_a_pipe_too(capsys: pytest.CaptureFixture[str]) -> None:
    table(("reason",), [(EVIL,)])
    assert capsys.readouterr().out.endswith(f"{SHOWN}\n")


class Screen(io.BytesIO):
    def isatty(self) -> bool:
        return True


def test_neither_an_ascii_locale_nor_markup_gets_past(monkeypatch: pytest.MonkeyPatch) -> None:
    screen, markup = Screen(), "[red]a[/b] :smile: \\"
    monkeypatch.setattr(sys, "stdout", TerminalText(io.TextIOWrapper(screen, "ascii")))
    monkeypatch.setattr(sys, "stderr", TerminalText(io.TextIOWrapper(screen, "utf-8")))
    monkeypatch.setenv("TERM", "xterm")
    click.echo(EVIL)
    assert screen.getvalue().decode() == f"{SHOWN}\n"
    with progress(markup) as update:
        update(EVIL)
    assert markup in screen.getvalue().decode() and screen.getvalue().decode().count(SHOWN) > 1


def test_no_command_writes_past_the_guard() -> None:
    """Those named escape what they write themselves."""
    past = re.compile(
        r"screen\(|std(out|err)\.buffer|__std(out|err)__|get_binary_stream|os\.write\(|from rich"
    )
    commands = (Path(__file__).resolve().parents[3] / "synod" / "cli").glob("*.py")
    assert {path.stem for path in commands if past.search(path.read_text())} == {
        "merged_logs",
        "output",
        "tables",
        "terminal",
    }
