"""Whether the journal's backups would survive the loss of all servers."""

from __future__ import annotations

from cluster.status.processes import is_local
from cluster.status.workloads import BROKEN_S, OF_JOURNAL, Problem
from journal.client import Journal
from journal.model.backup_copies import COPIES, Copy, read_copies
from journal.offers import prefix_range
from journal.security.recovery import ENVELOPES, newest_contents
from journal.status import NodeStatus

COPY_ALARM, KEY_ALARM = f"{OF_JOURNAL}backup-copy", f"{OF_JOURNAL}recovery-key"
LATE_S = 600.0
"""How long a backup may take, beyond a missed one, before its alarm is raised."""
REMEDY = (
    "run `synod machine backup --copy-to sftp:HOST:DIR` on a server. In a cluster deployed by hand, run"
    " `synod snapshot save` daily on another machine"
)
NO_RECOVERY_KEY = (
    "the backups lack the keys, so losing all servers loses every secret: run `synod recovery-key`"
)


def why_not_copied(copies: list[Copy], now: float) -> str:
    """Return the alarm's text if no recent backup is known beyond the servers; otherwise an empty string."""
    if any(now - copy.saved_at <= 2 * copy.every_s + LATE_S for copy in copies):
        return ""
    if not copies:
        return f"no backup exists on another machine than the servers: {REMEDY}"
    newest = max(copies, key=lambda copy: copy.saved_at)
    return f"backups no longer reach another machine (the last went to {newest.place}): {REMEDY}"


async def backup_problems(journal: Journal, status: NodeStatus, now: float) -> list[Problem]:
    """Return a verdict on the copies and on the recovery key, given any node's status."""
    if is_local(status) or not status.tls:  # a simulated node has no listener, and so no TLS mode
        return []
    stored = await journal.scan(*prefix_range(COPIES))
    copies = list(read_copies(record.value for _key, record in stored.items))
    envelopes = await journal.get(ENVELOPES)
    lacks_key = (
        status.tls not in ("", "off") and newest_contents(envelopes.value if envelopes else None) is None
    )
    return [
        Problem(COPY_ALARM, why_not_copied(copies, now), BROKEN_S),
        Problem(KEY_ALARM, NO_RECOVERY_KEY if lacks_key else "", BROKEN_S),
    ]
