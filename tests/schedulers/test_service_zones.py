"""Tasks move, start first, when a zone comes back."""

from collections import Counter
from dataclasses import replace

import pytest

from cluster import offers
from cluster.records import PlacementStrategy, StrategyType
from cluster.records.services import Restart
from schedulers.service import zones
from tests.harness.sets import in_ci, long
from tests.schedulers.service_world import CLUSTER, ServiceWorld, within_bounds


def crowded(seed=0, *, desired=6, copies=1, rebalancing="ENABLED", **fields):
    """A steady service that has all its tasks in zone a."""
    world = ServiceWorld(seed, copies=copies)
    world.checks.remove(within_bounds)  # which allows no more tasks of the primary than are desired
    world.checks.append(lambda _step, _truth: never_short(world, desired))
    world.add_instance("a1", zone="a", cpu=2000, memory=2000)
    world.create(desired=desired, availability_zone_rebalancing=rebalancing, **fields)
    world.run_until(world.steady, 60)
    world.least = desired
    return world


def never_short(world, desired):
    assert len(world.tasks()) <= desired * world.service().maximum_percent // 100
    assert sum(map(world.is_healthy, world.running())) >= getattr(world, "least", 0)


def spread(world):
    return dict(Counter(view.instance[0] for view in world.tasks()))


def started(world):
    return sum(len(step.starts) for step in world.steps)


@pytest.mark.parametrize(("seed", "copies", "maximum"), [long(0, 1, 200), (1, 3, 200), (2, 3, 120)])
def test_as_few_tasks_as_will_do_move_and_none_stops_before_its_successor_is_healthy(seed, copies, maximum):
    world = crowded(seed, desired=7, copies=copies, minimum=50, maximum=maximum)
    world.add_instance("b1", zone="b")
    world.add_instance("c1", zone="c")
    world.run(zones.SETTLED_S - 1)
    assert spread(world) == {"a": 7}
    world.run(200)
    assert world.steady() and spread(world) == {"a": 3, "b": 2, "c": 2}
    assert started(world) == 7 + 4
    assert any("is not AZ balanced with 7 tasks in a, 0 tasks in " in it for it in world.events())
    assert any("has 3 tasks in a, 2 tasks in b, 2 tasks in c" in it for it in world.events())
    assert all("rebalancing" in stop.reason for step in world.steps for stop in step.stops)


@pytest.mark.parametrize(
    "fields",
    [
        {"rebalancing": "DISABLED"},
        {"rebalancing": ""},
        {"maximum": 100},
        {"restart": Restart()},
        {"placement_strategy": (PlacementStrategy(type=StrategyType.SPREAD, field="instanceId"),)},
    ],
)
def test_a_service_that_does_not_ask_for_it_or_cannot_stays(fields):
    world = crowded(**fields)
    world.add_instance("b1", zone="b")
    world.run(100)
    assert spread(world) == {"a": 6} and started(world) == 6


def test_only_as_many_move_as_a_zone_has_room_for_and_none_to_a_machine_without_one():
    world = crowded(maximum=120)
    world.add_instance("b1", zone="b", cpu=200)
    world.add_instance("x1")
    world.run(200)
    assert world.steady() and spread(world) == {"a": 4, "b": 2} and started(world) == 8


def test_protected_tasks_stay():
    world = crowded()
    for view in world.tasks()[1:]:
        kept = replace(view.task, protected_until=world.now + 1000)
        world.must(offers.change_task(CLUSTER, "a1", view.id, view.task, kept, view.desired.revision))
    world.add_instance("b1", zone="b")
    world.run(100)
    assert spread(world) == {"a": 5, "b": 1} and started(world) == 7


@pytest.mark.parametrize("fault", ["fails", "hangs"])
def test_a_zone_in_which_tasks_do_not_run_costs_no_task_and_is_tried_seldom(fault):
    world = crowded(desired=2)
    first = {view.id for view in world.tasks()}
    if fault == "fails":
        world.doom = lambda view: 0 if view.instance == "b1" else None
    else:
        report = world.report_status
        world.report_status = lambda task, last: (last == "STOPPED" or task in first) and report(task, last)
    world.add_instance("b1", zone="b")
    world.run_until(lambda: any("could not move" in it for it in world.events()), zones.MOVE_S_MAX + 100)
    world.run(zones.PAUSE_S - 1)
    assert {view.id for view in world.tasks()} == first and started(world) == 3
    world.doom = lambda _view: None
    vars(world).pop("report_status", None)
    world.run(60)
    assert world.steady() and spread(world) == {"a": 1, "b": 1}


def test_busy_tasks_move_only_once_they_are_idle():
    world = crowded(desired=2)
    busy, other = (view.id for view in world.tasks())
    for task in (busy, other):
        world.report_change(task, idle=False)
    world.add_instance("b1", zone="b")
    world.run(100)
    assert started(world) == 2
    world.report_change(other, idle=True)
    world.run(100)
    assert spread(world) == {"a": 1, "b": 1} and busy in {view.id for view in world.tasks()}


@pytest.mark.parametrize("seed", in_ci(2, range(4)))
def test_a_scale_in_during_a_move_is_no_failure_of_the_zone(seed):
    world = crowded(seed)
    world.report_status = lambda _task, _last: None
    world.add_instance("b1", zone="b")
    world.run_until(lambda: started(world) == 9, 100)
    world.least = 5
    world.update(desired=5)
    world.run(20)
    assert any(step.stops for step in world.steps)
    assert not any("could not move" in it for it in world.events())
