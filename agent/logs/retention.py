"""Keeps the store within its limits: each group's retention, deleted groups, and the agent's size limit."""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence

from agent.logs.eviction import Holding, to_drop
from agent.logs.store import PUSHED, Key, Store, Stream
from cluster.records.logs import GroupRules
from journal.util.lazy import dataclass

REWRITE_MS = 3600 * 1000
"""Expired lines are hidden at once, and leave the disk within this time: removing them rewrites a file."""
HEADROOM_PART = 20
"""When the limit is reached, one part in so many is freed, so that not every write has to make room."""
PUSHED_PART = 2
"""Pushed events go first while they take over one part in so many: they can come from any team's groups."""
EMPTIED_MAX = 1000
"""Streams of removed tasks that are kept only to say that all their lines were dropped."""
EMPTIED_MIN, LIMIT_BYTES_PER_EMPTIED = 16, 64 * 1024
"""Each takes two blocks, which the size limit does not count: under a small limit there are fewer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    days: int
    """For groups without a retention policy. 0: their streams go with their tasks."""
    bytes_max: int
    """Of all streams in groups. 0: they are treated like those in no group."""
    plain_bytes_max: int
    """Of each stream in no group."""


class Retention:
    """Of one store. Methods block, and raise ``OSError``."""

    def __init__(self, store: Store, limits: Limits) -> None:
        self.rules: Mapping[str, GroupRules] = {}
        """By group, as last read from the journal. Nothing expires in a group that is not here."""
        self.emptied_max = min(EMPTIED_MAX, max(EMPTIED_MIN, limits.bytes_max // LIMIT_BYTES_PER_EMPTIED))
        self._store = store
        self._limits = limits
        self._making_room = threading.Lock()

    def outlives_task(self, group: str) -> bool:
        rules = self.rules.get(group)
        is_kept = bool(self._limits.days) or rules is None or bool(rules.days)
        return bool(group and self._limits.bytes_max) and is_kept

    def oldest_ms(self, group: str, now_ms: int) -> int:
        """Return the time of the oldest line that a group may show."""
        rules = self.rules.get(group)
        return rules.oldest_ms(now_ms, self._limits.days) if rules else 0

    def expire(self, now_ms: int) -> int:
        """Remove what is too old, or was deleted with its group; return how many streams went entirely."""
        emptied, gone, overdue = [], [], []
        for stream in self._store.streams():
            about, rules = stream.about, self.rules.get(stream.about.group)
            oldest_ms = self.oldest_ms(about.group, now_ms)
            overdue_ms = max(oldest_ms - REWRITE_MS, rules.deleted_ms) if rules else 0
            if about.is_closed and (stream.last_ms < oldest_ms or not self.outlives_task(about.group)):
                gone.append(stream)
            elif about.is_closed and not stream.has_lines:
                emptied.append(stream)
            elif stream.has_lines and stream.segments[0].first_ms < overdue_ms:
                overdue.append((stream.key, oldest_ms))
        gone += sorted(emptied, key=lambda stream: stream.last_ms)[: -self.emptied_max]
        for stream in gone:
            self._store.remove(stream.key)
        for key, oldest_ms in overdue:  # last, because it writes: a full disk may refuse that
            self._store.expire(key, oldest_ms)
        return len(gone)

    def make_room(self, written: Key | None = None) -> None:
        """Drop lines until the size limits hold. ``written``: the stream that has just grown."""
        limits = self._limits
        with self._making_room:
            stream = self._store.get(written) if written else None
            if stream and not (stream.about.group and limits.bytes_max):
                self._drop([stream], stream.size - limits.plain_bytes_max)
            elif self._store.size > limits.bytes_max > 0:
                goal = limits.bytes_max - limits.bytes_max // HEADROOM_PART
                pushed = [each for each in self._store.streams() if each.about.container == PUSHED]
                over_share = sum(each.size for each in pushed) - goal // PUSHED_PART
                self._drop(pushed, min(over_share, self._store.size - goal))
                excess = self._store.size - goal
                self._drop([each for each in self._store.streams() if each.about.group], excess)

    def _drop(self, streams: Sequence[Stream], excess: int) -> None:
        holdings = [
            Holding(stream.key, stream.about.group, [(each.first_ms, each.size) for each in stream.segments])
            for stream in streams
            if stream.has_lines
        ]
        for key, count in to_drop(holdings, excess).items():
            self._store.drop(key, count)
