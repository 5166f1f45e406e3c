"""Holds, limits and dependencies where several rules meet."""

import random
from dataclasses import replace

import pytest

from cluster import offers
from cluster.offers.tasks import stopping
from cluster.records import ContainerOverride, KeyValue, StopCode, TaskOverride, resources
from cluster.records.jobs import Dependency
from schedulers.job import draft
from tests.support.schedulers.jobs import SLOT, C, Copy, World

pytestmark = pytest.mark.slow


def overrides(size):
    main = ContainerOverride(name="main", environment=(KeyValue(name="X", value="x" * size),))
    return {"overrides": TaskOverride(container_overrides=(main,))}


def test_short_tasks_do_not_starve_a_large_one(monkeypatch):
    monkeypatch.setattr("schedulers.job.holds.HOLD_AFTER_S", 6.0)  # to save time
    world, rng = World(8), random.Random(1)
    world.script = lambda _task: (rng.uniform(0.5, 1.5), 0)
    world.submit("small", world.step(count=100_000), owner="a")
    world.run(3)
    world.submit("large", world.step(slots=8), owner="b")
    for _ in range(12):
        world.run(10, until=lambda: bool(world.starts("large")))
    assert world.starts("large"), world.why("large")


def test_a_job_of_many_running_steps_lets_the_scheduler_sleep(monkeypatch):
    monkeypatch.setattr("schedulers.job.pending.OPERATIONS_MAX", 60)  # to scale: 900, and 890 steps
    world = World(100)
    world.submit("wide", *(world.step(f"s{n}") for n in range(55)))
    world.run(until=lambda: len(world.started) >= 55)
    for _ in range(3):
        world.act(), world.copies[0].follow(), world.copies[0].submit(world.copies[0].decide())
    world.copies[0].follow()
    assert not world.copies[0].decide()
    assert world.copies[0].wake_at > world.now, "a round every millisecond, with nothing to do"


def test_a_waiting_hold_does_not_cost_a_team_its_guarantee():
    world = World(2)
    world.share("a", guaranteed={"cpu": 2 * SLOT})
    world.submit("sure", world.step(count=2), team="a")
    world.run(1)
    world.machine(4)
    world.submit("fixed", world.step(slots=3, preemptible=False))
    world.run(1)
    world.submit("large", world.step(slots=4), team="a")
    world.run(100)
    assert world.holds() and world.by_team()["a"] == 2
    world.submit("urgent", world.step(slots=2), priority=9)
    world.run(10)
    assert not world.stopped


def test_a_job_that_is_passed_over_keeps_its_hold():
    world = World(1)
    world.stop_s = 30
    world.submit("low", world.step())
    world.run(1)
    world.submit("urgent", world.step(), priority=9)
    world.run(1)
    assert len(world.stopped) == len(world.holds()) == 1
    copy = world.copies[0]
    copy.controllers[0]._of[C].backlog.touch("job/urgent")  # as after any rejected offer
    result = copy.controllers[0].reconcile(replace(copy.context(), held={"job/urgent"}), (C,))
    assert "holds" not in result.parts, result.parts["holds"].label


def test_a_task_that_fits_no_machine_does_not_block_its_team():
    world = World(4, 4)
    world.share("a", maximum={"cpu": 8 * SLOT})
    world.submit("long", world.step(), team="a")
    world.run(1)
    world.submit("typo", world.step(slots=8), team="a")
    world.run(100)
    world.submit("small", world.step(), team="a")
    world.run(10_000)
    assert world.starts("small"), world.why("small")


def test_work_behind_its_teams_large_task_says_so():
    world = World(8)
    world.share("a", maximum={"cpu": 4 * SLOT})
    world.submit("long", world.step(), team="a")
    world.run(1)
    world.submit("large", world.step(slots=4), team="a")
    world.run(100)
    world.submit("small", world.step(preemptible=False), team="a")
    world.run(100)
    assert not world.starts("small") and "behind job/large/s" in world.why("small")


def test_a_task_that_was_taken_in_does_not_block_its_job():
    before, world = World(4), World(4)
    for each in (before, world):  # the snapshot has the job, but not yet its tasks
        each.submit("j", each.step(count=2))
    before.run(1)
    task = before.running()[0]
    world.must(offers.take_in(C, "m0", task.id, task.task))
    copy = world.copies[0]
    for _ in range(5):
        copy.follow(), copy.submit(copy.decide())
    assert world.job("j").open, world.rejected[-1]


def test_an_instance_can_grow_while_room_is_held():
    world = World(4)
    world.stop_s = 30
    world.submit("low", world.step(count=4))
    world.run(1)
    world.submit("urgent", world.step(slots=4), priority=9)
    world.run(1)
    view = world.state.instance(C, "m0")
    grown = replace(view.record, registered_resources=resources(5 * SLOT, view.record.memory))
    world.must(offers.change_instance(C, "m0", view.record, grown, view.registration.revision))
    assert world.state.instance(C, "m0").capacity.record.cpu == -3 * SLOT


def test_a_stopped_task_on_a_lost_machine_is_not_retried():
    world = World(1)
    world.submit("j", world.step())
    world.run(1)
    world.machine(1), world.disconnect("m0")
    world.must(stopping(world.running()[0], StopCode.USER_INITIATED, "enough", world.now))
    world.run(200)
    assert len(world.starts("j")) == 1, world.outcomes("j")


def test_no_more_victims_are_stopped_than_fit_into_an_offer():
    world = World(20)
    world.submit("low", world.step(count=160, slots=0.125, run=overrides(7_000)))
    world.run(1)
    world.submit("urgent", world.step(slots=20), priority=9)
    world.submit("modest", world.step(slots=5), priority=9)
    world.run(1)
    assert world.running("modest") and len(world.stopped) == 40


def test_a_gang_fits_into_an_offer():
    world = World(64)
    assert "at most 300000 bytes" in world.step(count=64, gang=True, run=overrides(17_000)).problem()
    world.submit("gang", world.step(count=64, gang=True, run=overrides(4_600)))
    world.run(1)
    assert len(world.running()) == 64


def test_a_round_costs_no_more_when_many_jobs_wait_for_one(monkeypatch):
    world, made = World(1), []
    world.submit("first", world.step(count=100))
    for n in range(300):
        world.submit(f"then{n}", world.step(after=[Dependency(job="first", step="s")]))
    world.run(1)
    real = draft.JobDraft.__init__
    monkeypatch.setattr(draft.JobDraft, "__init__", lambda *a, **k: (made.append(1), real(*a, **k))[1])
    world.finish(world.running()[0])
    world.run(1)
    assert len(made) < 50


def test_one_task_takes_one_victim_while_a_retry_of_its_step_avoids_that_machine():
    world = World(2)
    world.stop_s = 30
    world.submit("urgent", world.step(count=2, attempts=3, retry_delay_s=5, after=[]), priority=9)
    world.run(1)
    world.machine(1)
    world.submit("fixed", world.step(preemptible=False))
    world.submit("low", world.step(count=2))
    world.run(1)
    first, second = world.running("urgent")
    world.finish(first, 1)  # its retry avoids m0
    world.finish(
        second, {"exit_code": 0, "stop_code": StopCode.TERMINATION_NOTICE, "stopped_reason": "Preempted"}
    )
    world.copies = []
    world.run()
    other = Copy(world)
    world.disconnect("m0")  # so that the outcomes are recorded, and nothing is placed
    other.follow(), other.submit(other.decide())
    world.connect("m0")
    other.follow()
    held = replace(other.context(), held={"job/urgent"})
    for part in other.controllers[0].reconcile(held, (C,)).parts.values():
        world.must(part)
    assert len(world.running("low")) == 2
    world.now += 10
    world.copies = [Copy(world)]
    world.run(1)
    assert len(world.stopped) == 1


def test_a_retry_does_not_need_the_records_of_a_job_that_succeeded_before_it():
    world = World(1)
    world.script = lambda task: (1, int(task.task.job.job == "b" and task.task.job.attempt == 1))
    world.submit("a", world.step(), keep_s=100)
    world.submit("b", world.step(after=[Dependency(job="a", step="s")]))
    world.run(200)
    world.must(offers.retry_job(world.job("b")))
    world.run(10)
    assert str(world.job("b").state) == "SUCCEEDED", world.job("b").status.reason


def test_a_hold_on_a_machine_that_never_empties_does_not_starve_others():
    world = World(8)
    world.script = lambda task: (20 + task.task.job.index % 4 if task.task.job.job == "small" else 1e9, 0)
    world.submit("forever", world.step(slots=7, preemptible=False), owner="z")
    world.run(1)
    world.submit("huge", world.step(slots=8), owner="a")
    world.run(70)
    world.machine(4)
    world.submit("small", world.step(count=100_000), owner="b")
    world.run(1)
    world.submit("large", world.step(slots=4), owner="c")
    for _ in range(13):
        world.run(100, until=lambda: world.starts("large"))
    assert world.starts("large"), world.why("large")
