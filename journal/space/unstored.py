"""Deferred writes of keys' current versions, which until then can be rebuilt from the log. PURE.

Without this, a frequently updated key would be written on every put, and LevelDB would merge each write with
the previous one: half of the key space's cost under load. So a version that overwrites another is not stored
with its slot. It is stored after ``late_bytes`` of later entries have been folded, and only if it is still
the key's current version. A key that is updated more often than that is not written at all. A lightly loaded
node stores it sooner: after ``IDLE_BYTES``, or when compaction reaches it.

**Rebuilding a record.** A version may stay unstored if its slot's page (``older``) holds its predecessor, and
that predecessor was written in an earlier slot. Its numbers and trail follow from the predecessor's, as in
the fold (``record.succeed``), and its value is in its commit (``commits``). So every key with an unstored
version has an older record in storage, and an ordered scan only needs to substitute the unstored versions.
These are stored immediately: keys that a slot creates, deletes or changes twice, and successors of versions
that were stored in full.

**Recovery.** The state record names the slot up to which everything is *settled*: if a key's current version
was written at or before that slot, storage has that version. A record is written with its slot or when its
slot settles, and not at all if the key has changed by then. So storage is never older than the settled state
nor newer than the current one, and replaying the slots after the settled one yields the current state (a
deferred version overrides storage; any other change removes the override). Replay needs the pages and log
entries of those slots, so ``Slots.trim_step`` retains them regardless of compaction. The state record also
counts the pages, so that a missing one is detected.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple

from journal.commits import commits, outcome_head
from journal.errors import ProtocolViolation, RecordDamaged
from journal.space.older import unpack_page
from journal.space.record import ABSENT, CREATED, MODIFIED, PAYLOAD, VERSION, Stored, parse, succeed
from journal.space.spans import is_sentinel
from journal.storage import Reader
from journal.storage.log import read_value
from journal.storage.records import (
    CURRENT,
    ENDED,
    OUTCOME,
    family_end,
    number_key,
    number_of,
    verify_checksum,
    with_checksum,
)
from journal.storage.state import State, read_state
from journal.types import Slot

SLOT_BYTES: Final = 1024
VERSION_BYTES: Final = 128
"""The restart cost of replaying one slot (``SLOT_BYTES``) and one deferred key write, in bytes of log."""
SETTLED_PER_SLOT_MAX: Final = 4_096
"""Limit on earlier slots' deferred key writes added to one slot's batch; checked only between slots."""
IDLE_BYTES: Final = 2 * 1024 * 1024
IDLE_STEP_BYTES: Final = 512 * 1024
"""A lightly loaded node settles all but the last ``IDLE_BYTES`` of the log, ``IDLE_STEP_BYTES`` at a time.
Otherwise each start and snapshot would replay all of ``late_bytes``, however long ago that was written."""

Records = list[tuple[bytes, Stored]]
"""Current versions to be stored, with their keys."""


class UnsettledSlot(NamedTuple):
    """A folded slot that a restart must replay, because its key writes or earlier ones are still deferred."""

    slot: Slot
    revision: int
    """The journal's revision after the slot."""
    size: int
    """Bytes of the slot's log entry."""
    keys: list[bytes]
    """The keys that the slot overwrote, and whose new versions may not be in storage yet."""
    has_page: bool

    @property
    def cost(self) -> int:
        return SLOT_BYTES + VERSION_BYTES * len(self.keys) + self.size


class DeferredWrites:
    """Current key versions that are not yet written to storage, and the queue of slots that made them."""

    def __init__(self, bytes_max: int) -> None:
        """``bytes_max`` bounds the replay at restart: beyond it, the oldest deferred writes are issued."""
        self.records: dict[bytes, Stored] = {}
        """The deferred versions by key, including those whose write is issued but not yet flushed."""
        self.settled = Slot(0)
        self.pages = 0
        """The number of queued slots that have a record of superseded versions (``older.Page``)."""
        self._bytes_max = bytes_max
        self._slots: deque[UnsettledSlot] = deque()
        self._bytes = 0
        self._unflushed: deque[tuple[int, Records]] = deque()
        """Pairs of (slot, deferred versions that are in storage once that slot is flushed)."""

    def restore(self, reader: Reader, state: State) -> None:
        """Rebuild the deferred versions after a restart, by replaying the log. Raises ``RecordDamaged``."""
        self.settled = state.settled
        slots, self.records = read_unstored(reader, state)
        for slot in slots:
            self._append(slot)

    def folded(self, slot: UnsettledSlot, unstored: dict[bytes, Stored], replaced: list[bytes]) -> Records:
        """Queue the slot that was just folded, and return the deferred versions that must be stored with it.

        ``unstored``: its versions that may be deferred. ``replaced``: keys whose deferred version it
        supersedes with one that is stored immediately.
        """
        records = self.records
        for key in replaced:
            records.pop(key, None)
        if not unstored and not self._slots:
            self.settled = slot.slot
            return []
        records.update(unstored)
        self._append(slot)
        settled: Records = []
        while self._bytes > self._bytes_max and len(settled) < SETTLED_PER_SLOT_MAX:
            self._settle_next(settled)
        self._unflushed.append((slot.slot, settled))
        return settled

    def settle(self, revision: int, records_max: int) -> Records:
        """Dequeue slots up to ``revision`` and return their deferred versions, about ``records_max`` per
        call. The caller must store them before any write of the next slot."""
        settled: Records = []
        following = self._slots[-1].slot + 1 if self._slots else 0
        while self.has_unsettled(revision) and len(settled) < records_max:
            self._settle_next(settled)
        self._unflushed.append((following, settled))
        return settled

    def has_unsettled(self, revision: int) -> bool:
        """Return whether the queue of deferred writes has a slot that ends at or before ``revision``."""
        return bool(self._slots) and self._slots[0].revision <= revision

    def due_when_idle(self) -> int:
        """Return the revision up to which a lightly loaded node settles next; 0 if nothing is due."""
        if self._bytes >= IDLE_BYTES + IDLE_STEP_BYTES:
            left = IDLE_STEP_BYTES
            for slot in self._slots:
                if (left := left - slot.cost) <= 0:
                    return slot.revision
        return 0

    def flushed(self, slot: Slot) -> None:
        """Free the deferred versions that were stored with the slots up to ``slot``."""
        records = self.records
        while self._unflushed and self._unflushed[0][0] <= slot:
            for key, record in self._unflushed.popleft()[1]:
                if records.get(key) is record:
                    del records[key]

    def _append(self, slot: UnsettledSlot) -> None:
        self._slots.append(slot)
        self._bytes += slot.cost
        self.pages += slot.has_page

    def _settle_next(self, settled: Records) -> None:
        slot = self._slots.popleft()
        self._bytes -= slot.cost
        self.pages -= slot.has_page
        self.settled = slot.slot
        find, revision = self.records.get, slot.revision
        settled += [  # except keys that have changed since
            (key, record) for key in slot.keys if (record := find(key)) and record[MODIFIED] <= revision
        ]


def read_unstored(view: Reader, state: State) -> tuple[list[UnsettledSlot], dict[bytes, Stored]]:
    """Replay the log after slot ``state.settled``; return those slots and the key versions that storage
    lacks. Raises ``RecordDamaged`` with the key of a key space record, even if the damage is in the log."""
    for damage in missing_pages(view, state):
        raise damage
    slots: list[UnsettledSlot] = []
    unstored: dict[bytes, Stored] = {}
    following = state.settled + 1
    for key, raw in view.iterate(number_key(OUTCOME, following), number_key(OUTCOME, state.applied + 1)):
        if number_of(key) != following:
            break
        slots.append(_replay(view, Slot(following), verify_checksum(key, raw), unstored))
        following += 1
    if following <= state.applied:
        raise RecordDamaged(number_key(OUTCOME, following), "it is missing, though its slot is not settled")
    return slots, unstored


def missing_pages(view: Reader, state: State) -> Iterator[RecordDamaged]:
    """Yield an error if the count of superseded-version records (``older.Page``) is not ``state.pages``."""
    key = number_key(OUTCOME, state.settled + 1)
    raw = view.get(key)
    if raw is not None:
        first = number_key(ENDED, outcome_head(verify_checksum(key, raw)).before + 1)
        pages = sum(1 for _page in view.iterate(first, family_end(ENDED)))
        if pages != state.pages:
            why = f"after slot {state.settled} there are {pages} pages, expected {state.pages}"
            yield RecordDamaged(number_key(ENDED, state.revision), why)


def _replay(view: Reader, slot: Slot, outcome: bytes, unstored: dict[bytes, Stored]) -> UnsettledSlot:
    """Update ``unstored``, the deferred key versions, with the changes in the log entry of ``slot``."""
    head = outcome_head(outcome)
    page_key = number_key(ENDED, head.after)
    raw = view.get(page_key) if head.after > head.before else None
    heads: dict[tuple[bytes, int], bytes] = {}
    if raw is not None:
        heads = unpack_page(page_key, raw).by_end()
    keys: dict[bytes, None] = {}
    try:
        entry = read_value(view, slot)
        for commit in commits(slot, entry, outcome):
            for key, value, lease in commit.changes:
                ended = heads.pop((key, commit.revision), None)
                old = ABSENT if ended is None else parse(ended)
                if old[VERSION] and value is not None:
                    created, version = old[CREATED], old[VERSION] + 1
                    unstored[key] = succeed(old, created, commit.revision, version, lease, value, 0)
                    keys[key] = None
                else:
                    unstored.pop(key, None)
    except (RecordDamaged, ProtocolViolation) as error:
        raise RecordDamaged(number_key(OUTCOME, slot), f"its log entry is unreadable: {error}") from error
    if heads:
        raise RecordDamaged(page_key, "it has versions that no commit of its slot ended")
    return UnsettledSlot(slot, head.after, len(entry), list(keys), raw is not None)


def present(view: Reader, start: bytes = CURRENT) -> Iterator[tuple[bytes, bytes]]:
    """Yield each key's current record from the storage key ``start`` on, in order, including versions whose
    write is still deferred. Raises ``RecordDamaged``."""
    state = read_state(view)
    unstored = {} if state is None else read_unstored(view, state)[1]
    left = {key for key in unstored if CURRENT + key >= start}
    for stored_key, raw in view.iterate(start, family_end(CURRENT)):
        key = stored_key[1:]
        if key in left:
            left.discard(key)
            yield stored_key, with_checksum(stored_key, unstored[key][PAYLOAD])
        elif not is_sentinel(stored_key):
            yield stored_key, raw
    for key in left:
        raise RecordDamaged(CURRENT + key, "it is missing, though a later version of the key is in the log")


def settled_state(state: State) -> State:
    """Return ``state`` as it would be with all deferred records written."""
    return state._replace(settled=state.applied, pages=0)
