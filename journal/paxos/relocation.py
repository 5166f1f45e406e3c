"""Address override for a cluster whose addresses all changed while it was stopped. PURE.

Member addresses are stored in the journal, and changing the journal needs a connected majority. So the
operator records the new addresses on each stopped node, where they override the journal's. The first leader
then proposes the same members with the new addresses as an ordinary membership change
(``journal.node.membership.manager``), which ends it. The override changes no quorum, so needs no consensus.

Rejected alternative: overwriting the addresses in the journal. Chosen entries are immutable: every node would
have to rewrite the same entries identically, and a node that missed this would bring the old addresses back.
"""

from collections.abc import Mapping

from journal.paxos.membership import Member, Membership
from journal.types import NodeId, Slot
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True)
class Relocation:
    """New peer addresses that an operator has set on one stopped node, overriding those in the journal."""

    since: Slot
    """The first slot of the newest membership that the node knew when the override was recorded."""
    was: Mapping[NodeId, str]
    """The members' addresses before the move."""
    now: Mapping[NodeId, str]
    """The members' addresses after the move."""

    def is_over(self, first: Slot, membership: Membership) -> bool:
        """Return whether ``membership``, in effect from slot ``first``, postdates the move and so ends the
        override. A membership from before the move that this node had missed still has the old addresses."""
        endpoints = membership.endpoints()
        return first > self.since and any(endpoints.get(node, old) != old for node, old in self.was.items())

    def applied(self, membership: Membership) -> Membership:
        """Return ``membership`` with the new addresses."""
        return moved(membership, self.now)


def moved(membership: Membership, endpoints: Mapping[NodeId, str]) -> Membership:
    """Return ``membership`` with the addresses of the nodes in ``endpoints`` replaced."""

    def placed(members: tuple[Member, ...]) -> tuple[Member, ...]:
        return tuple(Member(node, endpoints.get(node, endpoint)) for node, endpoint in members)

    return Membership(placed(membership.voters), placed(membership.learners), membership.retired)
