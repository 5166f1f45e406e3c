"""Raises a built-in alarm for each volume whose backup has failed or was missed. PURE.

It runs apart from the controller that starts backups, so that one's absence is an alarm too.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from cluster.autoscaling import built_in
from cluster.controller import Context, Controller, Key, Result
from cluster.keys import Kind
from cluster.storage import backups
from journal.offers import Offer
from schedulers.schedule.backups import trouble

PREFIX = "backup/"
PAUSE_S = 0.2


class BackupAlarms(Controller):
    """It has one key. Each plan's alarm is a part."""

    name = "backup-alarms"
    kinds = (Kind.BACKUP_PLAN, Kind.BACKUP_RUN, *built_in.KINDS)

    def keys(self, context: Context) -> Iterable[Key]:
        return [("plans",)]

    def reconcile(self, context: Context, key: Key) -> Result:
        state, wake_at, subjects = context.state, inf, []
        parts: dict[str, Offer | Exception] = {}
        for cluster in state.clusters:
            plans = backups.plans(state, cluster)
            views = backups.runs(state, cluster) if plans else []
            for name, at in plans.items():
                problem, again_at = trouble(state, cluster, at.record, views, context.now)
                subjects.append(subject := f"{PREFIX}{cluster}/{name}")
                for offer in built_in.report(state, subject, problem, context.now):
                    parts[subject] = offer
                wake_at = min(wake_at, again_at)
        forgotten = built_in.forget_others(state, PREFIX, subjects, context.now)
        return Result(forgotten, wake_at if wake_at < inf else None, parts, PAUSE_S)
