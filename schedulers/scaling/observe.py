"""Reads the metrics that a service's policies name. What cannot be read is missing data, never a zero."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager, suppress

import trio

from cluster import alarms
from cluster.alarms import AlarmView
from cluster.controller.runtime import Surroundings
from cluster.measure import traffic
from cluster.measure.history import INTERVAL_S
from cluster.measure.queries import QueryInvalid, answer
from cluster.measure.queues import Backlogs, Followed
from cluster.measure.reader import Reader, open_reader
from cluster.records.metrics import Metric, MetricQuery
from cluster.records.scaling import Measure, Tracking
from cluster.scaling import Scaled
from cluster.state import ClusterState
from cluster.targets import entries_of, group_of_arn
from journal.errors import JournalError
from schedulers.scaling import samples
from schedulers.scaling.facts import AlarmValues, Observed, acted_on, serving, tracked
from schedulers.scaling.tracking import USAGE, Sample

READ_TIMEOUT_S = 10.0
CURRENT_S = 180
"""For so long, the newest value of a user's metric stands for the present."""
_ADDITIVE = ("Sum", "SampleCount")


class Observer:
    def __init__(
        self, reader: Reader, queues: Backlogs, state: Callable[[], ClusterState], wall: Callable[[], float]
    ) -> None:
        self._reader, self._queues, self._state, self._wall = reader, queues, state, wall

    async def observe(self, of: Scaled) -> Observed:
        """Read for all policies at once: one that is slow holds up no other for longer than the timeout."""
        found: dict[str, tuple[Tracking, Sequence[Sample]]] = {}
        has_steps = any(policy.steps for policy in of.scaling.policies)
        acting = [it for it in alarms.every(self._state()) if any(acted_on(of, it))] if has_steps else []
        values = {view.alarm.name: AlarmValues(view.revision, (), False) for view in acting}

        async def sample(name: str, tracking: Tracking) -> None:
            with suppress(JournalError, QueryInvalid):
                found[name] = tracking, await self._samples(of, tracking)

        async def evaluate(view: AlarmView) -> None:
            with suppress(JournalError, QueryInvalid):
                values[view.alarm.name] = await self._values(view)

        with trio.move_on_after(READ_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for name, tracking in tracked(of).items():
                    nursery.start_soon(sample, name, tracking)
                for view in acting:
                    nursery.start_soon(evaluate, view)
        return Observed(found, values, self._wall())

    async def _samples(self, of: Scaled, tracking: Tracking) -> Sequence[Sample]:
        start, end = samples.window(self._wall())
        desired = of.view.service.desired_count
        if tracking.measure in USAGE:
            usage = await self._reader.tasks(of.view.cluster, of.view.name, start, end, INTERVAL_S)
            used = {
                task: it.cpu if tracking.measure is Measure.CPU else it.memory for task, it in usage.items()
            }
            return samples.of_usage(tracking, of.status, serving(self._state(), of), desired, used)
        if tracking.measure is Measure.REQUESTS:
            metrics = list(_request_counts(self._state(), of, tracking))
            return samples.of_requests(
                [await self._reader.read(it, start, end, INTERVAL_S) for it in metrics]
            )
        if tracking.measure is Measure.QUEUE:
            backlog = await self._queues.backlog(tracking.queue)
            if backlog is None:
                return []
            counts = backlog.counts(now := self._wall())
            return [Sample(now, counts.visible + counts.in_flight)]
        point, complete = await self._newest(tracking)
        if point is None:
            return []
        sample = Sample(now := self._wall(), max(point[1], 0.0))
        if tracking.measure is Measure.AVERAGE:
            sample = samples.of_average(tracking, of.status, serving(self._state(), of), desired, point, now)
        return [sample._replace(complete=sample.complete and complete)]

    async def _newest(self, tracking: Tracking) -> tuple[tuple[float, float] | None, bool]:
        """Return the newest period of a user's metric that has a value, and whether that is complete."""
        statistic = tracking.statistic or "Average"
        queries = tracking.queries or (
            MetricQuery(id="m", metric=tracking.metric, stat=statistic, unit=tracking.unit),
        )
        is_additive = any(query.stat in _ADDITIVE for query in queries)
        default_s = 1 if tracking.measure is Measure.TOTAL and not is_additive else 60
        period_s = max(query.period_s or 0 for query in queries) or default_s
        # A sum is right only over a whole period of those who publish it.
        end = self._wall() // period_s * period_s if is_additive else self._wall() // 1 + 1
        start = end - max(3, CURRENT_S // period_s) * period_s
        found = await answer(self._reader, queries, start, end, period_s)
        points = next(iter(found.values()), [])
        return points[-1] if points else None, not found.incomplete

    async def _values(self, view: AlarmView) -> AlarmValues:
        alarm, end = view.alarm, self._wall() // 1 + 1
        if any(query.stat in _ADDITIVE for query in alarm.queries):
            end = self._wall() // alarm.interval_s * alarm.interval_s
        start = end - (alarm.evaluation_periods + 2) * alarm.period_s
        found = await answer(self._reader, alarm.queries, start, end, alarm.period_s)
        points = found[alarm.result.id][-alarm.evaluation_periods :]
        return AlarmValues(view.revision, [value for _, value in points], not found.incomplete)


def _request_counts(state: ClusterState, of: Scaled, tracking: Tracking) -> Iterator[Metric]:
    labelled = tracking.resource_label.split("/")[-2:-1]
    for name in labelled or sorted({group_of_arn(it.target_group_arn) for it in entries_of(of.view.service)}):
        if at := state.target_groups.get(name):
            is_http = at.record.protocol.startswith("HTTP")
            yield Metric(
                namespace=traffic.APPLICATION if is_http else traffic.NETWORK,
                name="RequestCount" if is_http else "NewFlowCount",
                dimensions={traffic.GROUP: traffic.group_dimension(at.record)},
            )


@asynccontextmanager
async def open_observer(around: Surroundings, on_message: Callable[[str], object]) -> AsyncIterator[Observer]:
    """``on_message``: called with the name of a queue that was read, as soon as a message is sent to it."""
    journal, wall, state = around.journal, around.wall, lambda: around.feed.state
    async with (
        aclosing(Followed(journal, wall, on_message)) as followed,
        open_reader(journal, state, around.access, wall, queues=followed.metrics) as reader,
    ):
        yield Observer(reader, followed, state, wall)
