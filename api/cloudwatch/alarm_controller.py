"""Evaluates alarms, in every API process. Its keys are their names.

``reconcile`` asks the shell for the periods that are due, and judges them when they have been read. Only a
change of state is written, conditional on the alarm and its state, so any number of copies may run. So is
the one evaluation that a baking deployment waits for.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager
from math import inf
from typing import TYPE_CHECKING, NamedTuple

import trio
from structlog.typing import FilteringBoundLogger

from api.cloudwatch.alarm_rules import SETTLE_S, Reading, decide, end_at, is_whole, proves_alarm, window
from cluster.autoscaling import alarms
from cluster.autoscaling.alarms import AlarmView
from cluster.controller import Context, Key, Result
from cluster.controller.runtime import Shelled, Surroundings
from cluster.keys import Kind, Parsed
from cluster.measure.depths import SAMPLE_S
from cluster.measure.namespaces import SQS
from cluster.measure.queries import QueryInvalid, answer
from cluster.records.alarms import Alarm
from journal.errors import JournalError
from schedulers.service.alarms import awaited

if TYPE_CHECKING:
    from cluster.measure.reader import Reader

READS_AT_ONCE = 8
READ_TIMEOUT_S = 20.0
INCOMPLETE = "a machine that has part of the metric did not answer"


class _Read(NamedTuple):
    revision: int
    """Of the alarm that it was read for."""
    reading: Reading


class AlarmController(Shelled):
    name = "alarms"
    kinds = (Kind.ALARM,)

    def __init__(self, reader: Callable[[], AbstractAsyncContextManager[Reader]]) -> None:
        self._reader = reader
        self._read: dict[str, _Read] = {}
        self._due: dict[str, dict[str, tuple[AlarmView, float]]] = {}
        """By team and name, what the shell is to read, and up to when. Both in the order of their turns."""
        self._news = trio.Event()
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
        if reading is None or reading.end != end:
            self._due.setdefault(view.alarm.team, {})[name] = view, end
            self._news.set()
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
        reading: set[str] = set()
        self._started_at = surroundings.wall()

        async def read(view: AlarmView, end: float) -> None:
            name = view.alarm.name
            self._read[name] = _Read(view.revision, await self._reading(reader, view, end, surroundings.log))
            reading.remove(name)
            self._due.get(view.alarm.team, {}).pop(name, None)  # it asks again if it still needs to
            surroundings.wake((name,))
            self._news.set()

        if not self._due:  # a process without alarms opens no reader
            self._news = trio.Event()
            await self._news.wait()
        async with self._reader() as reader, trio.open_nursery() as nursery:
            while True:
                self._news = trio.Event()
                while len(reading) < READS_AT_ONCE and (due := self._take(reading)):
                    reading.add(due[0].alarm.name)
                    nursery.start_soon(read, *due)
                await self._news.wait()

    def _take(self, reading: set[str]) -> tuple[AlarmView, float] | None:
        """Return what to read next. Teams take turns, so that one's many alarms do not delay another's."""
        for team, due in list(self._due.items()):
            if not due:
                del self._due[team]
            elif name := next((name for name in due if name not in reading), None):
                self._due[team] = self._due.pop(team)
                return due.pop(name)
        return None

    async def _reading(
        self, reader: Reader, view: AlarmView, end: float, log: FilteringBoundLogger
    ) -> Reading:
        alarm, failure = view.alarm, f"the metric was not read within {READ_TIMEOUT_S:g} s"
        last = self._read.get(alarm.name)
        with trio.move_on_after(READ_TIMEOUT_S):
            try:
                found = await answer(reader, alarm.queries, *window(alarm, end), alarm.period_s)
            except (QueryInvalid, JournalError) as error:
                failure = str(error)[:500]
            except Exception as error:  # it must not end the other alarms' reads
                failure = "an internal error; see the API's log"
                if last is None or last.reading.failure != failure:
                    log.error("api.bug", alarm=alarm.name, exc_info=error)
            else:
                points = found[alarm.result.id][-alarm.evaluation_periods :]
                if not found.incomplete:
                    return Reading(end, points, known_since=self._known_since(alarm))
                if proves_alarm(alarm, partial := Reading(end, points, INCOMPLETE, failing_since=inf)):
                    return partial
                failure = INCOMPLETE
        since = min(last.reading.failing_since, end) if last and last.reading.failure else end
        return Reading(end, failure=failure, failing_since=since)

    def _known_since(self, alarm: Alarm) -> float:
        """The history of queues is in this process's memory, from its first sample on."""
        is_of_queue = any(metric.namespace == SQS for metric in alarm.metrics)
        return self._started_at + SAMPLE_S if is_of_queue else -inf
