"""Detects that a Docker engine may have deleted the beginning of a container's log. PURE.

The engine does not report that. It deletes a file only when all the others are full, so a log that is smaller
than those is whole. Each size here errs towards "full", so that no loss goes unreported.
"""

from collections.abc import Mapping

from cluster.syntax.docker_units import parse_bytes

PART_BYTES = 1 << 14
"""The engine cuts a long line into parts of this size, and a shorter last one."""
LOCAL_BYTES, LOCAL_PART_BYTES = 27, 160
"""What ``local`` stores beside a message's text, and at most for a part of a long line and the next one."""

_JSON_RECORD = b'{"log":"","stream":"stdout","time":"2006-01-02T15:04:05.999999999Z"}\n'
_SHORT_ESCAPES = b'"\\\n\r'
_LONG_ESCAPES = bytes(set(range(0x20)) - set(_SHORT_ESCAPES)) + b"<>&"
_ESCAPED_CHARACTERS = tuple(character.encode() for character in "\u2028\u2029\ufffd")


def full_bytes(options: Mapping[str, str]) -> int | None:
    """Return the size from which a log with these options may have lost a file; None if it is not known."""
    size = parse_bytes(options.get("max-size", ""), kilo=1000)  # the engine's units for logs are decimal
    files = options.get("max-file", "")
    if size is None or not files.isdecimal():
        return None
    return size * max(int(files) - 1, 0) or None


def json_bytes(text: bytes) -> int:
    """Return at most how much of a file of ``json-file`` a message takes, without its attributes."""
    return len(_JSON_RECORD) + _escaped_bytes(text)


def local_bytes(text: bytes) -> int:
    """Return at most how much of a file of ``local`` a message takes, without its attributes."""
    length_bytes = len(text) > 128  # its length takes a second byte
    return len(text) + LOCAL_BYTES + length_bytes + LOCAL_PART_BYTES * (len(text) >= PART_BYTES)


def attribute_bytes(attributes: Mapping[bytes, bytes]) -> int:
    """Return what the log options ``tag``, ``labels`` and ``env`` add to each message."""
    pairs = sum(len('"":"",') + _escaped_bytes(name + value) for name, value in attributes.items())
    return pairs and pairs + len('"attrs":{}')


def _escaped_bytes(text: bytes) -> int:
    """Return the length of a text in the engine's JSON, whose escapes take two bytes or six."""
    short = len(text) - len(text.translate(None, _SHORT_ESCAPES))
    long = len(text) - len(text.translate(None, _LONG_ESCAPES))
    wide = 0 if text.isascii() else sum(map(text.count, _ESCAPED_CHARACTERS))
    return len(text) + short + 5 * long + 3 * wide
