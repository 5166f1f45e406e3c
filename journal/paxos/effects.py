"""The core's output: disk writes, messages and chosen values, and the order to execute them in. PURE.

**The ordering contract.** ``promised`` and ``accepted`` are the *writes*. The core's caller must:

1. Send ``send_now`` at any time. These messages do not depend on the writes. They include a leader's
   Accepts, so its own write runs in parallel with replication.
2. Make the writes durable. One fsync may cover several ``Effects``, in the order they were drained.
3. Only then send ``send_durable`` (Prepare, Promise, Accepted), passing messages addressed to this node back
   to ``Paxos.step``. The leader is one of its own acceptors, and its vote too counts only once it is on disk.
4. Deliver ``chosen`` to the fold (the state machine) in slot order. This need not wait for the writes: a
   chosen value is already durable on a quorum. But the fold's own output, especially the applied slot, must
   go into the same storage batch as these writes or a later one, because recovery trusts that a log record
   at or below the applied slot is the chosen value.
5. Serve ``send_entries`` from the log only after the writes of this and all earlier drains are stored. Until
   then the log may hold a stale value for a chosen slot: one accepted at a lower ballot and never chosen.
   By rule 4, slots whose fold is already stored need not wait.

If the writes cannot be made durable, the node must stop without sending any of ``send_durable``.

In production, ``NodeLoop.drain`` and ``journal.node.disk.writer`` implement this contract.
"""

from dataclasses import field
from typing import Final, NamedTuple

from journal.paxos.messages import AcceptedValue, Envelope
from journal.types import Ballot, NodeId, Slot
from journal.util.lazy import dataclass


class SendEntries(NamedTuple):
    """Tells the core's caller to answer a ``Learn``: read the chosen slots ``first`` to ``last`` from the
    log, as many as fit in one message, and send them to ``to`` as ``Learned``."""

    to: NodeId
    first: Slot
    last: Slot


class ReadReady(NamedTuple):
    """A read index: serve ``read`` once ``slot`` is folded. If ``slot`` is None, the read must be retried."""

    read: int
    slot: Slot | None


@dataclass(slots=True)
class Effects:
    promised: Ballot | None = None
    """To write to disk: the acceptor's new promised ballot, if it changed."""
    accepted: list[AcceptedValue] = field(default_factory=list)
    """To write to disk, in order: accepted or learned values. A later one for a slot replaces an earlier."""

    send_now: list[Envelope] = field(default_factory=list)
    send_durable: list[Envelope] = field(default_factory=list)
    """Messages to send only after ``promised`` and ``accepted``, and all earlier writes, are fsynced."""
    chosen: list[AcceptedValue] = field(default_factory=list)
    """Newly chosen values, in slot order without gaps. A core instance emits each slot exactly once."""
    reads: list[ReadReady] = field(default_factory=list)
    send_entries: list[SendEntries] = field(default_factory=list)

    @property
    def must_persist(self) -> bool:
        return self.promised is not None or bool(self.accepted)

    def __bool__(self) -> bool:
        return bool(
            self.send_now
            or self.send_durable
            or self.chosen
            or self.accepted
            or self.promised is not None
            or self.reads
            or self.send_entries
        )


NO_EFFECTS: Final = Effects()
"""The result of every drain that has nothing to report. It is shared, so it must not be modified."""
