"""A cluster whose addresses all changed while nobody ran. PURE.

The addresses of the members are in the journal, and to change the journal takes a majority that finds each
other. So the operator notes on each stopped node where the members are, and that goes for what the journal
says, until the journal says so itself: the first leader proposes the membership anew, with the same nodes and
their new addresses, as any other change (``journal.node.members``). Who agrees on what stays as it was, so
this decides nothing that has to be agreed on.

Rejected: to write the new addresses over those in the journal. Entries are what was chosen; each node would
have to change the same ones in the same way, and who was away would bring the old ones back.
"""

from __future__ import annotations

from collections.abc import Mapping

from journal.lazy import dataclass
from journal.paxos.membership import Member, Membership
from journal.types import NodeId, Slot


@dataclass(frozen=True, slots=True)
class Relocation:
    """What was noted on one node."""

    since: Slot
    """The first slot that was ruled by the newest membership which the node knew then."""
    was: Mapping[NodeId, str]
    """Where the members were by that."""
    now: Mapping[NodeId, str]
    """Where they are."""

    def is_over(self, first: Slot, membership: Membership) -> bool:
        """Whether ``membership``, which rules from slot ``first`` on, is from after the move: then the
        journal has it. One that this node had only missed has the old addresses."""
        there = membership.endpoints()
        return first > self.since and any(there.get(node, at) != at for node, at in self.was.items())

    def applied(self, membership: Membership) -> Membership:
        """Return ``membership`` with the new addresses."""
        return moved(membership, self.now)


def moved(membership: Membership, endpoints: Mapping[NodeId, str]) -> Membership:
    """Return ``membership`` with the nodes that are in ``endpoints`` there, and all else as it was."""

    def placed(members: tuple[Member, ...]) -> tuple[Member, ...]:
        return tuple(Member(node, endpoints.get(node, endpoint)) for node, endpoint in members)

    return Membership(placed(membership.voters), placed(membership.learners), membership.retired)
