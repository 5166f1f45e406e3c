"""How a deployment ended is still known when its service has dropped it."""

from cluster.deployments.outcomes import OUTCOMES_MAX, outcomes
from tests.schedulers.service_world import CLUSTER
from tests.support.schedulers.services import SOON_S, world


def history(here):
    view = here.state.service(CLUSTER, "web")
    return outcomes(view.service.deployments, view.rollout.deployment, view.rollout.outcomes)


def statuses(here):
    return [outcome.status for outcome in history(here)]


def steady():
    here = world(1)
    here.create(desired=1, breaker=(True, True))
    here.run_until(here.steady, SOON_S)
    return here


def roll_back(here):
    definition = here.define()
    here.doom = lambda view: None if view.task.task_definition == "web:1" else 0
    here.run(1)
    bad = here.update(definition=definition)
    here.run_until(lambda: here.service().primary.rolls_back == bad, 120)


def test_each_release_that_the_circuit_breaker_rolled_back_keeps_its_reason():
    here = steady()
    for earlier in ([], ["ROLLBACK_SUCCESSFUL"]):
        roll_back(here)
        assert statuses(here) == ["ROLLBACK_IN_PROGRESS", *earlier, "SUCCESSFUL"]
        here.run_until(here.steady, SOON_S)
        assert statuses(here) == ["ROLLBACK_SUCCESSFUL", *earlier, "SUCCESSFUL"]
        assert "tasks failed to start. The last task that failed: " in history(here)[0].reason
    assert len(here.service().deployments) == 1


def test_a_rollback_can_fail():
    here = steady()
    roll_back(here)
    here.doom = lambda view: 0
    here.update(desired=2)
    here.run_until(lambda: statuses(here) == ["ROLLBACK_FAILED", "SUCCESSFUL"], 120)


def test_a_newer_release_stops_a_rollback_and_a_release():
    here = steady()
    roll_back(here)
    here.doom = lambda view: None
    for _ in range(2):
        last = here.update(definition=here.define())
    here.run_until(here.steady, SOON_S)
    assert statuses(here) == ["SUCCESSFUL", "STOPPED", "STOPPED", "SUCCESSFUL"]
    assert f"Replaced by deployment {last}" in history(here)[1].reason


def test_the_newest_are_kept():
    here, made = steady(), []
    for _ in range(OUTCOMES_MAX + 2):
        made.insert(0, here.update(definition=here.define()))
        here.run_until(here.steady, SOON_S)
    assert [outcome.deployment.id for outcome in history(here)] == made[: OUTCOMES_MAX + 1]
