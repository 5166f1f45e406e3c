"""Short tasks share a claim: real agents and schedulers on virtual time, judged by chaos's checkers."""

import os
import random
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from agent.decide.model import Phase
from cluster import keys, offers
from cluster.batch.jobs import attempt_pages
from cluster.fit.demands import JOB_DIRECTORIES, RELAYS
from cluster.records import ContainerDefinition, PortMapping, QueuedRun, StopCode
from cluster.records.jobs import Cancellation, Job, Step
from cluster.records.shares import Share
from cluster.records.tasks import RELAY_S
from schedulers.job.controller import JobController
from schedulers.job.relays import ARRAY_TASKS_MIN, PASS_AFTER_S
from synod.history.client import commit_json
from synod.history.format import parse_commit
from tests.agent.world import CLUSTER, memory_runtime, world
from tests.chaos.history.jobs import JobHistory
from tests.chaos.history.placements import Placements
from tests.harness.sets import long
from tests.support.agent.memory_runtime import MemoryRuntime
from tests.support.controllers import run_controllers

pytestmark = pytest.mark.slow

SLOT, SHORT_S, GRACE_S = 100, 0.02, 20.0
COUNT = 14


@pytest.fixture(autouse=True)
def _small_arrays_get_relays(monkeypatch):
    monkeypatch.setattr("schedulers.job.relays.ARRAY_TASKS_MIN", COUNT)


class Array:
    def __init__(self, here):
        self.here, self.machines, self.starts = here, {}, []
        self.script = lambda _link: (SHORT_S, 0)
        """Returns how long a task runs, and its exit code."""
        self.most = Counter()
        """Tasks that ran at once, by machine and by team."""
        self._teams = {}

    async def machine(self, name="a", slots=2, attrs=(JOB_DIRECTORIES.attribute, RELAYS)):
        """Start an agent, or start it again."""
        runtime = self.machines[name][1] if name in self.machines else memory_runtime()
        runtime.on_start = lambda local, container: self._started(name, runtime, local, container)
        agent = await self.here.start_agent(
            runtime, name, cpu=int(slots * SLOT), attrs=dict.fromkeys(attrs, "")
        )
        self.machines[name] = agent, runtime

    def _started(self, machine, runtime, local, container):
        self.starts.append((trio.current_time(), local.task.job))
        self._teams[local.id] = local.task.team
        running = Counter([machine, local.task.team])
        for name, (_, other) in self.machines.items():
            tasks = [task for (task, _), state in other.states.items() if state.phase is Phase.RUNNING]
            running.update([*[name] * len(tasks), *map(self._teams.get, tasks)])
        self.most |= running
        seconds, code = self.script(local.task.job)

        async def finish():
            await trio.sleep(seconds)
            runtime.finish(local.id, container, exit_code=code)

        self.here.nursery.start_soon(finish)

    async def submit(self, name="j", count=COUNT, step=(), main=(), **fields):
        container = ContainerDefinition(name="main", command=("x",), **dict(main))
        definition = await self.here.define(container, cpu=SLOT, memory=1)
        run = QueuedRun(task_definition=definition.name, count=count)
        job = Job(name=name, steps=(Step(name="s", run=run, **dict(step)),), **fields)
        job = replace(job, submitted_at=trio.current_time())
        await self.here.journal.offer(offers.submit_job(CLUSTER, name, job))

    def job(self, name="j"):
        return self.here.feed.state.job(CLUSTER, name)

    def task(self, index):
        return self.here.feed.state.task(CLUSTER, keys.attempt_task("j", "s", index, 1))

    def started_at(self, index, job="j"):
        return next(at for at, link in self.starts if (link.job, link.index) == (job, index))

    async def follower(self):
        """Wait for a relay that has just been placed, and return the index of its first follower."""

        def placed(_state):
            attempts = [at.record for at in self.job().open.values()] if self.job() else []
            begun = {link.index for _, link in self.starts}
            return sorted(it.index for it in attempts if it.is_ahead and it.index not in begun)

        await self.here.until(placed)
        return placed(None)[0]

    async def judged(self, *jobs):
        """Wait for the end, check the whole history, and return it."""
        jobs = jobs or ("j",)
        await self.here.until(
            lambda _: all(self.job(it) and self.job(it).state.has_ended for it in jobs), 600
        )
        state = await self.here.until(lambda state: all(it.stopped for it in state.tasks(CLUSTER)))
        commits = []
        async with self.here.journal.tail(0) as tail:
            async for message in tail:
                commits += (parse_commit(commit_json(commit)) for commit in message.commits)
                if message.last >= state.revision:
                    break
        history = JobHistory().fold(commits)
        assert not history.violations and not Placements().fold(commits).violations
        ran = Counter((link.job, link.step, link.index, link.attempt) for _, link in self.starts)
        assert set(ran.values()) == {1} and ran.keys() <= history.outcomes.keys()
        assert all(attempt in ran for attempt, outcome in history.outcomes.items() if outcome == "SUCCEEDED")
        assert not state.charges(CLUSTER) and not any(state.used(CLUSTER).values())
        return history


@asynccontextmanager
async def array(path, schedulers=1, **machine):
    async with world(path) as here:
        made = Array(here)
        await made.machine(**machine)
        await here.until_connected()

        async def schedule(seed):
            async with here.client() as journal:
                await run_controllers(journal, [JobController(grace_s=GRACE_S)], seed=seed)

        for seed in range(schedulers):
            here.nursery.start_soon(schedule, seed)
        yield made


def slow_follower(made, seconds=30.0, code=0):
    """Let the first follower that starts be slow; return a list that gets its link."""
    chosen = []

    def script(link):
        if link.claim_of and not chosen:
            chosen.append(link)
            return seconds, code
        return SHORT_S, 0

    made.script = script
    return chosen


@pytest.mark.parametrize(
    ("job", "most"),
    [({}, 3), ({"team": "red"}, 2), ({"step": {"parallel": 1}}, 1)],
    ids=["slots", "quota", "parallel"],
)
async def test_relays_save_commits_and_keep_every_limit(tmp_path, autojump_clock, job, most):
    async with array(tmp_path, slots=3) as made:
        share = offers.set_share(made.here.feed.state, CLUSTER, "red", Share(maximum={"tasks": 2}))
        await made.here.journal.offer(share)
        await made.submit(count=200, **job)
        history = await made.judged()
    assert history.outcomes == {("j", "s", index, 1): "SUCCEEDED" for index in range(200)}
    assert made.most["a"] == most and made.here.feed.state.revision < 80 and not history.handed_back
    assert not any("isAhead" in attempt for attempt in history.attempts.values())


@pytest.mark.parametrize(
    ("machine", "job", "seconds"),
    [
        ({"attrs": ()}, {}, SHORT_S),
        ({}, {"count": COUNT - 1}, SHORT_S),
        ({}, {"main": {"port_mappings": (PortMapping(container_port=80, host_port=80),)}}, SHORT_S),
        ({}, {}, RELAY_S / 3),
    ],
    ids=["not an agent", "a small array", "a port", "longer tasks"],
)
async def test_other_tasks_are_placed_one_by_one(tmp_path, autojump_clock, machine, job, seconds):
    async with array(tmp_path, **machine) as made:
        made.script = lambda _link: (seconds, 0)
        await made.submit(**job)
        assert not (await made.judged()).followers


async def test_none_waits_behind_a_long_task_and_that_gets_the_claim(tmp_path, autojump_clock):
    async with array(tmp_path) as made:
        await made.here.journal.offer(offers.set_share(made.here.feed.state, CLUSTER, "red", Share()))
        slow = slow_follower(made)
        await made.submit(team="red")
        state = await made.here.until(
            lambda _: made.job() and made.job().tallies()["s"].succeeded.bit_count() == COUNT - 1
        )
        assert trio.current_time() < made.started_at(slow[0].index) + PASS_AFTER_S + RELAY_S
        task = made.task(slow[0].index)
        assert task.task.claim.cpu == SLOT and list(state.charges(CLUSTER)) == [("i-a", task.id)]
        assert made.job().tallies()["s"].running == 1 << slow[0].index and made.here.left()[0] == SLOT
        history = await made.judged()
    assert history.handed_back and made.most["a"] == 2
    assert history.outcomes == {("j", "s", index, 1): "SUCCEEDED" for index in range(COUNT)}


async def test_a_follower_counts_as_waiting(tmp_path, autojump_clock):
    async with array(tmp_path) as made:
        await made.submit()
        index, here = await made.follower(), made.here
        tally = made.job().tallies()["s"]
        assert tally.waiting >> index & 1 and tally.running.bit_count() <= 2
        assert here.feed.state.used(CLUSTER)[""]["tasks"] <= 2
        pages = attempt_pages(here.journal, here.feed, CLUSTER, "j", "s", range(index, index + 1))
        assert not [page async for page in pages]


async def test_a_failure_ends_its_relay(tmp_path, autojump_clock):
    async with array(tmp_path, slots=1) as made:
        failed = slow_follower(made, SHORT_S, 1)
        await made.submit(step={"stop_after_failures": 1})
        await made.judged()
    assert made.starts[-1][1] == failed[0] and made.job().state == "FAILED"
    assert made.job().status.ended_at < made.started_at(failed[0].index) + RELAY_S / 2


async def test_a_follower_that_is_stopped_does_not_start(tmp_path, autojump_clock):
    async with array(tmp_path, slots=1) as made:
        await made.submit()
        index = await made.follower() + 1
        stop = offers.tasks.stopping(made.task(index), StopCode.USER_INITIATED, "", trio.current_time())
        await made.here.journal.offer(stop)
        history = await made.judged()
    assert history.outcomes["j", "s", index, 1] == "CANCELLED" and len(made.starts) == COUNT - 1


async def test_another_team_gets_its_turn_within_a_second(tmp_path, autojump_clock):
    async with array(tmp_path) as made:
        for team in ("red", "blue"):
            await made.here.journal.offer(offers.set_share((await made.here.now()), CLUSTER, team, Share()))
        await made.submit(count=ARRAY_TASKS_MIN, team="red", step={"preemptible": False})
        await made.follower()
        made.script, asked_at = lambda _link: (0.3, 0), trio.current_time()
        await made.submit("other", 1, team="blue")
        await made.here.until(lambda _: made.job("other") and made.job("other").state.has_ended)
        made.script = lambda _link: (SHORT_S, 0)
        await made.judged("j", "other")
    assert made.started_at(0, "other") < asked_at + RELAY_S + 0.5


async def test_preempting_a_relay_stops_the_task_that_runs(tmp_path, autojump_clock):
    async with array(tmp_path, slots=1) as made:
        slow = slow_follower(made, 300.0)
        await made.submit()
        await made.follower()
        await trio.sleep(5 * SHORT_S)
        await made.submit("urgent", 1, priority=5)
        history = await made.judged("j", "urgent")
    assert history.outcomes["j", "s", slow[0].index, 1] == "PREEMPTED" and made.most["a"] == 1
    assert made.started_at(0, "urgent") < made.started_at(slow[0].index) + PASS_AFTER_S


async def test_a_restarted_agent_starts_no_follower_and_keeps_the_claim_lent(tmp_path, autojump_clock):
    async with array(tmp_path, slots=1) as made:
        slow = slow_follower(made, 1.5)
        await made.submit()
        await made.follower()
        await trio.sleep(5 * SHORT_S)
        await made.machines["a"][0].kill()
        await made.machine(slots=1)
        history = await made.judged()
    assert set(history.outcomes.values()) == {"SUCCEEDED"} and history.handed_back
    assert made.started_at(slow[0].index + 1) >= made.started_at(slow[0].index) + 1.5
    assert made.most["a"] == 1


@pytest.mark.parametrize(
    ("seed", "count"),
    [(0, 24), *(long(seed, ARRAY_TASKS_MIN) for seed in range(int(os.environ.get("STORM_SEEDS", "2"))))],
)
async def test_storm(tmp_path, autojump_clock, seed, count):
    rng = random.Random(seed)
    async with array(tmp_path, schedulers=2) as made:
        await made.machine("b")
        for team in ("red", "blue"):
            share = offers.set_share(await made.here.now(), CLUSTER, team, Share(maximum={"tasks": 3}))
            await made.here.journal.offer(share)
        made.script = lambda _link: (rng.choice([SHORT_S] * 60 + [0.9, 1.9, 5]), int(rng.random() < 0.02))
        jobs = [f"j{number}" for number in range(4)]
        for job in jobs:
            team, priority = rng.choice(["red", "blue"]), rng.choice([0, 0, 5])
            await made.submit(
                job, count, team=team, priority=priority, step={"attempts": 5, "retry_delay_s": 0.1}
            )
            for _ in range(3):
                await trio.sleep(rng.uniform(0, 0.7))
                if (draw := rng.random()) < 0.6:
                    await made.machines[name := rng.choice("ab")][0].kill()
                    await trio.sleep(rng.choice([0, 0, 0.5, 2 * GRACE_S]))
                    await made.machine(name)
                elif draw < 0.65 and (
                    cancel := offers.cancel_job(
                        (await made.here.now()).job(CLUSTER, job), Cancellation(reason="storm")
                    )
                ):
                    await made.here.journal.offer(cancel)
        history = await made.judged(*jobs)
    assert history.followers and set(history.states.values()) <= {"SUCCEEDED", "CANCELLED"}
    assert max(made.most["a"], made.most["b"]) <= 2


async def test_a_follower_that_is_slow_to_start_gets_the_claim(tmp_path, autojump_clock, monkeypatch):
    async with array(tmp_path, slots=1) as made:
        await made.submit()
        index = await made.follower()
        start, pulled = MemoryRuntime.start, trio.Event()

        async def after_a_pull(runtime, local, *others):
            if local.task.job.index == index:
                await pulled.wait()
            await start(runtime, local, *others)

        monkeypatch.setattr(MemoryRuntime, "start", after_a_pull)
        await made.here.until(lambda _: made.job().tallies()["s"].succeeded.bit_count() == index, 3)
        assert made.task(index).task.claim.cpu == SLOT and made.task(index).last_status == "PENDING"
        pulled.set()
        await made.judged()


async def test_a_relay_on_an_unreachable_machine_is_given_up_only_for_a_replacement(tmp_path, autojump_clock):
    async with array(tmp_path, slots=1) as made:
        for name in "yz":  # they have no room, and show that the cluster as a whole is reachable
            await made.machine(name, slots=0.5)
        await made.here.until_connected(3)
        await made.submit()
        await made.follower()
        await made.machines["a"][0].kill()
        await trio.sleep(5 * GRACE_S)
        await made.here.now()
        assert any(at.record.is_ahead for at in made.job().open.values())
        await made.machine("b")
        await made.here.until(lambda _: made.job().state.has_ended)
        await made.machine("a", slots=1)
        assert Counter((await made.judged()).outcomes.values())["LOST"] > 1
