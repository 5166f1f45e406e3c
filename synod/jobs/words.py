"""Variables and command lines, as job files write them. PURE."""

import re
from typing import Any

from synod.files.shape import as_map, join, text


def pairs(value: Any, where: str) -> dict[str, str | None]:
    """Return what is written as ``NAME: value`` or as a list of ``NAME=value``; None where only a name is."""
    if isinstance(value, list):
        split = [text(each, f"{where}[{n}]").partition("=") for n, each in enumerate(value)]
        return {name: after if equals else None for name, equals, after in split}
    return {
        name: None if each is None else text(each, join(where, name))
        for name, each in as_map(value, where).items()
    }


_SHELL_PIECE = re.compile(
    r"""(?P<space>[ \t\r\n]+) | (?P<plain>[^ \t\r\n'"\\]+) | \\(?P<escaped>.) | '(?P<single>[^']*)'
        | "(?P<double>(?:[^"\\]|\\.)*+)" | (?P<open>.)""",
    re.VERBOSE | re.DOTALL,
)


def shell_words(command: str) -> list[str]:
    """Return what ``shlex.split`` does, which takes quadratic time for a long word. Raises ``ValueError``."""
    words: list[list[str]] = []
    is_within = False
    for piece in _SHELL_PIECE.finditer(command):
        kind = str(piece.lastgroup)
        if kind == "open":
            raise ValueError("No escaped character" if piece[0] == "\\" else "No closing quotation")
        if kind != "space":
            if not is_within:
                words.append([])
            words[-1].append(re.sub(r'\\(["\\])', r"\1", piece[kind]) if kind == "double" else piece[kind])
        is_within = kind != "space"
    return ["".join(word) for word in words]
