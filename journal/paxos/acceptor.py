"""The acceptor: promises and accepted values. PURE.

Safety rules (Paxos Made Simple, 2.2). An acceptor never:

* accepts or promises a ballot below its promise (P1a);
* forgets a promise or an accepted value that it has reported. ``promise`` and ``accept`` queue the disk
  write, and Promise and Accepted go through ``Outbox.send_durable``, so they are sent after the fsync;
* lowers the ballot of an accepted value, even when it learns the chosen one (see ``learner.py``).

Accepting at a ballot implies promising it: ``promised`` is at or above every record's ballot.

**A corrupt record is not an empty slot.** If the disk corrupts a slot's value, the acceptor still knows that
it accepted something there, and an upper bound on the ballot (``LostValue``). It reports that in its Promise,
for ``Phase1`` to use. Reporting the slot as empty could let a second value be chosen (proof in
``election.py``). The record is restored when the acceptor accepts a value at a higher ballot, accepts a
retransmission at the same ballot, or learns the chosen value.
"""

from collections.abc import Callable, Iterable

from journal.errors import ProtocolViolation
from journal.paxos.membership import membership_of
from journal.paxos.messages import AcceptedValue, LostValue, Promise
from journal.paxos.outbox import Outbox
from journal.types import Ballot, Slot


class Acceptor:
    """Acceptor state for all slots. ``log`` holds only the records above the chosen prefix."""

    def __init__(
        self,
        promised: Ballot,
        accepted: Iterable[AcceptedValue],
        outbox: Outbox,
        lost: Iterable[LostValue] = (),
    ) -> None:
        self.promised = promised
        self.log: dict[Slot, AcceptedValue] = {}
        self.lost: dict[Slot, LostValue] = {}
        """Slots missing from ``log`` because their record on disk is corrupt."""
        self.check_value: Callable[[bytes], object] = membership_of
        """Raises ``ProtocolViolation`` for a value that must not be accepted."""
        self._outbox = outbox
        for damaged in lost:
            self.lost[damaged.slot] = damaged
            self.promised = max(self.promised, damaged.ballot)
        for record in accepted:
            assert record.slot not in self.lost
            self.log[record.slot] = record
            if record.ballot > self.promised:  # not a sign of data loss: accepting implies promising
                self.promised = record.ballot

    def promise(self, ballot: Ballot) -> None:
        """Promise to reject ballots below ``ballot``, and queue the promise for fsync."""
        assert ballot > self.promised, f"promise {ballot} is not above {self.promised}"
        self.promised = ballot
        self._outbox.persist_promise(ballot)

    def check(self, record: AcceptedValue) -> AcceptedValue | None:
        """Return the value now accepted for ``record``'s slot, if any. Raises ``ProtocolViolation`` for a
        second value at one ballot, or one that fails ``check_value`` (if chosen, it would stop all nodes)."""
        held = self.log.get(record.slot)
        if held is not None and held.ballot == record.ballot:
            if held.value != record.value:
                raise ProtocolViolation(f"slot {record.slot} has two values at ballot {record.ballot}")
        else:
            self.check_value(record.value)
        return held

    def accept(self, record: AcceptedValue) -> None:
        """Accept ``record``, replacing any lower-ballot value of its slot, and queue it for fsync."""
        assert record.ballot <= self.promised, f"accept at {record.ballot} without having promised it"
        held = self.log.get(record.slot)
        assert held is None or held.ballot < record.ballot, f"slot {record.slot} would go back"
        # A lost value may be overwritten. A leader's ballot is at or above every ballot accepted here, and
        # a learned value chosen at ballot c arrives with a ballot >= c, which is all that ``Phase1`` needs.
        self.lost.pop(record.slot, None)
        self.log[record.slot] = record
        self._outbox.persist_accepted(record)

    def forget(self, slot: Slot) -> None:
        """Drop ``slot`` from memory. It has joined the chosen prefix, so its record on disk is final."""
        self.log.pop(slot, None)
        self.lost.pop(slot, None)

    def promises(self, first: Slot, chosen: Slot, bytes_max: int) -> list[Promise]:
        """Return the response to a Prepare (phase 1b), split into messages of about ``bytes_max`` (see
        ``Promise``). Slots up to ``chosen`` are not reported: the candidate must learn them."""
        first = max(first, Slot(chosen + 1))
        pages: list[Promise] = []
        page: list[AcceptedValue] = []
        lost: list[LostValue] = []
        page_bytes = 0

        def finish_page() -> None:
            nonlocal first, page, lost, page_bytes
            if page or lost:
                promise = Promise(self.promised, first, chosen, tuple(page), tuple(lost))
                pages.append(promise)
                first = Slot((promise.last or 0) + 1)
                page, lost, page_bytes = [], [], 0

        for slot in sorted(slot for slot in (*self.log, *self.lost) if slot >= first):
            record = self.log.get(slot)
            if record is None:
                lost.append(self.lost[slot])
                continue
            if (page or lost) and page_bytes + len(record.value) > bytes_max:
                finish_page()
            page.append(record)
            page_bytes += len(record.value)
        finish_page()
        pages.append(Promise(self.promised, first, chosen, ()))
        return pages
