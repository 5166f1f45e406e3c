"""A script as a job of one step: its ``#SYNOD key=value`` lines are the keys of a job file. PURE."""

import re
from collections.abc import Iterator
from typing import Any

from synod.files.json_text import InputInvalid
from synod.files.shape import Unfit, join, said
from synod.jobs.definition import ARGUMENT_BYTES_MAX
from synod.jobs.launch import Script
from synod.jobs.values import folded
from synod.jobs.words import shell_words

SCRIPT_BYTES_MAX = ARGUMENT_BYTES_MAX
DEPTH_MAX = 8
"""Of a key with dots, such as ``volumes.data.path``."""

_DIRECTIVE = re.compile(r"#SYNOD(?:\s|$)|(?i:#\s*synod\s+(?=[\w.-]+=))")
"""Spelled otherwise, it needs a ``key=``: a comment may well begin with a command of ours."""
_FLAGS = ("gang", "sandbox", "sequential", "preemptible", "files")
_LISTS = ("retryon", "noretryon", "strategy", "pool")
"""Their items are separated by commas."""
_NUMBERS = re.compile(r"(?!.*\b0[0-9])[0-9][0-9,:-]*")
"""With a leading 0 it is a name, or a date."""


def is_script(text: str, file_name: str) -> bool:
    if file_name.lower().endswith((".yaml", ".yml", ".json")):
        return False
    has_directive = any(_DIRECTIVE.match(line) or line.startswith("#SBATCH") for line in text.split("\n"))
    return text.lstrip().startswith("#!") or file_name.lower().endswith((".sh", ".bash")) or has_directive


def read_script(text: str, source: str, file_name: str) -> tuple[Script, dict[str, Any], dict[str, int]]:
    """Return the script, the values of its directives, and the line of each. Raises ``InputInvalid``."""
    text = re.sub("\r+\n", "\n", text) if "\n" in text else text.replace("\r", "\n")
    if "\0" in text or re.search("[\ud800-\udfff]", text):
        raise InputInvalid(f"{source}: it is not a text file")
    if len(text.encode()) > SCRIPT_BYTES_MAX:
        raise InputInvalid(f"{source}: a script has at most {SCRIPT_BYTES_MAX >> 10} KiB")
    if not text.strip():
        raise InputInvalid(f"{source}: it is empty")
    given: dict[str, Any] = {}
    lines: dict[str, int] = {}
    for line, word in _words(text, source):
        try:
            lines[_add(given, word)] = line
        except Unfit as error:
            raise InputInvalid(f"{source}:{line}: {error}") from None
    return Script(file_name, text), given, lines


def _words(text: str, source: str) -> Iterator[tuple[int, str]]:
    is_header = True
    for number, line in enumerate(text.split("\n"), 1):
        directive = _DIRECTIVE.match(line := line.strip() if is_header else line)
        is_header = is_header and line[:1] in ("", "#")
        if directive is None:
            continue
        if not is_header:
            raise InputInvalid(f"{source}:{number}: #SYNOD lines must come before the first command")
        try:
            words = shell_words(without_comment(line[directive.end() :]))
        except ValueError as error:
            raise InputInvalid(f"{source}:{number}: {str(error).lower()}") from None
        yield from ((number, word) for word in words)


def without_comment(line: str, *, needs_space: bool = True) -> str:
    """``needs_space``: whether only a ``#`` at the start of a word begins one, as in a shell."""
    start = r"(?<!\S)" if needs_space else ""
    pieces = re.finditer(rf"""'[^']*'|"(?:[^"\\]|\\.)*+"|\\.|{start}(#)""", line)
    return line[: next((piece.start() for piece in pieces if piece[1]), len(line))]


def _add(given: dict[str, Any], word: str) -> str:
    """Add one ``key=value``, and return its place. Raises ``Unfit``."""
    key, equals, value = word.partition("=")
    if not equals and folded(key) in _FLAGS:
        value = "true"
    elif not (key and equals) or key.count(".") >= DEPTH_MAX:
        raise Unfit(f"expected key=value, got {said(word)}")
    *parents, last = key.split(".")
    where = ""
    for parent in parents:
        given, where = given.setdefault(parent, {}), join(where, parent)
        if not isinstance(given, dict):
            raise Unfit(f"{where}: it appears twice")
    if not parents and folded(last) == "constraints" and isinstance(given.setdefault(last, []), list):
        given[last].append(value)
        return f"{last}[{len(given[last]) - 1}]"
    if last in given:
        raise Unfit(f"{join(where, last)}: it appears twice")
    is_list = folded(last) in _LISTS or (folded(last) == "files" and "," in value)
    is_list |= folded(last) == "values" and not _NUMBERS.fullmatch(value)
    given[last] = value.split(",") if is_list and not parents else value
    return join(where, last)
