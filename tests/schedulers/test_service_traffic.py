"""The order that makes updates lossless, in storms that catch a bug planted in each of its rules."""

import random
import re

import pytest

from agent.decide.traffic import Traffic
from balancer.holds import Holds, releases
from cluster.records import InstanceStatus, LastStatus, RolloutState
from synod.api.stream.actions import action
from tests.harness.sets import in_ci
from tests.schedulers.balanced_world import ARN, DELAY_S
from tests.support.schedulers.traffic import settled


def storm(seed):
    rng, here = random.Random(seed), settled(seed, copies=2)
    for _ in range(30):
        name, running = rng.choice("ab"), sorted(here.running(), key=lambda view: view.task.created_at)
        match rng.randrange(7):
            case 0:
                here.update(definition=here.define())
            case 1:
                here.update(desired=rng.randint(1, 5))
            case 2 if running:
                here.stop_task(running[-1])
            case 3 if running:
                here.report_status(rng.choice(running).id, LastStatus.STOPPED)
            case 4:
                here.set_status("i0", rng.choice([InstanceStatus.DRAINING, InstanceStatus.ACTIVE]))
            case _:
                here.set_alive(name, not here.proxies[name].is_alive)
        here.run(rng.choice([1, 1, 12]))
    for name in "ab":
        here.set_alive(name, True)
    here.run_until(here.steady, 600)
    here.run(30)
    return here


def told(here, what):
    return sum(int(count) for event in here.events() for count in re.findall(rf"\) {what} (\d+) ", event))


@pytest.mark.slow
@pytest.mark.parametrize("seed", in_ci(1, range(5)))
def test_nothing_is_lost_in_a_storm_and_calm_leaves_only_what_runs(seed):
    here = storm(seed)
    for name, proxy in here.proxies.items():
        assert {slot.address for slot in proxy.slots if slot.is_open} == here.listening.keys()
        assert len(here.state.holds[name]) == here.service().desired_count


def test_registration_and_draining_are_told_once_whoever_stops_a_task():
    here = settled(copies=3)
    here.update(definition=here.define())
    here.run_until(here.steady, 90)
    here.stop_task(here.running()[0])
    here.run(40)
    assert [
        told(here, what) for what in ("registered", "deregistered", "has begun draining connections on")
    ] == [7, 4, 4]
    assert f"(service web) deregistered 1 targets in (target-group {ARN})" in here.events()
    names = {detail["eventName"] for detail in map(action, here.events()) if detail}
    assert names >= {f"SERVICE_TARGETS_{what}" for what in ("REGISTERED", "DEREGISTERED", "DRAINING")}


def test_a_release_that_never_answers_is_rolled_back_after_its_grace():
    here = settled(breaker=(True, True), health_grace_s=60)
    old = {view.id for view in here.running()}
    here.broken.add(bad := here.define())
    deployment = here.update(definition=bad)
    here.run(55)
    assert len(here.running()) == 6 and not any("health checks" in event for event in here.events())
    here.run_until(lambda: here.state_of(deployment) is RolloutState.FAILED, 600)
    here.run_until(here.steady, 120)
    assert {view.id for view in here.running()} == old
    reasons = {stop.reason for step in here.steps for stop in step.stops}
    assert f"Task failed ELB health checks in (target-group {ARN})" in reasons


def test_a_deployment_waits_while_only_the_haproxies_of_dead_balancers_serve():
    here = settled()
    for name in "ab":
        here.set_alive(name, False)
    here.update(definition=here.define())
    here.run(3 * DELAY_S)
    assert len(here.running()) == 6
    here.set_alive("a", True)
    assert not isinstance(here.offer(next(releases(here.state, "a"))), int), "a living one is not forgotten"
    here.proxies["b"].slots = []
    here.must(next(releases(here.state, "b")))
    assert here.run_until(here.steady, 60) < DELAY_S


def _unguarded(holds, see, busy, offers=Holds.offers):
    return (offer._replace(reads=()) for offer in offers(holds, see, busy))


def _hasty(holds, see, _busy, offers=Holds.offers):
    return offers(holds, see, set())


def _eager(holds, *arguments, init=Holds.__init__):
    init(holds, *arguments)
    holds.admitted = holds.wanted


@pytest.mark.long
@pytest.mark.parametrize(
    ("planted", "caught"),
    [
        (("schedulers.service.view.health_of", lambda *_: {}), "too few answer"),
        ((Traffic, "draining", lambda *_: {}), "stopped before it had drained"),
        ((Traffic, "held_ports", lambda _: {}), "given a port to which a balancer sends"),
        ((Holds, "offers", _hasty), "stopped before it had drained|given a port"),
        ((Holds, "offers", _unguarded), "a hold came too late"),
        ((Holds, "__init__", _eager), "sends without a hold"),
    ],
)
def test_a_planted_bug_is_caught(monkeypatch, planted, caught):
    monkeypatch.setattr(*planted)
    with pytest.raises(AssertionError, match=caught):
        for seed in range(8):
            storm(seed)
