"""Present versions that are not stored yet: until then pages and the log tell them. PURE.

A key that is put again and again would have its record written each time, and each time LevelDB would merge
it with what it wrote before: half of what the space costs a node under load. So a version that takes the
place of another is not stored with its slot, but late: when entries of ``late_bytes`` were folded behind it,
or compaction comes to it while there is little else to do, and if it still is the key's present version then.
Of a key that is put more often than that, no record is written at all.

**What stands for the record.** A version may stay unstored if the page of its slot (``older``) has what it
took the place of: its numbers and its trail follow from that one's, as they do in the fold
(``stored.succeed``), and its value is the one that its revision gave (``commits``). And that one must be of
an earlier slot. So every key whose version is unstored has a record, of an older one: whoever reads keys in
order need only put the unstored ones over it. Keys that are new in a slot, those that it deletes or changes
twice, and what follows a version that was stored whole have their records at once.

**Where it stands.** The state record names the slot up to which all is *settled*: of a key whose present
version was made there, the record is that version. A record is written with its slot or when its slot
settles, and not at all if the key has changed by then; so what is in storage is never older than what was
settled, nor newer than what is present, and replaying the changes of the slots behind the settled one (the
unstored are put over, others take away what is over) gives the present. That needs pages and log of those
slots: ``Slots.trim_step`` leaves them, however much is compacted. The state record also counts the pages, so
that none is missed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple

from journal.commits import commits, outcome_head
from journal.errors import ProtocolViolation, RecordDamaged
from journal.space.older import unpack_page
from journal.space.record import ABSENT, CREATED, MODIFIED, PAYLOAD, VERSION, Stored, parse, succeed
from journal.storage import Reader
from journal.storage.log import read_value
from journal.storage.records import CURRENT, ENDED, OUTCOME, family_end, number_key, number_of, seal, unseal
from journal.storage.state import State, read_state
from journal.types import Slot

SLOT_BYTES: Final = 1024
VERSION_BYTES: Final = 128
"""What a slot, and an unstored version, count for beside their entry: to read them takes as long."""
SETTLED_TOGETHER_MAX: Final = 4_096
"""Records of earlier slots that are written with one slot; those of one are never parted."""

Records = list[tuple[bytes, Stored]]
"""Present versions with their keys, to be stored."""


class Unsettled(NamedTuple):
    """A slot behind the settled one."""

    slot: Slot
    revision: int
    """The journal's revision after it."""
    size: int
    """Bytes of its entry."""
    keys: list[bytes]
    """Of which it made versions that may be unstored still."""
    has_page: bool

    @property
    def cost(self) -> int:
        return SLOT_BYTES + VERSION_BYTES * len(self.keys) + self.size


class Unstored:
    """The unstored versions, and the slots that they are of, in order."""

    def __init__(self, bytes_max: int) -> None:
        """``bytes_max``: what the slots behind the settled one may ``cost``, before it moves on."""
        self.records: dict[bytes, Stored] = {}
        """Every unstored version, and those whose record is on its way to storage."""
        self.settled = Slot(0)
        self.pages = 0
        """How many of the slots behind it have one."""
        self._bytes_max = bytes_max
        self._slots: deque[Unsettled] = deque()
        self._bytes = 0
        self._unflushed: deque[tuple[int, Records]] = deque()
        """(a slot, what settled and is in storage when that slot is)."""

    def restore(self, reader: Reader, state: State) -> None:
        """Find out what is unstored of a space. Raises ``RecordDamaged``."""
        self.settled = state.settled
        slots, self.records = read_unstored(reader, state)
        for slot in slots:
            self._append(slot)

    def folded(self, slot: Unsettled, unstored: dict[bytes, Stored], replaced: list[bytes]) -> Records:
        """Take in what the slot that was folded last has changed: what may stay ``unstored``, and the keys
        whose unstored version is ``replaced`` by one that is stored with it. Return what else is to be
        stored with it."""
        records = self.records
        for key in replaced:
            records.pop(key, None)
        if not unstored and not self._slots:
            self.settled = slot.slot
            return []
        records.update(unstored)
        self._append(slot)
        settled: Records = []
        while self._bytes > self._bytes_max and len(settled) < SETTLED_TOGETHER_MAX:
            self._settle_next(settled)
        self._unflushed.append((slot.slot, settled))
        return settled

    def settle(self, revision: int, records_max: int) -> Records:
        """Return what is to be stored of the slots up to ``revision``, about ``records_max`` at once, before
        anything of the next slot."""
        settled: Records = []
        following = self._slots[-1].slot + 1 if self._slots else 0
        while self.is_behind(revision) and len(settled) < records_max:
            self._settle_next(settled)
        self._unflushed.append((following, settled))
        return settled

    def is_behind(self, revision: int) -> bool:
        """Whether a slot up to ``revision`` is not settled."""
        return bool(self._slots) and self._slots[0].revision <= revision

    def flushed(self, slot: Slot) -> None:
        """What was to be stored with the slots up to ``slot`` is in storage."""
        records = self.records
        while self._unflushed and self._unflushed[0][0] <= slot:
            for key, record in self._unflushed.popleft()[1]:
                if records.get(key) is record:
                    del records[key]

    def _append(self, slot: Unsettled) -> None:
        self._slots.append(slot)
        self._bytes += slot.cost
        self.pages += slot.has_page

    def _settle_next(self, settled: Records) -> None:
        slot = self._slots.popleft()
        self._bytes -= slot.cost
        self.pages -= slot.has_page
        self.settled = slot.slot
        find, revision = self.records.get, slot.revision
        settled += [  # but for those that have changed since
            (key, record) for key in slot.keys if (record := find(key)) and record[MODIFIED] <= revision
        ]


def read_unstored(view: Reader, state: State) -> tuple[list[Unsettled], dict[bytes, Stored]]:
    """Return the slots behind the settled one, and the unstored versions, from what is stored.

    Raises ``RecordDamaged`` with the key of a record of the space, also where it is the log that is damaged.
    """
    for damage in missing_pages(view, state):
        raise damage
    slots: list[Unsettled] = []
    unstored: dict[bytes, Stored] = {}
    following = state.settled + 1
    for key, sealed in view.iterate(number_key(OUTCOME, following), number_key(OUTCOME, state.applied + 1)):
        if number_of(key) != following:
            break
        slots.append(_replay(view, Slot(following), unseal(key, sealed), unstored))
        following += 1
    if following <= state.applied:
        raise RecordDamaged(number_key(OUTCOME, following), "it is missing, though its slot is not settled")
    return slots, unstored


def missing_pages(view: Reader, state: State) -> Iterator[RecordDamaged]:
    """Yield what is wrong where pages of the slots behind the settled one are gone."""
    key = number_key(OUTCOME, state.settled + 1)
    sealed = view.get(key)
    if sealed is not None:
        first = number_key(ENDED, outcome_head(unseal(key, sealed)).before + 1)
        pages = sum(1 for _page in view.iterate(first, family_end(ENDED)))
        if pages != state.pages:
            why = f"after slot {state.settled} there are {pages} pages, expected {state.pages}"
            yield RecordDamaged(number_key(ENDED, state.revision), why)


def _replay(view: Reader, slot: Slot, outcome: bytes, unstored: dict[bytes, Stored]) -> Unsettled:
    """Do to ``unstored`` what ``slot`` did."""
    head = outcome_head(outcome)
    page_key = number_key(ENDED, head.after)
    sealed = view.get(page_key) if head.after > head.before else None
    heads: dict[tuple[bytes, int], bytes] = {}
    if sealed is not None:
        heads = unpack_page(page_key, sealed).by_end()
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
    return Unsettled(slot, head.after, len(entry), list(keys), sealed is not None)


def present(view: Reader, start: bytes = CURRENT) -> Iterator[tuple[bytes, bytes]]:
    """Yield the record of every key from ``start`` (a key of ``CURRENT``) on, in key order, as if all
    were stored. Raises ``RecordDamaged``."""
    state = read_state(view)
    unstored = {} if state is None else read_unstored(view, state)[1]
    left = {key for key in unstored if CURRENT + key >= start}
    for stored_key, sealed in view.iterate(start, family_end(CURRENT)):
        key = stored_key[1:]
        if key in left:
            left.discard(key)
            yield stored_key, seal(stored_key, unstored[key][PAYLOAD])
        else:
            yield stored_key, sealed
    for key in left:
        raise RecordDamaged(CURRENT + key, "it is missing, though a later version of the key is in the log")


def settled_state(state: State) -> State:
    """Return the state of the same space with all records written."""
    return state._replace(settled=state.applied, pages=0)
