"""Records of services: desired state, deployment progress, and the index of their tasks. PURE."""

from collections.abc import Mapping
from enum import StrEnum

from cluster.codec import Record, empty_map, on_wire
from cluster.keys import NameInvalid, check_name
from cluster.records.bundles import ProjectFiles
from cluster.records.clusters import CapacityProviderStrategyItem
from cluster.records.common import ConstraintType, PlacementConstraint, PlacementStrategy, Tag
from cluster.records.memberships import Membership
from cluster.records.staging import Position, Staging
from journal.util.lazy import dataclass

COUNT_MAX = 5_000
"""Tasks that the APIs let a service ask for, as ECS does."""
EVENTS_MAX = 100
"""Events that a service keeps, the newest first, as ECS does."""


UNABLE = "was unable to place a task"
STUCK = "was unable to stop or start tasks during a deployment"
SCALED, STAYS = "was scaled from", "stays at"
WARNING = "has a warning:"
BY_USER = "Deployment was rolled back on request."
FAILED_HEALTH_CHECKS = ("failed container health checks", "failed ELB health checks")
"""ECS's wording of events and stop reasons: the scheduler writes it, ``cluster.status.health`` reads it."""


class ServiceStatus(StrEnum):
    """DRAINING: deleted, and its tasks are being stopped. INACTIVE: gone, and still describable."""

    ACTIVE = "ACTIVE"
    DRAINING = "DRAINING"
    INACTIVE = "INACTIVE"


class SchedulingStrategy(StrEnum):
    REPLICA = "REPLICA"
    DAEMON = "DAEMON"


class RolloutState(StrEnum):
    IN_PROGRESS = "IN_PROGRESS"
    COMPLETED = "COMPLETED"
    FAILED = "FAILED"


class DeploymentStatus(StrEnum):
    """STOPPED: it failed and was not rolled back, or a newer one replaced it or its rollback."""

    IN_PROGRESS = "IN_PROGRESS"
    SUCCESSFUL = "SUCCESSFUL"
    STOPPED = "STOPPED"
    ROLLBACK_IN_PROGRESS = "ROLLBACK_IN_PROGRESS"
    ROLLBACK_SUCCESSFUL = "ROLLBACK_SUCCESSFUL"
    ROLLBACK_FAILED = "ROLLBACK_FAILED"


class ThresholdType(StrEnum):
    """How ``value`` of a threshold is meant: so many tasks, or percent of ``desiredCount``; BOUNDED is at
    least 3 and at most 200 tasks."""

    COUNT = "COUNT"
    BOUNDED_PERCENT = "BOUNDED_PERCENT"
    UNBOUNDED_PERCENT = "UNBOUNDED_PERCENT"


@dataclass(frozen=True, slots=True, kw_only=True)
class ThresholdConfiguration(Record):
    """How many tasks may fail before a deployment is given up."""

    type: ThresholdType
    value: int


@dataclass(frozen=True, slots=True, kw_only=True)
class DeploymentCircuitBreaker(Record):
    enable: bool
    rollback: bool
    reset_on_healthy_task: bool | None = None
    """Whether failures are forgotten when a task becomes healthy. None: they are."""
    threshold_configuration: ThresholdConfiguration | None = None
    """None: BOUNDED_PERCENT 50."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeploymentAlarms(Record):
    alarm_names: tuple[str, ...]
    enable: bool
    rollback: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class DeploymentConfiguration(Record):
    """How many tasks a rolling update may take away and add, in percent of ``desiredCount``."""

    minimum_healthy_percent: int | None = None
    """None: 100, for DAEMON 0."""
    maximum_percent: int | None = None
    """None: 200, for DAEMON 100."""
    deployment_circuit_breaker: DeploymentCircuitBreaker | None = None
    alarms: DeploymentAlarms | None = None
    bake_time_in_minutes: int | None = None
    """How long alarms are still watched when all tasks are replaced. None: as long as they take to react."""
    strategy: str = ""
    """What goes with it is in ``extra``. A deployment has what follows from all that, as its ``staging``."""

    @property
    def is_staged(self) -> bool:
        return self.strategy not in ("", "ROLLING")

    @property
    def watched_alarms(self) -> tuple[str, ...]:
        return self.alarms.alarm_names if self.alarms and self.alarms.enable else ()


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadBalancer(Record):
    target_group_arn: str = ""
    load_balancer_name: str = ""
    container_name: str = ""
    container_port: int | None = None


class Condition(StrEnum):
    """What all tasks of a service must be, before one that depends on it starts."""

    STARTED = "STARTED"
    HEALTHY = "HEALTHY"
    SUCCEEDED = "SUCCEEDED"
    HANDED_OVER = "HANDED_OVER"
    """Those that it no longer wants have stopped: see ``cluster.storage.handover``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Dependency(Record):
    service: str
    condition: Condition = Condition.STARTED
    required: bool = True
    """False: it is not waited for if it does not exist, or has failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Restart(Record):
    """A task that exits with 0 is not replaced. One that exits with an error is, this often."""

    retries: int | None = None
    """For each desired task of a deployment. 0 is Compose's ``no``, None its plain ``on-failure``."""

    def problem(self) -> str | None:
        return "retries must not be negative" if (self.retries or 0) < 0 else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Deployment(Record):
    """One version of a service. The newest is PRIMARY, older ones ACTIVE while they have tasks."""

    id: str
    """``ecs-svc/<19 digits>``, or a UUID if Blox made it: ``startedBy`` of its tasks."""
    task_definition: str
    """``family:revision``"""
    created_at: float = 0.0
    updated_at: float = 0.0
    launch_type: str = ""
    capacity_provider_strategy: tuple[CapacityProviderStrategyItem, ...] = ()
    load_balancers: tuple[LoadBalancer, ...] = ()
    """The service's when it was made: its tasks stay in these groups until they are replaced."""
    rolls_back: str = ""
    """The deployment whose failure made this one PRIMARY again."""
    image_digests: Mapping[str, str] = empty_map()
    """By container, the digest that its first task reported. All its later tasks run that."""
    membership: Membership | None = None
    project_files: ProjectFiles | None = None
    refreshes: str = ""
    """An earlier deployment. This one is dropped if its tags still have the digests of that."""
    staging: Staging | None = None
    """None: a rolling update. It is removed when the deployment is complete."""
    before: str = ""
    """The task definition of a job that has yet to succeed before its first task starts."""

    @property
    def release(self) -> tuple[object, ...]:
        """What its tasks run. A restart has the same."""
        files = self.project_files.content if self.project_files else ()
        return self.task_definition, files, *sorted(self.image_digests.items())


@dataclass(frozen=True, slots=True, kw_only=True)
class Takeover(Record):
    """The containers that Docker Compose runs for a service."""

    instance: str
    containers: tuple[str, ...] = ()
    """Their ids."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Service(Record):
    """What people want of a service. The API writes it; the service scheduler adds a rollback's
    deployment, takes away deployments that are over, and makes a DRAINING one INACTIVE."""

    service_name: str
    status: ServiceStatus = ServiceStatus.ACTIVE
    task_definition: str
    """``family:revision`` of the PRIMARY deployment."""
    desired_count: int = 0
    scheduling_strategy: SchedulingStrategy = SchedulingStrategy.REPLICA
    deployment_configuration: DeploymentConfiguration = DeploymentConfiguration()
    placement_constraints: tuple[PlacementConstraint, ...] = ()
    placement_strategy: tuple[PlacementStrategy, ...] = ()
    deployments: tuple[Deployment, ...] = ()
    """The newest first: that is PRIMARY."""
    launch_type: str = ""
    capacity_provider_strategy: tuple[CapacityProviderStrategyItem, ...] = ()
    """Of the PRIMARY deployment: see ``cluster.fit.strategies``."""
    platform_version: str = ""
    role_arn: str = ""
    load_balancers: tuple[LoadBalancer, ...] = ()
    health_check_grace_period_seconds: int | None = None
    healthy_after_s: float | None = None
    """Not ECS's. After how long a task without a health check is healthy; None: as the scheduler has it."""
    lost_after_s: float | None = None
    """Not ECS's. How long a task's instance may be unreachable before it is replaced; None: likewise."""
    availability_zone_rebalancing: str = ""
    enable_execute_command: bool = False
    refuses_exec: bool | None = None
    """Whether ``enableExecuteCommand`` was last sent as false."""
    enable_ecs_managed_tags: bool = on_wire("enableECSManagedTags", default=False)
    propagate_tags: str = ""
    tags: tuple[Tag, ...] = ()
    created_at: float = 0.0
    created_by: str = ""
    client_token: str = ""
    team: str = ""
    """Who its tasks are charged to; empty: the operator."""
    confined: bool = False
    """Whether a tenant submitted it: see ``cluster.containers.confinement``."""
    project: str = ""
    """Not ECS's. The Compose project that it belongs to."""
    starts_after: tuple[Dependency, ...] = ()
    """Not ECS's. What each deployment waits for before its first task: see ``cluster.status.lifecycle``."""
    restart: Restart | None = None
    """Not ECS's, and not for a daemon. None: a task is replaced however it ends."""
    takes_over: Takeover | None = None
    """Not ECS's. No task starts until those have stopped: see ``schedulers.service.preparing``."""
    outgoing: Mapping[str, str] = empty_map()
    """Not ECS's. By host, a target group that its route is leaving. Until then the present tasks stay, even
    if the service has left its project: see ``synod.apply.routes``."""

    @property
    def primary(self) -> Deployment | None:
        return self.deployments[0] if self.deployments else None

    @property
    def group(self) -> str:
        return f"service:{self.service_name}"

    @property
    def minimum_healthy_percent(self) -> int:
        given = self.deployment_configuration.minimum_healthy_percent
        return given if given is not None else 100 if self.is_replica else 0

    @property
    def maximum_percent(self) -> int:
        given = self.deployment_configuration.maximum_percent
        return given if given is not None else 200 if self.is_replica else 100

    @property
    def is_replica(self) -> bool:
        return self.scheduling_strategy is SchedulingStrategy.REPLICA

    def problem(self) -> str | None:
        try:
            check_name(self.service_name, "service")
        except NameInvalid as error:
            return str(error)
        if self.desired_count < 0:
            return f"desiredCount {self.desired_count} must not be negative"
        ids = [deployment.id for deployment in self.deployments]
        if len(set(ids)) != len(ids):
            return "two deployments have the same id"
        for constraint in self.placement_constraints:
            if constraint.type is ConstraintType.DISTINCT_INSTANCE and constraint.expression:
                return "distinctInstance takes no expression"
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceEvent(Record):
    """What people read in the console: ``(service web) has reached a steady state.``"""

    id: str
    created_at: float
    message: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DeploymentRollout(Record):
    """How far one deployment is."""

    id: str
    rollout_state: RolloutState = RolloutState.IN_PROGRESS
    rollout_state_reason: str = ""
    failed_tasks: int = 0
    updated_at: float = 0.0
    next_attempt_at: float = 0.0
    """Nothing is started before: tasks that keep failing are retried with growing delay."""
    outlive_s: float = 0.0
    """A task of it is not healthy before it has run so long: others ended by themselves that ran for about
    half of it, since all were healthy."""
    was_running: bool = False
    """Whether a task of it has run, and none was found unhealthy since."""
    was_healthy: bool = False
    """Whether a task of it was ever healthy."""
    pins_images: bool = False
    """Whether its first task fixes its image digests. Data of 0.2.0: it does not."""
    is_released: bool = False
    """Whether what the service starts after has been ready. It is not waited for again."""
    succeeded: int = 0
    given_up: int = 0
    """Tasks that ``Service.restart`` does not replace: those that exited with 0, and with an error."""
    exit_code: int = 0
    """Of the last that was given up."""
    retried: int = 0
    """Tasks that exited with an error and were replaced, if ``Restart.retries`` limits that."""
    baking_since: float | None = None
    """If it has alarms: since when it lacks nothing but its bake time."""
    ignores_alarms: bool | None = None
    """True if one was in ALARM when it began."""
    triggered_alarms: tuple[str, ...] = ()
    """Those that made it fail."""
    last_failure: str = ""
    """Why the last of ``failed_tasks`` stopped."""
    position: Position | None = None
    """Of a staged deployment."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeploymentOutcome(Record):
    """What became of a deployment: see ``cluster.deployments.outcomes``."""

    deployment: Deployment
    status: DeploymentStatus = DeploymentStatus.IN_PROGRESS
    reason: str = ""
    updated_at: float = 0.0
    rolled_back_to: str = ""
    ignores_alarms: bool | None = None
    triggered_alarms: tuple[str, ...] = ()

    @property
    def is_final(self) -> bool:
        return self.status not in (DeploymentStatus.IN_PROGRESS, DeploymentStatus.ROLLBACK_IN_PROGRESS)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollout(Record):
    """What the service scheduler knows of a service. Others write it only to stop or steer a deployment."""

    deployments: tuple[DeploymentRollout, ...] = ()
    events: tuple[ServiceEvent, ...] = ()
    """The newest first, at most ``EVENTS_MAX``."""
    steady: bool = False
    """Whether the newest state that was announced is the steady one."""
    counted_to: int = 0
    """Tasks whose end was reported up to this revision are counted where they failed: each once,
    whichever copy of the scheduler counts, and however long none ran."""
    registered: Mapping[str, tuple[str, ...]] = empty_map()
    """By target group's ARN, the tasks (abbreviated) whose registration was announced."""
    retired: tuple[Deployment, ...] = ()
    """The last few good deployments that have left the service's record, the newest first: a rollback must
    not depend on history, which is compacted."""
    outcomes: tuple[DeploymentOutcome, ...] = ()
    """Of the last few deployments that ceased to be PRIMARY, the newest first."""
    ran_last: str = ""
    """The deployment of the newest task that has run: under a restart rule, or in releases with volumes."""
    moves: Mapping[str, str] = empty_map()
    """By a new task, the one in another zone whose place it takes."""
    unmoved_until: float | None = None
    """A move between zones has failed: no other begins before then."""
    warnings: tuple[str, ...] = ()
    """Those that hold: see ``cluster.deployments.service_warnings``."""
    postponed: tuple[str, ...] = ()
    """The warnings that returned too soon after their last event, and are still to be announced."""
    preparing: tuple[str, ...] = ()
    """The instances that have a ``Preparation`` of the service."""

    def deployment(self, deployment_id: str) -> DeploymentRollout | None:
        return next((rollout for rollout in self.deployments if rollout.id == deployment_id), None)

    def problem(self) -> str | None:
        return f"events holds over {EVENTS_MAX}" if len(self.events) > EVENTS_MAX else None


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceTask(Record):
    """A line of a service's index: a task that it has, and that has not stopped."""

    instance: str
    deployment: str


def service_events(new: tuple[ServiceEvent, ...], old: tuple[ServiceEvent, ...]) -> tuple[ServiceEvent, ...]:
    """Return the events of a service after new ones (the newest first), the oldest dropped."""
    return (*new, *old)[:EVENTS_MAX]


def deployment_id(number: int) -> str:
    """Return ``ecs-svc/`` and 19 digits of a random number of 63 bits."""
    return f"ecs-svc/{number % 10**19:019d}"
