"""Command lines that run without a shell. PURE."""

from __future__ import annotations

import re
import shlex

_QUOTED = re.compile(r"""\\.|'[^']*'|"(?:[^"\\]|\\.)*+\"""", re.S)
_OPERATOR = re.compile(r"&&|\|\||(?<!\S)[0-9]?[;&|<>]+|[;&|](?!\S)|\$\(|`|\n(?!\s*-)")
"""Within a word, a single character is data, as in a URL's query. A line of options continues a command."""


def words_without_shell(command: str) -> list[str]:
    """Split a command as a shell does. Raises ``ValueError`` if it relies on a shell for anything else."""
    try:
        words = shlex.split(command)
    except ValueError as error:
        raise ValueError(str(error).lower()) from None
    if operator := _OPERATOR.search(_QUOTED.sub("_", command).strip()):
        shown = "a second line" if operator[0] == "\n" else operator[0]
        shell = "bash -o pipefail -c" if operator[0] == "|" else "sh -ec"
        raise ValueError(f"it runs without a shell, so {shown} would be an argument; use {shell} '…'")
    return words
