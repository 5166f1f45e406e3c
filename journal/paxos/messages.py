"""Peer messages, one frozen class per message type. PURE.

An ``Envelope`` carries a message from one node to another. The network may lose, duplicate, delay and reorder
envelopes. Values are opaque bytes to the core, except for membership entries (``entries.py``).

Voting and heartbeat messages carry the ballot that they belong to. Requests marked "not binding" (such as
PreVote, Learn and ReadIndex) commit neither side to anything.
"""

from dataclasses import field
from typing import Any, NamedTuple

from journal.errors import JournalError
from journal.types import Ballot, NodeId, Slot
from journal.util.lazy import dataclass


class AcceptedValue(NamedTuple):
    """An acceptor's record for a slot: the value, and the ballot at which it was accepted."""

    slot: Slot
    ballot: Ballot
    value: bytes


class LostValue(NamedTuple):
    """An acceptor's record for a slot whose accepted value is corrupt on disk. It has accepted nothing
    **above** ``ballot`` there: the lost value's ballot if that is still readable, or else the promise."""

    slot: Slot
    ballot: Ballot


class Reached(NamedTuple):
    """How far a node's disk has progressed: ``node`` has fsynced ``batches`` write batches, the last one in
    the process run with the random id ``start``. Reveals rolled-back disks
    (``journal.repair.old_copies``)."""

    node: NodeId
    start: int
    batches: int


class ChainAt(NamedTuple):
    """A node's hash of all entries and verdicts up to ``slot``."""

    slot: Slot
    chain: bytes


def _folded_field() -> Any:
    """Declare the sender's last folded slot and chain. The node sets and checks it; the core ignores it."""
    return field(default=None, repr=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class PreVote:
    """Asks whether a voter would promise ``ballot``, so that an isolated node cannot depose the leader."""

    ballot: Ballot
    chosen: Slot
    """The end of the sender's chosen prefix."""


@dataclass(frozen=True, slots=True)
class PreVoteReply:
    ballot: Ballot
    granted: bool
    promised: Ballot
    """The highest ballot that the responder has promised or seen. The candidate's ballot must exceed it."""
    chosen: Slot
    """The end of the responder's chosen prefix, so that a lagging candidate can catch up first."""


@dataclass(frozen=True, slots=True)
class Prepare:
    """Phase 1a for all slots from ``first`` on (Paxos Made Simple, section 3)."""

    ballot: Ballot
    first: Slot
    folded: ChainAt | None = _folded_field()


@dataclass(frozen=True, slots=True)
class Promise:
    """Phase 1b: the values accepted above ``chosen``, the end of the acceptor's chosen prefix.

    A promise is split into messages (*pages*). A page covers the slots from its ``first`` to the last one
    that it carries, so a lost page is detected. The final page is empty, and covers all slots from ``first``.
    """

    ballot: Ballot
    first: Slot
    chosen: Slot
    accepted: tuple[AcceptedValue, ...]
    lost: tuple[LostValue, ...] = ()
    """The slots in this message's range whose accepted value is corrupt on the acceptor's disk."""
    more: bool = False
    """True if the rest of the promise follows only after another Prepare."""
    folded: ChainAt | None = _folded_field()

    @property
    def last(self) -> Slot | None:
        """The last slot that this message reports, or None for the empty message that ends a promise."""
        slots = [records[-1].slot for records in (self.accepted, self.lost) if records]
        return max(slots, default=None)


@dataclass(frozen=True, slots=True)
class Nack:
    """Rejects a message at ``ballot``, because the acceptor has promised the higher ballot ``promised``."""

    ballot: Ballot
    promised: Ballot


@dataclass(frozen=True, slots=True)
class Accept:
    """Phase 2a for one slot. Also announces that every slot up to ``chosen`` is chosen."""

    ballot: Ballot
    slot: Slot
    value: bytes
    chosen: Slot
    inherited: bool = False
    """True if an earlier leader may have used this slot. The new leader serves no request until it is chosen,
    so even a node that lags far behind should accept it."""


@dataclass(frozen=True, slots=True)
class Accepted:
    """Phase 2b, batched: ``slots`` are durably accepted at ``ballot``."""

    ballot: Ballot
    slots: tuple[Slot, ...]


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """The leader's heartbeat: every slot up to ``chosen`` is chosen. The reply echoes ``probe``, which
    confirms read indexes (``reads.py``). Probe 0 requests no reply."""

    ballot: Ballot
    chosen: Slot
    probe: int
    reached: tuple[Reached, ...] = ()
    """The number of batches that each member is known to have fsynced. Absent from some heartbeats."""
    excused: tuple[NodeId, ...] = ()
    """Members with full disks that may stop storing entries, because a quorum does not need them."""
    snapshot_bytes: int = 0
    """The approximate size of a snapshot, so that a member with a full disk can tell whether it fits."""
    stalled: bool = False
    """The leader cannot commit, or its disk hangs: a majority of healthy voters may replace it."""
    overtook: bool = False
    """True if this heartbeat was sent ahead of queued entries, so the follower need not request them."""
    folded: ChainAt | None = _folded_field()


@dataclass(frozen=True, slots=True)
class HeartbeatReply:
    ballot: Ballot
    probe: int
    chosen: Slot
    """The end of the follower's chosen prefix. Shows its lag, and whether it can take over leadership."""
    full: bool = False
    """True if the follower's disk is full, apart from the space reserved for recovery."""
    reached: tuple[Reached, ...] = ()
    """The fsync counts that the follower knows for itself and the leader, if the heartbeat carried any."""
    compact_to: int = 0
    """Requests a compaction to this revision, because history takes too much of the follower's disk."""
    overfull: bool = False
    """True if the follower's disk is too full even for deletes, which add old versions to the history."""
    rests: bool = False
    """True if the follower has stopped storing entries because its disk is full."""
    for_room: int = 0
    """How many revisions of the compaction request ``compact_to`` are due only to low disk space."""
    disk_hangs: bool = False
    disk_is_behind: bool = False
    """True if the follower's disk may soon stop all writes, unless fewer come (``intake.disk_pace``)."""
    folded: ChainAt | None = _folded_field()


@dataclass(frozen=True, slots=True)
class Learn:
    """Requests the chosen values of slots ``first`` to ``last``. Not binding."""

    first: Slot
    last: Slot
    folded: ChainAt | None = _folded_field()


@dataclass(frozen=True, slots=True)
class Learned:
    """The response to a Learn: chosen values of consecutive slots, and the responder's chosen prefix."""

    chosen: Slot
    entries: tuple[AcceptedValue, ...]


@dataclass(frozen=True, slots=True)
class ReadIndex:
    """A follower's request for the slot that a linearizable read must wait for. Not binding."""

    read: int


@dataclass(frozen=True, slots=True)
class ReadIndexReply:
    """The confirmed read index. ``slot`` is None if the responder is not, or is no longer, the leader."""

    read: int
    slot: Slot | None
    folded: ChainAt | None = _folded_field()


@dataclass(frozen=True, slots=True)
class TakeOver:
    """Leadership transfer (Raft's TimeoutNow): the receiver starts phase 1 at once, without a pre-vote."""

    ballot: Ballot
    chosen: Slot


# -- snapshots: handled by the node (``journal.snapshots``), never by the core ------------------


@dataclass(frozen=True, slots=True)
class Trimmed:
    """The response to a Learn for slots that were trimmed from the log, which now starts at ``first``.
    Earlier slots are available only as a snapshot."""

    first: Slot
    chosen: Slot


@dataclass(frozen=True, slots=True)
class SnapshotAsk:
    """Requests the next chunk of a snapshot: the records after the key ``after`` (empty: from the start).
    ``view`` is the snapshot's id, picked by the requester. Idempotent, and retried until answered."""

    view: int
    after: bytes


@dataclass(frozen=True, slots=True)
class SnapshotChunk:
    """One chunk of a snapshot: the packed records after the key ``after``, with a checksum of the message."""

    view: int
    after: bytes
    records: bytes
    end: bytes
    """In the last chunk, the trailer that verifies the whole snapshot (``snapshots.Trailer``); else empty."""
    checksum: int


@dataclass(frozen=True, slots=True)
class SnapshotRefused:
    """Refuses a ``SnapshotAsk``: the snapshot with the id ``view`` is unknown, or cannot be served now."""

    view: int
    is_gone: bool
    """True: the snapshot does not exist, so start again with a new ``view`` id. False: retry later."""
    reason: str


# -- repair: handled by the node (``journal.repair``) --------------------------------------------


@dataclass(frozen=True, slots=True)
class Show:
    """Requests a peer's records for slots ``first`` to ``last``, chosen or not, to repair corrupt local ones.
    The requester verifies them against its hash chain. Not binding."""

    first: Slot
    last: Slot


@dataclass(frozen=True, slots=True)
class Shown:
    """A peer's records for repairing a corrupt log. They may not be chosen, so the core must not see them."""

    entries: tuple[AcceptedValue, ...]


# -- divergence: handled by the node (``journal.repair.divergence``) ----------------------------


@dataclass(frozen=True, slots=True)
class Compare:
    """Compares chains outside the leader's heartbeats. It is the only message between nodes that differ."""

    common: ChainAt | None
    """The sender's chain at a slot that the receiver has folded too, if it knows one."""
    upheld_by: tuple[NodeId, ...]
    """The voters that have the chain ``common``, if they are a majority."""
    wants_reply: bool
    folded: ChainAt | None = _folded_field()


# -- forwarding: handled by the node (``journal.node.requests.forwarding``) -------------------------------


@dataclass(frozen=True, slots=True)
class Forward:
    """A client request that a follower forwards, to be served only if the receiver leads at ``ballot``.
    ``start`` is the random id of the sender's process run, and ``number`` increases within that run."""

    ballot: Ballot
    start: int
    number: int
    kind: int
    argument: bytes
    caller: bytes
    is_express: bool = False
    """True if it may overtake other offers in the send queue. Not sent on the wire."""


@dataclass(frozen=True, slots=True)
class Forwarded:
    """The leader's result or ``error`` for a forwarded request. ``applied`` is its last folded slot."""

    ballot: Ballot
    start: int
    number: int
    applied: Slot
    result: bytes
    error: JournalError | None


ChainedMessage = Prepare | Promise | Heartbeat | HeartbeatReply | Learn | ReadIndexReply | Compare
CHAINED_MESSAGES = frozenset(ChainedMessage.__args__)
"""The messages with a field ``folded``. Every election, read and catch-up needs one, but no write does."""

RepairMessage = Show | Shown
REPAIR_MESSAGES = (Show, Shown)

SnapshotMessage = Trimmed | SnapshotAsk | SnapshotChunk | SnapshotRefused
SNAPSHOT_MESSAGES = (Trimmed, SnapshotAsk, SnapshotChunk, SnapshotRefused)

Message = (
    PreVote
    | PreVoteReply
    | Prepare
    | Promise
    | Nack
    | Accept
    | Accepted
    | Heartbeat
    | HeartbeatReply
    | Learn
    | Learned
    | ReadIndex
    | ReadIndexReply
    | TakeOver
    | SnapshotMessage
    | RepairMessage
    | Compare
    | Forward
    | Forwarded
)


class Envelope(NamedTuple):
    sender: NodeId
    to: NodeId
    message: Message


def set_folded(message: Message, folded: ChainAt | None) -> None:
    """Complete a new ``ChainedMessage`` in place, since a copy would slow every linearizable read."""
    object.__setattr__(message, "folded", folded)


def message_bytes(message: Message) -> int:
    """Return the approximate size of ``message`` in a send or write queue."""
    if isinstance(message, Accept):
        return 96 + len(message.value)
    if isinstance(message, Accepted):
        return 96
    if isinstance(message, Promise):
        return 144 + sum(64 + len(item.value) for item in message.accepted) + 48 * len(message.lost)
    if isinstance(message, (Learned, Shown)):
        return 96 + sum(64 + len(item.value) for item in message.entries)
    if isinstance(message, SnapshotChunk):
        return 96 + len(message.after) + len(message.records) + len(message.end)
    if isinstance(message, Forward):
        return 96 + len(message.argument) + len(message.caller)
    if isinstance(message, Forwarded):
        return 160 + len(message.result) + 2 * len(str(message.error or "").encode())
    if isinstance(message, Compare):
        return 192
    if isinstance(message, HeartbeatReply):
        return 144 + 32 * len(message.reached)
    return 144 if type(message) in CHAINED_MESSAGES else 96
