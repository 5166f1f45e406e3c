"""Controller that evaluates alarms in every API process, keyed by alarm name.

``reconcile`` asks the shell for the periods that are due, and judges them when they have been read. Only a
change of state is written, conditional on the alarm and its state, so any number of copies may run. So is
the one evaluation that a baking deployment waits for.
"""

from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager
from functools import partial
from math import inf
from typing import NamedTuple

import trio

from cluster.alarms import alarms
from cluster.alarms.alarms import AlarmView
from cluster.controller import Context, Key, Result
from cluster.controller.runner import Runner
from cluster.controller.runtime import Calling, Surroundings
from cluster.keys import Kind, Parsed
from cluster.measure.depths import SAMPLE_S
from cluster.measure.formula import QueryInvalid
from cluster.measure.namespaces import SQS
from cluster.measure.queries import answer
from cluster.records.alarms import Alarm
from journal.errors import JournalError
from schedulers.service.alarms import awaited
from synod.api.cloudwatch.alarm_rules import SETTLE_S, Reading, decide, end_at, is_whole, proves_alarm, window
lazy from cluster.measure.reader import Reader

READS_AT_ONCE = 8
READ_TIMEOUT_S = 20.0
BACKOFF_S = (5.0, 10.0)
INTERNAL_ERROR = "an internal error; see the API's log"
INCOMPLETE = "a machine that has part of the metric did not answer"


class _Read(NamedTuple):
    revision: int
    """Of the alarm that it was read for."""
    reading: Reading


class AlarmController(Calling):
    name = "alarms"
    kinds = (Kind.ALARM,)

    def __init__(self, reader: Callable[[], AbstractAsyncContextManager[Reader]]) -> None:
        self._reader = reader
        self._read: dict[str, _Read] = {}
        self.runner = Runner(calls_max=READS_AT_ONCE, backoff_s=BACKOFF_S)
        self._started_at = inf
        self._awaited: dict[str, list[float]] = {}
        self._awaited_at = -inf

    def keys(self, context: Context) -> Iterable[Key]:
        return [(view.alarm.name,) for view in alarms.every(context.state)]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        view = alarms.by_digest(context.state, changed.name)
        return [(view.alarm.name,)] if view else []  # a deleted one is forgotten when it is due

    def reconcile(self, context: Context, key: Key) -> Result:
        (name,), now = key, context.now
        view, read = alarms.find(context.state, name), self._read.get(name)
        if view is None:
            self._read.pop(name, None)
            return Result()
        end, interval_s = end_at(view.alarm, now), view.alarm.interval_s
        reading = read.reading if read and read.revision == view.revision else None
        if (reading is None or reading.end != end) and key not in self.runner.keys:  # each read wakes it
            self.runner.add(key, view.alarm.team)
        # A slow reading still counts, or under load none would. One from before a pause does not.
        is_recent = reading is not None and 0 <= end - reading.end <= interval_s + READ_TIMEOUT_S
        new = decide(view.alarm, view.state, reading, now) if reading and is_recent else None
        offers = [alarms.set_state(view, new, now)] if new else []
        if reading and is_recent and not new and self._is_awaited(context, view, reading):
            offers = [alarms.confirm(view, reading.end)]
        return Result(offers, wake_at=end + interval_s + SETTLE_S)

    def _is_awaited(self, context: Context, view: AlarmView, reading: Reading) -> bool:
        if abs(context.now - self._awaited_at) > 1:  # alarms that are due together share one search
            self._awaited, self._awaited_at = awaited(context.state), context.now
        ends = self._awaited.get(view.alarm.name, ())
        is_due = any(view.state.confirmed_through < end <= reading.end for end in ends)
        return is_due and is_whole(view.alarm, reading)

    async def shell(self, surroundings: Surroundings) -> None:
        def report(key: Key, error: Exception) -> None:
            surroundings.log.error("api.bug", alarm=key[0], exc_info=error)

        self._started_at = surroundings.wall()
        await self.runner.needed.wait()  # a process without alarms opens no reader
        async with self._reader() as reader:
            await self.runner.run(partial(self._read_due, reader, surroundings), report)

    async def _read_due(self, reader: Reader, around: Surroundings, key: Key) -> None:
        if view := alarms.find(around.feed.state, *key):
            alarm, end = view.alarm, end_at(view.alarm, around.wall())
            try:
                self._read[alarm.name] = _Read(view.revision, await self._reading(reader, alarm, end))
            except Exception:
                self._read[alarm.name] = _Read(view.revision, self._failed(alarm, end, INTERNAL_ERROR))
                raise
            finally:
                around.wake(key)

    async def _reading(self, reader: Reader, alarm: Alarm, end: float) -> Reading:
        """A metric that is unavailable shows in its alarm's state, and is no error of this process."""
        with trio.move_on_after(READ_TIMEOUT_S):
            try:
                series = await answer(reader, alarm.queries, *window(alarm, end), alarm.period_s)
            except (QueryInvalid, JournalError) as error:
                return self._failed(alarm, end, str(error)[:500])
            points = series[alarm.result.id][-alarm.evaluation_periods :]
            if not series.incomplete:
                return Reading(end, points, known_since=self._known_since(alarm))
            incomplete = Reading(end, points, INCOMPLETE, failing_since=inf)
            return incomplete if proves_alarm(alarm, incomplete) else self._failed(alarm, end, INCOMPLETE)
        return self._failed(alarm, end, f"the metric was not read within {READ_TIMEOUT_S:g} s")

    def _failed(self, alarm: Alarm, end: float, failure: str) -> Reading:
        last = self._read.get(alarm.name)
        since = min(last.reading.failing_since, end) if last and last.reading.failure else end
        return Reading(end, failure=failure, failing_since=since)

    def _known_since(self, alarm: Alarm) -> float:
        """The history of queues is in this process's memory, from its first sample on."""
        is_of_queue = any(metric.namespace == SQS for metric in alarm.metrics)
        return self._started_at + SAMPLE_S if is_of_queue else -inf
