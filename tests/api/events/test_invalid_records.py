"""No rule or delivery, however strange, stops the delivery of other events."""

import json

import msgpack
import trio

from cluster.records.events import DEAD, Delivery, Rule, rule_key
from journal.offers import Offer, Put
from synod.api.events.dispatcher import Dispatcher, background
from synod.api.events.routing import order_of
from synod.api.stream.event import Position
from tests.api.events.world import OURS, site
from tests.support.cluster.mutations import mutations
from tests.support.controllers import run_controllers

EVENT = json.dumps({"resources": ["r"], "detail": {"n": 0}})


async def put_all(here, records) -> None:
    puts = [Put(key, msgpack.packb(value)) for key, value in records]
    await here.journal.offer(Offer(tuple(puts)))


async def test_strange_rules_and_deliveries_hold_up_no_other(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        await here.rule("healthy", await here.queue("healthy"))
        target = {
            **await here.queue("strange"),
            "InputPath": "$.detail",
            "RetryPolicy": {"MaximumRetryAttempts": 1, "MaximumEventAgeInSeconds": 60},
            "DeadLetterConfig": await here.queue("dead"),
        }
        await here.rule("plain", target, pattern={"source": ["none"]})
        rule = Rule(name="NAME", pattern=json.dumps(OURS), targets={"t": target}).to_map()
        rules = {f"r{number}": value for number, value in enumerate(mutations(rule))}
        await put_all(here, ((rule_key(name), named(value, name)) for name, value in rules.items()))

        revision = await here.journal.revision()
        delivery = Delivery(rule="plain", target="t0", order="NAME", event=EVENT, queued_at=0.0, attempts=1)
        orders = {order_of(Position(revision, n)): it for n, it in enumerate(mutations(delivery.to_map()))}
        await put_all(here, ((delivery.lane + at.encode(), named(it, at)) for at, it in orders.items()))

        here.start(Dispatcher(here.api).run)
        for number in (1, 2):
            await here.publish(number)
            await trio.sleep(3)
            assert await here.numbers("healthy") == [1, 2][:number]
        assert await here.messages("strange"), "those that are still valid are delivered"


def named(value, name: str):
    """Return a mutated record that has its own name where the original has NAME."""
    if not isinstance(value, dict):
        return value
    return {key: name if item == "NAME" else item for key, item in value.items()}


async def test_events_wait_for_an_invalid_rule_which_is_listed(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        await here.rule("r", await here.queue("q"))
        await here.publish(1)
        valid = (await here.journal.get(rule_key("r"))).value
        await here.journal.put(rule_key("r"), b"\xc1")
        work, runtimes = background(here.api), []
        for task in work.tasks:
            here.start(task)
        here.start(lambda: run_controllers(here.journal, work.controllers, started=runtimes.append))
        await trio.sleep(5)
        assert [error.partition(": ")[0] for error in runtimes[0].errors()] == ["rules r/record"]
        assert len(await here.deliveries()) == 1 and not await here.deliveries(DEAD)

        await here.journal.put(rule_key("r"), valid)
        await trio.sleep(31)
        assert await here.numbers("q") == [1] and runtimes[0].errors() == []


async def test_deleting_an_invalid_rule_deletes_its_schedules(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        target = await here.task_target()
        for name in ("bad", "good"):
            await here.rule(name, target, ScheduleExpression="rate(1 day)")
        await here.journal.put(rule_key("bad"), b"\xc1")
        await here.call("DeleteRule", Name="bad")
        left = here.api.live.state.schedules("default").values()
        assert [view.schedule.run.started_by for view in left] == ["events-rule/good"]
