"""Decoding of user-supplied text, and its escaping for safe display in a terminal. PURE."""

import unicodedata

_JOINERS = "\u200c\u200d"
"""Zero-width joiners and non-joiners. They occur in Persian words and many emoji, and are harmless."""


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Return UTF-8 as text, without its byte-order mark. Raises ``ValueError``, which names the byte.

    A NUL is refused too: UTF-16 without a byte-order mark is often valid UTF-8, but is full of them.
    Pass the result to ``json`` and ``yaml``, which would guess the encoding of bytes.
    """
    if (position := data.find(b"\0")) < 0:
        try:
            return data.decode("utf-8-sig", errors)
        except UnicodeDecodeError as error:  # it counts from after the byte-order mark
            position = len(data) - len(error.object) + error.start
    raise ValueError(f"byte {position} is not UTF-8 text")


def plural(count: int, noun: str) -> str:
    return noun if count == 1 else f"{noun}s"


def counted(count: int, noun: str) -> str:
    """Return such as "1 node" or "3 nodes"."""
    return f"{count} {plural(count, noun)}"


def printable(text: str, keep: str = "") -> str:
    """Return ``text`` with non-printable characters escaped: control characters, line breaks and
    bidirectional overrides. Characters in ``keep`` are left unchanged."""
    if text.isprintable():
        return text
    return "".join(character if _is_shown(character, keep) else _escaped(character) for character in text)


def _is_shown(character: str, keep: str) -> bool:
    return (
        character.isprintable()
        or character in keep
        or character in _JOINERS
        or unicodedata.category(character) == "Zs"  # spaces of other widths
    )


def _escaped(character: str) -> str:
    return character.encode("unicode_escape").decode()
