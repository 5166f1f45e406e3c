"""Membership changes, one node at a time. PURE.

A change is proposed only after the previous one has taken effect. Consecutive memberships therefore differ
in at most one voter, and their quorums intersect (Ongaro, "Consensus: bridging theory and practice", 4.1).
The core's safety does not rely on this: it counts each slot's quorum in that slot's membership, and a leader
collects promises from the voters of every membership (``Leadership``). The restriction is for availability:
a majority never depends on several new nodes at once.

A node joins as a learner, is promoted once it has caught up, and leaves by being removed. A node that moves
to another address keeps its identity. Quorums depend only on node ids, so a move does not affect them.
"""

from collections.abc import Collection

from journal.paxos.membership import Member, Membership
from journal.paxos.quorum import is_quorum
from journal.paxos.relocation import moved
from journal.types import NodeId
from journal.util.endpoints import is_endpoint
from journal.util.lazy import dataclass

MEMBERS_MAX = 15
"""Limit on voters plus learners. The leader streams every entry to each of them."""


@dataclass(frozen=True, slots=True)
class AddLearner:
    """Add a non-voting member, under a node id that has never been used."""

    node: NodeId
    endpoint: str


@dataclass(frozen=True, slots=True)
class Promote:
    """A membership change that makes a non-voting member (a learner) a voter."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class Remove:
    """Remove a voter or learner. Its node id is never reused."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class Move:
    """Change a member's address. It keeps its node id, its data directory and its vote."""

    node: NodeId
    endpoint: str


MemberChange = AddLearner | Promote | Remove | Move


def changed(membership: Membership, change: MemberChange) -> Membership:
    """Return the membership after ``change``. Raises ``ValueError`` if the change is invalid."""
    voters, learners = membership.voters, membership.learners
    node = change.node
    if isinstance(change, AddLearner | Move):
        if isinstance(change, AddLearner) and node in membership.nodes:
            raise ValueError(f"node {node} is a member already")
        for member in voters + learners:
            if member.endpoint == change.endpoint:
                raise ValueError(f"node {member.node} is at {change.endpoint} already")
        if not is_endpoint(change.endpoint):
            raise ValueError(f"the endpoint must be host:port, not {change.endpoint!r}")
    if isinstance(change, AddLearner):
        if len(membership.nodes) >= MEMBERS_MAX:
            raise ValueError(f"MEMBERS_MAX={MEMBERS_MAX} is reached")
        return Membership(voters, (*learners, Member(node, change.endpoint)), membership.retired)
    target = next((member for member in voters + learners if member.node == node), None)
    if target is None:
        problem = "was removed before" if node in membership.retired else "is not a member"
        raise ValueError(f"node {node} {problem}")
    if isinstance(change, Move):
        return moved(membership, {node: change.endpoint})
    if isinstance(change, Promote):
        if target in voters:
            raise ValueError(f"node {node} is a voter already")
        other_learners = tuple(member for member in learners if member != target)
        return Membership(tuple(sorted((*voters, target))), other_learners, membership.retired)
    if voters == (target,):
        raise ValueError(f"node {node} is the last voter")
    return Membership(
        tuple(member for member in voters if member != target),
        tuple(member for member in learners if member != target),
        (*membership.retired, node),
    )


def check_alive(after: Membership, alive: Collection[NodeId]) -> None:
    """Raise ``ValueError`` unless the ``alive`` nodes include a quorum of the membership ``after``."""
    if not is_quorum(alive, after.voter_ids):
        live = ", ".join(str(node) for node in sorted(after.voter_ids & set(alive))) or "none"
        raise ValueError(
            f"the majority would be lost: of the voters {sorted(after.voter_ids)} only these respond: {live}"
        )
