"""Judges whether the journal's backups would survive the loss of all servers. PURE."""

from collections.abc import Iterator, Mapping

from cluster.status.problems import Problem, ProblemType
from cluster.status.processes import is_local
from journal.model.backup_copies import COPIES, Copy, read_copies
from journal.model.servers import SERVERS, read_servers
from journal.security.recovery import ENVELOPES, newest_contents
from journal.status import NodeStatus

PREFIXES = (SERVERS, COPIES, ENVELOPES)
"""Of the records that it is judged from."""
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


def of_recovery(status: NodeStatus, records: Mapping[bytes, bytes], now: float) -> Iterator[Problem]:
    """Yield the verdicts on servers' backups, their copies and the recovery key, given a node's status."""
    for name, server in read_servers(item for item in records.items() if item[0].startswith(SERVERS)).items():
        age_s = now - server.backup_due_since
        text = (
            f"machine {name} has taken no backup for {age_s / 3600:.1f} hours: `synod machine backup`"
            f" there says why. If it is gone: `synod machine remove {name}`"
        )
        yield ProblemType.BACKUP_LATE.of(
            name, text=text if age_s > 2 * server.backup_every_s + LATE_S else ""
        )
    if is_local(status) or not status.tls:  # a simulated node has no listener, and so no TLS mode
        return
    copies = list(read_copies(value for key, value in records.items() if key.startswith(COPIES)))
    yield ProblemType.BACKUP_COPY.of(text=why_not_copied(copies, now))
    lacks_key = status.tls != "off" and newest_contents(records.get(ENVELOPES)) is None
    yield ProblemType.RECOVERY_KEY.of(text=NO_RECOVERY_KEY if lacks_key else "")
