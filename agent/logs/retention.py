"""Keeps the store within its limits: each group's retention, deleted groups, and the size limit."""

import threading
from collections import Counter
from collections.abc import Mapping, Sequence

from agent.logs.eviction import Holding, to_drop
from agent.logs.room import GRACE_BYTES, Allowance, StoreFull, spare_bytes
from agent.logs.store import PUSHED, Key, Store, Stream
from cluster.records.logs import GroupRules
from journal.util.lazy import dataclass
from journal.util.text import counted

REWRITE_MS = 3600 * 1000
"""Expired lines are hidden at once, and leave the disk within this time: removing them rewrites a file."""
HEADROOM_PART = 20
"""When the limit is reached, one part in so many is freed, so that not every write has to make room."""
PUSHED_PART = 2
"""Under a set size, pushed events go first while they take over one part in so many: any team can push."""
NEARLY_FULL = 0.75
"""Of the disk's allowance. From there on the agent warns, and pushed events get no more."""
NOMINAL_BYTES = 1 << 30
"""Stands for a size that is not set, where other limits are derived from it."""
EMPTIED_MAX = 1000
"""Streams of removed tasks that are kept only to say that all their lines were dropped."""
EMPTIED_MIN, LIMIT_BYTES_PER_EMPTIED = 16, 64 * 1024
"""Each takes two blocks, which the size limit does not count: under a small limit there are fewer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    days: int | None
    """For groups without a retention policy. None: for ever. 0: their streams go with their tasks."""
    bytes_max: int | None
    """Of all streams in groups. None: what the disk allows. 0: they are treated like those in no group."""
    plain_bytes_max: int
    """Of each stream in no group."""

    @property
    def nominal_bytes(self) -> int:
        return NOMINAL_BYTES if self.bytes_max is None else self.bytes_max

    def unsafe(self) -> list[str]:
        """Return the settings that delete lines which the API says are kept, each with its remedy."""
        after = f"after {counted(self.days, 'day')}" if self.days else "with their tasks"
        settings = {
            f"--keep-logs-days deletes the lines of log groups without a retention {after}: remove it, and"
            " give groups a retention": self.days,
            "--keep-logs-mib drops lines within their group's retention: remove it, and logs get up to half"
            " of the disk's spare room": self.bytes_max,
        }
        return [text for text, value in settings.items() if value is not None]


class Retention:
    """Of one store. Methods block, and raise ``OSError``."""

    def __init__(self, store: Store, limits: Limits) -> None:
        self.rules: Mapping[str, GroupRules] = {}
        """By group, as last read from the journal. Nothing expires in a group that is not here."""
        self.emptied_max = min(EMPTIED_MAX, max(EMPTIED_MIN, limits.nominal_bytes // LIMIT_BYTES_PER_EMPTIED))
        self._allowance = Allowance(store.size)
        self._store = store
        self._limits = limits
        self._making_room = threading.Lock()

    def bytes_max(self) -> int:
        if self._limits.bytes_max is not None:
            return self._limits.bytes_max
        return self._allowance.bytes_max(self._store.size, spare_bytes(self._store.folder))

    def require_room(self, added: int) -> None:
        """Raise ``StoreFull`` unless more bytes fit. Under a set size, ``make_room`` drops others instead."""
        if self._limits.bytes_max is None and self._store.size + added > self.bytes_max():
            raise StoreFull("its disk has no room for more logs")

    def require_room_to_push(self, group: str) -> None:
        """The same for pushed events, which are never dropped. A group leaves others as much as it takes."""
        share = self.bytes_max() * NEARLY_FULL
        if self._limits.bytes_max is None and 2 * self._store.size > share:
            pushed = (each for each in self._store.streams() if each.about.container == PUSHED)
            if sum(each.size * (2 if each.about.group == group else 1) for each in pushed) > share:
                raise StoreFull(f"its disk has no room for more events of {group}: shorten a retention")

    def warning(self) -> str:
        """Return what an operator must do so that no lines are dropped within their retention, or ""."""
        limit, sizes = self.bytes_max(), Counter[str]()
        if self._limits.bytes_max is not None or self._store.size < limit * NEARLY_FULL:
            return ""
        for stream in self._droppable():
            sizes[stream.about.group] += stream.size
        group = max(sizes, key=sizes.__getitem__, default="")
        return (  # Upgrade from 1.1.0: its API clears the alarm unless the text has "the disk of"
            f"its logs are near what the disk of the machine allows, at which"
            f" {f'group {group} loses its oldest lines' if group else 'lines are lost'}:"
            " shorten a retention, delete a group, or add disk space"
        )

    def outlives_task(self, group: str) -> bool:
        rules = self.rules.get(group)
        is_kept = self._limits.days != 0 or rules is None or bool(rules.days)
        return bool(group) and self._limits.bytes_max != 0 and is_kept

    def oldest_ms(self, group: str, now_ms: int) -> int:
        """Return the time of the oldest line that a group may show."""
        rules = self.rules.get(group)
        return rules.oldest_ms(now_ms, self._limits.days or 0) if rules else 0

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
            if stream and not (stream.about.group and limits.bytes_max != 0):
                self._drop([stream], stream.size - limits.plain_bytes_max)
            elif self._store.size > (limit := self.bytes_max()) > 0:
                if limits.bytes_max is None:
                    goal = limit - min(limit // HEADROOM_PART, GRACE_BYTES // 2)
                else:
                    goal = limit - limit // HEADROOM_PART
                    pushed = [each for each in self._store.streams() if each.about.container == PUSHED]
                    over_share = sum(each.size for each in pushed) - goal // PUSHED_PART
                    self._drop(pushed, min(over_share, self._store.size - goal))
                self._drop(self._droppable(), self._store.size - goal)

    def _droppable(self) -> list[Stream]:
        """A container cannot be made to wait, so its lines make room. A caller who pushes can be refused."""
        in_groups = (each for each in self._store.streams() if each.about.group)
        return [it for it in in_groups if it.about.container != PUSHED or self._limits.bytes_max is not None]

    def _drop(self, streams: Sequence[Stream], excess: int) -> None:
        holdings = [
            Holding(stream.key, stream.about.group, [(each.first_ms, each.size) for each in stream.segments])
            for stream in streams
            if stream.has_lines
        ]
        for key, count in to_drop(holdings, excess).items():
            self._store.drop(key, count)
