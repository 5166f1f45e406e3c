"""Which steps would wait even in an idle cluster."""

import pytest

from cluster.fit.feasible import Need
from cluster.records import Claim, ConstraintType, PlacementConstraint
from cluster.records.common import ALL_THERE_IS
from synod.commands.job_fit import never_fits
from tests.support.schedulers.jobs import SLOT, C, World

DISTINCT = PlacementConstraint(type=ConstraintType.DISTINCT_INSTANCE)


@pytest.mark.parametrize(
    ("need", "together", "why"),
    [
        (Need(claim=Claim(cpu=4 * SLOT, memory=100)), 1, ""),
        (Need(claim=Claim(cpu=2 * SLOT)), 3, ""),
        (Need(claim=Claim()), 64, ""),
        (
            Need(claim=Claim(cpu=4 * SLOT + 1, memory=1)),
            1,
            "needs cpu=4097, and the machines have at most cpu=4096",
        ),
        (
            Need(claim=Claim(resources={"GPU": ALL_THERE_IS})),
            1,
            "needs GPU=1, and the machines have at most GPU=0",
        ),
        (
            Need(claim=Claim(cpu=4 * SLOT, memory=200)),
            1,
            "cpu=4096,memory=200, and none of the machines has all",
        ),
        (Need(claim=Claim(cpu=2 * SLOT)), 4, "the machines hold at most 3 of its gang's 4 tasks"),
        (Need(claim=Claim(cpu=1), constraints=(DISTINCT,)), 3, "at most 2 of its gang's 3 tasks"),
    ],
)
def test_tasks_are_measured_against_whole_machines(need, together, why):
    world = World()
    assert not list(never_fits(world.state, C, need, together)), "nothing is known without machines"
    world.machine(4, 100)
    world.machine(3, 200)
    said = " ".join(never_fits(world.state, C, need, together))
    assert why in said if why else not said
