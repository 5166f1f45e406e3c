"""Records of volume backups: plans, runs assigned to agents, and agents' reports. PURE."""

import re
from enum import StrEnum

from cluster.codec import Record
from cluster.records.definitions import VOLUME_NAME
from journal.util.lazy import dataclass

BACKUPS_2 = "synod.backups-2"
"""An attribute of every agent. Upgrade from 1.1.0: without it, that release prunes no snapshot."""
KEEP_MAX = 500
TIME_LIMIT_S_MAX = 86_400
TEXT_CHARACTERS_MAX = 2_000
SNAPSHOT_ID = re.compile(r"[0-9a-f]{8,64}")

_REPOSITORY = re.compile(r"(/|local:/|(s3|sftp|rest|b2|azure|gs|swift|rclone):[^-])[^\x00-\x1f]+")
_WITH_PASSWORD = re.compile(r"://[^/]*:.*@|^rclone::[^:]*=")


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupPlan(Record):
    """How and when one volume is backed up."""

    volume: str
    repository: str
    """As restic names it."""
    secret: str
    """A ``valueFrom``: the repository's password, or a JSON object of variables."""
    series: str
    """Drawn with the plan. It tells its snapshots from those of a namesake in another installation.
    Empty: the plan is not stored, and only says where a restore or a listing finds the repository."""
    schedule: str = "@daily"
    timezone: str = "UTC"
    keep: int = 14
    """0: all."""
    keep_daily: int = 0
    keep_weekly: int = 0
    keep_monthly: int = 0
    """Also keep the last snapshot of this many periods that have one, in ``timezone``."""
    time_limit_s: int = 3_600
    dump: tuple[str, ...] = ()
    """A command whose output is saved. Empty: the writers are stopped, and the volume itself is saved."""
    load: tuple[str, ...] = ()
    """The command that reads that output. Empty: the output is a tar archive of the volume's files."""
    container: str = ""
    """Where these run. Empty: in the only one that writes to the volume."""
    changed_at: float = 0.0

    @property
    def kept_periods(self) -> tuple[int, int, int]:
        return self.keep_daily, self.keep_weekly, self.keep_monthly

    def problem(self) -> str | None:
        texts = (self.repository, self.secret, self.container, " ".join(self.dump), " ".join(self.load))
        if not VOLUME_NAME.fullmatch(self.volume):
            return f"{self.volume[:60]!r} is not a volume's name"
        if any(len(text) > TEXT_CHARACTERS_MAX or "\0" in text for text in texts):
            return f"a setting has a NUL, or more than {TEXT_CHARACTERS_MAX} characters"
        if not _REPOSITORY.fullmatch(self.repository):
            return "the repository must be an absolute path, or a restic URL such as s3:HOST/BUCKET"
        if _WITH_PASSWORD.search(self.repository):
            return "the repository's URL has a password: put it into the secret, as RESTIC_REST_PASSWORD"
        if not all(0 <= count <= KEEP_MAX for count in (self.keep, *self.kept_periods)):
            return f"keep must be 0 to {KEEP_MAX}"
        if not 1 <= self.time_limit_s <= TIME_LIMIT_S_MAX:
            return f"the time limit must be 1 to {TIME_LIMIT_S_MAX} seconds"
        if (self.load or self.container) and not self.dump:
            return "a load command and a container need a dump command"
        return None


class Action(StrEnum):
    BACKUP = "backup"
    RESTORE = "restore"
    LIST = "list"


@dataclass(frozen=True, slots=True, kw_only=True)
class RepositoryCheck(Record):
    """How far a plan's backups are with reading their repository back. Each passes it on to the next."""

    read_at: float = 0.0
    part: int = 0
    """The one to read next, counted from 0."""
    parts: int = 1
    damage: str = ""
    """What restic has reported, until a check succeeds."""
    is_part_corrupt: bool = False
    """Reading ``part`` has shown damage, so only reading it again can show the repair."""
    is_skipped: bool = False
    """The last backup had too little time even to look for missing packs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupRun(Record):
    """An order to one agent. Until it has ended, that agent may open the plan's secret."""

    action: Action
    plan: BackupPlan
    created_at: float
    attempt: int = 1
    may_create: bool = False
    """No backup of the plan is known to be in the repository, so it may not exist yet."""
    accepts_size: bool = False
    """The backup becomes the new baseline, however small it is."""
    has_new_dump: bool = False
    """Its command has changed the plan's dump, which may well be much smaller: that is only a warning."""
    lock_wait_s: float = 0.0
    """How long removing old snapshots may wait for other users of the repository."""
    unpruned_before: int = 0
    """How many backups in a row, just before this one, could not remove old snapshots."""
    last_check: RepositoryCheck | None = None
    source: str = ""
    """The volume whose snapshot is restored, if that is not the plan's."""
    task: str = ""
    container: str = ""
    """Where the dump or load command runs."""
    snapshot: str = ""
    """The beginning of the id of the one to restore. Empty: the latest."""
    overwrite: bool = False
    history: str = ""
    """``Journal.history`` when a restore was asked for: a backup of the journal must not repeat it."""
    is_cleared: bool = False
    """The answer to ``Step.HOLDING``: the volume is the agent's once the ``stopped`` tasks have ended."""
    stopped: tuple[str, ...] = ()
    ended_at: float | None = None
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot(Record):
    id: str
    created_at: float
    series: str = ""
    copy: str = ""
    """The ``VolumeCopy.id`` of what was saved: another one for a volume that was replaced."""
    is_dump: bool = False
    """It is for a load command, and is no archive of files."""
    size: int | None = None
    """In bytes, before restic compresses it. None: unknown."""
    baseline: int | None = None
    """The size of the largest snapshot before it, since one was last accepted. 0: none, or its own was
    accepted. None: its agent did not know."""
    position: int | None = None
    """Its time in seconds, raised above those of all earlier snapshots, whatever the clocks said.
    Data of 1.0.0: None."""

    @property
    def sort_key(self) -> float:
        return self.created_at if self.position is None else self.position

    @property
    def has_shrunk(self) -> bool:
        return self.size is not None and 2 * self.size < (self.baseline or 0)


class Step(StrEnum):
    STARTED = "started"
    HOLDING = "stopping the volume's tasks"
    """No further task of the volume starts on this machine."""
    SAVING = "saving"
    LOADING = "loading"
    FILLING = "writing the volume"
    FILLED = "written"
    DONE = "done"


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupReport(Record):
    """How far the agent is with a run. Each step is written before it begins."""

    step: Step = Step.STARTED
    snapshots: tuple[Snapshot, ...] = ()
    """The one that was saved or is restored, or those that were listed."""
    copy: str = ""
    """The id of the volume that a restore has written, or is renaming into place."""
    error: str = ""
    warning: str = ""
    dump_errors: str = ""
    """What the dump command printed to standard error, if its snapshot has shrunk."""
    check: RepositoryCheck | None = None
