"""Recovers a history from the data directories of the surviving nodes, after the others are lost. PURE.

A directory's slots are certainly chosen up to its applied slot. Above that are entries that the node accepted
without knowing whether they were chosen. Some may have been chosen and acknowledged, so recovery continues
as a new leader would (Paxos Made Simple, section 2.3): it takes each slot's highest-ballot value, up to the
first slot that no survivor has a value for.

If the lost nodes were not a quorum, every quorum included a survivor. Then no acknowledged write is missing,
and the rule above yields the chosen value of every chosen slot. If the lost nodes were a quorum, they may
have chosen values that cannot be recovered.
"""

from collections.abc import Collection, Sequence

from journal.paxos.membership import Membership
from journal.paxos.membership_history import MembershipHistory
from journal.paxos.messages import AcceptedValue, LostValue
from journal.paxos.quorum import is_quorum
from journal.types import NodeId, Slot
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True)
class Survivor:
    """The Paxos state found in one node's data directory."""

    node: NodeId
    applied: Slot
    """All slots up to here are chosen, and folded."""
    accepted: Sequence[AcceptedValue]
    """Accepted values above ``applied``, in slot order; there may be gaps."""
    lost: Sequence[LostValue] = ()
    """Slots above ``applied`` whose accepted value is corrupt."""
    memberships: Sequence[tuple[Slot, Membership]] = ()
    """The cluster memberships that the node knows, oldest first, each as (its first slot, membership)."""


@dataclass(frozen=True, slots=True)
class RecoveredSuffix:
    """The recovered entries after the highest applied slot."""

    entries: tuple[AcceptedValue, ...]
    """Values of consecutive slots, each accepted by some survivor and possibly chosen."""
    damaged: Slot | None
    """The slot, if any, at which recovery stopped because its highest-ballot value may be a corrupt one."""


def furthest(survivors: Sequence[Survivor]) -> Survivor:
    """Return the survivor with the highest applied slot; the first one in a tie."""
    return max(survivors, key=lambda survivor: survivor.applied)


def recover_suffix(survivors: Sequence[Survivor]) -> RecoveredSuffix:
    """Return the recoverable entries after the highest slot that any survivor has applied."""
    best: dict[Slot, AcceptedValue] = {}
    bounds: dict[Slot, LostValue] = {}
    for survivor in survivors:
        for record in survivor.accepted:
            if record.slot not in best or best[record.slot].ballot < record.ballot:
                best[record.slot] = record
        for damaged in survivor.lost:
            if damaged.slot not in bounds or bounds[damaged.slot].ballot < damaged.ballot:
                bounds[damaged.slot] = damaged
    entries: list[AcceptedValue] = []
    slot = Slot(furthest(survivors).applied + 1)
    while True:
        value, bound = best.get(slot), bounds.get(slot)
        if bound is not None and (value is None or value.ballot < bound.ballot):
            return RecoveredSuffix(tuple(entries), slot)
        if value is None:
            return RecoveredSuffix(tuple(entries), None)
        entries.append(value)
        slot = Slot(slot + 1)


def could_agree_without(
    nodes: Collection[NodeId], memberships: Sequence[tuple[Slot, Membership]], following: Slot
) -> tuple[NodeId, ...]:
    """Return the voters outside ``nodes`` if they alone form a quorum for slot ``following`` or a later one.

    ``memberships`` are those known to ``nodes``. Any unknown one would have been chosen under a known one, so
    if the other voters are not a quorum of any known membership, there is no unknown one.
    """
    for membership in MembershipHistory(memberships).since(following):
        others = membership.voter_ids - set(nodes)
        if is_quorum(others, membership.voter_ids):
            return tuple(sorted(others))
    return ()
