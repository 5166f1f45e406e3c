"""Which node an alarm about clocks names."""

import pytest

from cluster.status.nodes import of_nodes
from journal.status import NodeMember
from tests.support.node_status import said

NOW, WRONG = 1_000_000, 1_100_000


@pytest.mark.parametrize(
    ("voters", "times", "raised"),
    [
        (3, (NOW, NOW, NOW), []),
        (3, (WRONG, NOW, NOW), ["node/1/clock"]),
        (5, (WRONG, WRONG, NOW, NOW, NOW), ["node/1/clock", "node/2/clock"]),
        pytest.param(5, (WRONG, WRONG, NOW), ["node/clocks"], id="two right ones are down"),
        pytest.param(
            3, (WRONG, NOW, NOW, WRONG, WRONG), [f"node/{n}/clock" for n in (1, 4, 5)], id="learners"
        ),
        (2, (NOW, WRONG), ["node/clocks"]),
        (2, (NOW, NOW), []),
        (1, (WRONG,), []),
    ],
)
@pytest.mark.parametrize("callers_time", [NOW, WRONG])
def test_a_node_is_named_only_if_a_majority_of_the_voters_disagrees_with_it(
    voters, times, raised, callers_time
):
    members = tuple(
        NodeMember(node, f"h:{node}", node <= voters) for node in range(1, max(voters, len(times)) + 1)
    )
    statuses = [said(node, members=members, time_ms=time * 1000) for node, time in enumerate(times, 1)]
    problems = of_nodes(statuses, callers_time)
    assert [problem.subject for problem in problems if problem.text and "clock" in problem.subject] == raised
