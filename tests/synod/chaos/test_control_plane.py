"""Fault injection on the control plane: a short run of ``python -m tests.chaos.control`` with real
processes, and tests that its checkers detect injected anomalies."""

import itertools
import random
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.offers.tasks import stopping
from cluster.records import ConstraintType, LastStatus, PlacementConstraint, StopCode
from journal.commits import Commit
from schedulers.service import zones
from tests.chaos import control, kills
from tests.chaos.control import ControlChaos, Report
from tests.chaos.invariants import WEB_TASKS, Broken, check_history, check_requests
from tests.chaos.traffic import Outcome, Route
from tests.chaos.zones import REASON, ZONE
from tests.harness.sets import in_ci
from tests.schedulers.service_world import ServiceWorld, within_bounds


def has_seen_enough(report: Report) -> bool:
    harm = report.harm
    has_harmed_mesos = bool(harm["mesos"] + harm["mesos pause"] and harm["framework"])
    return report.updates >= 4 and harm.total() >= 10 and has_harmed_mesos


@pytest.mark.slow
@pytest.mark.parametrize(
    ("agents", "schedulers", "harm_s"),
    in_ci(1, [(len(control.ZONES), 2, 10), (kills.AGENTS, kills.SCHEDULERS, 25)]),
)
def test_tasks_are_unaffected_by_kills_of_control_plane_processes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, agents: int, schedulers: int, harm_s: float
) -> None:
    for module in (control, kills):
        monkeypatch.setattr(module, "AGENTS", agents)
        monkeypatch.setattr(module, "SCHEDULERS", schedulers)
    chaos = ControlChaos(tmp_path, seed=3)
    try:
        chaos.start()
        chaos.run(harm_s)
        while not has_seen_enough(chaos.report):  # a busy machine injects fewer faults in that time
            chaos.run(harm_s / 2)
        report = chaos.judge()
    finally:
        chaos.stop()
    assert report.requests
    assert report.attempts["SUCCEEDED"] and report.attempts["FAILED"], report.attempts
    assert report.frameworks.acknowledged and report.frameworks.removed
    assert report.started >= 2 * WEB_TASKS


# -- injected anomalies -----------------------------------------------------------------------


@pytest.fixture
def valid_history() -> Iterator[Sequence[Commit]]:
    """A valid history of the service ``web`` in the cluster ``default``."""
    yield history(ServiceWorld(0, cluster="default"))


def history(here: ServiceWorld) -> Sequence[Commit]:
    for number in range(3):
        here.add_instance(f"i{number}")
    here.create("web", desired=WEB_TASKS)
    here.run_until(here.steady, 30)
    here.update(definition=here.define())
    here.run_until(here.steady, 60)
    return here.commits


def test_valid_service_history_passes(valid_history: Sequence[Commit]) -> None:
    check_history(valid_history)


def test_unexpected_task_exit_is_detected() -> None:
    world = ServiceWorld(0, cluster="default")
    history(world)
    world.report_status(world.running()[0].id, LastStatus.STOPPED)
    with pytest.raises(Broken, match=r"\d healthy tasks of web, the minimum is 6"):
        check_history(world.commits)


def test_task_replaced_after_its_agent_disconnected_is_reported_as_stopped_by_a_fault() -> None:
    world = ServiceWorld(0, cluster="default")
    world.add_instance("i0")
    world.create("worker", desired=1)
    world.run_until(lambda: world.steady("worker"), 30)
    world.add_instance("i1")  # tasks are abandoned only while some agent is connected
    world.disconnect("i0")
    world.run(60)
    world.connect("i0")
    world.run(60)
    with pytest.raises(Broken, match="was stopped by a fault: Container instance i0 is gone"):
        check_history(world.commits)


def test_placement_that_claims_no_capacity_is_detected(valid_history: Sequence[Commit]) -> None:
    """Remove the capacity update from one placement's commit."""
    spoiled = []
    first = itertools.count()
    for commit in valid_history:
        if commit.label.startswith("service web: start") and next(first) == 0:
            changes = tuple(change for change in commit.changes if b"/capacity/" not in change.key)
            commit = commit._replace(changes=changes)
        spoiled.append(commit)
    with pytest.raises(Broken, match=r"left and .* claimed of"):
        check_history(spoiled)


def test_service_above_its_maximum_task_count_is_detected() -> None:
    world = ServiceWorld(0, cluster="default")
    for number in range(3):
        world.add_instance(f"i{number}", cpu=5000, memory=5000)
    world.create("web", desired=2 * WEB_TASKS + 1)
    world.run_until(world.steady, 30)
    with pytest.raises(Broken, match="13 tasks of web, the maximum is 12"):
        check_history(world.commits)


def moving(seed: int = 0) -> tuple[ServiceWorld, dict[str, str]]:
    """Return a simulated cluster whose service ``worker`` has begun to rebalance zones, and the moves."""
    world = ServiceWorld(seed, cluster="default", copies=2)
    world.checks.remove(within_bounds)  # it forbids surplus tasks in the primary deployment
    world.add_instance("a", zone="a", cpu=2000, memory=2000)
    world.create("worker", desired=4, availability_zone_rebalancing="ENABLED")
    world.run_until(lambda: world.steady("worker"), 60)
    world.add_instance("b", zone="b")
    world.run_until(lambda: world.steps[-1].rollout.moves, 120)
    return world, dict(world.steps[-1].rollout.moves)


def test_checker_accepts_and_counts_tasks_rebalanced_between_zones() -> None:
    world, _ = moving()
    world.run(60)
    assert check_history(world.commits) == 2


@pytest.mark.slow
@pytest.mark.parametrize("seed", in_ci(1, range(12)))
def test_checker_accepts_zone_rebalancing_during_service_updates_and_agent_disconnects(seed: int) -> None:
    (world, _), rng = moving(seed), random.Random(seed)
    for _ in range(4):
        world.disconnect(away := rng.choice("ab"))
        change = rng.choice([{}, {"definition": world.define()}, {"desired": rng.randint(1, 6)}])
        world.update("worker", **change)
        world.run(rng.uniform(0, 4))
        world.connect(away)
        world.run(rng.choice([0, 1, 5, 35]))
    world.run(60)
    check_history(world.commits)


@pytest.mark.parametrize(
    ("is_named", "problem"), [(True, "before its successor"), (False, "no move names it")]
)
def test_unjustified_stop_for_rebalancing_is_detected(is_named: bool, problem: str) -> None:
    world, moves = moving()
    task = next(view for view in world.running("worker") if (view.id in moves.values()) == is_named)
    world.must(stopping(task, StopCode.SERVICE_SCHEDULER_INITIATED, REASON, world.now))
    with pytest.raises(Broken, match=problem):
        check_history(world.commits)


def test_zone_move_that_does_not_improve_balance_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    def wrong_zone(service, _pool):
        only_a = PlacementConstraint(type=ConstraintType.MEMBER_OF, expression=f"attribute:{ZONE} == a")
        return replace(service, placement_constraints=(only_a,))

    monkeypatch.setattr(zones, "within_zones", wrong_zone)
    monkeypatch.setattr(zones, "settled_zone", lambda *_: "b")
    with pytest.raises(Broken, match="does not improve the balance"):
        check_history(moving()[0].commits)


def test_misrouted_or_hung_request_is_detected() -> None:
    good = Outcome(Route("127.0.0.1", 80, "web"), 0.0, 1.0, "web t1", "")
    check_requests([good])
    with pytest.raises(Broken, match="for web was answered by worker t2"):
        check_requests([good, good._replace(answer="worker t2")])
    with pytest.raises(Broken, match="1 of 2 requests failed or hung"):
        check_requests([good, good._replace(answer="", failure="TimeoutError")])
