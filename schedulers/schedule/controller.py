"""The time-based scheduler as a controller. Its keys are (cluster, schedule).

A commit costs the same however many schedules there are.
"""

from collections.abc import Iterable

from cluster.controller import Context, Controller, Key, Result
from cluster.keys import Kind, Parsed
from cluster.messages.offers import is_full
from cluster.messages.records import QUEUES, Queue
from cluster.records.events import BUSES, DEFAULT_BUS, bus_key, readable
from cluster.state import ScheduleView
from cluster.syntax.time_zones import zone_of
from journal.model.clocks import RepairSchedule
from schedulers.schedule import stored
from schedulers.schedule.decide import decide, repair
from schedulers.schedule.messages import Queues

REPAIR_AGAIN_S = 60.0
"""The pause between repairs. A scheduler whose clock is still wrong could undo each, and start a run."""
REPAIRED = "a clock that was far ahead had put its progress in the future"


class ScheduleController(Controller):
    name = "schedule"
    kinds = (
        *(Kind.SCHEDULE, Kind.SCHEDULE_PROGRESS, Kind.SCHEDULED_RUN, Kind.JOB, Kind.JOB_STATUS),
        *(Kind.QUEUE, Kind.TASK, Kind.STATUS),
    )
    prefixes = (QUEUES, BUSES)

    def __init__(self) -> None:
        self._repairs = RepairSchedule()
        self._open: dict[Key, list[Key]] = {}
        """The jobs, or stored runs and their tasks, of each schedule's open runs, as (cluster, name)..."""
        self._owners: dict[Key, Key] = {}
        """...and the other way round."""

    def keys(self, context: Context) -> Iterable[Key]:
        state = context.state
        self._repairs.forget(context.monotonic)
        return [(cluster, name) for cluster in state.cluster_names() for name in state.schedules(cluster)]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        if changed.schedule:
            return [(changed.cluster, changed.schedule)]
        owner = self._owners.get((changed.cluster, changed.job or changed.task or changed.name))
        if owner and changed.job and (job := context.state.job(changed.cluster, changed.job)):
            return [owner] if job.state.has_ended else []
        return [owner] if owner else []

    def keys_for_record(self, context: Context, changed: bytes) -> Iterable[Key]:
        return []  # a message queue or a bus matters only when a run is due

    def reconcile(self, context: Context, key: Key) -> Result:
        view = context.state.schedule(*key)
        self._watch(key, view)
        if view is None:
            return Result()
        if (offer := repair(view, context.now)) is not None:
            if (wait_s := self._repairs.wait_s(key, context.monotonic)) > 0:
                return Result(wake_at=context.now + wait_s)
            again_at = context.monotonic + REPAIR_AGAIN_S
            return Result([offer], warning=REPAIRED, on_accepted=lambda _: self._repairs.hold(key, again_at))
        queues = _queues(context, view)
        step = decide(view, context.state, context.now, zone_of, queues)
        return Result([step.offer] if step.offer else [], step.wake_at, sealed=queues.encrypted_bodies)

    def _watch(self, key: Key, view: ScheduleView | None) -> None:
        """From now on, a change of a schedule's open runs concerns it."""
        for part in self._open.pop(key, ()):
            self._owners.pop(part, None)
        if view is None:
            return
        names = (name for run in view.open_runs() for name in (run.job or run.queued, *stored.task_ids(run)))
        self._open[key] = [(view.cluster, name) for name in names]
        self._owners.update(dict.fromkeys(self._open[key], key))


def _queues(context: Context, view: ScheduleView) -> Queues:
    """Return the message queues that a schedule names. Only a rejected offer shows that one is full."""
    values = (context.value(QUEUES + name.encode()) for name in view.schedule.queues)
    queues = {queue.name: queue for value in values if (queue := readable(Queue, value))}
    full = {name for name, queue in queues.items() if any(is_full(queue, it) for it in context.rejections)}
    bus = view.schedule.event.bus if view.schedule.event else DEFAULT_BUS
    return Queues(queues, full, has_bus=bus == DEFAULT_BUS or context.value(bus_key(bus)) is not None)
