"""Compose's ``depends_on`` and ``restart``, as the service scheduler enforces them."""

from dataclasses import replace

import pytest

from cluster import offers
from cluster.records import LastStatus, RolloutState
from cluster.records.services import Condition, Dependency, Restart
from cluster.status.health import State, service_health
from cluster.status.lifecycle import awaited
from schedulers.job.services import ServiceDraft
from tests.harness.sets import in_ci
from tests.schedulers.service_world import CLUSTER, ServiceWorld

NEVER, ON_FAILURE = Restart(retries=0), Restart(retries=None)


def world_where(exits, seed=0, copies=1):
    """``exits``: by definition, after how long its tasks exit, and the exit code of each in turn."""
    world, codes = ServiceWorld(seed, copies=copies), {name: iter(it[1]) for name, it in exits.items()}
    for name in "abc":
        world.add_instance(name)
    world.doom = lambda view: exits.get(view.task.task_definition, (None,))[0]
    world.exit_code = lambda view: next(codes[view.task.task_definition])
    return world


def placed(world, definition):
    return [it for it in world.state.tasks(CLUSTER) if it.task.task_definition == definition]


def health(world, name="web"):
    view = world.state.service(CLUSTER, name)
    return service_health(world.state, view, view.service.desired_count)


def after(service, condition, **fields):
    return (Dependency(service=service, condition=condition, **fields),)


def lacks_room(world, name="web"):
    """Whether the job scheduler would hold room, or preempt others, for it."""
    return bool(ServiceDraft(world.state, world.state.service(CLUSTER, name), world.now, 0.0).requests)


@pytest.mark.slow
@pytest.mark.parametrize("seed", in_ci(1, range(5)))
def test_each_replica_runs_once_although_schedulers_lag_and_crash(seed):
    world = world_where({"web:1": (3, [0] * 99)}, seed, copies=3)
    world.create(desired=5, restart=NEVER)
    for second in range(60):
        world.run(1)
        world.crash(second % 3)
    world.run(1000)
    assert len(placed(world, "web:1")) == 5
    assert health(world).state is State.FINISHED and not lacks_room(world)


@pytest.mark.parametrize(
    ("rule", "codes", "runs", "state"),
    [
        (NEVER, [3], 1, State.EXITED),
        (NEVER, [None, 0], 2, State.FINISHED),  # nobody saw how the first ended
        (Restart(retries=2), [1, 1, 1], 3, State.EXITED),
        (Restart(retries=2), [1, 0], 2, State.FINISHED),
        (ON_FAILURE, [1] * 6 + [0], 7, State.FINISHED),
    ],
)
def test_the_rule_says_how_often_a_task_runs(rule, codes, runs, state):
    world = world_where({"web:1": (1, codes)})
    world.create(desired=1, restart=rule)
    world.run(2000)
    assert (len(placed(world, "web:1")), health(world).state) == (runs, state)
    assert any(f"exited with code {codes[-1]}, and is not restarted" in it for it in world.events())


def test_what_never_started_or_was_lost_with_its_machine_is_replaced():
    world = world_where({"web:1": (0, [128] * 99)})
    world.create(desired=1, restart=NEVER)
    world.run_until(lambda: len(placed(world, "web:1")) == 2, 60)
    world.doom = lambda _view: None
    world.run_until(world.running, 60)
    world.disconnect(lost := world.running()[0].instance)
    world.run_until(lambda: any(it.instance != lost for it in world.running()), 120)


def test_it_runs_again_in_a_new_deployment_when_scaled_up_and_without_the_rule():
    world = world_where({"web:1": (1, [0] * 99)})
    world.create(desired=1, restart=NEVER)
    counts = []
    for change in ({}, {"definition": "web:1"}, {"desired": 0}, {"desired": 2}):
        if change:
            world.update(**change)
        world.run(100)
        counts.append(len(placed(world, "web:1")))
    assert counts == [1, 2, 2, 4]
    world.doom, view = lambda _view: None, world.state.service(CLUSTER, "web")
    always = replace(view.service, restart=None)
    world.must(offers.change_service(CLUSTER, view.service, always, view.desired.revision))
    world.run_until(lambda: len(world.running()) == 2, 30)


def test_a_release_that_exits_with_an_error_replaces_nothing():
    world = world_where({"web:2": (0.1, [1] * 99)})
    old = world.create(desired=3, restart=NEVER)
    world.run_until(world.steady, 60)
    new = world.update(definition=world.define())
    world.run(1000)
    assert len(world.running(deployment=old)) == len(placed(world, "web:1")) == 3
    assert world.state_of(new) is RolloutState.FAILED and health(world).state is State.EXITED


def test_such_a_release_is_rolled_back_if_its_breaker_says_so():
    world = world_where({"web:2": (0.1, [1])})
    old = world.create(desired=1, restart=NEVER, breaker=(True, True), minimum=0, maximum=100)
    world.run_until(world.steady, 60)
    world.update(definition=world.define())
    world.run(100)
    assert world.steady() and world.service().primary.id == old


@pytest.mark.parametrize("first_ends", [True, False])
def test_an_earlier_migration_does_not_run_again_while_the_new_one_keeps_failing(first_ends):
    world = world_where({"web:1": (5 if first_ends else 1e6, [0] * 99), "web:2": (0.1, [1] * 99)})
    world.create(desired=1, restart=ON_FAILURE, minimum=0, maximum=100)
    world.run(60)
    world.update(definition=world.define())
    world.run(2000)
    assert len(placed(world, "web:2")) > 3 and len(placed(world, "web:1")) == 1


def test_a_release_that_cannot_start_brings_the_one_before_it_back():
    world = world_where({"web:2": (0, [128] * 99)})
    world.create(desired=1, restart=NEVER, minimum=0, maximum=100)
    world.run(60)
    world.update(definition=world.define())
    world.run_until(lambda: len(placed(world, "web:1")) == 2 and world.running(), 600)


def test_a_release_does_not_come_back_once_a_later_one_has_run():
    world = world_where({"web:2": (0.1, [1]), "web:3": (0, [128] * 99)})
    world.create(desired=1, restart=NEVER, minimum=0, maximum=100)
    for _ in range(2):
        world.run(60)
        world.update(definition=world.define())
    world.run(600)
    assert len(placed(world, "web:3")) > 3 and len(placed(world, "web:1")) == 1


def test_each_condition_orders_the_start():
    world = world_where({"seed:1": (20, [0])})
    world.well = lambda _view: None
    world.create("web", desired=1, starts_after=after("seed", Condition.SUCCEEDED))
    world.run(5)
    assert health(world).reason == "waits for service seed to succeed, but there is no such service"
    world.create("seed", desired=1, restart=NEVER, starts_after=after("db", Condition.HEALTHY))
    world.create("agent", daemon=True, starts_after=after("db", Condition.STARTED))
    world.run(5)
    assert not world.state.tasks(CLUSTER) and not lacks_room(world)
    world.create("db", desired=2, definition=world.define("db", checked=True))
    world.run_until(lambda: placed(world, "agent:1"), 30)
    assert len(world.running("db")) == 2
    world.run(100)
    assert not placed(world, "seed:1")
    assert health(world, "seed")[:2] == (State.WAITING, "waits for service db to be healthy")
    assert "(service seed) waits for service db to be healthy." in world.events("seed")
    world.well = lambda _view: True
    world.run_until(lambda: placed(world, "web:1"), 60)
    assert [it.stopped for it in placed(world, "seed:1")] == [True]


def test_a_replacement_does_not_wait_but_a_new_deployment_does_and_stops_nothing_meanwhile():
    world = world_where({"seed:1": (1, [0]), "seed:2": (1, [7])})
    world.create("seed", desired=1, restart=NEVER)
    world.create(desired=1, minimum=0, maximum=100, starts_after=after("seed", Condition.SUCCEEDED))
    world.run_until(world.steady, 60)
    world.update("seed", definition=world.define("seed"))
    world.update(desired=2)
    world.run_until(lambda: len(world.running()) == 2, 30)
    world.update(definition=world.define())
    world.run(1000)
    assert len(world.running()) == len(placed(world, "web:1")) == 2 and not placed(world, "web:2")
    wait = awaited(world.state, world.state.service(CLUSTER, "web"))
    assert wait == ("waits for service seed to succeed, but it exited with code 7", True)


def test_what_is_not_required_is_waited_for_until_it_fails():
    world = world_where({"seed:1": (20, [1])})
    world.create("seed", desired=1, restart=NEVER)
    world.create(desired=1, starts_after=after("seed", Condition.SUCCEEDED, required=False))
    world.run_until(lambda: placed(world, "web:1"), 60)
    assert health(world, "seed").state is State.EXITED


def test_a_replica_that_has_succeeded_is_not_made_up_for_by_the_release_before():
    world = world_where({"web:1": (None, [0]), "web:2": (0.1, [1] * 99)})
    world.create(desired=3, restart=ON_FAILURE)
    world.run_until(world.steady, 60)
    world.report_status(world.running()[0].id, LastStatus.STOPPED)
    world.run(10)
    world.update(definition=world.define())
    world.run(1000)
    assert len(placed(world, "web:1")) == 3 and len(world.running()) == 2


def test_a_release_that_exited_with_an_error_is_none_to_roll_back_to():
    world = world_where({"web:1": (100, [1])})
    world.create(desired=1, restart=NEVER)
    world.run(200)
    world.update(definition=world.define())
    world.run_until(lambda: world.running() and world.steady(), 60)
    assert world.state.service(CLUSTER, "web").rollout.retired == ()
