"""Filter patterns of words: all of them, ``?any`` of them, ``-none`` of them, ``"as they stand"``. PURE."""

from __future__ import annotations

import re
from collections.abc import Callable

from api.aws.errors import invalid

_TERM = re.compile(r'\s*([?-]?)(?:"((?:[^"\\]|\\.)*)"|([^\s"]+))(?=\s|$)')
_ONLY_WORDS = "Invalid filter pattern: only words are supported, not fields or regular expressions."


def matcher(pattern: str) -> Callable[[str], bool]:
    """Return what says whether a line fits. Raises ``ApiError`` for patterns of fields and expressions."""
    rest = pattern.strip()
    if rest[:1] in ("{", "["):
        raise invalid(_ONLY_WORDS)
    wanted: dict[str, list[str]] = {"": [], "?": [], "-": []}
    while rest:
        term = _TERM.match(rest)
        if term is None:
            raise invalid("Invalid filter pattern: a quotation mark is unmatched, or inside a word.")
        quoted = term[2]
        if quoted is None and term[3].startswith("%") and "%" in rest[term.start(3) + 1 :]:
            raise invalid(_ONLY_WORDS)
        wanted[term[1]].append(term[3] if quoted is None else re.sub(r"\\(.)", r"\1", quoted))
        rest = rest[term.end() :].lstrip()

    def fits(line: str) -> bool:
        return (
            all(word in line for word in wanted[""])
            and (not wanted["?"] or any(word in line for word in wanted["?"]))
            and not any(word in line for word in wanted["-"])
        )

    return fits
