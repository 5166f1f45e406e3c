"""Reads the metrics that a service's policies name. What cannot be read is missing data, never a zero."""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager, suppress

import trio

from cluster.alarms import alarms
from cluster.alarms.alarms import AlarmView
from cluster.autoscaling.scaling import Scaled, alarms_by_service
from cluster.controller.runtime import Surroundings
from cluster.measure import traffic
from cluster.measure.formula import QueryInvalid
from cluster.measure.history import INTERVAL_S
from cluster.measure.queries import answer
from cluster.measure.queues import Backlogs, Followed
from cluster.measure.reader import Reader, open_reader
from cluster.network.targets import entries_of, group_of_arn
from cluster.records.alarms import Alarm
from cluster.records.metrics import Metric, MetricQuery
from cluster.records.scaling import Measure, Tracking
from cluster.state import ClusterState
from journal.errors import JournalError
from schedulers.scaling import samples
from schedulers.scaling.facts import AlarmValues, Observed, is_waking, serving, steps_at, tracked
from schedulers.scaling.tracking import USAGE, Sample, scale_in_after_s

READ_TIMEOUT_S = 10.0
CURRENT_S = 180
"""For so long, the newest value of a user's metric stands for the present."""
FRESH_S = 15
"""A scale-in needs a value from the second half of its wait, or one that is no older than this."""
ALARMS_READ_MAX = 20
"""Of those that act on one service at once. Others act as without data."""
_ADDITIVE = ("Sum", "SampleCount")


class Observer:
    def __init__(
        self, reader: Reader, queues: Backlogs, state: Callable[[], ClusterState], wall: Callable[[], float]
    ) -> None:
        self._reader, self._queues, self._state, self._wall = reader, queues, state, wall
        self._index: dict[tuple[str, str], list[Alarm]] = {}
        self._indexed_in: float | None = None

    async def observe(self, of: Scaled, before: Observed) -> Observed:
        """Read for all policies at once: one that is slow holds up no other for longer than the timeout."""
        found: dict[str, tuple[Tracking, Sequence[Sample]]] = {}
        linked = self._alarms(of)
        acting = [view for view in linked if steps_at(of, view.acting)]
        values = {view.alarm.name: AlarmValues(view.revision, (), False) for view in acting}

        async def sample(name: str, tracking: Tracking) -> None:
            with suppress(JournalError, QueryInvalid):
                found[name] = tracking, await self._samples(of, tracking)

        async def evaluate(view: AlarmView) -> None:
            with suppress(JournalError, QueryInvalid):
                values[view.alarm.name] = await self._values(view, before.alarms.get(view.alarm.name))

        with trio.move_on_after(READ_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for name, tracking in tracked(of).items():
                    nursery.start_soon(sample, name, tracking)
                for view in acting[:ALARMS_READ_MAX]:
                    nursery.start_soon(evaluate, view)
        return Observed(found, values, self._wall(), any(is_waking(of, view.alarm) for view in linked))

    def _alarms(self, of: Scaled) -> list[AlarmView]:
        """Return those that name a service's policies. All services share one search an interval."""
        if not any(policy.steps for policy in of.scaling.policies):
            return []
        state, interval = self._state(), self._wall() // INTERVAL_S
        if interval != self._indexed_in:
            self._index, self._indexed_in = alarms_by_service(state), interval
        indexed = self._index.get((of.view.cluster, of.view.name), ())
        return [view for alarm in indexed if (view := alarms.find(state, alarm.name))]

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
        return await self._newest(of, tracking)

    async def _newest(self, of: Scaled, tracking: Tracking) -> Sequence[Sample]:
        """Return the sample of the newest period of a user's metric that has a value."""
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
        if not points:
            return []
        (time, value), now = points[-1], self._wall()
        sample = Sample(now, max(value, 0.0))
        if tracking.measure is Measure.AVERAGE:
            tasks, desired = serving(self._state(), of), of.view.service.desired_count
            sample = samples.of_average(tracking, of.status, tasks, desired, (time, value), now)
        is_fresh = now - (time + period_s) <= max(FRESH_S, scale_in_after_s(tracking) / 2)
        complete = sample.complete and not found.incomplete
        return [sample._replace(complete=complete, is_current=sample.is_current and is_fresh)]

    async def _values(self, view: AlarmView, known: AlarmValues | None) -> AlarmValues:
        """Read them no more often than the alarm is evaluated."""
        evaluation = view.state_revision, self._wall() // view.alarm.interval_s
        if known and (known.revision, known.evaluation) == (view.revision, evaluation):
            return known
        alarm, end = view.alarm, self._wall() // 1 + 1
        if any(query.stat in _ADDITIVE for query in alarm.queries):
            end = self._wall() // alarm.interval_s * alarm.interval_s
        start = end - (alarm.evaluation_periods + 2) * alarm.period_s
        found = await answer(self._reader, alarm.queries, start, end, alarm.period_s)
        points = found[alarm.result.id][-alarm.evaluation_periods :]
        return AlarmValues(view.revision, [value for _, value in points], not found.incomplete, evaluation)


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
async def open_observer(
    around: Surroundings, on_message: Callable[[str], object], given: Reader | None
) -> AsyncIterator[Observer]:
    """``on_message``: called with the name of a queue that was read, as soon as a message is sent to it."""
    journal, wall, state = around.journal, around.wall, lambda: around.feed.state
    async with (
        aclosing(Followed(journal, wall, on_message)) as followed,
        open_reader(journal, state, around.access, wall, queues=followed.metrics) as reader,
    ):
        yield Observer(given or reader, followed, state, wall)
