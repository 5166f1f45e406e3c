"""Situations in which other schedulers have gone wrong. A slot is one CPU; a task takes one unless stated."""

from collections import Counter
from math import inf

import pytest

from cluster import keys
from cluster.records.jobs import Dependency
from schedulers.job.holds import FAIRNESS_AFTER_S, HOLD_AFTER_S
from scripts.replay.virtual import GRACE_S
from tests.harness.sets import long
from tests.support.schedulers.jobs import C, Copy, World


def test_equal_teams_settle_on_equal_shares_and_stay_there():
    world = World(7)
    world.share("a"), world.share("b")
    world.submit("a", world.step(count=7), team="a")
    world.run()
    world.submit("b", world.step(count=7), team="b")
    world.run(FAIRNESS_AFTER_S - 1)
    assert not world.stopped, "a task may yet finish by itself"
    for _ in range(100):
        world.run(10)
        world.restart()
        assert world.by_team() == {"a": 4, "b": 3}
    assert len(world.stopped) == 3


def test_nobody_is_preempted_for_nothing():
    world = World(4)
    for machine in range(2):
        world.submit(f"high{machine}", world.step(), priority=9)
        world.submit(f"low{machine}", world.step(count=3))
        world.run()
        if not machine:
            world.machine(4)
    world.submit("large", world.step(slots=4), priority=5)
    world.run(3600)
    assert not world.stopped and not world.starts("large")
    assert "needs 4096 CPU units, 0 left" in world.why("large")


@pytest.mark.parametrize("copies", [long(1), 3])
def test_one_urgent_task_takes_one_victim_though_the_scheduler_restarts(copies):
    world = World(5, 5)
    world.copies, world.stop_s = [Copy(world) for _ in range(copies)], 30
    world.submit("low", world.step(count=20))
    world.run(1)
    world.submit("urgent", world.step(), priority=9)
    for _ in range(29):
        world.run(1)
        world.restart()
    assert "room is held for it" in world.why("urgent")
    world.run(100)
    assert len(world.stopped) == 1 and len(world.starts("low")) == 10
    assert [each.instance for each in world.running("urgent")] == [world.stopped[0].instance]
    assert not world.holds()


def test_a_preempted_task_that_exits_0_has_not_succeeded():
    world = World(1)
    world.script = lambda _task: (100, 0)
    world.submit("j", world.step("x"), world.step("y", after=["x"]))
    for number in range(2):
        world.run(10)
        world.submit(f"urgent{number}", world.step(), priority=9)
        assert world.complete(f"urgent{number}") == "SUCCEEDED"
        assert not world.starts("j", "y")
    assert world.complete("j") == "SUCCEEDED"
    assert world.outcomes("j") == ["PREEMPTED", "PREEMPTED", "SUCCEEDED", "SUCCEEDED"]


def test_a_task_on_a_machine_that_was_given_up_no_longer_counts():
    world = World(1)
    world.submit("j", world.step("x"), world.step("y", after=["x"]))
    world.run()
    [old] = world.running()
    world.machine(1)
    world.disconnect("m0")
    world.run(GRACE_S - 1)
    assert len(world.starts()) == 1
    world.run(2)
    [new] = world.running()
    assert (new.instance, new.task.job.attempt) == ("m1", 2) and world.stopped[0].id == old.id
    world.finish(old, {"exit_code": 0, "stop_code": "EssentialContainerExited"})
    world.connect("m0")
    world.run(10)
    assert not world.starts("j", "y")
    world.script = lambda _task: (1, 0)
    world.finish(new)
    assert world.complete("j") == "SUCCEEDED" and world.outcomes("j") == ["LOST", "SUCCEEDED", "SUCCEEDED"]


@pytest.mark.parametrize("old_agents", [set(), {"m0", "m1"}])
def test_every_way_to_end_gives_the_quota_back_once(old_agents):
    world = World(1)
    world.old_agents = old_agents
    world.share("a", maximum={"tasks": 4})
    world.submit("lost", world.step(), team="a")
    world.run()
    world.machine(10)
    for name in ("fails", "cancelled", "stays"):
        world.submit(name, world.step(), team="a")
    world.submit("queued", world.step(count=4), team="a")
    world.run()
    assert world.charged("a") == 4 and "team a is at its maximum of tasks=4" in world.why("queued")
    world.finish(failed := world.running("fails")[0], 1)
    world.forget(failed)
    world.cancel("cancelled")
    world.disconnect("m0")
    world.restart()
    world.run(GRACE_S + 1)
    assert len(world.running()) == world.charged("a") == 4 and len(world.running("queued")) >= 2 - bool(
        old_agents
    )
    world.connect("m0")
    world.script = lambda _task: (1, 0)
    for task in world.running():
        world.finish(task)
    world.run(100)
    assert not world.running() and world.charged("a") == 0 and not world.state.charges(C)


@pytest.mark.parametrize(("attempts", "state"), [(2, "CANCELLED"), (1, "FAILED")])
def test_a_cancelled_gang_has_failed_only_if_it_had_no_attempt_left(attempts, state):
    world = World(2)
    world.submit("j", world.step(count=2, gang=True, attempts=attempts))
    world.run(1)
    world.finish(world.running()[0], 1), world.cancel("j")
    assert world.complete("j") == state


def test_gangs_start_whole_and_are_retried_whole():
    world = World(2, 2)
    world.copies = [Copy(world), Copy(world)]
    for name in "ab":
        world.submit(name, world.step(count=3, gang=True, attempts=2))
    world.run(1)
    assert len(world.running("a")) == len(world.running()) == 3
    assert "only 1 of the gang's 3 tasks fit" in world.why("b")
    world.script = lambda _task: (5, 0)
    world.finish(world.running("a")[0], 1)
    assert world.complete("a") == world.complete("b") == "SUCCEEDED"
    assert Counter(world.outcomes("a")) == {"FAILED": 1, "ABORTED": 2, "SUCCEEDED": 3}
    assert set(Counter(each.desired.revision for each in world.started).values()) == {3}


def test_a_stream_of_small_tasks_delays_a_large_one_only_so_long():
    world = World(4, 4)
    world.script = lambda task: (20, 0) if task.task.cpu == 1024 else (inf, 0)
    for number in range(8):  # they end at different times
        world.submit(f"first{number}", world.step())
        world.run(2.5)
    world.submit("large", world.step(slots=4))
    since = world.now
    world.submit("stream", world.step(count=1000))
    world.run(HOLD_AFTER_S + 5)
    [(held, _)] = world.holds()
    assert sum(each.instance != held for each in world.running("stream")) == 4
    world.run(1000, until=lambda: world.running("large"))
    assert world.now - since < HOLD_AFTER_S + 20.1


def test_tasks_that_wait_for_a_gpu_hold_up_nobody_else():
    world = World(4)
    world.machine(2, gpus=1)
    world.submit("gpu", world.step(count=501, gpus=1), priority=9)
    for wait_s in (1, 3600):
        world.run(wait_s)
        world.submit(f"plain{wait_s}", world.step(count=2))
        world.run()
        assert len(world.running(f"plain{wait_s}")) == 2
    assert not world.stopped and not world.holds()


@pytest.mark.parametrize(("weight", "expected"), [(1, {"a": 4, "b": 4}), (2, {"a": 5, "b": 3})])
def test_shares_follow_the_dominant_resource(weight, expected):
    world = World(12, memory=24 * 1024)
    world.share("a", weight=weight), world.share("b")
    world.submit("a", world.step(count=20, memory=4096), team="a")
    world.submit("b", world.step(count=20, slots=2, memory=1024), team="b")
    world.run(3600)
    assert world.by_team() == expected and not world.stopped


def test_a_cancelled_job_starts_nothing_more():
    world = World(3)
    retried = world.step("retried", attempts=2, retry_delay_s=100, priority=1)
    world.submit(
        "j", retried, world.step("array", 7, parallel=2), world.step("last", after=["array"], when="always")
    )
    world.run()
    world.finish(next(each for each in world.running() if each.task.job.step == "retried"), 1)
    world.run()
    world.cancel("j")
    world.restart()
    world.run(1000)
    assert len(world.started) == 3 and len(world.stopped) == 2 and not world.job("j").open
    assert world.job("j").state == "CANCELLED"
    assert sum(each.cancelled.bit_count() for each in world.job("j").tallies().values()) == 9


@pytest.mark.slow
def test_a_large_array_lets_another_team_in_and_costs_the_same_per_task():
    def bytes_per_task(count):
        world = World(8)
        world.share("a"), world.share("b")
        world.script = lambda task: (1 + task.task.job.index % 8 / 8, 0)
        steps = (
            world.step("first"),
            world.step("array", count, after=["first"]),
            world.step("join", after=["array"]),
        )
        world.submit("a", *steps, team="a")
        world.run(5)
        world.submit("b", world.step(), team="b")
        before, written = len(world.started), world.written
        world.run(10)
        assert world.started[before].task.team == "b" and not world.stopped
        assert len(world.scan(keys.job(C, "a"))) <= 4 + 8
        return world, (world.written - written) / (len(world.started) - before)

    (world, small), (_, large) = bytes_per_task(120), bytes_per_task(100_000)
    assert large < 1.02 * small
    assert world.complete("a") == "SUCCEEDED" and len(world.starts("a", "join")) == 1


def test_outcomes_outlive_the_records_of_tasks_and_go_with_their_job():
    world = World(2)
    world.submit("j", world.step("x"), world.step("y"), world.step("z", after=["x", "y"]), keep_s=100)
    world.run()
    x, y = sorted(world.running(), key=lambda each: each.task.job.step)
    world.finish(x)
    assert not isinstance(world.forget(x), int), "its outcome is not recorded yet"
    world.run()
    assert isinstance(world.forget(x), int)
    world.restart()
    world.run(10_000)
    world.script = lambda _task: (1, 0)
    world.finish(y)
    assert world.complete("j") == "SUCCEEDED" and len(world.started) == 3
    world.run(99)
    assert len(world.attempts("j")) == 3
    world.run(2)
    assert not world.scan(keys.job(C, "j")) and not world.attempts("j")


@pytest.mark.parametrize("one_job", [True, False])
def test_what_an_urgent_task_waits_for_is_urgent_too(one_job):
    world = World(1)
    world.submit("busy", world.step(preemptible=False))
    world.run()
    world.submit("many", world.step("many", 5), priority=5)
    if one_job:
        world.submit("j", world.step("x"), world.step("y", after=["x"], priority=9))
    else:
        world.submit("x", world.step("x"))
        world.run()
        world.submit("y", world.step("y", after=[Dependency(job="x", step="x")]), priority=9)
    world.run()
    world.script = lambda _task: (1, 0)
    world.finish(world.running()[0])
    assert world.complete("many") == "SUCCEEDED"
    assert [each.step for each in world.starts()][1:3] == ["x", "y"]


def test_every_task_gets_exactly_its_attempts():
    world = World(4, 4)
    world.copies = [Copy(world), Copy(world)]
    world.script = lambda _task: (1, 1)
    world.submit("j", world.step(count=10, attempts=3))
    assert world.complete("j") == "FAILED"
    expected = [(index, number) for index in range(10) for number in (1, 2, 3)]
    assert sorted((each.index, each.attempt) for each in world.starts()) == expected
    assert [(each.index, each.number, each.exit_code) for each in world.attempts("j")] == [
        (*it, 1) for it in expected
    ]
    assert "exit code 1" in world.job("j").status.reason
