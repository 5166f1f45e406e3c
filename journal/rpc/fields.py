"""Protobuf's numeric fields, for the messages that are encoded by hand."""

from functools import lru_cache
from typing import Final

VARINTS_MAX: Final = 4_096
"""Size of the cache of encoded numbers. Lengths and versions recur."""


@lru_cache(VARINTS_MAX)
def field(tag: int, number: int) -> bytes:
    """Return a tag and a number or length as a varint; nothing for 0. ``fields.pxi`` has a copy in C."""
    encoded = bytearray((tag,))
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes(encoded) + b"%c" % number if number else b""
