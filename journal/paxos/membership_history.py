"""Looks up the membership that governs each slot. ``membership.py`` says when one takes effect. PURE."""

from bisect import bisect_right
from collections.abc import Iterable

from journal.paxos.membership import Membership
from journal.paxos.relocation import Relocation
from journal.types import NodeId, Slot


class MembershipHistory:
    """The membership of each slot, as far as the chosen prefix determines it."""

    def __init__(
        self, memberships: Iterable[tuple[Slot, Membership]], relocation: Relocation | None = None
    ) -> None:
        entries = list(memberships)
        if relocation is not None and any(relocation.is_over(*entry) for entry in entries):
            relocation = None
        self.relocation = relocation
        """The operator's address override, until a chosen membership records the new addresses."""
        self.newest: tuple[Slot, Membership]
        """The most recently chosen membership, as (first slot it governs, membership)."""
        self._firsts: list[int] = []
        self._memberships: list[Membership] = []
        for first, membership in entries:
            self.add(first, membership)
        if not self._firsts:
            raise ValueError("a node needs at least one membership to start from")

    def add(self, first: Slot, membership: Membership) -> None:
        """Record that ``membership`` governs the slots from ``first`` on. Idempotent."""
        if self.relocation is not None:
            if self.relocation.is_over(first, membership):
                self.relocation = None
            else:
                membership = self.relocation.applied(membership)
        if self._firsts and first <= self._firsts[-1]:
            # After a restart, the entries above the applied slot are learned again.
            assert self.at(first) == membership, f"slot {first} would be ruled by two memberships"
            return
        self._firsts.append(first)
        self._memberships.append(membership)
        self.newest = first, membership

    @property
    def entries(self) -> list[tuple[Slot, Membership]]:
        """All known (first slot it governs, membership) pairs, oldest first."""
        return [(Slot(first), rules) for first, rules in zip(self._firsts, self._memberships, strict=True)]

    @property
    def latest(self) -> Membership:
        return self._memberships[-1]

    def at(self, slot: int) -> Membership:
        """Return the membership that governs ``slot``."""
        if slot >= self._firsts[-1]:
            return self._memberships[-1]
        index = bisect_right(self._firsts, slot) - 1
        return self._memberships[max(index, 0)]

    def since(self, slot: int) -> list[Membership]:
        """Return every membership that governs ``slot`` or a later one, oldest first."""
        index = bisect_right(self._firsts, slot) - 1
        return self._memberships[max(index, 0) :]

    def nodes_since(self, slot: int) -> tuple[NodeId, ...]:
        """Return the voters and learners of all memberships that govern ``slot`` or a later one, sorted."""
        memberships = self.since(slot)
        if len(memberships) == 1:
            return memberships[0].nodes
        return tuple(sorted({node for membership in memberships for node in membership.nodes}))

    def voters_since(self, slot: int) -> tuple[NodeId, ...]:
        """Return the voters of all memberships that govern ``slot`` or a later one, sorted."""
        return tuple(sorted({node for membership in self.since(slot) for node in membership.voter_ids}))

    def forget_below(self, slot: int) -> None:
        """Drop the memberships that govern only slots below ``slot``."""
        keep = max(bisect_right(self._firsts, slot) - 1, 0)
        del self._firsts[:keep]
        del self._memberships[:keep]
