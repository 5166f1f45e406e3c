"""Queued runs and schedules' runs as jobs of one step. Machines have 1,024 CPU units."""

import random
from collections import Counter
from dataclasses import replace
from math import inf

import pytest

from cluster import keys, offers
from cluster.records import Overlap, QueuedRun, RunState, Schedule, ScheduledRun, ScheduleProgress, Task
from schedulers.job.holds import HOLD_AFTER_S
from schedulers.job.runs import TRIGGERED_KEEP_S, job_of_run
from schedulers.job.why import why_job_waits
from schedulers.placement import Request, need_of, place
from schedulers.schedule.controller import ScheduleController
from scripts.replay.virtual import GRACE_S
from tests.harness.sets import in_ci
from tests.support.cluster.records import run_name
from tests.support.schedulers.jobs import SLOT, C, Copy, World


def tasks(world, cpu=SLOT, count=1, **fields):
    return QueuedRun(task_definition=world.define(cpu / SLOT), count=count, **fields)


def queue(world, name, cpu=SLOT, count=1, gang=False, **fields):
    world.now += 0.001
    job = job_of_run(tasks(world, cpu, count, **fields), name, gang=gang)
    world.must(offers.submit_job(C, name, replace(job, submitted_at=world.now)))


def with_schedules(world, copies=1):
    world.copies = [Copy(world, ScheduleController()) for _ in range(copies)]
    return world


def schedule(world, **fields):
    record = Schedule(expression="rate(1 minute)", created_at=world.now, changed_at=world.now, **fields)
    world.must(offers.put_schedule(C, "s", record, 0))


def history(world):
    return [(str(at.record.state), at.record.reason) for at in world.state.schedule(C, "s").runs.values()]


def plainly_placed(world, cpu):
    """Return the machines on which ``synod run`` could place tasks."""
    need = need_of(world.state.definition(world.define(cpu / SLOT)).record)
    return set(place(world.state, Request(cluster=C, need=need, count=10), random.Random(0)).placements)


def test_a_run_for_which_no_machine_can_empty_holds_nobody_up():
    world = with_schedules(World(1, 1))
    definition = world.state.definition(world.define(1 / 8)).record
    for name in ("m0", "m1"):
        task = Task(task_definition=definition.name, cpu=128, memory=1, group="service:web")
        world.must(offers.place(C, name, f"web-{name}", task, at=world.state.revision))
    world.script = lambda task: (1 if task.task.job else inf, 0)
    queue(world, "large")
    world.run(HOLD_AFTER_S + 1)
    queue(world, "small", 128)
    schedule(world, run=tasks(world, 128))
    world.run(62)
    assert world.job("small").state == "SUCCEEDED" and history(world) == [("SUCCEEDED", "")]
    assert "needs 1024 CPU units, 896 left" in world.why("large") and not world.holds()


def test_room_is_held_on_one_machine_also_against_plain_runs_and_the_others_are_told_for_whom():
    world = World(1, 1)
    for name in ("first", "second"):
        world.submit(name, world.step(slots=0.5))
        world.submit(f"{name}-filler", world.step(slots=0.5))
    world.run()
    for name in ("m0", "m1"):
        world.finish(world.state.live_tasks(C, name)[0])
    queue(world, "large")
    world.run(HOLD_AFTER_S + 1)
    [(held, _)] = world.holds()
    assert plainly_placed(world, 512) == {"m0", "m1"} - {held}
    queue(world, "small", 512, 2)
    world.run(1)
    assert [task.instance != held for task in world.running("small")] == [True]
    assert "large" in why_job_waits(world.state, world.job("small"), world.now)


def test_a_task_that_is_placed_on_a_dead_machine_goes_elsewhere_after_the_grace_time():
    world = World(1, 1)
    world.script = lambda _task: (10, 0)
    queue(world, "run", count=4)
    [copy] = world.copies
    copy.follow()
    copy.submit(copy.decide())  # its lease has not expired yet
    world.disconnect("m0")
    assert world.complete("run", GRACE_S + 11) == "SUCCEEDED"
    assert Counter(world.outcomes("run")) == {"SUCCEEDED": 4, "LOST": 1}


@pytest.mark.parametrize("seed", in_ci(2, range(5)))
@pytest.mark.parametrize("one_is_stored", [False, True])
def test_three_owners_share_a_machine_that_empties(seed, one_is_stored):
    world = World(1, seed=seed)
    world.copies = [Copy(world) for _ in range(1 + seed % 2)]
    queue(world, "blocker")
    world.run()
    for owner in ("ann", "bob", "eve"):
        if one_is_stored and owner == "bob":
            run = tasks(world, 128, 20, started_by=owner, submitted_at=world.now)
            world.must(offers.enqueue(C, run_name(0, world.now, "0"), run))
        else:
            queue(world, owner, 128, 20, started_by=owner)
        world.run(1)
    world.finish(*world.running())
    world.run()
    assert sorted(Counter(task.task.started_by for task in world.running()).values()) == [2, 3, 3]


def test_a_run_is_not_preempted():
    world = World(1)
    queue(world, "run")
    world.run()
    world.submit("urgent", world.step(), priority=9)
    world.run(3_600)
    assert not world.stopped


def test_a_schedule_of_every_minute_starts_each_run_once_and_leaves_few_jobs():
    world = with_schedules(World(1), copies=2)
    world.script = lambda _task: (1, 3 * (len(world.started) == 2))
    schedule(world, run=tasks(world))
    world.run(30 * 60 + 5)
    assert len(world.started) == 30
    assert history(world) == [("SUCCEEDED", ""), ("FAILED", "exit code 3"), *[("SUCCEEDED", "")] * 28]
    assert len(world.state.jobs(C)) <= TRIGGERED_KEEP_S / 60 + 1


def test_a_job_is_kept_until_its_schedule_has_recorded_its_end():
    world = with_schedules(World(1))
    world.script = lambda _task: (10, 0)
    schedule(world, run=tasks(world))
    world.run(61)
    world.copies = [Copy(world)]
    world.run(2 * TRIGGERED_KEEP_S)
    [first] = world.state.jobs(C)
    with_schedules(world).run(61)
    assert history(world)[0] == ("SUCCEEDED", "") and world.job(first) is None


@pytest.mark.parametrize("kind", ["run", "job", "stored"])
@pytest.mark.parametrize("overlap", Overlap)
def test_an_open_run_meets_the_next_one_as_its_schedule_says(overlap, kind):
    world = with_schedules(World(2))
    job = replace(job_of_run(tasks(world), "j"), steps=(world.step("a"), world.step("b", after=["a"])))
    schedule(world, overlap=overlap, **{"job": job} if kind == "job" else {"run": tasks(world)})
    if kind == "stored":  # as a scheduler of an earlier release starts it
        world.now += 60
        name, queued = keys.due_name(world.now), run_name(0, world.now, "0")
        started = ScheduledRun(due_at=world.now, state=RunState.STARTED, queued=queued, count=1)
        view, progress = world.state.schedule(C, "s"), ScheduleProgress(through=world.now, open=(name,))
        enqueue = offers.enqueue(C, queued, tasks(world))
        world.must(offers.schedules.decide_runs(view, progress, [(name, started)], enqueue, label="old"))
    world.run(61 if kind == "stored" else 121)
    first, second = history(world)
    assert second[0] == ("SKIPPED" if overlap is Overlap.FORBID else "STARTED")
    assert len(world.running()) == (2 if overlap is Overlap.ALLOW else 1)
    if overlap is Overlap.REPLACE:
        assert [task.id for task in world.stopped] == [world.started[0].id]
        assert kind == "stored" or first == ("FAILED", "Replaced by the next run of schedule s")
        assert first[0] != "STARTED"
    else:
        assert first[0] == "STARTED"
        world.script = lambda _task: (1, 0)
        world.finish(world.started[0])
        world.run(5)
        assert history(world)[0] == ("SUCCEEDED", "")
