"""Sets of files in the agents' store: whose they are, and where. The files never pass the journal. PURE."""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import StrEnum

from cluster.codec import Record
from cluster.kinds import NAME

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

    def problem(self) -> str | None:
        if any("\0" in text for text in (self.directory, *self.names)) or any("/" in it for it in self.names):
            return "expected a directory, and names in it"
        return None if DIGEST.fullmatch(self.digest) else "digest: expected a SHA-256"


@dataclass(frozen=True, slots=True, kw_only=True)
class Bundle(Record):
    """A job's files, the checkpoint that a running task was last seen with, or some of a step's results."""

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
