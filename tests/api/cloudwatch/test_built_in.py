"""Alarms that controllers raise."""

import pytest
import trio

from cluster.alarms import alarms, built_in, composites
from tests.api.cloudwatch.test_alarms import SIMPLE, events_of, watched
from tests.api.virtual import Failed
from tests.support.alarms import alarm
from tests.support.api.console import console, user


async def report(here, problem, subject="disk"):
    while offers := built_in.report(await here.now(), subject, problem, trio.current_time()):
        await here.journal.offer_many(offers)
        assert not list(composites.changes(await here.now(), 0)), "evaluating its rule would be an event"
    await trio.sleep(1)


async def test_raising_and_clearing_are_events_with_the_reason(tmp_path, autojump_clock):
    async with watched(tmp_path) as (here, call):
        await report(here, "")
        assert not list(alarms.composites(await here.now()))
        await here.journal.offer(alarms.put(None, alarm("synod:disk")))  # by an earlier release
        for problem in ("it is full", "it is full", "", "it is gone"):
            await report(here, problem)
        states = [event["detail"]["state"] for event in await events_of(here, "synod:disk")]
        assert [(state["value"], state["reason"]) for state in states] == [
            ("ALARM", "it is full"),
            ("OK", built_in.RESOLVED),
            ("ALARM", "it is gone"),
        ]
        with pytest.raises(Failed, match="reserved"):
            await call("PutMetricAlarm", AlarmName="synod:other", **SIMPLE)


async def test_only_alarms_whose_subject_is_gone_are_forgotten(tmp_path, autojump_clock):
    async with watched(tmp_path) as (here, _):
        long = "disk/" + "x" * 300
        for subject in (long, "disk/gone", "other"):
            await report(here, subject[:9], subject)
        while offers := built_in.forget_others(await here.now(), ["disk"], [long], trio.current_time()):
            await here.journal.offer_many(offers)
        events = await events_of(here, "synod:disk/gone")
        assert [event["detail"]["state"]["reason"] for event in events] == ["disk/gone", built_in.GONE]
        left = [view.alarm for view in alarms.composites(await here.now())]
        assert sorted((it.raised_for, len(it.name)) for it in left) == [("disk/xxxx", 255), ("other", 11)]


async def test_the_console_shows_the_reason_to_those_who_may_describe_the_alarm(tmp_path, autojump_clock):
    async with console(tmp_path) as page:
        await report(page.here, "it is full")
        assert "it is full (synod:disk)" in (await page.ask("session"))["warnings"]
        page.who = user(("Allow", "ecs:*", "*"))
        assert "it is full" not in str((await page.ask("session"))["warnings"])
