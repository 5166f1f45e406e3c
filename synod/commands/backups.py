"""The operations of ``synod volume backup`` and ``backups``, and waiting for any run.

A repository can name any path of a machine, so changing anything here is an administrator's permission.
"""

import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from math import inf

from cluster import keys, offers
from cluster.offers.common import delete_if
from cluster.ops import find_cluster, near
from cluster.records.backups import KEEP_MAX, Action, BackupPlan, Step
from cluster.state import At, ClusterState
from cluster.status.volume_backups import trouble
from cluster.status.volume_rows import partial_copies, wanted_volumes
from cluster.storage import backups
from cluster.storage.backup_times import due_after, due_at
from cluster.storage.backups import BackupRefused, RunView
from cluster.storage.repository_checks import UNCHECKED, damage
from cluster.storage.snapshots import CLOCK_SKEW_S, shrinkage
from cluster.storage.volumes import SHOWN, volumes_of_service, why_out_of_reach
from cluster.syntax.schedules import normalized
from cluster.update import change
from journal.offers import Offer
from synod.api.auth.policy.needs import Need
from synod.commands.deploy import require_secret
from synod.commands.session import Failed, Json, Misused, Rejected, Session, validating
from synod.commands.waiting import wait_showing

MANAGE, LIST = Need("synod:ManageBackups"), Need("synod:ListBackups")
PLANS_MAX = 1_000
SETTINGS = (
    "repository",
    "secret",
    "schedule",
    "timezone",
    "keep",
    "keep_daily",
    "keep_weekly",
    "keep_monthly",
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
    return {
        "cluster": cluster,
        "revision": state.revision,
        "backups": backup_rows(state, cluster, session.wall()),
        "not_backed_up": sorted(wanted_volumes(state, cluster).keys() - backups.plans(state, cluster).keys()),
    }


def backup_rows(state: ClusterState, cluster: str, now: float) -> list[Json]:
    views, rows = backups.runs(state, cluster), []
    for _, at in sorted(backups.plans(state, cluster).items()):
        past = backups.history(plan := at.record, views)
        problem = trouble(state, cluster, plan, views, now)
        next_at, report = inf, past.success and past.success.report
        warning = _warning(state, past.success) if past.success else ""
        with suppress(ValueError):
            next_at = due_at(plan, past)
        observed = {
            "state": "alarm" if problem else "running" if past.busy else "ok" if past.success else "new",
            "reason": problem or (warning and f"volume {plan.volume}: {warning}"),
            "last_backup_at": past.success and past.success.run.created_at,
            "size": report.snapshots[-1].size if report and report.snapshots else None,
            "due_at": next_at if next_at < inf else None,
        }
        rows.append({name: getattr(plan, name) for name in ("volume", *SETTINGS)} | observed)
    return rows


def _warning(state: ClusterState, view: RunView) -> str:
    if view.report is None:
        return ""
    is_unchecked = view.report.check is not None and view.report.check.is_skipped
    return view.report.warning or (UNCHECKED if is_unchecked else "")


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
    keep_daily: int | None = None,
    keep_weekly: int | None = None,
    keep_monthly: int | None = None,
    accept: bool = False,
) -> Json:
    """Change the settings that are given, back the volume up, and wait for that."""
    await session.permissions.require_all([MANAGE])
    values = (
        repository,
        secret,
        schedule and normalized(schedule),
        timezone,
        keep,
        keep_daily,
        keep_weekly,
        keep_monthly,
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
        pruning = [view for view in busy_runs(state, cluster, name) if view.is_pruning]
        others = [view for view in backups.runs(state, cluster) if view not in pruning]
        try:
            instance, run = backups.next_backup(state, cluster, plan, others, now)
        except BackupRefused as refused:
            saved = "; its settings are saved" if changes else ""
            return parts[0] if parts else None, f"volume {name} cannot be backed up now: {refused}{saved}"
        if old and parts and backups.history(old.record, backups.runs(state, cluster)).success:
            working, tried = old.record, plan
        has_new_dump = old is not None and old.record.dump != plan.dump
        place, run = (instance, new_id()), replace(run, accepts_size=accept, has_new_dump=has_new_dump)
        parts += (backups.ending(view, now) for view in pruning)
        return offers.together(backups.order(state, cluster, *place, run), *parts), place

    def undo(state: ClusterState) -> tuple[Offer | None, bool]:
        saved = backups.plans(state, cluster).get(name)
        success = tried and backups.history(tried, backups.runs(state, cluster)).success
        if success and success.run.plan == tried:  # they work, and the backup has its snapshot
            return None, False
        if not (saved and working and saved.record == tried):
            return None, False
        return backups.put_plan(cluster, working, saved.revision), True

    try:
        return await carry_out(session, cluster, decide)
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
    return BackupPlan(volume=name, repository="/unset", secret="", series=new_id())


def _changed(old: BackupPlan, changes: Json, now: float) -> BackupPlan:
    with validating():
        plan = replace(old, **changes)
        is_due_anew = any(
            getattr(plan, name) != getattr(old, name) for name in ("schedule", "timezone", "repository")
        )
        if is_due_anew or not 0 < old.changed_at <= now + CLOCK_SKEW_S:
            plan = replace(plan, changed_at=now)
        if problem := plan.problem():
            raise Misused(problem)
        if plan.keep + sum(plan.kept_periods) > KEEP_MAX:
            raise Misused(f"the --keep options add up to more than {KEEP_MAX} snapshots, which is the limit")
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
            keys.backup_plan(cluster, name),
            require_plan(state, cluster, name).revision,
            f"no backups of {name}",
        )
        running = [view for view in busy_runs(state, cluster, name) if view.run.action is Action.BACKUP]
        return offers.together(plan, *map(backups.deletion, running)), None

    await change(session.journal, await session.feed(), decide)
    return {"cluster": cluster, "volume": name}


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
        return ["the agent has finished, and waits for a scheduler"] if is_done else []

    state = await wait_showing(session, has_ended, progress, explain)
    view = backups.run_of(state, cluster, instance, run)
    if view is None:
        raise Failed("another command cancelled this one")
    name = view.run.plan.volume
    if view.run.error or view.report is None:
        raise Failed(f"the {view.run.action} of volume {name} failed: {view.run.error}", _hint(state, view))
    if damaged := damage(view.report):
        raise Failed(f"the backup of volume {name} {damaged}")
    if warning := _warning(state, view):
        session.note(f"synod: {warning}")
    snapshots = [
        {"id": it.id, "created_at": it.created_at, "is_dump": it.is_dump, "copy": it.copy}
        | {"is_own": it.series == view.run.plan.series, "size": it.size, "has_shrunk": it.has_shrunk}
        for it in view.report.snapshots
    ]
    if view.run.action is Action.BACKUP and (shrank := shrinkage(name, view.report)):
        if not view.run.has_new_dump:
            raise Failed(f"the backup of volume {name} {shrank}")
        session.note(f"synod: the backup of volume {name} {shrank}")
    if (
        view.run.action is Action.RESTORE
        and not view.run.source
        and name not in backups.plans(state, cluster)
    ):
        session.note(f"synod: volume {name} is not backed up in this cluster yet: see `synod volume backup`")
    return {"cluster": cluster, "volume": name, "instance": instance, "snapshots": snapshots}


def _hint(state: ClusterState, view: RunView) -> str:
    if why_out_of_reach(state, view.cluster, view.instance, view.run.plan.volume):
        elsewhere = ", or shut it down and restore with --to" if view.run.action is Action.RESTORE else ""
        return f"Instance {view.instance[:SHOWN]} is not ready: repair it{elsewhere}."
    if view.run.action is not Action.RESTORE:
        return ""
    if view.instance in partial_copies(state, view.cluster, view.run.plan.volume):
        return f"Instance {view.instance[:SHOWN]} has no whole copy of it now: restore it again."
    if view.run.error.startswith("the load command ended"):
        return (
            "The snapshot is unchanged. `restore --load` takes another command, such as for a new database."
        )
    return ""


async def carry_out(
    session: Session, cluster: str, decide: Callable[[ClusterState], tuple[Offer | None, Place | str]]
) -> Json:
    """Commit what ``decide`` returns. With it comes the run to wait for, or why there is none."""
    outcome = await change(session.journal, await session.feed(), decide)
    if isinstance(outcome, str):
        raise Rejected(outcome)
    await session.warn_no_scheduler()
    return await wait_backup(session, cluster=cluster, instance=outcome[0], run=outcome[1])


def require_plan(state: ClusterState, cluster: str, name: str, hint: str = "") -> At[BackupPlan]:
    find_cluster(state, cluster)
    if name not in (plans := backups.plans(state, cluster)):
        raise Rejected(
            f"cluster {cluster} has no backups of a volume {name[:255]!r}{near(name[:255], plans)}",
            hint,
        )
    return plans[name]


def busy_runs(state: ClusterState, cluster: str, name: str) -> list[RunView]:
    return [view for view in backups.runs(state, cluster) if view.is_busy and view.run.plan.volume == name]


def new_id() -> str:
    return uuid.uuid4().hex[:16]
