"""Pools of machines, which ECS calls capacity providers. PURE.

``CapacityProvider`` is what people want, ``PoolStatus`` what the scheduler decided for one cluster, and a
``Machine`` one host that it asked the pool's provider for. No record names a program to run.
"""

from enum import StrEnum

from cluster.codec import Record
from cluster.kinds import NAME
from cluster.records.common import Tag
from cluster.records.instances import ContainerInstance
from journal.util.lazy import dataclass

POOL_ATTRIBUTE = "synod.pool"
"""The pool that an instance belongs to."""
MACHINE_ATTRIBUTE = "synod.machine"
"""The name of the ``Machine`` as which an agent was started."""

MACHINES_MAX = 10_000
"""Of one pool in one cluster."""
MAXIMUM_DEFAULT = 10
IDLE_S_DEFAULT = 300.0
JOIN_TIMEOUT_S_DEFAULT = 600.0
SECONDS_MAX = 7 * 86_400
WARMUP_S_MAX = 10_000
DECISIONS_MAX = 20
"""That a pool's status keeps; older ones are in the event stream."""
RESERVATIONS_MAX = 100


class Switch(StrEnum):
    ENABLED = "ENABLED"
    DISABLED = "DISABLED"


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagedScaling(Record):
    status: Switch = Switch.DISABLED
    target_capacity: int = 100
    """The percentage of machines that should be needed; the others are spare."""
    minimum_scaling_step_size: int = 1
    maximum_scaling_step_size: int = MACHINES_MAX
    instance_warmup_period: int = 300
    """Seconds after its request for which a new machine counts against the maximum step."""

    def problem(self) -> str | None:
        least, most = self.minimum_scaling_step_size, self.maximum_scaling_step_size
        return (
            _outside("targetCapacity", self.target_capacity, 1, 100)
            or _outside("minimumScalingStepSize", least, 1, MACHINES_MAX)
            or _outside("maximumScalingStepSize", most, least, MACHINES_MAX)
            or _outside("instanceWarmupPeriod", self.instance_warmup_period, 0, WARMUP_S_MAX)
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class AutoScalingGroupProvider(Record):
    auto_scaling_group_arn: str = ""
    """Stored only."""
    managed_scaling: ManagedScaling = ManagedScaling()
    managed_termination_protection: Switch = Switch.DISABLED
    managed_draining: Switch = Switch.ENABLED


@dataclass(frozen=True, slots=True, kw_only=True)
class CapacityProvider(Record):
    """A pool. Each cluster that lists it in ``capacityProviders`` has machines of its own in it."""

    name: str
    auto_scaling_group_provider: AutoScalingGroupProvider = AutoScalingGroupProvider()
    tags: tuple[Tag, ...] = ()
    minimum: int = 0
    maximum: int = MAXIMUM_DEFAULT
    """Both count the machines that were joined by hand too."""
    size: int | None = None
    """Set by hand: it overrides demand and both bounds."""
    idle_s: float = IDLE_S_DEFAULT
    """How long the pool must have had a machine too many before one goes."""
    join_timeout_s: float = JOIN_TIMEOUT_S_DEFAULT
    """How long a machine may take to join, and how long its agent may be disconnected."""
    created_at: float = 0.0

    @property
    def scaling(self) -> ManagedScaling:
        return self.auto_scaling_group_provider.managed_scaling

    @property
    def follows_demand(self) -> bool:
        return self.size is None and self.scaling.status is Switch.ENABLED

    @property
    def moves_tasks(self) -> bool:
        """Say whether a machine may be drained of its tasks. Otherwise only empty ones go."""
        group = self.auto_scaling_group_provider
        is_protected = group.managed_termination_protection is Switch.ENABLED
        return group.managed_draining is Switch.ENABLED and not is_protected

    def problem(self) -> str | None:
        return (
            _outside("minimum", self.minimum, 0, MACHINES_MAX)
            or _outside("maximum", self.maximum, self.minimum, MACHINES_MAX)
            or _outside("size", self.size or 0, 0, MACHINES_MAX)
            or _outside("idle time", self.idle_s, 0, SECONDS_MAX)
            or _outside("join timeout", self.join_timeout_s, 1, SECONDS_MAX)
        )


class MachineState(StrEnum):
    """The provider keeps a machine up in the first four, and stops it in STOPPING."""

    REQUESTED = "REQUESTED"
    JOINED = "JOINED"
    DRAINING = "DRAINING"
    UNKNOWN = "UNKNOWN"
    """The journal cannot tell what it holds: it had no record, or one from a backup. It is kept."""
    STOPPING = "STOPPING"
    GONE = "GONE"
    GIVEN_UP = "GIVEN_UP"
    """Stopped because it failed: it did not start, did not join, or lost its agent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine(Record):
    """A host that the scheduler asked for. Its name is fixed before anything is started."""

    name: str
    state: MachineState = MachineState.REQUESTED
    requested_at: float = 0.0
    since: float = 0.0
    """When it entered its state."""
    instance: str = ""
    """The container instance as which it joined."""
    reason: str = ""
    """Why it is in its state."""
    undrained: int = 0
    """How often a drain of it was undone. Each time doubles the wait before its tasks are moved again."""
    has_failed: bool = False
    """Once it is stopped it is GIVEN_UP, not GONE."""
    is_missing: bool = False
    """Its agent is disconnected and its provider does not list it. It does not count against the maximum."""
    started_at: float | None = None
    """When the provider's program reported that it was started."""
    error: str = ""
    """Why the program failed to start it (then it is given up) or to stop it (then that is retried)."""
    emptied_at: float | None = None
    """Since when it has been drained and empty, and has waited for its logs to be moved."""
    log_loss: str | None = None
    """Why logs could not be moved; "": all were. None until an API process has reported."""
    log_hold: str = ""
    """Why logs that must be kept have no machine to go to."""

    @property
    def awaits_handover(self) -> bool:
        return self.state is MachineState.DRAINING and self.emptied_at is not None and self.log_loss is None

    @property
    def is_wanted(self) -> bool:
        """Say whether it should be running."""
        return self.state is not MachineState.STOPPING and not self.has_ended

    @property
    def has_ended(self) -> bool:
        return self.state in (MachineState.GONE, MachineState.GIVEN_UP)

    def problem(self) -> str | None:
        is_named = not self.instance or NAME.fullmatch(self.instance)
        return None if is_named else f"instance {self.instance[:100]!r} is not a name"


class Act(StrEnum):
    REQUEST = "REQUEST"
    JOIN = "JOIN"
    DRAIN = "DRAIN"
    UNDRAIN = "UNDRAIN"
    RELEASE = "RELEASE"
    GIVE_UP = "GIVE_UP"
    KEEP = "KEEP"


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolDecision(Record):
    """One thing that the scheduler did to a pool, with the numbers that it decided from."""

    number: int
    """Counts the pool's decisions from 1."""
    decided_at: float
    act: Act
    machines: tuple[str, ...] = ()
    message: str = ""
    size: int = 0
    """Machines that the pool had before, those on their way included."""
    needed: int = 0
    desired: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineSample(Record):
    """What the agent of the latest machine registered, which is more than a provider can describe."""

    instance: ContainerInstance
    description: str
    """The digest of what the provider described then. With another one, the sample is void."""
    taken_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Reservation(Record):
    """From ``since`` on, its tasks and those that wait would fill ``needed`` machines of ``running``."""

    since: float
    needed: int = 0
    running: int = 0

    @property
    def percent(self) -> float:
        """Return CapacityProviderReservation, with ECS's values for a pool without machines."""
        if not self.running:
            return 200.0 if self.needed else 100.0
        return 100 * self.needed / self.running


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolStatus(Record):
    """A pool in one cluster. Every decision is conditional on it, so that copies do not both take one."""

    surplus_times: tuple[float, ...] = ()
    """Since when the pool has had one machine too many without a break, since when two, and so on."""
    failures: int = 0
    """How often in a row machines failed to start or join."""
    retry_at: float | None = None
    """After a failure: no machine is requested before then. Cleared when it has passed."""
    history: str = ""
    """The id and mark (``journal.model.witness``) of the journal that wrote its machines' records."""
    sample: MachineSample | None = None
    reservations: tuple[Reservation, ...] = ()
    decisions: tuple[PoolDecision, ...] = ()
    """The latest of both, oldest first."""


def _outside(what: str, value: float, least: int, most: int) -> str | None:
    return None if least <= value <= most else f"{what}: expected {least} to {most}, got {value:g}"
