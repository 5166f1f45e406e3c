"""Composite alarms in API processes on a real node, on virtual time."""

from contextlib import suppress

import pytest
import trio

from cluster.alarms import composites
from journal.client import OfferRejected
from journal.offers import prefix_range
from synod.api.cloudwatch.composite_controller import CompositeController
from tests.api.cloudwatch.test_alarms import SIMPLE, events_of, history, watched
from tests.api.virtual import Failed
from tests.support.controllers import run_controllers

COMPOSITE = {"AlarmTypes": ["CompositeAlarm"]}


async def put(call, name, rule, **params):
    await call("PutCompositeAlarm", AlarmName=name, AlarmRule=rule, **params)


async def turn(call, name, value):
    await call("SetAlarmState", AlarmName=name, StateValue=value, StateReason="a drill")


async def names(call, **params):
    listed = await call("DescribeAlarms", **params)
    return [it["AlarmName"] for it in listed["MetricAlarms"] + listed["CompositeAlarms"]]


async def firing(call):
    await trio.sleep(3)
    return await names(call, **COMPOSITE, StateValue="ALARM")


async def test_two_copies_follow_the_children_through_no_state_that_never_held(tmp_path, autojump_clock):
    async with watched(tmp_path) as (here, call), trio.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(run_controllers, here.journal, [CompositeController()])
        await call("PutMetricAlarm", AlarmName="a", **SIMPLE)
        await put(call, "same", "ALARM(a)")
        await put(call, "never", "ALARM(a) AND NOT ALARM(same)")
        assert await firing(call) == []
        await turn(call, "a", "ALARM")
        assert await firing(call) == ["same"]
        assert (await history(call, AlarmName="never", **COMPOSITE))[1:] == ["INSUFFICIENT_DATA to OK"]
        details = [event["detail"] for event in await events_of(here, "same")]
        assert [it["state"]["value"] for it in details] == ["OK", "ALARM"]
        assert details[1]["configuration"] == {"alarmRule": "ALARM(a)"}
        assert await names(call) == ["a"]
        assert await names(call, ChildrenOfAlarmName="never") == ["a", "same"]
        assert await names(call, ParentsOfAlarmName="same") == ["never"]
        await turn(call, "same", "OK")
        assert await firing(call) == ["never"]
        await turn(call, "a", "ALARM")
        assert await firing(call) == ["same"]
        await call("DeleteAlarms", AlarmNames=["a"])
        assert await firing(call) == []
        await call("DeleteAlarms", AlarmNames=["same", "never"])
        assert not (await here.journal.scan(*prefix_range(b"alarm"))).items
        nursery.cancel_scope.cancel()


async def test_what_cannot_be_evaluated_is_refused(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr("synod.api.cloudwatch.alarms.COMPOSITES_MAX", 2)
    async with watched(tmp_path) as (here, call):
        await call("PutMetricAlarm", AlarmName="a", **SIMPLE)
        await put(call, "b", "OK(a)")
        await put(call, "c", "OK(b)")
        for name, rule, params, error in (
            ("b", "OK(c)", {}, "cycles"),
            ("d", "OK(d)", {}, "cycles"),
            ("b", "OK(x)", {}, "no alarm .?x"),
            ("b", "OK(", {}, "AlarmRule: expected"),
            ("a", "TRUE", {}, "is a MetricAlarm"),
            ("d", "TRUE", {}, "at most 2 composite alarms"),
            ("b", "TRUE", {"ActionsSuppressor": "a"}, "ActionsSuppressor is not supported"),
            ("b", "TRUE", {"AlarmActions": ["x"]}, "not supported for a composite"),
        ):
            with pytest.raises(Failed, match=error):
                await put(call, name, rule, **params)
        with pytest.raises(Failed, match="is a CompositeAlarm"):
            await call("PutMetricAlarm", AlarmName="b", **SIMPLE)
        [(_, stale)] = composites.changes(await here.now(), 0)
        await turn(call, "a", "OK")
        with pytest.raises(OfferRejected):
            await here.journal.offer(stale)


async def test_two_calls_cannot_each_add_half_of_a_cycle(tmp_path, autojump_clock):
    async def link(parent, child):
        with suppress(Failed):
            await put(call, parent, f"OK({child})")
            linked.append(parent)

    async with watched(tmp_path) as (_, call):
        linked = []
        for name in "ab":
            await put(call, name, "TRUE")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link, "a", "b")
            nursery.start_soon(link, "b", "a")
        assert len(linked) == 1
