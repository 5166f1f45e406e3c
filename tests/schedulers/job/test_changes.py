"""Handlers, limits on failures, more memory, and what people change in a job that they have submitted."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from cluster import offers
from cluster.batch.jobs import after_jobs
from cluster.offers.jobs import cancel_tasks, change_job, retry_job
from cluster.records import ContainerStatus, LastStatus
from cluster.records.jobs import Awaited, Dependency, Job, When
from cluster.records.transitions import IllegalTransition
from schedulers.job.draft import JobDraft
from schedulers.losses import Absences
from tests.schedulers.job.test_progress import failing
from tests.support.schedulers.jobs import World


def ran(world, since=0):
    return [(each.step, each.index) for each in world.starts()[since:]]


def change(world, **fields):
    world.must(change_job(world.job("j"), replace(world.job("j").job, **fields)))


def task_of(world, step, index=0):
    [task] = (it for it in world.running() if (it.task.job.step, it.task.job.index) == (step, index))
    return task


@pytest.mark.parametrize(
    ("fails", "steps"),
    [("", "work"), ("work", "work rollback verify"), ("work rollback", "work rollback page")],
)
def test_a_handler_that_was_not_needed_is_no_failure(fails, steps):
    world = World(1)
    world.script = failing(*((name, 0) for name in fails.split()))
    world.submit(
        "j",
        world.step("work"),
        world.step("rollback", after=["work"], when=When.FAILURE),
        world.step("verify", after=["rollback"]),
        world.step("page", after=["verify"], when=When.FAILURE),
    )
    world.complete("j")
    assert [step for step, _ in ran(world)] == steps.split()


def test_paired_handlers_run_only_for_the_tasks_that_failed():
    world = World(4)
    world.script = failing(("work", 1), ("work", 2), ("rollback", 2))
    world.submit(
        "j",
        world.step("work", 3),
        world.step("rollback", 3, after=[Dependency(step="work", each=True)], when=When.FAILURE),
        world.step("page", 3, after=[Dependency(step="rollback", each=True)], when=When.FAILURE),
    )
    world.complete("j")
    assert ran(world, 3) == [("rollback", 1), ("rollback", 2), ("page", 2)]


def test_each_task_gets_its_value():
    world = World(9)
    world.submit("j", world.step("a", 2, values=("x y", "")), world.step("b", 4, numbers="1-5:2,20"))
    world.run()
    given = [
        next(it.value for it in task.task.overrides.container_overrides[0].environment if "VALUE" in it.name)
        for task in sorted(world.started, key=lambda task: (task.task.job.step, task.task.job.index))
    ]
    assert given == ["x y", "", "1", "3", "5", "20"]


@pytest.mark.parametrize("of_job", [False, True])
def test_so_many_failures_stop_the_rest_but_no_handler(of_job):
    world, limit = World(4), {"stop_after_failures": 2}
    world.submit(
        "j",
        world.step("other"),
        world.step("a", 10, **{} if of_job else limit, parallel=3),
        world.step("cleanup", after=["a"], when=When.ALWAYS),
        **limit if of_job else {},
    )
    world.run()
    world.finish(task_of(world, "a", 0), 1), world.run()
    assert len(world.running()) == 4
    world.finish(task_of(world, "a", 1), 1), world.run()
    assert {it.task.job.step for it in world.running()} == {"cleanup"} | (set() if of_job else {"other"})
    assert world.outcomes("j", "a") == ["FAILED", "FAILED", "CANCELLED", "CANCELLED"]
    for task in world.running():
        world.finish(task)
    assert world.complete("j") == "FAILED" and world.job("j").status.reason == "a: task 0: exit code 1"
    world.script = failing()
    world.must(offers.retry_job(world.job("j"), {"a": 0b100}))  # the two failures stay, and stop nothing
    assert world.complete("j") == "FAILED" and world.job("j").tallies()["a"].succeeded == 0b100
    world.must(offers.retry_job(world.job("j")))
    assert world.complete("j") == "SUCCEEDED"


@pytest.mark.parametrize("gang", [False, True])
def test_a_kill_for_memory_doubles_it_up_to_the_limit(gang):
    def script(task):
        link, reason = task.task.job, "OutOfMemoryError: killed"
        main = ContainerStatus(name="main", last_status=LastStatus.STOPPED, exit_code=137, reason=reason)
        return (2, 0) if link.index else (1, 1 if link.attempt == 2 else {"containers": (main,)})

    world = World(1, 1)
    world.script = script
    world.submit("j", world.step(count=2, memory=100, max_memory=500, attempts=6, gang=gang))
    assert world.complete("j") == "FAILED"
    claimed = [[it.task.memory for it in world.started if it.task.job.index == index] for index in (0, 1)]
    assert claimed == [[100, 200, 200, 400, 500, 500], claimed[0] if gang else [100]]


def test_room_that_is_held_for_a_larger_retry_is_not_for_its_steps_other_tasks():
    world = World(1)
    world.submit("j", world.step(memory=100))
    [request] = JobDraft(world.state, world.job("j"), world.now, Absences()).requests
    usable = [
        request.can_use("m0", Mock(is_for=lambda claim, mib=mib: claim.memory == mib)) for mib in (100, 200)
    ]
    assert usable == [True, False]


def test_a_held_job_starts_nothing_and_stops_nothing():
    world = World(1)
    world.submit("j", world.step(count=2))
    world.run()
    change(world, held_at=world.now), world.run(10)
    world.finish(task_of(world, "s")), world.run(10)
    assert world.outcomes("j") == ["SUCCEEDED"] and not world.running()
    assert world.why("j") == "its job is held"
    world.script = failing()
    change(world, held_at=None)
    assert world.complete("j") == "SUCCEEDED"


def test_some_tasks_are_cancelled_and_retried_while_the_rest_runs():
    world = World(3)
    world.submit("j", world.step("a", 5), world.step("b", after=["a"]))
    world.run()
    world.must(cancel_tasks(world.job("j"), {"a": 0b10010})), world.run()
    assert sorted(it.task.job.index for it in world.running()) == [0, 2, 3]
    assert cancel_tasks(world.job("j"), {"a": 0b10}) is None
    with pytest.raises(IllegalTransition, match="none of these"):
        offers.retry_job(world.job("j"), {"a": 0b1})
    started_at, world.script = world.job("j").status.started_at, failing()
    for indexes in (0b11, 0b10000):  # the second before a scheduler has seen the first
        world.must(offers.retry_job(world.job("j"), {"a": indexes}))
    for task in world.running():
        world.finish(task)
    assert world.complete("j") == "SUCCEEDED" and world.job("j").status.started_at == started_at
    assert ran(world, 4) == [("a", 1), ("a", 4), ("b", 0)]


def test_a_retry_of_one_task_starts_no_second_copy_of_what_runs_after_it():
    world = World(3)
    world.submit("j", world.step("a"), world.step("b", 2, after=["a"], when=When.ALWAYS))
    world.run(), world.finish(task_of(world, "a"), 1), world.run()
    world.finish(task_of(world, "b", 1)), world.run()
    with pytest.raises(IllegalTransition, match="step b comes after them, and runs"):
        offers.retry_job(world.job("j"), {"a": 1})
    change(world, retries=1, retried={"a": "0"}), world.run()  # as if b had started in the same moment
    world.finish(task_of(world, "a")), world.run()
    world.finish(task_of(world, "b", 0)), world.finish(task_of(world, "b", 1))
    assert world.complete("j") == "SUCCEEDED" and ran(world, 3) == [("a", 0), ("b", 1)]


def test_a_retry_of_one_sequential_task_goes_on_with_the_later_ones():
    world = World(1)
    world.script = failing(("a", 1))
    world.submit("j", world.step("a", 4, sequential=True), world.step("b", after=["a"]))
    assert world.complete("j") == "FAILED"
    world.script = failing()
    world.must(offers.retry_job(world.job("j"), {"a": 0b10}))
    assert world.complete("j") == "SUCCEEDED" and ran(world, 2) == [("a", 1), ("a", 2), ("a", 3), ("b", 0)]


def test_one_task_of_a_gang_is_cancelled_with_the_others():
    world = World(2)
    world.submit("j", world.step(count=2, gang=True, attempts=3))
    world.run(), world.must(cancel_tasks(world.job("j"), {"s": 0b10}))
    assert world.complete("j") == "FAILED" and world.outcomes("j") == ["CANCELLED"] * 2


@pytest.mark.parametrize(("code", "state", "step"), [(0, "SUCCEEDED", "next"), (1, "FAILED", "alarm")])
def test_a_job_waits_for_all_of_another(code, state, step):
    world = World(4)
    world.submit("first", world.step("a"), world.step("undo", after=["a"], when=When.FAILURE, parallel=1))
    steps = world.step("next"), world.step("alarm", after=["next"], when=When.FAILURE)
    world.submit("j", *after_jobs(Job(name="j", steps=steps), [Dependency(step="", job="first")]).steps)
    world.run(10)
    assert world.why("j").startswith("after job first")
    world.script = failing()
    world.finish(task_of(world, "a"), code)
    assert world.complete("j") == state and [each.step for each in world.starts("j")] == [step]


@pytest.mark.parametrize(
    ("awaits", "code", "early", "reason"),
    [
        (Awaited.START, 1, 1, ""),
        (Awaited.END, 1, 0, ""),
        (Awaited.END, 0, 0, ""),
        (Awaited.FAILURE, 1, 0, ""),
        (Awaited.FAILURE, 0, 0, "job first did not fail"),
    ],
)
def test_a_job_waits_for_the_start_the_end_or_the_failure_of_another(awaits, code, early, reason):
    world = World(4)
    world.submit("first", world.step("a"), held_at=1.0)
    after = [Dependency(step="", job="first", awaits=awaits)]
    world.submit("j", *after_jobs(Job(name="j", steps=(world.step("next"),)), after).steps)
    world.run(10)
    assert not world.starts("j")
    world.must(change_job(world.job("first"), replace(world.job("first").job, held_at=None)))
    world.run(10)
    assert len(world.starts("j")) == early
    world.script = failing()
    for task in list(world.running()):
        world.finish(task, code if task.task.job.job == "first" else 0)
    assert world.complete("j") == ("FAILED" if reason else "SUCCEEDED")
    assert world.job("j").status.reason == reason and len(world.starts("j")) == (not reason)


def test_tasks_that_find_no_room_in_time_are_cancelled():
    world = World(0)
    world.submit("j", world.step("a", 2, max_wait_s=60), held_at=1.0)
    world.run()
    world.run(600)
    change(world, held_at=None)
    world.run()
    world.run(59)
    assert not world.job("j").state.has_ended
    world.run(1)
    assert world.job("j").status.reason == "there was no room for it within 60 s"


def test_waiting_for_a_dependency_or_for_its_own_tasks_does_not_count():
    world = World(1)
    world.submit("j", world.step("a"), world.step("b", 2, after=["a"], parallel=1, max_wait_s=60))
    for step, index in (("a", 0), ("b", 0), ("b", 1)):
        world.run()
        world.run(600)
        world.finish(task_of(world, step, index))
    world.run()
    assert world.job("j").state == "SUCCEEDED"


def test_a_retry_waits_anew():
    world = World(0)
    world.submit("j", world.step("a", max_wait_s=60))
    world.run(10)
    world.cancel("j")
    world.run(600)
    world.must(retry_job(world.job("j"), None))
    world.run(59)
    assert not world.job("j").state.has_ended


def test_a_job_of_batch_may_wait_for_others_but_not_for_a_machine_that_does_not_exist():
    world = World(1)
    for name, slots in (("first", 1), ("behind", 1), ("large", 2)):
        world.submit(name, world.step("a", slots=slots, max_wait_s=60, waits_if_it_fits=True))
        world.run()
    world.run(600)
    assert [world.job(name).state for name in ("behind", "large")] == ["WAITING", "FAILED"]
