"""The control plane under harm, with real processes: a short run of ``python -m synod.chaos.control``,
and its judges shown to catch what is planted for them."""

from __future__ import annotations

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
from synod.chaos import control, kills
from synod.chaos.control import WEB_TASKS, Broken, ControlChaos, Report, check_history, check_requests
from synod.chaos.traffic import Outcome, Route
from synod.chaos.zones import REASON, ZONE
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
def test_nothing_that_is_killed_is_noticed_by_the_tasks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, agents: int, schedulers: int, harm_s: float
) -> None:
    for module in (control, kills):
        monkeypatch.setattr(module, "AGENTS", agents)
        monkeypatch.setattr(module, "SCHEDULERS", schedulers)
    chaos = ControlChaos(tmp_path, seed=3)
    try:
        chaos.start()
        chaos.run(harm_s)
        while not has_seen_enough(chaos.report):  # a busy machine does less in that time
            chaos.run(harm_s / 2)
        report = chaos.judge()
    finally:
        chaos.stop()
    assert report.requests
    assert report.attempts["SUCCEEDED"] and report.attempts["FAILED"], report.attempts
    assert report.frameworks.acknowledged and report.frameworks.removed
    assert report.started >= 2 * WEB_TASKS


# -- planted ----------------------------------------------------------------------------------


@pytest.fixture
def told() -> Iterator[Sequence[Commit]]:
    """A history of a service ``web`` in cluster ``default``, which is as it should be."""
    yield history(ServiceWorld(0, cluster="default"))


def history(here: ServiceWorld) -> Sequence[Commit]:
    for number in range(3):
        here.add_instance(f"i{number}")
    here.create("web", desired=WEB_TASKS)
    here.run_until(here.steady, 30)
    here.update(definition=here.define())
    here.run_until(here.steady, 60)
    return here.history


def test_a_history_as_it_should_be_passes(told: Sequence[Commit]) -> None:
    check_history(told)


def test_a_task_that_ended_by_itself_is_found() -> None:
    here = ServiceWorld(0, cluster="default")
    history(here)
    here.report(here.running()[0].id, LastStatus.STOPPED)
    with pytest.raises(Broken, match=r"\d healthy tasks of web, the minimum is 6"):
        check_history(here.history)


def test_an_abandoned_task_is_found_as_stopped_by_a_fault() -> None:
    here = ServiceWorld(0, cluster="default")
    here.add_instance("i0")
    here.create("worker", desired=1)
    here.run_until(lambda: here.steady("worker"), 30)
    here.add_instance("i1")  # where nobody is connected, nobody's tasks are abandoned
    here.disconnect("i0")
    here.run(60)
    here.connect("i0")
    here.run(60)
    with pytest.raises(Broken, match="was stopped by a fault: Container instance i0 is gone"):
        check_history(here.history)


def test_one_capacity_claimed_twice_is_found(told: Sequence[Commit]) -> None:
    """A history from which the claims of one placement were taken out."""
    spoiled = []
    first = itertools.count()
    for commit in told:
        if commit.label.startswith("service web: start") and next(first) == 0:
            changes = tuple(change for change in commit.changes if b"/capacity/" not in change.key)
            commit = commit._replace(changes=changes)
        spoiled.append(commit)
    with pytest.raises(Broken, match=r"left and .* claimed of"):
        check_history(spoiled)


def test_more_tasks_than_the_maximum_are_found() -> None:
    here = ServiceWorld(0, cluster="default")
    for number in range(3):
        here.add_instance(f"i{number}", cpu=5000, memory=5000)
    here.create("web", desired=2 * WEB_TASKS + 1)
    here.run_until(here.steady, 30)
    with pytest.raises(Broken, match="13 tasks of web, the maximum is 12"):
        check_history(here.history)


def moving(seed: int = 0) -> tuple[ServiceWorld, dict[str, str]]:
    """Return a world in which ``worker`` has just begun to move to a second zone, and its moves."""
    here = ServiceWorld(seed, cluster="default", copies=2)
    here.checks.remove(within_bounds)  # which allows no more tasks of the primary than are desired
    here.add_instance("a", zone="a", cpu=2000, memory=2000)
    here.create("worker", desired=4, availability_zone_rebalancing="ENABLED")
    here.run_until(lambda: here.steady("worker"), 60)
    here.add_instance("b", zone="b")
    here.run_until(lambda: here.steps[-1].rollout.moves, 120)
    return here, dict(here.steps[-1].rollout.moves)


def test_moves_between_zones_pass_and_are_counted() -> None:
    here, _ = moving()
    here.run(60)
    assert check_history(here.history) == 2


@pytest.mark.slow
@pytest.mark.parametrize("seed", in_ci(1, range(12)))
def test_a_move_passes_whatever_the_chaos_does_meanwhile(seed: int) -> None:
    (here, _), rng = moving(seed), random.Random(seed)
    for _ in range(4):
        here.disconnect(away := rng.choice("ab"))
        change = rng.choice([{}, {"definition": here.define()}, {"desired": rng.randint(1, 6)}])
        here.update("worker", **change)
        here.run(rng.uniform(0, 4))
        here.connect(away)
        here.run(rng.choice([0, 1, 5, 35]))
    here.run(60)
    check_history(here.history)


@pytest.mark.parametrize(
    ("is_named", "problem"), [(True, "before its successor"), (False, "no move names it")]
)
def test_a_wrong_stop_for_rebalancing_is_found(is_named: bool, problem: str) -> None:
    here, moves = moving()
    task = next(it for it in here.running("worker") if (it.id in moves.values()) == is_named)
    here.must(stopping(task, StopCode.SERVICE_SCHEDULER_INITIATED, REASON, here.now))
    with pytest.raises(Broken, match=problem):
        check_history(here.history)


def test_a_move_that_evens_nothing_out_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def wrong_zone(service, _pool):
        only_a = PlacementConstraint(type=ConstraintType.MEMBER_OF, expression=f"attribute:{ZONE} == a")
        return replace(service, placement_constraints=(only_a,))

    monkeypatch.setattr(zones, "within_zones", wrong_zone)
    monkeypatch.setattr(zones, "settled_zone", lambda *_: "b")
    with pytest.raises(Broken, match="which is no more even"):
        check_history(moving()[0].history)


def test_a_request_that_went_astray_or_hung_is_found() -> None:
    good = Outcome(Route("127.0.0.1", 80, "web"), 0.0, 1.0, "web t1", "")
    check_requests([good])
    with pytest.raises(Broken, match="for web was answered by worker t2"):
        check_requests([good, good._replace(answer="worker t2")])
    with pytest.raises(Broken, match="1 of 2 requests failed or hung"):
        check_requests([good, good._replace(answer="", failure="TimeoutError")])
