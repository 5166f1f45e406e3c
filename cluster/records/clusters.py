"""Records of clusters, idempotency tokens, queued runs and account settings. PURE."""

from collections.abc import Mapping
from typing import Any

from cluster.codec import Record, empty_map, on_wire
from cluster.keys import PRIORITY_MAX
from cluster.records.bundles import ProjectFiles
from cluster.records.common import ClusterStatus, PlacementConstraint, PlacementStrategy, Tag
from cluster.records.containers import TaskOverride
from cluster.records.memberships import Membership
from cluster.records.tasks import Task, group_problem
from journal.util.lazy import dataclass

RUN_COUNT_MAX = 100_000
"""Tasks of one queued run. Its record could not list the ids of more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSetting(Record):
    name: str
    value: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class CapacityProviderStrategyItem(Record):
    capacity_provider: str
    weight: int = 0
    base: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster(Record):
    cluster_name: str
    status: ClusterStatus = ClusterStatus.ACTIVE
    settings: tuple[ClusterSetting, ...] = ()
    configuration: Mapping[str, Any] = empty_map()
    capacity_providers: tuple[str, ...] = ()
    default_capacity_provider_strategy: tuple[CapacityProviderStrategyItem, ...] = ()
    service_connect_defaults: Mapping[str, Any] = empty_map()
    tags: tuple[Tag, ...] = ()
    created_at: float = 0.0
    for_batch: bool | None = None
    """Compute environments created it, and no CreateCluster has followed: it goes with the last of them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenFailure(Record):
    """A failure as RunTask answered it; ``instance`` where one is to blame."""

    instance: str = ""
    reason: str = ""
    detail: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Token(Record):
    """What a ``clientToken`` stands for, so that the same request again gets the same answer."""

    request: str
    """Digest of the request: another one under the same token is refused."""
    tasks: tuple[str, ...] = ()
    failures: tuple[TokenFailure, ...] = ()
    created_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class QueuedRun(Record):
    """Tasks that wait for capacity: those of a job's step or a schedule, or a stored run of its own."""

    task_definition: str
    """``family:revision``"""
    count: int
    """Tasks that have no place yet."""
    placed: tuple[str, ...] = ()
    """Tasks that have one."""
    priority: int = 0
    """Higher goes first."""
    owner: str = ""
    """Whose turn it is: runs of one priority take turns by owner."""
    submitted_at: float = 0.0
    not_after: float | None = None
    """Given up after this time."""
    overrides: TaskOverride | None = None
    placement_constraints: tuple[PlacementConstraint, ...] = ()
    placement_strategy: tuple[PlacementStrategy, ...] = ()
    capacity_provider_strategy: tuple[CapacityProviderStrategyItem, ...] = ()
    started_by: str = ""
    group: str = ""
    tags: tuple[Tag, ...] = ()
    propagate_tags: str = ""
    enable_execute_command: bool = False
    refuses_exec: bool | None = None
    enable_ecs_managed_tags: bool = on_wire("enableECSManagedTags", default=False)
    launch_type: str = ""
    reference_id: str = ""
    network_configuration: Mapping[str, Any] = empty_map()
    membership: Membership | None = None
    image_digests: Mapping[str, str] = empty_map()
    project_files: ProjectFiles | None = None
    borrows_from: str = ""
    """These three as in its tasks."""
    team: str = ""
    """Who is charged; empty: the operator. The run of a job's step has the job's team."""
    confined: bool = False
    """Whether a tenant submitted it: see ``cluster.containers.confinement``."""
    reason: str = ""
    """Data of 0.2.0: why it waits. See ``why_waiting``."""
    task: Task | None = None
    """Of a RunTask that waits: its one task, whose id is the run's name. The API ends it at ``not_after``."""

    def problem(self) -> str | None:
        if self.count < 0:
            return f"count {self.count} must not be negative"
        if self.count > RUN_COUNT_MAX:
            return f"count {self.count} is over {RUN_COUNT_MAX}"
        if not 0 <= self.priority <= PRIORITY_MAX:
            return f"priority {self.priority} is outside 0 to {PRIORITY_MAX}"
        if self.overrides and min(self.overrides.amounts(), default=0) < 0:
            return "overrides: cpu and memory must not be negative"
        if self.task is not None and self.count != 1:
            return f"a run that holds its task has the count 1, not {self.count}"
        return group_problem(self.group)


@dataclass(frozen=True, slots=True, kw_only=True)
class Slot(Record):
    """A place that a scheduler fills with one task at a time, so that its copies never fill it twice."""

    instance: str
    task: str
    """The newest one that it was given; the slot is free again once that has stopped."""
    failures: int = 0
    """Tasks before it that failed, one after the other."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AccountSetting(Record):
    name: str
    value: str
    principal_arn: str = ""
    """"": the default of everybody who has none of their own."""
