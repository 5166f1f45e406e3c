"""A queue's policy: what its Deny statements refuse, to users, rules and schedules."""

import json
import random

import pytest
import trio
from structlog.testing import capture_logs

from cluster.iam import documents
from cluster.iam.resource_policies import from_service, from_user
from cluster.messages import records
from synod.api.auth.gate import OPEN
from synod.api.auth.policy.principals import ROOT, Attached, Principal
from synod.api.auth.policy.teams import Teams
from synod.api.events.dispatcher import Dispatcher
from synod.server.services import BUILTIN
from tests.agent.world import world
from tests.api.virtual import Client, Failed, api_process
from tests.support.api.schedules import SQS, errors_in, new_queue, scheduler, to_queue

IAM, STS = "arn:aws:iam::123456789012", "arn:aws:sts::123456789012"
RULE = "arn:aws:events:eu-west-1:111122223333:rule/r"
CALLERS = {
    "root": from_user(f"{IAM}:root", is_tls=False),
    "ann": from_user(f"{IAM}:user/ann", is_tls=True),
    "task": from_user(f"{STS}:assumed-role/worker/1234", is_tls=True),
    "rule": from_service("events", "rule/r"),
    "schedule": from_service("scheduler", "schedule/default/s"),
}
ALL = " ".join(CALLERS)
DENIED = "AccessDenied.* with an explicit deny in a resource-based policy"


def deny(**elements):
    usual = {"Principal": "*", "Action": "sqs:*", "Resource": "*"}
    kept = {name: value for name, value in usual.items() if f"Not{name}" not in elements}
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Deny", **kept, **elements}]})


def condition(operator, key, value):
    return deny(Condition={operator: {key: value}})


POLICIES = [
    ("", ""),
    ("{}", ""),
    (deny(), ALL),
    (deny(Effect="Allow", Principal={"Service": "events.amazonaws.com"}, Condition={"Odd": 1}), ""),
    (
        deny(Principal={"AWS": "*"}, Action=["SQS:Send*"], Resource="arn:aws:sqs:eu-west-1:111122223333:q"),
        ALL,
    ),
    (deny(Action="sqs:PurgeQueue"), ""),
    (deny(NotAction="sqs:SendMessage"), ""),
    (deny(NotAction="sqs:ReceiveMessage"), ALL),
    (deny(Resource=f"{SQS}:other"), ""),
    (deny(NotResource=f"{SQS}:q"), ""),
    (deny(Principal={"AWS": "123456789012"}), "root ann task"),
    (deny(Principal={"AWS": [f"{IAM}:user/staff/ann", f"{IAM}:user/bob"]}), "ann"),
    (deny(Principal={"AWS": f"{IAM}:role/worker", "Service": "scheduler.amazonaws.com"}), "task schedule"),
    (deny(Principal={"AWS": f"{STS}:assumed-role/worker/1234"}), "task"),
    (deny(NotPrincipal={"AWS": [f"{IAM}:root", f"{IAM}:user/ann"]}), "task rule schedule"),
    (condition("Bool", "aws:SecureTransport", "false"), "root"),
    (condition("Bool", "aws:SecureTransport", False), "root"),
    (condition("Bool", "aws:PrincipalIsAWSService", "false"), "root ann task"),
    (condition("ArnEquals", "aws:SourceArn", RULE), "rule"),
    (condition("ArnNotEquals", "aws:SourceArn", RULE), "root ann task schedule"),
    (condition("StringLikeIfExists", "aws:SourceArn", RULE), "root ann task rule"),
    (condition("Null", "aws:SourceArn", "true"), "root ann task"),
    (condition("Null", "aws:SourceArn", "false"), "rule schedule"),
    (condition("ArnNotLike", "aws:PrincipalArn", f"{IAM}:role/work*"), "root ann rule schedule"),
    (condition("StringNotEquals", "aws:SourceAccount", "111122223333"), "root ann task"),
    (condition("StringNotEquals", "aws:PrincipalAccount", "${aws:ResourceAccount}"), "rule schedule"),
    (condition("StringEquals", "aws:PrincipalServiceName", "events.amazonaws.com"), "rule"),
    # What cannot be evaluated matches; the rest of its statement still counts.
    (condition("NotIpAddress", "aws:SourceIp", "10.0.0.0/8"), ALL),
    (deny(Principal={"AWS": f"{IAM}:user/ann"}, Condition={"StringEquals": {"aws:SourceVpce": "a"}}), "ann"),
    (deny(Action="sqs:PurgeQueue", Principal={"Federated": "a"}), ""),
    (deny(Principal={"AWS": "ann"}), ALL),
    (deny(Resource="/123456789012/q"), ALL),
    (deny(Effect="deny"), ALL),
    (deny()[:-1], ALL),
    (deny().replace("Statement", "statement"), ALL),
    ("[" * 8_000, ALL),
]


@pytest.mark.parametrize(("policy", "refused"), POLICIES, ids=range(len(POLICIES)))
def test_who_may_not_send(policy, refused):
    queue = records.Queue(name="q", store="s", policy=policy)
    assert [name for name, it in CALLERS.items() if queue.denial("sqs:SendMessage", it)] == refused.split()


@pytest.mark.parametrize(
    ("policy", "refused"),
    [
        (condition("ArnLike", "aws:PrincipalArn", "arn:aws:iam::*:user/operator/*"), "user/operator/ann"),
        (deny(Principal={"AWS": f"{IAM}:user/reader/ann"}), "user/reader/ann"),
        (
            deny(NotPrincipal={"AWS": [f"{IAM}:user/ann", f"{IAM}:role/a/w"]}),
            "user/operator/ann user/reader/ann",
        ),
        (deny(NotPrincipal={"AWS": [f"{IAM}:user/*", f"{STS}:assumed-role/w/2"]}), "assumed-role/w/1"),
        (deny(Principal={"AWS": f"{STS}:assumed-role/w/2"}), "assumed-role/w/2"),
    ],
    ids=range(5),
)
def test_certificate_holders_and_sessions_are_told_apart(policy, refused):
    queue = records.Queue(name="q", store="s", policy=policy)
    arns = [f"{IAM}:user/{path}ann" for path in ("", "operator/", "reader/")]
    arns += [f"{STS}:assumed-role/w/{task}" for task in (1, 2)]
    denied = [arn for arn in arns if queue.denial("sqs:SendMessage", from_user(arn, is_tls=True))]
    assert [arn.rpartition(":")[2] for arn in denied] == refused.split()


@pytest.mark.parametrize(
    "policy",
    [
        condition("ArnLike", "aws:PrincipalArn", f"{IAM}:user/staff/*"),
        deny(Principal={"AWS": f"{IAM}:role/*/worker"}),
        condition("ArnNotEquals", "aws:PrincipalArn", f"{STS}:assumed-role/worker/other"),
        deny(Principal={}),
        deny(Principal={"AWS": f"{IAM}:user/${{aws:username}}"}),
        deny(Principal={"Service": "${aws:username}"}),
        condition("Bool", "aws:PrincipalServiceName", "true"),
        condition("ArnEquals", "aws:PrincipalServiceName", RULE),
        *(condition("StringNotEquals", "aws:PrincipalAccount", odd) for odd in ({"a": 1}, [], "ann", None)),
    ],
    ids=range(12),
)
def test_a_deny_that_makes_no_sense_is_assumed_to_match(policy):
    queue = records.Queue(name="q", store="s", policy=policy)
    assert all("assumed to match" in queue.denial("sqs:SendMessage", it) for it in CALLERS.values())


def test_any_document_can_be_evaluated():
    rng = random.Random(1)

    def mutated(value):
        if rng.random() < 0.1:
            return rng.choice([None, 1, True, "", "*", "[", "\ud800", [], {}, [value], {"Null": value}])
        if isinstance(value, dict):
            return {key: mutated(item) for key, item in value.items()}
        return [mutated(item) for item in value] if isinstance(value, list) else value

    refusals = [
        records.Queue(name="q", store="s", policy=json.dumps(mutated(json.loads(policy)))).denial("sqs:A", it)
        for policy, _ in POLICIES[1:-3]
        for it in [*CALLERS.values()] * 20
    ]
    assert not all(refusals) and any("assumed to match" in refusal for refusal in refusals)


async def test_a_deny_holds_for_everybody_but_owners_can_repair_it(tmp_path, autojump_clock, monkeypatch):
    def become(who):
        async def identify(*_):
            return who

        monkeypatch.setattr(OPEN, "identify", identify)

    teams = Teams()
    teams.set_user("ann", ["web"])
    member = Principal("ann", Attached(name="team", clusters=("web",)).statements(BUILTIN), teams=("web",))
    admin = Principal("boss", Attached(name="admin").statements(BUILTIN))
    guest = Principal(
        "bob", documents.read({"Statement": {"Effect": "Allow", "Action": "sqs:*", "Resource": "*"}})
    )
    async with world(tmp_path) as here, api_process(here, teams) as app:
        for owner in (ROOT, admin, member):
            queue = await new_queue(app, "web-jobs", Policy=deny())
            become(guest)
            for operation, params in (
                ("DeleteQueue", {}),
                ("SetQueueAttributes", {"Attributes": {"Policy": ""}}),
            ):
                with pytest.raises(Failed, match=DENIED):
                    await queue(operation, **params)
            become(owner)
            batch = {"Entries": [{"Id": "a", "MessageBody": "a"}]}
            for operation, params in (
                ("SendMessageBatch", batch),
                ("ReceiveMessage", {}),
                ("PurgeQueue", {}),
            ):
                with pytest.raises(Failed, match=DENIED):
                    await queue(operation, **params)
            assert (await queue("GetQueueAttributes", AttributeNames=["Policy"]))["Attributes"]
            await queue("SetQueueAttributes", Attributes={"Policy": ""})
            await queue.send("a")
            await queue("SetQueueAttributes", Attributes={"Policy": deny()})
            await queue("DeleteQueue")

        queue = await new_queue(app, "web-jobs", Policy=deny(Effect="Allow"))
        become(Principal("stranger"))
        with pytest.raises(Failed, match="no identity-based policy allows"):
            await queue.send("a")


async def test_a_new_policy_holds_for_a_poll_that_waits(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app, trio.open_nursery() as nursery:
        queue = await new_queue(app, "q")

        async def later():
            await trio.sleep(5)
            await queue("SetQueueAttributes", Attributes={"Policy": deny(Action="sqs:ReceiveMessage")})
            await queue.send("secret")

        nursery.start_soon(later)
        with pytest.raises(Failed, match=DENIED):
            await queue.receive(WaitTimeSeconds=20)


async def test_what_cannot_be_evaluated_is_named(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        with capture_logs() as logged:
            queue = await new_queue(app, "q", Policy=condition("NotIpAddress", "aws:SourceIp", "10.0.0.0/8"))
        (warning,) = (line for line in logged if line["event"] == "api.parameter_warning")
        assert warning["resource"] == f"{SQS}:q" and "Condition.NotIpAddress" in warning["reason"]
        with pytest.raises(Failed, match=rf"{DENIED}.*Statement\[0\].Condition.NotIpAddress"):
            await queue.send("a")


async def test_creating_a_queue_again_warns_of_tags_that_it_does_not_apply(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        for tags, warnings in (({"a": "1"}, 0), ({"a": "1"}, 0), ({}, 0), ({"a": "2"}, 1)):
            with capture_logs() as logged:
                await Client(app, "sqs")("CreateQueue", QueueName="q", tags=tags)
            assert sum("TagQueue" in line.get("reason", "") for line in logged) == warnings


async def test_rules_and_schedules_are_refused_by_their_arn(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app, trio.open_nursery() as nursery:
        allowed = [RULE, "arn:aws:scheduler:*:*:schedule/default/r"]
        queue = await new_queue(
            app,
            "q",
            Policy=deny(Action="sqs:SendMessage", Condition={"ArnNotLike": {"aws:SourceArn": allowed}}),
        )
        dead, events = await new_queue(app, "dead"), Client(app, "events")
        letters = {"DeadLetterConfig": {"Arn": f"{SQS}:dead"}}
        for name in ("r", "other"):
            await events("PutRule", Name=name, EventPattern='{"source": ["test"]}')
            target = {"Id": "t", "Arn": f"{SQS}:q", "Input": f'"rule {name}"', **letters}
            await events("PutTargets", Rule=name, Targets=[target])
            schedule = {**to_queue(Input=f"schedule {name}", **letters), "Name": name}
            await Client(app, "scheduler")("CreateSchedule", **schedule, StartDate=5)
        nursery.start_soon(Dispatcher(app.api).run)
        nursery.start_soon(scheduler, here, "schedule")
        await trio.sleep(1)
        await events("PutEvents", Entries=[{"Source": "test", "DetailType": "t", "Detail": "{}"}])
        await trio.sleep(10)
        assert sorted(await queue.bodies()) == ['"rule r"', "schedule r"]
        assert sorted(await errors_in(dead)) == [
            f"queue q refuses the {sender} with an explicit deny in a resource-based policy"
            for sender in ("rule", "schedule")
        ]
        nursery.cancel_scope.cancel()
