"""Logs move off pools' machines, with agents' real stores and ports, in one thread."""

from dataclasses import replace
from functools import partial

import msgpack
import pytest
import trio

from agent.client.logs import LogsAway
from agent.logs.handover import Handover
from agent.logs.keeper import LogKeeper
from agent.logs.rules import read_rules
from agent.logs.serve import MOVED_PATH, answering
from api.logs import mover
from cluster import keys
from cluster.kinds import Kind
from cluster.ops import set_instance_status
from cluster.records import Cluster, InstanceStatus
from cluster.records.pools import Machine, MachineState
from journal.http import Request
from journal.program.logs import get_logger
from schedulers.pools.provider_plan import Host
from tests.agent.test_log_moved import KEPT, LIMITS, packed
from tests.api.logs.test_filters import counted, put_filter, write
from tests.api.logs.test_writing import GROUP, NOW, with_stream
from tests.api.virtual import Failed


async def agent(logs, name, cluster="default", *, of_pool=False):
    await logs.here.journal.put(keys.cluster(cluster), Cluster(cluster_name=cluster).pack())
    machine = await logs.machine(name, of_pool=of_pool, cluster=cluster)
    keeper = LogKeeper(
        logs.here.path / name, None, dict, {}, LIMITS, wall=lambda: NOW / 1000, log=get_logger()
    )
    others = answering(keeper.read, keeper.has, keeper.kept)
    machine.handover = Handover(
        keeper=keeper, read=keeper.read, others=others, instance=name, is_secure=False, keeps_logs=True
    )
    machine.intake = replace(machine.intake, parts=keeper.parts, others=machine.handover.respond)
    machine.keeper, machine.host = keeper, Host(cluster, "p", name)
    return machine


async def set_status(logs, machine, status):
    await set_instance_status(logs.here.journal, machine.host.cluster, machine.host.name, status)


async def move(logs, machine):
    """Do the scheduler's part, have an API process try once, and return its report."""
    host, api = machine.host, logs.call.app.api
    await set_status(logs, machine, InstanceStatus.DRAINING)
    record = Machine(name=host.name, instance=host.name, state=MachineState.DRAINING, emptied_at=1.0)
    await api.journal.put(Kind.MACHINE.key(*host), record.pack())
    await mover.Mover(api).move(host)
    return host.record(await api.live.latest()).record.log_loss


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


async def test_what_cannot_be_moved_is_reported_or_tried_again(tmp_path, monkeypatch):
    async with with_stream(tmp_path) as logs:
        leaving = await agent(logs, "a", "own", of_pool=True)
        write(leaving, "old")
        write(leaving, "new", task="u", at_ms=NOW + 1)
        await agent(logs, "stranger", "web")
        assert await move(logs, leaving) == "no machine stays that may keep them"
        (await agent(logs, "older", "own")).is_upgraded = False
        with pytest.raises(LogsAway, match="older is of an earlier release"):
            await move(logs, leaving)
        fixed = await agent(logs, "c")
        monkeypatch.setattr(mover, "LOGS_MAX", 1)
        assert await move(logs, leaving) == "only the newest 1 of 2 were moved"
        assert [kept.task for kept in fixed.keeper.everything()] == ["u"]
        leaving.is_upgraded = False
        assert "a is of an earlier release" in await move(logs, leaving)


async def test_a_receiver_that_is_drained_meanwhile_does_not_count(tmp_path):
    async with with_stream(tmp_path) as logs:
        leaving, other = [await agent(logs, name, of_pool=True) for name in "ab"]
        write(leaving, "line")

        async def drained_first(request):
            if request.method == "PUT":
                await set_status(logs, other, InstanceStatus.DRAINING)
            return await other.handover.respond(request)

        other.intake = replace(other.intake, others=drained_first)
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
        assert await move(logs, leaving) == ""
        assert [kept.group for kept in fixed.keeper.everything()] == ["web"]
        teams.set_user("eve", ["def*"])
        assert await move(logs, leaving) == "no machine stays that may keep them"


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
