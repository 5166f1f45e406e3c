"""A job of many steps is decided part by part, and ends as it would if it were decided whole."""

import random
from dataclasses import replace
from unittest.mock import Mock

import pytest

from cluster import keys, offers
from cluster.codec import RecordInvalid
from cluster.records import QueuedRun
from cluster.records.jobs import PLAIN_STEPS_MAX, Dependency, Job, Step, When
from schedulers.job import collect, frontier, progress
from synod.api.stream import jobs as events
from tests.harness.sets import in_ci
from tests.support.schedulers.jobs import C, World


def outcomes(seed):
    rng, world = random.Random(seed), World(3)
    doomed = {(f"s{rng.randrange(30)}", rng.randrange(2)) for _ in range(3)}
    world.script = lambda task: (1, int((task.task.job.step, task.task.job.index) in doomed))
    steps = []
    for number in range(30):
        earlier = rng.sample(steps, min(len(steps), rng.choice([0, 1, 1, 2])))
        after = [Dependency(step=it.name, each=rng.random() < 0.3) for it in earlier]
        when = rng.choice([When.SUCCESS] * 5 + [When.ALWAYS, When.FAILURE]) if after else When.SUCCESS
        steps.append(world.step(f"s{number}", 2, after=after, when=when))
    world.submit("j", *rng.sample(steps, len(steps)), keep_s=1000)
    seen = [world.complete("j"), world.job("j").tallies()]
    if seen[0] == "FAILED":
        doomed.clear()
        world.must(offers.retry_job(world.job("j")))
        seen += [world.complete("j"), world.job("j").tallies()]
    seen.append(sorted((it.step, it.index, it.attempt) for it in world.starts()))
    world.run(2000)
    assert not world.scan(keys.job(C, "j")) and not world.scan(b"attempt/") and not world.rejected
    return seen


@pytest.fixture
def shrink(monkeypatch):
    def shrink():
        for module in (frontier, progress, collect):
            monkeypatch.setattr(module, "PLAIN_STEPS_MAX", 3)
        monkeypatch.setattr(frontier, "WAITING_MAX", 2)
        monkeypatch.setattr(collect, "KEYS_AT_ONCE", 9)

    return shrink


@pytest.mark.parametrize("seed", in_ci(1, range(6)))
def test_the_same_tasks_run_and_the_same_are_skipped(shrink, seed):
    whole = outcomes(seed)
    shrink()
    assert outcomes(seed) == whole


def test_a_round_looks_at_few_steps_and_a_cancellation_reaches_all(shrink):
    shrink()
    world = World(1)
    world.script = lambda _task: (1, 0)
    world.submit("j", *(world.step(f"s{n}", after=[f"s{n - 1}"] * bool(n)) for n in range(40)))
    world.run(10.5)
    assert [it.name for it in frontier.steps_to_decide(world.job("j"))] == [f"s{n}" for n in range(8, 13)]
    world.cancel("j")
    assert world.complete("j") == "CANCELLED"


def test_failures_of_steps_that_have_ended_count_towards_the_jobs_limit(shrink):
    shrink()
    world = World(1)
    world.script = lambda _task: (1, 1)
    world.submit("j", *(world.step(f"s{n}") for n in range(20)), stop_after_failures=3)
    assert world.complete("j") == "FAILED" and len(world.starts()) == 3


def test_only_a_large_job_is_compressed():
    run = QueuedRun(task_definition="f:1", count=1)
    large = Job(name="j", steps=tuple(Step(name=f"s{n}", run=run) for n in range(PLAIN_STEPS_MAX + 1)))
    plain = replace(large, steps=large.steps[1:])
    assert Job.unpack(large.pack()) == large and 10 * len(large.pack()) < len(plain.pack())
    assert large.step("s0") is large.steps[0] and plain.step("s0") is None
    for damaged in ("", "!", large.to_map()["steps"][:100]):
        with pytest.raises(RecordInvalid, match="steps: expected"):
            Job.from_map({"name": "j", "steps": damaged})


def test_steps_that_wait_for_another_job_keep_no_other_back(shrink):
    shrink()
    world = World(2)
    world.submit("other", world.step())
    blocked = (world.step(f"s{n}", after=[Dependency(job="other", step="")]) for n in range(5))
    world.submit("j", *blocked, world.step("free"))
    world.run(1)
    assert world.starts("j", "free")


def test_deleting_steps_makes_no_events(shrink):
    shrink()
    world = World(2)
    world.script = lambda _task: (1, 0)
    world.submit("j", *(world.step(f"s{n}") for n in range(5)), keep_s=100)
    world.complete("j")
    state, first = world.state.fork(), len(world.commits)
    world.run(200)
    for commit in world.commits[first:]:
        was = events.before(state, [it for change in commit.changes if (it := keys.parse(change.key))])
        state.apply(commit)
        assert not [
            it for job in was if (view := state.job(C, "j")) for it in events.changes(view, job, Mock())
        ]
    assert state.job(C, "j") is None
