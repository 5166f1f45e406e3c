"""No running task makes room before its successor's machine has said that it is ready."""

from dataclasses import replace

import pytest

from cluster import keys, offers
from cluster.kinds import Kind
from cluster.records import (
    ContainerDefinition,
    InstanceStatus,
    LastStatus,
    PlacementConstraint,
    RolloutState,
    Secret,
    TaskDefinition,
    task_of,
)
from cluster.records.bundles import ProjectFiles
from cluster.records.jobs import JobState, JobStatus
from cluster.records.preparations import NOT_PREPARED, PREPARES, Preparation, Prepared
from cluster.records.secrets import SecretVersion, StoredSecret
from cluster.records.services import Condition, Dependency, Restart, Takeover
from cluster.secrets.access import why_not
from cluster.secrets.references import find, parse, registry_secret
from cluster.status.lifecycle import awaited, job_before
from cluster.status.preparations import preparing
from journal.offers import Delete, Offer, Put
from schedulers.service.preparing import abandoned_answers
from tests.harness.sets import in_ci
from tests.schedulers.service_world import CLUSTER, ServiceWorld

OLD, NEW = "sha256:old", "sha256:new"
READY = {"is_ready": True, "image_digests": {"main": NEW}}


def running(desired=1, seed=0, instances=3, **options):
    world = ServiceWorld(seed, copies=2)
    world.attributes, world.pulled = {PREPARES: ""}, lambda task: task.task.image_digests.get("main", OLD)
    for number in range(instances):
        world.add_instance(f"i{number}")
    world.create(
        definition=world.define(image="app"), desired=desired, **{"minimum": 0, "maximum": 100, **options}
    )
    world.run_until(lambda: world.state.service(CLUSTER, "web").rollout.steady, 120)
    return world


def requests(world):
    return {names[1:]: at for names, at in world.state.records_below(Kind.PREPARATION, CLUSTER)}


def answer(world, services=("web",), **facts):
    for (instance, service), at in requests(world).items():
        key = Kind.PREPARED.key(CLUSTER, instance, service)
        if service in services:
            world.must(Offer((Put(key, Prepared(asked=at.revision, **facts).pack()),)))


def keep_answering(world, answered=None, **facts):
    if (asked := requests(world)) != answered:
        answer(world, **facts)
    world.later(1.0, lambda: keep_answering(world, asked, **facts))


def change(world, name="web", **changes):
    view = world.state.service(CLUSTER, name)
    world.must(
        offers.change_service(CLUSTER, view.service, replace(view.service, **changes), view.desired.revision)
    )


def ids(world):
    return {task.id for task in world.running()}


@pytest.mark.parametrize("seed", in_ci(2, range(6)))
def test_the_old_task_runs_until_its_machine_is_ready_and_the_new_one_starts_there(seed):
    world = running(seed=seed)
    [old] = world.running()
    world.update(definition=world.define(image="app"))
    world.run(60)
    answer(world, progress="pulling app: 1 of 2 layers")
    world.run(60)
    assert ids(world) == {old.id} and "1 of 2 layers" in preparing(
        world.state, world.state.service(CLUSTER, "web")
    )
    answer(world, **READY)
    world.run_until(world.steady, 60)
    [new] = world.running()
    assert (new.instance, new.task.image_digests) == (old.instance, {"main": NEW})
    assert not requests(world) and not world.state.records_below(Kind.PREPARED, CLUSTER)


@pytest.mark.parametrize("daemon", [False, True])
def test_a_release_that_cannot_be_prepared_stops_nothing(daemon):
    world = running(3, daemon=daemon)
    before, deployment = ids(world), world.update(definition=world.define(image="app"))
    keep_answering(world, failure="CannotPullContainerError: manifest unknown")
    world.run(600)
    known = world.state.service(CLUSTER, "web").rollout.deployment(deployment)
    assert ids(world) == before and 3 < known.failed_tasks < 40
    assert known.last_failure == f"{NOT_PREPARED}: CannotPullContainerError: manifest unknown"


def test_such_a_release_trips_the_circuit_breaker():
    world = running(breaker=(True, True))
    before, [first] = ids(world), world.service().deployments
    world.update(definition=world.define(image="app"))
    keep_answering(world, failure="no such secret")
    world.run_until(lambda: world.service().primary.id == first.id and world.steady(), 120)
    assert ids(world) == before and not requests(world)


def test_one_machine_resolves_the_tag_for_all():
    world = running(3, minimum=30)
    world.update(definition=world.define(image="app"))
    world.run(30)
    assert len(requests(world)) == 1
    answer(world, **READY)
    world.run_until(lambda: len(requests(world)) > 1, 30)
    assert [at.record.task.image_digests for at in requests(world).values()].count({"main": NEW}) == 1
    keep_answering(world, **READY)
    world.run_until(world.steady, 120)


def test_what_is_replaced_already_needs_no_preparation():
    world = running(2, minimum=100, maximum=200)
    deployment = world.update(definition=world.define(image="app"))
    world.run_until(lambda: world.state_of(deployment) is RolloutState.COMPLETED, 60)
    assert not any(step.preparations for step in world.steps)


@pytest.mark.parametrize("digest", [OLD, NEW])
def test_a_refresh_replaces_tasks_only_if_the_tag_has_moved(digest):
    world = running(minimum=100, maximum=200)
    before, [first] = ids(world), world.service().deployments
    change(world, deployments=(replace(first, id="again", image_digests={}, refreshes=first.id), first))
    world.run(30)
    assert ids(world) == before and [at.record.pulls for at in requests(world).values()] == [True]
    answer(world, is_ready=True, image_digests={"main": digest})
    world.run_until(world.steady, 60)
    assert (ids(world) == before, world.service().primary.id == first.id) == (digest == OLD,) * 2
    assert world.service().primary.image_digests == {"main": digest} and not requests(world)


def taking_over(machines=("i0", "i1", "i2"), memory=1000):
    world = ServiceWorld()
    world.attributes = {PREPARES: ""}
    for machine in machines:
        world.add_instance(machine, memory=memory)
    for name in ("web", "db"):
        world.create(name, desired=1)
        change(world, name, project="shop", takes_over=Takeover(instance="i1", containers=(f"old-{name}",)))
    world.run(10)
    return world


def test_compose_is_stopped_when_all_services_are_ready_and_nothing_starts_before():
    world = taking_over()

    def stops():
        return {id for at in requests(world).values() for id in at.record.stops}

    answer(world, **READY)
    answer(world, ["db"], failure="no such image")
    world.run(30)
    assert not stops() and not world.tasks() and not world.tasks("db")
    answer(world, ["db"], **READY)
    world.run(10)
    assert stops() == {"old-web", "old-db"} and not world.tasks()
    answer(world, ["web", "db"], **READY)
    world.run_until(lambda: world.steady() and world.steady("db"), 60)
    assert {task.instance for name in ("web", "db") for task in world.running(name)} == {"i1"}


def test_a_takeover_rests_while_its_machine_is_away_and_ends_with_it():
    world = taking_over()
    assert {at.record.replaces for at in requests(world).values()} == {("old-db", "old-web")}
    world.disconnect("i1")
    world.run(10)
    revision = world.state.revision
    world.run(20)
    assert world.state.revision == revision
    world.set_status("i1", InstanceStatus.INACTIVE)
    world.run_until(world.steady, 120)


def test_no_task_stops_for_one_that_no_machine_would_take():
    world = running()
    before = ids(world)
    change(
        world, placement_constraints=(PlacementConstraint(type="memberOf", expression="attribute:rack == x"),)
    )
    world.update(definition=world.define(image="app"))
    world.run(600)
    assert ids(world) == before


def test_the_command_of_a_release_that_was_replaced_does_not_start():
    world = running()
    [first] = world.service().deployments
    migrating = replace(first, id="next", before=first.task_definition)
    change(world, deployments=(migrating, first))
    keep_answering(world, **READY)
    world.run(10)
    job = job_before("web", migrating)
    assert world.state.job(CLUSTER, job).job.cancellation is None
    change(world, deployments=(first,))
    world.run(10)
    assert world.state.job(CLUSTER, job).job.cancellation


@pytest.mark.parametrize("digests", [{}, {"main": OLD}])
def test_a_takeover_keeps_only_the_digests_that_its_machine_confirms(digests):
    world = taking_over()
    change(world, deployments=(replace(world.service().primary, image_digests={"main": OLD}),))
    keep_answering(world, services=("web", "db"), is_ready=True, image_digests=digests)
    world.run_until(world.tasks, 60)
    assert world.tasks()[0].task.image_digests == digests


def test_a_deleted_service_leaves_no_request():
    world = taking_over()
    world.delete()
    view = world.state.service(CLUSTER, "db")
    where = CLUSTER, view.service, view.desired.revision
    world.must(offers.delete_service(*where, has_tasks=False, at=world.state.revision))
    world.run(10)
    assert not requests(world)


def test_a_project_waits_a_minute_at_most_between_attempts():
    world = running()
    change(world, project="shop")
    world.doom = lambda _task: 1.0
    world.update(definition=world.define(image="app"))
    keep_answering(world, **READY)
    world.run(1800)
    rollout = world.state.service(CLUSTER, "web").rollout.deployments[0]
    assert rollout.failed_tasks > 20 and rollout.next_attempt_at <= world.now + 60


def test_compose_runs_on_until_all_services_fit_together():
    world = taking_over(["i1"], memory=250)
    world.update(desired=2)
    keep_answering(world, services=("web", "db"), **READY)
    world.run(60)
    assert not any(at.record.stops for at in requests(world).values()) and not world.tasks()
    assert "would have no room" in preparing(world.state, world.state.service(CLUSTER, "web"))
    world.add_instance("i2")
    world.run_until(lambda: world.steady() and world.steady("db"), 60)


@pytest.mark.parametrize("held_by", ["command", "command, on-failure", "dependency"])
def test_the_old_release_is_restarted_while_the_new_one_is_held_back(held_by):
    world = running()
    [first], [task] = world.service().deployments, world.running()
    if held_by == "dependency":
        absent = Dependency(service="db", condition=Condition.STARTED)
        change(world, deployments=(replace(first, id="next"), first), starts_after=(absent,))
    else:
        migrating = replace(first, id="next", before=first.task_definition)
        change(world, deployments=(migrating, first), restart=None if held_by == "command" else Restart())
    world.run(10)
    world.report_status(task.id, LastStatus.STOPPED)
    world.run(60)
    assert [view.task.started_by for view in world.running()] == [first.id]


def test_a_failed_migration_holds_back_the_releases_that_waited_for_it():
    world = running()
    [first] = world.service().deployments
    failed, after = (
        replace(first, id="next", before="web:1"),
        Dependency(service="web", condition=Condition.STARTED),
    )
    change(world, deployments=(failed, first))
    world.create("worker", starts_after=(after,))
    keep_answering(world, **READY)
    world.run(10)
    job = job_before("web", failed)
    world.must(Offer((Put(keys.job_status(CLUSTER, job), JobStatus(state=JobState.FAILED).pack()),)))
    world.run(60)
    assert awaited(world.state, world.state.service(CLUSTER, "worker")).is_hopeless and not world.tasks(
        "worker"
    )
    registered = replace(world.state.definition("worker:1").record, registered_at=first.created_at + 1)
    world.must(Offer((Put(keys.task_definition("worker:1"), registered.pack()),)))
    world.update("worker", definition="worker:1")  # a restart
    world.run(60)
    assert not world.tasks("worker")
    world.update("worker", definition=world.define("worker"))
    world.run_until(lambda: world.steady("worker"), 60)


@pytest.mark.parametrize("host", ["i0", "i1", "i2"])
def test_a_task_goes_where_the_files_are_that_were_not_sent(host):
    world = running()
    [first], files = world.service().deployments, ProjectFiles(directory="/a", host=host, expected=("/a/b",))
    change(world, deployments=(replace(first, id="next", project_files=files), first))
    world.run(10)
    assert requests(world).keys() == {(host, "web")}
    keep_answering(world, **READY)
    world.run_until(world.steady, 60)
    world.update(desired=2)
    world.run_until(world.steady, 60)
    assert [task.instance for task in world.running()] == [host] * 2


def test_a_definition_that_is_not_registered_opens_no_secret_but_its_registrys_login():
    secret = Secret(name="A", value_from="db")
    main = ContainerDefinition(name="main", image="images.example/app", memory=8, secrets=(secret,))
    definition = TaskDefinition(family="web", revision=1, container_definitions=(main,))
    reason, login = Kind.PREPARATION.key(CLUSTER, "i1", "trial"), registry_secret(CLUSTER, main.image)
    space = {reason: Preparation(task=task_of(definition, created_at=0.0), definition=definition).pack()}
    versions = (SecretVersion(id="one", stages=("AWSCURRENT",)),)
    space |= {keys.secret(name): StoredSecret(name=name, versions=versions).pack() for name in ("db", login)}
    refusals = [why_not("i1", find(parse(name), space.get).key, reason, space.get) for name in ("db", login)]
    assert refusals == ["task trial does not refer to it", ""]


def test_the_answer_to_an_applys_request_goes_with_that():
    world = running()
    key = Kind.PREPARATION.key(CLUSTER, "i0", "trial")
    world.must(Offer((Put(key, Preparation(task=world.running()[0].task).pack()),)))
    answer(world, ["trial"], **READY)
    assert not [*abandoned_answers(world.state, CLUSTER, "trial")]
    world.must(Offer((Delete(key),)))
    world.must(*abandoned_answers(world.state, CLUSTER, "trial"))
    assert not world.state.records_below(Kind.PREPARED, CLUSTER)


def test_no_task_stops_for_a_release_of_which_only_a_part_fits():
    world = ServiceWorld(0)
    for number, cpu in enumerate((150, 150, 250)):
        world.add_instance(f"i{number}", cpu=cpu)
    world.create(desired=3, minimum=0, maximum=100, definition=world.define(cpu=100))
    world.run_until(world.steady, 120)
    old = {view.id for view in world.running()}
    world.update(definition=world.define(cpu=200))
    world.run(120)
    assert {view.id for view in world.running()} == old
    assert any("unable to place" in event for event in world.events())
    world.add_instance("large", cpu=400)
    world.run_until(world.steady, 200)
