"""The Paxos core's settings, the state that it recovers at startup, and its status types. PURE."""

import enum
from typing import Final, NamedTuple

from journal.paxos.membership import Membership
from journal.paxos.messages import AcceptedValue, LostValue
from journal.paxos.relocation import Relocation
from journal.types import Ballot, NodeId, Slot
from journal.util.lazy import dataclass

FAR_BYTES_MAX: Final = 32 * 1024 * 1024
FAR_SLOTS_MAX: Final = 2048
"""Limits on the values that a lagging acceptor takes far above its chosen prefix, to help a new leader."""


class Role(enum.Enum):
    """A node's role at its promised ballot. A node that is only requesting pre-votes is still a follower."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


class PeerProgress(NamedTuple):
    """A leader's view of a peer. ``last_heard`` is the time of its last response. The other fields are copied
    from its last ``HeartbeatReply``, which documents them."""

    chosen: Slot
    last_heard: float
    full: bool = False
    compact_to: int = 0
    overfull: bool = False
    rests: bool = False
    for_room: int = 0
    disk_hangs: bool = False
    disk_is_behind: bool = False


class DiskState(NamedTuple):
    """The state of this node's disk space. ``HeartbeatReply`` carries and documents these fields."""

    full: bool = False
    overfull: bool = False
    rests: bool = False
    """True while this follower stores no entries because its disk is full. It ignores new values in Accept
    and Learned, which is as safe as message loss, and starts no election. It still promises."""
    compact_to: int = 0
    for_room: int = 0
    disk_is_behind: bool = False


class Recovered(NamedTuple):
    """State read from storage at startup. A new node has ``Ballot.ZERO``, slot 0 and its first membership."""

    promised: Ballot
    applied: Slot
    """All slots up to this one are chosen and folded (applied to the state machine)."""
    accepted: tuple[AcceptedValue, ...]
    """Accepted values above ``applied``. Some may be chosen, but the node must learn that again."""
    memberships: tuple[tuple[Slot, Membership], ...]
    """(first slot it governs, membership), oldest first; never empty."""
    lost: tuple[LostValue, ...] = ()
    """Slots above ``applied`` whose record is corrupt. Disjoint from the slots of ``accepted``."""
    relocation: Relocation | None = None
    """Peer addresses set by an operator. They override the membership's until a new one records them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PaxosConfig:
    node: NodeId
    window_slots_max: int = 32
    """Lamport's alpha: the limit on slots in flight, and the delay in slots before a chosen membership
    takes effect. It must be the same on all nodes of a cluster (peers check it)."""
    election_timeout_s: float = 1.0
    """A follower starts an election after a random 1 to 2 times this long without leader contact. A leader
    steps down after this long without responses from a quorum."""
    hang_up_grace_s: float = 0.1
    """Replaces ``election_timeout_s`` on a follower whose connection to the leader has closed. A crashed
    leader is detected quickly, and one that only lost the connection reconnects within this time."""
    heartbeat_interval_s: float = 0.1
    retry_interval_s: float = 0.2
    """Retransmission interval for ReadIndex and TakeOver, and (with backoff) Prepare, Accept and Learn."""
    message_bytes_max: int = 1024 * 1024
    """Limit on the value bytes in one Promise or one resend of Accepts. A larger value is sent alone."""
    learn_slots_max: int = 256
    """The number of slots that one catch-up request (Learn) asks for. The response may hold fewer."""
    accept_ahead_windows_max: int = 4
    """An acceptor ignores slots more than this many times ``window_slots_max`` above its chosen prefix. This
    bounds a lagging node's memory and the size of its Promise. Slots that a new leader must complete before
    it serves requests are exempt, up to ``FAR_BYTES_MAX``."""

    @property
    def accept_ahead_slots_max(self) -> int:
        return self.window_slots_max * self.accept_ahead_windows_max

    def validate(self) -> None:
        """Raise ``ValueError`` if a field is out of range or two fields conflict."""
        if not 1 <= self.node < 2**32:
            raise ValueError(f"node must be 1 to 2**32 - 1, not {self.node}")
        for name in ("window_slots_max", "message_bytes_max", "learn_slots_max", "accept_ahead_windows_max"):
            if getattr(self, name) < 1:
                raise ValueError(f"{name} must be at least 1, not {getattr(self, name)}")
        for name in ("election_timeout_s", "hang_up_grace_s", "heartbeat_interval_s", "retry_interval_s"):
            if not getattr(self, name) > 0:
                raise ValueError(f"{name} must be above 0, not {getattr(self, name)}")
        if self.heartbeat_interval_s * 2 > self.election_timeout_s:
            raise ValueError("heartbeat_interval_s must be at most half of election_timeout_s")
        if self.retry_interval_s > self.election_timeout_s:
            raise ValueError("retry_interval_s must be at most election_timeout_s")
