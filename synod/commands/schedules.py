"""The operations of ``synod cron``.

Its schedules belong to a cluster, and EventBridge Scheduler does not list them. Policies see one as
``schedule/default/CLUSTER/NAME``, which is a team's like everything named ``CLUSTER/…``.
"""

import datetime
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Annotated

from cluster import keys, offers
from cluster.batch.submission import Submission
from cluster.containers.ad_hoc import family_of_command
from cluster.containers.runtimes import ignored_image
from cluster.ops import ClusterError, find_definition, near
from cluster.records import Overlap, QueuedRun, RunState, Schedule
from cluster.records.jobs import Job, JobState
from cluster.records.schedules import SCHEDULES_MAX
from cluster.state import ClusterState, ScheduleView
from cluster.syntax.cron_fields import ExpressionInvalid
from cluster.syntax.time_zones import zone_of
from cluster.update import change
from journal.offers import Offer
from journal.types import Revision
from schedulers.job.why import why_job_waits, why_waiting
from schedulers.run_task import define_command
from schedulers.schedule.decide import check_due, next_due
from synod.api.auth.policy.charging import check_restart, check_trigger, on_work, shown_families
from synod.api.auth.policy.tenants import team_of_schedule
from synod.commands.schedule_options import Options, differences, is_of_command, options_of, with_kept
from synod.commands.session import Failed, Json, Misused, Session, validating
from synod.commands.tasks import POSITIVE, permitted_family
lazy from synod.commands.submission import prepare, store

STARTED_BY_RULE = "events-rule/"


async def list_schedules(session: Session, *, cluster: str) -> Json:
    await session.permissions.require_own_work("ecs:ListTasks", cluster)
    await session.permissions.require("scheduler:ListSchedules")
    await session.warn_unknown_cluster(cluster)
    state = (await session.feed()).state
    rows = [_row(view, state, session.wall()) for view in _visible(session, state, cluster)]
    return {"cluster": cluster, "revision": state.revision, "schedules": rows}


def _visible(session: Session, state: ClusterState, cluster: str) -> list[ScheduleView]:
    may = partial(session.permissions.may_work, "ecs:ListTasks", cluster)
    return [view for view in state.schedules(cluster).values() if may(view.schedule.team)]


async def list_runs(session: Session, *, cluster: str, name: str) -> Json:
    """Return a schedule's last runs, newest first."""
    state = await _permitted(session, "GetSchedule", cluster, name)
    view, rows = _find(session, state, cluster, name), []
    for run, at in reversed(view.runs.items()):
        outcome, why = _outcome(state, view, run, session.wall())
        rows.append(
            {"due": _time(view, at.record.due_at), "state": outcome, "why": why, "job": at.record.job}
        )
    return {"schedule": name, "runs": rows}


async def put_schedule(
    session: Session,
    *,
    cluster: str,
    expression: str,
    timezone: str,
    overlap: str,
    deadline: Annotated[int, range(366 * 86_400 + 1)],
    count: Annotated[int, range(1, 201)],
    cpu: Annotated[int, POSITIVE],
    memory: Annotated[int, POSITIVE],
    environment: Mapping[str, str],
    command: tuple[str, ...] = (),
    definition: str = "",
    name: str = "",
    team: str = "",
    defaulted: tuple[str, ...] = (),
) -> Json:
    """Create a schedule of a command or a task definition. Only with a ``name`` does it update one.

    ``defaulted``: the parameters that the user did not give. An update keeps their stored values.
    """
    is_named, feed = bool(name), await session.feed()
    given: Options = {"timezone": timezone, "overlap": overlap, "deadline": deadline}
    given = {**given, "team": team, "count": count}
    if command:
        given = {**given, "cpu": cpu, "memory": memory, "environment": environment}
    stored = await _stored_options(session, cluster, name)
    options = with_kept(given, stored, defaulted)
    payer = session.permissions.payer(feed.state, cluster, options["team"])
    prefix = f"{payer.team}-" if payer.confined else ""
    name = name or (prefix + family_of_command(command) if command else definition.partition(":")[0])
    run = QueuedRun(task_definition=definition, count=options["count"], started_by=f"schedule/{name}")
    run = replace(run, team=payer.team, confined=payer.confined)
    schedule = replace(_timed(expression, options, session.wall()), run=run)
    state = await _permitted_to_put(session, cluster, name)
    with _as_failed():
        session.find_cluster(state, cluster)
    if command:
        family = await permitted_family(session, cluster, command, team=payer.team)
        with validating():
            registered = await define_command(
                session.journal,
                feed,
                command,
                cpu=options["cpu"],
                memory=options["memory"],
                environment=options["environment"],
                family=family,
                wall=session.wall,
            )
        schedule = replace(schedule, run=replace(run, task_definition=registered.name))
    else:
        await session.permissions.require_run(cluster, definition)
        with _as_failed(), session.suggesting("ecs:ListTaskDefinitions"):
            found = find_definition(state, definition, shown_families(session.permissions.who, state))
        payer.check(found)
        check_trigger(state, cluster, run)
        if found.status != "ACTIVE":
            raise Failed(f"task definition {definition} is not ACTIVE, so it cannot start tasks")
        if warning := ignored_image(state, cluster, found):
            session.note(f"synod: {warning}")

    async def decide(state: ClusterState) -> tuple[Offer, None]:
        await _require_own(session, state, cluster, name)
        return _put(state, cluster, name, schedule, is_named), None

    await change(session.journal, feed, decide)
    row = _row(_find(session, feed.state, cluster, name))
    _note_update(session, name, given, stored, options, payer.team)
    await session.warn_no_scheduler()
    return row


async def put_job_schedule(
    session: Session,
    *,
    cluster: str,
    expression: str,
    timezone: str,
    overlap: str,
    deadline: Annotated[int, range(366 * 86_400 + 1)],
    submission: Submission,
    name: str = "",
    owner: str = "",
    level: int = 0,
    defaulted: tuple[str, ...] = (),
) -> Json:
    """``put_schedule`` for a job, which is checked now as if the caller submitted it.

    The team is never kept: it is a part of the job, whose files have been sent in that team's name.
    """
    given = {"timezone": timezone, "overlap": overlap, "deadline": deadline}
    stored = await _stored_options(session, cluster, name)
    options = with_kept(given, stored, defaulted)
    schedule, is_named = _timed(expression, options, session.wall()), bool(name)
    prepared = await prepare(session, cluster, submission, owner, level)
    name = name or prepared.own_name()
    await _permitted_to_put(session, cluster, name)

    def decide(state: ClusterState, job: Job) -> tuple[Offer, None]:
        if not session.permissions.may_work("ecs:ListTasks", cluster, team_of_schedule(state, cluster, name)):
            raise Failed(f"schedule {name} already exists")
        return _put(state, cluster, name, replace(schedule, job=job), is_named), None

    await store(session, prepared, decide)
    _note_update(session, name, given, stored, options, prepared.job.team)
    await session.warn_no_scheduler()
    return _row(_find(session, (await session.feed()).state, cluster, name))


async def _stored_options(session: Session, cluster: str, name: str) -> Options:
    """Return the options of the schedule that the caller is about to update; none if it is new."""
    state, permissions = (await session.feed()).state, session.permissions
    view = state.schedule(cluster, name) if name else None
    if view is None or not permissions.may_work("ecs:ListTasks", cluster, view.schedule.team):
        return {}
    await _permitted_to_put(session, cluster, name)
    target = view.schedule.run.task_definition if view.schedule.run else ""
    at = state.definition(target) if ":" in target else None
    command = at.record if at and is_of_command(at.record) else None
    # A new command could print the variables that it inherits.
    if command and not permissions.may("ecs:DescribeTaskDefinition", f"task-definition/{command.name}"):
        session.note(f"synod: schedule {name}: --cpu, --memory and --env are not kept: you may not read them")
        command = None
    return options_of(view.schedule, command)


def _note_update(
    session: Session, name: str, given: Options, stored: Options, options: Options, team: str
) -> None:
    """A tenant's team is implied, so keeping it is not worth a note."""
    if session.permissions.who.teams:
        given = {**given, "team": team}
    for difference in differences(given, stored, {**options, "team": team}):
        session.note(f"synod: schedule {name}: {difference}")


def _timed(expression: str, options: Options, now: float) -> Schedule:
    """Return a schedule that lacks only its target. Raises ``Misused``."""
    if (overlap := options["overlap"]).upper() not in Overlap.__members__:
        raise Misused(f"overlap: expected allow, forbid or replace, got {overlap!r}")
    schedule = Schedule(
        expression=expression,
        timezone=options["timezone"],
        overlap=Overlap[overlap.upper()],
        starting_deadline=options["deadline"],
        delete_after=expression.startswith("at("),
        created_at=now,
        changed_at=now,
    )
    with validating():
        check_due(schedule, zone_of)
    return schedule


async def _permitted_to_put(session: Session, cluster: str, name: str) -> ClusterState:
    with validating():
        keys.check_name(name, "schedule")
    exists = (await session.feed()).state.schedule(cluster, name) is not None
    return await _permitted(session, "UpdateSchedule" if exists else "CreateSchedule", cluster, name)


@contextmanager
def _as_failed() -> Iterator[None]:
    """Keep the ``kind`` that scripts expect of ``cron add --json``."""
    try:
        yield
    except ClusterError as error:
        raise Failed(str(error)) from None


def _put(state: ClusterState, cluster: str, name: str, schedule: Schedule, may_update: bool) -> Offer:
    view = state.schedule(cluster, name)
    if view is None or view.desired is None:
        if state.schedule_count(cluster) >= SCHEDULES_MAX:
            raise Failed(f"a cluster has at most {SCHEDULES_MAX} schedules")
        return offers.put_schedule(cluster, name, schedule, Revision(0))
    schedule = replace(schedule, enabled=view.schedule.enabled).following(view.schedule)
    if view.schedule.origin:
        raise Failed(f"schedule {name} belongs to EventBridge Scheduler: use UpdateSchedule")
    if not may_update and schedule != view.schedule:
        hint = f"Choose another --name, or update that schedule with --name {name}."
        raise Failed(f"schedule {name} already exists", hint)
    return offers.put_schedule(cluster, name, schedule, view.desired.revision)


async def enable_schedule(session: Session, *, cluster: str, name: str, enabled: bool) -> Json:
    async def decide(state: ClusterState) -> tuple[Offer | None, bool]:
        view = _find(session, state, cluster, name)
        if view.schedule.enabled is enabled or view.desired is None:
            return None, False
        if enabled:
            check_restart(session.permissions.who, cluster, view.schedule.tasks, f"Schedule {name}")
            await _require_target(session, cluster, view.schedule)
        changed = replace(view.schedule, enabled=enabled, changed_at=session.wall()).following(view.schedule)
        return offers.put_schedule(cluster, name, changed, view.desired.revision), True

    await _permitted(session, "UpdateSchedule", cluster, name)
    is_changed = await change(session.journal, await session.feed(), decide)
    if enabled:
        await session.warn_no_scheduler()
    return {"name": name, "paused": not enabled, "changed": is_changed}


async def _require_target(session: Session, cluster: str, schedule: Schedule) -> None:
    """Require what the schedule does when it is due."""
    for run in schedule.tasks:
        overrides = run.overrides.to_map() if run.overrides else None
        await session.permissions.require_run(cluster, run.task_definition, overrides)
    for queue in schedule.queues:
        await session.permissions.require("sqs:SendMessage", queue)
    if schedule.event:
        await session.permissions.require("events:PutEvents", f"event-bus/{schedule.event.bus}")


async def delete_schedule(session: Session, *, cluster: str, name: str) -> Json:
    def decide(state: ClusterState) -> tuple[Offer | None, Json]:
        view = state.schedule(cluster, name)
        return offers.delete_schedule(view) if view else None, {"removed": name}

    _find(session, await _permitted(session, "DeleteSchedule", cluster, name), cluster, name)
    return await change(session.journal, await session.feed(), decide)


async def _permitted(session: Session, action: str, cluster: str, name: str) -> ClusterState:
    """Require an action on a schedule; and, to change one of Scheduler or of a rule, what those require."""
    require = session.permissions.require
    state = (await session.feed()).state
    if action != "CreateSchedule":
        _point_to_own(session, state, cluster, name)
    await _require_own(session, state, cluster, name)
    await require(f"scheduler:{action}", f"schedule/default/{cluster}/{name}", cluster)
    if action != "GetSchedule" and (view := state.schedule(cluster, name)):
        origin, run = view.schedule.origin, view.schedule.run
        if origin:
            await require(f"scheduler:{action}", f"schedule/{origin.group}/{origin.name}")
        elif run and run.started_by.startswith(STARTED_BY_RULE):
            await require("events:PutTargets", f"rule/{run.started_by.removeprefix(STARTED_BY_RULE)}")
    return state


def _point_to_own(session: Session, state: ClusterState, cluster: str, name: str) -> None:
    """Fail if a tenant has left its team out of a name, whether or not another has a schedule so named."""
    if own := [f"{team}-{name}" for team in session.permissions.who.tenant_of(cluster)]:
        visible = {view.name for view in _visible(session, state, cluster)}
        if name not in visible and (meant := " or ".join(filter(visible.__contains__, own))):
            raise Failed(f"your team has no schedule {name}: did you mean {meant}?", "See `synod cron list`.")


async def _require_own(session: Session, state: ClusterState, cluster: str, name: str) -> None:
    """Team web's policy alone would also match every schedule of a cluster web-x."""
    permissions, team = session.permissions, team_of_schedule(state, cluster, name)
    await permissions.require_all([on_work(permissions.arns, "ecs:ListTasks", cluster, team)])


def _find(session: Session, state: ClusterState, cluster: str, name: str) -> ScheduleView:
    view = state.schedule(cluster, name)
    if view is None:
        may_list = session.permissions.may("scheduler:ListSchedules")
        others = near(name, (it.name for it in _visible(session, state, cluster))) if may_list else ""
        raise Failed(f"cluster {cluster} has no schedule {name}{others}", "See `synod cron list`.")
    return view


def _row(view: ScheduleView, state: ClusterState | None = None, now: float = 0.0) -> Json:
    last = view.runs.keys()[-1] if view.runs else ""
    outcome, why = _outcome(state, view, last, now) if last and state else ("", "")
    if state and view.progress and outcome == "SKIPPED":  # perhaps because of one that still waits
        earlier = (_outcome(state, view, run, now) for run in view.progress.record.active if run in view.runs)
        why = next((f"{why}, and waits: {reason}" for status, reason in earlier if status == "WAITING"), why)
    return {
        "name": view.name,
        "expression": view.schedule.expression,
        "timezone": view.schedule.timezone,
        "runs": view.schedule.target,
        "next": _next(view),
        "paused": not view.schedule.enabled,
        "last": _time(view, view.runs[last].record.due_at) if last else "",
        "became": outcome,
        "why": why,
        "missed": view.progress.record.missed if view.progress else 0,
    }


def _outcome(state: ClusterState, view: ScheduleView, name: str, now: float) -> tuple[str, str]:
    """Return a run's state and the reason for it."""
    run = view.runs[name].record
    if reasons := why_waiting(state, view.cluster, [run.queued]):
        return "WAITING", reasons[run.queued]
    job = state.job(view.cluster, run.job) if run.state is RunState.STARTED else None
    if job and job.is_queued and (job.job.is_run or job.state is JobState.WAITING):
        return "WAITING", why_job_waits(state, job, now)
    return str(JobState.CANCELLED if run.cancelled else run.state), run.reason


def _next(view: ScheduleView) -> str:
    try:
        due_at = next_due(view, zone_of)
    except ExpressionInvalid as error:
        return str(error)
    return _time(view, due_at) if due_at is not None else ""


def _time(view: ScheduleView, moment: float) -> str:
    """Format a time in the schedule's time zone."""
    try:
        zone = zone_of(view.schedule.timezone)
    except ExpressionInvalid:
        zone = datetime.UTC
    return datetime.datetime.fromtimestamp(moment, zone).isoformat(" ", "seconds")
