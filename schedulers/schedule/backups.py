"""Starts volume backups when they are due, stops the tasks that block a run, and completes runs. PURE.

Nothing in the journal keeps a stopped writer away. Its room is held until its service places the next task,
and that waits on the agent, which locks the volume in memory only. So whichever process dies, the writer
comes back.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from math import inf

from cluster import keys, offers
from cluster.controller import Context, Controller, Key, Result
from cluster.keys import Kind, Parsed
from cluster.offers.common import delete_if, put_if
from cluster.offers.tasks import stopping
from cluster.records import InstanceStatus, RolloutState, StopCode, VolumeHome
from cluster.records.backups import Action, BackupPlan, BackupReport, Step
from cluster.state import ClusterState, TaskView
from cluster.storage import backups
from cluster.storage.backup_times import due_after, due_at
from cluster.storage.backups import BackupRefused, History, RunView
from cluster.storage.volumes import SHOWN, as_service_runs, copies, tasks_using
from cluster.syntax.cron_fields import ExpressionInvalid
from journal.offers import Offer, prefix_range
from journal.types import Revision
from schedulers.job.holds import HELD_FOR_S
from schedulers.service.placing import blocked_by_volumes
from schedulers.service.successors import holding_room, why_no_successor

KINDS = (Kind.BACKUP_PLAN, Kind.BACKUP_RUN, Kind.BACKUP_REPORT)
LOOK_AGAIN_S = 5.0
"""While a run is in progress, or one is due and cannot start."""
ANSWER_S = 60.0
"""How long an agent may be away, or take to begin."""
RETRY_S, ATTEMPTS_MAX = 300.0, 3
ENDED_KEPT_S = 600.0
"""For the command that waits for a run."""


class BackupController(Controller):
    """Its keys are clusters. Each run and each plan is a part."""

    name = "backups"
    kinds = KINDS

    def keys(self, context: Context) -> Iterable[Key]:
        return [(cluster,) for cluster in context.state.clusters]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        return [(changed.cluster,)]

    def reconcile(self, context: Context, key: Key) -> Result:
        (cluster,), state, now = key, context.state, context.now
        views, wakes = backups.runs(state, cluster), []
        parts: dict[str, Offer | Exception] = dict(_orphans(state, cluster))
        kept: set[str] = set()
        for name, at in backups.plans(state, cluster).items():
            past = backups.history(at.record, views)
            kept.update(view.id for view in past if view)
            try:
                start_at, attempt = _next_start(at.record, past)
                wakes.append(start_at if start_at > now else now + LOOK_AGAIN_S)
                if start_at <= now:
                    instance, run = backups.next_backup(state, cluster, at.record, views, now)
                    run_id = f"{context.rng.getrandbits(64):016x}"
                    run = replace(run, attempt=attempt, lock_wait_s=_lock_wait_s(at.record, now))
                    parts[name] = backups.order(state, cluster, instance, run_id, run)
            except BackupRefused, ExpressionInvalid:
                continue  # the alarm says why
        for view in views:
            if view.run.ended_at is None:
                wakes.append(now + LOOK_AGAIN_S)
                if offer := _advance(context, view):
                    parts[view.id] = offer
            elif view.id not in kept and now < view.run.ended_at + ENDED_KEPT_S:
                wakes.append(view.run.ended_at + ENDED_KEPT_S)
            elif view.id not in kept:
                parts[view.id] = backups.deletion(view)
        return Result(parts=parts, wake_at=min((at for at in wakes if at < inf), default=None))


def _orphans(state: ClusterState, cluster: str) -> Iterator[tuple[str, Offer]]:
    """Yield the deletions of reports whose runs are gone."""
    for names, at in state.records_below(Kind.BACKUP_REPORT, cluster):
        if backups.run_of(state, *names) is None:
            yield (
                names[-1],
                delete_if(Kind.BACKUP_REPORT.key(*names), at.revision, "forget a backup's report"),
            )


# -- when -------------------------------------------------------------------------------


def _lock_wait_s(plan: BackupPlan, now: float) -> float:
    """A lost machine's lock lasts for half an hour, and waiting for it must not cost the next backup."""
    return min(float(plan.time_limit_s), (due_after(plan, now) - now) / 2)


def _next_start(plan: BackupPlan, past: History) -> tuple[float, int]:
    """Return when to begin, and which attempt that is. One that has cost an outage is not repeated."""
    failed = past.latest.run if past.latest and past.latest.run.error else None
    if failed is None or failed.ended_at is None:
        return due_at(plan, past), 1
    scheduled = due_after(plan, failed.ended_at), 1
    if failed.stopped or failed.attempt >= ATTEMPTS_MAX:
        return scheduled
    return min(scheduled, (failed.ended_at + RETRY_S, failed.attempt + 1))


# -- a run in progress ------------------------------------------------------------------


def _advance(context: Context, view: RunView) -> Offer | None:
    state, now, run, report = context.state, context.now, view.run, view.report
    try:
        if report and report.step is Step.DONE:
            if report.error or not report.copy or run.action is not Action.RESTORE:
                return backups.ending(view, now, report.error)
            return offers.together(backups.ending(view, now), *_rehoming(state, view, report, now))
        _require_agent(context, view)
        if report and report.step is Step.HOLDING and view.is_busy and not run.is_cleared:
            return _clearing(state, view, now)
    except BackupRefused as refused:
        return backups.ending(view, now, str(refused))
    return None


def _require_agent(context: Context, view: RunView) -> None:
    state, now = context.state, context.now
    instance, agent = state.instance(view.cluster, view.instance), f"the agent of {view.instance[:SHOWN]}"
    if instance is None or instance.status is InstanceStatus.INACTIVE:
        raise BackupRefused(f"instance {view.instance[:SHOWN]} was removed")
    is_replacing = view.report and view.report.step in (Step.FILLING, Step.FILLED)  # the old data is gone
    away_s = max(ANSWER_S, view.run.plan.time_limit_s) if is_replacing else ANSWER_S
    if (
        not instance.connected
        and instance.away
        and now > context.deadline(instance.away.record.since, away_s)
    ):
        raise BackupRefused(f"{agent} is not connected")
    if view.report is None and now > context.deadline(view.run.created_at, ANSWER_S):
        raise BackupRefused(f"{agent} did not begin")


def _clearing(state: ClusterState, view: RunView, now: float) -> Offer:
    """Stop the tasks that were placed before the agent took the volume. Later ones wait there."""
    run, name = view.run, view.run.plan.volume
    tasks = backups.to_stop(state, view.cluster, name, view.instance, run.action)
    if run.action is Action.BACKUP:  # a restore may be what a service lacks
        for task in (task for task in tasks if not task.is_to_stop):
            _require_placeable(state, task)
    cleared = replace(run, is_cleared=True, stopped=tuple(task.id for task in tasks))
    reason = f"Volume {name} is being {'backed up' if run.action is Action.BACKUP else 'restored'}"
    report_key = Kind.BACKUP_REPORT.key(view.cluster, view.instance, view.id)
    offer = put_if(view.key, view.revision, cleared, reason)._replace(reads=(report_key,), at=state.revision)
    held_s = run.plan.time_limit_s + HELD_FOR_S  # no successor is placed while a restore writes the volume
    holds = (holding_room(state, task, task.task.claim, now, held_s) for task in tasks if not task.is_to_stop)
    return offers.together(offer, *_stops(tasks, reason, now), *holds, *_first_home(state, view))


def _first_home(state: ClusterState, view: RunView) -> Iterator[Offer]:
    """Pin a volume that a restore creates, so that a service which is created meanwhile waits for it."""
    name = view.run.plan.volume
    if state.volume(view.cluster, name) is None and not copies(state, view.cluster, name):
        home = VolumeHome(name=name, instance=view.instance, awaits_restore=True)
        yield offers.put_volume(view.cluster, home, Revision(0))


def _require_placeable(state: ClusterState, task: TaskView) -> None:
    """A task runs on where its service would no longer place one."""
    view, definition = (
        state.service(task.cluster, task.task.service),
        state.definition(task.task.task_definition),
    )
    assert view is not None
    rollout = view.rollout.deployment(task.task.started_by)
    if definition is None:
        why = f"task definition {task.task.task_definition} does not exist"
    elif rollout and rollout.rollout_state is RolloutState.FAILED:
        why = "its deployment has failed"
    else:
        as_run = as_service_runs(state, task.cluster, view.service, definition.record)
        asked = state, task.cluster, view.service, as_run
        why = blocked_by_volumes(*asked) or why_no_successor(*asked, [task], [task.instance])
    if why:
        raise BackupRefused(f"service {view.name} would not start again: {why}")


def _rehoming(state: ClusterState, view: RunView, report: BackupReport, now: float) -> list[Offer]:
    """Make the restored copy the volume. The former home's copy stays where it is, unused."""
    cluster, name, target = view.cluster, view.run.plan.volume, view.instance
    at, inventory = state.volume(cluster, name), state.inventories(cluster).get(target)
    copy = inventory.record.volumes.get(name) if inventory else None
    if copy is None or copy.missing or copy.id != report.copy or (at and at.record.removing):
        raise BackupRefused("it was removed while it was restored")
    if other := backups.has_data_elsewhere(state, cluster, name, target):
        raise BackupRefused(
            f"instance {other[:SHOWN]} is back with its data, which stays in use; to use the restored copy"
            f" instead: synod volume pin {name} {target[:SHOWN]}"
        )
    old = at.record if at else VolumeHome(name=name, instance=target)
    home = replace(
        old, instance=target, moving_to="", moved_from="", has_predecessor=False, awaits_restore=None
    )
    unchanged = Offer(mutations=(), reads=(keys.inventory(cluster, target),), at=state.revision)
    left_behind: list[TaskView] = []
    if old.instance != target and state.instance(cluster, old.instance):
        left_behind = tasks_using(state, cluster, name, old.instance)
        unchanged = unchanged._replace(
            reads=(*unchanged.reads, keys.alive(cluster, old.instance)),
            ranges=(prefix_range(keys.tasks_of(cluster, old.instance)),),
        )
    return [
        offers.put_volume(cluster, home, at.revision if at else Revision(0)),
        unchanged,
        *_stops(left_behind, f"Volume {name} was restored on another instance", now),
    ]


def _stops(tasks: Iterable[TaskView], reason: str, now: float) -> Iterator[Offer]:
    return filter(None, (stopping(task, StopCode.USER_INITIATED, reason, now) for task in tasks))
