"""Peer messages, one frozen class per message type. PURE.

An ``Envelope`` carries a message from one node to another. The network may lose, duplicate, delay and reorder
envelopes. Values are opaque bytes to the core, except for membership entries (``entries.py``).

Voting and heartbeat messages carry the ballot that they belong to. Requests marked "not binding" (such as
PreVote, Learn and ReadIndex) commit neither side to anything.
"""

from __future__ import annotations

from typing import NamedTuple

from journal.errors import JournalError
from journal.types import Ballot, NodeId, Slot
from journal.util.lazy import dataclass


class AcceptedValue(NamedTuple):
    """An acceptor's record for a slot: the value, and the ballot at which it was accepted."""

    slot: Slot
    ballot: Ballot
    value: bytes


class LostValue(NamedTuple):
    """An acceptor's record for a slot whose accepted value is corrupt on disk.

    The acceptor has accepted nothing **above** ``ballot`` in that slot. If the record's identifier is intact,
    this is the exact ballot of the lost value. Otherwise it is the acceptor's promise, an upper bound.
    """

    slot: Slot
    ballot: Ballot


class Reached(NamedTuple):
    """A storage position: ``node`` has fsynced ``batches`` batches in its data directory, the last one in
    the process run with the random id ``start``. Opaque to the core (see ``journal.repair.old_copies``)."""

    node: NodeId
    start: int
    batches: int


@dataclass(frozen=True, slots=True)
class PreVote:
    """Asks whether a voter would promise ``ballot``. Not binding; keeps isolated nodes from disrupting."""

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
    paged: bool = False
    """True if the candidate requests each page of the promise. Older versions expect all pages at once."""


@dataclass(frozen=True, slots=True)
class Promise:
    """Phase 1b: the values accepted above ``chosen``, the end of the acceptor's chosen prefix.

    A promise is sent in pages. A page covers the slots from its ``first`` to the last one that it carries.
    An empty page covers every slot from ``first`` on, and is the final page.
    """

    ballot: Ballot
    first: Slot
    chosen: Slot
    accepted: tuple[AcceptedValue, ...]
    lost: tuple[LostValue, ...] = ()
    """Slots whose accepted value is corrupt on the acceptor's disk. Paged together with ``accepted``."""
    more: bool = False
    """The next page is sent only on request. Older versions send all pages at once."""

    @property
    def last(self) -> Slot | None:
        """The last slot that this page carries, or None for an empty page."""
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
    """The leader serves no request until this slot is chosen, so even a lagging node should accept it."""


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
    """The known storage position of each member. Included only periodically."""
    excused: tuple[NodeId, ...] = ()
    """Members with full disks that need not store entries (``journal.node.disk.full_disks``)."""
    snapshot_bytes: int = 0
    """The approximate size of a snapshot, for the excused members."""
    takes_forwards: bool = True
    """False if the leader's version does not support ``Forward``."""
    stalled: bool = False
    """The leader cannot commit, or its disk hangs: a majority of healthy voters may replace it."""
    overtook: bool = False
    """Set by the send queue if this overtook queued entries. The follower should wait, not request them."""


@dataclass(frozen=True, slots=True)
class HeartbeatReply:
    ballot: Ballot
    probe: int
    chosen: Slot
    """The end of the follower's chosen prefix. Shows its lag, and whether it can take over leadership."""
    full: bool = False
    """The follower's disk is full except for the reserve."""
    reached: tuple[Reached, ...] = ()
    """The follower's and leader's storage positions as the follower knows them, if the heartbeat had any."""
    compact_to: int = 0
    """Requests a compaction to this revision, because history takes too much of the follower's disk."""
    overfull: bool = False
    """The follower has no space even for the history that deletes would add."""
    can_rest: bool = False
    """With ``full``: if excused, the follower stops storing entries in time. Older versions do not."""
    rests: bool = False
    """The follower is currently not storing entries."""
    for_room: int = 0
    """The number of revisions, ending at ``compact_to``, that are included only because the disk is low."""
    disk_hangs: bool = False
    """A write to the follower's disk is hanging."""


@dataclass(frozen=True, slots=True)
class Learn:
    """Requests the chosen values of slots ``first`` to ``last``. Not binding."""

    first: Slot
    last: Slot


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


@dataclass(frozen=True, slots=True)
class TakeOver:
    """Leadership transfer (Raft's TimeoutNow): the receiver starts phase 1 at once, without a pre-vote."""

    ballot: Ballot
    chosen: Slot


# -- snapshots: handled by the shell (``journal.snapshots``), never by the core ------------------


@dataclass(frozen=True, slots=True)
class Trimmed:
    """The response to a Learn for slots that were trimmed from the log, which now starts at ``first``.
    Earlier slots are available only as a snapshot."""

    first: Slot
    chosen: Slot


@dataclass(frozen=True, slots=True)
class SnapshotAsk:
    """Requests the records after the key ``after`` (empty: from the start) in the snapshot view whose id,
    picked by the requester, is ``view``. Idempotent, and retried until answered."""

    view: int
    after: bytes


@dataclass(frozen=True, slots=True)
class SnapshotChunk:
    """The packed records that follow ``after``. ``checksum`` covers all other fields."""

    view: int
    after: bytes
    records: bytes
    end: bytes
    """In the last chunk, the trailer that verifies the whole snapshot (``snapshots.Trailer``); else empty."""
    checksum: int


@dataclass(frozen=True, slots=True)
class SnapshotRefused:
    """Refuses a ``SnapshotAsk``: the view does not exist, or cannot be served now."""

    view: int
    is_gone: bool
    """True: the view does not exist, so start again with a new one. False: retry later."""
    reason: str


# -- repair: handled by the shell (``journal.repair``) --------------------------------------------


@dataclass(frozen=True, slots=True)
class Show:
    """Requests a peer's records for slots ``first`` to ``last``, chosen or not, to repair corrupt local ones.
    The requester verifies them against its hash chain. Not binding."""

    first: Slot
    last: Slot


@dataclass(frozen=True, slots=True)
class Shown:
    """The response to a ``Show``. These values may never have been chosen, so the core must not see them."""

    entries: tuple[AcceptedValue, ...]


# -- forwarding: handled by the shell (``journal.node.requests.forwarding``) -------------------------------


@dataclass(frozen=True, slots=True)
class Forward:
    """A client request, to be served if the receiver leads at ``ballot``
    (``journal.node.requests.leader_calls``).

    ``start`` is the random id of the sender's process run, and ``number`` increases within that run.
    """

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
    """The result of a ``Forward``, or its ``error``. The responder has folded up to ``applied``."""

    ballot: Ballot
    start: int
    number: int
    applied: Slot
    result: bytes
    error: JournalError | None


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
    | Forward
    | Forwarded
)


class Envelope(NamedTuple):
    sender: NodeId
    to: NodeId
    message: Message


def message_bytes(message: Message) -> int:
    """Return the approximate size of ``message`` in a send or write queue."""
    if isinstance(message, Accept):
        return 96 + len(message.value)
    if isinstance(message, Promise):
        return 96 + sum(64 + len(item.value) for item in message.accepted) + 48 * len(message.lost)
    if isinstance(message, (Learned, Shown)):
        return 96 + sum(64 + len(item.value) for item in message.entries)
    if isinstance(message, SnapshotChunk):
        return 96 + len(message.after) + len(message.records) + len(message.end)
    if isinstance(message, Forward):
        return 96 + len(message.argument) + len(message.caller)
    if isinstance(message, Forwarded):
        return 160 + len(message.result) + 2 * len(str(message.error or "").encode())
    if isinstance(message, HeartbeatReply):
        return 96 + 32 * len(message.reached)
    return 96
