"""The acceptor's durable state: its promise, and the value accepted for each slot. PURE.

An acceptor's promise and accepted values must be on stable storage before it responds (Paxos Made Simple,
section 2.5). This module only encodes them as writes (``LogStore.writes_for``); ``paxos.effects`` defines
what waits for the fsync. The values of chosen slots remain as the log, which serves lagging peers and tails.

**Corruption.** Disks lose records and flip bits. An acceptor that forgets a promise or an accepted value can
undo a decision, so a corrupt record must be distinguishable from an absent one:

* The *promise* is stored in two records, written in one batch; either is enough. If both are corrupt, or both
  are missing although values were accepted, the node must not vote again (``VoteLost``).
* Each *value* has an *identifier*, a separate record with its ballot and checksum. Either record shows that
  the node voted in the slot. The identifier gives the exact ballot; without it, the promise is an upper
  bound. ``paxos.election`` explains how phase 1 uses this (``LostValue``).
* Each *membership* is also stored in two records, as well as in the log.

Losing both records of a slot would go undetected. But they are in different key families, which LevelDB
stores apart, and it refuses to read a block that fails its checksum (``leveldb``). For a folded slot, the
outcome record reveals the loss (``scrub``).

A corrupt value in a chosen and folded slot affects only the log. It is never served, and ``repair`` fetches
it from a peer.
"""

from collections.abc import Callable, Iterator
from struct import Struct
from typing import NamedTuple

from journal.errors import RecordDamaged, VoteLost
from journal.limits import Limits
from journal.paxos.effects import Effects
from journal.paxos.membership import Membership, membership_of
from journal.paxos.messages import AcceptedValue, LostValue
from journal.storage import Reader, Storage, View, Write
from journal.storage.checksum import crc32
from journal.storage.records import (
    ACCEPTED,
    CHECKSUM,
    IDENTIFIER,
    MEMBERSHIP,
    MEMBERSHIP_COPY,
    NUMBER,
    PROMISED,
    PROMISED_COPY,
    TRIMMED,
    family_end,
    number_key,
    number_of,
    verify_checksum,
    with_checksum,
)
from journal.types import Ballot, NodeId, Slot

_BALLOT = Struct(">QI")  # round, node
BALLOT_BYTES = _BALLOT.size
"""The payload of an ``ACCEPTED`` record is the ballot, then the value."""
_IDENTIFIER = Struct(">QIBI")  # ballot; whether it is only an upper bound; checksum of the value
GONE = "it is missing, though the slot is folded and not trimmed"
_BOUND = 1
"""Flags an ``Identifier`` that was written in place of a corrupt one: its ballot is only an upper bound."""


class Identifier(NamedTuple):
    """The ballot and checksum of an accepted value, stored separately from the value."""

    ballot: Ballot
    checksum: int | None
    """The value's checksum. None if ``ballot`` is only an upper bound."""


class Recovery(NamedTuple):
    """The acceptor state read from the log at restart."""

    promised: Ballot
    accepted: tuple[AcceptedValue, ...]
    """Every accepted value above the applied slot, in slot order; there may be gaps."""
    memberships: tuple[tuple[Slot, Membership], ...]
    """The cluster's memberships, oldest first, each as (its first slot, membership); never empty."""
    lost: tuple[LostValue, ...] = ()
    """The slots above the applied slot whose value is corrupt."""
    repair_writes: tuple[Write, ...] = ()
    """Writes that restore corrupt or missing redundant records. The caller must apply them."""


class LogStore:
    """Reads log records and encodes new ones. It never writes: the node has a single writer."""

    def __init__(self, storage: Storage | View, limits: Limits) -> None:
        self._storage = storage
        self._limits = limits
        self.on_damage: Callable[[RecordDamaged], None] = lambda error: None
        """Called for each corrupt record that ``read`` finds."""

    def recover(self, applied: Slot, membership: Membership, window_slots_max: int) -> Recovery:
        """Read the state that the Paxos core needs after a restart.

        ``membership`` is the cluster's first one; a membership chosen in slot s governs the slots from
        s + ``window_slots_max`` on. Raises ``VoteLost`` if this node must not vote again, and
        ``RecordDamaged`` if a membership is lost.
        """
        repairs: list[Write] = []
        promised = self._promised(repairs)
        accepted: list[AcceptedValue] = []
        lost: list[LostValue] = []
        start = applied + 1
        values = self._storage.iterate(number_key(ACCEPTED, start), family_end(ACCEPTED))
        identifiers = self._storage.iterate(number_key(IDENTIFIER, start), family_end(IDENTIFIER))
        for slot, raw_value, raw_identifier in _joined(values, identifiers):
            value = _readable_value(slot, raw_value)
            identifier = _readable_identifier(slot, raw_identifier)
            if value is not None and not _is_superseded(value, identifier):
                accepted.append(value)
                if identifier is None or identifier.ballot != value.ballot:
                    repairs.append(_identifier_write(slot, value.ballot, value.value))
                continue
            # The node voted in this slot, but the value is lost.
            if identifier is None or value is not None:
                identifier = Identifier(promised, None)
                repairs.append(_bound_write(slot, promised))
            lost.append(LostValue(slot, identifier.ballot))
        if (accepted or lost) and promised == Ballot.ZERO:
            raise VoteLost(PROMISED, "both copies are missing, though this node has voted")
        memberships = [(Slot(1), membership)]
        for chosen, later_membership in self._memberships(repairs):
            memberships.append((Slot(chosen + window_slots_max), later_membership))
        return Recovery(promised, tuple(accepted), tuple(memberships), tuple(lost), tuple(repairs))

    def newest_membership(self, first: Membership) -> Membership:
        """Return the membership that was chosen last; ``first`` if none was. Raises ``RecordDamaged``."""
        memberships = self._memberships([])
        return memberships[-1][1] if memberships else first

    def membership_repairs(self) -> list[Write]:
        """Return the writes that restore corrupt copies of memberships. Raises ``RecordDamaged``."""
        repairs: list[Write] = []
        self._memberships(repairs)
        return repairs

    def _promised(self, repairs: list[Write]) -> Ballot:
        """Return the promised ballot, from either of its two stored copies. Raises ``VoteLost``."""
        ballots: list[Ballot] = []
        damage: RecordDamaged | None = None
        for key in (PROMISED, PROMISED_COPY):
            raw = self._storage.get(key)
            try:
                if raw is not None:
                    ballots.append(_ballot(key, verify_checksum(key, raw)))
            except RecordDamaged as error:
                damage = error
        if not ballots:
            if damage is not None:
                raise VoteLost(damage.key, "and so is the other copy of the promise")
            return Ballot.ZERO
        promised = max(ballots)
        if min(ballots) != promised or len(ballots) == 1:
            repairs.extend(_promise_writes(promised))
        return promised

    def _memberships(self, repairs: list[Write]) -> list[tuple[Slot, Membership]]:
        """Return the memberships with the slots in which they were chosen, oldest first."""
        memberships: list[tuple[Slot, Membership]] = []
        copies = self._storage.iterate(MEMBERSHIP_COPY, family_end(MEMBERSHIP_COPY))
        first = self._storage.iterate(MEMBERSHIP, family_end(MEMBERSHIP))
        for chosen, *raw in _joined(first, copies):
            packed = None
            intact_copies = 0
            for family, copy in zip((MEMBERSHIP, MEMBERSHIP_COPY), raw, strict=True):
                key = number_key(family, chosen)
                try:
                    if copy is not None:
                        packed = verify_checksum(key, copy)
                        intact_copies += 1
                except RecordDamaged:
                    continue
            if packed is None:
                packed = self._logged_membership(chosen)
            if intact_copies < 2:
                repairs.extend(membership_writes(chosen, packed))
            memberships.append((chosen, Membership.unpack(packed)))
        return memberships

    def _logged_membership(self, chosen: Slot) -> bytes:
        key = number_key(ACCEPTED, chosen)
        raw = self._storage.get(key)
        if raw is not None:
            entry = _accepted(key, raw).value
            if membership_of(entry) is not None:
                return entry[1:]
        raise RecordDamaged(number_key(MEMBERSHIP, chosen), "in both copies, and it is not in the log")

    def writes_for(self, effects: Effects) -> list[Write]:
        """Return the writes for a Paxos step's promise and accepted values. Fsync before ``send_durable``."""
        writes: list[Write] = []
        if effects.promised is not None:
            writes.extend(_promise_writes(effects.promised))
        for slot, ballot, value in effects.accepted:
            key = number_key(ACCEPTED, slot)
            head = _BALLOT.pack(*ballot)
            # Checksummed inline: a value may be megabytes, and ``with_checksum`` would make an extra copy.
            checksum = CHECKSUM.pack(crc32(value, crc32(head, crc32(key))))
            writes.append((key, b"".join((checksum, head, value))))
            writes.append(_identifier_write(slot, ballot, value))
        return writes

    def read(self, first: Slot, last: Slot, bytes_max: int) -> list[AcceptedValue]:
        """Return consecutive values from slot ``first`` up to ``last``, as many as fit in ``bytes_max``.

        The first is returned whatever its size, and the result is empty if it is absent. Intended for chosen
        slots, since the values of others may still change. The result ends before a corrupt value; if the
        first value is corrupt, raises ``RecordDamaged``.
        """
        records: list[AcceptedValue] = []
        size = 0
        expected = first
        for key, raw in self.records(first, last):
            size += len(raw)
            if number_of(key) != expected or (records and size > bytes_max):
                break
            try:
                records.append(_accepted(key, raw))
            except RecordDamaged as error:
                self.on_damage(error)
                if not records:
                    raise
                break
            if expected == last:
                break  # after the newest slot, LevelDB would step over the deletion markers of ``BINDING``
            expected = Slot(expected + 1)
        return records

    def records(self, first: Slot, last: Slot) -> Iterator[tuple[bytes, bytes]]:
        """Return the stored records of the slots ``first`` to ``last``. The caller must verify them."""
        return self._storage.iterate(number_key(ACCEPTED, first), number_key(ACCEPTED, last + 1))

    def record(self, key: bytes) -> bytes | None:
        """Return one stored record, at a third of the cost of ``records``. The caller must verify it."""
        return self._storage.get(key)

    def missing(self, slot: Slot) -> RecordDamaged:
        """Report to ``on_damage`` that the value of ``slot`` is missing, and return the error."""
        error = RecordDamaged(number_key(ACCEPTED, slot), GONE)
        self.on_damage(error)
        return error

    def held(self, first: Slot, last: Slot, bytes_max: int) -> list[AcceptedValue]:
        """Return the intact values of slots ``first`` to ``last``, chosen or not (for ``repair``)."""
        records: list[AcceptedValue] = []
        size = 0
        for key, raw in self.records(first, last):
            record = _readable_value(number_of(key), raw)
            if record is not None and size < bytes_max:
                records.append(record)
                size += len(raw)
        return records

    def identifier(self, slot: Slot) -> Identifier | None:
        """Return the ballot and checksum recorded for the value of ``slot``; None if absent or corrupt."""
        return _readable_identifier(slot, self._storage.get(number_key(IDENTIFIER, slot)))


def read_value(storage: Reader, slot: Slot) -> bytes:
    """Return the entry of ``slot``, which is folded and not trimmed. Raises ``RecordDamaged``."""
    key = number_key(ACCEPTED, slot)
    raw = storage.get(key)
    if raw is None:
        raise RecordDamaged(key, GONE)
    return _accepted(key, raw).value


def trimmed_write(slot: Slot) -> Write:
    """Return the record stating that the log is trimmed up to ``slot``, and that those slots are chosen.

    Write it in the same batch as the deletions. Otherwise a node that also lost its key space (``rebuild``)
    would have forgotten its accepted values without knowing that the slots are chosen, and its Promise could
    let a leader propose a different value.
    """
    return TRIMMED, with_checksum(TRIMMED, NUMBER.pack(slot))


def trimmed_slot(storage: Reader) -> Slot:
    """Return the last trimmed slot, or 0 if none was trimmed. Raises ``RecordDamaged``."""
    raw = storage.get(TRIMMED)
    return Slot(0) if raw is None else Slot(NUMBER.unpack(verify_checksum(TRIMMED, raw))[0])


def membership_writes(chosen: Slot, packed: bytes) -> list[Write]:
    """Return the records of a membership that was chosen in slot ``chosen``."""
    keys = (number_key(MEMBERSHIP, chosen), number_key(MEMBERSHIP_COPY, chosen))
    return [(key, with_checksum(key, packed)) for key in keys]


def _promise_writes(promised: Ballot) -> list[Write]:
    packed = _BALLOT.pack(*promised)
    return [(key, with_checksum(key, packed)) for key in (PROMISED, PROMISED_COPY)]


def _identifier_write(slot: Slot, ballot: Ballot, value: bytes) -> Write:
    key = number_key(IDENTIFIER, slot)
    return key, with_checksum(key, _IDENTIFIER.pack(*ballot, 0, crc32(value)))


def _bound_write(slot: Slot, ballot: Ballot) -> Write:
    key = number_key(IDENTIFIER, slot)
    return key, with_checksum(key, _IDENTIFIER.pack(*ballot, _BOUND, 0))


def _ballot(key: bytes, payload: bytes) -> Ballot:
    if len(payload) < _BALLOT.size:
        raise RecordDamaged(key, "it is too short to hold a ballot")
    round_, node = _BALLOT.unpack_from(payload)
    return Ballot(round_, NodeId(node))


def _accepted(key: bytes, raw: bytes) -> AcceptedValue:
    payload = verify_checksum(key, raw)
    return AcceptedValue(number_of(key), _ballot(key, payload), payload[_BALLOT.size :])


def _readable_value(slot: Slot, raw: bytes | None) -> AcceptedValue | None:
    try:
        return None if raw is None else _accepted(number_key(ACCEPTED, slot), raw)
    except RecordDamaged:
        return None


def _readable_identifier(slot: Slot, raw: bytes | None) -> Identifier | None:
    if raw is None:
        return None
    key = number_key(IDENTIFIER, slot)
    try:
        payload = verify_checksum(key, raw)
    except RecordDamaged:
        return None
    if len(payload) != _IDENTIFIER.size:
        return None
    round_, node, form, checksum = _IDENTIFIER.unpack(payload)
    return Identifier(Ballot(round_, NodeId(node)), None if form == _BOUND else checksum)


def _is_superseded(value: AcceptedValue, identifier: Identifier | None) -> bool:
    """Return whether the slot's separately stored ballot and checksum show that ``value`` is stale."""
    if identifier is None or identifier.ballot < value.ballot:
        return False
    return identifier.ballot > value.ballot or identifier.checksum not in (None, crc32(value.value))


def _joined(
    left: Iterator[tuple[bytes, bytes]], right: Iterator[tuple[bytes, bytes]]
) -> Iterator[tuple[Slot, bytes | None, bytes | None]]:
    """Yield (slot, record of ``left``, record of ``right``) of every slot in either, in slot order."""
    next_left, next_right = next(left, None), next(right, None)
    while next_left is not None or next_right is not None:
        slots = [_slot_of(record[0]) for record in (next_left, next_right) if record is not None]
        slot = min(slots)
        left_value = right_value = None
        if next_left is not None and number_of(next_left[0]) == slot:
            left_value, next_left = next_left[1], next(left, None)
        if next_right is not None and number_of(next_right[0]) == slot:
            right_value, next_right = next_right[1], next(right, None)
        yield slot, left_value, right_value


def _slot_of(key: bytes) -> Slot:
    if len(key) != 9:
        raise RecordDamaged(key, "its key has an unknown format")
    return number_of(key)
