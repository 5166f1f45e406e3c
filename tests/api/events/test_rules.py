"""Rules and deliveries, on virtual time. Webhooks are a function here; ``test_webhooks`` has the wire."""

import json
import random
import re
from functools import partial
from itertools import pairwise

import pytest
import trio

from cluster import keys
from cluster.iam import documents
from cluster.messages.records import queue_key
from cluster.records import Task
from cluster.records.events import DEAD, Endpoint, Webhook, rule_key, webhook_key
from cluster.state import At
from journal.client import OfferRejected
from synod.api.auth.policy.principals import Principal
from synod.api.aws.errors import ApiError
from synod.api.core.quotas import Usage
from synod.api.events import backlog, deliver, outbox, retries, routing, store, webhooks
from synod.api.events.arns import rule_arn, webhook_arn
from synod.api.events.dispatcher import Dispatcher, background
from synod.api.events.retries import Undelivered
from synod.server.services import BUILTIN
from tests.api.events.world import ARNS, site
from tests.harness.sets import in_ci
from tests.support.controllers import run_controllers

pytestmark = pytest.mark.slow

ECHO = {
    "InputPathsMap": {"n": "$.detail.n"},
    "InputTemplate": '{"containerOverrides": [{"name": "main", "command": ["echo", "<n>"]}]}',
}


@pytest.fixture(autouse=True)
def posted(monkeypatch):
    """(webhook, time, id, number) of each request. A webhook does what its name says."""
    seen = []

    async def post(endpoint, headers, body, networks, own):
        seen.append((endpoint.url, trio.current_time(), headers["webhook-id"], json.loads(body)["data"]["n"]))
        await trio.sleep(1_000 if endpoint.url == "hangs" else 0.01)
        if endpoint.url == "fails":
            raise Undelivered("503")

    monkeypatch.setattr(webhooks, "post", post)
    return seen


@pytest.fixture(autouse=True)
def prompt_cursor(monkeypatch):
    monkeypatch.setattr("synod.api.events.dispatcher.CURSOR_S", 0.5)


async def hook(here, name, does="", **more):
    endpoint = Endpoint(url=does or name, signing_key=b"k").pack()
    await here.journal.put(webhook_key(name), Webhook(origin="", endpoint=endpoint, sealed=False).pack())
    return {"Arn": webhook_arn(ARNS, name), **more}


async def mortal(here, rng):
    """A dispatcher that takes no lock, and is killed before or after any of its offers."""
    while True:
        try:
            with trio.move_on_after(rng.expovariate(rng.choice((100, 10, 1)))):
                await Dispatcher(here.api).work()
        except* OfferRejected:
            pass


@pytest.mark.parametrize("seed", in_ci(1, range(3)))
async def test_each_event_arrives_once_and_in_order_whatever_dispatchers_run_and_die(
    autojump_clock, tmp_path, monkeypatch, seed
):
    monkeypatch.setattr(routing, "OFFER_DELIVERIES_MAX", 3)  # so offers end within an event
    monkeypatch.setattr("synod.api.events.dispatcher.CURSOR_REVISIONS", 5)
    rng = random.Random(seed)
    async with site(tmp_path) as here:
        await here.rule("r", await here.queue("q"), {**await here.task_target(), "InputTransformer": ECHO})
        offer = here.journal.offer

        async def slowly(*given, **options):
            await trio.sleep(rng.uniform(0, 0.02))
            return await offer(*given, **options)

        monkeypatch.setattr(here.journal, "offer", slowly)
        for _ in range(3):
            here.start(mortal, here, rng)
        for number in range(0, 20, 4):
            await here.publish(*range(number, number + 4))
            await trio.sleep(0.3)
        await trio.sleep(5)
        assert await here.numbers("q") == list(range(20))
        assert {message.group for message in await here.messages("q")} == {"r"}
        runs = await here.runs()
        assert [int(run.overrides.container_overrides[0].command[1]) for run in runs] == list(range(20))
        assert {(run.started_by, run.task_definition) for run in runs} == {("events-rule/r", "f:1")}
        assert not await here.deliveries()


async def test_an_event_meets_the_rules_of_its_time_however_late_it_is_routed(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        await here.publish("before")
        await here.journal.put(rule_key("broken"), b"junk")
        await here.rule("r", await here.queue("q"))
        await here.publish("on")
        await here.call("DisableRule", Name="r")
        await here.publish("off")
        await here.call("PutRule", Name="r", EventPattern='{"detail": {"n": [1]}}')
        await here.publish(1, 2)
        here.start(Dispatcher(here.api).run)
        await trio.sleep(2)
        assert await here.numbers("q") == ["on", 1]


async def test_routing_goes_on_after_compaction_and_is_silent_when_idle(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        with trio.move_on_after(5):
            await Dispatcher(here.api).run()
        assert await here.journal.revision() == 0
        await here.rule("r", await here.queue("q"))
        await here.publish("lost")
        await here.journal.compact(await here.journal.revision())
        await here.publish("kept")
        await here.rule("later", await here.queue("later"))
        dispatcher = Dispatcher(here.api)
        here.start(dispatcher.run)
        await trio.sleep(10)
        revision = await here.journal.revision()
        await trio.sleep(20)
        assert (await here.numbers("q"), await here.journal.revision()) == (["kept"], revision)
        (dead,) = await here.deliveries(DEAD)
        assert (dead.rule, dispatcher.attempts["dead"]) == ("r", 1)
        assert "revisions 4 to 5 were compacted" in dead.error


async def test_compacting_what_was_routed_is_no_loss(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        await here.rule("r", await here.queue("q"))
        for number in range(2):
            await here.publish(number)
            await here.journal.put(b"other", b"")
            with trio.move_on_after(10):
                await Dispatcher(here.api).work()
            await here.journal.compact(await here.journal.revision())
        assert (await here.numbers("q"), await here.deliveries(DEAD)) == ([0, 1], [])


async def test_a_webhook_that_hangs_holds_nothing_up_and_one_process_calls(autojump_clock, tmp_path, posted):
    async with site(tmp_path) as here:
        await here.rule("r", await hook(here, "hangs"), await hook(here, "works"), await here.queue("q"))
        for _ in range(2):
            here.start(Dispatcher(here.api).run)
        for number in range(3):
            await here.publish(number)
            await trio.sleep(1)
        assert await here.numbers("q") == [0, 1, 2] == [n for name, *_, n in posted if name == "works"]
        assert len(await here.deliveries()) == 3


async def test_retries_back_off_then_the_letter_is_dead_until_it_is_revived(autojump_clock, tmp_path, posted):
    async with site(tmp_path) as here:
        await here.rule("r", await hook(here, "fails", RetryPolicy={"MaximumRetryAttempts": 3}))
        here.start(Dispatcher(here.api).run)
        await here.publish(1)
        await trio.sleep(10)
        assert [round(b[1] - a[1]) for a, b in pairwise(posted)] == [1, 2, 4]
        (dead,) = await here.deliveries(DEAD)
        assert (dead.attempts, dead.error) == (4, "503")
        await hook(here, "fails", does="works")
        at = At(dead, (await here.journal.get(dead.dead_key)).mod)
        await here.journal.offer(retries.revive(at, here.api.wall()))
        await trio.sleep(1)
        assert posted[-1][0] == "works" and len({one[2] for one in posted}) == 1
        assert not await here.deliveries() and not await here.deliveries(DEAD)


async def test_old_events_go_to_the_dead_letter_queue_or_else_to_the_list(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        target = await hook(here, "fails", RetryPolicy={"MaximumEventAgeInSeconds": 60})
        await here.rule("r", *[{**target, "DeadLetterConfig": await here.queue(it)} for it in ("q", "gone")])
        await here.journal.delete(queue_key("gone"))
        here.start(Dispatcher(here.api).run)
        await here.publish(1, 2)
        await trio.sleep(2)
        here.skipped_s = 60
        await trio.sleep(3)
        assert await here.numbers("q") == [1, 2]
        assert (await here.messages("q"))[0].attributes["ERROR_MESSAGE"].value == b"too old: 503"
        assert ["gone does not exist" in dead.error for dead in await here.deliveries(DEAD)] == [True, True]


async def test_backlog_dead_letters_and_waiting_runs_are_bounded(autojump_clock, tmp_path, monkeypatch):
    monkeypatch.setattr(backlog, "TARGET_MAX", Usage(2, 10**6))
    monkeypatch.setattr(backlog, "DEAD_LETTERS_MAX", Usage(2, 10**6))
    monkeypatch.setattr(deliver, "RUNS_WAITING_MAX", 2)
    async with site(tmp_path) as here:
        await here.rule("r", await here.task_target())
        here.start(Dispatcher(here.api).run)
        for number in range(9):
            await here.publish(number)
            await trio.sleep(0.4)
        assert (len(await here.runs()), len(await here.deliveries())) == (2, 2)
        assert [json.loads(dead.event)["detail"]["n"] for dead in await here.deliveries(DEAD)] == [7, 8]

        await here.call("RemoveTargets", Rule="r", Ids=["t0"])
        await here.call("DeleteRule", Name="r")
        await here.rule("r", await here.queue("q"))
        await trio.sleep(outbox.LOOK_AGAIN_S)
        assert not await here.deliveries() and not await here.messages("q"), "a namesake inherits nothing"


async def test_a_full_queue_is_retried(autojump_clock, tmp_path, monkeypatch):
    async with site(tmp_path) as here:
        await here.rule("r", await here.queue("q"))
        here.start(Dispatcher(here.api).run)
        for room in (1, 9):
            monkeypatch.setattr("cluster.messages.offers.QUEUE_MESSAGES_MAX", room)
            await here.publish(1, 2)
            await trio.sleep(2)
            assert [one.error for one in await here.deliveries()] == ["queue q is full"] * (room == 1)
        assert await here.numbers("q") == [1, 2, 1, 2]


async def test_an_event_chooses_no_role(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        await here.rule("r", {**await here.task_target(), "InputPath": "$.detail.n"})
        here.start(Dispatcher(here.api).run)
        await here.publish({"taskRoleArn": "arn:aws:iam::123456789012:role/admin"}, "text", {})
        await trio.sleep(2)
        role, text = await here.deliveries(DEAD)
        assert "taskRoleArn" in role.error and "overrides" in text.error and len(await here.runs()) == 1


async def test_a_scheduled_rule_fires_once_for_each_due_time_and_catches_up(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        targets = await here.task_target(), await here.queue("q")
        await here.rule("a.b", *targets, ScheduleExpression="rate(20 minutes)")
        await here.rule(
            "other", await here.queue("other"), pattern={"source": [{"anything-but": "synod.jobs"}]}
        )
        here.start(here.schedule, "schedule")
        for _ in range(3):
            timers = background(here.api).controllers
            here.start(partial(run_controllers, here.journal, timers, wall=here.api.wall))
        here.start(Dispatcher(here.api).run)

        async def after(minutes):
            here.skipped_s += minutes * 60
            await trio.sleep(12)
            times = [json.loads(message.body)["time"][11:16] for message in await here.messages("q")]
            assert len(await here.runs()) == len(times)
            return times

        assert await after(19) == []
        assert await after(2) == ["00:20"]
        caught_up = ["00:20", "01:40", "02:00", "02:20"]
        assert await after(120) == caught_up
        await here.call("DisableRule", Name="a.b")
        assert await after(40) == caught_up
        await here.call("EnableRule", Name="a.b")
        assert await after(20) == [*caught_up, "03:20"]
        (dead,) = await here.deliveries(DEAD)
        assert dead.target == "t1" and re.search("from .*T00:40.* to .*T01:21.* were skipped", dead.error)
        await here.call("RemoveTargets", Rule="a.b", Ids=["t0"])
        assert not (await here.api.live.latest()).schedules("default") and not await here.messages("other")


async def test_a_rule_can_do_no_more_than_its_author(autojump_clock, tmp_path):
    policy = BUILTIN.team("web")
    rules = {"Effect": "Allow", "Action": ["events:Put*", "sqs:*"], "Resource": "arn:aws:*:*:*:*web*"}
    ann = Principal("ann", documents.read({**policy, "Statement": [*policy["Statement"], rules]}))
    everything = {"source": [{"exists": True}]}
    async with site(tmp_path) as here:
        await here.call("ecs:CreateCluster", clusterName="web")
        own, foreign = await here.queue("web"), await here.queue("db")
        for target in (
            foreign,
            {**own, "DeadLetterConfig": foreign},
            await hook(here, "h"),
            await here.task_target(),
        ):
            with pytest.raises(ApiError, match="not authorized"):
                await here.rule("web", target, who=ann)
        await here.rule("web", own)
        await here.call("PutRule", ann, Name="web", EventPattern=json.dumps(everything))
        await here.call("PutRule", Name="web-2", EventPattern=json.dumps(everything))
        await here.call("PutTargets", ann, Rule="web-2", Targets=[{"Id": "t", **own}])
        here.start(Dispatcher(here.api).run)
        for name in ("web", "db"):
            await here.journal.put(
                keys.task(name, "i", "t"), Task(task_definition="f:1", cpu=1, memory=1).pack()
            )
        await here.publish(1)
        await trio.sleep(2)
        assert [message.group for message in await here.messages("web")] == [ARNS.task("web", "t")] * 2


async def test_calls(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        target, arn = await here.queue("q"), rule_arn(ARNS, "a")
        await here.rule("a", target, ScheduleExpression="rate(1 day)", Tags=[{"Key": "k", "Value": "v"}])
        await here.call("PutRule", Name="a", EventPattern='{"a": [1]}', Tags=[{"Key": "no", "Value": ""}])
        assert "ScheduleExpression" not in await here.call("DescribeRule", Name="a")
        await here.call("TagResource", ResourceARN=arn, Tags=[{"Key": "l", "Value": "w"}])
        await here.call("UntagResource", ResourceARN=arn, TagKeys=["k"])
        assert await here.call("ListTagsForResource", ResourceARN=arn) == {
            "Tags": [{"Key": "l", "Value": "w"}]
        }
        await here.rule("b", await hook(here, "h"))
        first = await here.call("ListRules", Limit=1)
        second = await here.call("ListRules", NextToken=first["NextToken"])
        assert [rule["Name"] for rule in first["Rules"] + second["Rules"]] == ["a", "b"]
        assert await here.call("ListRules", NamePrefix="b") == second
        assert await here.call("ListRuleNamesByTarget", TargetArn=target["Arn"]) == {"RuleNames": ["a"]}
        missing = [{"Id": "x", "Arn": webhook_arn(ARNS, "x")}, {"Id": "y", "Arn": ARNS.arn("sqs", "y")}]
        assert (await here.call("PutTargets", Rule="a", Targets=missing))["FailedEntryCount"] == 2
        assert await here.call("ListTargetsByRule", Rule="a") == {"Targets": [{"Id": "t0", **target}]}
        assert await here.call("TestEventPattern", EventPattern='{"a": [1]}', Event='{"a": 1}') == {
            "Result": True
        }
        assert len((await here.call("ListEventBuses"))["EventBuses"]) == 1
        assert len((await here.call("ListApiDestinations"))["ApiDestinations"]) == 1
        await here.call("DeleteRule", Name="never-was")


async def test_refusals_name_the_place(autojump_clock, tmp_path, monkeypatch):
    monkeypatch.setattr(store, "RULES_MAX", 1)
    async with site(tmp_path) as here:
        good = {"Id": "t", **await here.queue("q")}
        await here.rule("a", good)
        for operation, params, why in [
            ("PutRule", {}, "EventPattern or ScheduleExpression"),
            ("PutRule", {"EventPattern": '{"a": {"b": 1}}'}, "InvalidEventPatternException.*a.b"),
            ("PutRule", {"ScheduleExpression": "cron(0 25 * * ? *)"}, "ScheduleExpression.*25"),
            ("PutRule", {"Name": "b", "ScheduleExpression": "rate(1 day)"}, "LimitExceeded"),
            ("PutRule", {"Name": "a/b", "ScheduleExpression": "rate(1 day)"}, "a/b"),
            ("PutRule", {"ScheduleExpression": "cron(0 0 30 2 ? *)"}, "never due"),
            ("DeleteRule", {}, "it has targets"),
            ("EnableRule", {"Name": "b"}, "Rule b does not exist"),
            ("DescribeRule", {"EventBusName": "mine"}, "bus mine does not exist"),
        ]:
            with pytest.raises(ApiError, match=why):
                await here.call(operation, **{"Name": "a", **params})
        for changes, why in [
            ([{"Arn": "https://example.com/"}], r"Targets\[0\]: Arn"),
            ([{"HttpParameters": {"HeaderParameters": {"a": "b"}}}], "HttpParameters is not supported"),
            ([{"Input": "{"}], "Input is not valid JSON"),
            ([{"Id": "a/b"}], "Id"),
            ([{"Arn": ARNS.cluster("default")}], "EcsParameters"),
            ([{}, {}], "distinct Ids"),
            ([{"Id": name} for name in "abcde"], "at most 5"),
        ]:
            with pytest.raises(ApiError, match=why):
                await here.call("PutTargets", Rule="a", Targets=[{**good, **change} for change in changes])
        changes = [{"Source": "aws.ecs"}, {"Detail": "[]"}, {"DetailType": ""}, {"Source": "s" * 40_000}, {}]
        changes += [{"Detail": json.dumps({"a": [0] * 1_000})}, {"Resources": [""] * 1_001}]
        entries = [{"Source": "s", "DetailType": "t", "Detail": '{"a":\n1.10}', **one} for one in changes]
        assert (await here.call("PutEvents", Entries=entries))["FailedEntryCount"] == 6
        assert [event.json.endswith(b'{"a":1.10}}') for event in await here.events()] == [True]
