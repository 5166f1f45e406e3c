"""The membership changes that a rejoining node requests, also after a crash at any step."""

from collections.abc import Iterator
from dataclasses import asdict
from itertools import pairwise

import pytest

from journal.paxos.changes import AddLearner, MemberChange, Promote, Remove, changed
from journal.paxos.membership import Member, Membership
from journal.program.rejoin_plan import Plan, RejoinRefused, begin, next_step, taken
from journal.status import NodeMember
from journal.types import NodeId


def at(node: int) -> str:
    return f"host:{7400 + node}"


def membership(*voters: int, learners: tuple[int, ...] = (), retired: tuple[int, ...] = ()) -> Membership:
    one, other = ([Member(NodeId(node), at(node)) for node in nodes] for nodes in (voters, learners))
    return Membership(tuple(one), tuple(other), tuple(NodeId(node) for node in retired))


def reported(current: Membership) -> list[NodeMember]:
    members = [NodeMember(member.node, member.endpoint, True) for member in current.voters]
    return members + [NodeMember(member.node, member.endpoint, False) for member in current.learners]


def plan(node: int = 3) -> Plan:
    return Plan(NodeId(node), at(node))


def steps(current: Membership, started: Plan) -> Iterator[tuple[MemberChange, Membership, Plan]]:
    """Apply the plan's steps in turn; yield each with the resulting membership and plan."""
    while (step := next_step(started, reported(current))) is not None:
        try:
            current = changed(current, step)
        except ValueError:
            assert isinstance(step, AddLearner)
            started = taken(started)
        yield step, current, started


def test_rejoin_removes_the_old_id_and_adds_a_new_learner_at_the_same_address() -> None:
    current = membership(1, 2, 3)
    started = begin(plan(), reported(current))
    assert (started.number, started.voted) == (4, True)
    made = list(steps(current, started))
    assert [step for step, _of, _plan in made] == [Remove(NodeId(3)), AddLearner(NodeId(4), at(3))]
    after = made[-1][1]
    assert after.voter_ids == {1, 2}
    assert after.learners == (Member(NodeId(4), at(3)),)
    assert after.retired == (3,)


def test_rejoin_continues_with_the_same_id_after_a_crash_at_any_step() -> None:
    current = membership(1, 2, 3)
    started = begin(plan(), reported(current))
    whole = [current, *(after for _step, after, _plan in steps(current, started))]
    for crashed_at, _next in pairwise(whole):
        again = Plan.read(asdict(started))
        *_some, (_step, after, used) = steps(crashed_at, again)
        assert (after, used.number) == (whole[-1], started.number)
    assert next_step(Plan.read(asdict(started)), reported(whole[-1])) is None


def test_node_that_loses_its_directory_again_while_rejoining_takes_a_new_member_id() -> None:
    """It may have made promises under the previous id."""
    current = membership(1, 2, 3)
    for expected in (4, 5, 6):
        *_some, (_step, current, used) = steps(current, begin(plan(), reported(current)))
        assert used.number == expected
        current = changed(current, Promote(used.number)) if expected == 5 else current
    assert current.retired == (3, 4, 5)
    assert current.voter_ids == {1, 2}


def test_rejoin_skips_ids_that_other_nodes_use_or_used() -> None:
    current = membership(1, 2, 3, retired=(4, 5))
    *_some, (_step, after, used) = steps(current, begin(plan(), reported(current)))
    assert used.number == 6
    assert after.endpoints()[NodeId(6)] == at(3)
    raced = changed(membership(1, 2, 3), AddLearner(NodeId(4), "other:1"))  # another node took the id
    *_some, (_step, after, used) = steps(raced, begin(plan(), reported(membership(1, 2, 3))))
    assert used.number == 5
    assert after.endpoints()[NodeId(4)] == "other:1"


def test_former_learner_is_not_marked_for_promotion() -> None:
    current = membership(1, 2, learners=(3,))
    assert not begin(plan(), reported(current)).voted


def test_rejoin_is_refused_for_a_removed_node_or_another_nodes_id() -> None:
    with pytest.raises(RejoinRefused, match="is no longer a member of the cluster"):
        begin(plan(), reported(membership(1, 2, retired=(3,))))
    with pytest.raises(RejoinRefused, match="is at host:7402, but this one is at host:7403"):
        begin(Plan(NodeId(2), at(3)), reported(membership(1, 2, 3)))
