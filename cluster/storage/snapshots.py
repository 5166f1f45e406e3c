"""Selects the snapshots of a volume to restore, retain and list. Sequences are oldest first. PURE.

Each snapshot is tagged with the size that was expected of it. So the repository alone shows which ones have
shrunk, also after their predecessors were pruned or the cluster was lost. Another tag gives their order.
"""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, tzinfo

from cluster.records.backups import KEEP_MAX, BackupPlan, BackupReport, BackupRun, Snapshot
from cluster.storage.backups import BackupRefused
from cluster.storage.volumes import SHOWN
from cluster.syntax.sizes import size

_PERIODS = ("%F", "%G-%V", "%Y-%m")
"""The formats that name a day, an ISO week and a month."""
CLOCK_SKEW_S = 3_600


def next_position(snapshots: Sequence[Snapshot], now: float) -> int:
    """Return a new snapshot's position. It is a time, so that snapshots without one sort among the others."""
    return int(max([now, *(snapshot.sort_key for snapshot in snapshots)])) + 1


def with_baselines(snapshots: Sequence[Snapshot]) -> list[Snapshot]:
    """Fill in the baselines that were not known at the time, as to agents of 1.0.0."""
    baselines: dict[tuple[str, str], int | None] = {}
    filled = []
    for snapshot in snapshots:
        alike = snapshot.series, snapshot.copy
        filled.append(
            replace(snapshot, baseline=baselines.get(alike)) if snapshot.baseline is None else snapshot
        )
        baselines[alike] = next_baseline(filled, snapshot.series)
    return filled


def next_baseline(snapshots: Sequence[Snapshot], series: str) -> int | None:
    """Return the size that a plan's next snapshot is compared with; None if that is not known."""
    last = next((snapshot for snapshot in reversed(snapshots) if snapshot.series == series), None)
    if last is None:
        return 0
    return (last.baseline or None) if last.size is None else max(last.size, last.baseline or 0)


def shrinkage(volume: str, report: BackupReport | None) -> str:
    """Describe a backup that has shrunk sharply, in words that follow "the backup"; "" for any other."""
    if report is None or not report.snapshots or not (saved := report.snapshots[-1]).has_shrunk:
        return ""
    printed = report.dump_errors and f" (the dump command printed: {report.dump_errors})"
    return (
        f"shrank from {size(saved.baseline or 0)} to {size(saved.size or 0)}{printed}, so no snapshot is"
        f" removed. If that size is right, run `synod volume backup {volume} --accept`"
    )


def expired(
    snapshots: Sequence[Snapshot], newest: Snapshot, plan: BackupPlan, zone: tzinfo
) -> list[Snapshot]:
    """Return what a new snapshot pushes out: only those of the same plan and of the same copy.

    One that has shrunk, or cannot be read, takes no good one's place. It stays until ``plan.keep`` good ones
    have followed it.
    """
    alike = [
        snapshot
        for snapshot in snapshots
        if (snapshot.series, snapshot.copy) == (newest.series, newest.copy) and snapshot.id != newest.id
    ]
    if alike and alike[-1].size is None:  # nobody knows whether the new one has shrunk
        return []
    alike.append(newest)  # whatever the clocks said
    good = [snapshot for snapshot in alike if snapshot.size and not snapshot.has_shrunk]
    if newest.has_shrunk or newest.baseline is None or not plan.keep or len(good) < plan.keep:
        return []
    kept = set(alike[alike.index(good[-plan.keep]) :])
    for period, count in zip(_PERIODS, plan.kept_periods, strict=True):
        last_of = {datetime.fromtimestamp(each.created_at, zone).strftime(period): each for each in good}
        kept.update(list(reversed(last_of.values()))[:count])
    return [snapshot for snapshot in alike if snapshot not in kept]


def listed(snapshots: Sequence[Snapshot]) -> tuple[Snapshot, ...]:
    """Return as many as a report holds. A long run of shrunken ones must not hide the good ones."""
    chosen = set(sorted(snapshots, key=lambda snapshot: not snapshot.has_shrunk)[-KEEP_MAX:])
    return tuple(snapshot for snapshot in snapshots if snapshot in chosen)


def to_restore(snapshots: Sequence[Snapshot], run: BackupRun, copy: str | None) -> Snapshot:
    """Return the snapshot that was named, or else the latest. Raises ``BackupRefused``.

    ``copy``: the id of the volume on the target, if it has one.
    """
    options = "" if run.plan.series else " --repository … --secret …"
    try:
        return _named(snapshots, run.snapshot) if run.snapshot else _latest(snapshots, run, copy)
    except BackupRefused as refused:
        command = f"synod volume snapshots {run.source or run.plan.volume}{options}"
        raise BackupRefused(f"{refused}; see `{command}`") from None


def _named(snapshots: Sequence[Snapshot], prefix: str) -> Snapshot:
    matching = [snapshot for snapshot in snapshots if snapshot.id.startswith(prefix)]
    if len(matching) != 1:
        raise BackupRefused(f"it has {len(matching) or 'no'} snapshots with the id {prefix}")
    return matching[0]


def _latest(snapshots: Sequence[Snapshot], run: BackupRun, copy: str | None) -> Snapshot:
    """Raise ``BackupRefused`` if the latest is probably not the one that the user means."""
    if not snapshots:
        raise BackupRefused("the repository has no snapshot of it")
    own = [snapshot for snapshot in snapshots if run.plan.series in ("", snapshot.series)]
    if not own:
        raise BackupRefused("this cluster has no snapshot of it: name another's with --snapshot")
    latest, good = own[-1], [snapshot for snapshot in own if not snapshot.has_shrunk]
    choose = f"choose with --snapshot: {latest.id[:SHOWN]} is the latest"
    if any(snapshot.series != latest.series for snapshot in own):
        raise BackupRefused(f"{choose}, but the repository may hold the backups of several clusters")
    # A volume that was started empty after a loss is backed up too.
    earlier = [
        snapshot for snapshot in snapshots if (snapshot.series, snapshot.copy) != (latest.series, copy)
    ]
    if latest.copy == copy and earlier:
        raise BackupRefused(
            f"{choose} of its present data, and {earlier[-1].id[:SHOWN]} the latest of other data"
        )
    if latest.size is None and latest.baseline:
        raise BackupRefused(f"{choose}, but its size cannot be read")
    if latest.has_shrunk and good:
        is_double = 2 * (latest.size or 0) < (good[-1].size or 0)
        shrank = "has less than half the size of" if is_double else "has shrunk further since"
        raise BackupRefused(f"{choose}, but {shrank} {good[-1].id[:SHOWN]}")
    if latest.position is None and latest.created_at > run.created_at + CLOCK_SKEW_S and len(own) > 1:
        raise BackupRefused(f"{choose} by its date, but that is in the future")
    return latest
