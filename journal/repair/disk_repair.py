"""A node's disk supervision: detects and repairs corruption, and monitors free space. PURE.

Corruption is detected at startup, by any reader of a record (the fold, a read, a tail, a peer's Learn), and
by ``Scrub``, which slowly rereads everything. The response depends on the record:

* A folded log value: ``LogRepair`` fetches it from a peer. Until then it is not served.
* An unfolded log value, a slot's ballot and checksum, or one copy of a duplicated record: rewritten locally.
* A key space record: the whole key space is distrusted. ``failure`` stops the node, which restarts and
  rebuilds the key space from its log (``rebuild``) or fetches a snapshot.
* A record of the index of live keys: the index is discarded, and rebuilt in the background.
* A summary of the log: it is deleted, and written again in the background.
* The node's identity, or both records of an accepted value: the node stops and must be replaced.
"""

from collections.abc import Iterable
from typing import Protocol

from journal.errors import RecordDamaged
from journal.limits import Limits
from journal.paxos.effects import Effects
from journal.paxos.messages import AcceptedValue, Envelope, RepairMessage, Show, Shown
from journal.ports import Log
from journal.repair.log import LogRepair
from journal.repair.scrub import Scrub
from journal.repair.scrub_pace import ScrubPace
from journal.space.slots import Slots
from journal.space.versions import Versions
from journal.storage import Storage, View, Write
from journal.storage.log import LogStore
from journal.storage.records import (
    ACCEPTED,
    IDENTIFIER,
    KNOWN,
    MEMBERSHIP,
    MEMBERSHIP_COPY,
    PROMISED,
    PROMISED_COPY,
    SCRUBBED,
    SPANS,
    STARTS,
    SUMMARY,
    number_of,
)
from journal.types import Ballot, NodeId, Revision, Slot

SPACE_CHECK_INTERVAL_S = 1.0


class Core(Protocol):
    """The part of ``Paxos`` that repair reads."""

    @property
    def ballot(self) -> Ballot: ...
    @property
    def chosen(self) -> Slot: ...
    def held(self, slot: Slot) -> AcceptedValue | None: ...


class Space(Protocol):
    """The part of the key space that repair reads."""

    @property
    def applied(self) -> Slot: ...
    @property
    def slots(self) -> Slots: ...
    @property
    def versions(self) -> Versions: ...


class DiskRepair:
    """Coordinates scrubbing and repair. Its methods return writes and messages for the node to carry out."""

    def __init__(
        self,
        node: NodeId,
        storage: Storage,
        log_store: LogStore,
        limits: Limits,
        *,
        retry_s: float,
        now: float,
        log: Log,
    ) -> None:
        self.failure: RecordDamaged | None = None
        """Corruption that the node cannot repair while running. The node must stop."""
        self.is_full = False
        """True while less than ``disk_reserve_bytes`` is free. Offers that add data are then refused."""
        self.free_bytes: int | None = None
        self.repair = LogRepair(node, log_store, retry_s)
        self.pace = ScrubPace(storage, limits, now)
        self.scrub = Scrub(storage, self.pace.cursor)
        self.lost_summaries: set[Revision] = set()
        """The last revisions of the summaries that were deleted, for the node to write again."""
        self.found = 0
        """The number of corrupt records found since startup."""
        self._node = node
        self._log_store = log_store
        self._limits = limits
        self._log = log
        self._damages: list[RecordDamaged] = []
        self._space_at = now
        log_store.on_damage = self.notice

    # -- damage -----------------------------------------------------------------------------

    def notice(self, error: RecordDamaged) -> None:
        """Report a corrupt record, to be handled at the next ``tick``."""
        self._damages.append(error)

    def tick(self, now: float, core: Core, space: Space) -> list[Write]:
        """Return the writes that repair the reported records. May set ``failure``."""
        self.repair.trimmed(space.slots.first)
        damages, self._damages = self._damages, []
        writes: list[Write] = []
        for error in {error.key: error for error in damages}.values():  # a crowd may find the same record
            writes.extend(self._repair_record(error, core, space))
        return writes

    def is_scrub_due(self, now: float) -> bool:
        """Return whether the next scrub step is due. Steps are rate-limited, with a pause between passes. Do
        not scrub while a snapshot is being installed, when the stored key space is inconsistent."""
        return self.pace.is_due(now)

    def scrub_step(self, view: View) -> list[RecordDamaged]:
        """Check the next stored records for corruption, in any thread. Pass the result to ``scrubbed``."""
        return self.scrub.verify_next(view, self._limits.scrub_records_per_step)

    def scrubbed(self, found: list[RecordDamaged], size_bytes: int, now: float) -> list[Write]:
        """Note a step's result in a store of ``size_bytes``; return the writes that record the progress."""
        self._damages.extend(found)
        return self.pace.stepped(self.scrub.cursor, self.scrub.step_bytes, size_bytes, now)

    def _repair_record(self, error: RecordDamaged, core: Core, space: Space) -> list[Write]:
        key = error.key
        family = key[:1]
        if family in (ACCEPTED, IDENTIFIER) and len(key) == 9:
            return self._repair_slot(error, number_of(key), core, space)
        if family in (PROMISED, PROMISED_COPY):
            self._log_damage(error, "it is rewritten")
            return self._log_store.writes_for(Effects(promised=core.ballot))
        if family in (MEMBERSHIP, MEMBERSHIP_COPY):
            self._log_damage(error, "it is rewritten from its copy")
            try:
                return self._log_store.membership_repairs()
            except RecordDamaged as both_copies_error:
                error = both_copies_error
        if key == SCRUBBED:
            self._log_damage(error, "it is dropped")
            return [(key, None)]
        if family in (STARTS, KNOWN):
            self._log_damage(
                error, "it is dropped: old copies may go unnoticed until the peers report it again"
            )
            return [(key, None)]
        if family == SUMMARY:
            self._log_damage(error, "it is rebuilt from the log")
            if len(key) == 9:
                self.lost_summaries.add(Revision(number_of(key)))
            return [(key, None)]
        if family == SPANS:
            self._log_damage(error, "it is rebuilt from the keys")
            space.versions.live.repair(key)
            return []
        if self.failure is None:
            self.found += 1
            self.failure = error
        return []

    def _repair_slot(self, error: RecordDamaged, slot: Slot, core: Core, space: Space) -> list[Write]:
        if slot < space.slots.first:
            return []  # trimmed
        if slot > core.chosen:
            held = core.held(slot)
            if held is None:
                return []  # already known to be lost, or never accepted by this node
            self._log_damage(error, "it is rewritten")
            return self._log_store.writes_for(Effects(accepted=[held]))
        if slot > space.applied:
            return []  # about to be folded; the next scrub pass will find it again
        intact = self._log_store.held(slot, slot, 1)
        if intact and space.slots.matches_chain(slot, intact[0].value):
            self._log_damage(error, "it is rewritten")
            return self._log_store.writes_for(Effects(accepted=intact))
        if self.repair.noticed(slot):
            self._log_damage(error, "it is fetched from the peers")
        return []

    def _log_damage(self, error: RecordDamaged, what: str) -> None:
        self.found += 1
        self._log.error("disk.damaged", record=error.key[:40].hex(), reason=str(error), action=what)

    # -- repair ------------------------------------------------------------------------------

    def ask(self, now: float, peers: Iterable[NodeId]) -> list[Envelope]:
        """Return the request to a peer for intact copies of corrupt log entries, if one is due."""
        return self.repair.ask(now, peers)

    def step(
        self, sender: NodeId, message: RepairMessage, space: Space
    ) -> tuple[list[Envelope], list[Write]]:
        """Serve a peer's request for log entries, or repair from its reply; return (messages, writes)."""
        if isinstance(message, Show):
            held = self._log_store.held(message.first, message.last, self._limits.learn_bytes_max)
            return [Envelope(self._node, sender, Shown(tuple(held)))] if held else [], []
        before = self.repair.repaired
        writes = self.repair.take(message, space.slots.matches_chain)
        if self.repair.repaired > before:
            self._log.info("disk.repaired", slots=self.repair.repaired - before, source=sender)
        return [], writes

    # -- free space ----------------------------------------------------------------------------

    def watch_space(self, now: float, free_bytes: int | None) -> None:
        """Record the periodic free-space measurement, and update ``is_full`` with hysteresis."""
        self._space_at = now + SPACE_CHECK_INTERVAL_S
        self.free_bytes = free_bytes
        reserve = self._limits.disk_reserve_bytes
        if free_bytes is None:
            self.is_full = False
        elif free_bytes < reserve and not self.is_full:
            self.is_full = True
            self._log.error("disk.full", free_bytes=free_bytes, disk_reserve_bytes=reserve)
        elif free_bytes >= reserve + reserve // 4 and self.is_full:
            self.is_full = False
            self._log.info("disk.has_space_again", free_bytes=free_bytes)

    def is_space_due(self, now: float) -> bool:
        return now >= self._space_at
