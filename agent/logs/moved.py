"""The logs that this agent took over from machines that their pools removed.

They have a store and a size limit of their own. So they displace no line that was written or pushed here,
and metric filters, which counted them where they were written, never see them.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from agent.logs.archive import Kept
from agent.logs.lines import Line, Lines, Wanted
from agent.logs.parcels import Parcel
from agent.logs.retention import Limits, Retention
from agent.logs.store import BLOCK_BYTES, About, Key, Store
from cluster.kinds import digest
from cluster.records.logs import GroupRules
from journal.util.files import sync_path

MOVED = "moved-logs"
"""The store's directory in the agent's."""
MOVED_PART = 2
"""Its limit is one part in so many of the agent's."""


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
        self._retention = Retention(self._store, replace(limits, bytes_max=limits.bytes_max // MOVED_PART))
        self._writing = threading.Lock()

    def put(self, kept: Kept, parcel: Parcel) -> None:
        """Store a log durably, whole or not at all, unless it is here. Raises ``ValueError`` too."""
        key = _key(kept.cluster, kept.task, kept.container)
        about = About(
            group=kept.group or f"cluster {kept.cluster}",  # the size limit is shared out by group
            name=kept.name if kept.group else "",
            task=key[0],
            container=key[1],
            created_ms=kept.created_ms,
            has_dropped=parcel.is_cut,
        )
        origin = _Origin(kept.cluster, kept.task, kept.container, is_silent=not parcel.pages)
        with self._writing:
            if (stream := self._store.get(key)) and stream.about.is_closed:
                return
            self._store.remove(key)
            self._folder.mkdir(0o700, parents=True, exist_ok=True)  # not for this machine's tasks
            self._store.create(about)
            for lines in [[Line(0, 1, kept.ended_ms, b"")]] if origin.is_silent else parcel.batches():
                self._store.append(key, lines, origin)
            sync_path(self._folder)
            sync_path(self._folder.parent)
            self._store.close(key)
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
                Kept.of(stream),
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
        """Apply all limits, and remove what an interrupted ``put`` has left."""
        self._retention.rules = rules
        with self._writing:
            for stream in self._store.streams():
                if not stream.about.is_closed:
                    self._store.remove(stream.key)
            self._retention.expire(now_ms)
            self._retention.make_room()


def _key(cluster: str, task: str, container: str) -> Key:
    """With the cluster in it, so that no machine can take the place of another cluster's log."""
    return digest(f"{cluster}/{task}"), digest(container)
