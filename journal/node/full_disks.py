"""How a cluster goes on when some of its disks are full. PURE.

While the voters that have room are a quorum, the leader takes all offers, and *excuses* the full nodes. An
excused node follows until half of its reserve is gone. Then it *rests*: it stores no more entries, so it
accepts none and learns none. It still promises and answers heartbeats, which takes no space to speak of.

None of this bears on safety. Quorums stay what they are, and to the protocol a node that rests is one whose
Accepts are lost. A wrong decision here costs space or time.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from journal.paxos.config import PeerProgress
from journal.paxos.quorum import is_quorum
from journal.storage.sizing import low_bytes
from journal.types import NodeId

EXCUSE_TIMEOUTS: Final = 3
"""An excuse lasts for so many election timeouts: through an election, and until the new leader knows who is
full. It must end: without a leader, a node that rests may be the only one that could be elected."""
RESTS_BELOW: Final = 0.5
"""Of the reserve. The other half is for when the node is needed, and for a snapshot that frees its disk."""
RESTS_UNTIL: Final = 0.75
LAST_PART: Final = 0.125
"""Of the reserve: not spent on catching up, even by a node that is needed. A node that runs out of space
answers nothing, and its answers may be what keeps the leader, its reads and its leases alive."""


class Plan(NamedTuple):
    """What a leader does about full disks."""

    refuses_for: NodeId | None = None
    """Whose disk is the reason to refuse offers that add data. None: they are taken."""
    excused: tuple[NodeId, ...] = ()
    hands_over: bool = False
    """The leader's own disk is full, and the others can do without it."""
    is_passing: bool = False
    """A quorum has room, so the refusal ends as soon as it has caught up, or taken over."""

    @property
    def needs_room(self) -> bool:
        """Whether offers wait for room on a full disk, and not merely for another leader."""
        return self.refuses_for is not None and not self.hands_over


def plan(
    leader: NodeId, alive: Mapping[NodeId, PeerProgress], voters: frozenset[NodeId], lag_slots_max: int
) -> Plan:
    """Return the plan of ``leader``. ``alive``: the members that it hears, and itself."""
    full = sorted(node for node, peer in alive.items() if peer.full)
    full_voters = [node for node in full if node in voters]
    others = tuple(node for node in full if node != leader)
    if not full_voters:
        return Plan(leader if leader in full else None, others)
    # A voter that has room but is far behind cannot stand in for a full one yet. One that has not answered
    # a new leader so far is presumed to be well, or every election would be followed by refusals.
    front = max(alive[node].chosen for node in full_voters)
    roomy = {node for node, peer in alive.items() if not (peer.full or peer.disk_hangs)}
    working = {
        node for node in roomy if not alive[node].chosen or alive[node].chosen + lag_slots_max >= front
    }
    if is_quorum(working, voters):
        # An older version would store what comes until its last byte is gone.
        older = next((node for node in full_voters if not alive[node].can_rest), None)
        if leader in full:
            return Plan(leader, others, hands_over=older is None, is_passing=older is None)
        return Plan(older, others)
    # Only what frees space is taken now, and full nodes must store that. Those that rest would have to catch
    # up first, so no more of them are called back than a quorum needs.
    working.update(node for node in full if not alive[node].rests)
    resting = sorted((node for node in full_voters if alive[node].rests), key=lambda node: alive[node].chosen)
    while resting and not is_quorum(working, voters):
        working.add(resting.pop())
    excused = tuple(node for node in others if node not in working)
    return Plan(leader if leader in full else full_voters[0], excused, is_passing=is_quorum(roomy, voters))


def compaction(
    alive: Mapping[NodeId, PeerProgress], voters: frozenset[NodeId], compacted: int, planned: Plan
) -> int:
    """Return the revision to which the members' disks need the history compacted.

    Every member's share binds. But history within the shares is not given up for a disk that the cluster can
    do without: a dead node would cost none either.
    """
    roomy = {
        node
        for node, peer in alive.items()
        if not (peer.full or (peer.for_room and peer.compact_to > compacted))
    }
    if is_quorum(roomy, voters) and not planned.needs_room:
        return max(peer.compact_to - peer.for_room for peer in alive.values())
    return max(peer.compact_to for peer in alive.values())


def is_spent(free_bytes: int | None, reserve_bytes: int, *, was_spent: bool) -> bool:
    """Whether a node has used the part of its reserve that it gives to a cluster which can do without it."""
    return free_bytes is not None and free_bytes < reserve_bytes * (RESTS_UNTIL if was_spent else RESTS_BELOW)


def snapshot_makes_room(snapshot_bytes: int, *, free_bytes: int, size_bytes: int, reserve_bytes: int) -> bool:
    """Whether a snapshot fits on a full disk, and leaves room once it replaces the node's ``size_bytes``.

    That is the way out for a node that is full of what the others have deleted or compacted since it began to
    rest: it cannot store the log up to there.
    """
    fits = 0 < snapshot_bytes < free_bytes - reserve_bytes * LAST_PART
    return fits and free_bytes + size_bytes - snapshot_bytes >= low_bytes(reserve_bytes)
