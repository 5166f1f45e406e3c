"""Services in storms: three copies of the scheduler that lag, crash and collide; agents that are slow,
lost and back; tasks that fail; people who update, scale, drain and stop. After every accepted step its
bounds are checked (``within_bounds``), and when the storm is over every service becomes what it should be.
The same storms catch bugs that are planted."""

import random
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import cache
from typing import Any

import pytest

from cluster import keys
from cluster.records import InstanceStatus, RolloutState, Service
from cluster.state import ClusterState, TaskView
from journal.offers import Offer
from schedulers.service import bounds, reconcile, rolling
from schedulers.service.offer import offer_of
from schedulers.service.reconcile import Step
from schedulers.service.rolling import Goal, Member, Phase
from schedulers.service.rollout import Progress
from schedulers.service.view import tasks_of
from tests.harness.sets import in_ci, long
from tests.schedulers.service_world import CLUSTER, ServiceWorld

pytestmark = pytest.mark.slow

STORM_S = 150.0
CALM_S = 3000.0
"""Longer than the longest delay between retries of what kept failing."""


def storm(seed: int, here: ServiceWorld | None = None) -> ServiceWorld:
    """Let a storm go over some services, and wait until all of them are steady again."""
    rng = random.Random(f"storm {seed}")
    here = here or ServiceWorld(seed, copies=3, slow_s=rng.choice([0.5, 3.0, 10.0]))
    for number in range(rng.randint(3, 7)):
        here.add_instance(f"i{number}", zone=rng.choice("abc"), cpu=rng.choice([450, 1050]))
    breaker = rng.choice([None, (True, True)])
    low, high = rng.choice([(100, 200), (50, 100), (0, 100), (75, 150), (50, 200)])
    checked = rng.random() < 0.5
    grace = rng.choice([None, 20])
    here.create(
        "web",
        desired=rng.randint(1, 8),
        minimum=low,
        maximum=high,
        breaker=breaker,
        definition=here.define(checked=checked),
        health_grace_s=grace,
    )
    here.create("dd", daemon=True, definition=here.define("dd", cpu=50))
    bad = rng.choice([0.0, 0.1, 0.5])
    rage = True

    @cache
    def fate(task: str) -> float | None:
        mine = random.Random(f"{seed} {task}")
        return mine.choice([0.0, 1.0, 90.0]) if mine.random() < bad else None

    @cache
    def is_weak(task: str) -> bool:
        return random.Random(f"well {seed} {task}").random() < bad / 2

    def doom(view: TaskView) -> float | None:
        return fate(view.id) if rage else None

    def well(view: TaskView) -> bool:
        """Something that all depend on fails now and then; some tasks are ill by themselves."""
        return not rage or (here.time % 50 > 15 and not is_weak(view.id))

    here.doom, here.well = doom, well
    end = here.time + STORM_S
    while here.time < end:
        here.run(rng.uniform(0, 15))
        _act(here, rng, checked)
    rage = False
    for name, instance in sorted(here.instances.items()):
        if not instance.up:
            here.connect(name)
        view = here.state.instance(CLUSTER, name)
        if view is not None and view.status is InstanceStatus.DRAINING:
            here.set_status(name, InstanceStatus.ACTIVE)
    here.add_instance("spare", cpu=5000, memory=5000)
    if here.state_of(here.service().deployments[0].id) is RolloutState.FAILED:
        here.update(definition=here.define(checked=checked))
    everywhere = sum(v.status is InstanceStatus.ACTIVE for v in here.state.instances(CLUSTER))
    here.run_until(
        lambda: here.steady("web") and here.steady("dd") and len(here.running("dd")) == everywhere, CALM_S
    )
    return here


def _act(here: ServiceWorld, rng: random.Random, checked: bool) -> None:
    name = rng.choice(sorted(here.instances))
    match rng.randrange(8):
        case 0:
            here.update(desired=rng.randint(0, 8))
        case 1:
            here.update(definition=here.define(checked=checked))
        case 2:
            here.update("dd", definition=here.define("dd", cpu=50))
        case 3:
            if here.instances[name].up:
                here.disconnect(name)
                here.later(
                    rng.uniform(1, 60), lambda: None if here.instances[name].up else here.connect(name)
                )
        case 4:
            view = here.state.instance(CLUSTER, name)
            drains = view is not None and view.status is InstanceStatus.DRAINING
            here.set_status(name, InstanceStatus.ACTIVE if drains else InstanceStatus.DRAINING)
        case 5:
            here.crash(rng.randrange(len(here.copies)))
        case _:
            pass


@pytest.mark.parametrize("seed", in_ci(1, [1, 0, *range(2, 20)]))
def test_bounds_hold_in_any_storm_and_calm_makes_every_service_steady(seed: int) -> None:
    here = storm(seed)
    assert here.steps
    if seed == 1:
        assert len(here.rejected) > 20, "the copies never collided: the storms show nothing"
    running = here.running("web")
    assert len(running) == here.service().desired_count
    per_instance = Counter(view.instance for view in here.running("dd"))
    active = [i.id for i in here.state.instances(CLUSTER) if i.status is InstanceStatus.ACTIVE]
    assert per_instance == Counter(active)
    # The journal's own books: what is claimed is what tasks hold, on every instance.
    for view in here.state.instances(CLUSTER):
        assert view.registration is not None and view.capacity is not None
        held = here.state.claimed(CLUSTER, view.id)
        assert held.cpu + view.capacity.record.cpu == view.registration.record.cpu
        assert view.capacity.record.cpu >= 0
    # Calm is calm: once the last doomed task has died and was replaced, nobody writes any more.
    here.run(95)
    here.run_until(lambda: here.steady("web") and here.steady("dd"), CALM_S)
    revision = here.state.revision
    here.run(300 if seed % 5 == 0 else 30)
    assert here.state.revision == revision


@pytest.mark.parametrize("seed", [0, long(1)])
def test_failures_are_counted_once_whoever_counts_them(seed) -> None:
    here = ServiceWorld(seed, copies=3)
    for number in range(4):
        here.add_instance(f"i{number}")
    here.doom = lambda _view: 0
    deployment = here.create(desired=3)
    for _ in range(20):
        here.run(10)
        here.crash(here.rng.randrange(3))
    here.run(60)
    view = here.state.service(CLUSTER, "web")
    known = view.rollout.deployment(deployment) if view else None
    assert known is not None and known.failed_tasks == here.failures[deployment] > 6


# -- planted bugs --------------------------------------------------------------------------------


def unguarded(step: Step) -> Offer:
    """An offer that does not stand on the service's index and rollout: the last writer wins."""
    offer = offer_of(step)
    own = keys.service(CLUSTER, step.before.name)
    return offer._replace(
        ranges=tuple(pair for pair in offer.ranges if not pair[0].startswith(own)),
        expect=tuple((key, revision) for key, revision in offer.expect if not key.startswith(own)),
        reads=tuple(key for key in offer.reads if not key.startswith(own)),
    )


def caught(seeds: range, plant: Callable[[ServiceWorld], None]) -> Iterator[str]:
    for seed in seeds:
        here = ServiceWorld(seed, copies=3)
        plant(here)
        try:
            storm(seed, here)
        except AssertionError as error:
            yield str(error).splitlines()[0]


def test_planted_steps_that_stand_on_nothing_are_caught() -> None:
    def plant(here: ServiceWorld) -> None:
        here.offer_of = unguarded

    assert any("are wanted" in text or "the maximum is" in text for text in caught(range(4), plant))


@pytest.mark.parametrize(
    ("bound", "planted", "percents", "text"),
    [
        ("minimum_healthy", lambda d, p: d * p // 100, (50, 100), "the minimum is 2"),
        ("maximum_live", lambda d, p: -(-d * p // 100), (100, 150), "the maximum is 4"),
    ],
)
def test_planted_rounding_is_caught(
    monkeypatch: pytest.MonkeyPatch,
    bound: str,
    planted: Callable[[int, int], int],
    percents: tuple[int, int],
    text: str,
) -> None:
    monkeypatch.setattr(f"schedulers.service.view.{bound}", planted)
    here = ServiceWorld(0)
    for number in range(3):
        here.add_instance(f"i{number}")
    here.create(desired=3, minimum=percents[0], maximum=percents[1])
    here.run_until(here.steady, 30)
    here.update(definition=here.define())
    with pytest.raises(AssertionError, match=text):
        here.run_until(here.steady, 120)


def test_planted_replacement_without_grace_for_who_stops_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tasks that are stopping still take up room."""

    def careless(members: list[rolling.Member], goal: rolling.Goal) -> rolling.Starts:
        return rolling.starts([member for member in members if member.active], goal)

    monkeypatch.setattr(reconcile, "starts", careless)
    assert any("the maximum is" in text for text in caught(range(8), lambda _here: None))


def test_planted_haste_is_caught() -> None:
    """Whoever takes a task for healthy as soon as it runs gives up others for it."""

    def plant(here: ServiceWorld) -> None:
        here.healthy_after_s = 10.0
        here.reconcile = lambda *args, **options: reconcile.reconcile(
            *args, **{**options, "healthy_after_s": 0.0}
        )

    assert any("healthy tasks are left, the minimum is" in text for text in caught(range(8, 18), plant))


def test_planted_purges_of_the_ill_are_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    def purge(members: Sequence[Member], goal: Goal, short: int, **options: Any) -> list[Member]:
        ill = [member for member in members if member.phase is Phase.UNHEALTHY]
        return ill or rolling.stops(members, goal, short, **options)

    monkeypatch.setattr(reconcile, "stops", purge)
    assert any("ill tasks are stopped at once" in text for text in caught(range(7, 16), lambda _here: None))


def test_planted_impatience_with_the_ill_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:

    def impatient(state: ClusterState, cluster: str, service: Service, *args: Any, **options: Any) -> Any:
        return tasks_of(
            state, cluster, replace(service, health_check_grace_period_seconds=0), *args, **options
        )

    monkeypatch.setattr(reconcile, "tasks_of", impatient)
    assert any("s of grace" in text for text in caught(range(10, 20), lambda _here: None))


def test_planted_forgetful_counting_never_breaks_the_circuit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Where ends are not remembered, one failure is counted again and again."""

    class Forgetful(Progress):
        def rollout(self):
            return replace(super().rollout(), counted_to=0)

    monkeypatch.setattr(reconcile, "Progress", Forgetful)
    here = ServiceWorld(0)
    here.add_instance("i0")
    fails = iter([0])
    here.doom = lambda _view: next(fails, None)
    deployment = here.create(desired=2)
    here.run(bounds.SHORT_RUN_S)
    view = here.state.service(CLUSTER, "web")
    known = view.rollout.deployment(deployment) if view else None
    assert known is not None and known.failed_tasks > here.failures[deployment] == 1
