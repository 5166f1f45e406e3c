"""Events of jobs and their steps, from the commits of the real scheduler."""

import json

import pytest

from cluster import offers
from cluster.records.events import Routed, Rule
from cluster.state import ClusterState
from synod.api.events.routing import deliveries
from synod.api.stream.derive import fold
from synod.api.stream.event import Type
from synod.cli.events import line
from synod.commands.events import event_row
from tests.api.events.world import ARNS, site
from tests.support.schedulers.jobs import C, World


def events_of(world):
    state = ClusterState()
    return [event for commit in world.commits for event in fold(state, commit, ARNS)]


def of_jobs(world):
    return [event for event in events_of(world) if event.type in (Type.JOB, Type.STEP)]


def states(world):
    details = (json.loads(event.json)["detail"] for event in of_jobs(world))
    return [f"{detail.get('step', 'job')} {detail['state']}" for detail in details]


def test_each_change_of_state_is_one_event_through_a_failure_a_retry_and_expiry():
    world = World(2)
    world.script = lambda task: (1, 3 * (task.task.job.step == "b" and task.task.job.attempt < 3))
    steps = world.step("a", 5), world.step("b", after=["a"], attempts=2), world.step("c", after=["b"])
    world.submit("j", *steps, keep_s=100)
    assert world.complete("j") == "FAILED"
    first = ["job WAITING", "job RUNNING", "a RUNNING", "a SUCCEEDED", "b RUNNING", "b FAILED", "c SKIPPED"]
    assert states(world) == [*first, "job FAILED"]

    failed = of_jobs(world)[-1]
    envelope = json.loads(failed.json)
    assert (envelope["source"], envelope["detail-type"]) == ("synod.jobs", "Job State Change")
    assert envelope["resources"] == [f"arn:aws:synod:us-east-1:123456789012:job/{C}/j"]
    assert line(event_row(failed)).endswith("FAILED; 5 succeeded, 1 failed, 1 skipped; b: exit code 3")

    world.must(offers.retry_job(world.job("j")))
    world.run(1_000)
    assert world.job("j") is None
    again = ["b RUNNING", "b SUCCEEDED", "c RUNNING", "c SUCCEEDED", "job SUCCEEDED"]
    assert states(world)[8:] == ["job WAITING", "b WAITING", "c WAITING", "job RUNNING", *again]


def test_tasks_that_wait_make_no_events():
    world = World(1)
    world.submit("j", world.step(count=100_000))
    world.run(10)
    world.cancel("j")
    assert world.complete("j") == "CANCELLED"
    assert states(world) == ["job WAITING", "job RUNNING", "job CANCELLED"]
    assert len(events_of(world)) < 20


def test_a_rule_gets_the_events_of_the_jobs_that_its_author_may_see():
    world = World(2)
    world.script = lambda _task: (1, 1)
    for team in ("data", "web"):
        world.share(team)
        world.submit(team, world.step(), team=team)
    world.run(10)
    pattern = json.dumps({"source": ["synod.jobs"], "detail": {"state": ["FAILED"]}})
    scopes = {"all": None, "data": (f"{C}/data",), "elsewhere": ("other",)}
    rules = [
        Rule(name=name, pattern=pattern, targets={"t": {"Arn": "x"}}, clusters=clusters)
        for name, clusters in scopes.items()
    ]
    due = [it for event in events_of(world) for it in deliveries(event, rules, Routed(revision=0), 0) if it]
    got = sorted((it.rule, json.loads(it.event)["detail"]["jobId"]) for it in due)
    assert got == [("all", "data"), ("all", "web"), ("data", "data")]


@pytest.mark.parametrize(("source", "refused"), [("synod.jobs", 1), ("synod.jobs.mine", 0)])
async def test_nobody_can_publish_an_event_as_a_job(autojump_clock, tmp_path, source, refused):
    async with site(tmp_path) as here:
        entry = {"Source": source, "DetailType": "Job State Change", "Detail": "{}"}
        assert (await here.call("PutEvents", Entries=[entry]))["FailedEntryCount"] == refused
