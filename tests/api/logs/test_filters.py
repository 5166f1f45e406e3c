"""Metric filters, with agents' real stores and ports, in one thread."""

from dataclasses import replace

import pytest
import trio

from agent.logs import counting
from agent.logs.lines import Line
from agent.logs.store import About
from cluster.kinds import Kind
from cluster.measure.buckets import series_key, series_of
from cluster.records.logs import DAY_MS
from cluster.records.metrics import Metric
from journal.offers import Offer, Put, prefix_range
from synod.api.logs import filters
from synod.api.logs.contents import GROUPS
from synod.api.logs.counter import AGE_MS_MAX, Counter
from tests.api.logs.test_writing import GROUP, NOW, STREAM, with_stream
from tests.api.virtual import Failed, call_with

pytestmark = pytest.mark.slow


async def put_filter(logs, pattern="ERROR", name="errors", group="g", **changed):
    transformation = {"metricNamespace": "app", "metricName": name, "metricValue": "1", **changed}
    params = {"filterName": name, "filterPattern": pattern, "metricTransformations": [transformation]}
    await logs.call("PutMetricFilter", logGroupName=group, **params)


def write(machine, *texts, at_ms=NOW, task="t", group="g"):
    store = machine.intake.parts.store
    stream = store.create(About(group=group, name=task, task=task, container="main", created_ms=0))
    lines = [Line(place, place + 1, at_ms, text.encode()) for place, text in enumerate(texts, stream.end)]
    store.append(stream.key, lines, None)


async def counted(logs, name="errors", statistic="Sum", copies=1):
    """Have processes count that have just started, and return the metric's total."""
    async with trio.open_nursery() as nursery:
        for _ in range(copies):
            nursery.start_soon(Counter(logs.call.app.api).count)
    span = {"StartTime": NOW / 1000, "EndTime": logs.now_ms / 1000 + 3600, "Period": 3600}
    result = await replace(logs.call, service="cloudwatch")(
        "GetMetricStatistics", Namespace="app", MetricName=name, Statistics=[statistic], **span
    )
    return sum(point[statistic] for point in result["Datapoints"])


async def cursors(logs):
    return [key for key, _ in (await logs.here.journal.scan(*prefix_range(Kind.LOG_CURSOR.area))).items]


async def test_each_line_counts_once_whoever_races_or_restarts(tmp_path):
    async with with_stream(tmp_path) as logs:
        first, second = await logs.machine("a"), await logs.machine("b", of_pool=True)
        write(first, "ERROR before the filter", at_ms=NOW - 1)
        await put_filter(logs, "?ERROR ?%^-%", metricValue="2", defaultValue=0)
        write(first, "ERROR", "fine", "[synod] ERROR")
        write(first, "ERROR", task="u", group="other")
        write(second, "ERROR")
        await logs.put(-5, 1)
        second.is_upgraded = False
        assert await counted(logs, copies=3) == 4
        second.is_upgraded = True
        await logs.put(-9)  # dated before what is counted already
        assert await counted(logs, copies=3) == 8
        revision = await logs.here.journal.revision()
        assert await counted(logs, statistic="SampleCount") == 6
        assert await logs.here.journal.revision() == revision

        write(first, "ERROR")
        logs.now_ms += 10
        await put_filter(logs)
        await put_filter(logs, name="later")
        assert (await counted(logs), await counted(logs, "later")) == (9, 0)
        await logs.here.journal.offer(Offer(tuple(Put(key, b"damaged") for key in await cursors(logs))))
        assert await counted(logs) == await counted(logs) == 9
        write(first, "ERROR too old", at_ms=logs.now_ms)
        logs.now_ms += AGE_MS_MAX + 1
        write(first, "ERROR", at_ms=logs.now_ms)
        assert await counted(logs) == 10


async def test_a_count_and_a_cursor_are_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr(counting, "SEARCHED_BYTES_MAX", counting.STREAM_COST_BYTES + 300)
    monkeypatch.setattr(counting, "MARKS_MAX", 1)
    async with with_stream(tmp_path) as logs:
        machine = await logs.machine("a")
        await put_filter(logs)
        write(machine, *["ERROR"] * 3)
        assert [await counted(logs) for _ in range(3)] == [2, 3, 3]
        write(machine, "ERROR", task="u", at_ms=NOW + 1)
        assert await counted(logs) == await counted(logs) == 4
        logs.now_ms += 2 * DAY_MS
        assert await counted(logs) == 4 and not await cursors(logs)


async def test_a_filter_that_cannot_write_fails_alone_and_all_go_with_their_group(tmp_path):
    async with with_stream(tmp_path) as logs:
        await put_filter(logs, unit="Count")
        await put_filter(logs, name="other", metricName="errors", unit="Bytes")
        write(await logs.machine("a"), "ERROR")
        await (counter := Counter(logs.call.app.api)).count()
        assert ["is in Count" in problem for problem in counter.problems] == [True]
        await logs.call("DeleteLogGroup", **GROUP)
        assert await counted(logs) == 1 and not await cursors(logs)
        assert await logs.call("DescribeMetricFilters") == {"metricFilters": []}


async def test_another_teams_machine_cannot_feed_a_teams_metric(tmp_path):
    async with with_stream(tmp_path) as logs:
        await logs.call("CreateLogGroup", logGroupName="web")
        await put_filter(logs, group="web")
        write(await logs.machine("a"), "ERROR", group="web")
        for teams, lines in ((["default"], 0), ([], 1)):
            logs.call.app.api.teams.set_user("bob", teams)
            assert await counted(logs) == lines


async def test_filters_are_checked_limited_listed_and_deleted(tmp_path, autojump_clock, monkeypatch):
    async def listed(**params):
        return [
            it["filterName"] for it in (await logs.call("DescribeMetricFilters", **params))["metricFilters"]
        ]

    monkeypatch.setattr(filters, "FILTERS_MAX", 4)
    monkeypatch.setattr(filters, "GROUP_FILTERS_MAX", 2)
    async with with_stream(tmp_path) as logs:
        await logs.call("CreateLogGroup", logGroupName="web")
        for name, group in (("errors", "g"), ("more", "g"), ("own", "web"), ("own", "web")):
            await put_filter(logs, name=name, group=group)
        for params, error in (
            ({"pattern": "[a, b]"}, "space-delimited"),
            ({"pattern": "{" + "||".join(["$.a=%a%"] * 6) + "}"}, "5 regular expressions"),
            ({"pattern": "%a% " * 6}, "5 regular expressions"),
            ({"metricValue": "$.a"}, "expected a number"),
            ({"metricValue": "nan"}, "expected a number"),
            ({"defaultValue": 1e300}, "defaultValue"),
            ({"metricNamespace": "AWS/ECS"}, "reserved"),
            ({"metricName": " "}, "printable"),
            ({"dimensions": {"a": "$.a"}}, "dimensions is not supported"),
            ({"group": "none"}, "ResourceNotFound"),
            ({"group": "web"}, "Team web has used its share"),
            ({"name": "third"}, "at most 2 metric filters"),
        ):
            with pytest.raises(Failed, match=error):
                await put_filter(logs, **params)
        assert await listed(**GROUP, filterNamePrefix="m") == ["more"]
        assert await listed(metricNamespace="app", metricName="own") == ["own"]
        await logs.call("DeleteMetricFilter", **GROUP, filterName="more")
        with pytest.raises(Failed, match="ResourceNotFound"):
            await logs.call("DeleteMetricFilter", **GROUP, filterName="more")
        tried = await logs.call("TestMetricFilter", filterPattern="a -b", logEventMessages=["ab", "a"])
        assert tried["matches"] == [{"eventNumber": 2, "eventMessage": "a", "extractedValues": {}}]
        rules = {"Allow": "*", "Deny": "arn:aws:logs:*:*:log-group:web:*"}
        statements = [{"Effect": it, "Action": "logs:*", "Resource": arn} for it, arn in rules.items()]
        call_with(monkeypatch, {"Statement": statements})
        assert await listed() == ["errors"]


async def test_a_json_pattern_counts_and_searches_at_a_cost_for_each_condition(tmp_path, monkeypatch):
    pattern, texts = "{$.a=1&&$.b>1}", ['{"a":1,"b":2}', '{"a":1,"b":1}', '{"a":1,"b":3}']
    two_lines = 2 * 3 * counting.LINE_COST_BYTES
    monkeypatch.setattr(counting, "SEARCHED_BYTES_MAX", counting.STREAM_COST_BYTES + two_lines)
    monkeypatch.setattr("synod.api.logs.events.SEARCHED_BYTES_MAX", two_lines)
    async with with_stream(tmp_path) as logs:
        await logs.machine("a")
        await put_filter(logs, pattern)
        await logs.call(
            "PutLogEvents", **STREAM, logEvents=[{"timestamp": NOW, "message": it} for it in texts]
        )
        assert [await counted(logs) for _ in range(2)] == [1, 2]
        first = await logs.call("FilterLogEvents", **GROUP, filterPattern=pattern)
        last = await logs.call(
            "FilterLogEvents", **GROUP, filterPattern=pattern, nextToken=first["nextToken"]
        )
        assert [it["message"] for it in first["events"] + last["events"]] == texts[::2]


async def test_an_event_counts_by_when_it_was_pushed_whatever_its_timestamp(tmp_path):
    async with with_stream(tmp_path) as logs:
        await logs.machine("a")
        await logs.put(3_600_000)
        await logs.put(0)
        logs.now_ms += 10
        await put_filter(logs, "")
        await logs.put(1)
        assert await counted(logs) == 1
        await logs.put(2)
        logs.now_ms += AGE_MS_MAX + 1
        assert await counted(logs) == 1


async def test_a_damaged_metric_or_filter_holds_up_no_other(tmp_path, monkeypatch):
    async with with_stream(tmp_path) as logs:
        machine, journal = await logs.machine("a"), logs.here.journal
        monkeypatch.setattr(logs.call.app.api.rng, "shuffle", list.sort)
        await logs.call("CreateLogGroup", logGroupName="a")
        for name, group in (("first", "a"), ("damaged", "g"), ("errors", "g")):
            await put_filter(logs, name=name, group=group)
        await journal.put(series_key(series_of(Metric(namespace="app", name="damaged"))), b"damaged")
        await GROUPS.update(
            journal, "a", lambda it: replace(it, filters=(replace(it.filters[0], pattern='"'),))
        )
        for group in "ag":
            write(machine, "ERROR", task=group, group=group)
        assert await counted(logs) == 1


async def test_counting_goes_on_after_the_clocks_were_far_ahead(tmp_path):
    async with with_stream(tmp_path) as logs:
        machine = await logs.machine("a")
        await put_filter(logs)
        logs.now_ms += 30 * DAY_MS
        write(machine, "ERROR", at_ms=logs.now_ms)
        await Counter(logs.call.app.api).count()
        logs.now_ms = NOW
        assert await counted(logs) == 0
        write(machine, "ERROR", task="u")
        assert await counted(logs) == 1
