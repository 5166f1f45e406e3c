"""Users' and queues' metrics through API processes on a real node, on virtual time."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from cluster.controller.runtime import Runtime
from cluster.feed import share
from cluster.measure import queues
from cluster.measure.buckets import POINTS, TIERS
from cluster.measure.reader import open_reader
from cluster.measure.stored import METRICS
from journal.offers import prefix_range
from synod.api.auth.policy.teams import Teams
from synod.api.cloudwatch import putting, store
from synod.api.cloudwatch.sources import sampler_of
from synod.api.core.app import App
from tests.agent.world import World, world
from tests.api.virtual import Client, Failed, api_process

pytestmark = pytest.mark.slow

NOW = 1_800_000_000
"""A whole hour."""
DAY = 86_400
EVERY = ["SampleCount", "Sum", "Minimum", "Maximum", "Average"]
PROTOCOLS = ("json", "query", "smithy-rpc-v2-cbor")


class Watch:
    """A client of an API process whose wall clock the test sets."""

    def __init__(self, app: App, protocol: str = "") -> None:
        self.now: float = NOW
        self.api, self.call = app.api, Client(app, "cloudwatch", protocol)
        object.__setattr__(app.api, "wall", lambda: self.now)

    async def put(self, *data: dict[str, Any], namespace: str = "web") -> None:
        await self.call(
            "PutMetricData", Namespace=namespace, MetricData=[{"MetricName": "m", **d} for d in data]
        )

    async def get(
        self, start: float = NOW, end: float = NOW + 60, period: int = 60, **more: Any
    ) -> list[Any]:
        """Return (seconds since NOW, count, sum, minimum, maximum, average) of each point."""
        asked = {"Namespace": "web", "MetricName": "m", "Statistics": EVERY, **more}
        found = await self.call("GetMetricStatistics", StartTime=start, EndTime=end, Period=period, **asked)
        return [(it["Timestamp"].timestamp() - NOW, *map(it.get, EVERY)) for it in found["Datapoints"]]

    async def names(self, **filters: Any) -> list[str]:
        return [metric["MetricName"] for metric in (await self.call("ListMetrics", **filters))["Metrics"]]

    async def size(self, prefix: bytes = b"metric/") -> tuple[int, int]:
        items = (await self.api.journal.scan(*prefix_range(prefix))).items
        return len(items), sum(len(key) + len(record.value) for key, record in items)


@asynccontextmanager
async def watched(path: Path, protocol: str = "", **options: Any) -> AsyncIterator[tuple[World, Watch]]:
    async with world(path) as here, api_process(here, sweeps=False, **options) as app:
        yield here, Watch(app, protocol)


def dimensions(**named: str) -> dict[str, Any]:
    return {"Dimensions": [{"Name": name, "Value": value} for name, value in named.items()]}


def stat(name: str, statistic: str = "Sum", **more: Any) -> dict[str, Any]:
    metric = {"Namespace": "web", "MetricName": name}
    return {"Id": name, "MetricStat": {"Metric": metric, "Period": 60, "Stat": statistic}, **more}


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_what_is_put_is_listed_and_read_in_each_protocol(tmp_path, autojump_clock, protocol) -> None:
    async with watched(tmp_path, protocol) as (_, watch):
        summary = {"SampleCount": 4, "Sum": 10, "Minimum": 0.5, "Maximum": 7}
        await watch.put(
            {"Value": 2, "Unit": "Count"},
            {"Values": [1, 3, 99], "Counts": [2, 1, 0], "Timestamp": NOW + 1, "StorageResolution": 1},
            {"StatisticValues": summary, "Timestamp": NOW - 60},
            {"MetricName": "größe <&>", "Value": -1.5, **dimensions(a="1", b="2")},
        )
        assert await watch.get(NOW - 30) == [(-60, 4, 10, 0.5, 7, 2.5), (0, 4, 7, 1, 3, 1.75)]
        assert await watch.get(period=1) == [(0, 1, 2, 2, 2, 2), (1, 3, 5, 1, 3, 5 / 3)]
        assert await watch.get(Unit="Count") != await watch.get(Unit="Bytes") == []
        assert await watch.get(MetricName="größe <&>", **dimensions(b="2", a="1")) == [(0, 1, *[-1.5] * 4)]
        assert await watch.get(MetricName="größe <&>", **dimensions(a="1")) == []

        assert await watch.names() == await watch.names(Namespace="web") == ["größe <&>", "m"]
        assert await watch.names(Dimensions=[{"Name": "a"}]) == ["größe <&>"]
        assert await watch.names(MetricName="m") == ["m"]
        assert await watch.names(**dimensions(a="2")) == await watch.names(Namespace="db") == []

        queries = [stat("m", ReturnData=False), {"Id": "half", "Expression": "m / 2", "Label": "½"}]
        found = await watch.call(
            "GetMetricData", MetricDataQueries=queries, StartTime=NOW - 60, EndTime=NOW + 1
        )
        (half,) = found["MetricDataResults"]
        assert (half["Label"], half["Values"], half["StatusCode"]) == ("½", [1, 5], "Complete")
        assert [time.timestamp() for time in half["Timestamps"]] == [NOW, NOW - 60]

        with pytest.raises(Failed, match=r"^InvalidParameterValue: Namespace: names that begin with AWS/"):
            await watch.put({"Value": 1}, namespace="AWS/ECS")
        with pytest.raises(Failed, match=r"^InvalidNextToken: "):
            await watch.names(NextToken="x")
        with pytest.raises(Failed, match="PutDashboard is not supported"):
            await watch.call("PutDashboard", DashboardName="a", DashboardBody="{}")


async def test_a_bad_datum_is_named_and_nothing_of_its_call_is_stored(tmp_path, autojump_clock) -> None:
    summary = {"SampleCount": 1, "Sum": 1, "Minimum": 1, "Maximum": 1}
    twice = {"Dimensions": [{"Name": "a", "Value": "1"}] * 2}
    async with watched(tmp_path) as (_, watch):
        for datum, said in [
            ({}, r"MissingParameter: MetricData\[1\] needs one of Value"),
            ({"Value": 1, "Values": [1]}, r"InvalidParameterCombination: MetricData\[1\].Value and"),
            ({"Values": [1, 2], "Counts": [1]}, "Counts must have one item for each"),
            ({"Values": [1, 2], "Counts": [2, -1]}, "Counts must not be negative"),
            ({"Values": [1], "Counts": [0]}, "nor all 0"),
            ({"Values": [1] * 151}, "at most 150 items"),
            ({"Value": 1e200}, r"Value: 1e\+200 is not between"),
            ({"Value": float("nan")}, "(expected a number|not valid JSON)"),
            ({"StatisticValues": {**summary, "SampleCount": 0}}, "SampleCount must be greater than 0"),
            ({"StatisticValues": {**summary, "Minimum": 2}}, "Minimum is greater"),
            ({"Value": 1, "Timestamp": NOW - 15 * DAY}, "two weeks in the past"),
            ({"Value": 1, "Timestamp": NOW + 3 * 3600}, "two hours in the future"),
            ({"Value": 1, "StorageResolution": 5}, "expected 1 or 60, got 5"),
            ({"Value": 1, **twice}, "'a' is given twice"),
            ({"Value": 1, **dimensions(a="\x1b[2J")}, "Dimensions: expected printable text"),
            ({"Value": 1, **dimensions(a="x" * 1024, b="x" * 1024)}, "at most 2048 bytes"),
            ({"Value": 1, "Unit": "Bytes"}, "the metric m is in Count, not in Bytes"),
        ]:
            with pytest.raises(Failed, match=said):
                await watch.put({"Value": 1, "Unit": "Count"}, datum)
        with pytest.raises(Failed, match="at most 1000 items"):
            await watch.put(*[{"Value": 1}] * 1001)
        assert await watch.size() == (0, 0)

        await watch.put({"Value": 1})
        await watch.put({"Value": 1, "Unit": "Count"})
        with pytest.raises(Failed, match="is in Count, not in Bytes"):
            await watch.put({"Value": 1, "Unit": "Bytes"})
        for asked, said in [
            ({"ExtendedStatistics": ["p99"]}, "'p99' is not supported .percentiles"),
            ({"period": 45}, "Period: expected a period of 1, 5, 10, 20, 30 or a multiple of 60"),
            ({"start": NOW - 2 * DAY}, "InvalidParameterCombination: The request is for 2881 data points"),
            ({"start": NOW + 60}, "StartTime must be before EndTime"),
        ]:
            with pytest.raises(Failed, match=said):
                await watch.get(**asked)


async def test_two_processes_add_to_one_metric_at_once_and_a_third_reads_it(
    tmp_path, autojump_clock, monkeypatch
) -> None:
    async def late(*arguments: Any) -> Any:
        offer = await addition(*arguments)
        await trio.sleep(0.01)  # so the other process has read the same
        return offer

    addition = store._addition
    monkeypatch.setattr(store, "_addition", late)
    async with world(tmp_path) as here:
        async with api_process(here) as one, api_process(here) as two, trio.open_nursery() as writers:
            before = await one.api.journal.revision()

            async def write(watch: Watch, value: int) -> None:
                for _ in range(3):
                    await watch.put({"Value": value})

            watches = Watch(one), Watch(two)
            for value in range(40):
                writers.start_soon(write, watches[value % 2], value)
        async with api_process(here) as restarted:
            for period in (1, 10, 60, 3600):
                assert await Watch(restarted).get(end=NOW + period, period=period) == [
                    (0, 120, 2340, 0, 39, 19.5)
                ]
            assert await restarted.api.journal.revision() - before < 60, "calls share offers"


async def test_calls_that_shared_a_failed_write_are_not_acknowledged(
    tmp_path, autojump_clock, monkeypatch
) -> None:
    async def fail(*_: object) -> None:
        await trio.sleep(1)
        raise store.server("lost")

    async def put(watch: Watch) -> None:
        with pytest.raises(Failed, match="InternalServiceError"):
            await watch.put({"Value": 1})

    monkeypatch.setattr(store, "_addition", fail)
    async with watched(tmp_path) as (_, watch), trio.open_nursery() as writers:
        for _ in range(3):
            writers.start_soon(put, watch)


async def test_a_value_every_two_seconds_is_one_small_commit(tmp_path, autojump_clock) -> None:
    async with watched(tmp_path) as (_, watch):
        await watch.put({"Value": 0})
        before = await watch.api.journal.revision()
        for value in range(1, 30):
            watch.now += 2
            await watch.put({"Value": value})
        assert await watch.api.journal.revision() - before == 29
        assert (await watch.size())[1] < 2_500
        assert [point[2] for point in await watch.get(period=20)] == [45, 145, 245]


async def test_old_values_get_coarser_and_then_go(tmp_path, autojump_clock) -> None:
    async def sweep(watch: Watch) -> None:
        api, sweeps = watch.api, [store.ExpiredBuckets(), store.ExpiredMetrics()]
        async with share(api.journal) as feed:
            with trio.move_on_after(1):
                await Runtime(api.journal, feed, sweeps, rng=api.rng, wall=api.wall, log=api.log).run()

    async with watched(tmp_path) as (_, watch):
        watch.now = NOW + 75
        await watch.put({"Value": 1})
        for tier, time, left in zip(TIERS, (75, 70, 60, 0), (4, 3, 2, 1), strict=True):
            watch.now = NOW + tier.keep_s
            await sweep(watch)
            assert [point[:2] for point in await watch.get(end=NOW + 120, period=1)] == [(time, 1)]
            assert (await watch.size(POINTS))[0] == left
        assert (await watch.names(), await watch.names(RecentlyActive="PT3H")) == (["m"], [])

        watch.now = NOW + 16 * DAY
        await watch.put({"MetricName": "late", "Value": 1, "Timestamp": NOW + 3 * DAY})
        await sweep(watch)
        assert (await watch.names(), (await watch.size())[0]) == (["late"], 2)
        watch.now += 15 * DAY
        await watch.put({"MetricName": "late", "Value": 1})
        watch.now += 2 * DAY
        await sweep(watch)
        assert await watch.names() == ["late"], "each write keeps a metric"


async def test_limits_of_metrics_and_of_the_rate_leave_room_for_other_teams(
    tmp_path, autojump_clock, monkeypatch
) -> None:
    monkeypatch.setattr(store, "METRICS_MAX", 8)
    monkeypatch.setattr(putting, "DATA_BURST", 20)
    teams = Teams()
    teams.set_user("u", ["web", "db"])

    def several(count: int) -> list[dict[str, Any]]:
        return [{"MetricName": f"m{number}", "Value": 1} for number in range(count)]

    async with watched(tmp_path, teams=teams) as (_, watch):
        await watch.put(*several(4))
        with pytest.raises(Failed, match=r"LimitExceeded: Team web .* has 4, and 4 are free; .* add 1"):
            await watch.put(*several(1), namespace="web/other")
        await watch.put(*several(2), namespace="db")
        with pytest.raises(Failed, match="at most 8 metrics, and there are 6"):
            await watch.put(*several(3), namespace="operator")
        with monkeypatch.context() as patch, pytest.raises(Failed, match="LimitExceeded"):
            patch.delattr("journal.client.transactions.Transaction.scan")  # a refusal does not count again
            await watch.put(*several(3), namespace="operator")
        await watch.put(*several(4) * 3)
        with pytest.raises(Failed, match="Throttling: Rate exceeded"):
            await watch.put(*several(4))
        await watch.put(*several(2) * 2, namespace="db")
        watch.now += 1
        await watch.put(*several(4))


async def test_two_processes_cannot_exceed_the_limit_together(tmp_path, autojump_clock, monkeypatch) -> None:
    async def put(watch: Watch, name: str) -> None:
        with suppress(Failed):
            await watch.put({"MetricName": name, "Value": 1})

    monkeypatch.setattr(store, "METRICS_MAX", 1)
    async with watched(tmp_path) as (here, watch), api_process(here) as other:
        async with trio.open_nursery() as writers:
            writers.start_soon(put, watch, "a")
            writers.start_soon(put, Watch(other), "b")
        assert len(await watch.names()) == 1


async def test_the_largest_call_is_stored_and_listed_in_pages(tmp_path, autojump_clock) -> None:
    async with watched(tmp_path) as (_, watch):
        await watch.put(*({"MetricName": f"m{number:03d}", "Value": number} for number in range(1000)))
        first = await watch.call("ListMetrics")
        names = [metric["MetricName"] for metric in first["Metrics"]]
        assert names + await watch.names(NextToken=first["NextToken"]) == [f"m{n:03d}" for n in range(1000)]
        assert await watch.get(MetricName="m999") == [(0, 1, 999, 999, 999, 999)]
        await store.delete(watch.api.journal, list(await METRICS.list(watch.api.journal))[1:], NOW)
        assert (await watch.size())[0] == 1 + len(TIERS)


async def test_one_metric_is_deleted_without_a_scan(tmp_path, autojump_clock, monkeypatch) -> None:
    async with watched(tmp_path) as (_, watch):
        await watch.put(*({"Value": 1, "Timestamp": NOW + it} for it in (-14 * DAY, 0, 7_200)))
        doomed = list(await METRICS.list(watch.api.journal))
        with monkeypatch.context() as patch:
            patch.delattr("journal.client.Journal.scan_pages")
            await store.delete(watch.api.journal, doomed, NOW)
        assert await watch.size() == (0, 0)


async def test_metric_math_has_a_rate(tmp_path, autojump_clock, monkeypatch) -> None:
    monkeypatch.setattr("synod.api.cloudwatch.reading.STEPS_BURST", 2_000)
    async with watched(tmp_path) as (_, watch):
        get = partial(watch.call, "GetMetricData", StartTime=NOW - DAY / 2, EndTime=NOW)
        math = [{"Id": "e", "Expression": "TIME_SERIES(1) + 1"}]
        await get(MetricDataQueries=math)
        with pytest.raises(Failed, match="Throttling"):
            await get(MetricDataQueries=math)
        await get(MetricDataQueries=[stat("m")])
        watch.now += 1
        await get(MetricDataQueries=math)


async def test_math_is_charged_by_the_period_of_its_inputs(tmp_path, autojump_clock, monkeypatch) -> None:
    monkeypatch.setattr("synod.api.cloudwatch.reading.STEPS_BURST", 2_000)
    hourly = stat("m")
    hourly["MetricStat"]["Period"] = 3_600
    math = [hourly, {"Id": "e", "Expression": "m + 1"}]
    async with watched(tmp_path) as (_, watch):
        for _ in range(3):
            await watch.call("GetMetricData", StartTime=NOW - DAY, EndTime=NOW, MetricDataQueries=math)


async def test_pages_of_data_have_each_point_once(tmp_path, autojump_clock) -> None:
    async with watched(tmp_path) as (_, watch):
        for name in "ab":
            await watch.put(*({"MetricName": name, "Value": n, "Timestamp": NOW + 60 * n} for n in range(3)))
        asked = {"MetricDataQueries": [stat("a"), stat("b")], "StartTime": NOW, "EndTime": NOW + 600}
        get = partial(watch.call, "GetMetricData", ScanBy="TimestampAscending", MaxDatapoints=4, **asked)
        first = await get()
        second = await get(NextToken=first["NextToken"])
        assert [
            [(it["Values"], it["StatusCode"]) for it in page["MetricDataResults"]] for page in (first, second)
        ] == [
            [([0, 1, 2], "Complete"), ([0], "PartialData")],
            [([], "Complete"), ([1, 2], "Complete")],
        ]
        assert "NextToken" not in second


async def test_a_damaged_record_makes_an_answer_partial(tmp_path, autojump_clock) -> None:
    async with watched(tmp_path) as (_, watch):
        await watch.put({"Value": 1})
        for key, _ in (await watch.api.journal.scan(*prefix_range(POINTS))).items:
            await watch.api.journal.put(key, b"\x81\xa6packed\xc4\x01x")
        found = await watch.call(
            "GetMetricData", MetricDataQueries=[stat("m")], StartTime=NOW, EndTime=NOW + 60
        )
        assert [(it["Values"], it["StatusCode"]) for it in found["MetricDataResults"]] == [
            ([], "PartialData")
        ]


# -- queues -----------------------------------------------------------------------------


async def test_a_queue_has_a_history_and_counting_writes_nothing(tmp_path, autojump_clock) -> None:
    async def depth(name: str, start: int, end: int) -> list[Any]:
        asked = {"Namespace": "AWS/SQS", "MetricName": f"Approximate{name}", **dimensions(QueueName="q")}
        return [(point[0], point[2], point[4]) for point in await watch.get(NOW + start, NOW + end, **asked)]

    async def pass_time(seconds: int) -> None:
        for _ in range(seconds // 5):
            await trio.sleep(5)
            watch.now += 5

    async with watched(tmp_path) as (_, watch), trio.open_nursery() as background:
        sqs = Client(watch.call.app, "sqs")
        url = (await sqs("CreateQueue", QueueName="q"))["QueueUrl"]
        for delay_s in (0, 0, 0, 60):
            await sqs("SendMessage", QueueUrl=url, MessageBody="x", DelaySeconds=delay_s)
        await sqs("ReceiveMessage", QueueUrl=url, VisibilityTimeout=120)
        before = await watch.api.journal.revision()
        background.start_soon(sampler_of(watch.api).run)
        await trio.sleep(1)
        await pass_time(190)
        # (time, sum, maximum): the sum of a minute is the number of messages, as in SQS
        assert await depth("NumberOfMessagesVisible", -60, 180) == [(0, 2, 2), (60, 3, 3), (120, 4, 4)]
        assert await depth("NumberOfMessagesNotVisible", 0, 180) == [(0, 1, 1), (60, 1, 1), (120, 0, 0)]
        assert await depth("NumberOfMessagesDelayed", 0, 120) == [(0, 1, 1), (60, 0, 0)]
        assert (await depth("AgeOfOldestMessage", 180, 240))[0][2] == 190
        assert len(await watch.names(Namespace="AWS/SQS")) == 4
        assert await watch.api.journal.revision() == before
        await sqs("DeleteQueue", QueueUrl=url)
        assert await depth("NumberOfMessagesVisible", 0, 180) == []
        background.cancel_scope.cancel()


async def test_a_scheduler_hears_of_a_message_at_once_in_the_queues_that_it_reads(
    tmp_path, autojump_clock, monkeypatch
) -> None:
    async def visible(name: str = "q") -> list[float]:
        series = await reader.read(queues.metric_of(name), watch.now - 1, watch.now, 1)
        assert series.complete
        return [point.maximum for point in series.points]

    async def send(name: str = "q") -> None:
        await sqs("SendMessage", QueueUrl=f"http://any/123456789012/{name}", MessageBody="x")
        await trio.sleep(0.1)
        watch.now += 2

    heard: list[str] = []
    monkeypatch.setattr(queues, "UNREAD_S", 30)
    async with (
        watched(tmp_path) as (here, watch),
        here.client() as journal,
        open_reader(
            journal, lambda: watch.api.live.state, None, watch.api.wall, on_message=heard.append
        ) as reader,
    ):
        sqs = Client(watch.call.app, "sqs")
        assert await visible() == await visible("no/name") == []
        url = (await sqs("CreateQueue", QueueName="q"))["QueueUrl"]
        await sqs("CreateQueue", QueueName="other")
        assert await visible() == [0]
        await send()
        await send("other")
        assert (heard, await visible()) == (["q"], [1])

        await sqs("PurgeQueue", QueueUrl=url)
        watch.now += 2
        assert await visible() == [0]
        await send()
        assert (heard, await visible()) == (["q", "q"], [1])

        await trio.sleep(queues.UNREAD_S + 1)
        assert await visible("other") == [1]
        await send()
        assert heard == ["q", "q"]
