"""Blue/green, canary and linear releases, step by step."""

import random
from collections import Counter
from dataclasses import replace

import pytest

from balancer.counts import Counts
from balancer.shifts import Shifts
from cluster import keys, offers
from cluster.deployments import steering
from cluster.network.shifts import Split, with_split
from cluster.records import Action, BalancerProcess, ForwardTo, Listener, RolloutState
from cluster.records.staging import WHOLE, Pause, Shift, Stage, Staging
from cluster.state.stages import present_step, shifted_to, steps_of
from journal.offers import Delete, Offer, Put
from schedulers.service.reconcile import reconcile
from schedulers.service.staging import is_clearly_worse
from tests.harness.sets import in_ci
from tests.schedulers.service_world import CLUSTER, ServiceWorld


def view(world):
    return world.state.service(CLUSTER, "web")


def staged(seed=0, **staging):
    """Return a world in which such a release has just been asked for, and the old and new deployment."""
    world = ServiceWorld(seed, copies=2)
    for number in range(4):
        world.add_instance(f"i{number}")
    old = world.create(desired=2)
    world.run_until(lambda: view(world).rollout.steady, 120)
    before, definition = view(world), world.define()
    new = replace(world._deployment(definition), staging=Staging(**staging))
    service = replace(before.service, task_definition=definition, deployments=(new, before.service.primary))
    world.must(offers.change_service(CLUSTER, before.service, service, before.desired.revision))
    return world, old, new.id


def running(world):
    return Counter(task.task.started_by for task in world.running())


def until_share(world, share):
    world.run_until(lambda: (step := present_step(view(world))) and step.share == share, 400)
    return world.now


@pytest.mark.parametrize("seed", in_ci(1, range(4)))
def test_a_linear_release_takes_its_time_at_each_step_and_the_old_tasks_stay_for_the_bake(seed):
    world, old, new = staged(seed, shares=(400, 800), step_s=100.0, bake_s=200.0)
    first, second, last = (until_share(world, share) for share in (400, 800, WHOLE))
    assert 95 < second - first < 110 and 95 < last - second < 110
    world.run(190)
    assert running(world) == {old: 2, new: 2}
    world.run_until(lambda: running(world) == {new: 2}, 60)


@pytest.mark.parametrize("is_promoted", [False, True])
def test_a_canary_waits_for_a_person(is_promoted):
    world, old, new = staged(shares=(100,))
    stayed = {task.id for task in world.running()}
    world.run(3000)
    assert present_step(view(world)).share == 100 and running(world) == {old: 2, new: 2}
    world.must(steering.promote(view(world)) if is_promoted else steering.give_up(view(world), world.now))
    world.run_until(lambda: running(world) == {new if is_promoted else old: 2}, 60)
    assert is_promoted or {task.id for task in world.running()} == stayed


@pytest.mark.parametrize("continues", [False, True])
def test_a_pause_ends_as_its_timeout_says(continues):
    world, old, new = staged(pauses=(Pause(stage=Stage.PRE_SCALE_UP, timeout_s=300, continues=continues),))
    world.run(290)
    assert running(world) == {old: 2}
    world.run(200)
    assert running(world) == {new if continues else old: 2}
    assert (
        view(world).rollout.deployment(view(world).service.primary.id).rollout_state is RolloutState.COMPLETED
    )


def test_a_hook_pauses_before_each_shift_with_the_share_that_it_had():
    pause = Pause(stage=Stage.PRE_PRODUCTION_TRAFFIC_SHIFT, timeout_s=1)
    steps = steps_of(Staging(shares=(300, 600), pauses=(pause,)))
    assert [step.share for step in steps if step.pause] == [0, 300, 600]


@pytest.mark.parametrize(
    ("new", "old", "is_worse"),
    [
        ((5, 10), (0, 100), True),
        ((4, 4), (0, 1000), False),
        ((50, 50), (0, 0), False),
        ((5, 10), (0, 10), False),
        ((15_000, 100_000), (10_000, 100_000), False),
        ((500, 100_000), (10, 100_000), False),
        ((100, 100), (900, 900), False),
    ],
    ids=["plain", "few", "alone", "chance", "less than twice", "a trifle", "a shared outage"],
)
def test_when_a_release_is_clearly_worse(new, old, is_worse):
    counts = Shift(new_errors=new[0], new_requests=new[1], old_errors=old[0], old_requests=old[1])
    assert is_clearly_worse(counts) is is_worse


def test_a_release_as_bad_as_the_old_one_is_hardly_ever_rolled_back_however_often_it_is_judged():
    rng, rolled_back = random.Random(1), 0
    for _ in range(200):
        errors = Counter()
        for looks in range(1, 60):
            errors.update(release for release in ["new"] * 3 + ["old"] * 27 if rng.random() < 0.05)
            counts = Shift(
                new_errors=errors["new"],
                new_requests=3 * looks,
                old_errors=errors["old"],
                old_requests=27 * looks,
            )
            if is_clearly_worse(counts):
                rolled_back += 1
                break
    assert rolled_back <= 2


def test_a_canary_gets_its_share_of_its_own_group_only():
    forward = ForwardTo(group="web", weight=3), ForwardTo(group="other", weight=1)
    listener = Listener(
        id="l", balancer="b", port=80, default_actions=(Action(type="forward", forward=forward),)
    )
    [action] = with_split(listener, Split("web", "web_next", "d", 100, True, "")).default_actions
    assert {to.group: to.weight for to in action.forward} == {"web_next": 300, "web": 2700, "other": 1000}


def test_the_old_tasks_outlast_a_promotion_for_those_who_call_by_name():
    world, old, new = staged(shares=(100,))
    until_share(world, 100)
    before = view(world)
    named = replace(before.service, extra={"serviceConnectConfiguration": {"enabled": True}})
    world.must(offers.change_service(CLUSTER, before.service, named, before.desired.revision))
    world.must(steering.promote(view(world)))
    world.run(12)
    assert running(world) == {old: 2, new: 2} and present_step(view(world)).share == WHOLE
    world.run_until(lambda: running(world) == {new: 2}, 30)


@pytest.mark.parametrize("seed", in_ci(1, range(3)))
def test_a_release_during_the_bake_time_does_not_bring_the_one_before_back(seed):
    world, _, green = staged(seed, bake_s=900.0)
    until_share(world, WHOLE)
    before, serving = view(world), {task.id for task in world.running() if task.task.started_by == green}
    third = replace(world._deployment(world.define()), staging=Staging(shares=(100,)))
    service = replace(before.service, deployments=(third, *before.service.deployments))
    world.must(offers.change_service(CLUSTER, before.service, service, before.desired.revision))
    assert shifted_to(view(world))[0].id == green
    world.run_until(lambda: shifted_to(view(world))[0].id == third.id, 60)
    assert {task.id for task in world.running() if not task.is_to_stop} == serving
    until_share(world, 100)
    world.must(steering.give_up(view(world), world.now))
    world.run_until(lambda: {task.id for task in world.running()} == serving and world.steady(), 60)


def test_a_timed_canary_waits_while_no_balancer_serves(monkeypatch):
    monkeypatch.setattr("schedulers.service.staging._is_balanced", lambda _making: True)
    world, *_ = staged(shares=(100,), step_s=100.0, bake_s=100.0)
    until_share(world, 100)
    key = keys.balancer_process("a")
    world.must(Offer((Put(key, BalancerProcess(serves=False).pack()),)))
    world.run(150)
    assert present_step(view(world)).share == 100
    world.must(Offer((Delete(key),)))
    until_share(world, WHOLE)


@pytest.mark.parametrize("outage_s", [0, 60])
def test_an_outage_does_not_count_towards_a_steps_time(outage_s):
    world, *_ = staged(shares=(100,), step_s=100.0, bake_s=100.0)
    now = until_share(world, 100) + 120
    step = reconcile(
        world.state,
        CLUSTER,
        "web",
        lost=lambda _instance: False,
        now=now,
        rng=world.rng,
        patient_deadline=lambda since, wait_s: since + wait_s + outage_s,
    )
    assert step.empty == bool(outage_s)


def test_a_timed_canary_lasts_until_a_balancer_has_counted_for_its_time(monkeypatch):
    monkeypatch.setattr("schedulers.service.staging._is_balanced", lambda _making: True)
    world, _, new = staged(shares=(100,), step_s=60.0, bake_s=100.0)
    until_share(world, 100)
    shifts = Shifts()
    shifts.served = [Split("old", "new", new, 100, True, "")]
    for without_targets in ([], ["new"], []):
        assert present_step(view(world)).share == 100
        shifts.pass_time(world.now, without_targets)
        report = BalancerProcess(serves=True, shifts=shifts.report({}))
        world.must(Offer((Put(keys.balancer_process("a"), report.pack()),)))
        world.run(70)
    assert present_step(view(world)).share == WHOLE


def test_the_errors_of_an_old_release_without_targets_do_not_excuse_a_canary():
    shifts = Shifts()
    shifts.served = [Split("old", "new", "d", 100, True, "")]
    shifts.report({})
    shifts.report({"old": Counts(requests=100)})
    shifts.pass_time(10, ["old"])
    totals = {"old": Counts(requests=1_000, own_5xx=900), "new": Counts(requests=100, target_5xx=100)}
    assert is_clearly_worse(shifts.report(totals)["d"])
