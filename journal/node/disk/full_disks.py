"""Policy for keeping a cluster available when some of its disks are full. PURE.

While the voters with free space are a quorum, the leader admits all offers and *excuses* the full nodes from
storing entries. An excused node keeps replicating until half of its disk reserve is used. Then it *rests*: it
neither accepts nor learns entries. It still promises and answers heartbeats, which takes negligible space.

None of this affects safety. Quorums are unchanged, and to Paxos a resting node is one whose Accepts are lost.
A wrong decision here costs only space or time.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from journal.paxos.config import PeerProgress
from journal.paxos.quorum import is_quorum
from journal.storage.sizing import low_bytes
from journal.types import NodeId

EXCUSE_TIMEOUTS: Final = 3
"""Election timeouts for which a full node may skip entries after the leader last allowed it. That outlasts an
election, but must expire, because the full node may be the only one that can be elected."""
REST_BELOW_FRACTION: Final = 0.5
"""A node that the quorum does not need stops storing entries when less than this fraction of its disk reserve
is free. The remainder is for when it is needed, or for a snapshot that frees space."""
RESUME_AT_FRACTION: Final = 0.75
EMERGENCY_FRACTION: Final = 0.125
"""Fraction of the disk reserve that is never spent on catching up, even if the quorum needs the node. With no
space at all it stops responding, and the leader, its reads and its leases may depend on those responses."""


class Plan(NamedTuple):
    """The leader's response to full disks."""

    refuses_for: NodeId | None = None
    """The node whose full disk causes offers that add data to be refused. None: they are admitted."""
    excused: tuple[NodeId, ...] = ()
    hands_over: bool = False
    """True if the leader should transfer leadership: its disk is full, and the other voters form a quorum."""
    is_temporary: bool = False
    """True if offers are refused only until a quorum with free space has caught up or taken over."""

    @property
    def needs_space(self) -> bool:
        """True if offers need space to be freed on a full disk; a leader change would not be enough."""
        return self.refuses_for is not None and not self.hands_over


def plan(
    leader: NodeId, alive: Mapping[NodeId, PeerProgress], voters: frozenset[NodeId], lag_slots_max: int
) -> Plan:
    """Decide whether ``leader`` refuses offers, and which full nodes may skip entries. ``alive``: the
    reachable members, including the leader."""
    full = sorted(node for node, peer in alive.items() if peer.full)
    full_voters = [node for node in full if node in voters]
    others = tuple(node for node in full if node != leader)
    if not full_voters:
        return Plan(leader if leader in full else None, others)
    # A voter with free space that lags far behind cannot replace a full one yet. One that has not yet replied
    # to a new leader is assumed to be up to date, or every election would be followed by refusals.
    highest_chosen = max(alive[node].chosen for node in full_voters)
    with_space = {node for node, peer in alive.items() if not (peer.full or peer.disk_hangs)}
    working = {
        node
        for node in with_space
        if not alive[node].chosen or alive[node].chosen + lag_slots_max >= highest_chosen
    }
    if is_quorum(working, voters):
        if leader in full:
            return Plan(leader, others, hands_over=True, is_temporary=True)
        return Plan(None, others)
    # Only offers that free space are admitted now, and full nodes must store them. Resting nodes would have
    # to catch up first, so recall only as many as a quorum needs.
    working.update(node for node in full if not alive[node].rests)
    resting = sorted((node for node in full_voters if alive[node].rests), key=lambda node: alive[node].chosen)
    while resting and not is_quorum(working, voters):
        working.add(resting.pop())
    excused = tuple(node for node in others if node not in working)
    return Plan(
        leader if leader in full else full_voters[0], excused, is_temporary=is_quorum(with_space, voters)
    )


def compaction(
    alive: Mapping[NodeId, PeerProgress], voters: frozenset[NodeId], compacted: int, planned: Plan
) -> int:
    """Return the revision to compact to, given the members' requests. A request due to the history's size
    limit is always granted. One due to low disk space is ignored if the quorum does not need that node, just
    as no history is discarded for a dead node."""
    with_space = {
        node
        for node, peer in alive.items()
        if not (peer.full or (peer.for_room and peer.compact_to > compacted))
    }
    if is_quorum(with_space, voters) and not planned.needs_space:
        return max(peer.compact_to - peer.for_room for peer in alive.values())
    return max(peer.compact_to for peer in alive.values())


def is_spent(free_bytes: int | None, reserve_bytes: int, *, was_spent: bool) -> bool:
    """Return whether free space is so low that a node should stop storing entries, with hysteresis."""
    return free_bytes is not None and free_bytes < reserve_bytes * (
        RESUME_AT_FRACTION if was_spent else REST_BELOW_FRACTION
    )


def snapshot_makes_room(snapshot_bytes: int, *, free_bytes: int, size_bytes: int, reserve_bytes: int) -> bool:
    """Return whether a snapshot fits on a full disk, and frees enough by replacing ``size_bytes`` of data.

    This recovers a node that is full of data which its peers have since deleted or compacted: it has no space
    to store the log up to that deletion.
    """
    fits = 0 < snapshot_bytes < free_bytes - reserve_bytes * EMERGENCY_FRACTION
    return fits and free_bytes + size_bytes - snapshot_bytes >= low_bytes(reserve_bytes)
