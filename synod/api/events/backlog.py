"""Size accounting and limits for the outbox and the dead letters. PURE."""

from collections.abc import Callable

from sortedcontainers import SortedSet

from cluster.records.events import DEAD, OUTBOX, Delivery
from synod.api.core.quotas import NOTHING, SHARE_RULE, Ledger, Tally, Usage

MIB = 1024 * 1024
TARGET_MAX = Usage(100_000, 256 * MIB)
"""Deliveries that wait for one target."""
OUTBOX_MAX = Usage(400_000, 1024 * MIB)
DEAD_LETTERS_MAX = Usage(10_000, 64 * MIB)


class Backlog:
    """Fed with the changes of both. ``team_of``: returns the team that owns a rule, by its name."""

    def __init__(self, team_of: Callable[[str], str]) -> None:
        self._team_of = team_of
        self.clear()

    def clear(self) -> None:
        self._waiting, self._by_lane = Ledger(), Tally()
        self._dead = Ledger()
        self._dead_keys: dict[str, SortedSet] = {}
        """By team, the oldest first."""

    def note(self, key: bytes, size: int | None) -> None:
        """Take in the size of a record; None: it was deleted."""
        path = key.decode(errors="replace")
        if key.startswith(DEAD):
            self._drop_dead(key)
            if size is not None:
                team = self._team_of(path[len(DEAD) :].partition("/")[2].partition("/")[0])
                self._dead.put(key, team, size)
                self._dead_keys.setdefault(team, SortedSet()).add(key)
            return
        lane = path[: path.rindex("/") + 1]
        if charge := self._waiting.drop(key):
            self._by_lane.add(lane, NOTHING - Usage(1, charge.bytes))
        if size is not None:
            self._waiting.put(key, self._team_of(path[len(OUTBOX) :].partition("/")[0]), size)
            self._by_lane.add(lane, Usage(1, size))

    def refusal(self, delivery: Delivery) -> str:
        """Return why the outbox has no room for a delivery; an empty string if it has."""
        more, team = Usage(1, len(delivery.event)), self._team_of(delivery.rule)
        if not (self._by_lane.of(delivery.lane.decode()) + more).within(TARGET_MAX):
            return f"this target's backlog was full: it holds at most {_shown(TARGET_MAX)}"
        if not (self._waiting.total + more).within(OUTBOX_MAX):
            return f"the outbox was full: it holds at most {_shown(OUTBOX_MAX)}"
        if not self._waiting.admits(team, more, OUTBOX_MAX):
            return f"team {team} had used its share of the outbox ({_shown(OUTBOX_MAX)}): {SHARE_RULE}"
        return ""

    def evict(self, most: int) -> list[bytes]:
        """Forget and return up to ``most`` dead letters beyond the limit: the oldest of whoever has most."""
        evicted: list[bytes] = []
        while len(evicted) < most and not self._dead.total.within(DEAD_LETTERS_MAX):
            by_count = self._dead.total.count > DEAD_LETTERS_MAX.count
            _, team = max(
                (it.count if by_count else it.bytes, team) for team, it in self._dead.by_owner.items()
            )
            evicted.append(self._dead_keys[team][0])
            self._drop_dead(evicted[-1])
        return evicted

    def _drop_dead(self, key: bytes) -> None:
        if charge := self._dead.drop(key):
            self._dead_keys[charge.owner].remove(key)
            if not self._dead_keys[charge.owner]:
                del self._dead_keys[charge.owner]


def _shown(limit: Usage) -> str:
    return f"{limit.count} events and {limit.bytes // MIB} MiB"
