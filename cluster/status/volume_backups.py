"""Judges volumes' backups: whether the last one failed, was missed or has a flaw. PURE."""

from collections.abc import Iterator, Sequence

from cluster.records.backups import Action, BackupPlan
from cluster.state import ClusterState
from cluster.status.problems import Problem, ProblemType
from cluster.storage import backups
from cluster.storage.backup_times import counted_from, due_at
from cluster.storage.backups import BackupRefused, RunView
from cluster.storage.repository_checks import damage
from cluster.storage.snapshots import CLOCK_SKEW_S, shrinkage
from cluster.syntax.cron_fields import ExpressionInvalid

LATE_S = 300.0
"""A backup that has not begun so long after it was due is missed."""
UNPRUNED_ALARM = 3
"""Backups in a row that could not remove old snapshots. One or two may only have met another's lock."""


def of_volume_backups(state: ClusterState, now: float) -> Iterator[Problem]:
    """Yield a verdict on each plan. API processes ask, so that a missing scheduler raises the alarm too."""
    for cluster in state.clusters:
        plans = backups.plans(state, cluster)
        views = backups.runs(state, cluster) if plans else []
        for name, plan in plans.items():
            text = trouble(state, cluster, plan.record, views, now)
            yield ProblemType.VOLUME_BACKUP.of(cluster, name, text=text, patience_s=0)


def trouble(state: ClusterState, cluster: str, plan: BackupPlan, views: Sequence[RunView], now: float) -> str:
    """Return why a plan's alarm is raised, or ""."""
    past, what = backups.history(plan, views), f"The backup of volume {plan.volume} in cluster {cluster}"
    if past.latest and past.latest.run.error:
        return f"{what} failed: {past.latest.run.error}"
    if now < counted_from(plan, past) - CLOCK_SKEW_S:
        command = f"synod volume backup {plan.volume}"
        return f"{what} is dated in the future, so none is due: correct the clocks, and run `{command}`"
    try:
        missed_at = due_at(plan, past) + LATE_S
    except ExpressionInvalid as error:
        return f"{what} has an invalid schedule: {error}"
    if past.busy and past.busy.run.action is Action.BACKUP and past.busy.run.created_at <= missed_at:
        missed_at += plan.time_limit_s
    if now < missed_at:
        flaw = _flaw(past.success) if past.success else ""
        return flaw and f"{what} {flaw}"
    try:
        backups.next_backup(state, cluster, plan, views, now)
        why = "no scheduler has started it"
    except BackupRefused as refused:
        why = str(refused)
    return f"{what} was missed: {why}"


def _flaw(success: RunView) -> str:
    """Say what is wrong with a backup that has its snapshot, in words that follow "the backup"."""
    if flaw := damage(success.report) or shrinkage(success.run.plan.volume, success.report):
        return flaw
    if success.report and success.unpruned >= UNPRUNED_ALARM:
        return f"has not pruned {success.unpruned} times in a row: {success.report.warning}"
    return ""
