"""A deployment runs one image digest, on machines that each resolve a moving tag by themselves."""

import itertools
from dataclasses import replace

import pytest

from cluster.records import LastStatus
from schedulers.service.images import WAIT_S_MAX
from schedulers.service.reconcile import reconcile
from tests.harness.sets import in_ci
from tests.schedulers.service_world import GRACE_S, ServiceWorld

DOCKER = {"com.amazonaws.ecs.capability.docker-remote-api.1.41": ""}


def moving_tag(seed: int = 0, attributes=DOCKER) -> ServiceWorld:
    """Return three machines at which every pull by tag gets another image."""
    here, pushes = ServiceWorld(seed, copies=3), itertools.count(1)
    here.attributes = attributes
    for number in range(3):
        here.add_instance(f"i{number}")
    here.pulled = lambda view: view.task.image_digests.get("main") or f"sha256:{next(pushes)}"
    return here


def digests(here: ServiceWorld, deployment: str = "") -> set[str]:
    """Return the digests of all tasks that ever ran."""
    tasks = (view for view in here.state.tasks(here.cluster) if deployment in ("", view.task.started_by))
    return {each.image_digest for view in tasks if view.status for each in view.status.containers}


def first_starts(here: ServiceWorld) -> int:
    return len(next(step.starts for step in here.steps if step.starts))


@pytest.mark.slow
@pytest.mark.parametrize("seed", in_ci(1, range(4)))
@pytest.mark.parametrize("daemon", [False, True])
def test_all_tasks_run_the_first_digest_until_a_new_deployment(daemon: bool, seed: int) -> None:
    here = moving_tag(seed)
    here.create(desired=6, definition=here.define(image="app:latest"), daemon=daemon)
    here.run_until(here.steady, 60)
    here.report_status(here.running()[0].id, LastStatus.STOPPED)
    here.update(desired=9)
    here.run(120)
    assert here.steady() and digests(here) == {"sha256:1"}
    forced = here.update(definition="web:1")
    here.run_until(here.steady, 60)
    assert digests(here, forced) == {"sha256:2"}


def test_a_service_that_was_created_empty_resolves_with_its_first_task() -> None:
    here = moving_tag()
    here.create(desired=0, definition=here.define(image="app"))
    here.run_until(here.steady, 10)
    here.update(desired=5)
    here.run(60)
    assert here.steady() and digests(here) == {"sha256:1"}


def test_a_rollback_and_what_replaces_lost_tasks_run_the_digest_that_ran() -> None:
    here = moving_tag()
    first = here.create(desired=3, definition=here.define(image="app"), breaker=(True, True))
    here.run_until(here.steady, 60)
    here.doom = lambda view: None if view.task.started_by == first else 0.01
    forced = here.update(definition="web:1")
    for view in here.running():
        here.report_status(view.id, LastStatus.STOPPED)
    here.run_until(here.steady, 300)
    assert (digests(here, first), digests(here, forced)) == ({"sha256:1"}, {"sha256:2"})


@pytest.mark.parametrize(
    ("container", "attributes"),
    [
        ({"image": "app", "extra": {"versionConsistency": "disabled"}}, DOCKER),
        ({"image": "app@sha256:0"}, DOCKER),
        ({"image": "app"}, {}),
    ],
)
def test_tasks_start_together_where_there_is_nothing_to_resolve(container, attributes) -> None:
    here = moving_tag(attributes=attributes)
    if not attributes:
        here.pulled = lambda _view: ""
    here.create(desired=4, definition=here.define(**container))
    here.run_until(here.steady, 60)
    assert first_starts(here) == 4 and not here.service().deployments[0].image_digests


@pytest.mark.parametrize(("doom", "sizes"), [(None, [1, 4]), (0, [1, 1, 1, 5])])
def test_an_image_without_a_digest_or_that_cannot_be_pulled_holds_up_only_the_first_tasks(
    doom, sizes
) -> None:
    here = moving_tag()
    here.pulled, here.doom = (lambda _view: ""), (lambda _view: doom)
    here.create(desired=5, definition=here.define(image="app"))
    here.run(60)
    assert [len(step.starts) for step in here.steps if step.starts][:4] == sizes


def test_a_first_task_that_was_cut_off_and_got_another_image_is_replaced() -> None:
    here = moving_tag()
    here.create(desired=3, definition=here.define(image="app"))
    here.run_until(here.tasks, 10)
    [first] = here.tasks()
    here.disconnect(first.instance)
    here.run_until(lambda: len(here.running()) == 2, GRACE_S)
    here.connect(first.instance)
    here.run_until(here.steady, 60)
    assert digests(here) == {"sha256:1", "sha256:2"}
    assert first.id not in {view.id for view in here.tasks()}


def test_tasks_of_agents_that_ignore_digests_are_not_replaced_for_ever() -> None:
    here, pushes = moving_tag(), itertools.count()
    here.pulled = lambda _view: f"sha256:{next(pushes)}"
    here.create(desired=3, definition=here.define(image="app"))
    here.run(120)
    assert here.steady() and len(digests(here)) == 3


@pytest.mark.parametrize("daemon", [False, True])
def test_a_first_task_that_stays_pending_does_not_hold_up_the_others_for_ever(daemon: bool) -> None:
    here = moving_tag()
    here.create(desired=3, definition=here.define(image="app"), daemon=daemon)
    here.run_until(here.tasks, 10)
    [first] = here.tasks()
    here.instances[first.instance].up = False  # connected, and reports nothing
    here.run(WAIT_S_MAX - 10)
    assert len(here.tasks()) == 1
    here.run_until(lambda: len(here.running()) == 2, 60)


def test_a_deployment_of_an_earlier_version_is_not_pinned_to_what_its_tasks_report() -> None:
    def earlier(*arguments, **options):
        step = reconcile(*arguments, **options)
        known = tuple(replace(each, pins_images=False) for each in step.rollout.deployments)
        return replace(step, rollout=replace(step.rollout, deployments=known))

    here = moving_tag()
    here.reconcile = earlier
    here.create(desired=3, definition=here.define(image="app"))
    here.run_until(here.steady, 60)
    here.reconcile, before = reconcile, {view.id for view in here.tasks()}
    here.update(desired=4)
    here.run(60)
    assert here.steady() and before < {view.id for view in here.tasks()}
    assert not any(view.task.image_digests for view in here.tasks())
    forced = here.update(definition="web:1")
    here.run_until(here.steady, 60)
    assert len(digests(here, forced)) == 1
