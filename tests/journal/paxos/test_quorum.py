"""Quorum arithmetic, checked against naive reference implementations."""

from itertools import combinations

from hypothesis import given
from hypothesis import strategies as st

from journal.paxos.quorum import is_quorum, majority, quorum_reached
from journal.types import NodeId
from tests.support.examples import examples

NODES = st.integers(1, 9).map(NodeId)
VOTERS = st.frozensets(NODES, min_size=1, max_size=7)


def naive_is_quorum(answers: set[NodeId], voters: frozenset[NodeId]) -> bool:
    """Return whether more voters responded than did not."""
    yes = [voter for voter in voters if voter in answers]
    no = [voter for voter in voters if voter not in answers]
    return len(yes) > len(no)


def naive_quorum_reached(reached: dict[NodeId, int], voters: frozenset[NodeId]) -> int:
    """The highest number such that the voters at it or above it are a quorum."""
    return max(
        number
        for number in (0, *reached.values())
        if naive_is_quorum({voter for voter in voters if reached.get(voter, 0) >= number}, voters)
    )


@given(st.sets(NODES), VOTERS)
def test_is_quorum_matches_a_naive_implementation(answers: set[NodeId], voters: frozenset[NodeId]) -> None:
    assert is_quorum(answers, voters) == naive_is_quorum(answers, voters)


@examples(25, 100)
@given(st.dictionaries(NODES, st.integers(0, 5)), VOTERS)
def test_highest_number_reached_by_a_quorum_matches_a_naive_implementation(
    reached: dict[NodeId, int], voters: frozenset[NodeId]
) -> None:
    assert quorum_reached(reached, voters, 0) == naive_quorum_reached(reached, voters)


def test_any_two_quorums_share_a_voter() -> None:
    """Quorum intersection, on which the safety of Paxos depends."""
    for count in range(1, 8):
        voters = frozenset(NodeId(node) for node in range(1, count + 1))
        quorums = [
            set(nodes)
            for size in range(count + 1)
            for nodes in combinations(sorted(voters), size)
            if is_quorum(nodes, voters)
        ]
        assert all(one & other for one in quorums for other in quorums)
        assert min(len(quorum) for quorum in quorums) == majority(count)


def test_majority_is_more_than_half_of_the_voters() -> None:
    assert [majority(voters) for voters in range(1, 8)] == [1, 2, 2, 3, 3, 4, 4]
