"""What a service falls back on when no deployment was completed, or the completed one is not the newest."""

from typing import Any

import pytest

from cluster.deployments.fallback import Trust, best_fallback, trust_in, worth_keeping
from cluster.records import Deployment, DeploymentRollout, LastStatus, RolloutState
from schedulers.service.bounds import HEALTHY_AFTER_S_DEFAULT
from tests.harness.sets import in_ci, long
from tests.schedulers.service_world import ServiceWorld
from tests.support.schedulers.releases import bad

pytestmark = pytest.mark.slow


def just_running(desired: int, *, machines: int = 1, **options) -> tuple[ServiceWorld, str]:
    """Return a service at the moment when boto3's ``services_stable`` waiter returns, and its deployment."""
    here = ServiceWorld(healthy_after_s=HEALTHY_AFTER_S_DEFAULT, copies=2)
    for number in range(machines):
        here.add_instance(f"i{number}")
    first = here.create(desired=desired, **options)
    here.run_until(lambda: len(here.running()) == desired, 30)
    assert here.state_of(first) is RolloutState.IN_PROGRESS
    here.doom = bad(*range(2, 9))
    return here, first


def lose_one(here: ServiceWorld, deployment: str) -> str:
    lost = here.running(deployment=deployment)[0].id
    here.report_status(lost, LastStatus.STOPPED)
    return lost


@pytest.mark.parametrize(
    ("desired", "daemon", "releases"),
    in_ci(3, [(1, False, 3), (3, False, 1), (2, True, 3), (1, False, 1), (3, False, 3), (2, True, 1)]),
)
def test_a_release_right_after_creation_is_rolled_back(desired: int, daemon: bool, releases: int) -> None:
    here, first = just_running(desired, machines=2, breaker=(True, True), daemon=daemon)
    kept = {view.id for view in here.running()}
    for _ in range(releases):
        here.update(definition=here.define())
        here.run(3)
    here.run_until(here.steady, 200)
    assert here.service().task_definition == "web:1" and here.state_of(first) is RolloutState.COMPLETED
    assert daemon or {view.id for view in here.running()} == kept


@pytest.mark.parametrize("after_s", [5, long(120)])
@pytest.mark.parametrize("breaker", [None, (True, False)])
@pytest.mark.parametrize(("desired", "minimum", "maximum"), [(1, 100, 200), (4, 50, 200), (1, 0, 200)])
def test_a_lost_task_is_replaced_though_nothing_rolls_back(
    desired, minimum, maximum, breaker, after_s
) -> None:
    here, first = just_running(desired, breaker=breaker, minimum=minimum, maximum=maximum)
    for _ in range(2):
        here.update(definition=here.define())
        here.run(after_s)
    lose_one(here, first)
    here.run_until(lambda: len(here.running(deployment=first)) == desired, 120)
    here.run(600)
    assert len(here.running(deployment=first)) == desired and here.service().task_definition == "web:3"


def test_a_service_that_gave_up_its_only_task_for_a_failed_release_gets_it_back() -> None:
    here, first = just_running(1, breaker=(True, False), minimum=0, maximum=100)
    here.run_until(here.steady, 60)
    second = here.update(definition=here.define())
    here.run_until(lambda: here.state_of(second) is RolloutState.FAILED, 300)
    here.run_until(lambda: here.running(deployment=first), 30)


def test_a_bad_release_during_a_rollback_is_rolled_back_too() -> None:
    here, first = just_running(2, breaker=(True, True))
    here.run_until(here.steady, 60)
    for _ in range(3):
        here.update(definition=here.define())
        here.run_until(lambda: here.service().task_definition == "web:1", 60)
        assert here.state_of(first) is RolloutState.IN_PROGRESS
    here.run_until(here.steady, 60)


@pytest.mark.parametrize(("crashes_later", "ends_at"), [(False, "web:2"), (True, "web:1")])
def test_a_release_that_was_half_rolled_out_comes_before_an_older_one(crashes_later, ends_at) -> None:
    here, _ = just_running(4, breaker=(True, True), minimum=75, maximum=100)
    here.run_until(here.steady, 60)
    here.doom = bad(3)
    second = here.update(definition=here.define())
    here.run_until(lambda: len(here.running(deployment=second)) == 2, 120)
    here.doom = bad(2, 3) if crashes_later else bad(3)
    here.update(definition=here.define())
    here.run_until(here.steady, 900)
    assert here.service().task_definition == ends_at


def test_a_release_that_was_never_healthy_is_no_fallback_and_holds_up_no_repair() -> None:
    here = ServiceWorld()
    here.add_instance("i0")
    here.well = lambda view: view.task.task_definition == "web:3"
    here.doom = bad(2)
    here.create(desired=1, definition=here.define(checked=True), breaker=(True, True))
    here.run_until(lambda: any("health checks" in event for event in here.events()), 30)
    second = here.update(definition=here.define(checked=True))
    here.run(300)
    assert here.state_of(second) is RolloutState.FAILED
    assert not any("rolling back" in event for event in here.events())
    here.update(definition=here.define(checked=True))
    here.run_until(here.steady, 30)


def test_the_order_of_fallbacks():
    best_first: list[dict[str, Any]] = [
        {"was_healthy": True, "failed_tasks": 2},
        {"rollout_state": RolloutState.COMPLETED, "failed_tasks": 9},
        {"was_healthy": True, "failed_tasks": 3},
        {"was_running": True},
        {"was_running": True, "failed_tasks": 1},
    ]
    never: list[dict[str, Any]] = [
        {},
        {"was_running": True, "failed_tasks": 3},
        {"was_healthy": True, "rollout_state": RolloutState.FAILED},
    ]
    pairs = [
        (Deployment(id=str(number), task_definition="web:1"), DeploymentRollout(id=str(number), **known))
        for number, known in enumerate((*best_first, *never))
    ]
    newest_first = [*pairs[:1:-1], *pairs[:2]]
    for expected in pairs[: len(best_first)]:
        assert best_fallback(newest_first, 2) == expected[0]
        newest_first.remove(expected)
    assert best_fallback(newest_first, 2) is None


def known(name: str, rolls_back: str = "", **progress: Any) -> tuple[Deployment, DeploymentRollout]:
    deployment = Deployment(id=name, task_definition="web:1", rolls_back=rolls_back)
    return deployment, DeploymentRollout(id=name, **progress)


def test_the_limits_and_ties_of_fallbacks() -> None:
    _, one_lost_all = known("a", was_healthy=True, failed_tasks=10)
    assert [trust_in(one_lost_all, desired) for desired in (9, 10)] == [Trust.FAILING, Trust.GOOD]
    newer, older = known("newer", was_running=True), known("older", was_running=True)
    assert best_fallback([newer, older], 1) == older[0]
    best = known("best", was_healthy=True)
    for second in (known("b", rollout_state=RolloutState.COMPLETED), known("b", rolls_back="c")):
        assert worth_keeping([best, newer, second], 1) == {"best", "b"}


def test_the_last_good_releases_are_remembered_once_each():
    here = ServiceWorld(copies=2)
    here.add_instance("i")
    here.create(desired=1)
    here.run_until(here.steady, 60)
    here.doom = bad(7)
    for revision in range(2, 9):
        definition = here.define()
        for _restart in range(2):
            here.update(definition=definition)
            here.run(20) if revision == 7 else here.run_until(here.steady, 200)
    retired = here.state.service(here.cluster, "web").rollout.retired
    assert [one.task_definition for one in retired] == ["web:8", "web:6", "web:5", "web:4", "web:3"]
