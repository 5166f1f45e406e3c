"""Keeps one team from using up a limit that all teams share. PURE.

A team may hold no more than what is still free. Alone it can take half of the limit, two teams can take a
third each, and so on. So there is always room for a team that holds little, and nothing needs configuring.
(Network switches share their buffers this way: Choudhury and Hahne's dynamic thresholds.)

What belongs to no team is the operator's, and is bound by the limit alone.
"""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from journal.util.lazy import dataclass

SHARE_RULE = "a team may hold no more than what is still free for the others"


@dataclass(frozen=True, slots=True)
class Usage:
    count: int = 0
    bytes: int = 0

    def __add__(self, other: Usage) -> Usage:
        return Usage(self.count + other.count, self.bytes + other.bytes)

    def __sub__(self, other: Usage) -> Usage:
        return Usage(self.count - other.count, self.bytes - other.bytes)

    def within(self, limit: Usage) -> bool:
        return self.count <= limit.count and self.bytes <= limit.bytes


NOTHING, ONE = Usage(), Usage(1)


class Tally:
    """Usage by owner, and in total."""

    def __init__(self, items: Iterable[tuple[str, Usage]] = ()) -> None:
        self.total = NOTHING
        self.by_owner: dict[str, Usage] = {}
        for owner, usage in items:
            self.add(owner, usage)

    def of(self, owner: str) -> Usage:
        return self.by_owner.get(owner, NOTHING)

    def add(self, owner: str, usage: Usage) -> None:
        self.total += usage
        self.by_owner[owner] = self.of(owner) + usage
        if self.by_owner[owner] == NOTHING:
            del self.by_owner[owner]

    def admits(self, team: str, more: Usage, limit: Usage) -> bool:
        """Say whether a team stays within its share of ``limit`` if it takes ``more``."""
        return not team or (self.of(team) + more).within(limit - self.total - more)


class Charge(NamedTuple):
    owner: str
    bytes: int


class Ledger(Tally):
    """A tally of records, which remembers for each key what was charged to whom."""

    def __init__(self) -> None:
        super().__init__()
        self._charges: dict[bytes, Charge] = {}

    def put(self, key: bytes, owner: str, size: int) -> None:
        self.drop(key)
        self._charges[key] = Charge(owner, size)
        self.add(owner, Usage(1, size))

    def drop(self, key: bytes) -> Charge | None:
        if charge := self._charges.pop(key, None):
            self.add(charge.owner, NOTHING - Usage(1, charge.bytes))
        return charge


def share_refusal(team: str, owners: Iterable[str], limit: int, what: str) -> str:
    """Return why one more of something exceeds its limit or the team's share; "" if it does not.

    ``owners``: of all that exist.
    """
    held = Tally((owner, Usage(count)) for owner, count in Counter(owners).items())
    if held.total.count >= limit:
        return f"There can be at most {limit} {what}."
    if held.admits(team, ONE, Usage(limit)):
        return ""
    return f"Team {team} has used its share of the {limit} {what}: {SHARE_RULE}."
