"""Custom event buses, on virtual time."""

import json

import pytest
import trio

from cluster.iam import documents
from cluster.records.events import PUBLISHED_TO, Entry, Published
from synod.api.auth.policy.principals import ROOT, Principal
from synod.api.aws.errors import ApiError
from synod.api.events import buses, store
from synod.api.events.arns import bus_arn, rule_arn
from synod.api.events.dispatcher import Dispatcher
from synod.api.stream.route import readable_by
from synod.server.services import BUILTIN
from tests.api.events.world import ARNS, OURS, site
from tests.support.api.schedules import to_queue

PATTERN = json.dumps(OURS)


async def rule_on(here, bus, *targets, name="r", who=ROOT):
    await here.call("PutRule", who, Name=name, EventBusName=bus, EventPattern=PATTERN)
    named = [{"Id": f"t{number}", **target} for number, target in enumerate(targets)]
    await here.call("PutTargets", who, Rule=name, EventBusName=bus_arn(ARNS, bus), Targets=named)


async def put(here, *names, who=ROOT):
    entries = [
        {"EventBusName": bus, "Source": "test", "DetailType": "t", "Detail": json.dumps({"n": bus})}
        for bus in names
    ]
    return [it.get("ErrorCode") for it in (await here.call("PutEvents", who, Entries=entries))["Entries"]]


async def test_a_rule_gets_the_events_of_its_own_bus_only(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        names = ("default", "a", "a-b")
        for bus in names:
            if bus != "default":
                await here.call("CreateEventBus", Name=bus)
            await rule_on(here, bus, await here.queue(bus))
        assert await put(here, *names, "none") == [None, None, None, "ResourceNotFoundException"]
        here.start(Dispatcher(here.api).run)
        await trio.sleep(2)
        for bus in names:
            assert await here.numbers(bus) == [bus]
            (rule,) = (await here.call("ListRules", EventBusName=bus))["Rules"]
            assert (rule["Name"], rule["EventBusName"]) == ("r", bus)
        assert [json.loads(it.json).get("event-bus-name") for it in await here.events()] == [None, "a", "a-b"]


async def test_the_longest_names_run_a_task(autojump_clock, tmp_path):
    bus, name = "b" * 64, "r" * 64
    async with site(tmp_path) as here:
        here.start(Dispatcher(here.api).run)
        await here.call("CreateEventBus", Name=bus)
        naming = {
            **await here.queue("q"),
            "InputTransformer": {"InputTemplate": '["<aws.events.rule-name>"]'},
        }
        await rule_on(here, bus, {**await here.task_target(), "Id": "t" * 64}, naming, name=name)
        await put(here, bus)
        await trio.sleep(2)
        assert [run.started_by for run in await here.runs()] == [f"events-rule/{bus}/{name}"]
        assert [json.loads(it.body) for it in await here.messages("q")] == [[name]]


async def test_a_bus_is_its_teams(autojump_clock, tmp_path):
    team = Principal("ann", documents.read(BUILTIN.team("default")))
    of_rules = {
        "Effect": "Allow",
        "Action": "events:*",
        "Resource": [rule_arn(ARNS, "*"), bus_arn(ARNS, "default")],
    }
    other = Principal("bob", documents.read({"Statement": of_rules}))
    async with site(tmp_path) as here:
        await here.call("CreateEventBus", team, Name="default-shop")
        await rule_on(here, "default-shop", await here.queue("default-q"), who=team)
        await put(here, "default-shop", who=team)
        await put(here, "default", who=other)
        with pytest.raises(ApiError, match="events:PutEvents"):
            await put(here, "default", who=team)
        with pytest.raises(ApiError, match="events:DescribeEventBus"):
            await rule_on(here, "default-shop", who=other)
        for who, bus in ((team, "default-shop"), (other, "default")):
            assert [it.bus for it in filter(readable_by(who, ARNS), await here.events())] == [bus]


async def test_calls_and_refusals(autojump_clock, tmp_path, monkeypatch):
    monkeypatch.setattr(buses, "BUSES_MAX", 1)
    monkeypatch.setattr(store, "RULES_MAX", 1)
    async with site(tmp_path) as here:
        await here.call("UpdateEventBus", Description="ours")
        await here.call("CreateEventBus", Name="a", Description="theirs")
        assert [it["Description"] for it in (await here.call("ListEventBuses"))["EventBuses"]] == [
            "theirs",
            "ours",
        ]
        rule = await here.call("PutRule", Name="r", EventBusName="a", EventPattern=PATTERN)
        for arn in (bus_arn(ARNS, "a"), rule["RuleArn"]):
            await here.call("TagResource", ResourceARN=arn, Tags=(tags := [{"Key": "k", "Value": arn}]))
            assert await here.call("ListTagsForResource", ResourceARN=arn) == {"Tags": tags}
        for operation, params, why in [
            ("CreateEventBus", {}, "already exists"),
            ("CreateEventBus", {"Name": "default"}, "already exists"),
            ("CreateEventBus", {"Name": "b"}, "at most 1 custom event buses"),
            ("CreateEventBus", {"Name": "a/b"}, "Name must be"),
            ("UpdateEventBus", {"LogConfig": {"Level": "INFO"}}, "LogConfig is not supported"),
            ("UpdateEventBus", {"Name": "b"}, "bus b does not exist"),
            ("DeleteEventBus", {}, "it has rules"),
            ("DeleteEventBus", {"Name": "default"}, "Cannot delete"),
            ("PutRule", {"EventPattern": PATTERN}, "at most 1 rules"),
            ("PutRule", {"EventBusName": "b", "EventPattern": PATTERN}, "bus b does not exist"),
            ("PutRule", {"EventBusName": "a", "ScheduleExpression": "rate(1 day)"}, "only on the default"),
        ]:
            with pytest.raises(ApiError, match=why):
                await here.call(operation, **{"Name": "a", **params})
        await here.call("DeleteRule", Name="r", EventBusName="a")
        await here.call("DeleteEventBus", Name="a")
        assert await put(here, "a") == ["ResourceNotFoundException"]


async def test_a_schedule_puts_each_run_once_while_its_bus_exists(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        await here.call("CreateEventBus", Name="a")
        target = {
            "Arn": bus_arn(ARNS, "a"),
            "Input": '{"at": "<aws.scheduler.scheduled-time>"}',
            "EventBridgeParameters": {"Source": "test", "DetailType": "t"},
            "DeadLetterConfig": await here.queue("dead"),
        }
        for wrong, why in [
            ({"Arn": bus_arn(ARNS, "b")}, "bus b does not exist"),
            ({"Input": "text"}, "Detail is malformed"),
            ({"EventBridgeParameters": None}, "EventBridgeParameters is required"),
            ({"EventBridgeParameters": {"Source": "synod.jobs", "DetailType": "t"}}, "for the source"),
        ]:
            with pytest.raises(ApiError, match=why):
                await here.call("scheduler:CreateSchedule", **to_queue(**target | wrong))
        await here.call("scheduler:CreateSchedule", **to_queue(**target), StartDate=5)
        for _ in range(2):
            here.start(here.schedule, "schedule")
        await trio.sleep_until(10)
        await here.call("DeleteEventBus", Name="a")
        await trio.sleep_until(70)
        (event,), (letter,) = await here.events(), await here.messages("dead")
        assert (event.bus, json.loads(event.json)["detail"]) == ("a", {"at": "1970-01-01T00:00:05Z"})
        assert letter.attributes["ERROR_MESSAGE"].value == b"event bus a does not exist"


async def test_the_key_that_schedulers_write_carries_no_event_of_synods_own(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        entry = Entry(id="1", source="aws.events", detail_type="t", time=0.0)
        await here.journal.put(PUBLISHED_TO, Published(entries=(entry,)).pack())
        assert await here.events() == []
