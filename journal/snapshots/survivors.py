"""What the folders of some nodes of a cluster tell together, when the other nodes are gone. PURE.

A folder says for certain what was chosen up to the slot that its node had folded. Above it are entries that
the node had accepted and did not know to be chosen. Some of them were, and clients may have been told so: so
the history goes on with them, as a new leader would go on (Paxos Made Simple, section 2.3): of each slot the
value of the highest ballot, up to the first slot of which nobody has any.

Whether that is all depends on who is there. Where the nodes that are gone were too few to agree on anything
by themselves, each majority had one of these folders in it: nothing that was acknowledged is missing, and by
the rule above no slot has another value than was chosen. Where they could agree alone, nobody can know what
they did.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from journal.lazy import dataclass
from journal.paxos.membership import Membership
from journal.paxos.membership_history import MembershipHistory
from journal.paxos.messages import AcceptedValue, LostValue
from journal.paxos.quorum import is_quorum
from journal.types import NodeId, Slot


@dataclass(frozen=True, slots=True)
class Survivor:
    """What the folder of one node says."""

    node: NodeId
    applied: Slot
    """All slots up to here are chosen, and folded."""
    accepted: Sequence[AcceptedValue]
    """Of slots above, in slot order; there may be gaps."""
    lost: Sequence[LostValue] = ()
    """Slots above in which it accepted what is damaged by now."""
    memberships: Sequence[tuple[Slot, Membership]] = ()
    """(First slot that it rules, membership), oldest first."""


@dataclass(frozen=True, slots=True)
class Rest:
    """How the history goes on behind what was folded."""

    entries: tuple[AcceptedValue, ...]
    """Accepted by somebody, perhaps chosen; slot after slot."""
    damaged: Slot | None
    """The slot at which it ends because the entry that counts may be a damaged one."""


def furthest(survivors: Sequence[Survivor]) -> Survivor:
    """Return who has folded most; of several the first."""
    return max(survivors, key=lambda each: each.applied)


def rest(survivors: Sequence[Survivor]) -> Rest:
    """Return what follows the last slot that any of them has folded."""
    best: dict[Slot, AcceptedValue] = {}
    bounds: dict[Slot, LostValue] = {}
    for each in survivors:
        for record in each.accepted:
            if record.slot not in best or best[record.slot].ballot < record.ballot:
                best[record.slot] = record
        for damaged in each.lost:
            if damaged.slot not in bounds or bounds[damaged.slot].ballot < damaged.ballot:
                bounds[damaged.slot] = damaged
    entries: list[AcceptedValue] = []
    slot = Slot(furthest(survivors).applied + 1)
    while True:
        found, bound = best.get(slot), bounds.get(slot)
        if bound is not None and (found is None or found.ballot < bound.ballot):
            return Rest(tuple(entries), slot)
        if found is None:
            return Rest(tuple(entries), None)
        entries.append(found)
        slot = Slot(slot + 1)


def could_agree_without(
    nodes: Collection[NodeId], memberships: Sequence[tuple[Slot, Membership]], following: Slot
) -> tuple[NodeId, ...]:
    """Return the voters that are not among ``nodes``, if they could choose the entries of slot ``following``
    and later by themselves; else nobody. ``memberships``: as far as ``nodes`` know them.

    A membership that these do not know was chosen under one that they do: so if the others were too few
    under that one, there is none.
    """
    for membership in MembershipHistory(memberships).since(following):
        others = membership.voter_ids - set(nodes)
        if is_quorum(others, membership.voter_ids):
            return tuple(sorted(others))
    return ()
