"""Command lines that run without a shell. PURE."""

import re
import shlex
from collections.abc import Sequence
from itertools import pairwise

_QUOTED = re.compile(r"""\\.|'[^']*'|"(?:[^"\\]|\\.)*+\"""", re.S)
_ALWAYS = re.compile(r"&&|\|\||\$\(|`")
_OPERATOR = re.compile(r"[;&|<>]+")
_VALUE = re.compile(r"^-p\w|://|=")
"""What precedes a value in a word: MySQL's password, a URL, a setting. Within that, an operator is data."""


def words_without_shell(command: str) -> list[str]:
    """Split a command as a shell does. Raises ``ValueError`` if it relies on a shell for anything else."""
    command = _QUOTED.sub(_without_continuations, command)
    try:
        words = shlex.split(command)
    except ValueError as error:
        raise ValueError(str(error).lower()) from None
    unquoted = _QUOTED.sub("_", command).strip()
    for word in unquoted.split():
        _refuse(_operator_in(word))
    for above, line in pairwise(filter(str.strip, unquoted.split("\n"))):
        follows_options = above.lstrip().startswith("-") and line[0].isspace()
        if not (line.lstrip().startswith("-") or follows_options):
            _refuse("a second line", as_data="end the first line with \\")
    return words


def check_words(words: Sequence[str], *, is_unchecked: bool = True) -> None:
    """Raise ``ValueError`` for the operators in a command that 1.0.0 may have split and stored.

    Its quotes are gone, so what was likely quoted passes: a sentence, or the value of an option. Unless it
    ``is_unchecked`` by ``words_without_shell``, only && and || are refused, which are hardly ever data.
    """
    for previous, word in pairwise(("", *words)):
        is_value = previous == "{}" or (previous.startswith("-") and not word.startswith("-"))
        ends_step = word.endswith(";") and not words[-1].endswith(";")
        is_suspect = ends_step or re.match(r"[0-9]?[&|<>]|;.", word)
        if word in ("&&", "||") or (is_unchecked and is_suspect and not is_value and len(word.split()) == 1):
            _refuse(_operator_in(word), as_data="quote it within that")


def _without_continuations(quoted: re.Match[str]) -> str:
    if quoted[0].startswith("'"):
        return quoted[0]
    return re.sub(r"\\(.)", lambda escape: "" if escape[1] == "\n" else escape[0], quoted[0], flags=re.S)


def _operator_in(word: str) -> str:
    if operator := _ALWAYS.search(word):
        return operator[0]
    for operator in _OPERATOR.finditer(word):
        ends_step = operator.end() == len(word) and operator[0][-1] in ";&|"
        if ends_step or not _VALUE.search(word[: operator.start()]):
            return operator[0]
    return ""


def _refuse(operator: str, as_data: str = "quote it") -> None:
    if operator:
        shell = "bash -o pipefail -c" if operator == "|" else "sh -ec"
        raise ValueError(
            f"it runs without a shell, so {operator} would be an argument; use {shell} '…',"
            f" or {as_data} if it is one"
        )
