"""Says when a volume's next backup is due. PURE."""

from datetime import UTC, datetime
from math import inf

from cluster.records.backups import BackupPlan
from cluster.storage.backups import History
from cluster.syntax.schedules import times
from cluster.syntax.time_zones import zone_of


def due_after(plan: BackupPlan, moment: float) -> float:
    """Return the schedule's next time; infinity if it has none. Raises ``ExpressionInvalid``."""
    schedule = times(plan.schedule, zone_of(plan.timezone), datetime.fromtimestamp(plan.changed_at, UTC))
    following = schedule.after(datetime.fromtimestamp(moment, UTC))
    return following.timestamp() if following else inf


def due_at(plan: BackupPlan, past: History) -> float:
    """Return when the backup after the last good one is, or was, due. The first is due at once.

    A time that passes during a backup is skipped, or a slow one would keep its writers stopped for ever.
    """
    if past.success is None:
        return plan.changed_at
    return due_after(plan, counted_from(plan, past))


def counted_from(plan: BackupPlan, past: History) -> float:
    return max(plan.changed_at, (past.success and past.success.run.ended_at) or 0.0)
