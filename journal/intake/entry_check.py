"""What an entry must be before this node accepts it, and what was decoded of it then. PURE.

A chosen entry that no node can fold would stop them all, for good. So nothing is accepted that is not
known to fold: an entry of an unknown kind, or offers that the gate would not have let in. A quorum of
acceptors that keep this rule chooses no such entry, whatever a leader proposes (a leader of a later version,
a leader with a bad memory, a message that was spoiled on its way).

What is checked does not depend on this node's own limits: two nodes that are set differently must not
differ in what they accept. What was decoded is kept for the fold, so that it is done once.
"""

from __future__ import annotations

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
from journal.paxos.membership import Membership
from journal.paxos.messages import AcceptedValue
from journal.space.work import UNKNOWN

DECODED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Entries, packed, of which the decoded form is kept until they are folded."""

UNLIMITED: Final = Limits(**{field.name: 2**62 for field in fields(Limits)})

Decoded = tuple[Sequence[Any], bool]
"""The batches of an entry, and whether only the space can tell what they cost (``journal.space.work``)."""


def check_entry(entry: bytes) -> tuple[Sequence[Any] | None, int]:
    """Return the decoded batches of ``entry`` (None where it carries no offers), and what their offers cost.

    Raises ``ProtocolViolation`` where no node could fold it.
    """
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


class Checked:
    """Checks entries, and remembers what it decoded."""

    def __init__(self) -> None:
        self._decoded: OrderedDict[bytes, Decoded] = OrderedDict()
        self._bytes = 0
        self.work = 0
        """What all offers cost that were checked since the start (``journal.space.work``)."""

    def check(self, entry: bytes) -> None:
        """Raise ``ProtocolViolation`` where ``entry`` must not be accepted."""
        if entry in self._decoded:
            return
        batches, work = check_entry(entry)
        if batches is not None:
            self.work += work % UNKNOWN
            self._decoded[entry] = batches, work >= UNKNOWN
            self._bytes += len(entry)
            while self._bytes > DECODED_BYTES_MAX:
                dropped, _batches = self._decoded.popitem(last=False)
                self._bytes -= len(dropped)

    def prepare(self, entries: Sequence[AcceptedValue], work_max: int) -> bool:
        """Check some of ``entries`` ahead, until ``work`` has come to ``work_max``; return whether that was
        all. What is wrong with one is told by ``check``. More than is remembered is not checked ahead.
        """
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
        """Return what was decoded of ``entry`` and forget it; None if that is not known any more."""
        found = self._decoded.pop(entry, None)
        if found is not None:
            self._bytes -= len(entry)
        return found
