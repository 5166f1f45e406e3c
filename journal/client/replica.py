"""A client-side copy of part of the key space, fed by a tail with a snapshot.

A replica always shows the key space at exactly one revision, ``revision``: commits are applied
atomically, and a new snapshot (after the history it needed was compacted) replaces the old copy
in one step. A replica that has stopped would be stale for ever, so its reads and waits raise: ``Unavailable``
after its block, or its tail's error, such as ``WrongCluster`` if the cluster was replaced. Reads are ordinary
function calls. To read your own write, wait for its revision first:

.. code-block:: python

    async with journal.replica(b"config/") as replica:
        revision = await journal.put(b"config/colour", b"blue")
        await replica.wait_for(revision)
        replica.get(b"config/colour").value
"""

import inspect
import logging
import threading
from collections.abc import Callable, Iterator

import trio
from sortedcontainers import SortedDict

from journal.client.tails import SnapshotPage, Tail
from journal.commits import Commit
from journal.connection import TailMessage
from journal.errors import InvalidRequest, JournalError, Unavailable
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
        self._updates = 0
        self._revision_waiters = trio.lowlevel.ParkingLot()
        self._listeners: dict[object, Listener] = {}

    # -- reads ----------------------------------------------------------------------

    def get(self, key: bytes) -> Record | None:
        """Return the record of ``key``; None if it is absent, or not among the replica's keys. All reads
        raise ``Unavailable`` after the replica's block, and ``WrongCluster`` if the cluster was replaced."""
        self._check_running()
        if not isinstance(key, bytes | memoryview):
            raise InvalidRequest("key", f"must be bytes, not {type(key).__name__}")
        record: Record | None = self._records.get(key)
        return record

    def scan(
        self, start: bytes = b"", end: bytes = b"", *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Record]]:
        """Yield (key, record) for start <= key < end, in order or in ``reverse``. Do not await while
        iterating: if the copy changes meanwhile, this raises ``RuntimeError``."""
        self._check_running()
        for name, bound in (("start", start), ("end", end)):
            if not isinstance(bound, bytes):
                raise InvalidRequest(name, f"must be bytes, not {type(bound).__name__}")
        updates = self._updates
        for key in self._records.irange(start, end or None, inclusive=(True, False), reverse=reverse):
            yield key, self._records[key]
            if self._updates != updates:
                raise RuntimeError("the replica changed during a scan: iterate over list(replica.scan())")

    def __len__(self) -> int:
        self._check_running()
        return len(self._records)

    def __contains__(self, key: bytes) -> bool:
        return self.get(key) is not None

    @property
    def lag(self) -> int:
        """The number of revisions that the copy is behind the journal, as reported by the tail's node."""
        return max(0, self._tail.current - self.revision)

    async def wait_for(self, revision: int) -> None:
        """Return once the copy is at ``revision`` or later. Raises the tail's error if it has failed."""
        self._check_running()
        while self.revision < revision or not self._ready:
            self._check_running()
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
        is reported as the equivalent changes. It must not block, and cannot be async. If it raises, then
        under trio the client's block ends with that error; the other clients report it, and go on.
        """
        self._check_running()
        self._check_listener(listener)
        token = object()
        self._listeners[token] = listener
        return lambda: self._listeners.pop(token, None) and None

    @staticmethod
    def _check_listener(listener: object) -> None:
        if not callable(listener) or inspect.iscoroutinefunction(listener):
            raise TypeError(f"subscribe expected a plain function, got {listener!r}")

    def _check_running(self) -> None:
        if self._failed is not None:
            raise self._failed.with_traceback(None)
        if self._tail._has_ended:
            raise Unavailable("the replica is closed")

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
            self._updates += 1
            if self._listeners:
                for key in old.keys() - self._records.keys():
                    self._notify(key, None)
                for key, record in self._records.items():
                    if old.get(key) != record:
                        self._notify(key, record)

    def _apply(self, commit: Commit) -> None:
        revision = self.revision = commit.revision
        self._updates += 1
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
