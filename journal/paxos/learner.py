"""The learner: tracks the chosen prefix and fetches missing chosen values from peers. PURE.

A node learns that a value is chosen in exactly three ways (a snapshot advances the chosen prefix without
revealing the values: see ``Paxos.install``):

1. The leader counts a quorum of Accepted at its own ballot (``Leadership``).
2. ``match``: the leader of ballot b announces that slots up to c are chosen, and this node has accepted a
   value for such a slot **at b**. The ballot must match: a value from an older ballot may never have been
   chosen.
3. ``learn``: a peer sends the chosen value.

**Invariant: a record known to be chosen has a ballot at or above the lowest ballot at which its value was
chosen.** In case 1 it has that ballot, or a later one if the value was chosen before. The same holds in case
2, because a leader learns its own proposals only by case 1: ``Paxos.on_learned`` skips slots in flight, and
an entry with a higher ballot makes the leader step down first. In case 3 the record keeps the sender's
ballot. It follows that a record accepted at or above the ballot of a learned one has the same value. So it
is safe to keep the higher of the two ballots, and an acceptor never has to lower a ballot.
"""

from collections.abc import Iterable

from journal.errors import ProtocolViolation
from journal.paxos.acceptor import Acceptor
from journal.paxos.config import PaxosConfig
from journal.paxos.membership import Membership, membership_of
from journal.paxos.membership_history import MembershipHistory
from journal.paxos.messages import AcceptedValue, Learn
from journal.paxos.outbox import Outbox
from journal.paxos.timeouts import Timeouts
from journal.types import NodeId, Slot


class ValueConflict(ProtocolViolation):
    """A peer reports a value as chosen in ``slot`` that this node's accepted value rules out."""

    def __init__(self, slot: Slot, text: str) -> None:
        super().__init__(text)
        self.slot = slot


class Learner:
    """The chosen prefix. Delivers each chosen value for folding once, in slot order."""

    def __init__(
        self,
        config: PaxosConfig,
        chosen: Slot,
        acceptor: Acceptor,
        memberships: MembershipHistory,
        outbox: Outbox,
        timeouts: Timeouts,
        now: float,
    ) -> None:
        self.chosen = chosen
        """Every slot up to this one is known to be chosen."""
        self.announced = Slot(0)
        """The chosen prefix announced by the leader of the promised ballot."""
        self.known: dict[NodeId, Slot] = {}
        """The chosen prefix that each peer last reported. Only a hint for picking a peer to learn from."""
        self.retry_at = now
        self._config = config
        self._acceptor = acceptor
        self._memberships = memberships
        self._outbox = outbox
        self._source: NodeId | None = None
        self._attempt = 0
        self._timeouts = timeouts
        self._asked_after = chosen
        self._unanswered = 0
        self.response_bytes = 0
        """The size of the last Learned during catch-up, used to set the timeout for the next one."""
        self._is_speculative = False
        """True if the last Learn was speculative: no peer was known to be ahead."""

    # -- advancing the chosen prefix -------------------------------------------

    def choose(self, record: AcceptedValue) -> None:
        """Append ``record``, which is chosen, to the chosen prefix."""
        slot = record.slot
        assert slot == self.chosen + 1, f"slot {slot} chosen out of order after {self.chosen}"
        self.chosen = slot
        self._acceptor.forget(slot)
        self._outbox.chosen(record)
        membership = membership_of(record.value)
        if membership is not None:
            self._memberships.add(Slot(slot + self._config.window_slots_max), membership)
            self._memberships.forget_below(slot)

    def match(self) -> None:
        """Extend the chosen prefix up to the leader's, as far as the values were accepted at its ballot."""
        log, ballot, announced = self._acceptor.log, self._acceptor.promised, self.announced
        while self.chosen < announced:
            record = log.get(Slot(self.chosen + 1))
            if record is None or record.ballot != ballot:
                return
            self.choose(record)

    def learn(self, record: AcceptedValue) -> None:
        """Store ``record`` as the chosen value of the next slot. Its ballot must already be promised. Raises
        ``ValueConflict`` if this node accepted a different value at that ballot or a higher one."""
        held = self._acceptor.log.get(record.slot)
        if held is None or held.ballot < record.ballot:
            self._acceptor.accept(record)
            self.choose(record)
        elif held.value == record.value:
            self.choose(held)
        else:
            text = (
                f"slot {record.slot} learned at ballot {record.ballot} differs from the one at {held.ballot}"
            )
            raise ValueConflict(record.slot, text)

    def install(self, chosen: Slot, memberships: Iterable[tuple[Slot, Membership]]) -> None:
        """Advance the chosen prefix to ``chosen``, the last slot of a snapshot. See ``Paxos.install``."""
        assert chosen > self.chosen, f"slot {chosen} is known chosen already"
        for slot in [slot for slot in (*self._acceptor.log, *self._acceptor.lost) if slot <= chosen]:
            self._acceptor.forget(slot)
        self.chosen = chosen
        for first, membership in memberships:
            if first > self._memberships.newest[0]:
                self._memberships.add(first, membership)
        self._memberships.forget_below(chosen)
        self._source, self._attempt, self.retry_at = None, 0, float("-inf")
        self._unanswered = 0

    def on_new_promise(self) -> None:
        """Forget the chosen prefix that the old leader announced: it is valid only for the old ballot."""
        self.announced = Slot(0)
        if self._unanswered and not self._is_speculative:
            self.retry_at = float("-inf")  # the pending request may have gone to a dead leader
        self._unanswered = 0

    def prefer(self, leader: NodeId) -> None:
        """Send the next Learn to the new ``leader``."""
        self._source, self._attempt = leader, 0

    # -- requesting missing values ---------------------------------------------

    def heard(self, node: NodeId, chosen: Slot) -> None:
        self.known[node] = chosen

    @property
    def is_behind(self) -> bool:
        """True if some peer has reported a longer chosen prefix."""
        return any(chosen > self.chosen for chosen in self.known.values())

    def answered(self, node: NodeId, size_bytes: int, *, progress: bool, now: float) -> None:
        """Note ``node``'s response to a Learn. After progress, the next request goes to it immediately."""
        if progress or self._is_speculative:
            self._unanswered = 0
        if progress:
            self._source, self._attempt = node, 0
            self.response_bytes = size_bytes if self.is_behind else 0
            self.retry_at = now

    def ask(self, now: float, peers: Iterable[NodeId], leader: NodeId | None, *, anybody: bool) -> None:
        """Send a Learn, unless the previous one has not yet timed out.

        The first attempt goes to the peer that responded last, or else to the leader. Retries rotate through
        the peers known to be ahead and then the rest, since followers do not report progress to each other.
        With ``anybody``, the rest are tried from the start: there is no leader, or this node is the leader
        and lacks slots that a promise reported as chosen. Such a speculative request does not delay a
        request to a peer that turns out to be ahead.
        """
        if self._asked_after != self.chosen and not self._is_speculative:  # a new gap: reset the retry state
            self._attempt = self._unanswered = 0
        self._asked_after = self.chosen
        peers_ahead = sorted(node for node, chosen in self.known.items() if chosen > self.chosen)
        if self._is_speculative and peers_ahead:
            self._attempt = self._unanswered = 0
        elif now < self.retry_at:
            return
        sources = list(peers_ahead)
        if anybody or self._attempt:
            sources += sorted(node for node in peers if node != self._config.node and node not in peers_ahead)
        if not sources:
            self.retry_at = now + self._config.retry_interval_s
            return
        first_choices = [node for node in (self._source, leader) if node in (peers_ahead or sources)]
        start = sources.index(first_choices[0]) if first_choices else 0
        to = sources[(start + self._attempt) % len(sources)]
        self._attempt += 1
        self._is_speculative = not peers_ahead
        first = Slot(self.chosen + 1)
        self._outbox.send(to, Learn(first, Slot(self.chosen + self._config.learn_slots_max)))
        # Try every peer once before backing off.
        self.retry_at = now + self._timeouts.repeat_s(self._unanswered // len(sources), self.response_bytes)
        self._unanswered += 1
