"""Moves: one member to another address, and all of them while nobody ran. Who agrees stays the same."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from journal.paxos.changes import AddLearner, Move, changed
from journal.paxos.membership import Membership
from journal.paxos.membership_history import MembershipHistory
from journal.paxos.relocation import Relocation
from journal.types import NodeId, Slot
from tests.journal.paxos.harness import members

NODES = st.lists(st.integers(1, 9), min_size=2, max_size=9, unique=True)


def at(node: int) -> str:
    return f"new-{node}:1"


def relocation(membership: Membership, *moved: int, since: int = 1) -> Relocation:
    was = membership.endpoints()
    return Relocation(Slot(since), was, {node: at(node) if node in moved else was[node] for node in was})


@given(NODES, st.integers(0, 8), st.data())
def test_a_move_changes_an_address_and_nothing_else(
    nodes: list[int], learners: int, data: st.DataObject
) -> None:
    split = min(learners, len(nodes) - 1)
    before = Membership(members(*nodes[split:]), members(*nodes[:split]), (NodeId(99),))
    node = NodeId(data.draw(st.sampled_from(nodes)))
    after = changed(before, Move(node, "new:1"))
    assert (after.voter_ids, after.nodes, after.retired) == (before.voter_ids, before.nodes, before.retired)
    assert after.endpoints() == {**before.endpoints(), node: "new:1"}
    assert changed(after, Move(node, before.endpoints()[node])) == before


@pytest.mark.parametrize(
    ("node", "endpoint", "why"),
    [
        (4, "new:1", "node 4 is not a member"),
        (9, "new:1", "node 9 was removed before"),
        (1, "node-2:7400", "node 2 is at node-2:7400 already"),
        (1, "node-1:7400", "node 1 is at node-1:7400 already"),
        (1, "nowhere", "must be host:port"),
        (1, "new:0", "must be host:port"),
    ],
)
def test_what_is_no_move(node: int, endpoint: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        changed(Membership(members(1, 2), members(3), (NodeId(9),)), Move(NodeId(node), endpoint))


def test_the_members_are_where_the_operator_says_until_the_journal_says_it() -> None:
    first = Membership(members(1, 2, 3))
    history = MembershipHistory([(Slot(1), first)], relocation(first, 1, 2, 3))
    assert history.latest.endpoints() == {1: at(1), 2: at(2), 3: at(3)}
    assert history.latest.voter_ids == first.voter_ids

    missed = changed(first, AddLearner(NodeId(4), "node-4:7400"))
    history.add(Slot(40), missed)
    assert history.relocation is not None, "an old entry that this node had missed has the old addresses"
    assert history.latest.endpoints() == {1: at(1), 2: at(2), 3: at(3), 4: "node-4:7400"}

    said = changed(history.latest, Move(NodeId(4), at(4)))
    history.add(Slot(80), said)
    assert history.relocation is None
    back = changed(said, Move(NodeId(1), "node-1:7400"))
    history.add(Slot(120), back)
    assert history.latest == back, "what moves back later is believed"


def test_planted_a_note_that_is_never_over_undoes_what_moves_later(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Relocation, "is_over", lambda self, first, membership: False)
    with pytest.raises(AssertionError):
        test_the_members_are_where_the_operator_says_until_the_journal_says_it()


def test_after_a_restart_it_is_found_in_the_journal_that_the_note_is_over() -> None:
    first = Membership(members(1, 2, 3))
    note = relocation(first, 1, 2, 3)
    said = note.applied(first)
    known = [(Slot(1), first), (Slot(40), said), (Slot(80), changed(said, Move(NodeId(1), "node-1:7400")))]
    history = MembershipHistory(known, note)
    assert history.relocation is None
    assert history.entries == known
    history.add(Slot(40), said)  # learned again


def test_who_is_moved_again_goes_by_the_latest_note() -> None:
    first = Membership(members(1, 2, 3))
    said = relocation(first, 1, 2, 3).applied(first)
    again = Relocation(Slot(40), said.endpoints(), first.endpoints())
    history = MembershipHistory([(Slot(1), first), (Slot(40), said)], again)
    assert history.relocation is not None
    assert history.latest.endpoints() == first.endpoints()
