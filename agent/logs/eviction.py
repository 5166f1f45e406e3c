"""Chooses the lines to drop when an agent's log streams exceed their size limit. PURE.

Room is taken from whoever has most, so that one task that writes too much costs nobody else their logs: from
the largest group, and there from a stream that dominates it, or else from the oldest lines.
"""

from collections import Counter, deque
from collections.abc import Hashable, Iterable, Sequence
from typing import NamedTuple

DOMINANT_PART = 4
"""A stream dominates its group if it takes more than one part in so many."""


class Holding[K: Hashable](NamedTuple):
    """What a stream could give up."""

    key: K
    group: str
    segments: Sequence[tuple[int, int]]
    """(time of its first line, bytes) of each, oldest first."""


def to_drop[K: Hashable](holdings: Iterable[Holding[K]], excess: int) -> Counter[K]:
    """Return how many of its oldest segments each stream must drop to free ``excess`` bytes."""
    groups: dict[str, dict[K, deque[tuple[int, int]]]] = {}
    of_stream, of_group, drops = Counter[K](), Counter[str](), Counter[K]()
    for key, group, segments in holdings:
        if segments:
            groups.setdefault(group, {})[key] = deque(segments)
            of_stream[key] = sum(size for _, size in segments)
            of_group[group] += of_stream[key]
    # Sorted once: a group of many small streams would otherwise be searched for each of them.
    largest = {
        name: sorted(keys, key=of_stream.__getitem__)[-DOMINANT_PART:] for name, keys in groups.items()
    }
    oldest = {name: _by_age(streams) for name, streams in groups.items()}
    while excess > 0 and of_group:
        [(group, total)] = of_group.most_common(1)
        key = max(largest[group], key=of_stream.__getitem__)
        if of_stream[key] * DOMINANT_PART <= total:
            key, position = oldest[group].popleft()
            if position < drops[key]:
                continue  # dropped already
        _, size = groups[group][key].popleft()
        drops[key] += 1
        of_stream[key] -= size
        of_group[group] -= size
        excess -= size
        if of_group[group] <= 0:
            del of_group[group]
    return drops


def _by_age[K: Hashable](streams: dict[K, deque[tuple[int, int]]]) -> deque[tuple[K, int]]:
    """Return (stream, position in it) of every segment, oldest first."""
    found = [(at_ms, at, key) for key, segments in streams.items() for at, (at_ms, _) in enumerate(segments)]
    return deque((key, at) for _, at, key in sorted(found, key=lambda each: each[:2]))
