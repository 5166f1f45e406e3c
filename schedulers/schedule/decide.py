"""Starts, skips and completes a schedule's runs: ``decide(view, state, now) -> Step``. PURE.

* Each time at which a schedule is due gets a record, once: the offer is conditional on the schedule and its
  progress. So any number of copies may decide.
* A run is started by submitting a job, in the same offer. ``stored`` follows the runs of 0.2.0.
* A run that nobody could start for longer than the schedule's ``startingDeadline`` is skipped, and listed.
* A run ends when its job has. The job is not collected before that is written down.
"""

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, tzinfo
from functools import lru_cache, partial
from itertools import takewhile

from cluster import keys, offers
from cluster.kinds import digest
from cluster.offers.schedules import decide_runs, delete_schedule
from cluster.records import Overlap, RunState, Schedule, ScheduledRun, ScheduleProgress, TaskOverride
from cluster.records.jobs import Cancellation, Job, JobState
from cluster.records.schedules import SOURCE
from cluster.state import ClusterState, ScheduleView
from cluster.syntax.cron_fields import ExpressionInvalid
from cluster.syntax.schedules import Times, times
from journal.model.clocks import is_future
from journal.offers import Offer
from journal.util.lazy import dataclass
from schedulers.job.runs import ID_DIGITS, job_of_run
from schedulers.job.triggers import CannotStart, startable
from schedulers.schedule import stored
from schedulers.schedule.messages import (
    NO_QUEUES,
    SCHEDULED_TIME,
    NotSent,
    Queues,
    in_context,
    publishing,
    sending,
)

RUNS_KEPT = 100
"""Of each schedule, the newest."""
SKIPPED_AT_ONCE = 1_000
OPEN_MAX = 100
"""Runs of one schedule that may go at once: one that never ends must not fill the cluster."""
STOPS_AT_ONCE = 200
ON_TIME_S = 10
"""So late a run starts whatever its deadline: no scheduler is there at the very instant."""
FAILURE_KEPT_S = 86_400
"""A schedule that is to go when it is over stays for so long if its last run did not succeed."""
FULL_RETRY_S = 5.0
RAN_EARLY_MAX = 1_000
RAN_EARLY = "it has run already, while a clock was ahead"
MISSED = "no scheduler was running when it was due"

Zones = Callable[[str], tzinfo]
"""Returns a time zone by its name. Raises ``ExpressionInvalid``."""


@dataclass(frozen=True, slots=True)
class Step:
    """``offer`` None: nothing is to be done before ``wake_at`` (seconds since the epoch; None: ever)."""

    offer: Offer | None = None
    wake_at: float | None = None


@lru_cache(maxsize=20_000)
def _times(expression: str, zone: tzinfo, since: float) -> Times:
    return times(expression, zone, datetime.fromtimestamp(since, UTC))


def due_after(schedule: Schedule, zone: tzinfo, moment: float) -> float | None:
    """Return when a schedule is due next after ``moment``; None: never. Raises ``ExpressionInvalid``."""
    begins = schedule.start_date or 0.0
    try:
        found = _times(schedule.expression, zone, schedule.start_date or schedule.created_at).after(
            datetime.fromtimestamp(max(moment, begins - 0.001), UTC)
        )
    except OverflowError:  # beyond the calendar
        return None
    due_at = found.timestamp() if found is not None else None
    over = due_at is not None and schedule.end_date is not None and due_at > schedule.end_date
    return None if over else due_at


def check_due(schedule: Schedule, zones: Zones) -> None:
    """Raise ``ExpressionInvalid`` unless a schedule can be read and, if it is enabled, will be due."""
    if due_after(schedule, zones(schedule.timezone), schedule.changed_at) is None and schedule.enabled:
        within = " between its start and end dates" if schedule.start_date or schedule.end_date else ""
        raise ExpressionInvalid(f"{schedule.expression!r} is never due{within} from now on")


_next = lru_cache(maxsize=20_000)(due_after)
"""It is asked again and again for the same moment."""


def next_due(view: ScheduleView, zones: Zones) -> float | None:
    """Return when the first run is due that is not decided; None: none is. Raises ``ExpressionInvalid``."""
    schedule = view.schedule
    if not schedule.enabled:
        return None
    return _next(schedule, zones(schedule.timezone), decided_through(view))


def decided_through(view: ScheduleView) -> float:
    """Return the time up to which no more runs of a schedule are due."""
    return max(view.progress.record.through if view.progress else 0.0, _changed_at(view))


def _changed_at(view: ScheduleView) -> float:
    changed_at = view.schedule.changed_at
    replaced = view.progress.record.future_change if view.progress else ()
    return replaced[-1] if replaced and replaced[0] == changed_at else changed_at


def repair(view: ScheduleView, now: float) -> Offer | None:
    """Return the offer that undoes what a clock far ahead wrote: the schedule goes on from ``now``, and ended
    runs that are not due yet are deleted, but not repeated. None: nothing lies in the future."""
    before = progress = view.progress.record if view.progress else ScheduleProgress(through=0.0)
    if is_future(progress.through, now):
        progress = replace(progress, through=now)
    if is_future(_changed_at(view), now):
        progress = replace(progress, future_change=(view.schedule.changed_at, now))
    newest = ((name, view.runs[name].record) for name in reversed(view.runs))
    early = dict(takewhile(lambda run: run[1].due_at > max(now, progress.through), newest))
    forget = [name for name in early if name not in progress.active]
    if progress == before and not forget:
        return None
    ran = {*progress.ran_early, *(run.due_at for run in early.values() if run.state is not RunState.SKIPPED)}
    progress = replace(progress, ran_early=tuple(sorted(at for at in ran if at > now))[:RAN_EARLY_MAX])
    return decide_runs(
        view, progress, [], forget=forget, label=f"schedule {view.name}: reset from the future"
    )


def decide(
    view: ScheduleView, state: ClusterState, now: float, zones: Zones, queues: Queues = NO_QUEUES
) -> Step:
    """Return what is to be done of a schedule now."""
    progress = view.progress.record if view.progress else ScheduleProgress(through=0.0)
    ended = {name: run for name in progress.active if (run := _ended(view, state, name, now)) is not None}
    if ended:
        left = replace(
            progress,
            open=tuple(name for name in progress.open if name not in ended),
            open_jobs=tuple(name for name in progress.open_jobs if name not in ended),
        )
        label = f"schedule {view.name}: {len(ended)} ended"
        return Step(decide_runs(view, left, [*ended.items()], label=label))
    try:
        due_at = next_due(view, zones)
    except ExpressionInvalid:
        return Step()  # it was checked when it was made; who wrote it otherwise sees it in `synod cron list`
    if due_at is None:
        is_over = view.schedule.enabled and view.schedule.delete_after and not progress.active
        return _remove(view, now) if is_over else Step()
    if due_at > now:
        return Step(wake_at=due_at)
    due = _Due(view, progress, queues, due_at, now)
    if due_at in progress.ran_early:
        return Step(_pass_over(due))
    if _is_missed(view.schedule, due_at, now):
        if view.schedule.dead_letter is None:
            return Step(_skip_missed(due, zones))
        counted = replace(due, progress=replace(progress, missed=progress.missed + 1))
        return Step(counted.given_up(MISSED, RunState.SKIPPED))
    return _run(due, state)


@dataclass(frozen=True, slots=True)
class _Due:
    """A run that is to be decided."""

    view: ScheduleView
    progress: ScheduleProgress
    queues: Queues
    at: float
    now: float

    def over(self, outcome: RunState, why: str, *more: Offer) -> Offer:
        """Return the offer by which it ends without a task."""
        view, name = self.view, keys.due_name(self.at)
        run = ScheduledRun(due_at=self.at, state=outcome, decided_at=self.now, ended_at=self.now, reason=why)
        label = f"schedule {view.name}: {name} is {outcome}"
        through = replace(self.progress, through=self.at)
        return decide_runs(view, through, [(name, run)], *more, forget=_too_old(view, 1), label=label)

    def given_up(self, why: str, outcome: RunState = RunState.FAILED) -> Offer:
        letter = self.view.schedule.dead_letter
        try:
            more = [sending(self.view, letter, self.queues, self.at, self.now, why)] if letter else []
        except NotSent as error:
            return self.over(outcome, f"{why}; dead-letter {error}")
        return self.over(outcome, why, *more)


def _pass_over(due: _Due) -> Offer:
    """Return the offer that goes past a run which took place early. An open one keeps its record."""
    later = tuple(at for at in due.progress.ran_early if at > due.at)
    progress, name = replace(due.progress, through=due.at, ran_early=later), keys.due_name(due.at)
    if name in progress.active:
        return decide_runs(due.view, progress, [], label=f"schedule {due.view.name}: {name} began early")
    return replace(due, progress=progress).over(RunState.SKIPPED, RAN_EARLY)


def _run(due: _Due, state: ClusterState) -> Step:
    event = due.view.schedule.event
    if event is None:
        return _send(due) if due.view.schedule.message else Step(_start(due, state))
    if not due.queues.has_bus:
        return Step(due.given_up(f"event bus {event.bus} does not exist"))
    return Step(due.over(RunState.SUCCEEDED, "", publishing(due.view, event, due.at)))


def _send(due: _Due) -> Step:
    """Send a run's message. It waits for room in the queue until shortly before its deadline."""
    schedule = due.view.schedule
    assert schedule.message is not None
    has_time = not _is_missed(schedule, due.at, due.now + 2 * FULL_RETRY_S)
    if due.queues.is_full(schedule.message.queue) and has_time:
        return Step(wake_at=due.now + FULL_RETRY_S)
    try:
        sent = sending(due.view, schedule.message, due.queues, due.at, due.now)
    except NotSent as error:
        return Step(due.given_up(str(error)))
    return Step(due.over(RunState.SUCCEEDED, "", sent))


def _is_missed(schedule: Schedule, due_at: float, now: float) -> bool:
    return now - due_at > max(schedule.starting_deadline, ON_TIME_S)


def _remove(view: ScheduleView, now: float) -> Step:
    last: ScheduledRun | None = view.runs.values()[-1].record if view.runs else None
    if last is not None and last.state is not RunState.SUCCEEDED:
        until = (last.ended_at or last.decided_at) + FAILURE_KEPT_S
        if now < until:
            return Step(wake_at=until)
    return Step(delete_schedule(view))


def _skip_missed(due: _Due, zones: Zones) -> Offer:
    """Write down all that is too late, the newest of it run by run."""
    view, progress, now = due.view, due.progress, due.now
    schedule, zone = view.schedule, zones(view.schedule.timezone)
    missed = [due.at]
    while len(missed) < SKIPPED_AT_ONCE:
        following = due_after(schedule, zone, missed[-1])
        if following is None or following in progress.ran_early or not _is_missed(schedule, following, now):
            break
        missed.append(following)
    runs = [
        (keys.due_name(at), ScheduledRun(due_at=at, state=RunState.SKIPPED, decided_at=now, reason=MISSED))
        for at in missed[-RUNS_KEPT:]
    ]
    through = replace(progress, through=missed[-1], missed=progress.missed + len(missed))
    label = f"schedule {view.name}: {len(missed)} missed"
    return decide_runs(view, through, runs, forget=_too_old(view, len(runs)), label=label)


def _start(due: _Due, state: ClusterState) -> Offer:
    """Return the offer by which a run is started, or skipped with the reason."""
    view, progress, due_at, now = due.view, due.progress, due.at, due.now
    schedule, name = view.schedule, keys.due_name(due_at)
    active = progress.active
    if active and schedule.overlap is Overlap.FORBID:
        return due.over(RunState.SKIPPED, f"the run of {active[-1]} has not finished")
    if len(active) >= OPEN_MAX and schedule.overlap is Overlap.ALLOW:
        return due.over(RunState.SKIPPED, f"{len(active)} earlier runs have not finished")
    try:
        job = startable(state, view.cluster, _job(view, due_at))
    except CannotStart as error:
        return due.given_up(str(error))
    assert view.desired is not None
    firing = f"{view.desired.revision}/{view.progress.revision if view.progress else 0}/{name}"
    job_id = keys.job_id(job.name, digest(f"{view.name}/{firing}")[:ID_DIGITS])
    started = ScheduledRun(due_at=due_at, state=RunState.STARTED, job=job_id, decided_at=now)
    for run in view.open_runs() if schedule.overlap is Overlap.REPLACE else ():
        if stops := _stops(view, state, run, now):  # run by run: a cancellation rewrites the whole job
            return decide_runs(
                view, progress, [], *stops[:STOPS_AT_ONCE], label=f"schedule {view.name}: stop"
            )
    return decide_runs(
        view,
        replace(progress, through=due_at, open_jobs=(*progress.open_jobs, name)),
        [(name, started)],
        offers.submit_job(view.cluster, job_id, job),
        forget=_too_old(view, 1),
        label=f"schedule {view.name}: start {name}",
    )


def _job(view: ScheduleView, due_at: float) -> Job:
    job, run, filled = view.schedule.job, view.schedule.run, partial(in_context, view, due_at)
    if job is None:
        assert run is not None
        job = job_of_run(replace(run, overrides=run.overrides and _filled(run.overrides, filled)), view.name)
    environment = {"SYNOD_SCHEDULED_TIME": filled(SCHEDULED_TIME)}
    return replace(job, submitted_at=due_at, source=SOURCE + view.name, environment=environment)


def _filled(overrides: TaskOverride, filled: Callable[[str], str]) -> TaskOverride:
    containers = tuple(
        replace(
            one,
            command=one.command and tuple(map(filled, one.command)),
            environment=tuple(replace(pair, value=filled(pair.value)) for pair in one.environment),
        )
        for one in overrides.container_overrides
    )
    return replace(overrides, container_overrides=containers)


def _too_old(view: ScheduleView, more: int) -> list[str]:
    """Return the runs to forget when there are so many more: ended ones, the oldest first."""
    still = set(view.progress.record.active) if view.progress else set()
    over = len(view.runs) + more - RUNS_KEPT
    return [name for name in view.runs if name not in still][: max(over, 0)]


def _stops(view: ScheduleView, state: ClusterState, run: ScheduledRun, now: float) -> list[Offer]:
    """Return what ends a run; nothing if it is ending already."""
    reason = f"Replaced by the next run of schedule {view.name}"
    if not run.job:
        return stored.stops(state, view.cluster, run, reason, now)
    job = state.job(view.cluster, run.job)
    cancel = job and offers.cancel_job(job, Cancellation(reason=reason, requested_at=now))
    return [cancel] if cancel else []


def _ended(view: ScheduleView, state: ClusterState, name: str, now: float) -> ScheduledRun | None:
    """Return what to write down of a run that has ended; None: it goes on."""
    at = view.runs.get(name)
    if at is None:
        return ScheduledRun(due_at=now, state=RunState.FAILED, ended_at=now, reason="its record was deleted")
    run: ScheduledRun = at.record
    if not run.job:
        return stored.ended(state, view.cluster, run, now)
    job = state.job(view.cluster, run.job)
    if job is None:
        return replace(run, state=RunState.FAILED, ended_at=now, reason="its job was deleted, or is invalid")
    if not job.state.has_ended:
        return None
    outcome = RunState.SUCCEEDED if job.state is JobState.SUCCEEDED else RunState.FAILED
    run = replace(run, state=outcome, cancelled=job.state is JobState.CANCELLED)
    return replace(run, ended_at=job.status.ended_at, reason=job.status.reason)
