"""Chooses the data to evict from a full store: that of the team that uses the most space. PURE."""

from collections import Counter
from collections.abc import Iterable
from math import inf
from typing import NamedTuple


class Holding(NamedTuple):
    """What one job has in a store."""

    job: str
    team: str
    size: int
    ended_at: float = inf

    @property
    def has_ended(self) -> bool:
        return self.ended_at != inf


def evictions(holdings: Iterable[Holding], team: str, size: int, excess: int) -> list[Holding]:
    """Return what frees ``excess`` bytes, so that ``team`` can save ``size``; nothing if that is impossible.

    A team takes from its own ended jobs, and from teams that hold more than it will. An ended job loses all
    its data; one that has not ended only as much as is needed, and after its team's ended ones.
    """
    held = Counter({team: size})
    stacks: dict[str, list[Holding]] = {}
    for each in sorted(holdings, key=lambda it: (it.ended_at, -it.size), reverse=True):
        held[each.team] += each.size
        if each.size and (each.has_ended or each.team != team):
            stacks.setdefault(each.team, []).append(each)
    doomed = []
    while excess > 0:
        able = [it for it, stack in stacks.items() if stack and (it == team or held[it] > held[team])]
        if not able:
            return []
        each = stacks[max(able, key=held.__getitem__)].pop()
        doomed.append(each if each.has_ended else each._replace(size=min(each.size, excess)))
        held[each.team] -= doomed[-1].size
        excess -= doomed[-1].size
    return doomed
