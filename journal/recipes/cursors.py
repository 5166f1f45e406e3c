"""How a consumer's cursor is stored, and the decisions that depend on it. PURE.

``NAME/consumer.cursor`` holds a JSON object: a ``revision`` up to which all commits have taken effect, the
``history`` that it belongs to, and ``is_quiet``: the commit that wrote it changed no key that the consumer
follows. A put of ``NAME/consumer.wake`` asks the consumer to store its cursor. No consumer is given changes
to such keys, whatever their name, so two consumers cannot keep each other busy.
"""

import json
from collections.abc import Iterable, Sequence

from journal.commits import Commit, Interest
from journal.errors import InvalidRequest, WrongCluster
from journal.model.witness import is_same_history
from journal.offers import DeleteRange, LeaseGrant, LeaseRevoke, Mutation
from journal.versions import Record

CURSOR, WAKE = b"/consumer.cursor", b"/consumer.wake"
IDLE_SAVE_S = 60.0
BUSY_SAVE_S, BUSY_REVISIONS = 1.0, 1_000


def pack_cursor(revision: int, history: str, *, is_quiet: bool) -> bytes:
    return json.dumps({"revision": revision, "history": history, "is_quiet": is_quiet}).encode()


def position_of(key: bytes, record: Record, history: str) -> int:
    """Return the revision after which a consumer resumes. Raises ``WrongCluster`` or ``InvalidRequest``."""
    try:
        fields = json.loads(record.value)
    except ValueError, RecursionError:
        fields = None
    match fields:
        case {"revision": int(revision), "history": str(stored), "is_quiet": bool(is_quiet)} if revision >= 0:
            if revision >= record.mod or not is_same_history(stored, history):
                raise WrongCluster(
                    f"the cursor {key!r} is at revision {revision} of the history {stored!r}, but is now in"
                    f" {history!r}: check its effects, delete it, and choose a start with after="
                )
            # Otherwise a compaction up to the cursor's own commit would look like a loss.
            return record.mod if is_quiet and record.mod == revision + 1 else revision
    raise InvalidRequest("name", f"expected a consumer's cursor at {key!r}, got {record.value[:100]!r}")


def without_cursors(commits: Iterable[Commit]) -> list[Commit]:
    """Return the commits that change other keys than consumers' own, with only those changes."""
    return [
        commit._replace(changes=tuple(changes))
        for commit in commits
        if (changes := [change for change in commit.changes if not change.key.endswith((CURSOR, WAKE))])
    ]


def may_change(mutations: Sequence[Mutation], followed: Interest) -> bool:
    """Return whether the mutations may change a followed key."""
    return any(
        isinstance(mutation, DeleteRange | LeaseGrant | LeaseRevoke) or followed.covers(mutation.key)
        for mutation in mutations
    )


def is_save_due(skipped_revisions: int, unsaved_s: float) -> bool:
    """Return whether to store a cursor that has only skipped commits, to keep it ahead of compaction."""
    return unsaved_s >= (BUSY_SAVE_S if skipped_revisions >= BUSY_REVISIONS else IDLE_SAVE_S)
