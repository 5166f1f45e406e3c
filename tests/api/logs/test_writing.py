"""PutLogEvents, streams and policies, with agents' real stores and ports, in one thread."""

import json
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from unittest.mock import AsyncMock
from urllib.parse import urlencode

import msgpack
import pytest
import trio

from agent.logs.intake import Intake
from agent.logs.serve import PUSHED_PATH, answering
from agent.logs.store import Store
from agent.serve.listener import LIMITS
from cluster import keys, offers
from cluster.iam.containment import excess
from cluster.iam.documents import Statement
from cluster.records import Alive, Cluster, ContainerInstance, InstanceStatus, attributes, resources
from cluster.records.logs import DAY_MS
from cluster.records.pools import MACHINE_ATTRIBUTE
from journal.http import HttpServer, Request, listeners
from journal.offers import Delete, Offer, Put
from journal.program.logs import get_logger
from synod.api.auth.gate import OPEN
from synod.api.auth.policy.principals import Attached, Principal
from synod.api.auth.policy.teams import Teams
from synod.api.aws.errors import ApiError
from synod.api.logs import batches, homes, writing
from synod.server.services import BUILTIN
from tests.agent.logs.test_log_pushed import PART, opened
from tests.agent.world import world
from tests.api.virtual import Client, Failed, api_process, call_with

pytestmark = pytest.mark.slow

NOW = 1_800_000_000_000
GROUP = {"logGroupName": "g"}
STREAM = {**GROUP, "logStreamName": "s"}
ARN = "arn:aws:logs:us-east-1:000000000000:log-group:g"


class Machine:
    def __init__(self, folder, name):
        self.earlier = answering(AsyncMock(return_value=None), lambda *_: [])
        self.status = InstanceStatus.ACTIVE
        self.intake = Intake(
            parts=opened(folder / name),
            others=self.earlier,
            instance=name,
            is_secure=False,
            keeps_logs=True,
            status=lambda: self.status,
        )
        self.is_upgraded = True

    async def respond(self, request):
        return await (self.intake.respond if self.is_upgraded else self.earlier)(request)


class Logs:
    def __init__(self, here, app):
        self.here, self.now_ms = here, NOW
        self.call = Client(replace(app, api=replace(app.api, wall=lambda: self.now_ms / 1000)), "logs")

    async def machine(self, name, *, of_pool=False, cluster="default"):
        machine, sockets = Machine(self.here.path, name), await listeners("127.0.0.1:0")
        self.here.nursery.start_soon(HttpServer(machine.respond, get_logger(), LIMITS).serve, sockets)
        record = ContainerInstance(
            registered_resources=resources(1, 1),
            logs=f"127.0.0.1:{sockets[0].socket.getsockname()[1]}",
            attributes=attributes({MACHINE_ATTRIBUTE: name} if of_pool else {}),
        )
        await self.here.journal.offer(offers.register_instance(cluster, name, record))
        await self.here.journal.offer(Offer((Put(keys.alive(cluster, name), Alive(incarnation="1").pack()),)))
        return machine

    async def put(self, *times, **stream):
        events = [{"timestamp": NOW + at, "message": str(at)} for at in times]
        return await self.call("PutLogEvents", **STREAM | stream, logEvents=events)

    async def get(self, *, forward=True, **stream):
        found, token, asked = [], {}, STREAM | stream | {"startFromHead": forward, "limit": 2}
        while (page := await self.call("GetLogEvents", **asked, **token))["events"]:
            found += [event["message"] for event in page["events"]][:: 1 if forward else -1]
            token = {"nextToken": page["nextForwardToken" if forward else "nextBackwardToken"]}
        return " ".join(found)

    async def filter(self, **params):
        page = await self.call("FilterLogEvents", **GROUP, limit=1, **params)
        rest = [await self.filter(**params | {"nextToken": page["nextToken"]})] if "nextToken" in page else []
        return " ".join([event["message"] for event in page["events"]] + rest)


@asynccontextmanager
async def with_stream(folder):
    teams = Teams()
    teams.set_user("ann", ["web"])
    async with world(folder) as here, api_process(here, teams) as app:
        await here.journal.offer(
            Offer((Put(keys.cluster("default"), Cluster(cluster_name="default").pack()),))
        )
        logs = Logs(here, app)
        await logs.call("CreateLogGroup", **GROUP)
        await logs.call("CreateLogStream", **STREAM)
        yield logs


async def test_a_stream_goes_on_at_another_machine_and_is_read_as_one(tmp_path, monkeypatch):
    async with with_stream(tmp_path) as logs:
        assert await logs.get() == await logs.filter() == ""
        with pytest.raises(Failed, match=r"ServiceUnavailable.*no agent is connected"):
            await logs.put(0)
        fixed, of_pool = await logs.machine("a"), await logs.machine("b", of_pool=True)
        await logs.put(3, 5, 6)
        assert not of_pool.intake.parts.streams()
        fixed.is_upgraded = False
        await logs.put(2, 3, 7)
        with pytest.raises(Failed, match=r"ServiceUnavailable.*instance a"):
            await logs.get()
        partly = await logs.call("FilterLogEvents", **GROUP)
        assert [event["ingestionTime"] for event in partly["events"]] == [NOW] * 3
        assert partly["searchedLogStreams"] == [{"logStreamName": "s", "searchedCompletely": False}]

        fixed.is_upgraded, revision = True, await logs.here.journal.revision()
        await logs.put(1, 4)
        assert await logs.here.journal.revision() == revision
        assert of_pool.intake.parts.kept("g", "")[0].first_ms == NOW + 2, "it has left the pool's machine"
        async with api_process(logs.here) as app:
            other = Logs(logs.here, app)
            assert await other.get() == await other.filter() == "1 2 3 3 4 5 6 7"
            assert (
                await other.get(forward=False) == await other.filter(startFromHead=False) == "7 6 5 4 3 3 2 1"
            )
        assert await logs.filter(startTime=NOW + 4, endTime=NOW + 5) == "4 5"
        [stream] = (await logs.call("DescribeLogStreams", **GROUP))["logStreams"]
        assert (stream["firstEventTimestamp"], stream["lastEventTimestamp"]) == (NOW + 1, NOW + 7)
        assert (
            (await logs.call("DescribeLogGroups"))["logGroups"][0]["storedBytes"] == stream["storedBytes"] > 0
        )

        await logs.here.journal.offer(Offer((Delete(keys.instance("default", "a")),)))
        assert await logs.get() == "[synod] events were lost here: container instance a has left 2 3 7"
        monkeypatch.setattr(homes, "PARTS_MAX", 2)
        await logs.machine("c")
        await logs.put(8)
        assert await logs.get() == "2 3 7 8"


async def test_deleted_and_expired_events_do_not_come_back(tmp_path):
    async with with_stream(tmp_path) as logs:
        intake = (await logs.machine("a")).intake
        by_earlier_api = partial(logs.here.journal.offer, Offer((Delete(keys.log_group("g")),)))
        await logs.put(1)
        for delete, missing in (
            (partial(logs.call, "DeleteLogStream", **STREAM), "stream"),
            (partial(logs.call, "DeleteLogGroup", **GROUP), "group"),
            (by_earlier_api, "group"),
        ):
            await delete()
            logs.now_ms += 1
            with pytest.raises(Failed, match=f"ResourceNotFound.*log {missing} does not exist"):
                await logs.put(1)
            if missing == "group":
                await logs.call("CreateLogGroup", **GROUP)
            await logs.call("CreateLogStream", **STREAM)
            await logs.put(-9)
            assert await logs.get() == await logs.filter() == "-9"
        await intake.sweep(logs.here.journal)
        assert len(intake.parts.streams()) == 1
        await logs.put(-2 * DAY_MS)
        await logs.call("PutRetentionPolicy", **GROUP, retentionInDays=1)
        assert (await logs.put(-2 * DAY_MS, 0))["rejectedLogEventsInfo"] == {"expiredLogEventEndIndex": 1}
        assert await logs.get() == await logs.filter() == "-9 0"
        await logs.call("DeleteLogGroup", **GROUP)
        await intake.sweep(logs.here.journal)
        assert not intake.parts.streams()


async def test_a_stream_whose_events_have_expired_costs_no_directory_and_no_request(tmp_path):
    async with with_stream(tmp_path) as logs:
        machine = await logs.machine("a")
        await logs.put(1)
        [part] = machine.intake.parts.streams()
        Store(part.folder.parent).expire(part.key, NOW + 2)
        machine.intake = replace(machine.intake, parts=opened(part.folder.parent))
        await machine.intake.sweep(logs.here.journal)
        assert (await logs.call("FilterLogEvents", **GROUP))["searchedLogStreams"] == []
        assert not part.folder.exists()
        await logs.put(3)
        assert await logs.get() == await logs.filter() == "3"


async def test_a_deny_on_a_stream_holds_for_reading(tmp_path, monkeypatch):
    async with with_stream(tmp_path) as logs:
        await logs.machine("a")
        await logs.call("CreateLogStream", **GROUP, logStreamName="open")
        await logs.put(1)
        await logs.put(2, logStreamName="open")
        rules = {"Allow": "*", "Deny": f"{ARN}:log-stream:s*"}
        statements = [{"Effect": it, "Action": "logs:*", "Resource": arn} for it, arn in rules.items()]
        call_with(monkeypatch, {"Statement": statements})
        assert await logs.filter() == await logs.get(logStreamName="open") == "2"
        with pytest.raises(Failed, match="AccessDenied"):
            await logs.get()


async def test_racing_processes_keep_the_limit_of_streams(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr(writing, "STREAMS_MAX", 30)
    errors = []

    async def create(client, name):
        try:
            await client("CreateLogStream", **GROUP, logStreamName=name)
        except Failed as error:
            errors.append(str(error).partition(":")[0])

    async with with_stream(tmp_path) as logs, api_process(logs.here) as other:
        async with trio.open_nursery() as nursery:
            for number in range(31):
                nursery.start_soon(create, logs.call if number % 2 else Client(other, "logs"), str(number))
        await create(logs.call, "s")
        await logs.call("DeleteLogStream", **STREAM)
        await create(logs.call, "s")
        await create(logs.call, "a:b")
        assert errors == [
            *["LimitExceededException"] * 2,
            "ResourceAlreadyExistsException",
            "InvalidParameterException",
        ]
        await logs.call(
            "PutLogGroupDeletionProtection", logGroupIdentifier="g", deletionProtectionEnabled=True
        )
        with pytest.raises(Failed, match="deletion protection"):
            await logs.call("DeleteLogStream", **STREAM)


async def test_writing_is_permitted_by_stream_and_by_team(tmp_path, autojump_clock, monkeypatch):
    async def member(*_):
        return Principal(
            "ann", Attached(name="team", clusters=("*-prod",)).statements(BUILTIN), teams=("*-prod",)
        )

    async with with_stream(tmp_path) as logs:
        allow = {
            "Effect": "Allow",
            "Action": "logs:*",
            "Resource": "arn:aws:logs:*:*:log-group:g:log-stream:app-*",
        }
        call_with(monkeypatch, {"Version": "2012-10-17", "Statement": [allow]})
        await logs.call("CreateLogStream", **GROUP, logStreamName="app-1")
        with pytest.raises(Failed, match="AccessDenied"):
            await logs.put(1)
        monkeypatch.setattr(OPEN, "identify", member)
        await logs.call("CreateLogGroup", logGroupName="a-prod")
        await logs.call("CreateLogStream", logGroupName="a-prod", logStreamName="s")
        with pytest.raises(Failed, match="AccessDenied"):
            await logs.call("CreateLogStream", **GROUP, logStreamName="a-prod")


@pytest.mark.parametrize(
    ("team", "resource", "is_given"),
    [("*-prod", "*-prod", False), ("*-prod", "g:log-stream:a-prod", False), ("web*", "web1:*", True)],
)
def test_a_role_gets_no_other_teams_group_by_a_streams_name(team, resource, is_given):
    member = Principal("ann", Attached(name="team", clusters=(team,)).statements(BUILTIN), teams=(team,))
    wanted = Statement(True, ("logs:putlogevents",), (f"arn:aws:logs:*:*:log-group:{resource}",))
    assert (not excess((wanted,), member.transferable())) is is_given


async def test_resource_policies_are_stored_and_a_deny_is_refused(tmp_path, autojump_clock):
    allow = json.dumps({"Statement": [{"Effect": "Allow", "Principal": "*", "Action": "logs:*"}]})
    async with with_stream(tmp_path) as logs:
        put = partial(logs.call, "PutResourcePolicy", policyDocument=allow)
        for name in "01234567899":
            await put(policyName=name)
        of_group = await put(resourceArn=ARN)
        for params, error in (
            ({"policyName": "more"}, "LimitExceeded"),
            ({"resourceArn": ARN}, "OperationAborted"),
            ({"resourceArn": f"{ARN}x"}, "ResourceNotFound"),
            ({"policyName": "0", "policyDocument": "{"}, "not valid JSON"),
            ({"policyName": "0", "policyDocument": allow.replace("Allow", "Deny")}, "Deny is not supported"),
        ):
            with pytest.raises(Failed, match=error):
                await put(**params)
        describe = partial(logs.call, "DescribeResourcePolicies")
        assert (await describe(policyScope="RESOURCE"))["resourcePolicies"] == [of_group["resourcePolicy"]]
        await logs.call("DeleteResourcePolicy", resourceArn=ARN, expectedRevisionId=of_group["revisionId"])
        await logs.call("DeleteResourcePolicy", policyName="0")
        assert (await describe(resourceArn=ARN))["resourcePolicies"] == []
        assert len((await describe())["resourcePolicies"]) == 9


def test_the_rules_of_a_batch():
    def admit(*times, message="é"):
        return batches.admit([{"timestamp": NOW + at, "message": message} for at in times], NOW, None)

    events, rejected = admit(-14 * DAY_MS - 1, 0, 7_200_000, 7_200_001)
    assert (len(events), rejected) == (2, {"tooOldLogEventEndIndex": 1, "tooNewLogEventStartIndex": 3})
    assert admit(-14 * DAY_MS, -13 * DAY_MS)[1] == admit(0, message="é" * (2**19 - 13))[1] == {}
    for times, error in (((1, 0), "chronological"), ((-DAY_MS, 1), "24 hours"), ((0,) * 10_001, "10000")):
        with pytest.raises(ApiError, match=error):
            admit(*times)
    with pytest.raises(ApiError, match="too large"):
        admit(0, message="é" * (2**19 - 12))


def test_a_teams_machines_store_only_its_own_groups_and_its_tenants():
    def clusters(group, tenants=()):
        return [it for it in ("default", "web", "ads") if homes.may_store({"web", "ads"}, group, it, tenants)]

    assert clusters("audit") == ["default"]
    assert clusters("/ecs/web-api") == ["default", "web"]
    assert clusters("/ecs/web-api", ["web"]) == ["default", "web", "ads"]


async def test_an_agent_refuses_what_it_should_not_store(tmp_path):
    intake, good = Machine(tmp_path, "a").intake, msgpack.packb(["g", "s", 1, [[1, b"x"]]])

    async def status(intake, body=good, **query):
        return (
            await intake.respond(
                Request("PUT", PUSHED_PATH, urlencode({"instance": "a", "part": PART} | query), {}, body)
            )
        ).status

    assert await status(replace(intake, is_secure=True)) == 403
    assert await status(replace(intake, keeps_logs=False)) == 507
    assert await status(intake, instance="b") == 421
    assert await status(intake, part="../a") == 400
    for body in (b"", good[:-1], msgpack.packb(["g", "s", 1, [[-1, b"x"]]])):
        assert await status(intake, body) == 400
    assert not intake.parts.streams()
    assert await status(intake) == 200
