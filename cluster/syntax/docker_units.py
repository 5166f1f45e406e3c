"""Sizes and durations as Docker writes them: ``1.5g`` and ``1m30s``. PURE."""

import re
from decimal import Decimal

TEXT_CHARACTERS_MAX = 40
SIZE_BYTES_MAX = (1 << 63) - 1
NANOSECONDS = {"ns": 1, "us": 10**3, "µs": 10**3, "ms": 10**6, "s": 10**9, "m": 60 * 10**9}
NANOSECONDS |= {"h": 3600 * 10**9, "d": 86_400 * 10**9, "w": 7 * 86_400 * 10**9}

_DECIMAL = r"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)"
_SIZE = rf"(?ai){_DECIMAL} ?(?:([kmgtp])(?:i?b)?|b)?"
_DURATION_PART = rf"{_DECIMAL}({'|'.join(NANOSECONDS)})"


def parse_bytes(text: str, kilo: int = 1024) -> int | None:
    """Return the whole bytes of ``512M``, ``1.5gb`` or ``1GiB``; None if it is not a size."""
    match = re.fullmatch(_SIZE, text) if len(text) <= TEXT_CHARACTERS_MAX else None
    if match is None:
        return None
    count = int(Decimal(match[1]) * kilo ** " kmgtp".index((match[2] or " ").lower()))
    return count if count <= SIZE_BYTES_MAX else None


def parse_mib(text: str) -> int | None:
    """Return a size in MiB, rounded up; None if it is not one."""
    count = parse_bytes(text)
    return None if count is None else -(-count >> 20)


def parse_nanoseconds(text: str) -> int | None:
    """Return the nanoseconds of ``90s``, ``1m30s`` or ``0``; None if it is not a duration."""
    if text != "0" and (not text or len(text) > TEXT_CHARACTERS_MAX or re.sub(_DURATION_PART, "", text)):
        return None
    return sum(int(Decimal(amount) * NANOSECONDS[unit]) for amount, unit in re.findall(_DURATION_PART, text))
