"""Owner and location of bundles (file sets in the agents' store). The files bypass the journal. PURE."""

import posixpath
import re
from collections.abc import Mapping
from dataclasses import replace
from enum import StrEnum

from cluster.codec import Record, empty_map
from cluster.kinds import NAME
from journal.util.lazy import dataclass

DIGEST = re.compile(r"[0-9a-f]{64}")
BYTES_MAX_DEFAULT = 10 << 30
"""Of one team's bundles on one machine, unless it has a quota."""


class FilesUse(StrEnum):
    """How a step gets its job's files."""

    DEFAULT = "default"
    """Only where it cannot start in their real directory."""
    ASKED = "asked"


@dataclass(frozen=True, slots=True, kw_only=True)
class JobFiles(Record):
    """The files that were beside a job's file."""

    digest: str
    directory: str = ""
    names: tuple[str, ...] = ()
    """Some of those in ``directory``. The job's own file is first."""
    inode: int = 0
    """Of the directory, in 63 bits. It is usually the same on all machines that mount it."""
    size: int = 0
    """Bytes that a copy takes."""
    modes: str = ""
    """The files' permissions, as ``agent.store.modes`` packs them."""

    def problem(self) -> str | None:
        if any("\0" in text for text in (self.directory, *self.names)) or any("/" in it for it in self.names):
            return "expected a directory, and names in it"
        return None if DIGEST.fullmatch(self.digest) else "digest: expected a SHA-256"


@dataclass(frozen=True, slots=True, kw_only=True)
class Ownership(Record):
    mode: int
    uid: int
    gid: int

    def problem(self) -> str | None:
        is_valid = (
            0 <= self.mode <= 0o777 and 0 <= min(self.uid, self.gid) <= max(self.uid, self.gid) < 1 << 32
        )
        return None if is_valid else "mode, uid or gid is out of range"


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectFiles(Record):
    """What a service mounts from the directory of its Compose file. Paths are as its definition has them."""

    directory: str
    host: str = ""
    inode: int = 0
    """These three tell the real directory from another at that path. The inode has 63 bits."""
    sent: tuple[str, ...] = ()
    digest: str = ""
    """Of the operator's bundle with the ``sent`` paths."""
    sent_at: int = 0
    private: Mapping[str, Ownership] = empty_map()
    """By path below the directory, those that not everyone may read. Programs refuse keys that are open."""
    expected: tuple[str, ...] = ()
    """Those that have content and were not sent. A task does not start on a machine without them."""

    @property
    def content(self) -> tuple[object, ...]:
        """What tells two releases apart. Owners do not: each checkout has its own."""
        modes = sorted((path, ownership.mode) for path, ownership in self.private.items())
        return (self.digest, *modes) if self.digest else ()

    def outdated(self) -> ProjectFiles:
        """Return them as they are once the real directory has changed: every machine gets a copy."""
        return replace(self, inode=0)

    def problem(self) -> str | None:
        top = self.directory.rstrip("/") + "/"
        for path in (self.directory, *self.sent, *self.expected):
            is_plain = posixpath.normpath(path) == path and "\0" not in path
            if not (is_plain and top.startswith("/") and f"{path}/".startswith(top)):
                return f"{path[:200]!r} is not in the project's directory"
        if not 0 <= self.sent_at < 1 << 40:
            return "sentAt is out of range"
        return (
            None
            if DIGEST.fullmatch(self.digest) or not (self.digest or self.sent)
            else "digest: expected a SHA-256"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Bundle(Record):
    """A job's or a service's files, a running task's last checkpoint, or some of a step's results."""

    digest: str
    """Of its manifest. That of results changes whenever there are more."""
    team: str = ""
    homes: tuple[str, ...] = ()
    """The instances that may be sent it."""
    copies: tuple[str, ...] = ()
    """Those that have synced all of it."""
    senders: tuple[str, ...] = ()
    """The users whose uploads the API passes on."""
    used_at: float = 0.0
    job: str = ""
    step: str = ""
    index: int = 0
    attempt: int = 0
    """These four are of a checkpoint's task. Results have the first two."""
    saved_on: tuple[str, ...] = ()
    """Of results: the ``instance`` and the ``output_copy`` of their attempts."""

    @property
    def is_checkpoint(self) -> bool:
        return bool(self.job) and not self.saved_on

    def problem(self) -> str | None:
        if not all(map(NAME.fullmatch, (self.team or "-", *self.homes, *self.copies))) or self.index < 0:
            return "team, homes and copies must be names, and index must not be negative"
        return None if DIGEST.fullmatch(self.digest) else "digest: expected a SHA-256"
