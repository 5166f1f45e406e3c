"""AWS Batch records other than jobs. No scheduler reads them: the API translates them to a ``Job``. PURE."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from cluster.codec import Record, empty_map
from cluster.keys import DEFAULT_CLUSTER, PRIORITY_MAX, NameInvalid, split_definition
from cluster.kinds import NAME
from cluster.records.memberships import Membership
from journal.util.lazy import dataclass

ATTEMPTS_MAX = 10
EXIT_RULES_MAX = 5
PATTERN_CHARACTERS_MAX = 512
TIMEOUT_S_MIN = 60
VCPUS_MAX = 1_000_000
SUBNETS_MAX = 16
FARGATE_TYPES = ("FARGATE", "FARGATE_SPOT")


@dataclass(frozen=True, slots=True, kw_only=True)
class ExitRule(Record):
    """An entry of ``evaluateOnExit``."""

    action: str
    on_exit_code: str = ""
    on_reason: str = ""
    on_status_reason: str = ""

    def problem(self) -> str | None:
        patterns = self.on_exit_code, self.on_reason, self.on_status_reason
        if self.action.upper() not in ("RETRY", "EXIT"):
            return f"action: expected RETRY or EXIT, got {self.action[:40]!r}"
        if not any(patterns):
            return "expected at least one of onExitCode, onReason and onStatusReason"
        if any(len(pattern) > PATTERN_CHARACTERS_MAX or "*" in pattern[:-1] for pattern in patterns):
            return f"a pattern has at most {PATTERN_CHARACTERS_MAX} characters, and * only at its end"
        if self.on_exit_code.removesuffix("*").strip("0123456789"):
            return f"onExitCode: expected digits, got {self.on_exit_code[:40]!r}"
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryStrategy(Record):
    attempts: int = 1
    evaluate_on_exit: tuple[ExitRule, ...] = ()

    def problem(self) -> str | None:
        if not 1 <= self.attempts <= ATTEMPTS_MAX:
            return f"attempts {self.attempts} is outside 1 to {ATTEMPTS_MAX}"
        if len(self.evaluate_on_exit) > EXIT_RULES_MAX:
            return f"evaluateOnExit has at most {EXIT_RULES_MAX} entries"
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class Timeout(Record):
    attempt_duration_seconds: int | None = None

    def problem(self) -> str | None:
        if self.attempt_duration_seconds is not None and self.attempt_duration_seconds < TIMEOUT_S_MIN:
            return f"attemptDurationSeconds {self.attempt_duration_seconds} is below {TIMEOUT_S_MIN}"
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class JobSettings(Record):
    """What a job definition says and SubmitJob may override, apart from the container."""

    parameters: Mapping[str, str] = empty_map()
    retry_strategy: RetryStrategy | None = None
    timeout: Timeout | None = None
    scheduling_priority: int | None = None
    propagate_tags: bool | None = None

    def problem(self) -> str | None:
        if not 0 <= (self.scheduling_priority or 0) <= PRIORITY_MAX:
            return f"the scheduling priority {self.scheduling_priority} is outside 0 to {PRIORITY_MAX}"
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class JobDefinition(Record):
    """Never changed once registered, but for ``deregistered_at`` and ``tags``."""

    name: str
    revision: int
    task_definition: str
    """``family:revision`` of what its jobs run. That is created, deregistered and deleted with this."""
    container_properties: Mapping[str, Any] = empty_map()
    """As they were sent."""
    platform_capabilities: tuple[str, ...] = ()
    settings: JobSettings
    tags: Mapping[str, str] = empty_map()
    deregistered_at: float | None = None
    short_name: str = ""
    """As a team's member gave it, where ``name`` has the team's before it."""

    @property
    def id(self) -> str:
        return definition_id(self.name, self.revision)

    @property
    def is_active(self) -> bool:
        return self.deregistered_at is None

    def problem(self) -> str | None:
        try:
            split_definition(self.task_definition)
            split_definition(f"{self.name}:{self.revision}")
        except NameInvalid as error:
            return str(error)
        return None


def definition_id(name: str, revision: int) -> str:
    """Return the last name in a job definition's key. A name's revisions sort by number."""
    return f"{name}-{revision:010d}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ComputeResources(Record):
    """What describes EC2's machines is kept in ``extra``."""

    type: str
    maxv_cpus: int
    subnets: tuple[str, ...] = ()
    security_group_ids: tuple[str, ...] = ()

    def problem(self) -> str | None:
        if self.type not in (*FARGATE_TYPES, "EC2", "SPOT"):
            return f"type: expected FARGATE, FARGATE_SPOT, EC2 or SPOT, got {self.type[:40]!r}"
        if not 0 <= self.maxv_cpus <= VCPUS_MAX:
            return f"maxvCpus {self.maxv_cpus} is outside 0 to {VCPUS_MAX}"
        if self.type in FARGATE_TYPES and not 1 <= len(self.subnets) <= SUBNETS_MAX:
            return f"subnets: expected 1 to {SUBNETS_MAX} for Fargate, got {len(self.subnets)}"
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class ComputeEnvironment(Record):
    name: str
    cluster: str
    enabled: bool = True
    resources: ComputeResources | None = None
    """None: it is UNMANAGED."""
    membership: Membership | None = None
    """When its resources were last set. These groups restrict its jobs even after their deletion."""
    stored: Mapping[str, Any] = empty_map()
    """Parameters that are only shown again."""
    tags: Mapping[str, str] = empty_map()
    is_strict: bool | None = None
    """Whether it refuses jobs that ``maxvCpus`` would not limit. Data of 1.1.0: it takes them."""

    @property
    def share(self) -> str:
        return share_name(self.name)

    @property
    def has_own_cluster(self) -> bool:
        return self.cluster == self.share

    @property
    def is_fargate(self) -> bool:
        return self.resources is not None and self.resources.type in FARGATE_TYPES

    @property
    def network(self) -> Mapping[str, Any]:
        """Return ECS's ``networkConfiguration`` of its jobs."""
        if self.resources is None or not self.is_fargate:
            return {}
        return awsvpc(self.resources.subnets, self.resources.security_group_ids)

    def problem(self) -> str | None:
        return (
            None if all(map(NAME.fullmatch, (self.share, self.cluster))) else "name, cluster: expected names"
        )


def share_name(environment: str) -> str:
    """Return the name of the share that an environment's jobs are charged to, and of its own cluster."""
    return f"{environment}_Batch"


def awsvpc(subnets: Iterable[str], groups: Iterable[str]) -> dict[str, Any]:
    return {"awsvpcConfiguration": {"subnets": list(subnets), "securityGroups": list(groups)}}


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueEnvironment(Record):
    """As in ``JobQueue``."""

    cluster: str
    environment: str = ""
    order: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeLimit(Record):
    """One of a queue's ``jobStateTimeLimitActions``. The shortest holds, for a job that fits nowhere."""

    reason: str
    state: str
    max_time_seconds: int
    action: str

    def problem(self) -> str | None:
        if not 600 <= self.max_time_seconds <= 86_400:
            return f"maxTimeSeconds {self.max_time_seconds} is outside 600 to 86400"
        return None if (self.state, self.action) == ("RUNNABLE", "CANCEL") else "expected RUNNABLE and CANCEL"


@dataclass(frozen=True, slots=True, kw_only=True)
class JobQueue(Record):
    cluster: str = DEFAULT_CLUSTER
    environment: str = ""
    """Its ``ComputeEnvironment``; empty: it names the cluster itself."""
    order: int = 1
    others: tuple[QueueEnvironment, ...] = ()
    """The compute environments that were listed after that one."""
    priority: int = 0
    enabled: bool = True
    scheduling_policy: str = ""
    time_limits: tuple[TimeLimit, ...] | None = None
    tags: Mapping[str, str] = empty_map()

    @property
    def runs_in(self) -> str:
        """Return the name of its compute environment, of either kind."""
        return self.environment or self.cluster

    @property
    def choices(self) -> list[JobQueue]:
        """Return it once for each compute environment, as if that were its only one."""
        return [replace(self, others=()), *map(self.on, self.others)]

    def on(self, first: QueueEnvironment, *others: QueueEnvironment) -> JobQueue:
        return replace(
            self, cluster=first.cluster, environment=first.environment, order=first.order, others=others
        )

    def problem(self) -> str | None:
        if not 0 <= self.priority <= PRIORITY_MAX:
            return f"priority {self.priority} is outside 0 to {PRIORITY_MAX}"
        clusters = (self.cluster, *(it.cluster for it in self.others))
        return None if all(map(NAME.fullmatch, clusters)) else "cluster: expected a name"


@dataclass(frozen=True, slots=True, kw_only=True)
class SchedulingPolicy(Record):
    fairshare_policy: Mapping[str, Any] = empty_map()
    """As it was sent."""
    tags: Mapping[str, str] = empty_map()


@dataclass(frozen=True, slots=True, kw_only=True)
class JobDependency(Record):
    job_id: str = ""
    type: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchSubmission(Record):
    """What SubmitJob said, as DescribeJobs shows it again. It is kept in ``Job.dialect``."""

    queue: str
    definition: str
    revision: int
    settings: JobSettings
    is_array: bool = False
    share_identifier: str = ""
    depends_on: tuple[JobDependency, ...] = ()
    tags: Mapping[str, str] = empty_map()
