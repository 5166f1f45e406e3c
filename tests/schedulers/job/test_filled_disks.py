"""Work that has put one machine out of service with its files gets no second one."""

from dataclasses import replace

import pytest

from cluster import keys
from cluster.fit.feasible import Judge, need_of
from cluster.records import InstanceStatus
from cluster.records.instances import workload_name
from journal.offers import Offer, Put
from tests.support.schedulers import services
from tests.support.schedulers.jobs import C, World


def change(world, instance, **fields):
    record = replace(world.state.instance(C, instance).record, **fields)
    world.must(Offer((Put(keys.instance(C, instance), record.pack()),)))


@pytest.mark.parametrize("remedy", [{"filled_by": ()}, {"status": InstanceStatus.INACTIVE}])
def test_its_tasks_wait_everywhere_and_hold_up_no_others_of_their_size(remedy):
    world = World(0)
    world.script = lambda _task: (1_000, 0)
    for name in ("greedy", "modest"):
        world.submit(name, world.step(run={"group": name}))
    world.run(1)
    change(world, "m0", filled_by=(workload_name("", "greedy", world.define()),))
    world.disconnect("m0")  # a restart of its agent frees nothing
    world.machine(2)
    world.run(60)
    assert world.running("modest") and not world.running("greedy")
    assert "filled the disk of instance m0" in world.why("greedy")
    change(world, "m0", **remedy)
    world.run(1)
    assert world.running("greedy")


@pytest.mark.parametrize(("team", "daemon", "room"), [("a", False, 0), ("a", True, 1), ("b", False, 1)])
def test_daemons_and_other_teams_go_on(team, daemon, room):
    world = World(0, 1)
    definition = world.state.definition(world.define()).record
    change(world, "m0", filled_by=(need_of(definition, team="a").workload,))
    judge = Judge(world.state, need_of(definition, team=team, daemon=daemon))
    assert judge.room(world.state.instance(C, "m1")) == room


@pytest.mark.parametrize("is_draining", [False, True])
def test_a_service_stops_no_task_that_it_cannot_replace(is_draining):
    world = services.world()
    world.create(desired=4, minimum=0, maximum=200)
    world.run_until(world.steady, 200)
    service = world.service()
    filler = workload_name("", service.group, service.task_definition)
    record = replace(world.state.instance(world.cluster, "i5").record, filled_by=(filler,))
    world.offer(Offer((Put(keys.instance(world.cluster, "i5"), record.pack()),)))
    world.run(2)
    for view in world.tasks() if is_draining else ():
        world.set_status(view.instance, InstanceStatus.DRAINING)
    if not is_draining:
        world.update(definition=service.task_definition)
    before = {view.id for view in world.running()}
    world.run(300)
    assert {view.id for view in world.running()} == before
    assert "filled the disk of instance i5" in str(world.state.service(world.cluster, service.service_name))
