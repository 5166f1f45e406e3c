"""Dependencies, attempts, bad machines, retries of jobs, and their limits."""

import random
from collections import Counter

import pytest

from cluster import keys, offers
from cluster.offers.tasks import stopping
from cluster.records import ContainerOverride, KeyValue, StopCode, TaskOverride
from cluster.records.jobs import GANG_TASKS_MAX, PLAIN_STEPS_MAX, Dependency, Outcome, RetryRule, When
from cluster.records.transitions import IllegalTransition
from cluster.syntax import index_sets
from journal.offers import Offer, Put
from schedulers.job import backlog, collect, draft
from schedulers.job.outcomes import LOSSES_MAX
from tests.harness.sets import long
from tests.support.schedulers.jobs import C, World
from tests.support.work import calls_during

NOT_STARTED = {"stop_code": StopCode.TASK_FAILED_TO_START, "stopped_reason": "CannotStartContainerError: x"}


def failing(*tasks):
    """Return a script in which these (step, index) fail."""
    return lambda task: (1, int((task.task.job.step, task.task.job.index) in tasks))


def test_a_failure_stops_only_what_depends_on_it_and_a_retry_runs_only_that():
    world = World(2)
    world.script = failing(("crunch", 1))
    steps = [
        world.step("crunch", 6),
        world.step("apart"),
        world.step("report", after=["crunch"]),
        world.step("alarm", after=["report"], when=When.FAILURE),
        world.step("cleanup", after=["report"], when=When.ALWAYS),
    ]
    world.submit("j", *steps)
    assert world.complete("j") == "FAILED" and world.job("j").status.reason == "crunch: task 1: exit code 1"
    assert {each.step for each in world.starts()[-2:]} == {"alarm", "cleanup"}, "after all of crunch"
    assert not world.starts("j", "report")
    before, world.script = len(world.started), failing()
    world.must(offers.retry_job(world.job("j")))
    assert world.complete("j") == "SUCCEEDED"
    assert [(it.step, it.index, it.attempt) for it in world.starts()[before:]] == [
        ("crunch", 1, 2),
        ("report", 0, 1),
        ("cleanup", 0, 2),
    ]
    assert world.job("j").tallies()["alarm"].skipped == 1
    with pytest.raises(IllegalTransition, match="nothing to retry"):
        offers.retry_job(world.job("j"))


def test_a_step_for_failures_is_skipped_when_nothing_failed():
    world = World(1)
    world.script = failing()
    world.submit("j", world.step("a"), world.step("alarm", after=["a"], when=When.FAILURE))
    assert world.complete("j") == "SUCCEEDED" and len(world.started) == 1


def test_paired_and_sequential_tasks_wait_one_by_one():
    world = World(8)
    world.submit("a", world.step("a", 3))
    world.submit("b", world.step("b", 3, after=[Dependency(job="a", step="a", each=True)]))
    world.submit("c", world.step("c", 4, sequential=True))
    world.run()
    assert (world.why("b"), world.why("c")) == ("after job a", "its tasks run one after another")
    by_index = {each.task.job.index: each for each in world.running("a")}
    world.finish(by_index[2])
    world.run()
    assert [each.index for each in world.starts("b")] == [2]
    world.script = failing(("c", 1))
    world.finish(by_index[0], 1), world.finish(by_index[1]), world.finish(world.running("c")[0])
    world.finish(world.running("b")[0])
    assert world.complete("b") == world.complete("c") == "FAILED"
    assert world.job("b").tallies()["b"].skipped == 0b1 and world.job("c").tallies()["c"].skipped == 0b1100


def test_a_job_is_kept_while_another_waits_for_it():
    world = World(2)
    world.submit("short", world.step(), keep_s=1)
    world.submit("long", world.step())
    world.submit("last", world.step(after=[Dependency(job=it, step="s") for it in ("short", "long")]))
    world.run()
    world.finish(world.running("short")[0])
    world.run(100)
    world.script = failing()
    world.finish(world.running("long")[0])
    assert world.complete("last") == "SUCCEEDED"
    world.run(1)
    assert world.job("short") is None


def test_a_timeout_uses_up_an_attempt_and_retries_wait_ever_longer():
    world = World(1)
    world.submit("j", world.step(attempts=3, timeout_s=10, retry_delay_s=4))
    world.run(11)
    assert world.why("j") == "retry in 3 s"
    assert world.complete("j") == "FAILED" and world.outcomes("j") == ["TIMED_OUT"] * 3
    first = world.started[0].task.created_at
    assert [round(each.task.created_at - first) for each in world.started] == [0, 14, 32]


@pytest.mark.parametrize(("code", "starts"), [(75, 3), (7, 3), (1, 1)])
def test_rules_say_which_failures_are_retried(code, starts):
    world = World(1)
    world.script = lambda _task: (1, code)
    rules = (RetryRule(retry=True, exit_code="7*"), RetryRule(retry=False, outcome=Outcome.FAILED))
    world.submit("j", world.step(attempts=3, retry_rules=rules))
    assert world.complete("j") == "FAILED" and len(world.started) == starts


def test_a_task_that_somebody_stops_is_not_retried_whatever_reason_they_give():
    world = World(1)
    world.submit("j", world.step(attempts=3))
    world.run()
    world.must(stopping(world.running()[0], StopCode.USER_INITIATED, "Preempted", world.now))
    assert world.complete("j") == "FAILED" and world.outcomes("j") == ["CANCELLED"]


def test_a_gentle_cancellation_lets_placed_tasks_finish():
    world = World(1)
    world.script = lambda _task: (10, 0)
    world.submit("j", world.step(count=3))
    world.run(1)
    world.cancel("j", stops_tasks=False)
    assert world.complete("j") == "CANCELLED" and world.outcomes("j") == ["SUCCEEDED"]


@pytest.mark.parametrize(("end", "attempts"), [(NOT_STARTED, 1), (1, 2)])
def test_one_bad_machine_cannot_fail_a_job(end, attempts):
    world = World(2, 2, 2)
    world.script = lambda task: (0.01, end) if task.instance == "m1" else (5, 0)
    world.submit("j", world.step(count=60, attempts=attempts))
    assert world.complete("j") == "SUCCEEDED"
    assert sum(each.instance == "m1" for each in world.started) < 12, "it is not fed task after task"


@pytest.mark.parametrize(("machines", "starts"), [(1, 1), (2, 2), (9, 3)])
def test_a_task_that_starts_nowhere_is_tried_on_few_machines(machines, starts):
    world = World(*[1] * machines)
    world.script = lambda _task: (0, NOT_STARTED)
    world.submit("j", world.step())
    assert world.complete("j") == "FAILED" and "CannotStart" in world.job("j").status.reason
    assert len({each.instance for each in world.started}) == len(world.started) == starts


def test_a_start_that_a_dying_engine_spoiled_is_repeated_on_the_only_machine():
    world, spoiled = World(1), {**NOT_STARTED, "stopped_reason": "DockerInterruptedError: already exists"}
    world.script = lambda task: (0, spoiled) if task.task.job.attempt == 1 else (1, 0)
    world.submit("j", world.step())
    assert world.complete("j") == "SUCCEEDED" and world.outcomes("j") == ["LOST", "SUCCEEDED"]


def test_a_task_that_keeps_losing_its_machine_fails_in_the_end():
    world = World(1, 1)
    world.script = lambda _task: (1, {"stopped_reason": "ContainerVanishedError"})
    world.submit("j", world.step())
    assert world.complete("j") == "FAILED" and world.outcomes("j") == ["LOST"] * LOSSES_MAX


def test_a_task_whose_record_an_old_agent_deleted_unseen_runs_again():
    world = World(1)
    world.old_agents = {"m0"}
    world.submit("j", world.step())
    world.run()
    [task], copy = world.running(), world.copies[0]
    world.finish(task), world.forget(task)
    copy.follow()
    world.script = failing()
    assert world.complete("j") == "SUCCEEDED" and world.outcomes("j") == ["LOST", "SUCCEEDED"]


def test_lost_outputs_are_computed_again_once():
    world = World(4)
    lost = {**NOT_STARTED, "lost_inputs": {"make": "1"}}

    def script(task):
        link = task.task.job
        if link.step == "make":
            return 1, {"exit_code": 0, "output_bytes": 5}
        return (1 + 10 * link.index, lost) if link.attempt == 1 else (1, 0)  # the second says so much later

    world.script = script
    world.submit("j", world.step("make", 3, directories=True), world.step("use", 2, after=["make"]))
    assert world.complete("j") == "SUCCEEDED"
    assert Counter(each.index for each in world.starts("j", "make")) == {0: 1, 1: 2, 2: 1}
    assert [(it.step, it.attempt) for it in world.starts()[5:7]] == [("make", 2), ("use", 2)]
    assert world.starts()[-1].inputs == ("make",)


def test_tasks_are_told_who_they_are():
    world = World(2)
    own = TaskOverride(
        container_overrides=(ContainerOverride(name="main", environment=(KeyValue(name="A", value="b"),)),)
    )
    world.submit("j", world.step(count=2, run={"overrides": own}, variables={"ID": "{x}:{index}/{attempt}"}))
    world.run()
    [task] = [each.task for each in world.started if each.task.job.index == 1]
    told = {each.name: each.value for each in task.overrides.container_overrides[0].environment}
    names = {"SYNOD_JOB": "j", "SYNOD_STEP": "s", "SYNOD_TASK_COUNT": "2", "A": "b", "ID": "{x}:1/1"}
    assert told == {**names, "SYNOD_TASK_INDEX": "1", "SYNOD_ATTEMPT": "1"}


def test_a_job_with_an_invalid_record_is_left_alone():
    world = World(2)
    world.script = failing()
    world.submit("j", world.step(count=4))
    world.run(1)
    world.must(Offer((Put(keys.Kind.STEP.key(C, "j", "s"), b"\xc1"),)))
    revision = world.state.revision
    world.script = lambda _task: (1000, 0)
    world.run(100)
    assert not [each for each in world.commits[revision:] if each.label.startswith("job")]


def test_a_job_waits_for_its_definition():
    world = World(1)
    step = world.step()
    key = keys.task_definition(step.run.task_definition)
    [stored] = world.scan(key).values()
    world.must(Offer((Put(key, b""),)))
    world.submit("j", step)
    world.run()
    assert "does not exist" in world.why("j")
    world.must(Offer((Put(key, stored),)))
    world.run()
    assert world.running("j")


@pytest.mark.slow
def test_the_largest_jobs_fit_into_offers():
    world = World(*[1] * GANG_TASKS_MAX, 600)
    world.share("a")
    world.script = failing(("s0", 0), ("gang", 0))
    chain = [world.step(f"s{n}", after=["s0"] * bool(n)) for n in range(PLAIN_STEPS_MAX)]
    world.submit("steps", *chain, team="a")
    world.submit("gang", world.step("gang", GANG_TASKS_MAX, gang=True, attempts=2), team="a")
    assert world.complete("steps") == world.complete("gang") == "FAILED"
    world.must(offers.retry_job(world.job("steps")))
    assert world.complete("steps") == "FAILED"
    world.script = lambda _task: (1000, 0)
    world.submit("wide", world.step(count=600), team="a")
    world.run(1)
    world.cancel("wide")
    assert world.complete("wide") == "CANCELLED" and len(world.attempts("wide")) == 600


def test_failing_tasks_do_not_pile_up_as_records(monkeypatch):
    monkeypatch.setattr(draft, "RETRYING_MAX", 10)
    world = World(4)
    world.script = lambda _task: (0.1, 1)
    world.submit("j", world.step(count=1000, attempts=2, retry_delay_s=300))
    world.run(200)
    assert len(world.job("j").open) <= 10 + 4


def test_ended_jobs_are_deleted_in_parts_and_beyond_a_limit(monkeypatch):
    monkeypatch.setattr(collect, "KEYS_AT_ONCE", 7)
    monkeypatch.setattr(backlog, "ENDED_JOBS_MAX", 2)
    world = World(4)
    world.script = failing(("s", 3))
    world.share("other")
    world.submit("o", world.step(), team="other")
    world.complete("o")
    for name in "abc":
        world.submit(name, world.step(count=20, attempts=2), world.step("t", after=["s"]))
        world.complete(name)
    world.run(until=lambda: world.job("a").status.collected)
    with pytest.raises(IllegalTransition, match="expired"):
        offers.retry_job(world.job("a"))
    world.run(1)
    assert (
        list(world.state.jobs(C)) == ["b", "c", "o"]
        and not world.attempts("a")
        and len(world.attempts("b")) == 21
    )
    assert max(len(each.changes) for each in world.commits if "expired" in each.label) <= 7 + 1


@pytest.mark.parametrize(("many", "large"), [("tasks", 1000), ("jobs", 300), long("jobs", 1000)])
def test_a_round_costs_no_more_when_more_waits(large, many):
    def cost(size):
        world = World(4)
        for number in range(size if many == "jobs" else 1):
            world.submit(f"j{number:04}", world.step(count=10 if many == "jobs" else 100 * size))
        world.run(1)
        world.finish(world.running()[0])
        return calls_during(world.run)

    cost(2)  # methods and codecs are generated at their first use
    assert cost(large) < 1.1 * cost(2)


def test_sets_of_indexes_survive_packing_and_stay_small():
    rng = random.Random(1)
    for count in (0, 1, 40, 70, 1000, index_sets.COUNT_MAX):
        for indexes in (rng.getrandbits(count), index_sets.below(count)):
            text = index_sets.packed(indexes)
            assert index_sets.unpacked(text) == indexes and len(text) < 17_000
            if count <= 1000:
                assert sum(1 << each for each in index_sets.members(indexes)) == indexes
    for _ in range(3000):
        text = "".join(rng.choices("z0123456789,-=eJ٣", k=rng.randrange(9)))
        assert index_sets.problem(field=text) or index_sets.unpacked(text) < 1 << index_sets.COUNT_MAX


def test_a_retry_goes_to_another_machine():
    world = World(1, 1)
    world.script = lambda task: (0, 1) if task.instance == "m1" else (5, 0)
    for number in range(8):
        world.submit(f"j{number}", world.step(attempts=2))
    world.run(2)
    assert "is avoided" in " ".join(world.why(name) for name in world.state.jobs(C))
    assert {world.complete(name) for name in list(world.state.jobs(C))} == {"SUCCEEDED"}
