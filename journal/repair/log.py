"""Log repair: refetches the corrupt values of folded slots from peers. PURE.

A folded slot's value is final, and the local hash chain identifies it, so a wrong value cannot be installed.
Peers are therefore asked for whatever they hold in the slot, chosen or not (``Show``). Requesting only chosen
values (``Learn``) could deadlock: this node may be the only one that knows the slot is chosen, while the rest
of the quorum that accepted it waits to learn it from this node.

A corrupt record is never served, and nothing else waits for its repair. The core handles slots above the
folded prefix (``paxos.acceptor``).
"""

from collections.abc import Callable, Iterable

from journal.paxos.effects import Effects
from journal.paxos.messages import AcceptedValue, Envelope, Show, Shown
from journal.paxos.timeouts import backoff
from journal.storage import Write
from journal.storage.checksum import crc32
from journal.storage.log import LogStore
from journal.types import Ballot, NodeId, Slot

REPAIR_SLOTS_MAX = 64
"""The most corrupt slots that one repair request asks a peer for."""

VerifyEntry = Callable[[Slot, bytes], bool | None]
"""Returns whether an entry is the one that was folded in a slot; None if unknown
(``Slots.matches_chain``)."""


class LogRepair:
    """Tracks the corrupt slots of the log, and requests them from peers in rotation."""

    def __init__(self, node: NodeId, log: LogStore, retry_s: float) -> None:
        self.damaged: set[Slot] = set()
        self.repaired = 0
        """The number of corrupt log slots repaired since startup."""
        self._node = node
        self._log = log
        self._retry_s = retry_s
        self._retry_at = 0.0
        self._attempt = self._unanswered = 0

    def noticed(self, slot: Slot) -> bool:
        """Mark the folded ``slot`` as corrupt. Return whether it was not marked already."""
        if slot in self.damaged:
            return False
        self.damaged.add(slot)
        self._retry_at = 0.0
        return True

    def trimmed(self, first: Slot) -> None:
        """Forget corrupt slots before ``first``, the new start of the trimmed log."""
        if self.damaged:
            self.damaged = {slot for slot in self.damaged if slot >= first}

    def ask(self, now: float, peers: Iterable[NodeId]) -> list[Envelope]:
        """Return the request that is due, if any: the first corrupt slots, addressed to the next peer."""
        if not self.damaged or now < self._retry_at:
            return []
        others = sorted(peer for peer in peers if peer != self._node)
        if not others:
            return []
        self._retry_at = now + self._retry_s * backoff(self._unanswered // len(others))
        self._unanswered += 1
        to = others[self._attempt % len(others)]
        self._attempt += 1
        first = min(self.damaged)
        last = first
        while last + 1 in self.damaged and last - first + 1 < REPAIR_SLOTS_MAX:
            last = Slot(last + 1)
        return [Envelope(self._node, to, Show(first, last))]

    def take(self, shown: Shown, vouch: VerifyEntry) -> list[Write]:
        """Verify the entries that a peer sent, and return the writes that repair their corrupt slots."""
        records = []
        for slot, ballot, value in shown.entries:
            if slot not in self.damaged:
                continue
            identifier = self._log.identifier(slot)
            is_verified = vouch(slot, value)
            if is_verified is None:  # the chain cannot tell: the previous slot's outcome was trimmed
                is_verified = identifier is not None and identifier.checksum == crc32(value)
            if not is_verified:
                continue  # the peer accepted it, but it was never chosen: try another peer
            # Keep at least the old record's ballot: an acceptor never lowers one.
            old_ballot = Ballot.ZERO if identifier is None else identifier.ballot
            self.damaged.discard(slot)
            records.append(AcceptedValue(slot, max(ballot, old_ballot), value))
        if records:
            self.repaired += len(records)
            self._retry_at, self._unanswered = 0.0, 0
        return self._log.writes_for(Effects(accepted=records)) if records else []
