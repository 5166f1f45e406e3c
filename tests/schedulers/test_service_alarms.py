"""Deployments that watch alarms, on virtual time."""

from dataclasses import replace

import pytest

from cluster import keys, offers
from cluster.alarms import alarms, composites
from cluster.controller import Context
from cluster.kinds import Kind
from cluster.records import DeploymentConfiguration, RolloutState
from cluster.records.alarms import AlarmState, CompositeAlarm, StateValue
from cluster.records.services import DeploymentAlarms
from schedulers.service.alarms import awaited
from schedulers.service.controller import ServiceController
from tests.schedulers.service_world import CLUSTER
from tests.support.alarms import alarm
from tests.support.schedulers.services import SOON_S, world

BAKE_S = 3 * 10 + 20


def watching(*, rollback=True, enable=True, names=("busy",), minutes=None):
    """Return a world with a steady service that watches alarms, and its deployment."""
    here = world(1)
    first = here.create(desired=2)
    here.run_until(here.steady, SOON_S)
    here.must(alarms.put(None, alarm(period_s=10, evaluation_periods=3)))
    view = here.state.service(CLUSTER, "web")
    watched = DeploymentAlarms(alarm_names=names, enable=enable, rollback=rollback)
    configuration = DeploymentConfiguration(alarms=watched, bake_time_in_minutes=minutes)
    new = replace(view.service, deployment_configuration=configuration)
    here.must(offers.change_service(CLUSTER, view.service, new, view.desired.revision))
    return here, first


def turn(here, value):
    here.must(
        alarms.set_state(alarms.find(here.state, "busy"), AlarmState(value=value, since=here.now), here.now)
    )
    here.run(1)


def release(here):
    """Return a new deployment when it has replaced all tasks."""
    new = here.update(definition=here.define())
    here.run_until(lambda: len(here.tasks()) == len(here.running(deployment=new)) == 2, SOON_S)
    return new


@pytest.mark.parametrize("is_baking", [False, True])
def test_an_alarm_rolls_a_deployment_back_and_the_rollback_is_not_watched(is_baking):
    here, first = watching()
    second = release(here) if is_baking else here.update(definition=here.define())
    here.run(BAKE_S - 5 if is_baking else 1)
    turn(here, StateValue.ALARM)
    assert here.state_of(second) is RolloutState.FAILED and here.service().primary.id == first
    assert f"(service web) (deployment {second}) deployment failed: alarm detected: busy." in here.events()
    assert "circuit breaker" not in repr(here.state.service(CLUSTER, "web").rollout)
    here.run_until(here.steady, SOON_S)
    assert len(here.running(deployment=first)) == 2 and here.state_of(first) is RolloutState.COMPLETED
    assert not any("ignores" in event for event in here.events())


def test_the_rollback_passes_over_a_deployment_that_was_replaced_while_it_baked():
    here, first = watching()
    release(here)
    here.run(10)
    release(here)
    turn(here, StateValue.ALARM)
    here.run_until(here.steady, SOON_S)
    assert len(here.running(deployment=first)) == 2


def test_without_rollback_it_fails_and_its_tasks_stay():
    here, _ = watching(rollback=False)
    second = release(here)
    turn(here, StateValue.ALARM)
    turn(here, StateValue.OK)
    here.run(2 * BAKE_S)
    assert here.state_of(second) is RolloutState.FAILED and here.service().primary.id == second
    assert len(here.running(deployment=second)) == 2


@pytest.mark.parametrize(("minutes", "bake_s"), [(None, BAKE_S), (2, 120), (0, 0)])
def test_it_completes_after_its_bake_time_and_a_later_alarm_does_nothing(minutes, bake_s):
    here, _ = watching(minutes=minutes)
    second = release(here)
    turn(here, StateValue.OK)
    here.later(
        max(0, bake_s - 10), lambda: here.must(alarms.confirm(alarms.find(here.state, "busy"), here.now))
    )
    here.crash(0)
    assert here.run_until(here.steady, 200) == pytest.approx(bake_s, abs=3)
    turn(here, StateValue.ALARM)
    assert here.state_of(second) is RolloutState.COMPLETED


def test_an_alarm_that_fired_before_does_not_fail_the_repair_even_if_it_flaps():
    here, _ = watching()
    turn(here, StateValue.ALARM)
    second = here.update(definition=here.define())
    here.run(1)
    turn(here, StateValue.OK)
    turn(here, StateValue.ALARM)
    here.run_until(here.steady, SOON_S)
    assert here.service().primary.id == second


def test_disabled_alarms_are_not_watched_and_an_unknown_one_is_reported():
    here, _ = watching(enable=False)
    second = here.update(definition=here.define())
    turn(here, StateValue.ALARM)
    here.run_until(here.steady, SOON_S)
    assert here.service().primary.id == second
    here, _ = watching(names=("bussy",))
    release(here)
    here.run_until(here.steady, SOON_S)
    assert here.events().count("(service web) cannot watch the alarm bussy: it does not exist.") == 1


def test_a_change_of_state_wakes_only_services_that_watch_alarms():
    here, _ = watching()
    here.create("other")
    controller, changed = ServiceController(), keys.parse(Kind.ALARM_STATE.key("busy"))
    assert changed.kind in controller.kinds
    assert controller.keys_for(Context(here.state, here.now, here.rng), changed) == [(CLUSTER, "web")]


@pytest.mark.parametrize(
    ("rule", "outcome"), [("ALARM(busy)", RolloutState.FAILED), ("OK(busy)", RolloutState.COMPLETED)]
)
def test_a_composite_alarm_bakes_as_its_children_and_decides_when_it_has_caught_up(rule, outcome):
    here, _ = watching(names=("bad",), rollback=False)
    here.must(alarms.put(None, CompositeAlarm(name="bad", rule=rule)))
    second = release(here)
    turn(here, StateValue.ALARM)
    here.run(2 * BAKE_S)
    assert list(awaited(here.state)) == ["busy"]
    here.must(alarms.confirm(alarms.find(here.state, "busy"), here.now))
    here.run(BAKE_S)
    assert here.state_of(second) is RolloutState.IN_PROGRESS
    here.must(dict(composites.changes(here.state, here.now))["bad"])
    here.run(BAKE_S)
    assert here.state_of(second) is outcome
