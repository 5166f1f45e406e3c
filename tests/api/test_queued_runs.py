"""``run --wait-for-capacity``, ``queue`` and ``unqueue``, with a real agent on virtual time."""

from contextlib import asynccontextmanager

import pytest
import trio

from cluster import offers
from cluster.feed import share
from cluster.records import QueuedRun
from schedulers.main import controllers
from synod.commands.session import Misused, Session
from tests.agent.world import CLUSTER, memory_runtime, world
from tests.support.cluster.records import run_name
from tests.support.controllers import run_controllers

COMMAND = {"command": ["x"], "memory": 1, "stop_timeout_s": 1, "environment": {}, "attributes": {}}


class Caller(Session):
    """Merges the parts of a response."""

    def __init__(self, here):
        self.here, self.journal, self.notes, self.got, self.done = here, here.journal, [], {}, trio.Event()

    async def feed(self):
        await self.here.now()
        return self.here.feed

    async def send(self, part):
        self.got |= {
            **part,
            **{name: self.got.get(name, []) + part[name] for name in part.keys() & {"tasks"}},
        }

    def note(self, line):
        self.notes.append(line)

    context = invoke = log_reader = agent_access = None

    async def __call__(self, operation, **params):
        result = await self.call("synod", operation, {"cluster": CLUSTER, **params})
        self.done.set()
        return self.got | result


@asynccontextmanager
async def machine(path):
    """Its agent deletes the records of a task soon after it has stopped."""
    async with world(path) as here, share(here.journal) as feed, trio.open_nursery() as nursery:
        here.feed, here.nursery = feed, nursery
        runtime = memory_runtime()
        await here.start_agent(runtime, keep_stopped_s=3.6)
        await here.until_connected()
        here.nursery.start_soon(run_controllers, here.journal, controllers(["queue"]))
        yield here, runtime
        nursery.cancel_scope.cancel()


async def queue(here, cpu=1000, count=1, **params):
    caller = Caller(here)
    here.nursery.start_soon(
        lambda: caller("RunCommand", **COMMAND, cpu=cpu, count=count, queue=True, **params)
    )
    await trio.sleep(2)
    return caller


def outcomes(caller):
    return [(row["outcome"], row["exit_code"]) for row in caller.got["tasks"]]


async def test_a_failed_task_is_listed_after_its_agent_has_deleted_its_records(tmp_path, autojump_clock):
    async with machine(tmp_path) as (here, runtime):
        run = await queue(here, 100, 2, wait=True)
        first, second = (each["task"] for each in run.got["placed"])
        runtime.finish(first, "main", exit_code=3)
        await here.until(lambda state: state.task(CLUSTER, first) is None, 200)
        runtime.finish(second, "main")
        await run.done.wait()
        assert outcomes(run) == [("FAILED", 3), ("SUCCEEDED", 0)]
        gone, kept = run.got["tasks"]
        assert gone.keys() == kept.keys() and gone["task"] == first
        same = ("instance", "definition", "group", "started_by", "cpu", "memory", "last_status", "reason")
        assert [gone[name] for name in same] == [kept[name] for name in same]


async def test_tasks_that_run_one_after_another_have_all_been_placed(tmp_path, autojump_clock):
    async with machine(tmp_path) as (here, runtime):
        run = await queue(here, count=5, wait=True)
        for number in range(5):
            await trio.sleep(21)
            runtime.finish(*runtime.starts[number])
        await run.done.wait()
        assert (await here.now()).task(CLUSTER, runtime.starts[0][0]) is None
        assert [each["task"] for each in run.got["placed"]] == [task for task, _ in runtime.starts]
        assert not run.got["failures"] and outcomes(run) == [("SUCCEEDED", 0)] * 5
        assert "needs 1000 CPU units, 0 left" in run.notes[0]


async def test_one_name_removes_450_tasks_and_leaves_those_that_run(tmp_path, autojump_clock):
    async with machine(tmp_path) as (here, runtime):
        run = await queue(here, 500, 450, owner="ann", priority=3, wait=True)
        stored = run_name(0, 1.0, "0000abcd")
        await here.journal.offer(offers.enqueue(CLUSTER, stored, QueuedRun(task_definition="run-x", count=2)))
        listed = await Caller(here)("ListQueue")
        job, old = listed["runs"]
        assert job.keys() == old.keys() | {"placed", "owner", "startedBy"} and old["run"] == stored
        assert (job["count"], job["owner"], job["priority"]) == (448, "ann", 3)
        assert sorted(job["placed"]) == sorted(task for task, _ in runtime.starts)
        shown = [(row["name"], row["begun"], row["total"]) for row in listed["waiting"]]
        assert shown == [(job["run"], 2, 450), ("0000abcd", 0, 2)]

        removed = await Caller(here)("DequeueRuns", runs=[job["run"], "abcd", "abcd0"])
        assert (list(removed["taken"]), list(removed["missing"])) == ([job["run"], stored], ["abcd0"])
        assert not (await Caller(here)("ListQueue"))["waiting"]
        await trio.sleep(10)
        assert [(each["code"], each["count"]) for each in run.got["failures"]] == [("DEQUEUED", 448)]
        assert not runtime.signals
        for task in runtime.starts:
            runtime.finish(*task)
        await run.done.wait()
        assert outcomes(run) == [("SUCCEEDED", 0)] * 2


async def test_a_run_whose_tasks_are_all_placed_is_not_in_the_queue(tmp_path, autojump_clock):
    async with machine(tmp_path) as (here, _):
        job = (await queue(here)).got["job"]
        assert list((await Caller(here)("DequeueRuns", runs=[job]))["missing"]) == [job]
        assert (await here.now()).job(CLUSTER, job).job.cancellation is None


async def test_a_gang_waits_and_then_starts_whole(tmp_path, autojump_clock):
    async with machine(tmp_path) as (here, runtime):
        await queue(here, 500)
        gang = await queue(here, 300, 3, gang=True)
        await trio.sleep(100)
        assert len(runtime.starts) == 1 and "only 1 of the gang's 3 tasks fit" in gang.notes[0]
        assert [hold["tasks"] for hold in (await Caller(here)("ListQueue"))["holds"]] == [3]
        runtime.finish(*runtime.starts[0])
        await gang.done.wait()
        assert len({each["revision"] for each in gang.got["placed"]}) == 1 and len(gang.got["placed"]) == 3
        with pytest.raises(Misused, match="at most 64 with --wait-for-capacity"):
            await Caller(here)("RunCommand", **COMMAND, cpu=1, count=65, queue=True, gang=True)


async def test_a_command_that_reconnects_goes_on_where_it_was(tmp_path, autojump_clock):
    async with machine(tmp_path) as (here, runtime):
        run = await queue(here, count=2, wait=True)
        resumes = [run.got["resume"]]
        runtime.finish(*runtime.starts[0])
        await trio.sleep(2)
        resumes.append(run.got["resume"])
        runtime.finish(*runtime.starts[1])
        early, late = [await Caller(here)(operation, **params) for operation, params in resumes]
        assert len(early["placed"]) == len(early["tasks"]) == len(late["tasks"]) == 2 and "placed" not in late
        assert len((await here.now()).jobs(CLUSTER)) == 1
