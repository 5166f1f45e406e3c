"""The operations of ``synod volume backup``, ``backups``, ``snapshots`` and ``restore``.

A repository can name any path of a machine, so changing anything here is an administrator's permission.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from math import inf

from api.auth.policy.needs import Need
from api.commands.deploy import require_secret
from api.commands.session import Failed, Json, Misused, Rejected, Session, validating
from api.commands.waiting import wait_showing
from cluster import keys, offers
from cluster.offers.common import delete_if
from cluster.ops import find_cluster, find_instance, near
from cluster.records import InstanceStatus
from cluster.records.backups import SNAPSHOT_ID, Action, BackupPlan, BackupRun, Step
from cluster.state import At, ClusterState, InstanceView
from cluster.storage import backups
from cluster.storage.backups import BackupRefused, RunView
from cluster.storage.volumes import SHOWN, volumes_of_service, why_out_of_reach
from cluster.update import change
from journal.offers import Offer
from schedulers.schedule.backups import due_after, due_at, trouble
from schedulers.schedule.expression import normalized

MANAGE, LIST = Need("synod:ManageBackups"), Need("synod:ListBackups")
PLANS_MAX = 1_000
SETTINGS = (
    "repository",
    "secret",
    "schedule",
    "timezone",
    "keep",
    "time_limit_s",
    "dump",
    "load",
    "container",
)

Place = tuple[str, str]
"""A run's instance and id."""


async def list_backups(session: Session, *, cluster: str) -> Json:
    await session.permissions.require_all([LIST])
    state = (await session.feed()).state
    find_cluster(state, cluster)
    views, rows = backups.runs(state, cluster), []
    for _, at in sorted(backups.plans(state, cluster).items()):
        past = backups.history(plan := at.record, views)
        problem, _ = trouble(state, cluster, plan, views, session.wall())
        next_at, report = inf, past.success and past.success.report
        with suppress(ValueError):
            next_at = due_at(plan, past)
        observed = {
            "state": "alarm" if problem else "running" if past.busy else "ok" if past.success else "new",
            "reason": problem
            or (f"volume {plan.volume}: {report.warning}" if report and report.warning else ""),
            "last_backup_at": past.success and past.success.run.created_at,
            "due_at": next_at if next_at < inf else None,
        }
        rows.append({name: getattr(plan, name) for name in ("volume", *SETTINGS)} | observed)
    return {"cluster": cluster, "revision": state.revision, "backups": rows}


async def back_up_volume(
    session: Session,
    *,
    cluster: str,
    name: str,
    repository: str | None = None,
    secret: str | None = None,
    schedule: str | None = None,
    timezone: str | None = None,
    keep: int | None = None,
    time_limit_s: int | None = None,
    dump: tuple[str, ...] | None = None,
    load: tuple[str, ...] | None = None,
    container: str | None = None,
) -> Json:
    """Change the settings that are given, back the volume up, and wait for that."""
    await session.permissions.require_all([MANAGE])
    values = (
        repository,
        secret,
        schedule and normalized(schedule),
        timezone,
        keep,
        time_limit_s,
        dump,
        load,
        container,
    )
    changes: Json = {key: value for key, value in zip(SETTINGS, values, strict=True) if value is not None}
    if dump == ():
        changes = {"load": (), "container": "", **changes}
    if secret is not None:
        await require_secret(session, secret, "--secret")
    else:
        await _require_right_to_secret(session, cluster, name)
    working: BackupPlan | None = None
    tried: BackupPlan | None = None

    def decide(state: ClusterState) -> tuple[Offer | None, Place | str]:
        nonlocal working, tried
        old, now = backups.plans(state, cluster).get(name), session.wall()
        plan = _changed(old.record if old else _new_plan(state, cluster, name, changes), changes, now)
        parts = (
            []
            if old and old.record == plan
            else [backups.put_plan(cluster, plan, old.revision if old else 0)]
        )
        try:
            instance, run = backups.next_backup(state, cluster, plan, backups.runs(state, cluster), now)
        except BackupRefused as refused:
            saved = "; its settings are saved" if changes else ""
            return parts[0] if parts else None, f"volume {name} cannot be backed up now: {refused}{saved}"
        if old and parts and backups.history(old.record, backups.runs(state, cluster)).success:
            working, tried = old.record, plan
        place = instance, _new_id()
        return offers.together(backups.order(state, cluster, *place, run), *parts), place

    def undo(state: ClusterState) -> tuple[Offer | None, bool]:
        saved = backups.plans(state, cluster).get(name)
        if not (saved and working and saved.record == tried):
            return None, False
        return backups.put_plan(cluster, working, saved.revision), True

    try:
        return await _carry_out(session, cluster, decide)
    except Failed as failure:  # a mistyped option must not end backups that work
        if working is not None and await change(session.journal, await session.feed(), undo):
            failure.hint = "Its earlier settings stay."
        raise


def _new_plan(state: ClusterState, cluster: str, name: str, changes: Json) -> BackupPlan:
    find_cluster(state, cluster)
    known = {at.record.name for at in state.volumes(cluster)}
    known |= {volume.name for view in state.services(cluster) for volume in volumes_of_service(state, view)}
    if name not in known:
        raise Rejected(
            f"cluster {cluster} has no volume {name[:255]!r} that is pinned{near(name[:255], known)}"
        )
    if not {"repository", "secret"} <= changes.keys():
        raise Misused(f"volume {name} has no backups yet: give --repository and --secret")
    if len(backups.plans(state, cluster)) >= PLANS_MAX:
        raise Rejected(f"cluster {cluster} backs up {PLANS_MAX} volumes, which is the limit")
    return BackupPlan(volume=name, repository="/unset", secret="", series=_new_id())


def _changed(old: BackupPlan, changes: Json, now: float) -> BackupPlan:
    with validating():
        plan = replace(old, **changes)
        is_due_anew = any(
            getattr(plan, name) != getattr(old, name) for name in ("schedule", "timezone", "repository")
        )
        plan = replace(plan, changed_at=now) if is_due_anew or not old.changed_at else plan
        if problem := plan.problem():
            raise Misused(problem)
        if (first := due_after(plan, now)) == inf or due_after(plan, first) == inf:
            raise Misused(f"the schedule {plan.schedule} does not repeat")
    return plan


async def _require_right_to_secret(session: Session, cluster: str, name: str) -> None:
    if at := backups.plans((await session.feed()).state, cluster).get(name):
        await session.permissions.require_secret(at.record.secret)


async def stop_backups(session: Session, *, cluster: str, name: str) -> Json:
    """Delete a volume's plan, and cancel its backup. Its snapshots stay."""
    await session.permissions.require_all([MANAGE])

    def decide(state: ClusterState) -> tuple[Offer, None]:
        plan = delete_if(
            keys.backup_plan(cluster, name), _plan(state, cluster, name).revision, f"no backups of {name}"
        )
        running = [view for view in _busy(state, cluster, name) if view.run.action is Action.BACKUP]
        return offers.together(plan, *map(backups.deletion, running)), None

    await change(session.journal, await session.feed(), decide)
    return {"cluster": cluster, "volume": name}


async def find_snapshots(session: Session, *, cluster: str, name: str, instance: str = "") -> Json:
    """Have an agent list a volume's snapshots: by default its home, or else any."""
    await session.permissions.require_all([MANAGE])
    await _require_right_to_secret(session, cluster, name)

    def decide(state: ClusterState) -> tuple[Offer, Place]:
        plan, home = _plan(state, cluster, name).record, state.volume(cluster, name)
        connected = [view.id for view in state.instances(cluster) if view.connected]
        if instance:
            connected = [_target(state, cluster, instance).id]
        if not connected:
            raise Rejected(f"no agent of cluster {cluster} is connected")
        place = (
            home.record.instance if home and home.record.instance in connected else connected[0],
            _new_id(),
        )
        run = BackupRun(action=Action.LIST, plan=plan, created_at=session.wall())
        return backups.order(state, cluster, *place, run), place

    return await _carry_out(session, cluster, decide)


async def restore_volume(
    session: Session, *, cluster: str, name: str, to: str = "", snapshot: str = "", overwrite: bool = False
) -> Json:
    """Restore a volume, and wait for that. It cancels a backup; with ``overwrite``, another restore too."""
    await session.permissions.require_all([MANAGE])
    await _require_right_to_secret(session, cluster, name)
    if snapshot and not SNAPSHOT_ID.fullmatch(snapshot):
        raise Misused(f"--snapshot: expected at least 8 hexadecimal digits of an id, got {snapshot[:70]!r}")

    def decide(state: ClusterState) -> tuple[Offer | None, Place]:
        plan, target = _plan(state, cluster, name).record, _destination(state, cluster, name, to)
        run = BackupRun(
            action=Action.RESTORE,
            plan=plan,
            created_at=session.wall(),
            snapshot=snapshot,
            overwrite=overwrite,
            history=session.journal.history,
        )
        with suppress(BackupRefused):  # only a dump needs one, and the agent says so
            task, container = backups.workplace(state, cluster, plan, target)
            run = replace(run, task=task, container=container)
        busy = _busy(state, cluster, name)
        for view in busy:
            asked = view.run.action, view.instance, view.run.snapshot, view.run.overwrite
            if asked == (Action.RESTORE, target, snapshot, overwrite):
                return None, (target, view.id)
            if view.run.action is Action.RESTORE and not overwrite:
                raise Rejected(f"another restore of volume {name} is in progress", "--overwrite replaces it.")
        place = target, _new_id()
        return offers.together(
            backups.order(state, cluster, *place, run), *map(backups.deletion, busy)
        ), place

    return await _carry_out(session, cluster, decide)


def _destination(state: ClusterState, cluster: str, name: str, to: str) -> str:
    home = state.volume(cluster, name)
    view = state.instance(cluster, home.record.instance) if home else None
    if not to and not (view and view.connected):
        raise Rejected(f"volume {name} has no instance that is connected: name another with --to")
    target = _target(state, cluster, view.id if view and not to else to)
    if home and home.record.removing:
        raise Rejected(f"volume {name} is being removed: run `synod volume rm` again")
    if target.status is not InstanceStatus.ACTIVE:
        raise Rejected(f"instance {target.id[:SHOWN]} is {target.status}: no task would run there")
    if other := backups.has_data_elsewhere(state, cluster, name, target.id):
        if trouble := why_out_of_reach(state, cluster, other, name):
            raise Rejected(
                f"volume {name} is on instance {other[:SHOWN]}, where it may still be in use: {trouble}",
                "Repair that machine, or shut it down and restore again.",
            )
        raise Rejected(
            f"volume {name} has its data on instance {other[:SHOWN]}, which is connected:"
            " restore it there, or use `synod volume move`"
        )
    return target.id


async def wait_backup(session: Session, *, cluster: str, instance: str, run: str) -> Json:
    """Wait for the end of a run, and return its result."""
    await session.permissions.require_all([MANAGE])
    await session.send({"resume": ("WaitBackup", {"cluster": cluster, "instance": instance, "run": run})})

    def has_ended(state: ClusterState) -> bool:
        view = backups.run_of(state, cluster, instance, run)
        return view is None or view.run.ended_at is not None

    def progress(state: ClusterState) -> list[str]:
        view = backups.run_of(state, cluster, instance, run)
        is_shown = view and view.is_busy
        return [f"{view.run.plan.volume}: {view.report.step}"] if is_shown and view and view.report else []

    async def explain(state: ClusterState) -> list[str]:
        view = backups.run_of(state, cluster, instance, run)
        is_done = view and view.report and view.report.step is Step.DONE
        return ["the agent has finished, and waits for a scheduler of this release"] if is_done else []

    state = await wait_showing(session, has_ended, progress, explain)
    view = backups.run_of(state, cluster, instance, run)
    if view is None:
        raise Failed("another command cancelled this one")
    if view.run.error or view.report is None:
        name = view.run.plan.volume
        is_broken = why_out_of_reach(state, cluster, instance, name)
        hint = f"Instance {instance[:SHOWN]} is not ready: repair it, or shut it down and restore with --to."
        raise Failed(
            f"the {view.run.action} of volume {name} failed: {view.run.error}", hint * bool(is_broken)
        )
    if view.report.warning:
        session.note(f"synod: {view.report.warning}")
    snapshots = [
        {"id": it.id, "created_at": it.created_at, "is_dump": it.is_dump, "copy": it.copy}
        | {"is_own": it.series == view.run.plan.series}
        for it in view.report.snapshots
    ]
    return {"cluster": cluster, "volume": view.run.plan.volume, "instance": instance, "snapshots": snapshots}


async def _carry_out(
    session: Session, cluster: str, decide: Callable[[ClusterState], tuple[Offer | None, Place | str]]
) -> Json:
    """Commit what ``decide`` returns. With it comes the run to wait for, or why there is none."""
    outcome = await change(session.journal, await session.feed(), decide)
    if isinstance(outcome, str):
        raise Rejected(outcome)
    await session.warn_no_scheduler()
    return await wait_backup(session, cluster=cluster, instance=outcome[0], run=outcome[1])


def _plan(state: ClusterState, cluster: str, name: str) -> At[BackupPlan]:
    find_cluster(state, cluster)
    if name not in (plans := backups.plans(state, cluster)):
        raise Rejected(
            f"cluster {cluster} has no backups of a volume {name[:255]!r}{near(name[:255], plans)}",
            "Name their repository with `synod volume backup`.",
        )
    return plans[name]


def _busy(state: ClusterState, cluster: str, name: str) -> list[RunView]:
    return [view for view in backups.runs(state, cluster) if view.is_busy and view.run.plan.volume == name]


def _target(state: ClusterState, cluster: str, text: str) -> InstanceView:
    if not (view := find_instance(state, cluster, text)).connected:
        raise Rejected(f"the agent of instance {view.id[:SHOWN]} is not connected")
    return view


def _new_id() -> str:
    return uuid.uuid4().hex[:16]
