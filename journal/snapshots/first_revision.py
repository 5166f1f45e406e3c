"""Where a restored history begins: above every revision that its cluster has ever had. PURE.

The backup does not say how far the lost history went, nor whether it has been restored before. So the first
revision is the time of the restore, at a rate that no journal sustains. Three things keep a wrong clock from
lowering it:

* A backup of a restored history shows when that began by its revision, even if that time is still to come.
* The caller passes the time of the last restore that it knows of.
* A clock that is behind the backup's own time is refused (``clock_problem``).

Version 1.0 counted that time from 1970, which gives 15 digits. This version counts from ``EPOCH_S``, unless a
restore may have counted from 1970 before: revisions would then fall. That is so if the backup's revision or
the machine shows such a restore, and for every backup that 1.0 wrote, because 1.0 may have restored it since.
"""

from journal.model.witness import marked_at
from journal.snapshots.format import Header

REVISIONS_A_SECOND = 100_000
"""A commit rate that no journal can sustain."""
MARGIN_S = 10_000
"""Stands for a time that the clock cannot tell. It is a billion revisions: eleven days at 1,000 a second."""
EPOCH_S, REVISION_EXACT_BELOW = 1_700_000_000, 10**14
"""A Unix time that keeps revisions within 14 digits until 2055. Lua's JSON, as in APISIX, rounds the rest."""
FIRST_REVISION_MAX = 2**53 - 10**14
"""JSON readers keep only 53 bits of a number, and the history needs room to grow."""
CLOCK_SLACK_S = 300
CLOCKS_APART_S = 2 * CLOCK_SLACK_S
"""How far two clocks may differ that both count as right."""


def clock_problem(header: Header, now: float) -> str:
    """Return why ``now`` cannot be right, unless the backup's own time is wrong; empty if it can."""
    if (behind_s := header.time_ms // 1000 - int(now)) <= CLOCK_SLACK_S:
        return ""
    return (
        f"this machine's clock is {behind_s:,} s behind the time at which the backup was saved, so revisions"
        " and fencing tokens could fall below those of an earlier restore"
    )


def restore_time(header: Header, known_s: int, now: float) -> int:
    """Return the Unix time that a restore counts as its own. That is ``now``, unless the backup's revision or
    ``known_s``, the time of an earlier restore, is ahead of the clock.

    A restore that begins ahead of the clocks is above later ones that know nothing of it. So ``MARGIN_S`` is
    only for a clock that cannot be right.
    """
    now_s = int(now)
    return max(now_s, _after_backup(header, now_s), _after_known(known_s, now_s))


def _after_backup(header: Header, now_s: int) -> int:
    saved_s, reached_s = header.time_ms // 1000, time_of(header.revision)
    if not EPOCH_S <= saved_s <= now_s + CLOCK_SLACK_S:
        return reached_s + (MARGIN_S if now_s < max(saved_s, reached_s) else 1)
    since_backup_s = now_s - saved_s  # a history that is ahead of the clock stays as far ahead
    if reached_s > saved_s + CLOCKS_APART_S:  # it may have gone on for longer than this clock shows
        since_backup_s += CLOCKS_APART_S
    return reached_s + max(since_backup_s, 1)


def _after_known(known_s: int, now_s: int) -> int:
    if known_s <= now_s:
        return known_s + 1
    if (
        known_s <= now_s + CLOCKS_APART_S + CLOCK_SLACK_S
    ):  # by a clock that is a little ahead, or by this rule
        return max(known_s + 1, now_s + CLOCKS_APART_S)
    return known_s + MARGIN_S


def first_revision(header: Header, at_s: int, *, counts_from_1970: bool) -> int:
    """Return where a history begins that is restored at the ``restore_time`` ``at_s``."""
    first = (at_s - EPOCH_S) * REVISIONS_A_SECOND
    if counts_from_1970 or max(first, header.revision) >= REVISION_EXACT_BELOW:
        return at_s * REVISIONS_A_SECOND
    return first


def time_of(revision: int) -> int:
    """Return the ``restore_time`` that gives ``revision``. With 15 digits it always counts from 1970."""
    return (EPOCH_S if revision < REVISION_EXACT_BELOW else 0) + revision // REVISIONS_A_SECOND


def counts_from_epoch(mark: str, revision: int) -> bool:
    """Return whether a ``revision`` of the history ``mark`` shows that it counts from ``EPOCH_S``."""
    return 0 <= marked_at(mark) - EPOCH_S <= revision // REVISIONS_A_SECOND < EPOCH_S
