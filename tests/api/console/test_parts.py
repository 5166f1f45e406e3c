"""The terminal's screen, what goes over the wire, and what is packaged."""

import random
import tomllib

import pytest

from synod.api.console import files, wire
from synod.api.console.screen import CELL_CHARACTERS_MAX, Screen
from tests.harness.sets import in_ci


def texts(screen):
    return ["".join(run[0] for run in line).rstrip() for line in screen.shown()["lines"]]


def test_the_screen_has_styles_and_keeps_what_scrolled_away():
    screen = Screen(2, 10)
    for byte in "\x1b[1;31mröd\x1b[0m\r\ntwo\r\nthree\x1b[6n".encode():
        screen.feed(bytes([byte]))
    assert texts(screen) == ["röd", "two", "three"]
    assert screen.shown()["lines"][0] == [("röd", "red", "default", "bold")]
    assert screen.replies == b"\x1b[2;6R"


@pytest.mark.parametrize("rounds", in_ci(1, [500, 5_000]))
def test_no_output_breaks_the_screen_or_lets_it_grow(rounds, monkeypatch):
    kept = rounds // 100
    monkeypatch.setattr("synod.api.console.screen.SCROLLBACK_LINES", kept)
    screen, rng = Screen(4, 10), random.Random(0)
    pieces = [b"\x1b[", b"\x1b[?", b"\x1b", b"9999", b"1;", b"\n", "\u0301".encode() * 200, "界".encode()]
    for _ in range(rounds):
        screen.feed(rng.choice(pieces) + rng.randbytes(rng.randrange(2)))
    assert len(texts(screen)) <= kept + 4
    screen.feed(b"\x07\x18\x1bca" + pieces[-2] + b"\r\nstill")
    assert texts(screen)[-3] == "still"
    assert max(map(len, texts(screen))) <= 10 * CELL_CHARACTERS_MAX


def test_numbers_that_browsers_cannot_read_are_null():
    assert wire.answer({"created": [float("inf"), 1.5]}).body == b'{"created":[null,1.5]}\n'


def test_every_file_is_package_data():
    package = files.FOLDER.parent
    config = tomllib.loads((package.parents[2] / "pyproject.toml").read_text())
    patterns = config["tool"]["setuptools"]["package-data"]["synod.api.console"]
    assert {file for pattern in patterns for file in package.glob(pattern)} == set(files.FOLDER.rglob("*"))
