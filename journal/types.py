"""Distinct types for numbers that must not be confused. PURE.

A ``Ballot`` is a Paxos proposal number, a ``Slot`` numbers the Paxos instances, and a ``Revision`` numbers
the accepted offers. One slot carries many offers, so slots and revisions are never interchangeable.
"""

from typing import ClassVar, NamedTuple, NewType

NodeId = NewType("NodeId", int)
"""The id of a journal node: 1 to 2**32 - 1. Zero means no node."""

Slot = NewType("Slot", int)
"""One Paxos instance. The first is 1; zero is "before the first"."""

Revision = NewType("Revision", int)
"""The number of an accepted offer, without gaps. The first is 1; zero is the empty key space."""

NOBODY = NodeId(0)


class _Ballot(NamedTuple):
    round: int
    node: NodeId


class Ballot(_Ballot):
    """A Paxos proposal number: ordered by round, with ties broken by node id.

    Source: Lamport, "Paxos Made Simple" (2001), section 2.2 ("different proposers
    choose their numbers from disjoint sets of numbers").
    """

    __slots__ = ()

    ZERO: ClassVar[Ballot]

    def next_for(self, node: NodeId) -> Ballot:
        """Return ``node``'s ballot in the next round."""
        return Ballot(self.round + 1, node)

    def __str__(self) -> str:
        return f"{self.round}.{self.node}"


Ballot.ZERO = Ballot(0, NOBODY)
