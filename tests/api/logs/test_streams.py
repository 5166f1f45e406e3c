"""The limits of created streams, several API processes, and ListLogGroups."""

from dataclasses import replace

import pytest
import trio

from cluster.records.logs import DAY_MS
from synod.api.logs import unused, writing
from tests.api.logs.test_writing import GROUP, STREAM, Logs, with_stream
from tests.api.virtual import Failed, api_process


async def names(logs, group="g"):
    listed = await logs.call("DescribeLogStreams", logGroupName=group)
    return " ".join(stream["logStreamName"] for stream in listed["logStreams"])


def erase(machine, name):
    [part] = machine.intake.parts.kept("g", name)
    machine.intake.parts.remove(part.task)


async def test_at_the_limit_only_old_empty_streams_go_and_none_of_terraform(tmp_path, monkeypatch):
    monkeypatch.setattr(writing, "STREAMS_MAX", 4)
    async with with_stream(tmp_path) as logs:
        machine, terraform = (
            await logs.machine("a"),
            replace(logs.call, user_agent="terraform-provider-aws/6"),
        )
        await terraform("CreateLogStream", **GROUP, logStreamName="managed")
        for name in ("expired", "full"):
            await logs.call("CreateLogStream", **GROUP, logStreamName=name)
            await logs.put(0, logStreamName=name)
        erase(machine, "expired")
        with pytest.raises(Failed, match=r"LimitExceeded.*none is unused"):
            await logs.call("CreateLogStream", **GROUP, logStreamName="1")
        logs.now_ms += 2 * DAY_MS
        for machine.is_upgraded, new, left in ((False, "1", "1 expired"), (True, "2", "1 2")):
            await logs.call("CreateLogStream", **GROUP, logStreamName=new)
            assert await names(logs) == f"{left} full managed"


async def test_a_stream_that_is_written_to_after_it_was_found_unused_stays(tmp_path, monkeypatch):
    async def then_written(*args, find=unused.find):
        [stream] = await find(*args)
        await logs.put(1)
        return [stream]

    monkeypatch.setattr(writing, "STREAMS_MAX", 1)
    monkeypatch.setattr(unused, "find", then_written)
    async with with_stream(tmp_path) as logs:
        machine = await logs.machine("a")
        await logs.put(0)
        erase(machine, "s")
        logs.now_ms += 2 * DAY_MS
        with pytest.raises(Failed, match="LimitExceeded"):
            await logs.call("CreateLogStream", **GROUP, logStreamName="new")
        assert await logs.get() == "1"


@pytest.mark.parametrize("others", [[], ["*"]])
async def test_a_teams_groups_share_a_limit(tmp_path, autojump_clock, monkeypatch, others):
    monkeypatch.setattr(writing, "TEAM_STREAMS_MAX", 1)
    async with with_stream(tmp_path) as logs:
        logs.call.app.api.teams.set_user("bob", others)
        for group in ("web", "/ecs/web-api"):
            await logs.call("CreateLogGroup", logGroupName=group)
        await logs.call("CreateLogStream", logGroupName="web", logStreamName="a")
        with pytest.raises(Failed, match="team web can have at most 1 "):
            await logs.call("CreateLogStream", logGroupName="/ecs/web-api", logStreamName="b")
        logs.now_ms += 2 * DAY_MS
        await logs.call("CreateLogStream", logGroupName="/ecs/web-api", logStreamName="b")
        assert [await names(logs, it) for it in ("web", "/ecs/web-api", "g")] == ["", "b", "s"]


async def test_events_and_tokens_outlive_a_process_that_ends_during_a_call(tmp_path, monkeypatch):
    async def then_killed(*args, store=writing._store):
        await store(*args)
        life.cancel()
        await trio.lowlevel.checkpoint()

    async with with_stream(tmp_path) as logs:
        await logs.machine("a")
        async with api_process(logs.here) as app:
            doomed = Logs(logs.here, app)
            await doomed.put(1)
            assert await logs.get() == "1"
            token = (await doomed.call("GetLogEvents", **STREAM))["nextForwardToken"]
            with monkeypatch.context() as patch, trio.CancelScope() as life:
                patch.setattr(writing, "_store", then_killed)
                await doomed.put(2, 3)
        await logs.put(2, 3)
        page = await logs.call("GetLogEvents", **STREAM, nextToken=token)
        assert [event["message"] for event in page["events"]] == ["2", "2", "3", "3"]


async def test_groups_are_listed_by_prefixes_and_parts_of_their_names(tmp_path, autojump_clock):
    async with with_stream(tmp_path) as logs:
        for group in ("web", "/ecs/web", "/ecs/shop"):
            await logs.call("CreateLogGroup", logGroupName=group)
        listed = await logs.call("ListLogGroups", logGroupNamePattern="^web|shop", limit=1000)
        assert [it["logGroupName"] for it in listed["logGroups"]] == ["/ecs/shop", "web"]
        token = (await logs.call("ListLogGroups", limit=3))["nextToken"]
        assert (await logs.call("ListLogGroups", nextToken=token))["logGroups"] == listed["logGroups"][1:]
        with pytest.raises(Failed, match="logGroupTags is not supported"):
            await logs.call("ListLogGroups", logGroupTags=[{"key": "a"}])
