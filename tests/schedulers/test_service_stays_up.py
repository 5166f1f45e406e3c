"""What runs is given up only for what is better: bad releases, and things that all tasks depend on and
that fail, against services that are to stay up."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from cluster.records import (
    DeploymentCircuitBreaker,
    HealthStatus,
    InstanceStatus,
    LastStatus,
    RolloutState,
    ThresholdConfiguration,
    ThresholdType,
)
from cluster.state import TaskView
from journal.offers import Offer
from schedulers.service import rolling
from schedulers.service.bounds import HEALTHY_AFTER_S_DEFAULT, breaker_threshold
from schedulers.service.offer import offer_of
from schedulers.service.reconcile import Step
from schedulers.service.rolling import Goal, Phase, daemon_stops, starts, stops
from tests.harness.sets import long
from tests.schedulers.service_world import CLUSTER, GRACE_S, ServiceWorld
from tests.support.schedulers.releases import bad
from tests.support.schedulers.services import SOON_S, member, world


def least_running(here: ServiceWorld, seconds: float, name: str = "web") -> int:
    """Run for a while; return the fewest tasks that ran at any moment."""
    least, end = len(here.running(name)), here.time + seconds
    while here.time < end:
        before = here.state.revision
        here.run(0.25)
        if here.state.revision != before:
            least = min(least, len(here.running(name)))
    return least


# -- when a task is healthy --------------------------------------------------------------------


def test_a_release_that_dies_after_3_s_takes_no_task_away_and_is_rolled_back() -> None:
    here = ServiceWorld(healthy_after_s=HEALTHY_AFTER_S_DEFAULT)
    here.add_instance("i0")
    first = here.create(desired=2, breaker=(True, True))
    here.run_until(here.steady, 60)
    kept = {view.id for view in here.running()}
    here.doom = bad(2, after_s=3.0)
    second = here.update(definition=here.define())
    assert least_running(here, 120) >= 2
    assert {view.id for view in here.running()} == kept
    assert here.state_of(first) is RolloutState.COMPLETED
    assert f"(service web) (deployment {second}) deployment failed: tasks failed to start." in here.events()
    assert here.steady()


def test_a_task_without_a_health_check_is_healthy_after_40_s() -> None:
    here = ServiceWorld(healthy_after_s=HEALTHY_AFTER_S_DEFAULT)
    here.add_instance("i0")
    deployment = here.create(desired=1)
    here.run_until(lambda: here.running(), 10)
    assert here.run_until(lambda: here.state_of(deployment) is RolloutState.COMPLETED, 60) > 38


def test_a_task_with_a_health_check_is_healthy_when_that_says_so() -> None:
    here = ServiceWorld(healthy_after_s=HEALTHY_AFTER_S_DEFAULT)
    here.add_instance("i0")
    is_warm = False
    here.well = lambda _view: True if is_warm else None
    deployment = here.create(desired=2, definition=here.define(checked=True))
    here.run(300)
    assert len(here.running()) == 2 and here.state_of(deployment) is RolloutState.IN_PROGRESS
    is_warm = True
    assert here.run_until(here.steady, 5) < 2


@pytest.mark.slow
@pytest.mark.parametrize("period_s", [5.0, long(50.0), long(100.0), 200.0])
def test_a_service_that_keeps_crashing_is_never_steady(period_s: float) -> None:
    here = world()
    here.create(desired=2)
    here.run_until(here.steady, SOON_S)
    here.doom = lambda _view: period_s
    here.run(2.5 * period_s)  # those that ran already end, and so do those that follow
    told = sum("steady state" in event for event in here.events())
    here.run(6 * period_s)
    assert sum("steady state" in event for event in here.events()) == told
    here.doom = lambda _view: None
    here.run_until(here.steady, 900)


def test_a_task_whose_machine_is_behind_is_not_healthy_at_once() -> None:
    """Its clock says that it started an hour ago, which is before it was placed."""
    here = ServiceWorld(healthy_after_s=HEALTHY_AFTER_S_DEFAULT)
    here.add_instance("i0")
    deployment = here.create(desired=1)
    here.behind_s = 3600.0
    here.run(20)
    assert here.running() and here.state_of(deployment) is RolloutState.IN_PROGRESS
    here.run_until(here.steady, 30)


# -- who is ill ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("minimum", "maximum", "least"), [(100, 200, 4), (50, 100, 3), (0, 100, 3), long(75, 125, 4)]
)
def test_a_shared_dependency_that_fails_for_a_while_takes_no_service_down(
    minimum: int, maximum: int, least: int
) -> None:
    here = world()
    here.create(desired=4, definition=here.define(checked=True), minimum=minimum, maximum=maximum)
    here.run_until(here.steady, SOON_S)
    here.well = lambda _view: False
    assert least_running(here, 60) >= least
    here.well = lambda _view: True
    assert least_running(here, 60) >= least
    here.run_until(here.steady, 60)


@pytest.mark.parametrize("seconds", [70, long(200)])
def test_tasks_that_fall_ill_one_after_the_other_are_replaced_by_well_ones(seconds) -> None:
    """Each is well for 15 s, and never again."""
    here = world()
    here.create(desired=4, definition=here.define(checked=True))
    here.well = lambda view: here.now < (view.status.started_at or 0) + 15 if view.status else None
    here.run(10)
    assert least_running(here, seconds) >= 4


def test_who_is_ill_is_replaced_first_and_stopped_after() -> None:
    here = world()
    here.create(desired=4, definition=here.define(checked=True))
    here.run_until(here.steady, SOON_S)
    ill = {view.id for view in here.running()[:2]}
    here.well = lambda view: view.id not in ill
    here.run_until(lambda: len(here.tasks()) == 6, 5)
    assert ill < {view.id for view in here.running()}
    assert here.run_until(here.steady, 120) > 60, "none has failed for a minute"
    assert not ill & {view.id for view in here.running()}
    told = [event for event in here.events() if "failed container health checks" in event]
    assert all(any(task in event for event in told) for task in ill)


def test_who_recovers_stays_and_its_replacement_goes() -> None:
    here = world()
    here.create(desired=4, definition=here.define(checked=True))
    here.run_until(here.steady, SOON_S)
    before = {view.id for view in here.running()}
    here.well = lambda view: None if view.id not in before else False
    here.run_until(lambda: len(here.tasks()) == 8, 5)
    here.well = lambda view: None if view.id not in before else True
    here.run_until(here.steady, SOON_S)
    assert {view.id for view in here.running()} == before


def test_without_room_for_replacements_the_ill_are_restarted_one_by_one() -> None:
    goal = Goal(primary="new", desired=4, minimum=2, maximum=4)
    ill = [member(n, Phase.UNHEALTHY, created_at=float(n)) for n in range(4)]
    assert starts(ill, goal).short == 4
    assert [m.id for m in stops(ill, goal, short=4)] == ["t3"]
    for phase in (Phase.PENDING, Phase.UNPROVEN, Phase.STOPPING):
        assert stops([*ill[:3], member(9, phase)], goal, short=3) == []
    assert [m.id for m in stops([*ill[:3], member(9)], goal, short=3)] == ["t2"]
    assert len(daemon_stops(ill, replace(goal, minimum=0))) == 1
    assert daemon_stops(ill, replace(goal, minimum=0), starting=True) == []


def test_who_is_ill_is_not_stopped_again_and_again_for_room_that_others_take() -> None:
    here = world(2, zones="", cpu=200)
    here.create(desired=4, definition=here.define(checked=True))
    here.run_until(here.steady, SOON_S)
    here.create("greedy", desired=4)
    here.well = lambda _view: False
    assert least_running(here, 200) >= 3
    assert len(here.running("greedy")) == 1


def test_scaling_down_takes_those_first_that_only_their_grace_period_excuses() -> None:
    goal = Goal(primary="new", desired=1, minimum=1, maximum=2)
    coming = [member(0, Phase.UNPROVEN, ailing=True), member(1, Phase.UNPROVEN, created_at=9.0)]
    assert [m.id for m in stops(coming, goal, short=0)] == ["t0"]


def test_the_grace_period_holds_for_health_checks() -> None:
    """A task that needs 25 s to start, with 120 s of grace, is left alone; with none it is not."""
    for grace, restarts in ((120, False), (None, True)):
        here = world()
        here.well = lambda view: here.now > (view.status.started_at or 0) + 25 if view.status else None  # noqa: B023
        here.create(desired=2, definition=here.define(checked=True), health_grace_s=grace)
        here.run(24)
        assert (len(here.state.tasks(CLUSTER, group="service:web")) > 2) == restarts
        here.run_until(here.steady, 120)
    here = world()
    here.well = lambda _view: False
    here.create(desired=1, definition=here.define(checked=True), health_grace_s=120)
    assert here.run_until(lambda: len(here.tasks()) > 1, 130) > 115, "it ends, though nothing is reported"


# -- what a bad release does not take ---------------------------------------------------------------


@pytest.mark.parametrize("how", ["lost", "drained", "dead", "ill", "scaled"])
def test_what_is_lost_while_a_bad_release_is_tried_is_made_up_for_from_the_last_good_one(how: str) -> None:
    here = world(zones="", cpu=400)
    here.create(desired=4, definition=here.define(checked=True))
    here.run_until(here.steady, SOON_S)
    here.doom = bad(2)
    here.update(definition=here.define(checked=True))
    here.run(20)
    victim = next(view for view in here.running() if view.task.task_definition == "web:1")
    wanted = 4
    if how == "lost":
        here.disconnect(victim.instance)
        here.run(GRACE_S + 1)
    elif how == "drained":
        here.set_status(victim.instance, InstanceStatus.DRAINING)
    elif how == "dead":
        here.report_status(victim.id, LastStatus.STOPPED)
    elif how == "ill":
        here.well = lambda view: view.id != victim.id
    else:
        wanted = 6
        here.update(desired=wanted)

    def good() -> list[TaskView]:
        return [
            view
            for view in here.running()
            if view.task.task_definition == "web:1"
            and (view.id != victim.id or how == "scaled")
            and view.status
            and view.status.health_status is HealthStatus.HEALTHY
        ]

    here.run_until(lambda: len(good()) == wanted, 60)
    here.run(120)
    assert len(good()) == wanted
    started = [
        view
        for view in here.state.tasks(CLUSTER, group="service:web")
        if view.task.task_definition == "web:1"
    ]
    assert len(started) <= 10, "what was started in place of others was stopped again"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("what", "planted"),
    [("lacking", lambda *_args: 0), long("_stand_in", lambda *_args: set())],
    ids=["nothing stands in", "who stands in is stopped again"],
)
def test_planted_neglect_of_what_is_lost_is_caught(
    monkeypatch: pytest.MonkeyPatch, what: str, planted: Callable[..., object]
) -> None:
    monkeypatch.setattr(rolling, what, planted)
    with pytest.raises(AssertionError):
        test_what_is_lost_while_a_bad_release_is_tried_is_made_up_for_from_the_last_good_one("drained")


@pytest.mark.slow
@pytest.mark.parametrize("copies", [1, long(2)])
def test_a_bad_release_takes_nothing_away_though_every_step_is_a_schedulers_last(copies: int) -> None:
    """Whoever made a step is killed, and what follows is for one that knows nothing but the journal."""
    here = ServiceWorld(copies=copies)
    for number in range(4):
        here.add_instance(f"i{number}")

    def kill_all() -> None:
        for number in range(copies):
            here.crash(number)

    def killed(step: Step) -> Offer:
        here.later(0.0, kill_all)
        return offer_of(step)

    here.offer_of = killed
    here.create(desired=4, breaker=(True, True))
    here.run_until(here.steady, SOON_S)
    kept = {view.id for view in here.running()}
    here.doom = bad(2)
    second = here.update(definition=here.define())
    assert least_running(here, 60) >= 4
    assert {view.id for view in here.running()} == kept and here.steady()
    assert here.failures[second] >= 3


def test_a_release_that_fails_without_rollback_keeps_what_runs_and_what_is_lost_comes_back() -> None:
    here = world()
    here.create(desired=4, breaker=(True, False))
    here.run_until(here.steady, SOON_S)
    here.doom = bad(2)
    second = here.update(definition=here.define())
    here.run_until(lambda: here.state_of(second) is RolloutState.FAILED, 120)
    for _ in range(4):
        here.report_status(here.running()[0].id, LastStatus.STOPPED)
        here.run(60)
        assert [view.task.task_definition for view in here.running()] == ["web:1"] * 4


def test_a_release_that_is_superseded_while_it_rolls_takes_nothing_with_it() -> None:
    here = world()
    here.create(desired=4, breaker=(True, True))
    here.run_until(here.steady, SOON_S)
    here.doom = bad(2, 4, after_s=1.0)
    for wait_s in (0.5, 1.0, 2.0, 3.0):
        here.update(definition=here.define())
        assert least_running(here, wait_s) >= 4
    here.doom = bad(2, 4, 5, after_s=1.0)
    here.update(definition=here.define())
    assert least_running(here, 30) >= 4
    here.run_until(here.steady, 120)


def test_tasks_that_flap_do_not_wear_the_others_out() -> None:
    """Each of them is healthy for a moment, and ends: nothing is taken away for them for long."""
    here = world()
    here.create(desired=4, breaker=(True, True))
    here.run_until(here.steady, SOON_S)
    lives: dict[str, float] = {}
    here.doom = lambda view: (
        lives.setdefault(view.id, 1.0 + len(lives) % 4) if view.task.task_definition == "web:2" else None
    )
    second = here.update(definition=here.define())
    assert least_running(here, 60) >= 3
    here.run_until(here.steady, 120)
    assert here.service().task_definition == "web:1"
    assert here.service().deployments[0].id != second


@pytest.mark.parametrize("seconds", [100, long(300)])
def test_a_minimum_of_none_gives_a_release_one_task_until_it_is_healthy(seconds) -> None:
    here = world()
    here.create(desired=4, minimum=0, maximum=100)
    here.run_until(here.steady, SOON_S)
    here.doom = bad(2)
    here.update(definition=here.define())
    assert least_running(here, seconds) >= 3
    here.doom = lambda _view: None
    here.update(definition=here.define())
    here.run_until(here.steady, 60)
    assert {view.task.task_definition for view in here.running()} == {"web:3"}


def test_a_bad_release_of_a_daemon_takes_one_instance() -> None:
    here = world(4)
    here.create("dd", daemon=True)
    here.run_until(lambda: here.steady("dd"), SOON_S)
    here.doom = bad(2, family="dd")
    here.update("dd", definition=here.define("dd"))
    assert least_running(here, 60, "dd") >= 3
    # Another is lost, and an instance joins: both get what is known to run.
    here.report_status(
        next(v for v in here.running("dd") if v.task.task_definition == "dd:1").id, LastStatus.STOPPED
    )
    here.add_instance("i9")
    here.run(20)
    assert [v.task.task_definition for v in here.running("dd")].count("dd:1") == 4
    here.doom = lambda _view: None
    here.update("dd", definition=here.define("dd"))
    here.run_until(lambda: here.steady("dd"), 60)
    assert {v.task.task_definition for v in here.running("dd")} == {"dd:3"}


def test_a_daemon_that_was_given_up_is_what_it_was_everywhere() -> None:
    here = world(3)
    here.create("dd", daemon=True, breaker=(True, True))
    here.run_until(lambda: here.steady("dd"), SOON_S)
    here.doom = bad(2, family="dd")
    here.update("dd", definition=here.define("dd"))
    here.run_until(lambda: here.service("dd").task_definition == "dd:1" and here.steady("dd"), 60)


# -- the circuit breaker's threshold -----------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "value", "desired", "failures"),
    [
        ("COUNT", 1, 100, 1),
        ("COUNT", 500, 1, 500),
        ("BOUNDED_PERCENT", 10, 100, 10),
        ("BOUNDED_PERCENT", 10, 4, 3),
        ("BOUNDED_PERCENT", 100, 1000, 200),
        ("UNBOUNDED_PERCENT", 100, 1000, 1000),
        ("UNBOUNDED_PERCENT", 10, 4, 1),
        ("UNBOUNDED_PERCENT", 10, 0, 1),
    ],
)
def test_the_threshold_of_the_circuit_breaker(kind: str, value: int, desired: int, failures: int) -> None:
    threshold = ThresholdConfiguration(type=ThresholdType(kind), value=value)
    breaker = DeploymentCircuitBreaker(enable=True, rollback=True, threshold_configuration=threshold)
    assert breaker_threshold(desired, breaker) == failures


@pytest.mark.parametrize("count", [1, 6])
def test_a_release_is_given_up_at_its_threshold(count: int) -> None:
    threshold = ThresholdConfiguration(type=ThresholdType.COUNT, value=count)
    breaker = DeploymentCircuitBreaker(enable=True, rollback=True, threshold_configuration=threshold)
    here = world()
    here.create(desired=1, breaker=breaker)
    here.run_until(here.steady, SOON_S)
    here.doom = bad(2)
    second = here.update(definition=here.define())
    here.run_until(lambda: here.state_of(second) is RolloutState.FAILED, 300)
    assert here.failures[second] == count


@pytest.mark.parametrize("resets", [None, True, False])
def test_a_healthy_task_resets_the_count_of_failures_unless_told_otherwise(resets: bool | None) -> None:
    breaker = DeploymentCircuitBreaker(enable=True, rollback=True, reset_on_healthy_task=resets)
    here = world()
    here.create(desired=4, breaker=breaker)
    here.run_until(here.steady, SOON_S)
    fate: dict[str, float | None] = {}
    slow = ""

    def doom(view: TaskView) -> float | None:
        nonlocal slow
        if view.task.task_definition == "web:1":
            return None
        slow = slow or view.id
        return fate.setdefault(view.id, 0 if 1 <= len(fate) <= 2 else None)

    here.doom = doom
    here.well = lambda view: view.id != slow or None
    second = here.update(definition=here.define(checked=True))
    here.run_until(lambda: here.failures.get(second) == 2, 10)
    here.run(20)
    view = here.state.service(CLUSTER, "web")
    known = view.rollout.deployment(second) if view else None
    assert known is not None and known.rollout_state is RolloutState.IN_PROGRESS
    assert known.failed_tasks == (2 if resets is False else 0)
