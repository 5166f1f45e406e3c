"""A client-side copy of part of the key space, fed by a tail with a snapshot.

A replica always shows the key space at exactly one revision, ``revision``: commits are applied
atomically, and a new snapshot (after the history it needed was compacted) replaces the old copy
in one step. If another cluster replaces the one that it follows, the replica stops, and each read
raises ``WrongCluster``, because the copy no longer describes anything. Reads are ordinary function
calls. To read your own write, wait for its revision first:

.. code-block:: python

    async with journal.replica(b"config/") as replica:
        revision = await journal.put(b"config/colour", b"blue")
        await replica.wait_for(revision)
        replica.get(b"config/colour").value
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator

import trio
from sortedcontainers import SortedDict

from journal.client.tails import SnapshotPage, Tail
from journal.commits import Commit
from journal.connection import TailMessage
from journal.errors import InvalidRequest, JournalError, Unavailable, WrongCluster
from journal.types import Revision
from journal.versions import Record

log = logging.getLogger("journal.client.replica")

Listener = Callable[[bytes, Record | None], None]


class Replica:
    """A local copy of keys at one revision, kept up to date by a tail. ``Journal.replica`` creates it."""

    def __init__(self, tail: Tail[TailMessage | SnapshotPage]) -> None:
        self.revision = Revision(0)
        """The copy's revision: it holds all commits up to this one, and none after."""
        self.lock = threading.RLock()  # held while the copy changes: for readers in other threads
        self._tail = tail
        self._records: SortedDict = SortedDict()  # bytes -> Record
        self._loading: SortedDict | None = None
        self._ready = False
        self._failed: JournalError | None = None
        self._replaced: WrongCluster | None = None
        self._revision_waiters = trio.lowlevel.ParkingLot()
        self._listeners: dict[object, Listener] = {}

    # -- reads ----------------------------------------------------------------------

    def get(self, key: bytes) -> Record | None:
        """Return the record of ``key``, or None. Raises ``WrongCluster`` if the cluster was replaced."""
        if self._replaced is not None:
            raise self._replaced
        record: Record | None = self._records.get(key)
        if record is None and not isinstance(key, bytes | memoryview):
            raise InvalidRequest("key", f"must be bytes, not {type(key).__name__}")
        return record

    def scan(
        self, start: bytes = b"", end: bytes = b"", *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Record]]:
        """Yield (key, record) for start <= key < end, in order or in ``reverse``. Do not await while
        iterating. Raises ``WrongCluster`` if another cluster has replaced the client's."""
        if self._replaced is not None:
            raise self._replaced
        for key in self._records.irange(start, end or None, inclusive=(True, False), reverse=reverse):
            yield key, self._records[key]

    def __len__(self) -> int:
        return len(self._records)

    def __contains__(self, key: bytes) -> bool:
        return self.get(key) is not None

    @property
    def lag(self) -> int:
        """The number of revisions that the copy is behind the journal, as reported by the tail's node."""
        return max(0, self._tail.current - self.revision)

    async def wait_for(self, revision: int) -> None:
        """Return once the copy is at ``revision`` or later. Raises the tail's error if it has failed."""
        while self.revision < revision or not self._ready:
            if self._failed is not None:
                raise self._failed
            await self._revision_waiters.park()

    async def wait_ready(self) -> None:
        """Return once the first snapshot is loaded."""
        await self.wait_for(0)

    async def changed(self, since: int) -> Revision:
        """Return the copy's revision once it is beyond ``since``."""
        await self.wait_for(since + 1)
        return self.revision

    def subscribe(self, listener: Listener) -> Callable[[], None]:
        """Call ``listener(key, record)`` for each change (None: deleted); return a function to unsubscribe.

        It is called after a commit was applied, when the replica is at that commit's revision. A new snapshot
        is reported as the equivalent changes. It must not block.
        """
        token = object()
        self._listeners[token] = listener
        return lambda: self._listeners.pop(token, None) and None

    # -- updates from the tail ------------------------------------------------------

    async def run(self) -> None:
        """Apply the tail's messages until it fails or this task is cancelled."""
        try:
            async for message in self._tail:
                with self.lock:
                    if isinstance(message, SnapshotPage):
                        self._load_page(message)
                    else:
                        for commit in message.commits:
                            self._apply(commit)
                        self.revision = message.last
                self._revision_waiters.unpark_all()
        except JournalError as error:
            log.warning("replica stopped at revision %d: %s", self.revision, error)
            self._failed = error
            if isinstance(error, WrongCluster):
                self._replaced = error
        finally:
            self._failed = self._failed or Unavailable("the replica is closed")
            self._revision_waiters.unpark_all()

    def _load_page(self, page: SnapshotPage) -> None:
        if page.first:
            self._loading = SortedDict()
        assert self._loading is not None
        self._loading.update(page.items)
        if page.last:
            old, self._records, self._loading = self._records, self._loading, None
            self.revision = page.revision
            self._ready = True
            if self._listeners:
                for key in old.keys() - self._records.keys():
                    self._notify(key, None)
                for key, record in self._records.items():
                    if old.get(key) != record:
                        self._notify(key, record)

    def _apply(self, commit: Commit) -> None:
        revision = self.revision = commit.revision
        for key, value, lease in commit.changes:
            if value is None:
                self._records.pop(key, None)
                continue
            old = self._records.get(key)
            if old is None:
                record = Record(revision, revision, 1, lease, value)
            else:
                record = Record(old.create, revision, old.version + 1, lease, value)
            self._records[key] = record
        if self._listeners:
            for key, _value, _lease in commit.changes:
                self._notify(key, self._records.get(key))

    def _notify(self, key: bytes, record: Record | None) -> None:
        for listener in list(self._listeners.values()):
            listener(key, record)
