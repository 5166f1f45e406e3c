"""Address changes, for one member or for a whole stopped cluster. Neither changes the voters."""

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
def test_moving_a_member_changes_its_address_and_nothing_else(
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
def test_address_change_is_rejected_for_a_non_member_or_a_bad_address(
    node: int, endpoint: str, why: str
) -> None:
    with pytest.raises(ValueError, match=why):
        changed(Membership(members(1, 2), members(3), (NodeId(9),)), Move(NodeId(node), endpoint))


def test_address_override_applies_until_a_membership_records_the_new_addresses() -> None:
    first = Membership(members(1, 2, 3))
    history = MembershipHistory([(Slot(1), first)], relocation(first, 1, 2, 3))
    assert history.latest.endpoints() == {1: at(1), 2: at(2), 3: at(3)}
    assert history.latest.voter_ids == first.voter_ids

    missed = changed(first, AddLearner(NodeId(4), "node-4:7400"))
    history.add(Slot(40), missed)
    assert history.relocation is not None, "an old entry that this node had missed has the old addresses"
    assert history.latest.endpoints() == {1: at(1), 2: at(2), 3: at(3), 4: "node-4:7400"}

    recorded = changed(history.latest, Move(NodeId(4), at(4)))
    history.add(Slot(80), recorded)
    assert history.relocation is None
    moved_back = changed(recorded, Move(NodeId(1), "node-1:7400"))
    history.add(Slot(120), moved_back)
    assert history.latest == moved_back, "what moves back later is believed"


def test_planted_bug_that_never_ends_an_address_override_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Relocation, "is_over", lambda self, first, membership: False)
    with pytest.raises(AssertionError):
        test_address_override_applies_until_a_membership_records_the_new_addresses()


def test_restarted_node_drops_an_address_override_that_the_journal_has_recorded() -> None:
    first = Membership(members(1, 2, 3))
    override = relocation(first, 1, 2, 3)
    recorded = override.applied(first)
    memberships = [
        (Slot(1), first),
        (Slot(40), recorded),
        (Slot(80), changed(recorded, Move(NodeId(1), "node-1:7400"))),
    ]
    history = MembershipHistory(memberships, override)
    assert history.relocation is None
    assert history.entries == memberships
    history.add(Slot(40), recorded)  # learned again


def test_new_address_override_applies_after_an_earlier_one_was_recorded() -> None:
    first = Membership(members(1, 2, 3))
    recorded = relocation(first, 1, 2, 3).applied(first)
    second = Relocation(Slot(40), recorded.endpoints(), first.endpoints())
    history = MembershipHistory([(Slot(1), first), (Slot(40), recorded)], second)
    assert history.relocation is not None
    assert history.latest.endpoints() == first.endpoints()
