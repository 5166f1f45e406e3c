"""Sets of a step's task indexes. PURE.

In memory a set is an integer whose bit n stands for index n, so set operations on 100,000 tasks are a few
machine instructions for every 30. In a record it is text: ranges (``0-41,43``), or, once those would be
longer than ``RANGES_MAX``, ``z`` and the compressed bits. So its size has a bound, whichever tasks fail.
"""

import base64
import re
import zlib
from collections.abc import Iterator
from functools import lru_cache
from itertools import islice

COUNT_MAX = 100_000
"""Tasks of one step."""
RANGES_MAX = 32

_BYTES_MAX = COUNT_MAX // 8
_RANGE = re.compile(r"([0-9]{1,6})(?:-([0-9]{1,6}))?")


def below(count: int) -> int:
    """Return the set of 0 to ``count`` - 1."""
    return (1 << count) - 1


def lowest(indexes: int) -> int:
    """Return the lowest member of a set that is not empty."""
    return (indexes & -indexes).bit_length() - 1


def ranges(indexes: int) -> Iterator[range]:
    """Yield the runs of consecutive members, in order."""
    passed = 0
    while indexes:
        gap = lowest(indexes)
        length = lowest(~(indexes >> gap))
        yield range(passed + gap, passed + gap + length)
        indexes >>= gap + length
        passed += gap + length


def members(indexes: int) -> Iterator[int]:
    for run in ranges(indexes):
        yield from run


def shown(indexes: int, most: int = 8) -> str:
    """Return the first ranges, for people: ``0-41,43,…``."""
    runs = list(islice(ranges(indexes), most + 1))
    parts = [f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs[:most]]
    return ",".join(parts) + (",…" if len(runs) > most else "")


def packed(indexes: int) -> str:
    if (indexes & ~(indexes << 1)).bit_count() <= RANGES_MAX:
        return shown(indexes, RANGES_MAX)
    bits = indexes.to_bytes((indexes.bit_length() + 7) // 8, "little")
    return "z" + base64.b64encode(zlib.compress(bits)).decode()


@lru_cache(maxsize=1_024)
def unpacked(text: str) -> int:
    """Return the set that ``packed`` made this text of. Raises ``ValueError``."""
    if text.startswith("z"):
        inflater = zlib.decompressobj()
        try:
            bits = inflater.decompress(base64.b64decode(text[1:], validate=True), _BYTES_MAX + 1)
        except zlib.error:
            bits = b""
        if not inflater.eof or len(bits) > _BYTES_MAX:
            raise ValueError(f"expected at most {COUNT_MAX} compressed bits")
        return int.from_bytes(bits, "little")
    indexes, parts = 0, text.split(",", RANGES_MAX) if text else ()
    for part in parts:
        found = _RANGE.fullmatch(part)
        first, last = (int(found[1]), int(found[2] or found[1])) if found else (0, -1)
        if not first <= last < COUNT_MAX:
            raise ValueError(f"{part[:40]!r} is not a range of indexes below {COUNT_MAX}")
        indexes |= below(last - first + 1) << first
    return indexes


def problem(**texts: str) -> str | None:
    """Return what is wrong with the first of these fields that holds no set."""
    for name, text in texts.items():
        try:
            unpacked(text)
        except ValueError as error:
            return f"{name}: {error}"
    return None
