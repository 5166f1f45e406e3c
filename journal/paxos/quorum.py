"""Quorum arithmetic: majorities of the voters of one membership. PURE.

Paxos is safe because any two majorities of the same voters intersect. So a quorum is always counted among the
voters of the membership that governs the slot, and responses from other nodes are ignored.
``tests/journal/paxos/test_quorum.py`` checks these functions against naive reference implementations.
"""

from collections.abc import Collection, Mapping

from journal.types import NodeId


def majority(voters: int) -> int:
    """Return the quorum size for ``voters`` voters: 1 of 1, 2 of 2, 2 of 3, 3 of 4, 3 of 5."""
    assert voters >= 1
    return voters // 2 + 1


def is_quorum(answers: Collection[NodeId], voters: frozenset[NodeId]) -> bool:
    """Return whether the nodes in ``answers`` include a majority of ``voters``."""
    return sum(1 for voter in voters if voter in answers) >= majority(len(voters))


def is_blocking(answers: Collection[NodeId], voters: frozenset[NodeId]) -> bool:
    """Return whether ``answers`` intersects every quorum: 1 of 1, 1 of 2, 2 of 3, 2 of 4, 3 of 5 voters."""
    return sum(1 for voter in voters if voter not in answers) < majority(len(voters))


def quorum_reached(reached: Mapping[NodeId, float], voters: frozenset[NodeId], nothing: float) -> float:
    """Return the highest number that a quorum of ``voters`` has reached. ``reached`` maps each node to its
    progress, such as a heartbeat number or a time. A voter that is missing from it counts as ``nothing``."""
    numbers = sorted((reached.get(voter, nothing) for voter in voters), reverse=True)
    return numbers[majority(len(voters)) - 1]
