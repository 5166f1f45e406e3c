"""JSON as people write it into files: in UTF-8, and perhaps several documents in a row. PURE.

What ``json`` would let pass silently is refused: a name that an object has twice, and ``NaN``.
"""

import json
import re
from collections import Counter
from collections.abc import Callable
from typing import Any

from journal.util.text import decode_text, printable

_NOT_SPACE = re.compile(r"\S|\Z")


class InputInvalid(ValueError):
    """A file cannot be used; the message names the file and the place."""


def decode(data: bytes, source: str, errors: str = "strict") -> str:
    """Return the text of a file in UTF-8, without its byte-order mark. Raises ``InputInvalid``."""
    try:
        return decode_text(data, errors)
    except ValueError as error:
        raise InputInvalid(f"{source}: {error}: save the file as UTF-8") from None


def read_json(text: str, source: str, number: Callable[[str], Any] | None = None) -> list[tuple[int, Any]]:
    """Return each document with the line on which it begins. ``number`` parses numbers.

    Raises ``JSONDecodeError`` for a syntax error, and ``InputInvalid`` for any other.
    """
    decoder = json.JSONDecoder(
        object_pairs_hook=unique_names, parse_constant=refuse_constant, parse_int=number, parse_float=number
    )
    documents: list[tuple[int, Any]] = []
    line, previous, start = 1, 0, _skip_spaces(text, 0)
    try:
        while start < len(text) or not documents:
            line, previous = line + text.count("\n", previous, start), start
            document, end = decoder.raw_decode(text, start)
            documents.append((line, document))
            start = _skip_spaces(text, end)
    except json.JSONDecodeError:
        raise
    except RecursionError:
        raise InputInvalid(f"{source}: it is nested too deeply") from None
    except ValueError as error:
        raise InputInvalid(f"{source}: {error}") from None
    return documents


def unique_names(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """An ``object_pairs_hook`` that raises ``ValueError`` for a duplicate name."""
    fields = dict(pairs)
    if len(fields) < len(pairs):
        [(twice, _count)] = Counter(name for name, _ in pairs).most_common(1)
        raise ValueError(f"{printable(twice)!r} appears twice in one object")
    return fields


def refuse_constant(name: str) -> None:
    raise ValueError(f"{name} is not JSON")


def _skip_spaces(text: str, position: int) -> int:
    return next(_NOT_SPACE.finditer(text, position)).start()
