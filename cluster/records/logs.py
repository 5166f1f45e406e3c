"""Log groups that users created, configured or deleted, and the mapping of containers to log streams. PURE.

What containers write is with their agents.
"""

import re
from collections.abc import Mapping
from fnmatch import fnmatchcase

from cluster.codec import Record, empty_map
from cluster.records.containers import ContainerDefinition
from cluster.records.metrics import Metric
from journal.util.lazy import dataclass

AWSLOGS = "awslogs"
_OF_BATCH = "/aws/batch/"
_PREFIXES = ("", "/ecs/", "/aws/ecs/", _OF_BATCH)
DAY_MS = 24 * 3600 * 1000
RUNTIME_ID_CHARACTERS = 64
_NUMBER = re.compile(r"[-+]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]{1,2})?")


@dataclass(frozen=True, slots=True, kw_only=True)
class LogPolicy(Record):
    name: str = ""
    document: str
    updated_at: float = 0.0
    revision: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricFilter(Record):
    """Adds ``value`` to a metric for each line of its group that matches, and ``default`` for each other."""

    name: str
    pattern: str = ""
    metric: Metric
    value: str
    """A number, as it was given."""
    default: float | None = None
    unit: str = ""
    created_ms: int = 0
    """Earlier lines do not count."""

    def problem(self) -> str | None:
        if _NUMBER.fullmatch(self.value):
            return None
        return f"metricValue: expected a number, got {self.value!r}; fields of events are not supported"


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamMark(Record):
    end: int = 0
    last_ms: int = 0
    """Of the last line that was counted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogCursor(Record):
    """How far the lines of one group on one machine are counted."""

    since_ms: int = 0
    """Earlier lines are never counted, so a stream that was counted only before then needs no mark."""
    marks: Mapping[str, StreamMark] = empty_map()


@dataclass(frozen=True, slots=True, kw_only=True)
class LogGroup(Record):
    log_group_name: str
    creation_time: float = 0.0
    retention_in_days: int | None = None
    tags: Mapping[str, str] = empty_map()
    deletion_protection_enabled: bool | None = None
    log_group_class: str = ""
    kms_key_id: str = ""
    policy: LogPolicy | None = None
    stream_count: int = 0
    """Of its pushed streams."""
    filters: tuple[MetricFilter, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamPart(Record):
    """A machine that has events of a pushed stream."""

    number: int
    cluster: str
    instance: str
    since_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class PushedStream(Record):
    """A stream from CreateLogStream."""

    name: str
    id: str
    """Keeps its events apart from those of a deleted stream of the same name."""
    created_at: float = 0.0
    group_created_at: float = 0.0
    parts: tuple[StreamPart, ...] = ()
    written_at: float = 0.0
    """Renewed before a write, at most every few hours."""
    is_managed: bool = False
    """Whether Terraform created it. Then only DeleteLogStream or DeleteLogGroup deletes it."""

    @property
    def used_at(self) -> float:
        return max(self.created_at, self.written_at)

    def is_in(self, group: LogGroup | None) -> bool:
        """Say whether it is of this group, and not left over from a deleted one of that name."""
        return group is not None and group.creation_time == self.group_created_at

    def part_on(self, cluster: str, instance: str) -> StreamPart | None:
        return next((it for it in self.parts if (it.cluster, it.instance) == (cluster, instance)), None)

    def part_id(self, part: StreamPart) -> str:
        return f"{self.id}-{part.number}"


@dataclass(frozen=True, slots=True, kw_only=True)
class LogGroupDeletion(Record):
    """Tells agents, whenever they next look, to delete the lines that a group had until then."""

    name: str
    deleted_at: float


@dataclass(frozen=True, slots=True)
class GroupRules:
    """Which lines of a group still exist."""

    days: int | None = None
    deleted_ms: int = 0

    def oldest_ms(self, now_ms: int, default_days: int = 0) -> int:
        """Return the time before which lines are gone. ``default_days``: without a policy; 0: for ever."""
        days = self.days or default_days
        return max(now_ms - days * DAY_MS if days else 0, self.deleted_ms)


def log_prefixes(team: str) -> tuple[str, ...]:
    """Return what may come before a team's name in its log groups. ``/aws/batch/job`` is the operator's."""
    is_like_job = fnmatchcase("job:log-stream:", f"{team}:*")
    return tuple(it for it in _PREFIXES if it != _OF_BATCH or not is_like_job)


def without_prefix(group: str, team: str = "") -> str:
    """Return the part of a group's name that would begin with its team's."""
    return min(map(group.removeprefix, log_prefixes(team)), key=len)


def group_of(container: ContainerDefinition) -> str:
    """Return the log group that a container writes to, "" if it is none."""
    logs = container.log_configuration
    return logs.options.get("awslogs-group", "") if logs and logs.log_driver == AWSLOGS else ""


def stream_name(container: ContainerDefinition, task: str, runtime_id: str) -> str:
    """Return the name of a container's stream in its group."""
    assert container.log_configuration is not None
    prefix = container.log_configuration.options.get("awslogs-stream-prefix")
    if prefix:
        return f"{prefix}/{container.name}/{task}"
    return runtime_id if len(runtime_id) == RUNTIME_ID_CHARACTERS else f"{container.name}/{task}"
