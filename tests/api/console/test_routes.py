"""The console's routes on a real journal with real agents and a scheduler, in one process on virtual time."""

import json
import random
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from agent.decide.model import ContainerState, Phase
from cluster import keys, offers
from cluster.records import QueuedRun
from cluster.records.jobs import Dependency, Job, Step
from cluster.state import ClusterState
from journal.client import Journal, OfferRejected
from journal.http import Request
from journal.model.witness import new_mark
from journal.offers import Offer, Put
from synod.api.auth.policy.principals import ROOT
from synod.api.console import past, rows, terminal
from synod.api.console.routes import DATA
from tests.agent.world import CLUSTER, memory_runtime
from tests.api.virtual import pin_digests
from tests.harness.sets import in_ci
from tests.support.api.console import console, user

pytestmark = pytest.mark.slow


async def history(journal):
    """Return (time, rows) by revision, from a fold of all commits."""
    state, found, last = ClusterState(), {}, await journal.revision()
    async with journal.tail(0) as tail:
        while state.revision < last:
            for commit in (await anext(tail)).commits:
                state.apply(commit)
                made = {
                    (kind, row["id"]): json.loads(json.dumps(row))
                    for kind, ids in rows.everything(state, CLUSTER).items()
                    for row in filter(None, rows.rows(state, CLUSTER, kind, ids))
                }
                found[commit.revision] = commit.time_ms, made
    return found


@pytest.mark.parametrize(("recent", "distance"), in_ci(1, [(5, 20), (10_000, 10_000)]))
async def test_any_walk_through_time_shows_what_was(tmp_path, autojump_clock, monkeypatch, recent, distance):
    monkeypatch.setattr(past, "RECENT_KEYS_MAX", recent)
    monkeypatch.setattr(past, "DISTANCE_MAX", distance)
    monkeypatch.setattr(past, "PAGE_KEYS", 7)
    async with console(tmp_path) as it:
        journal = it.here.journal
        await it.ecs("CreateService", serviceName="each", taskDefinition="f", schedulingStrategy="DAEMON")
        queued = await journal.offer(
            offers.enqueue(CLUSTER, "1-a", QueuedRun(task_definition="f:1", count=2))
        )
        await it.ecs("UpdateService", service="web", desiredCount=4, forceNewDeployment=True)
        await journal.put(b"unrelated", b"")
        await it.ecs("UpdateContainerInstancesState", containerInstances=["i-a"], status="DRAINING")
        await journal.offer(offers.dequeue(CLUSTER, "1-a", queued))
        step = Step(name="a", run=QueuedRun(task_definition="f:1", count=2), timeout_s=1.0)
        job = Job(name="j", steps=(step, replace(step, name="b", after=(Dependency(step="a"),))), keep_s=5.0)
        await journal.offer(offers.submit_job(CLUSTER, "j", job))
        await it.ecs("DeleteService", service="web", force=True)
        it.agents[0].scope.cancel()
        await trio.sleep(30)
        was, rng = await history(journal), random.Random(0)
        for at in [*was, *reversed(was), *rng.choices(list(was), k=40)]:
            with trio.fail_after(0.1):
                assert await it.go(at=at) == was[at][1], at
            if rng.random() < 0.1:
                assert await it.go() == was[it.head["revision"]][1]
        for time_ms in sorted({max(0, time + off) for time, _ in was.values() for off in (-1, 0)}):
            await it.go(time=time_ms)
            assert it.head["revision"] == max((at for at in was if was[at][0] <= time_ms), default=1)


async def test_a_commit_ends_the_wait_and_only_its_rows_are_sent(tmp_path, autojump_clock):
    async with console(tmp_path) as it:
        await it.go()

        async def queue():
            await trio.sleep(5)
            await it.here.journal.offer(
                offers.enqueue(CLUSTER, "1-a", QueuedRun(task_definition="f:1", count=1))
            )

        it.here.nursery.start_soon(queue)
        with trio.fail_after(5.2):
            _, part, _ = await it.lines("changes", have=it.head["revision"], epoch=it.head["epoch"], wait=1)
        assert [row["id"] for row in part["rows"]] == ["1-a"]


@pytest.mark.parametrize(
    ("history", "is_whole"),
    [
        ("c/1.0000000a,3.0000000c", False),
        ("c/1.0000000b", True),
        (f"c/1.0000000a,{new_mark(1, bytes(4))}", True),
    ],
    ids=["a server was replaced", "created again", "restored"],
)
async def test_all_rows_are_sent_again_only_for_another_history(
    tmp_path, autojump_clock, monkeypatch, history, is_whole
):
    async with console(tmp_path) as it:
        monkeypatch.setattr(Journal, "history", "c/1.0000000a,2.0000000b")
        await it.go()
        monkeypatch.setattr(Journal, "history", history)
        await it.go()
        assert it.head["whole"] == is_whole


async def test_compacted_history_is_said_to_be_gone(tmp_path, autojump_clock):
    async with console(tmp_path) as it:
        await it.go(at=2)
        oldest = await it.here.journal.revision() - 2
        await it.here.journal.compact(oldest - 1)
        assert "is compacted" in (await it.ask("changes", at=3))["message"]
        assert ("services", "web") in await it.go(time=0)
        assert it.head["revision"] == oldest == (await it.ask("timeline"))["marks"][0][0]
        assert (await it.ask("commits"))["commits"][-1]["revision"] == oldest


async def test_who_has_no_rights_learns_nothing_on_any_route(tmp_path, autojump_clock):
    async with console(tmp_path) as it:
        task = await it.task()
        it.who = user(("Allow", "sts:*", "*"))
        assert {route.path for route in it.app.routes if route.is_public} == {"/console", "/console/"}
        names = [route.path.removeprefix(DATA) for route in it.app.routes if not route.is_public]
        said = {name: await it.ask(name, id=task, ids=task, terminal="x", at=5) for name in names}
        assert said.pop("session")["clusters"] == said.pop("teams")["users"] == []
        assert {said.pop(f"terminal/{name}")["__type"] for name in ("screen", "type", "close")} == {
            "NotFound"
        }
        assert {each.get("__type") for each in said.values()} == {"AccessDeniedException"}


async def test_policies_decide_row_by_row_in_the_past_too(tmp_path, autojump_clock):
    async with console(tmp_path) as it:
        task = await it.task()
        everything, then = set(it.rows), it.head["revision"]
        it.who = user(("Allow", "ecs:Describe*", "*"))
        assert "logs:GetLogEvents" in (await it.ask("logs", id=task))["message"]
        assert "ecs:ExecuteCommand" in (await it.ask("terminal/open", id=task, body=b"sh"))["message"]
        it.who = user(("Allow", "ecs:Describe*", "*"), ("Deny", "ecs:*", f"arn:aws:ecs:*:*:task/*/{task}"))
        assert set(await it.go()) == set(await it.go(at=then - 1)) == everything - {("tasks", task)}
        it.who = user(
            (
                "Allow",
                "ecs:*",
                [f"arn:aws:ecs:*:*:{end}" for end in ("cluster/*", "service/*/web", "task/*/?")],
            )
        )
        assert set(await it.go()) == {("services", "web")}


async def test_bad_parameters_are_refused_by_name(tmp_path, autojump_clock):
    async with console(tmp_path) as it:
        task = await it.task()
        names = [route.path.removeprefix(DATA) for route in it.app.routes if not route.is_public]
        for name in names:
            for parameter in ("cluster", "id", "ids", "at", "time", "have", "span", "after", "container"):
                for value in ("", "0", "-1", "9" * 18, "9" * 5000, "²/\0"):
                    said = await it.ask(name, **{"id": task, parameter: value})
                    assert said.get("__type") != "InternalFailure", (name, parameter, value, said)
        assert "at must be a whole number" in (await it.ask("changes", at="x"))["message"]
        assert "No closing quotation" in (await it.ask("terminal/open", id=task, body=b"sh '"))["message"]
        for path in ("/console/../files.py", "/console/types.d.ts"):
            assert (await it.app.respond(Request("GET", path))).status == 404


async def test_the_journal_tells_what_lost_against_whom_and_no_values(tmp_path, autojump_clock):
    async with console(tmp_path) as it:
        first, *others = (Offer((Put(b"seat", b"private"),), expect=((b"seat", 0),), label=n) for n in "abc")
        won, _ = await it.here.journal.offer_many([first, others[0]])  # rejected by the fold
        with pytest.raises(OfferRejected):
            await it.here.journal.offer(others[1])  # by the early check
        lost = (await it.ask("nodes"))["conflicts"][:2]
        assert [(c["label"], c["winner"], c["lostTo"]) for c in lost] == [("c", "a", won), ("b", "a", won)]
        newest = (await it.ask("commits", at=won))["commits"][0]
        assert (newest["label"], newest["keys"]) == ("a", ["seat"])
        assert "private" not in json.dumps([lost, newest])


async def test_why_is_answered_as_of_the_revision(tmp_path, autojump_clock):
    async with console(tmp_path) as it:
        await it.here.define(family="big", memory=1400)
        await it.ecs("CreateService", serviceName="big", taskDefinition="big", desiredCount=1)
        then = await it.here.journal.revision()
        await it.here.start_agent(memory_runtime(), "c", memory=2000)
        await it.here.until(lambda state: state.counts(CLUSTER, group="service:big").running)
        assert (await it.ask("services", id="big"))["why"] is None
        assert (await it.ask("services", id="big", at=then))["why"]["help"][
            0
        ] == "500 more MiB on any of 2 instances"


async def test_the_row_of_a_queued_run_follows_the_room_that_is_left(tmp_path, autojump_clock):
    async with console(tmp_path) as it:
        big = await it.here.define(family="big", memory=1400)
        await it.here.journal.put(
            keys.queued(CLUSTER, "r"), QueuedRun(task_definition=big.name, count=1).pack()
        )
        await trio.sleep(1)
        assert "1400" in (await it.go())["jobs", "r"]["reason"]
        await it.here.start_agent(memory_runtime(), "c", memory=2000)
        await it.here.until_connected(3)
        await trio.sleep(1)
        assert (await it.go())["jobs", "r"]["reason"] == ""


async def test_terminals_are_their_owners_are_few_and_end_unwatched(tmp_path, autojump_clock, monkeypatch):
    running = []

    @asynccontextmanager
    async def start(wanted):
        running.append(wanted)
        try:
            yield SimpleNamespace(run=lambda _say: trio.Event().wait())
        finally:
            running.remove(wanted)

    async with console(tmp_path) as it:
        for name in "ab":
            record = replace(it.here.instance(name).record, logs="unused:1")
            await it.here.journal.put(keys.instance(CLUSTER, f"i-{name}"), record.pack())
        await it.app.api.live.latest()
        task = await it.task()
        assert "--identity" in (await it.ask("terminal/open", id=task, body=b"sh"))["message"]
        monkeypatch.setattr(Journal, "credentials", object())
        monkeypatch.setattr(terminal, "at_agent", lambda *_: start)
        monkeypatch.setattr(terminal, "UNWATCHED_S_MAX", 3)
        owner = it.who = user(("Allow", "ecs:*", "*"))
        first, *_, last = [await it.ask("terminal/open", id=task, body=b"sh") for _ in range(9)]
        assert "at most 8 per user" in last["message"]
        it.who = owner._replace(name="another")
        assert (await it.ask("terminal/screen", **first))["__type"] == "NotFound"
        it.who = user(("Allow", "ecs:Describe*", "*"))
        assert (await it.ask("terminal/type", **first))["__type"] == "AccessDeniedException"
        it.who = owner
        for _ in range(2):
            await trio.sleep(2)
            assert (await it.ask("terminal/screen", **first))["ended"] == ""
        assert len(running) == 1


@pytest.mark.parametrize(("newer", "to"), [("f:2", ""), ("f:2", "f:1"), ("f:1", "")])
async def test_roll_back_returns_to_the_digest_that_ran(tmp_path, autojump_clock, newer, to):
    async with console(tmp_path) as it:
        api = it.app.api
        await it.here.define(cpu=2)
        await pin_digests(api, CLUSTER, "web", {"main": "sha256:old"})
        await it.ecs("UpdateService", service="web", taskDefinition=newer, forceNewDeployment=True)
        await pin_digests(api, CLUSTER, "web", {"main": "sha256:new"})
        await trio.sleep(30)
        assert await it.ask("rollback", id="web") == {"definition": "f:1", "isSame": newer == "f:1"}

        it.who = user(("Allow", "ecs:Describe*", "*"))
        assert "not authorized" in (await it.ask("rollback", method="POST", id="web", to=to))["message"]
        it.who = ROOT
        await it.ask("rollback", method="POST", id="web", to=to)
        primary = (await api.live.latest()).service(CLUSTER, "web").service.primary
        assert (primary.task_definition, primary.image_digests) == ("f:1", {"main": "sha256:old"})


async def test_a_failing_service_shows_its_volumes_and_only_a_rollback_that_exists(
    tmp_path, autojump_clock, monkeypatch
):
    def on_start(local, _container):
        return (
            ContainerState(phase=Phase.STOPPED, exit_code=3) if local.task.task_definition == "f:2" else None
        )

    monkeypatch.setattr(
        "tests.support.api.console.memory_runtime", lambda: replace(memory_runtime(), on_start=on_start)
    )
    async with console(tmp_path) as it:
        await it.here.define(cpu=2)
        await trio.sleep(30)
        pinned = {"scope": "shared", "autoprovision": True, "labels": {"io.synod.pinned": "true"}}
        mounts = [{"sourceVolume": "data", "containerPath": "/data"}]
        await it.ecs(
            "RegisterTaskDefinition",
            family="db",
            containerDefinitions=[{"name": "main", "image": "db", "memory": 8, "mountPoints": mounts}],
            volumes=[{"name": "data", "dockerVolumeConfiguration": pinned}],
        )
        await it.ecs("CreateService", serviceName="db", taskDefinition="db", desiredCount=0)
        await it.ecs("CreateService", serviceName="new", taskDefinition="f:2", desiredCount=1)
        await it.ecs("UpdateService", service="web", taskDefinition="f:2")
        await trio.sleep(40)
        db, new, web = [await it.ask("services", id=name) for name in ("db", "new", "web")]
        assert [volume["name"] for volume in db["volumes"]] == ["data"]
        assert new["why"]["nextAttempt"] > trio.current_time()
        assert new["why"]["help"] == ["a corrected task definition"]
        assert web["why"]["help"] == ["a corrected task definition", "a rollback to f:1"]

        async def unanswered(*_arguments, **_options):
            await trio.sleep_forever()

        monkeypatch.setattr("journal.client.Journal.get_many", unanswered)
        assert (await it.ask("services", id="new"))["why"]["help"] == ["a corrected task definition"]
