"""The service scheduler's maximum, at the low counts that scaling leads to."""

import pytest

from cluster.autoscaling.scaling import new_scaling, put_scaling, scaled
from schedulers.scaling.facts import Observed, facts_of
from tests.schedulers.service_world import CLUSTER, ServiceWorld, within_bounds


def scaling_up_to(most, **fields):
    world = ServiceWorld(0)
    world.checks.remove(within_bounds)  # those of a service that does not scale
    world.add_instance("a", cpu=4000, memory=4000)
    world.create(**fields)
    world.run_until(world.steady, 100)
    view = world.state.service(CLUSTER, "web")
    world.must(put_scaling(world.state, view, new_scaling(view, 0, most, world.now)))
    return world


@pytest.mark.parametrize(("percent", "live"), [(200, 10), (100, 8)])
def test_draining_tasks_count_only_against_the_maximum_of_the_highest_count(percent, live):
    world = scaling_up_to(8, desired=8, maximum=percent)
    report = world.report_status
    world.report_status = lambda task, last: last != "STOPPED" and report(task, last)
    for desired in (1, 3):
        world.update(desired=desired)
        world.run(20)
    assert len(world.tasks()) == live


def test_a_deployment_that_ran_out_of_machines_halfway_holds_no_scale_in():
    def holds():
        return facts_of(world.state, scaled(world.state, CLUSTER, "web"), Observed()).is_deploying

    world = scaling_up_to(10, desired=3)
    deployment = world.update(definition=world.define(cpu=1500))
    world.run_until(holds, 100)
    world.run(100)
    assert world.state_of(deployment) == "IN_PROGRESS" and not holds()
    world.update(desired=2)
    world.run_until(lambda: world.state_of(deployment) == "COMPLETED", 300)


def test_rounding_leaves_a_deployment_room_for_one_task():
    world = scaling_up_to(10, desired=3, minimum=100, maximum=110)
    counts = []
    world.checks.append(lambda _step, _truth: counts.append(len(world.tasks())))
    deployment = world.update(definition=world.define())
    world.run_until(lambda: world.state_of(deployment) == "COMPLETED", 300)
    assert max(counts) == 4
