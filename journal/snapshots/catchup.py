"""The state machine for catching up from a snapshot, on the lagging node. PURE: its host does the I/O.

::

    Learn -> Trimmed: request a snapshot
      idle -> fetching: request and stage chunks until the last one
           -> checking: read back and verify the staged records
           -> installing: marker (fsync), advance the core; delete, copy; state record (fsync); load
           -> clearing: delete the staged records -> idle

Nothing here blocks: each step is a message, a batch for the writer, or a bounded read of staged records in
one iteration of the event loop. The node runs normally while fetching and checking. While installing it still
votes, but folds nothing and starts no election, and readers see the old state. On any failure (a closed view,
a bad checksum) the staged records are discarded and the transfer restarts, from another peer if possible.
"""

import random
from collections.abc import Callable, Iterator
from typing import Protocol

from journal.errors import ProtocolViolation, RecordDamaged
from journal.limits import Limits
from journal.paxos.messages import Message, SnapshotChunk, SnapshotRefused, Trimmed
from journal.paxos.timeouts import backoff
from journal.ports import Log
from journal.snapshots.fetch import Fetch, Phase, StagedVerifier, Transfer, last_staged
from journal.snapshots.install import clearing, installation
from journal.snapshots.records import Trailer
from journal.snapshots.serve import IN_USE_SHARE
from journal.storage import Storage, Write
from journal.storage.records import TRANSFER
from journal.types import NodeId, Slot

NOTHING = Slot(0)

STALL_RETRIES = 10
"""After this many retry intervals without a response, switch to another peer that has a snapshot."""
TRIAL_RETRIES, TRIAL_BYTES = 5, 1_000_000
"""A snapshot download that gets less than ``TRIAL_BYTES`` in ``TRIAL_RETRIES`` retry intervals moves to
another peer. Each peer is dropped this way only once, since the slow link may be this node's own."""

UNWRITTEN_MAX = 2
"""Snapshot chunks held in memory: one is written while the next one is fetched."""


class Host(Protocol):
    """The interface that ``CatchUp`` needs from the node."""

    @property
    def chosen(self) -> Slot:
        """The slot up to which this node knows every slot to be chosen."""
        ...

    @property
    def peers(self) -> list[NodeId]: ...

    def send(self, to: NodeId, message: Message) -> None: ...

    def write(self, writes: list[Write], *, sync: bool, written: Callable[[], None]) -> None:
        """Store a batch after all previously queued ones, then call ``written``."""
        ...

    def begin_install(self, end: Trailer, marker: Write, written: Callable[[], None]) -> None:
        """Commit the node to installing a snapshot: write and fsync ``marker`` after pending Paxos writes.
        Stop folding now, and advance Paxos to ``end.slot`` so that it stores no values up to there."""
        ...

    def pin_read_view(self) -> None:
        """Serve reads from a storage view taken now, while the installation overwrites the key space."""
        ...

    def installed(self, end: Trailer) -> None:
        """Reload the key space and resume folding. The snapshot is installed and durable."""
        ...


class CatchUp:
    """Fetches and installs snapshots, one transfer at a time."""

    def __init__(
        self,
        storage: Storage,
        limits: Limits,
        host: Host,
        found: Transfer | None,
        *,
        needed: Slot = NOTHING,
        retry_s: float,
        rng: random.Random,
        log: Log,
    ) -> None:
        """``found`` is the transfer that a restart interrupted (``fetch.read_transfer``); see ``resume``.
        ``needed``: if the key space is lost beyond repair, the lowest slot whose snapshot can replace it."""
        self._storage = storage
        self._limits = limits
        self._host = host
        self._interrupted = found
        self._retry_s = retry_s
        self._rng = rng
        self._log = log
        self._fetch: Fetch | None = None
        self._keep_alive: Fetch | None = None
        """The transfer being installed. Its last request is repeated as a keep-alive, so that the source
        retains the log after the snapshot, which this node learns next."""
        self._end: Trailer | None = found.end if found is not None else None
        self._verifier: StagedVerifier | None = None
        self._steps: Iterator[list[Write]] = iter(())
        self._clearing = False
        self._avoided: tuple[NodeId, float] | None = None
        self._slow_sources: set[NodeId] = set()
        self._trial_ends_at = float("inf")
        self._now = 0.0
        self.fetched = 0
        """The number of snapshots installed since startup."""
        self.cleared = 0
        """The number of transfers, installed or not, whose staged records were deleted since startup."""
        self._needed = needed
        self._peers_tried = 0
        self.is_installing = needed > 0 or (found is not None and found.phase is Phase.INSTALLING)
        """True while a snapshot replaces the key space, or there is no key space. Nothing may be folded."""
        self.is_paused = False
        """Set by the host while it lacks disk space. Fetching stops and the staged records are deleted, so
        the source soon releases its view and the log that it retains. An installation continues."""

    @property
    def is_fetching(self) -> bool:
        return self._fetch is not None and self._verifier is None

    @property
    def is_idle(self) -> bool:
        return self._fetch is None and self._end is None and not self._clearing

    @property
    def replaces(self) -> Slot:
        """The slot of the snapshot being installed, or 0. Until the installation ends, the log up to that
        slot may hold accepted values that were never chosen."""
        is_replacing = self.is_installing and self._end is not None and self._verifier is None
        return self._end.slot if is_replacing and self._end is not None else NOTHING

    @property
    def described(self) -> str:
        """The snapshot transfer's progress, for status output; empty when idle."""
        if self.is_installing and self._end is not None and self._verifier is None:
            return f"installing a snapshot of revision {self._end.revision}"
        if self._verifier is not None and self._end is not None:
            return f"checking a snapshot of revision {self._end.revision}"
        if self._fetch is not None:
            size = self._fetch.bytes / 1_000_000
            return f"fetching a snapshot from node {self._fetch.source}: {size:.1f} MB so far"
        return "waiting for a snapshot" if self._needed else ""

    def resume(self, now: float) -> None:
        """Continue the transfer that a restart interrupted, if any."""
        self._now = now
        transfer, self._interrupted = self._interrupted, None
        if transfer is None:
            return
        if transfer.phase is Phase.FETCHING:
            after = last_staged(self._storage)
            self._fetch = Fetch(transfer.source, transfer.view, after, now, now)
            self._log.info("snapshot.resumed", source=transfer.source, after=after[:64].hex())
        elif transfer.phase is Phase.INSTALLING:
            assert transfer.end is not None
            self._log.info(
                "snapshot.installing_again", slot=transfer.end.slot, revision=transfer.end.revision
            )
            self._keep_alive = Fetch(transfer.source, transfer.view, last_staged(self._storage), now, now)
            self._install()
        else:
            self._clear(lambda: None)

    # -- messages ---------------------------------------------------------------------

    def on_trimmed(self, sender: NodeId, message: Trimmed, now: float) -> None:
        """Start a fetch, because ``sender`` has trimmed the slots that this node lacks."""
        self._now = now
        if message.first <= self._host.chosen + 1:
            return  # stale: those slots have been learned since
        self.fetch_from(sender, now)

    def fetch_from(self, sender: NodeId, now: float) -> None:
        """Fetch a snapshot from ``sender``, unless a transfer is already making progress."""
        self._now = now
        if self.is_paused:
            return
        if self._avoided is not None and self._avoided[0] == sender and now < self._avoided[1]:
            return
        if self.is_idle:
            self._slow_sources.clear()
            self._begin(sender)
        elif self._fetch is not None and self._should_switch(self._fetch, sender):
            self._slow_sources.add(self._fetch.source)
            self._log.warning("snapshot.stalled", source=self._fetch.source, next=sender)
            self._discard_staged(lambda: self._begin(sender))

    def _should_switch(self, fetch: Fetch, other: NodeId) -> bool:
        trial_bytes = min(TRIAL_BYTES, 2 * self._limits.snapshot_chunk_bytes_max)
        is_slow = self.is_fetching and self._now > self._trial_ends_at and fetch.bytes < trial_bytes
        return other != fetch.source and (self._is_stalled or (is_slow and other not in self._slow_sources))

    @property
    def _is_stalled(self) -> bool:
        fetch = self._fetch
        timeout_s = STALL_RETRIES * self._retry_s
        return fetch is not None and self._verifier is None and self._now - fetch.heard_at > timeout_s

    def _begin(self, source: NodeId) -> None:
        view = self._rng.getrandbits(62) + 1
        transfer = Transfer(Phase.FETCHING, source, view)
        self._log.info("snapshot.fetching", source=source, chosen=self._host.chosen)
        self._trial_ends_at = self._now + TRIAL_RETRIES * self._retry_s
        self._fetch = Fetch(source, view, b"", self._now, float("inf"))
        self._host.write([transfer.write()], sync=False, written=self._ask_next)

    def _ask_next(self) -> None:
        if self._fetch is not None:
            self._fetch.ask_at = self._now
            self.tick(self._now)

    def on_chunk(self, sender: NodeId, chunk: SnapshotChunk, now: float) -> None:
        """Store a received chunk. A corrupt one is dropped, and raises ``ProtocolViolation`` to be logged."""
        self._now = now
        fetch = self._fetch
        if fetch is None or sender != fetch.source:
            return
        taken = fetch.take(chunk, now)
        if taken is None:
            return
        writes, end = taken
        fetch.unwritten += 1

        def staged() -> None:
            fetch.unwritten -= 1
            if self._fetch is not fetch:
                return
            if end is not None:
                self._end = end
                self._verifier = StagedVerifier(self._storage, end)
            elif fetch.ask_at == float("inf"):
                self._ask_next()

        self._host.write(writes, sync=False, written=staged)
        if end is None and fetch.unwritten < UNWRITTEN_MAX:
            self._ask_next()

    def on_refused(self, sender: NodeId, message: SnapshotRefused, now: float) -> None:
        self._now = now
        fetch = self._fetch
        if fetch is None or sender != fetch.source or message.view != fetch.view:
            return
        if self._verifier is not None or fetch.ask_at == float("inf"):
            return  # refuses a request that has already been answered
        self._log.info("snapshot.refused", source=sender, gone=message.is_gone, reason=message.reason)
        if message.is_gone:
            self._discard(avoid=sender)
        elif not fetch.after:
            # Nothing was received yet, so switching to another peer costs nothing.
            self._discard(avoid=sender)
        else:
            fetch.ask_at = now + self._retry_s

    def tick(self, now: float) -> None:
        """Send or resend the snapshot requests that are due."""
        self._now = now
        if self._keep_alive is not None:
            ask = self._keep_alive.ask(now, self._limits.snapshot_idle_s * IN_USE_SHARE / 4)
            if ask is not None:
                self._host.send(self._keep_alive.source, ask)
        if self.is_paused:
            if self.is_fetching:
                self._log.warning("snapshot.abandoned", reason="there is no room for it")
                self._discard(avoid=None)
            return
        fetch = self._fetch
        if fetch is not None:
            ask = fetch.ask(now, self._retry_s * backoff(fetch.unanswered - 1))
            if ask is not None:
                fetch.unanswered += 1
                self._host.send(fetch.source, ask)
            if self._needed and self._is_stalled:
                self._discard(avoid=None)
        elif self._needed and self.is_idle:
            # The core is not lagging, so no Trimmed will arrive. Try each peer in turn instead.
            peers = self._host.peers
            if peers:
                self._peers_tried += 1
                self._begin(peers[self._peers_tried % len(peers)])

    # -- checking -----------------------------------------------------------------------

    def work(self, now: float) -> bool:
        """Verify some fetched records and return whether more remain. After the last, start installing."""
        self._now = now
        check, end, fetch = self._verifier, self._end, self._fetch
        if check is None or end is None or fetch is None:
            return False
        try:
            if not check.step(self._limits.snapshot_step_records):
                return True
        except (ProtocolViolation, RecordDamaged) as error:
            self._log.error("snapshot.wrong", source=fetch.source, reason=str(error))
            self._discard(avoid=fetch.source)
            return False
        self._verifier, self._fetch = None, None
        if end.slot < self._needed if self._needed else end.slot <= self._host.chosen:
            self._log.info("snapshot.late", slot=end.slot, chosen=self._host.chosen)
            self._discard(avoid=None)
            return False
        self._log.info(
            "snapshot.installing",
            slot=end.slot,
            revision=end.revision,
            records=end.records,
            bytes=fetch.bytes,
        )
        self.is_installing = True
        self._keep_alive, fetch.ask_at = fetch, now
        marker = Transfer(Phase.INSTALLING, fetch.source, fetch.view, end).write()
        self._host.begin_install(end, marker, self._on_marker_durable)
        return False

    # -- installing ---------------------------------------------------------------------

    def _on_marker_durable(self) -> None:
        self._host.pin_read_view()
        self._install()

    def _install(self) -> None:
        assert self._end is not None
        self._steps = installation(self._storage, self._end, self._limits.snapshot_step_records)
        self._install_next()

    def _install_next(self) -> None:
        writes = next(self._steps)
        if writes and writes[-1][0] == TRANSFER:
            self._host.write(writes, sync=True, written=self._installed)
        else:
            self._host.write(writes, sync=False, written=self._install_next)

    def _installed(self) -> None:
        end = self._end
        assert end is not None
        self._end, self._keep_alive = None, None
        self._needed = NOTHING
        self.is_installing = False
        self.fetched += 1
        self._log.info("snapshot.installed", slot=end.slot, revision=end.revision)
        self._host.installed(end)
        self._clear(lambda: None)

    # -- clearing -----------------------------------------------------------------------

    def _discard(self, avoid: NodeId | None) -> None:
        if avoid is not None:
            self._avoided = avoid, self._now + STALL_RETRIES * self._retry_s
        self._discard_staged(lambda: None)

    def _discard_staged(self, then: Callable[[], None]) -> None:
        self._fetch, self._verifier, self._end = None, None, None
        self._clearing = True
        self._host.write([Transfer(Phase.CLEARING).write()], sync=False, written=lambda: self._clear(then))

    def _clear(self, then: Callable[[], None]) -> None:
        self._clearing = True
        self._steps = clearing(self._storage, self._limits.snapshot_step_records)
        self._clear_next(then)

    def _clear_next(self, then: Callable[[], None]) -> None:
        writes = next(self._steps, None)
        if writes is not None:
            self._host.write(writes, sync=False, written=lambda: self._clear_next(then))
            return

        def cleared() -> None:
            self._clearing = False
            self.cleared += 1
            then()

        self._host.write([(TRANSFER, None)], sync=False, written=cleared)
