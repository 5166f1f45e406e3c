"""Recovering a history from surviving disks, in scripted cases and after random faults."""

from itertools import combinations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from journal.paxos.membership import Membership
from journal.paxos.messages import AcceptedValue, LostValue
from journal.snapshots.survivors import Survivor, could_agree_without, furthest, recover_suffix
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
    """Assert that any set of disks that intersects every quorum recovers all acknowledged slots."""
    run = Storm(seed, nodes=5 if seed % 2 else 3, memberships=seed % 3 == 0)
    run.inject_faults(250)
    cluster = run.cluster
    for host in cluster.hosts.values():
        host.crash()
    window = cluster.config.window_slots_max
    survivors = []
    for node, host in sorted(cluster.hosts.items()):
        recovered = host.disk.recovered(window)
        survivors.append(
            Survivor(NodeId(node), recovered.applied, recovered.accepted, (), recovered.memberships)
        )
    checked = 0
    for count in range(1, len(survivors) + 1):
        for subset in combinations(survivors, count):
            best, more = furthest(subset), recover_suffix(subset).entries
            end = Slot(best.applied + len(more))
            if could_agree_without(
                [member.node for member in subset], best.memberships, Slot(best.applied + 1)
            ):
                continue
            checked += 1
            assert end >= cluster.checker.folded_max, (
                f"{end} slots, and {cluster.checker.folded_max} were told"
            )
            for entry in more:
                assert (
                    entry.slot > cluster.checker.folded_max
                    or entry.value == cluster.checker.values[entry.slot]
                )
    assert checked


@settings(max_examples=12, deadline=None, derandomize=True)
@given(st.integers(0, 10**6))
def test_no_acknowledged_entry_is_lost_if_the_missing_nodes_were_a_minority(seed: int) -> None:
    storm(seed)


def test_recovery_from_any_majority_prefers_the_chosen_value_to_an_old_leaders_proposal() -> None:
    cluster = Cluster(3, apply_probability=0.0)
    old = cluster.elect()
    others = [node for node in (1, 2, 3) if node != old]
    cluster.isolate(old)
    cluster.hosts[old].propose(b"never chosen")
    cluster.hosts[old].crash()
    new = cluster.elect()
    slot = cluster.propose(b"told to a client")
    window = cluster.config.window_slots_max
    for missing in (old, *others):
        survivors = []
        for node in {1, 2, 3} - {missing}:
            disk = cluster.hosts[node].disk.recovered(window)
            survivors.append(Survivor(NodeId(node), disk.applied, disk.accepted))
        entries = recover_suffix(survivors).entries
        assert entries[slot - 1].value == b"told to a client", f"without node {missing}; {new} led"


def test_recovery_takes_the_highest_ballot_up_to_the_first_gap() -> None:
    survivors = [
        survivor(1, 4, record(5, 1), record(6, 3), record(8, 3)),
        survivor(2, 3, record(4, 1), record(5, 2), record(6, 2)),
    ]
    assert furthest(survivors).node == 1
    recovered = recover_suffix(survivors)
    assert [(entry.slot, entry.value) for entry in recovered.entries] == [(5, b"2"), (6, b"3")]
    assert recovered.damaged is None


def test_recovery_stops_where_the_highest_ballot_value_may_be_corrupt() -> None:
    lost = (LostValue(Slot(2), ballot(2)),)
    assert (
        recover_suffix([survivor(1, 1, record(3, 3), lost=lost), survivor(2, 1, record(2, 1))]).damaged == 2
    )
    whole = recover_suffix([survivor(1, 1, record(3, 3), lost=lost), survivor(2, 1, record(2, 2))])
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
def test_recovery_reports_lost_voters_only_if_they_form_a_quorum(
    voters: int, there: tuple[int, ...], others: tuple[int, ...]
) -> None:
    known = [(Slot(1), Membership(members(*range(1, voters + 1))))]
    assert could_agree_without([NodeId(node) for node in there], known, Slot(9)) == others


def test_recovery_reports_lost_nodes_that_form_a_quorum_of_a_membership_not_yet_in_effect() -> None:
    known = [(Slot(1), Membership(members(1, 2))), (Slot(20), Membership(members(1, 2, 3, 4, 5)))]
    assert could_agree_without([NodeId(1), NodeId(2)], known, Slot(9)) == (3, 4, 5)
