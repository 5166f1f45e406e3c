"""The buffer in which the core's components collect ``Effects`` until its caller takes them. PURE.

Only the outbox writes to ``Effects``, so it decides which messages wait for the fsync. Acknowledgements are
batched: one ``Accepted`` covers all slots accepted at a ballot since the last drain.
"""

from collections.abc import Iterable

from journal.paxos.effects import NO_EFFECTS, Effects, ReadReady, SendEntries
from journal.paxos.messages import Accepted, AcceptedValue, Envelope, Message
from journal.types import Ballot, NodeId, Slot


class Outbox:
    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._effects = Effects()
        self._ack_ballot = Ballot.ZERO
        self._ack_slots: list[Slot] = []
        self._send_entries: dict[NodeId, SendEntries] = {}

    # -- disk writes -----------------------------------------------------------

    def persist_promise(self, ballot: Ballot) -> None:
        self._effects.promised = ballot

    def persist_accepted(self, record: AcceptedValue) -> None:
        self._effects.accepted.append(record)

    # -- messages --------------------------------------------------------------

    def send(self, to: NodeId, message: Message) -> None:
        """Send a message that does not depend on any pending disk write."""
        assert to != self._node, f"{message} to myself"
        self._effects.send_now.append(Envelope(self._node, to, message))

    def send_all(self, nodes: Iterable[NodeId], message: Message) -> None:
        append, me = self._effects.send_now.append, self._node
        for node in nodes:
            if node != me:
                append(Envelope(me, node, message))

    def send_durable(self, to: NodeId, message: Message) -> None:
        """Send after every write queued so far has been fsynced. ``to`` may be this node."""
        self._effects.send_durable.append(Envelope(self._node, to, message))

    def ack(self, ballot: Ballot, slot: Slot) -> None:
        """Send Accepted for ``slot`` to the leader of ``ballot`` (possibly this node), after the fsync."""
        if ballot != self._ack_ballot:
            self._flush_acks()
            self._ack_ballot = ballot
        self._ack_slots.append(slot)

    def _flush_acks(self) -> None:
        if self._ack_slots:
            self.send_durable(self._ack_ballot.node, Accepted(self._ack_ballot, tuple(self._ack_slots)))
            self._ack_slots.clear()

    def send_entries(self, to: NodeId, first: Slot, last: Slot) -> None:
        """Answer a Learn from the log. Only a peer's latest request since the last drain is answered."""
        self._send_entries[to] = SendEntries(to, first, last)

    # -- results for the shell -------------------------------------------------

    def chosen(self, record: AcceptedValue) -> None:
        self._effects.chosen.append(record)

    def read_ready(self, read: int, slot: Slot | None) -> None:
        self._effects.reads.append(ReadReady(read, slot))

    def take(self) -> Effects:
        """Return the effects collected since the last call, and start a new batch."""
        if self._ack_slots:
            self._flush_acks()
        effects = self._effects
        if self._send_entries:
            effects.send_entries.extend(self._send_entries.values())
            self._send_entries.clear()
        if not effects:
            return NO_EFFECTS
        self._effects = Effects()
        return effects
