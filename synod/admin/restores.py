"""What all commands that restore a backup share: the memory of earlier restores, and the pause's settings."""

import json
import os
import re
import stat
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from cluster.kinds import Kind
from journal.model import lease_pause
from journal.snapshots.first_revision import FIRST_REVISION_MAX
from journal.snapshots.old_leases import Pause
from journal.space import Space
from journal.util.files import write_atomically

BESIDE_BACKUPS = ".synod-restores.json"
"""A copy of the notes in a backup's directory, for other users and machines that restore from there."""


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


def last_first_revision(cluster: str, backup: Path | None = None) -> int:
    """Return where the last restore of ``cluster``, or of one that it descends from or gave rise to, began:
    of this user's on this machine, and of those from the directory of ``backup``. 0 if there was none."""
    return max((_read(file).get(cluster, 0) for file in _files(backup)), default=0)


def note_first_revision(
    old_cluster: str, new_cluster: str, revision: int, backup: Path | None = None
) -> None:
    """Remember a restore, so that the next begins higher whatever the clock says."""
    for file in _files(backup):
        revisions = _read(file)
        relatives = [name for name, first in revisions.items() if first == revisions.get(old_cluster)]
        for name in (*relatives, old_cluster, new_cluster):
            revisions[name] = max(revision, revisions.get(name, 0))
        with suppress(OSError):  # it may be read-only
            file.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(file, json.dumps(revisions, indent=1).encode(), 0o644)


def _files(backup: Path | None) -> list[Path]:
    files = []
    with suppress(FileNotFoundError):  # a service's user may have no home
        files.append(_file())
    with suppress(OSError):
        if backup and not backup.parent.stat().st_mode & stat.S_IWOTH:  # in /tmp it could be anybody's word
            files.append(backup.with_name(BESIDE_BACKUPS))
    return files


def _file() -> Path:
    """Raises ``FileNotFoundError`` if this user has no home."""
    for state in (os.environ.get("XDG_STATE_HOME", ""), os.path.expanduser("~/.local/state")):  # noqa: PTH111
        if Path(state).is_absolute():
            return Path(state, "synod", "restores.json")
    raise FileNotFoundError("this user has no home")


def _read(file: Path) -> dict[str, int]:
    """Return the first revisions by cluster id. The file only backs up the clock, so it may be missing."""
    try:
        entries = json.loads(file.read_bytes()).items()
    except OSError, ValueError, AttributeError, RecursionError:
        return {}
    return {name: first for name, first in entries if type(first) is int and 0 < first <= FIRST_REVISION_MAX}
