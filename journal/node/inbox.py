"""Queue of peer messages, dispatched in arrival order, a bounded number per event-loop iteration."""

from collections.abc import Sequence
from typing import Protocol

from journal.errors import ProtocolViolation
from journal.node.parts import Parts
from journal.node.requests.forwarding import Serve
from journal.node.requests.leader_calls import Kind
from journal.paxos.learner import ValueConflict
from journal.paxos.messages import (
    REPAIR_MESSAGES,
    SNAPSHOT_MESSAGES,
    Accept,
    Accepted,
    Envelope,
    Forward,
    Forwarded,
    Heartbeat,
    HeartbeatReply,
    Learned,
    Reached,
    ReadIndex,
    ReadIndexReply,
    message_bytes,
)
from journal.types import NodeId

IDLE_MESSAGES = frozenset({Heartbeat, HeartbeatReply, ReadIndex, ReadIndexReply})
"""Message types that do not count as work, so an idle node that receives them keeps its slow tick rate."""

DEFERRED_REPLIES_MAX = 64
"""How many replies that the Paxos core does not await may queue without waking the event loop."""

INBOX_MESSAGES_MAX = 20_000
"""Limit on queued messages. Further ones are dropped, which the protocol tolerates."""
INBOX_BYTES_MAX, SMALL_BYTES = 128 * 1024 * 1024, 1_024
"""The same for their size. Small ones still pass, so that no heartbeat or vote is lost behind entries."""
UNFOLDED_BYTES_MAX = 64 * 1024 * 1024
"""A node whose fold is this far behind drops further entries, and requests them once it has caught up."""

_CALLS = (Forward, Forwarded)
VALUE_MESSAGES = (Accept, Learned)
DISPATCHED_MESSAGES = (Heartbeat, HeartbeatReply, Forward, Forwarded, *SNAPSHOT_MESSAGES, *REPAIR_MESSAGES)


class Host(Protocol):
    """The node's methods that ``Inbox`` calls."""

    def wake(self) -> None:
        """Schedule an iteration of the node's event loop."""

    def send(self, envelopes: Sequence[Envelope]) -> None: ...

    def hear(self, sender: NodeId, told: Sequence[Reached], now: float) -> None:
        """Store the peers' fsync counts that ``sender`` reports; use this node's to detect a rollback."""


class Inbox:
    def __init__(self, parts: Parts, node: Host, serve: Serve) -> None:
        self.messages: list[Envelope] = []
        self.bytes = 0
        """Size of the queued messages that ``deliver`` has received."""
        self.limits = parts.env.config.limits
        self._own_id = parts.env.config.node
        self._deferred_replies: list[tuple[float, Envelope]] = []
        """Heartbeat replies and late votes, which only show a peer's progress, with their arrival times."""
        self._node = node
        self._clock = parts.env.clock
        self._counters = parts.env.counters
        self._logger = parts.env.log
        self._driver = parts.driver
        self._core = parts.core
        self._space = parts.space
        self._validator = parts.checked
        self._identities = parts.identities
        self._agreement = parts.agreement
        self._snapshots = parts.snapshots
        self._disk_repair = parts.care
        self._writer = parts.writer
        self._folding = parts.folding
        self._forwarder, self._receiver, self._serve = parts.forwarder, parts.receiver, serve

    def __len__(self) -> int:
        return len(self.messages)

    def deliver(self, envelope: Envelope) -> None:
        """Queue a received message, and wake the loop if it needs prompt handling."""
        if not self._agreement.admits(envelope):
            return
        message = envelope.message
        if type(message) is Accepted:
            may_wait = max(message.slots, default=0) <= self._core.chosen
        else:
            may_wait = type(message) is HeartbeatReply and not self._core.awaits_answers
        if may_wait and len(self._deferred_replies) < min(DEFERRED_REPLIES_MAX, self.limits.turn_answers_max):
            self._deferred_replies.append((self._clock.now(), envelope))
        elif len(self.messages) < INBOX_MESSAGES_MAX and (
            (size := message_bytes(message)) <= SMALL_BYTES or self.bytes + size <= INBOX_BYTES_MAX
        ):
            self.messages.append(envelope)
            self.bytes += size
            if type(message) in IDLE_MESSAGES or (
                type(message) in _CALLS and self._is_about_renewals(message)
            ):
                self._driver.wake()
            else:
                self._node.wake()
        else:
            self._counters.inbox_dropped += 1

    def _is_about_renewals(self, message: object) -> bool:
        """Detect batched lease renewals: they arrive constantly, and must not speed up idle ticks."""
        if type(message) is Forward:
            return message.kind == Kind.KEEP_ALIVES
        return type(message) is Forwarded and self._forwarder.awaits_renewals(message.number)

    def _step_deferred_replies(self) -> int:
        """Process the deferred replies, each as of its arrival time; return their number."""
        answers, self._deferred_replies = self._deferred_replies, []
        for arrived_at, envelope in answers:
            if not self._identities.disowned:
                self._step_one(envelope, arrived_at)
        return len(answers)

    def _step_one(self, envelope: Envelope, now: float) -> None:
        try:
            self._dispatch(envelope, now)
        except ProtocolViolation as violation:
            self._logger.warning("peer.violation", peer=envelope.sender, reason=str(violation))

    def step(self, now: float) -> None:
        """Process queued messages in order, up to one loop iteration's budget; the rest stay queued."""
        messages_max = self.limits.turn_answers_max
        if self._deferred_replies:
            messages_max -= self._step_deferred_replies()
        inbox = self.messages
        if not inbox:
            return
        self.messages = []
        if len(inbox) > messages_max:
            self._requeue_from(inbox, messages_max)
        if not self._identities.disowned:
            self._step_messages(inbox, now)
        if self.messages:
            self.bytes -= sum([message_bytes(each.message) for each in inbox if each.sender != self._own_id])
        else:
            self.bytes = 0

    def _step_messages(self, inbox: list[Envelope], now: float) -> None:
        """Process ``inbox``. What exceeds the budget is moved from there back to the queue."""
        limits, checked, step = self.limits, self._validator, self._core.step
        taken, work_max = 0, checked.work + limits.turn_work_max
        for index, envelope in enumerate(inbox):
            message = envelope.message
            try:
                if type(message) in VALUE_MESSAGES:
                    if self._has_no_room(taken):
                        continue
                    if isinstance(message, Learned) and not checked.prepare(message.entries, work_max):
                        self._requeue_from(inbox, index)
                        return
                    taken += message_bytes(message)
                    step(envelope, now)
                elif type(message) in DISPATCHED_MESSAGES:
                    self._dispatch(envelope, now)
                    if self._identities.disowned:
                        return
                else:
                    step(envelope, now)
                if checked.work >= work_max:
                    self._requeue_from(inbox, index + 1)
                    return
            except ProtocolViolation as violation:
                self._logger.warning("peer.violation", peer=envelope.sender, reason=str(violation))
                if isinstance(violation, ValueConflict):  # the histories part at a slot not yet folded here
                    self._agreement.chains.note_difference(envelope.sender, violation.slot, now)
                    self._node.wake()

    def _dispatch(self, envelope: Envelope, now: float) -> None:
        """Dispatch a message that is not only for the Paxos core. Raises ``ProtocolViolation``."""
        message = envelope.message
        if isinstance(message, Forward):
            self._receiver.step(envelope.sender, message, self._serve)
        elif isinstance(message, Accepted):
            self._core.step(envelope, now)
        elif isinstance(message, Forwarded):
            self._forwarder.step(message, now)
        elif isinstance(message, SNAPSHOT_MESSAGES):
            self._snapshots.step(envelope, now)
        elif isinstance(message, REPAIR_MESSAGES):
            answers, repaired = self._disk_repair.step(envelope.sender, message, self._space)
            self._node.send(answers)
            self._writer.log(repaired)
        elif isinstance(message, (Heartbeat, HeartbeatReply)):
            if isinstance(message, Heartbeat):
                self._forwarder.heard(message)
            if message.reached:
                self._node.hear(envelope.sender, message.reached, now)
            if not self._identities.disowned:
                self._core.step(envelope, now)

    def _requeue_from(self, inbox: list[Envelope], index: int) -> None:
        """Put ``inbox[index:]`` back at the front of the queue, for the next loop iteration."""
        if index < len(inbox):
            self.messages[:0] = inbox[index:]
            del inbox[index:]
            self._node.wake()

    def _has_no_room(self, taken: int) -> bool:
        """Return whether the disk's queue or the fold's is full, so that an entry must be dropped; it is
        resent or requested later. ``taken``: bytes of the entries just processed, not queued yet."""
        return self._writer.log_bytes + taken >= self.limits.write_queue_bytes_max or (
            # With nothing left to fold, the bytes wait for a disk, which may need a compaction's entry.
            self._folding.bytes >= UNFOLDED_BYTES_MAX and bool(self._folding)
        )
