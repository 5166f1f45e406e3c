"""The logs that this agent took over from machines that were removed.

They have a store and a size limit of their own. So they displace no line that was written or pushed here,
and metric filters, which counted them where they were written, never see them. Unless the operator has set a
size, a log that does not fit is refused, and none is dropped.
"""

import threading
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from agent.logs.archive import kept_of
from agent.logs.kept import Kept
from agent.logs.lines import Line, Lines, Wanted
from agent.logs.pages import Page, Position
from agent.logs.parcels import Parcel
from agent.logs.retention import Limits, Retention
from agent.logs.store import BLOCK_BYTES, About, Key, Store
from cluster.kinds import digest
from cluster.records.logs import GroupRules
from journal.util.files import sync_path

MOVED = "moved-logs"
"""The store's directory in the agent's."""
MOVED_PART = 2
"""Its limit is one part in so many of a size that is set."""
UNGROUPED_DAYS = 30
"""How long a log is kept that is in no group. It is read by its task, which is forgotten much earlier."""
STALLED_MS = 3600 * 1000
"""After this long without a page, an unfinished copy is deleted."""


class _Origin(NamedTuple):
    """The state of a stream in this store."""

    cluster: str
    task: str
    container: str
    is_silent: bool
    """The container wrote nothing. One hidden line gives the stream an age and a size, for the limits."""


class MovedLogs:
    """A stream counts only once it is closed. Methods block, and raise ``OSError``."""

    def __init__(self, folder: Path, limits: Limits) -> None:
        self._folder = folder / MOVED
        self._store = Store(self._folder, BLOCK_BYTES)
        self._limits = replace(limits, bytes_max=limits.bytes_max and limits.bytes_max // MOVED_PART)
        self._retention = Retention(self._store, self._limits)
        self._writing = threading.RLock()
        self._unfinished: dict[tuple[Key, int], int] = {}
        """By copy and its end: when ``expire`` first saw it so."""

    def put(self, kept: Kept, parcel: Parcel) -> None:
        """Store a log that came in one request. Raises ``ValueError`` too."""
        key, lines = _key(kept.cluster, kept.task, kept.container), list(parcel.batches())
        with self._writing:
            if not ((stream := self._store.get(key)) and stream.about.is_closed):
                self._store.remove(key)
                end = 0
                for batch in lines:
                    end = self.add(Page(kept, end, batch, is_last=False)).end
                self.add(Page(kept, end, (), is_last=True))
                if parcel.is_cut:
                    self._store.update(key, has_dropped=True)

    def add(self, page: Page) -> Position:
        """Store a page if it continues the copy. After the last one, the log is durable and can be read."""
        kept, key = page.kept, _key(page.kept.cluster, page.kept.task, page.kept.container)
        about = About(
            group=kept.group or f"cluster {kept.cluster}",  # the size limit is shared out by group
            name=kept.name if kept.group else "",
            task=key[0],
            container=key[1],
            created_ms=kept.created_ms,
        )
        with self._writing:
            self._folder.mkdir(0o700, parents=True, exist_ok=True)  # not for this machine's tasks
            stream = self._store.create(about)
            if stream.about.is_closed or stream.end != page.after:
                return Position(stream.end, stream.about.is_closed)
            is_silent = page.is_last and not (page.lines or stream.end)
            origin = _Origin(kept.cluster, kept.task, kept.container, is_silent)
            if lines := [Line(0, 1, kept.ended_ms, b"")] if is_silent else page.lines:
                self._retention.require_room(sum(len(line.data) for line in lines))
                self._store.append(key, lines, origin)
            if page.is_last:
                sync_path(self._folder)
                sync_path(self._folder.parent)
                self._store.close(key)
            self._make_room()
            return Position(lines[-1].end if lines else stream.end, page.is_last)

    def _make_room(self) -> None:
        if self._limits.bytes_max is not None:
            self._retention.make_room()

    def read(self, cluster: str, task: str, container: str, wanted: Wanted, now_ms: int) -> Lines | None:
        """Return a page; None if the log is not here."""
        stream = self._store.get(_key(cluster, task, container))
        if stream is None or not stream.about.is_closed or not stream.state:
            return None
        if _Origin(*stream.state).is_silent:
            return Lines((), wanted.after)
        since_ms = max(wanted.since_ms, self._retention.oldest_ms(stream.about.group, now_ms))
        return self._store.read(stream.key, replace(wanted, since_ms=since_ms))

    def kept(self, now_ms: int) -> list[Kept]:
        """Return the logs that have not expired. It does not block."""
        return [
            replace(
                kept_of(stream),
                group=stream.about.group if stream.about.name else "",
                cluster=origin.cluster,
                task=origin.task,
                container=origin.container,
            )
            for stream in self._store.streams()
            if stream.about.is_closed and stream.state
            if stream.last_ms >= self._retention.oldest_ms(stream.about.group, now_ms)
            for origin in [_Origin(*stream.state)]
        ]

    def groups(self) -> set[str]:
        return {stream.about.group for stream in self._store.streams()}

    def expire(self, rules: Mapping[str, GroupRules], now_ms: int) -> None:
        """Apply all limits, and remove the copies that nobody goes on with."""
        streams = self._store.streams()
        ungrouped = {it.about.group for it in streams if not it.about.name and self._limits.days is None}
        self._retention.rules = {**rules, **dict.fromkeys(ungrouped, GroupRules(UNGROUPED_DAYS))}
        with self._writing:
            unfinished = ((it.key, it.end) for it in self._store.streams() if not it.about.is_closed)
            self._unfinished = {copy: self._unfinished.get(copy, now_ms) for copy in unfinished}
            for (key, _), since_ms in self._unfinished.items():
                if now_ms - since_ms >= STALLED_MS:
                    self._store.remove(key)
            self._retention.expire(now_ms)
            self._make_room()


def _key(cluster: str, task: str, container: str) -> Key:
    """With the cluster in it, so that no machine can take the place of another cluster's log."""
    return digest(f"{cluster}/{task}"), digest(container)
