"""Logs move off pools' machines, with agents' real stores and ports, in one thread."""

import json
import random
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from unittest.mock import AsyncMock, patch

import msgpack
import pytest
import trio
from structlog.testing import capture_logs

from agent.client.logs import LogReader, LogsAway, LogsRemoved
from agent.logs.handover import Handover
from agent.logs.intake import Intake
from agent.logs.keeper import LogKeeper
from agent.logs.lines import Line, Wanted
from agent.logs.pushed import Draining, Push
from agent.logs.room import Allowance
from agent.logs.rules import read_rules
from agent.logs.serve import (
    COUNTS_PATH,
    MOVED_PATH,
    PAGES_PATH,
    PARTS_PATH,
    PUSHED_PATH,
    STREAMS_PATH,
    answering,
)
from cluster import keys, offers
from cluster.kinds import Kind
from cluster.ops import set_instance_status
from cluster.records import Alive, Cluster, ContainerInstance, InstanceStatus, QueuedRun, resources
from cluster.records.jobs import Attempt, Job, Step
from cluster.records.pools import Machine, MachineState, PoolStatus
from cluster.state import TaskView
from cluster.storage.log_homes import STILL_MOVING
from journal.http import Request, listeners, text
from journal.program.logs import get_logger
from journal.security.identity import Identity, Role
from journal.security.policy import Caller
from schedulers.pools.provider_plan import Host
from synod.api.auth.policy.principals import Attached, User, user_key
from synod.api.logs import mover
from synod.api.logs.agents import LogAgents
from synod.api.logs.handover import receivers
from synod.cli.merged_logs import log_reader
from tests.agent.logs.test_log_moved import KEPT, LIMITS, packed
from tests.agent.logs.test_log_pushed import PART
from tests.agent.world import CLUSTER, world
from tests.api.logs.test_filters import counted, put_filter, write
from tests.api.logs.test_writing import GROUP, NOW, STREAM, Logs, with_stream
from tests.api.test_job_triggers import job as job_file
from tests.api.virtual import Client, Failed, api_process
from tests.support.agent.stores import job_logs
from tests.support.api.tenants import shared_cluster
from tests.support.controllers import run_controllers

pytestmark = pytest.mark.slow

API = Caller(Identity("c", Role.API, "api"), is_tls=True)
MOVED_TASK = TaskView(cluster=KEPT.cluster, instance="", id=KEPT.task)


async def agent(logs, name, cluster="default", *, of_pool=False, days=None):
    await logs.here.journal.put(keys.cluster(cluster), Cluster(cluster_name=cluster).pack())
    machine = await logs.machine(name, of_pool=of_pool, cluster=cluster)
    limits = replace(LIMITS, days=days, bytes_max=None)
    keeper = LogKeeper(
        logs.here.path / name, None, dict, {}, limits, AsyncMock(), wall=lambda: NOW / 1000, log=get_logger()
    )

    async def read(task, container, wanted):
        return await keeper.read(task, container, wanted) if keeper.has(task, container) else None

    others = answering(read, keeper.kept)
    (logs.here.path / name).mkdir(exist_ok=True)
    machine.handover = Handover(
        of_jobs=job_logs(logs.here.path / name, 1 << 20),
        with_job=lambda kept: kept,
        cluster=cluster,
        keeper=keeper,
        read=keeper.read,
        read_rules=partial(read_rules, logs.here.journal),
        others=others,
        instance=name,
        is_secure=False,
        keeps_logs=True,
    )
    machine.intake = replace(machine.intake, parts=keeper.parts, others=machine.handover.respond)
    machine.keeper, machine.host = keeper, Host(cluster, "p", name)
    return machine


async def set_status(logs, machine, status):
    await set_instance_status(logs.here.journal, machine.host.cluster, machine.host.name, status)
    machine.status = status


def intercept(machine, before):
    """Await ``before(request)`` for each request. If it returns a reply, the agent does not get it."""

    async def respond(request):
        return await before(request) or await machine.handover.respond(request)

    machine.intake = replace(machine.intake, others=respond)


async def empty(logs, machine):
    """Do the scheduler's part."""
    host, api = machine.host, logs.call.app.api
    await set_status(logs, machine, InstanceStatus.DRAINING)
    record = Machine(name=host.name, instance=host.name, state=MachineState.DRAINING, emptied_at=1.0)
    await api.journal.put(Kind.POOL_STATUS.key(host.cluster, host.pool), PoolStatus().pack())
    await api.journal.put(Kind.MACHINE.key(*host), record.pack())


async def move(logs, machine):
    """Have an API process try once, and return its report. Why the machine must stay begins with "held"."""
    host, api = machine.host, logs.call.app.api
    await empty(logs, machine)
    await mover.Mover(api).move(host)
    record = host.record(await api.live.latest()).record
    return f"held: {record.log_hold}" if record.awaits_handover and record.log_hold else record.log_loss


async def test_readers_and_metrics_see_no_change_however_often_a_log_moves(tmp_path):
    async with with_stream(tmp_path) as logs:
        first, second = [await agent(logs, name, "own", of_pool=True) for name in "ab"]
        await put_filter(logs)
        write(first, "ERROR 1", "fine")
        assert await counted(logs) == 1
        write(first, "ERROR 2")
        get = partial(logs.call, "GetLogEvents", **GROUP, logStreamName="t", startFromHead=True)
        token = (await get(limit=1))["nextForwardToken"]

        async def seen():
            calls = ("FilterLogEvents", GROUP), ("DescribeLogStreams", GROUP), ("DescribeLogGroups", {})
            return [await get(nextToken=token), *[await logs.call(name, **params) for name, params in calls]]

        before = await seen()
        assert await move(logs, first) == "" and await seen() == before
        await set_status(logs, first, InstanceStatus.INACTIVE)
        first.is_upgraded = False  # it has no lines any more
        fixed = await agent(logs, "c")
        assert await seen() == before and await counted(logs) == 2
        await set_status(logs, second, InstanceStatus.DRAINING)
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(move, logs, second)
        assert await seen() == before
        await set_status(logs, second, InstanceStatus.INACTIVE)
        assert await seen() == before and await counted(logs) == 2
        assert not fixed.keeper.parts.store.size

        await logs.here.journal.delete(keys.alive("default", "c"))
        with pytest.raises(Failed, match=r"ServiceUnavailable.*instance c is disconnected"):
            await get()
        logs.now_ms += 1000
        await logs.call("DeleteLogGroup", **GROUP)
        with pytest.raises(Failed, match="ResourceNotFound"):
            await get()
        await fixed.keeper.expire(partial(read_rules, logs.here.journal))
        assert not fixed.keeper.moved.groups()


async def test_a_jobs_log_keeps_its_team_and_lasts_as_long_as_the_job(tmp_path):
    async with with_stream(tmp_path) as logs:
        first, second = [await agent(logs, name, "own", of_pool=True, days=0) for name in "ab"]
        job = Job(
            name="j", team="lab", steps=(Step(name="s", run=QueuedRun(task_definition="f:1", count=1)),)
        )
        await logs.here.journal.put(keys.job("own", "j"), job.pack())
        for task, job_id in (("t", "j"), ("u", "deleted")):
            log = replace(KEPT, cluster="own", group="", task=task, job=job_id, has_failed=True)
            first.handover.of_jobs.put_moved(log, "misreported", await packed(b"result"))

        def rows(machine):
            return machine.handover.of_jobs._rows("SELECT task, job, team, has_failed FROM logs")

        assert await move(logs, first) == "" and rows(second) == [("own/t", "j", "lab", 1)]
        await set_status(logs, first, InstanceStatus.INACTIVE)
        fixed = await agent(logs, "c", days=0)
        assert await move(logs, second) == "" and rows(fixed) == [("own/t", "j", "own/lab", 1)]
        await set_status(logs, second, InstanceStatus.INACTIVE)
        async with LogReader(teams=set) as reader:
            home = (await logs.call.app.api.live.latest()).instance("default", "c")
            page = await reader.read_moved("own", "t", "main", Wanted(), home)
        assert [line.data for line in page.lines] == [b"result"]


def write_without_group(machine, *texts, job=""):
    """Such a log is listed only while its task is on the machine."""
    write(machine, *texts, group="")
    machine.keeper.everything = lambda: [replace(KEPT, cluster="", group="", name="", job=job)]


def failing(path, status):
    async def respond(request):
        return text("busy", status) if request.path == path else None

    return respond


async def test_a_jobs_long_log_moves_whole_again_and_again_or_keeps_its_machine(tmp_path):
    async with with_stream(tmp_path) as logs:
        job = Job(name="j", steps=(Step(name="s", run=QueuedRun(task_definition="f:1", count=1)),))
        await logs.here.journal.put(keys.job("default", "j"), job.pack())
        leaving, older = await agent(logs, "a", of_pool=True), await agent(logs, "older")
        texts = [random.Random(number).randbytes(100_000).hex() for number in range(16)]
        write_without_group(leaving, *texts, job="j")
        intercept(older, failing(PAGES_PATH, HTTPStatus.NOT_FOUND))
        assert (
            await move(logs, leaving)
            == "held: the agent of container instance older is of an earlier release"
        )
        await set_status(logs, older, InstanceStatus.INACTIVE)
        for name in "bc":
            staying = await agent(logs, name, of_pool=True)
            staying.handover = replace(staying.handover, of_jobs=job_logs(tmp_path / name, 4 << 20))
            intercept(staying, failing(MOVED_PATH, HTTPStatus.SERVICE_UNAVAILABLE))
            with pytest.raises(LogsAway, match="busy"):
                await move(logs, leaving)
            intercept(staying, AsyncMock(return_value=None))
            assert await move(logs, leaving) == ""
            await set_status(logs, leaving, InstanceStatus.INACTIVE)
            assert staying.handover.of_jobs.jobs("default") == ["j"]
            leaving = staying
        state, read, after = await logs.call.app.api.live.latest(), [], 0
        task = TaskView(cluster="default", instance="a", id="t")
        async with LogReader(teams=set) as reader:
            while (page := await reader.read(state, task, "main", Wanted(after=after))).lines:
                read, after = read + [line.data.decode() for line in page.lines], page.next
        assert read == texts


@pytest.mark.parametrize("why", ["is connected", "earlier release", "busy"])
async def test_a_log_without_a_group_or_job_is_given_up_only_if_none_takes_it(tmp_path, why):
    async with with_stream(tmp_path) as logs:
        leaving, other = await agent(logs, "a", of_pool=True), await agent(logs, "b")
        write_without_group(leaving, "line")
        status = HTTPStatus.SERVICE_UNAVAILABLE if why == "busy" else HTTPStatus.NOT_FOUND
        intercept(other, failing(PAGES_PATH, status))
        if why == "is connected":
            await logs.here.journal.delete(keys.alive("default", "b"))
        if why == "busy":  # that may pass, so it is tried again
            with pytest.raises(LogsAway, match="busy"):
                await move(logs, leaving)
            return
        loss = await move(logs, leaving)
        assert why in loss and not loss.startswith("held")


async def test_a_machine_that_is_too_old_to_give_its_pushed_events_says_so(tmp_path):
    async with with_stream(tmp_path) as logs:
        leaving, respond = await agent(logs, "a"), Intake.respond
        await logs.put(1)
        await agent(logs, "b")

        async def without_parts(intake, request):
            return await failing(PARTS_PATH, HTTPStatus.NOT_FOUND)(request) or await respond(intake, request)

        with patch.object(Intake, "respond", without_parts):
            assert (
                await move(logs, leaving)
                == "held: the agent of container instance a is of an earlier release"
            )


async def test_what_cannot_be_moved_keeps_its_machine(tmp_path):
    async with with_stream(tmp_path) as logs:
        leaving = await agent(logs, "a", "own", of_pool=True)
        write(leaving, "old")
        write(leaving, "new", task="u", at_ms=NOW + 1)
        await agent(logs, "stranger", "web")
        assert await move(logs, leaving) == "held: no machine stays that may keep them"
        (await agent(logs, "older", "own")).is_upgraded = False
        assert (
            await move(logs, leaving)
            == "held: the agent of container instance older is of an earlier release"
        )
        fixed = await agent(logs, "c")
        assert await move(logs, leaving) == ""
        assert {kept.task for kept in fixed.keeper.everything()} == {"t", "u"}
        leaving.is_upgraded = False
        assert await move(logs, leaving) == "held: the agent of container instance a is of an earlier release"


async def test_a_long_log_moves_whole_and_an_interrupted_move_goes_on(tmp_path):
    async with with_stream(tmp_path) as logs:
        first, second = await agent(logs, "a", of_pool=True), await agent(logs, "b")
        texts, puts = [random.Random(number).randbytes(100_000).hex() for number in range(16)], []
        write(first, *texts)

        async def fail_second_page(request):
            puts.extend([len(request.body)] * (request.method == "PUT"))
            is_due = request.method == "PUT" and len(puts) == 2
            return text("busy", HTTPStatus.SERVICE_UNAVAILABLE) if is_due else None

        intercept(second, fail_second_page)
        with pytest.raises(LogsAway, match="busy"):
            await move(logs, first)
        await second.keeper.expire(partial(read_rules, logs.here.journal))
        assert not second.keeper.everything() and second.keeper.moved.groups()
        assert await move(logs, first) == ""
        await set_status(logs, first, InstanceStatus.INACTIVE)
        read, token = [], {}
        get = partial(logs.call, "GetLogEvents", **GROUP, logStreamName="t", startFromHead=True)
        while (page := await get(**token))["events"]:
            read += [event["message"] for event in page["events"]]
            token = {"nextToken": page["nextForwardToken"]}
        assert read == texts


async def test_pushed_events_keep_their_tokens_and_count_once_however_often_they_move(tmp_path):
    async with with_stream(tmp_path) as logs:
        first = await agent(logs, "a", of_pool=True)
        await put_filter(logs)
        await logs.call("PutLogEvents", **STREAM, logEvents=[{"timestamp": NOW + 3, "message": "ERROR"}])
        await logs.put(1, 2)
        token = (await logs.call("GetLogEvents", **STREAM, startFromHead=True, limit=1))["nextForwardToken"]
        assert await move(logs, first) == "held: no machine stays that may keep them"
        with pytest.raises(Draining):
            first.keeper.parts.append(PART, Push("g", "s", NOW, [(NOW, b"late")]), lambda: False)
        for name, at in (("b", 4), ("c", 5)):
            second = await agent(logs, name, of_pool=True)
            assert await move(logs, first) == ""
            await set_status(logs, first, InstanceStatus.INACTIVE)
            first.is_upgraded, first = False, second
            await logs.put(at)
        assert await logs.get() == await logs.filter() == "1 2 ERROR 4 5" and await counted(logs) == 1
        page = await logs.call("GetLogEvents", **STREAM, nextToken=token, limit=1)
        assert [event["message"] for event in page["events"]] == ["2"]


async def test_events_that_arrive_while_a_drain_is_undone_are_not_left_behind(tmp_path):
    async with with_stream(tmp_path) as logs:
        first = await agent(logs, "a")
        await logs.put(1)
        second, respond = await agent(logs, "b", of_pool=True), Intake.respond

        async def undo_drain(intake, request):
            reply = await respond(intake, request)
            if (request.method, request.path) == ("PUT", PARTS_PATH):
                await set_status(logs, first, InstanceStatus.ACTIVE)
                await logs.put(2)
                await set_status(logs, first, InstanceStatus.DRAINING)
            return reply

        with patch.object(Intake, "respond", undo_drain), pytest.raises(LogsAway, match="has changed"):
            await move(logs, first)
        assert await move(logs, first) == "" and second.keeper.parts.streams()
        await set_status(logs, first, InstanceStatus.INACTIVE)
        assert await logs.get() == "1 2"


async def test_a_receiver_without_room_refuses_and_drops_nothing(tmp_path, monkeypatch):
    async with with_stream(tmp_path) as logs:
        first, full = await agent(logs, "a", of_pool=True), await agent(logs, "b")
        full.keeper.moved.put(KEPT, await packed(b"earlier"))
        write(first, "line")
        monkeypatch.setattr(Allowance, "bytes_max", lambda *_: 1)
        assert "held: the agent of container instance b: its disk has no room" in await move(logs, first)
        assert full.keeper.moved.read("c", "t", "main", Wanted(), 5).lines == (Line(0, 1, 5, b"earlier"),)


async def test_an_instance_is_deregistered_only_once_its_logs_are_elsewhere(tmp_path, monkeypatch):
    async with with_stream(tmp_path) as logs:
        first, api = await agent(logs, "a"), logs.call.app.api
        first.intake = replace(first.intake, status=lambda: api.live.state.instance("default", "a").status)
        deregister = partial(
            Client(logs.call.app, "ecs"), "DeregisterContainerInstance", containerInstance="a"
        )
        await logs.put(1)
        write(first, "line")
        with pytest.raises(Failed, match=r"InvalidParameter.*no machine stays.*with force"):
            await deregister()
        await logs.put(2)
        await agent(logs, "b")
        alive = await api.journal.get(keys.alive("default", "a"))
        await api.journal.delete(keys.alive("default", "a"))
        with pytest.raises(Failed, match="is disconnected, and has events of log group g"):
            await deregister()
        await api.journal.put(keys.alive("default", "a"), alive.value)
        with monkeypatch.context() as patched, pytest.raises(Failed, match=STILL_MOVING):
            patched.setattr("synod.api.logs.leaving.TIMEOUT_PART", 0)
            await deregister()
        monkeypatch.setattr("synod.api.ecs.instances._disconnect", AsyncMock())
        assert (await deregister())["containerInstance"]["status"] == "INACTIVE"
        first.is_upgraded = False
        assert sorted((await logs.filter()).split()) == ["1", "2", "line"]


async def test_a_receiver_that_is_drained_meanwhile_does_not_count(tmp_path):
    async with with_stream(tmp_path) as logs:
        leaving, other = [await agent(logs, name, of_pool=True) for name in "ab"]
        write(leaving, "line")

        async def drained_first(request):
            if request.method == "PUT":
                await set_status(logs, other, InstanceStatus.DRAINING)

        intercept(other, drained_first)
        assert await move(logs, leaving) is None


async def test_a_team_neither_gets_nor_plants_the_logs_of_another(tmp_path):
    async with with_stream(tmp_path) as logs:
        teams = logs.call.app.api.teams
        teams.set_user("bob", ["shop"])
        leaving, fixed = await agent(logs, "a", "web", of_pool=True), await agent(logs, "b")
        write(leaving, "own", group="web")
        write(leaving, "planted", group="shop", task="u")
        leaving.keeper.moved.put(replace(KEPT, cluster="shop"), await packed(b"planted"))
        assert not (await logs.call("FilterLogEvents", **GROUP))["searchedLogStreams"]
        assert await move(logs, leaving) == "some belong to another team or cluster"
        assert [kept.group for kept in fixed.keeper.everything()] == ["web"]
        teams.set_user("eve", ["def*"])
        assert await move(logs, leaving) == "held: no machine stays that may keep them"


async def test_an_agent_refuses_what_it_must_not_store(tmp_path):
    async with with_stream(tmp_path) as logs:
        handover, parcel = (await agent(logs, "a")).handover, msgpack.packb(await packed(b"a"))

        async def status(body, **changed):
            request = Request("PUT", MOVED_PATH, "instance=a", {}, msgpack.packb(body))
            return (await replace(handover, **changed).respond(request)).status

        good = KEPT.to_map()
        for changed in ({"cluster": ""}, {"task": "../t"}, {"ended_ms": -1}, {"name": "n" * 3000}):
            assert await status([good | changed, parcel]) == 400
        for body in (1, [], [{}, parcel], [good, 1], [good, b"\x01"]):
            assert await status(body) == 400
        settings = {"is_secure": True}, {"keeps_logs": False}, {"instance": "b"}, {}
        assert [await status([good, parcel], **changed) for changed in settings] == [403, 507, 421, 200]


async def test_a_task_on_the_receiver_cannot_read_moved_logs_in_plaintext(tmp_path):
    async with with_stream(tmp_path) as logs:
        machine = await agent(logs, "a")
        machine.keeper.moved.put(KEPT, await packed(b"of another team"))
        request = Request("GET", MOVED_PATH, "instance=a&cluster=c&task=t&container=main", {}, b"")
        for is_secure, status in ((False, 200), (True, 403)):
            assert (await replace(machine.handover, is_secure=is_secure).respond(request)).status == status


async def test_a_team_of_all_clusters_neither_hides_nor_loses_moved_logs(tmp_path):
    async with with_stream(tmp_path) as logs:
        teams = logs.call.app.api.teams
        teams.set_user("bob", ["g"])
        teams.set_user("ops", ["*"])
        leaving = await agent(logs, "a", "g", of_pool=True)
        write(leaving, "line")
        for name in "bc":
            staying = await agent(logs, name, of_pool=True)
            assert await move(logs, leaving) == ""
            await set_status(logs, leaving, InstanceStatus.INACTIVE)
            assert len((await logs.call("FilterLogEvents", **GROUP))["events"]) == 1
            leaving = staying
        teams.set_user("eve", ["default"])
        assert not (await logs.call("FilterLogEvents", **GROUP))["events"]


async def test_machines_that_refuse_do_not_hide_one_that_accepts(tmp_path):
    async with with_stream(tmp_path) as logs:
        leaving, fixed = await agent(logs, "a", "own", of_pool=True), await agent(logs, "b")
        write(leaving, "line")
        for name in "wxyz":
            (await agent(logs, name, "own")).is_upgraded = False
        assert await move(logs, leaving) == "" and fixed.keeper.everything()


async def test_a_team_that_owns_default_neither_forges_nor_hides_a_moved_log(tmp_path):
    async with with_stream(tmp_path) as logs:
        logs.call.app.api.teams.set_user("eve", ["default"])
        home, forger = await agent(logs, "a", "c", of_pool=True), await agent(logs, "b")
        home.keeper.moved.put(replace(KEPT, name="t"), await packed(b"real"))
        get = partial(logs.call, "GetLogEvents", **GROUP, logStreamName="t")
        forger.keeper.moved.put(replace(KEPT, name="t"), await packed(b"forged"))
        assert [event["message"] for event in (await get())["events"]] == ["real"]

        state = await logs.call.app.api.live.latest()
        async with LogAgents(teams=logs.call.app.api.teams.names) as reader:
            assert [instance.id for instance, _ in await reader.kept(state)] == ["a"]
        eve = User(policies=(Attached(name="team", clusters=("default",)),))
        await logs.here.journal.put(user_key("eve"), eve.pack())
        async with log_reader(logs.here.journal, None) as of_command:
            page = await of_command.read(state, MOVED_TASK, "main", Wanted())
        assert [line.data for line in page.lines] == [b"real"]


async def test_a_log_is_called_removed_only_if_no_machine_can_have_it(tmp_path):
    async with with_stream(tmp_path) as logs:
        api, away = logs.call.app.api, await agent(logs, "a")
        await api.journal.delete(keys.alive("default", "a"))

        async def is_removed(*teams):
            async with LogAgents(teams=lambda: teams) as reader:
                with pytest.raises(LogsAway) as raised:
                    await reader.read(await api.live.latest(), MOVED_TASK, "main", Wanted())
            return raised.type is LogsRemoved

        assert not await is_removed() and await is_removed("default")
        await set_status(logs, away, InstanceStatus.INACTIVE)
        assert await is_removed()


async def test_a_secure_agent_lists_only_its_own_streams_in_plaintext(tmp_path):
    async with with_stream(tmp_path) as logs:
        machine = await agent(logs, "a")
        write(machine, "own")
        machine.keeper.moved.put(KEPT, await packed(b"of another team"))
        for caller, names in ((Caller(), ["t"]), (API, ["t", "s"])):
            request = Request("GET", STREAMS_PATH, caller=caller)
            reply = await replace(machine.handover, is_secure=True).respond(request)
            assert [stream["name"] for stream in json.loads(reply.body)["streams"]] == names


async def test_a_secure_agent_shows_nothing_of_pushed_events_in_plaintext(tmp_path):
    async with with_stream(tmp_path) as logs:
        intake = replace((await agent(logs, "a")).intake, is_secure=True)
        for path, query in ((PUSHED_PATH, "group="), (PUSHED_PATH, f"part={PART}"), (COUNTS_PATH, "since=0")):
            for caller, status in ((Caller(), 403), (API, 200)):
                request = Request("GET", path, f"instance=a&{query}", caller=caller)
                assert (await intake.respond(request)).status == status


async def test_a_receiver_refuses_what_it_would_delete_at_once(tmp_path):
    async with with_stream(tmp_path) as logs:
        leaving, brief = await agent(logs, "a", "own", of_pool=True), await agent(logs, "b", "own", days=0)
        await logs.call("PutRetentionPolicy", **GROUP, retentionInDays=7)
        write(leaving, "has a retention")
        write(leaving, "has none", group="h", task="u")
        leaving.keeper.moved.put(replace(KEPT, cluster="own", group="", task="v"), await packed(b"no group"))
        assert "held: the agent of container instance b: it runs with --keep-logs-days 0" in await move(
            logs, leaving
        )
        assert [kept.task for kept in brief.keeper.everything()] == ["t"]
        await agent(logs, "away")
        await logs.here.journal.delete(keys.alive("default", "away"))
        assert await move(logs, leaving) == "held: no machine is connected that may keep them"
        other = await agent(logs, "c")
        write(leaving, "has none either", group="h", task="w")
        methods = []

        async def note(request):
            methods.append(request.method)

        intercept(brief, note)
        assert await move(logs, leaving) == ""
        assert {kept.task for kept in other.keeper.everything()} == {"u", "v", "w"}
        assert methods.count("PUT") == 2, "once for each group"


async def test_when_the_source_fails_the_next_attempt_moves_the_rest(tmp_path):
    async with with_stream(tmp_path) as logs:
        leaving, best = await agent(logs, "a", of_pool=True), await agent(logs, "b")
        await agent(logs, "c", of_pool=True)
        write(leaving, "old")
        write(leaving, "new", task="u", at_ms=NOW + 1)
        asked = []

        async def fail_once(request):
            asked.append(request.query.get("task", "list"))
            if asked[-1] != "t" and asked.count(asked[-1]) == 1:
                return text("its log store failed", HTTPStatus.SERVICE_UNAVAILABLE)
            return None

        intercept(leaving, fail_once)
        for _ in range(2):
            with pytest.raises(LogsAway, match=r"instance a.*: its log store failed"):
                await move(logs, leaving)
            assert list(mover.waiting(await logs.call.app.api.live.latest())) == [leaving.host]
        assert await move(logs, leaving) == ""
        assert asked == ["list", "list", "u", "t", "list", "u"]
        assert {kept.task for kept in best.keeper.everything()} == {"t", "u"}


async def test_api_processes_take_turns_until_one_has_moved_the_logs(tmp_path):
    async with with_stream(tmp_path) as logs, trio.open_nursery() as nursery:
        api, leaving, asked = logs.call.app.api, await agent(logs, "a", of_pool=True), []
        await agent(logs, "b")
        write(leaving, "line")

        async def fail_first(request):
            asked.append(request.query.get("task", "list"))
            return text("busy", HTTPStatus.SERVICE_UNAVAILABLE) if len(asked) == 1 else None

        intercept(leaving, fail_first)
        await empty(logs, leaving)
        await api.live.latest()
        with trio.fail_after(30), capture_logs() as logged:
            for _ in range(4):
                nursery.start_soon(run_controllers, api.journal, [mover.Mover(api)])
            while list(mover.waiting(await api.live.latest())):
                await trio.lowlevel.checkpoint()
        assert asked == ["list", "list", "t"]
        reasons = [it["reason"] for it in logged if it["event"] == "logs.not_moved"]
        assert reasons == ["the agent of container instance a: busy"]
        nursery.cancel_scope.cancel()


async def test_a_machine_is_listed_as_failing_while_its_logs_cannot_be_moved(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app, trio.open_nursery() as nursery:
        controller, runtimes, host = mover.Mover(app.api), [], Host(CLUSTER, "p", "a")
        controller.move = AsyncMock(side_effect=LogsAway("busy"))
        nursery.start_soon(partial(run_controllers, here.journal, [controller], started=runtimes.append))
        instance = ContainerInstance(registered_resources=resources(1, 1), status=InstanceStatus.DRAINING)
        await here.journal.put(keys.cluster(CLUSTER), Cluster(cluster_name=CLUSTER).pack())
        await here.journal.put(keys.instance(CLUSTER, "a"), instance.pack())
        await here.journal.put(Kind.POOL_STATUS.key(CLUSTER, "p"), PoolStatus().pack())
        await trio.sleep(1)
        record = Machine(name="a", instance="a", state=MachineState.DRAINING, emptied_at=1.0)
        await here.journal.put(Kind.MACHINE.key(*host), record.pack())
        await trio.sleep(3)
        assert runtimes[0].errors() == [f"log-mover {CLUSTER}/p/a: LogsAway: busy"]
        await here.journal.put(Kind.MACHINE.key(*host), replace(record, log_loss="").pack())
        await trio.sleep(3)
        assert runtimes[0].errors() == [] and not controller.runner.keys
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("has_receiver", [False, True])
async def test_logs_that_cannot_be_sent_do_not_block_the_api(tmp_path, monkeypatch, has_receiver):
    async with with_stream(tmp_path) as logs:
        leaving, searches = await agent(logs, "a", of_pool=True), []
        if has_receiver:
            await agent(logs, "b")
            await logs.here.journal.delete(keys.alive("default", "b"))
        for task in "tuv":
            write(leaving, "line", task=task)

        def counting(*args):
            searches.append(args)
            if has_receiver:
                scope.cancel()
            return receivers(*args)

        monkeypatch.setattr("synod.api.logs.handover.receivers", counting)
        with trio.CancelScope() as scope:
            await move(logs, leaving)
        assert len(searches) == 1


async def test_a_process_that_is_stuck_with_the_lock_loses_no_logs(tmp_path, monkeypatch):
    monkeypatch.setattr(mover, "LOCK_WAIT_S", 0.1)
    async with with_stream(tmp_path) as logs, trio.open_nursery() as nursery:
        api, leaving, is_stuck = logs.call.app.api, await agent(logs, "a", of_pool=True), trio.Event()
        write(leaving, "line")

        async def hang_once(_):
            if not is_stuck.is_set():
                is_stuck.set()
                await trio.sleep_forever()

        monkeypatch.setattr("synod.api.logs.handover.TIMEOUT_S", 120)  # as a timeout for each of many logs
        intercept(await agent(logs, "b"), hang_once)
        await empty(logs, leaving)
        await api.live.latest()
        with trio.fail_after(20):
            nursery.start_soon(run_controllers, api.journal, [mover.Mover(api)])
            await is_stuck.wait()
            nursery.start_soon(run_controllers, api.journal, [mover.Mover(api)])
            while list(mover.waiting(await api.live.latest())):
                await trio.lowlevel.checkpoint()
        assert leaving.host.record(api.live.state).record.log_loss == ""
        nursery.cancel_scope.cancel()


async def test_a_dead_receiver_is_asked_once_and_hides_no_other_log_of_a_job(tmp_path):
    async with shared_cluster(tmp_path, schedulers=0) as it:
        logs, calls = Logs(it.here, it.app), []
        healthy, sockets = await agent(logs, "healthy"), await listeners("127.0.0.1:0")

        async def hang_up(stream):
            calls.append(await stream.receive_some())

        it.here.nursery.start_soon(trio.serve_listeners, hang_up, sockets)
        record = (await it.app.api.live.latest()).instance("default", "healthy").record
        record = replace(record, logs=f"127.0.0.1:{sockets[0].socket.getsockname()[1]}")
        await it.here.journal.offer(offers.register_instance(CLUSTER, "dead", record))
        await it.here.journal.put(keys.alive(CLUSTER, "dead"), Alive(incarnation="1").pack())
        job = (await it.command("admin", "SubmitJob", submission=job_file()))["job"]
        for number in range(1, 5):
            attempt = Attempt(step="a", index=0, number=number, task=f"t{number}", instance="released")
            await it.here.journal.put(keys.attempt(CLUSTER, job, "a", 0, number), attempt.pack())
        healthy.keeper.moved.put(replace(KEPT, cluster=CLUSTER, task="t3"), await packed(b"moved"))
        result = await it.command("admin", "GetJobLogs", job=job)
        assert (result.get("lines"), result["unreachable"], len(calls)) == (["moved"], 3, 1)
