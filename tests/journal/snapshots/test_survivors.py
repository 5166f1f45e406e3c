"""What the disks of some nodes tell when the others are gone: against clusters that went through a storm."""

from __future__ import annotations

from itertools import combinations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from journal.paxos.membership import Membership
from journal.paxos.messages import AcceptedValue, LostValue
from journal.snapshots.survivors import Survivor, could_agree_without, furthest, rest
from journal.types import Ballot, NodeId, Slot
from tests.journal.paxos.harness import Cluster, members
from tests.journal.paxos.storm import Storm


def ballot(number: int) -> Ballot:
    return Ballot(number, NodeId(1))


def record(slot: int, at: int, value: bytes = b"") -> AcceptedValue:
    return AcceptedValue(Slot(slot), ballot(at), value or b"%d" % at)


def survivor(node: int, applied: int, *accepted: AcceptedValue, lost: tuple[LostValue, ...] = ()) -> Survivor:
    return Survivor(NodeId(node), Slot(applied), accepted, lost)


def storm(seed: int) -> None:
    """All that was told to anybody is found on any disks without which there was no majority."""
    run = Storm(seed, nodes=5 if seed % 2 else 3, memberships=seed % 3 == 0)
    run.rage(250)
    cluster = run.cluster
    for host in cluster.hosts.values():
        host.crash()
    window = cluster.config.window_slots_max
    found = []
    for node, host in sorted(cluster.hosts.items()):
        left = host.disk.recovered(window)
        found.append(Survivor(NodeId(node), left.applied, left.accepted, (), left.memberships))
    checked = 0
    for count in range(1, len(found) + 1):
        for some in combinations(found, count):
            best, more = furthest(some), rest(some).entries
            end = Slot(best.applied + len(more))
            if could_agree_without([each.node for each in some], best.memberships, Slot(best.applied + 1)):
                continue
            checked += 1
            assert end >= cluster.checker.told, f"{end} slots, and {cluster.checker.told} were told"
            for entry in more:
                assert entry.slot > cluster.checker.told or entry.value == cluster.checker.values[entry.slot]
    assert checked


@settings(max_examples=12, deadline=None, derandomize=True)
@given(st.integers(0, 10**6))
def test_nothing_that_was_told_is_missing_where_the_others_had_no_majority(seed: int) -> None:
    storm(seed)


def test_what_was_chosen_wins_over_what_an_old_leader_had_proposed() -> None:
    cluster = Cluster(3, apply_probability=0.0)
    old = cluster.elect()
    others = [node for node in (1, 2, 3) if node != old]
    cluster.isolate(old)
    cluster.hosts[old].propose(b"never chosen")
    cluster.hosts[old].crash()
    new = cluster.elect()
    slot = cluster.propose(b"told to a client")
    window = cluster.config.window_slots_max
    for left in (old, *others):
        found = []
        for node in {1, 2, 3} - {left}:
            disk = cluster.hosts[node].disk.recovered(window)
            found.append(Survivor(NodeId(node), disk.applied, disk.accepted))
        entries = rest(found).entries
        assert entries[slot - 1].value == b"told to a client", f"without node {left}; {new} led"


def test_the_highest_ballot_counts_up_to_the_first_gap() -> None:
    some = [
        survivor(1, 4, record(5, 1), record(6, 3), record(8, 3)),
        survivor(2, 3, record(4, 1), record(5, 2), record(6, 2)),
    ]
    assert furthest(some).node == 1
    found = rest(some)
    assert [(entry.slot, entry.value) for entry in found.entries] == [(5, b"2"), (6, b"3")]
    assert found.damaged is None


def test_it_ends_where_the_entry_that_counts_may_be_damaged() -> None:
    lost = (LostValue(Slot(2), ballot(2)),)
    assert rest([survivor(1, 1, record(3, 3), lost=lost), survivor(2, 1, record(2, 1))]).damaged == 2
    whole = rest([survivor(1, 1, record(3, 3), lost=lost), survivor(2, 1, record(2, 2))])
    assert (len(whole.entries), whole.damaged) == (2, None)


@pytest.mark.parametrize(
    ("voters", "there", "others"),
    [
        (3, (1,), (2, 3)),
        (3, (1, 2), ()),
        (4, (1, 2), ()),
        (4, (1,), (2, 3, 4)),
        (5, (1, 2), (3, 4, 5)),
        (1, (1,), ()),
    ],
)
def test_who_could_agree_alone(voters: int, there: tuple[int, ...], others: tuple[int, ...]) -> None:
    known = [(Slot(1), Membership(members(*range(1, voters + 1))))]
    assert could_agree_without([NodeId(node) for node in there], known, Slot(9)) == others


def test_a_membership_that_does_not_rule_yet_counts_as_well() -> None:
    known = [(Slot(1), Membership(members(1, 2))), (Slot(20), Membership(members(1, 2, 3, 4, 5)))]
    assert could_agree_without([NodeId(1), NodeId(2)], known, Slot(9)) == (3, 4, 5)
