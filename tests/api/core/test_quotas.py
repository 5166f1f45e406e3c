"""One team cannot use up the queues, the long polls, the rules or the outbox that all teams share."""

import json
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from cluster.iam import documents
from cluster.messages.offers import put_queue
from cluster.records.events import DEAD, Delivery
from synod.api.auth.gate import OPEN
from synod.api.auth.limits import Shares
from synod.api.auth.policy.principals import Principal
from synod.api.auth.policy.teams import Teams
from synod.api.core import queues
from synod.api.core.quotas import Tally, Usage
from synod.api.events import backlog, store
from synod.api.events.backlog import Backlog
from synod.api.events.dispatcher import Dispatcher
from synod.api.sqs import queues as queue_calls
from synod.api.sqs.upkeep import SWEEP_S
from synod.server.services import BUILTIN
from tests.agent.world import world
from tests.api.events.world import site
from tests.api.virtual import Client, Failed, api_process
from tests.support.api.schedules import SQS, errors_in, new_queue, scheduler, to_queue
from tests.support.examples import examples

MANY = 10**9


def teams_of(*names):
    teams = Teams()
    teams.set_user("somebody", names)
    return teams


@pytest.fixture
def shared(tmp_path):
    @asynccontextmanager
    async def by_two_teams(**settings):
        async with world(tmp_path) as here, api_process(here, teams_of("web", "shop"), **settings) as app:
            yield here, app

    return by_two_teams


@pytest.mark.parametrize(
    ("name", "owner"),
    [("web", "web"), ("web-a", "web"), ("web.fifo", "web"), ("web2-a", "web*"), ("shopping", ""), ("", "")],
)
def test_a_name_belongs_to_the_most_specific_team_whose_policy_covers_it(name, owner):
    assert teams_of("web*", "web", "shop").owner(name) == owner


@examples(30, 100)
@given(st.lists(st.tuples(st.sampled_from("abc"), st.integers(1, 400))))
def test_whatever_three_teams_take_an_eighth_stays_free(requests):
    held, limit = Tally(), Usage(1_000)
    for team, count in requests:
        if held.admits(team, Usage(count), limit):
            held.add(team, Usage(count))
    assert limit.count - held.total.count >= limit.count / 8


@pytest.mark.parametrize("limit", [Usage(8, MANY), Usage(MANY, 80)], ids=["messages", "bytes"])
async def test_a_team_fills_half_of_the_queues_room_and_another_still_sends(
    shared, autojump_clock, monkeypatch, limit
):
    monkeypatch.setattr(queues, "TOTAL_MAX", limit)
    body = "0123456789"
    async with shared() as (_, app):
        one, two, other, operators = [await new_queue(app, it) for it in ("web", "web-2", "shop", "misc")]
        await Client(app, "sqs")("CreateQueue", QueueName="web.fifo", Attributes={"FifoQueue": "true"})
        await one.send(body, body)
        await two.send(body, body)
        with pytest.raises(Failed, match=r"OverLimit: .*team web has used its share"):
            await two.send(body)
        ids = {"MessageGroupId": "g", "MessageDeduplicationId": "d"}
        with pytest.raises(Failed, match="its share"):
            await two.sqs("SendMessage", QueueUrl="web.fifo", MessageBody=body, **ids)
        await two("PurgeQueue")
        with pytest.raises(Failed, match="its share"):
            await two.send(body)  # purged messages take room until they are swept
        await other.send(body, body)
        await trio.sleep(SWEEP_S + 1)
        await two.send(body)
        await operators.send(body, body, body)


async def test_schedules_do_not_send_past_a_teams_share(shared, autojump_clock, monkeypatch):
    monkeypatch.setattr(queues, "TOTAL_MAX", Usage(2, MANY))
    async with shared() as (here, app):
        app.api.teams.set_user("another", ("q",))
        queue, dead = await new_queue(app, "q"), await new_queue(app, "dead")
        await queue.send("its whole share")
        more = {"DeadLetterConfig": {"Arn": f"{SQS}:dead"}, "RetryPolicy": {"MaximumEventAgeInSeconds": 60}}
        await Client(app, "scheduler")("CreateSchedule", **to_queue(**more), StartDate=35)
        here.nursery.start_soon(scheduler, here, "schedule")
        await trio.sleep_until(92)
        assert await errors_in(dead) == ["queue q is full"]
        await queue("PurgeQueue")
        await dead("PurgeQueue")
        await trio.sleep_until(130)
        assert await queue.bodies() == ["1970-01-01T00:01:35Z"], "it waited until the mark was removed"


async def test_a_process_that_knows_no_teams_removes_marks_that_cannot_be_true(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        await new_queue(app, "q")
        queue, revision = app.api.queues.by_name["q"]
        await app.api.journal.offer(put_queue(replace(queue, is_over_share=True), queue, revision))
        await trio.sleep(SWEEP_S + 1)
        assert not app.api.queues.by_name["q"][0].is_over_share


async def test_rules_do_not_send_past_a_teams_share(shared, autojump_clock, monkeypatch):
    monkeypatch.setattr(queues, "TOTAL_MAX", Usage(2, MANY))
    async with shared() as (_, app), trio.open_nursery() as nursery:
        queue, events = await new_queue(app, "web"), Client(app, "events")
        await queue.send("its whole share")
        await events("PutRule", Name="web", EventPattern=json.dumps({"source": ["test"]}))
        await events("PutTargets", Rule="web", Targets=[{"Id": "t", "Arn": f"{SQS}:web"}])
        dispatcher = Dispatcher(app.api)
        nursery.start_soon(dispatcher.run)
        await events("PutEvents", Entries=[{"Source": "test", "DetailType": "t", "Detail": "{}"}])
        await trio.sleep(3)
        assert dispatcher.attempts["retried"] > 0
        (only,) = await queue.receive()
        await queue.delete(only)
        assert await queue.receive(WaitTimeSeconds=20)
        nursery.cancel_scope.cancel()


async def test_a_team_creates_half_of_the_queues_and_rules(shared, autojump_clock, monkeypatch):
    monkeypatch.setattr(queue_calls, "QUEUES_MAX", 4)
    monkeypatch.setattr(store, "RULES_MAX", 4)
    async with shared() as (_, app):
        for create in (
            lambda name: new_queue(app, name),
            lambda name: Client(app, "events")("PutRule", Name=name, ScheduleExpression="rate(1 day)"),
        ):
            for name in ("web-1", "web-2", "web-2"):
                await create(name)
            with pytest.raises(Failed, match="Team web has used its share of the 4"):
                await create("web-3")
            await create("shop-1")


@pytest.mark.parametrize(
    ("limit", "service", "operation", "ending", "params"),
    [
        ("elbv2.balancers.BALANCERS_MAX", "elbv2", "CreateLoadBalancer", "", {}),
        ("elbv2.groups.GROUPS_MAX", "elbv2", "CreateTargetGroup", "", {"Protocol": "HTTP", "Port": 80}),
        ("scheduler.groups.GROUPS_MAX", "scheduler", "CreateScheduleGroup", "", {}),
        (
            "servicediscovery.namespaces.NAMESPACES_MAX",
            "servicediscovery",
            "CreateHttpNamespace",
            ".local",
            {},
        ),
    ],
)
async def test_a_team_creates_half_of_what_all_teams_share(
    shared, autojump_clock, monkeypatch, limit, service, operation, ending, params
):
    monkeypatch.setattr(f"synod.api.{limit}", 5)
    async with shared() as (_, app):

        async def create(team, number):
            name = f"n{number}.{team}{ending}" if ending else f"{team}-{number}"
            await Client(app, service)(operation, Name=name, **params)

        with pytest.raises(Failed, match="Team web has used its share of the 5"):
            for number in range(3):
                await create("web", number)
        await create("shop", 1)


async def test_a_team_creates_half_of_the_cloud_map_services(shared, autojump_clock, monkeypatch):
    monkeypatch.setattr("synod.api.servicediscovery.registries.REGISTRIES_MAX", 4)
    async with shared() as (_, app):
        call = Client(app, "servicediscovery")
        for team in ("web", "shop"):
            await call("CreateHttpNamespace", Name=f"{team}.internal")
        ids = {it["Name"]: it["Id"] for it in (await call("ListNamespaces"))["Namespaces"]}
        for name in "ab":
            await call("CreateService", Name=name, NamespaceId=ids["web.internal"])
        with pytest.raises(Failed, match="Team web has used its share of the 4"):
            await call("CreateService", Name="c", NamespaceId=ids["web.internal"])
        await call("CreateService", Name="c", NamespaceId=ids["shop.internal"])


async def test_long_polls_block_neither_their_users_sends_nor_another_teams_polls(
    shared, autojump_clock, monkeypatch
):
    async def identify(*_):
        return Principal("ci", documents.read(BUILTIN.ready("admin")), key="AKIA")

    async def spend(*_):
        return None

    monkeypatch.setattr(OPEN, "identify", identify)
    monkeypatch.setattr(OPEN, "spend", spend)
    monkeypatch.setattr(OPEN, "_shares", Shares(1_000, 1_000, 3))
    async with shared(requests_inflight_max=4) as (_, app), trio.open_nursery() as nursery:
        web, shop, received = await new_queue(app, "web"), await new_queue(app, "shop"), []

        async def poll(queue):
            received.extend(await queue.bodies(WaitTimeSeconds=20))

        for _ in range(2):
            nursery.start_soon(poll, web)
        await trio.sleep(1)
        with pytest.raises(Failed, match="team web has used its share of this process's 4 long polls"):
            await poll(web)
        nursery.start_soon(poll, shop)
        await trio.sleep(1)
        await shop.send("beside all three of its user's polls")
        await trio.sleep(1)
        assert received == ["beside all three of its user's polls"]


async def test_a_teams_dead_target_takes_neither_the_outbox_nor_the_dead_letters_of_others(
    tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr(backlog, "OUTBOX_MAX", Usage(6, MANY))
    monkeypatch.setattr(backlog, "DEAD_LETTERS_MAX", Usage(4, MANY))
    monkeypatch.setattr("cluster.messages.offers.QUEUE_MESSAGES_MAX", 0)
    async with site(tmp_path) as here:
        here.teams.set_user("somebody", ("web", "shop"))
        full = await here.queue("full")
        await here.rule("web-all", full)
        await here.rule(
            "shop-lost", full | {"RetryPolicy": {"MaximumRetryAttempts": 0}}, pattern={"detail": {"n": [0]}}
        )
        await here.rule("shop-last", full, pattern={"detail": {"n": [11]}})
        here.start(Dispatcher(here.api).run)
        for number in range(12):
            await here.publish(number)
            await trio.sleep(0.4)
        assert [it.rule for it in await here.deliveries()] == ["shop-last", *["web-all"] * 3]
        dead = await here.deliveries(DEAD)
        assert [it.rule for it in dead] == ["shop-lost", *["web-all"] * 3]
        assert "team web had used its share of the outbox" in dead[-1].error


def test_the_outbox_and_the_dead_letters_are_bounded_in_bytes(monkeypatch):
    for name, size in (("TARGET_MAX", 250), ("OUTBOX_MAX", 350), ("DEAD_LETTERS_MAX", 250)):
        monkeypatch.setattr(backlog, name, Usage(MANY, size))
    held = Backlog(lambda rule: "")
    first = Delivery(rule="r", target="t", order="1", event="x" * 100, queued_at=0)
    second, third = (replace(first, order=order) for order in "23")
    other = replace(first, target="u")
    for delivery in (first, second, second):
        held.note(delivery.key, 100)
    assert "this target's backlog was full" in held.refusal(third)
    assert held.refusal(other) == ""
    held.note(other.key, 100)
    assert "the outbox was full" in held.refusal(other)
    held.note(first.key, None)
    assert held.refusal(third) == ""
    for delivery in (first, second, third):
        held.note(delivery.dead_key, 100)
    assert [held.evict(10), held.evict(10)] == [[first.dead_key], []]
