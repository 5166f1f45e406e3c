"""Validation of an entry before this node accepts it, and a cache of the decoded entries. PURE.

A chosen entry that cannot be folded would stop every node permanently. So an acceptor rejects entries of an
unknown kind, and offers that fail validation (``gate``). Such an entry is never chosen, whatever a leader
proposes (it may run a later version or have faulty memory, or the message may be corrupted in transit).

The check ignores this node's configured limits, so that differently configured nodes accept the same entries.
The decoded form is cached for the fold, so that each entry is decoded only once.
"""

from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import fields
from typing import Any, Final

from journal.entries import (
    KIND_COMPACTION,
    KIND_MEMBERSHIP,
    KIND_OFFERS,
    kind_of,
    unpack_compaction,
    unpack_offers,
)
from journal.errors import OfferInvalid, ProtocolViolation
from journal.intake.gate import check_batch
from journal.limits import Limits
from journal.offer_parts import OFFERS
from journal.paxos.membership import Membership
from journal.paxos.messages import AcceptedValue
from journal.space.work import OFFER, OPERATION, UNKNOWN

DECODED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Cache limit: the total packed size of the entries whose decoded form is kept until they are folded."""

AT_ONCE_WORK_MAX: Final = 8_192
"""An entry that costs more is folded in steps. A rewritten offer can (``rewrites``)."""
WIDE_WORK: Final = OFFER + 16 * OPERATION
"""So is an entry whose only offer costs more. It names many keys, and if their values are large, the leader
has given it an entry of its own."""

UNLIMITED: Final = Limits(**{field.name: 2**62 for field in fields(Limits)})

Decoded = tuple[Sequence[Any], bool]
"""An entry's batches, and whether their cost is high or depends on the key space (``journal.space.work``)."""


def check_entry(entry: bytes) -> tuple[Sequence[Any] | None, int]:
    """Return the decoded batches of ``entry`` (None if it has no offers), and their estimated CPU cost.
    Raises ``ProtocolViolation`` if the entry cannot be folded."""
    kind = kind_of(entry)
    if kind == KIND_OFFERS:
        time_ms, batches = unpack_offers(entry)
        if type(time_ms) is not int or type(batches) is not tuple:
            raise ProtocolViolation("an offers entry is not a time and batches")
        try:
            work = sum([check_batch(batch, UNLIMITED) for batch in batches])
        except OfferInvalid as error:
            raise ProtocolViolation(f"an offers entry holds an invalid batch: {error}") from error
        return batches, work
    if kind == KIND_MEMBERSHIP:
        Membership.unpack(entry[1:])
    elif kind == KIND_COMPACTION:
        unpack_compaction(entry)
    elif kind != 0:
        raise ProtocolViolation(f"an entry is of kind {kind}, which this version does not know")
    return None, 0


class EntryValidator:
    """Validates log entries before the acceptor accepts them, and caches their decoded form for the fold."""

    def __init__(self) -> None:
        self._decoded: OrderedDict[bytes, Decoded] = OrderedDict()
        self._bytes = 0
        self.work = 0
        """The total cost of all offers validated so far (``journal.space.work``)."""

    def check(self, entry: bytes) -> None:
        """Raise ``ProtocolViolation`` if ``entry`` must not be accepted."""
        if entry in self._decoded:
            return
        batches, work = check_entry(entry)
        if batches is not None:
            self.work += work % UNKNOWN
            is_wide = work > WIDE_WORK and len(batches) == 1 == len(batches[0][OFFERS])
            self._decoded[entry] = batches, is_wide or work > AT_ONCE_WORK_MAX
            self._bytes += len(entry)
            while self._bytes > DECODED_BYTES_MAX:
                dropped, _batches = self._decoded.popitem(last=False)
                self._bytes -= len(dropped)

    def prepare(self, entries: Sequence[AcceptedValue], work_max: int) -> bool:
        """Validate ``entries`` in advance until ``work`` reaches ``work_max``; return False if some remain.
        Errors are left for ``check`` to raise. Does nothing if the entries would not fit in the cache."""
        if sum(len(entry.value) for entry in entries) > DECODED_BYTES_MAX:
            return True
        for entry in entries:
            if self.work >= work_max:
                return False
            try:
                self.check(entry.value)
            except ProtocolViolation:
                return True
        return True

    def take(self, entry: bytes) -> Decoded | None:
        """Remove and return the decoded form of ``entry``, or None if it is not cached."""
        decoded = self._decoded.pop(entry, None)
        if decoded is not None:
            self._bytes -= len(entry)
        return decoded
