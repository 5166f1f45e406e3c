"""A sequence of numbers, written as Slurm writes an array's: ``1-9:2,20`` is 1, 3, 5, 7, 9, 20. PURE."""

import re
from bisect import bisect_right
from functools import lru_cache
from itertools import accumulate

_PART = re.compile(r"([0-9]{1,9})(?:-([0-9]{1,9})(?::([0-9]{1,9}))?)?")


@lru_cache(maxsize=64)
def _parsed(text: str) -> tuple[list[range], list[int]]:
    """Return the ranges, and how many numbers come before each and in all."""
    parts = []
    for part in text.split(","):
        match = _PART.fullmatch(part.strip())
        first, last, step = (match[1], match[2] or match[1], match[3] or 1) if match else (1, 0, 0)
        if int(last) < int(first) or not int(step):
            raise ValueError(f"expected numbers and rising ranges such as 1-9:2,20, got {part[:40]!r}")
        parts.append(range(int(first), int(last) + 1, int(step)))
    return parts, [0, *accumulate(map(len, parts))]


def ranges(text: str) -> list[range]:
    """Raises ``ValueError``, as the others do."""
    return _parsed(text)[0]


def count(text: str) -> int:
    return _parsed(text)[1][-1]


def nth(text: str, index: int) -> int:
    parts, before = _parsed(text)
    place = bisect_right(before, index) - 1
    return parts[place][index - before[place]]
