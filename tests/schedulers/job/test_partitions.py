"""A task on a machine that is cut off may well run on: it is given up only for something."""

from dataclasses import replace

import pytest

from cluster import keys, offers
from cluster.records import Alive, Deployment, InstanceStatus, Service, ServiceStatus
from cluster.records.jobs import GANG_TASKS_MAX
from journal.offers import Offer, Put
from schedulers.job.outcomes import LOSSES_MAX
from schedulers.job.progress import UNREACHABLE_S_MAX
from schedulers.service.controller import ServiceController
from scripts.replay.virtual import GRACE_S, Copy
from tests.support.schedulers.frameworks import MesosWorld
from tests.support.schedulers.jobs import SLOT, C, World
from tests.support.schedulers.pools import BOOT_S, PoolWorld


def started(*slots, count=1, team="", share=(), **step):
    """Return a world whose job runs on machines of these sizes, and which then gets one without room."""
    world = World(*slots)
    world.script = lambda _task: (1_000, 0)
    if team:
        world.share(team, **dict(share))
    world.submit("j", world.step(count=count, **step), team=team)
    world.run(1)
    world.machine(0)
    return world


def machines(world, job="j"):
    return sorted(task.instance for task in world.running(job))


@pytest.mark.parametrize("gang", [False, True])
def test_tasks_that_fit_nowhere_else_run_on_through_a_partition(gang):
    world = started(1, 1, 1, 1, count=4, gang=gang)
    for name in ("m0", "m1", "m2"):
        world.disconnect(name)
    world.run(90)
    assert "its machine is unreachable" in world.why("j")
    for name in ("m0", "m1", "m2"):
        world.connect(name)
    world.run(1)
    assert world.why("j") == "" and not any(at.record.unreachable_at for at in world.job("j").open.values())
    assert world.complete("j") == "SUCCEEDED" and world.outcomes("j") == ["SUCCEEDED"] * 4
    assert not world.stopped and not world.rejected


def test_as_many_are_given_up_as_are_replaced_and_in_the_same_offer():
    world = started(3, count=3)
    world.disconnect("m0")
    world.run(2 * GRACE_S)
    room = world.machine(1)
    world.run(1)
    assert machines(world) == ["m0", "m0", room]
    assert world.commits[-2].label == "job j: lost 1, start 1"
    world.connect("m0")
    assert world.complete("j") == "SUCCEEDED" and sorted(world.outcomes("j")) == ["LOST", *["SUCCEEDED"] * 3]


def test_a_machine_that_is_cut_off_again_has_the_whole_grace_again():
    world = started(1)
    world.disconnect("m0")
    world.run(GRACE_S + 1)
    world.connect("m0")
    world.run(1)
    world.disconnect("m0"), world.machine(1)
    world.run(GRACE_S - 1)
    assert machines(world) == ["m0"]


def test_tasks_that_have_not_begun_get_room_first():
    world = started(1, count=2)
    world.disconnect("m0")
    world.run(2 * GRACE_S)
    world.machine(1)
    world.run(1)
    assert [(it.index, it.attempt) for it in world.starts()] == [(0, 1), (1, 1)]


def test_the_limit_of_parallel_tasks_does_not_hold_a_replacement_up():
    world = started(1, count=2, parallel=1)
    world.disconnect("m0"), world.machine(4)
    world.run(GRACE_S + 1)
    assert [(it.index, it.attempt) for it in world.starts()] == [(0, 1), (0, 2)]


def test_a_gang_is_given_up_when_there_is_room_for_all_that_it_has_lost():
    world = started(2, 1, count=3, gang=True)
    world.disconnect("m0"), world.machine(1)
    world.run(2 * GRACE_S)
    assert not world.stopped
    world.machine(1)
    world.run(1)
    assert machines(world) == ["m1", "m3", "m4"] and sorted(world.outcomes("j")) == [
        "ABORTED",
        "LOST",
        "LOST",
    ]


def test_a_gang_is_not_given_up_for_the_room_that_a_finished_member_needs_again():
    world = started(1, 1, 1, count=3, gang=True)
    world.finish(next(task for task in world.running("j") if task.instance == "m1"))
    world.disconnect("m0")
    world.run(GRACE_S + 1)
    assert not world.stopped and not world.holds()
    world.machine(1)
    world.run(1)
    assert machines(world) == ["m1", "m2", "m4"]


def test_a_gang_is_not_given_up_while_another_job_has_the_quota_of_a_finished_member():
    world = started(1, 1, 1, count=3, gang=True, team="a", share={"maximum": {"tasks": 3}})
    world.finish(next(task for task in world.running("j") if task.instance == "m1"))
    world.submit("other", world.step(preemptible=False), team="a")
    world.run(1)
    world.disconnect("m0"), world.machine(2)
    world.run(GRACE_S + 1)
    assert world.running("other") and not world.stopped


def regrouping(**fields):
    """Return a world whose gang has just been given up, and whose other tasks take 20 s to stop."""
    world = started(1, 1, 1, count=3, gang=True, **fields)
    world.stop_s = 20.0
    world.disconnect("m0"), world.machine(1)
    world.run(GRACE_S + 1)
    assert len(world.stopped) == 3
    return world


@pytest.mark.parametrize("fields", [{}, {"team": "a", "share": {"maximum": {"tasks": 3}}}])
def test_a_gang_that_is_given_up_keeps_its_new_room_and_that_of_its_other_tasks(fields):
    world = regrouping(**fields)
    world.submit("other", world.step(count=3, preemptible=False))
    world.finish(next(task for task in world.running("j") if task.instance == "m1"))
    world.restart()
    world.run(25)
    assert machines(world) == ["m1", "m2", "m4"] and not world.starts("other") and not world.holds()


def test_a_gang_that_is_given_up_to_preempt_keeps_the_room_of_its_other_tasks():
    share = {"guaranteed": {"cpu": 3 * SLOT}, "maximum": {"cpu": 3 * SLOT}}
    world = started(1, 1, 1, count=3, gang=True, team="a", share=share)
    world.stop_s = 20.0
    world.share("b"), world.machine(1), world.submit("victim", world.step(), team="b")
    world.disconnect("m0")
    world.run(GRACE_S + 1)
    world.submit("other", world.step(preemptible=False), team="b")
    world.finish(next(task for task in world.running("j") if task.instance == "m1"))
    world.run(50)
    assert machines(world) == ["m1", "m2", "m4"]


def test_the_largest_gang_stays_within_the_limits_of_an_offer():
    world = MesosWorld(*[1] * GANG_TASKS_MAX)  # which checks those limits
    world.script = lambda _task: (1_000, 0)
    world.share("a"), world.submit("j", world.step(count=GANG_TASKS_MAX, gang=True), team="a")
    world.run(1)
    for number in range(GANG_TASKS_MAX):
        world.disconnect(f"m{number}"), world.machine(1)
    world.run(GRACE_S + 1)
    assert len(world.starts()) == 2 * GANG_TASKS_MAX and not world.rejected


def test_a_gang_that_is_cancelled_meanwhile_gives_its_room_back():
    world = regrouping()
    world.cancel("j")
    world.run(25)
    assert world.job("j").state == "CANCELLED" and not world.holds()


def test_a_gang_is_not_given_up_for_room_that_another_scheduler_has_just_taken():
    world = started(1, 1, count=2, gang=True)
    world.disconnect("m0")
    world.run(GRACE_S + 1)
    world.machine(1)
    [late] = world.copies
    late.follow()
    decided = late.decide()
    world.submit("other", world.step(), priority=5)
    world.restart()
    world.run(1)
    late.submit(decided)
    assert decided and world.running("other") and not world.stopped


def test_room_for_the_first_that_is_cut_off_does_not_break_a_gang():
    world = started(1, 1, 1, 1, count=4, gang=True)
    world.machine(1)
    for name in ("m0", "m1", "m2"):
        world.disconnect(name)
        world.run(2)
    world.run(2 * GRACE_S)
    assert not world.stopped and not world.outcomes("j")


def test_without_a_replacement_it_is_given_up_after_the_long_limit_though_schedulers_restart():
    world = started(1, team="a", share={"maximum": {"tasks": 1}})
    world.disconnect("m0")
    world.run(GRACE_S + UNREACHABLE_S_MAX / 2)
    world.restart()
    world.run(UNREACHABLE_S_MAX / 2 - 1)
    assert not world.outcomes("j")
    world.run(2)
    assert world.outcomes("j") == ["LOST"] and world.charged("a") == 0


def test_the_last_attempt_that_may_be_lost_is_not_given_up_for_free_room():
    world = World(1)
    world.script = lambda task: (1, {}) if task.task.job.attempt < LOSSES_MAX else (1_000, 0)
    world.submit("j", world.step())
    world.run(100)
    world.disconnect("m0"), world.machine(1)
    world.run(2 * GRACE_S)
    world.connect("m0")
    assert world.complete("j") == "SUCCEEDED"


@pytest.mark.parametrize("grace_s", [5.0, 600.0])
def test_a_step_has_a_grace_of_its_own(grace_s):
    world = started(1, grace_s=grace_s)
    world.disconnect("m0"), world.machine(1)
    world.run(grace_s - 1)
    assert machines(world) == ["m0"]
    world.run(2)
    assert machines(world) == ["m2"]


def test_among_many_machines_a_steps_grace_is_at_least_a_leases_term():
    world = started(1, grace_s=1.0)
    for _ in range(19):
        world.machine(1)
    world.disconnect("m0")
    world.run(9)
    assert machines(world) == ["m0"]
    world.run(2)
    assert len(machines(world)) == 1 and machines(world) != ["m0"]


def test_a_long_grace_delays_neither_a_cancellation_nor_the_removal_of_a_machine():
    world = started(1, 1, count=2, grace_s=86_400.0)
    world.disconnect("m0"), world.disconnect("m1")
    at = world.state.instance(C, "m1").registration
    removed = replace(at.record, status=InstanceStatus.INACTIVE)
    world.must(offers.change_instance(C, "m1", at.record, removed, at.revision))
    world.run(1)
    assert world.outcomes("j") == ["LOST"]
    world.cancel("j")
    assert world.complete("j", GRACE_S + 1) == "CANCELLED"


def test_a_task_that_ended_in_time_while_it_was_cut_off_has_not_timed_out():
    world = started(1, timeout_s=30.0)
    [task] = world.running()
    world.disconnect("m0")
    world.run(2 * GRACE_S)
    world.connect("m0"), world.finish(task)
    assert world.complete("j") == "SUCCEEDED" and world.outcomes("j") == ["SUCCEEDED"]


def test_a_team_at_its_maximum_replaces_tasks_with_their_own_quota():
    world = started(2, count=3, team="a", share={"maximum": {"tasks": 2}})
    world.disconnect("m0")
    world.run(GRACE_S + 1)
    assert "there is no room to replace it" in world.why("j")
    world.machine(4)
    world.run(1)
    assert [(it.index, it.attempt) for it in world.starts()[2:]] == [(0, 2), (1, 2)]
    assert world.charged("a") == 2 and not world.rejected


@pytest.mark.parametrize("maximum", [{}, {"cpu": 2 * SLOT}])
def test_a_guarantee_does_not_count_tasks_that_are_unreachable(maximum):
    world = started(2, count=2, team="a", share={"guaranteed": {"cpu": 2 * SLOT}, "maximum": maximum})
    world.share("b"), world.machine(2)
    world.submit("other", world.step(count=2), team="b")
    world.run(1)
    world.disconnect("m0")
    world.run(GRACE_S + 10)
    assert machines(world) == ["m2", "m2"] and world.outcomes("other") == ["PREEMPTED"] * 2


def test_one_victim_costs_one_unreachable_attempt():
    world = started(2, count=2, team="a", share={"maximum": {"tasks": 2}})
    world.share("b"), world.machine(2)
    world.submit("other", world.step(count=2), team="b")
    world.run(1)
    world.disconnect("m0")
    world.run(GRACE_S + 60)
    assert world.outcomes("other") == ["PREEMPTED"] and world.outcomes("j") == ["LOST"]


def test_a_pool_grows_for_a_replacement():
    world = PoolWorld(maximum=2)
    world.share("a", maximum={"tasks": 1})
    world.submit("j", world.step(), team="a")
    world.run(1_000, until=world.running)
    [first] = machines(world)
    world.machine(0), world.disconnect(first)
    world.run(GRACE_S + BOOT_S + 30)
    assert len(world.requests) == 2 and machines(world) not in ([], [first])


def serving(team="", **fields):
    world = World(1)
    world.must(offers.create_cluster(C))
    world.copies = [Copy(world, ServiceController(healthy_after_s=1.0))]
    if team:
        world.share(team, maximum={"tasks": 1})
    definition = world.define()
    deployment = Deployment(id="ecs-svc/1", task_definition=definition)
    service = Service(
        service_name="web", task_definition=definition, desired_count=1, deployments=(deployment,), team=team
    )
    world.must(Offer((Put(keys.service(C, "web"), replace(service, **fields).pack()),)))
    world.run(10)
    world.disconnect("m0")
    return world


@pytest.mark.parametrize("grace_s", [5.0, 600.0])
def test_a_service_has_a_grace_of_its_own(grace_s):
    world = serving(lost_after_s=grace_s)
    world.machine(1)
    world.run(grace_s - 1)
    assert len(world.started) == 1
    world.run(2)
    assert [task.instance for task in world.started] == ["m0", "m1"]


def test_a_long_grace_does_not_delay_the_deletion_of_a_service():
    world = serving(lost_after_s=86_400.0)
    world.machine(1)
    service = replace(world.state.service(C, "web").service, status=ServiceStatus.DRAINING, desired_count=0)
    world.must(Offer((Put(keys.service(C, "web"), service.pack()),)))
    world.run(GRACE_S + 1)
    assert world.state.service(C, "web").service.status is ServiceStatus.INACTIVE


def test_a_service_of_a_team_at_its_maximum_is_replaced_if_there_is_room():
    world = serving("a")
    world.machine(0)
    world.run(2 * GRACE_S)
    assert not world.stopped
    world.machine(1)
    world.run(1)
    assert machines(world, None) == ["m2"] and world.charged("a") == 1


def report(world, instance, **facts):
    world.must(Offer((Put(keys.alive(C, instance), Alive(incarnation="1", **facts).pack()),)))


@pytest.mark.parametrize("is_draining", [False, True])
def test_a_gang_needs_new_room_for_a_member_whose_machine_takes_no_tasks(is_draining):
    world = started(1, 1, 1, count=3, gang=True)
    if is_draining:
        record = replace(world.state.instance(C, "m1").record, status=InstanceStatus.DRAINING)
        world.must(Offer((Put(keys.instance(C, "m1"), record.pack()),)))
    else:
        report(world, "m1", trouble="its disk is full")
    world.disconnect("m0"), world.machine(1)
    world.run(GRACE_S + 30)
    assert not world.stopped
    world.machine(1)
    world.run(30)
    assert sorted(machines(world)) == ["m2", "m4", "m5"]


@pytest.mark.parametrize("has_free_machine", [False, True])
def test_room_is_made_for_a_service_only_where_it_is_not_refused(has_free_machine):
    world = started(1)
    world.must(offers.create_cluster(C))
    world.copies.append(Copy(world, ServiceController(healthy_after_s=1.0)))
    definition = world.define()
    report(
        world,
        world.machine(1) if has_free_machine else "m0",
        refused_services=(f"/service:web {definition}",),
    )
    deployment = Deployment(id="ecs-svc/1", task_definition=definition)
    service = Service(
        service_name="web", task_definition=definition, desired_count=1, deployments=(deployment,)
    )
    world.must(Offer((Put(keys.service(C, "web"), service.pack()),)))
    world.run(120)
    is_job = {task.instance: bool(task.task.job) for task in world.running()}
    assert is_job == ({"m0": False, "m2": True} if has_free_machine else {"m0": True})
