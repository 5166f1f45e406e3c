"""Schedules the checks in which a backup reads back a part of its repository's data. PURE.

restic stores each piece once, so a new snapshot silently depends on old packs, even on damaged ones.
"""

from dataclasses import replace

from cluster.records.backups import BackupReport, BackupRun, RepositoryCheck

READ_EVERY_S = 20 * 3_600
"""Less than a day, so that every daily backup reads."""
PACKS_PER_PART = 16
"""A pack has up to about 16 MiB."""
PARTS_MAX = 256
"""restic divides packs by the first byte of their names."""
UNCHECKED = (
    "its repository was not checked, because that took too long: raise --time-limit, or run `restic check`"
    " near the repository"
)


def is_reading_due(run: BackupRun) -> bool:
    """A backup by command always reads. Only scheduled ones wait for locks."""
    last = run.last_check
    if last is None or last.damage or not run.lock_wait_s:
        return True
    return abs(run.created_at - last.read_at) >= READ_EVERY_S  # a clock may have been ahead


def after_listing(last: RepositoryCheck, *, is_skipped: bool) -> RepositoryCheck:
    """Note a search for missing packs that found none, or ran out of time."""
    return replace(
        last, is_skipped=is_skipped, damage=last.damage if is_skipped or last.is_part_corrupt else ""
    )


def after_damage(check: RepositoryCheck, damage: str, *, is_reading: bool) -> RepositoryCheck:
    return replace(
        check, damage=damage, is_part_corrupt=is_reading or check.is_part_corrupt, is_skipped=False
    )


def to_read(last: RepositoryCheck, packs: int) -> RepositoryCheck:
    """Divide a repository that has grown into more parts. A damaged part is read again until it is whole."""
    parts = last.parts
    while not last.damage and parts < PARTS_MAX and packs > parts * PACKS_PER_PART:
        parts *= 2
    return replace(last, parts=parts)


def after_reading(check: RepositoryCheck, now: float) -> RepositoryCheck:
    return RepositoryCheck(read_at=now, part=(check.part + 1) % check.parts, parts=check.parts)


def after_timeout(check: RepositoryCheck, now: float) -> RepositoryCheck:
    """Halve the parts for a slow link. Known damage stays known."""
    if check.damage:
        return check
    if check.parts == PARTS_MAX:
        return after_reading(check, now)
    return replace(check, read_at=now, parts=2 * check.parts)


def damage(report: BackupReport | None) -> str:
    """Describe a backup into a damaged repository, in words that follow "the backup"; "" for any other."""
    if report is None or report.check is None or not report.check.damage:
        return ""
    return (
        f"may not be restorable, because its repository is damaged ({report.check.damage}). No snapshot is"
        " removed until you repair it, or choose another --repository"
    )
