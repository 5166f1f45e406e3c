"""What all commands that restore a backup share: the memory of earlier restores, and the pause's settings."""

import json
import os
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from cluster.kinds import Kind
from journal.model import lease_pause
from journal.snapshots.first_revision import FIRST_REVISION_MAX
from journal.snapshots.old_leases import Pause
from journal.space import Space
from journal.util.files import write_atomically


class Beginning(NamedTuple):
    """How a restored history begins."""

    revision: int = 0
    pause_s: float = 0.0

    def describe_pause(self) -> str:
        if not self.pause_s:
            return ""
        return (
            f"For its first {self.pause_s:g} s no client can take a lock or attach a key to a lease, because"
            " old holders may still run. If none does,"
            f" `synod del --force {lease_pause.KEY.decode()}` ends that."
        )


def beginning_of(restored: Space) -> Beginning:
    lease = restored.leases.get(lease_pause.LEASE)
    return Beginning(restored.revision, lease.ttl_ms / 1000 if lease else 0.0)


def pause_of(lock_ttl_s: float | None) -> Pause:
    """Return a pause that spares the cluster's own programs. Their locks are restored, and expire."""
    patterns = (re.sub(r"[^/]*<[^/]*", "*", kind.declared.pattern).encode() for kind in Kind)
    return Pause(lease_pause.pack_patterns(patterns), lock_ttl_s)


def last_first_revision(cluster: str) -> int:
    """Return where this user's last restore of ``cluster``, or of one that it descends from or gave rise to,
    began on this machine; 0 if there was none."""
    return _read().get(cluster, 0)


def note_first_revision(old_cluster: str, new_cluster: str, revision: int) -> None:
    """Remember a restore, so that the next begins higher whatever the clock says."""
    revisions = _read()
    relatives = [name for name, first in revisions.items() if first == revisions.get(old_cluster)]
    for name in (*relatives, old_cluster, new_cluster):
        revisions[name] = max(revision, revisions.get(name, 0))
    with suppress(OSError):  # a service's user may have no home
        _file().parent.mkdir(parents=True, exist_ok=True)
        write_atomically(_file(), json.dumps(revisions, indent=1).encode(), 0o600)


def _file() -> Path:
    """Raises ``FileNotFoundError`` if this user has no home."""
    for state in (os.environ.get("XDG_STATE_HOME", ""), os.path.expanduser("~/.local/state")):  # noqa: PTH111
        if Path(state).is_absolute():
            return Path(state, "synod", "restores.json")
    raise FileNotFoundError("this user has no home")


def _read() -> dict[str, int]:
    """Return the first revisions by cluster id. The file only backs up the clock, so it may be missing."""
    try:
        entries = json.loads(_file().read_bytes()).items()
    except OSError, ValueError, AttributeError, RecursionError:
        return {}
    return {name: first for name, first in entries if type(first) is int and 0 < first <= FIRST_REVISION_MAX}
