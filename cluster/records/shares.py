"""Records for sharing a cluster between teams: entitlements, charges, and holds on capacity. PURE.

Amounts are maps with the keys of ``Claim.numbers`` (``cpu``, ``memory``, ``resource:GPU``) and ``tasks``.
"""

from collections.abc import Mapping

from cluster.codec import Record, empty_map
from cluster.keys import PRIORITY_MAX
from cluster.kinds import NAME
from cluster.records.common import RESOURCE_FIELD, Claim
from cluster.records.frameworks import FRAMEWORK
from journal.util.lazy import dataclass

Amounts = Mapping[str, int]

TEAM_TAG = "synod:team"
"""The tag by which an AWS client names the team to charge. It counts only when a resource is created."""
TASKS = "tasks"
UNLIMITED = 1 << 52
"""The maximum of a resource for which none is set."""
CHARGED_MAX = 1 << 32
"""What a task that claims all GPUs of its instance is charged: more than any maximum."""
WEIGHT_MIN, WEIGHT_MAX = 0.0001, 10_000.0
SERVICE = "service/"
"""With its name, a service as the claimant of a hold."""


def charge_of(claim: Claim) -> dict[str, int]:
    """Return what a team is charged for a task."""
    return {TASKS: 1, **{name: min(value, CHARGED_MAX) for name, value in claim.numbers().items() if value}}


@dataclass(frozen=True, slots=True, kw_only=True)
class Share(Record):
    """What an operator gives a team in one cluster."""

    weight: float = 1.0
    guaranteed: Mapping[str, int] = empty_map()
    """Up to all of these its tasks go first, and are not preempted by other teams."""
    maximum: Mapping[str, int] = empty_map()
    priority_max: int = 0
    """Against other teams, its work counts with at most this priority."""
    files_bytes_max: int | None = None
    """Of its jobs' files and running checkpoints on one machine. None: the default."""

    def problem(self) -> str | None:
        if not WEIGHT_MIN <= self.weight <= WEIGHT_MAX:
            return f"weight {self.weight:g} is outside {WEIGHT_MIN:g} to {WEIGHT_MAX:g}"
        if not 0 <= self.priority_max <= PRIORITY_MAX:
            return f"the highest priority {self.priority_max} is outside 0 to {PRIORITY_MAX}"
        if (self.files_bytes_max or 0) < 0:
            return "filesBytesMax must not be negative"
        for name, value in self.guaranteed.items():
            if value > self.maximum.get(name, UNLIMITED):
                return (
                    f"more {name} is guaranteed ({value}) than the maximum allows ({self.maximum.get(name)})"
                )
        return _amounts_problem(self.guaranteed, CHARGED_MAX - 1) or _amounts_problem(
            self.maximum, CHARGED_MAX - 1
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Quota(Record):
    """What a team may still claim. Offers only adjust it, so a team's placements do not conflict.

    Each field is what is left of a resource minus ``UNLIMITED``. ``Adjust`` takes an absent field for 0,
    which thus means "no maximum", and every placing offer has the same lower bound.
    """

    def left(self, name: str) -> int:
        return int(self.extra.get(name, 0)) + UNLIMITED

    def allows(self, charge: Amounts) -> int:
        """Return how many more tasks with this charge the team may have."""
        return max(0, min(self.left(name) // value for name, value in charge.items()))

    def problem(self) -> str | None:
        return next((f"{name}: expected int" for name, it in self.extra.items() if type(it) is not int), None)


def quota_of(maximum: Amounts, charged: Amounts) -> Quota:
    """Return the quota of a team that has this maximum and is charged this much."""
    names = sorted({*maximum, *charged})
    left = {name: maximum.get(name, UNLIMITED) - charged.get(name, 0) - UNLIMITED for name in names}
    return Quota(extra={name: value for name, value in left.items() if value})


@dataclass(frozen=True, slots=True, kw_only=True)
class Charge(Record):
    """What one task took from its team's quota. It outlives the task's record until it is given back."""

    team: str
    amounts: Mapping[str, int] = empty_map()

    def problem(self) -> str | None:
        return (
            _amounts_problem(self.amounts, CHARGED_MAX)
            if NAME.fullmatch(self.team)
            else "team: expected a name"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Hold(Record):
    """Room on an instance, taken from its capacity without a task.

    It may be room that tasks still use. Then the capacity is below 0 until they have stopped, and nobody
    places there.
    """

    claimant: str
    """Whom it is for: ``job/<id>/<step>``, ``run/<name>`` or ``service/<name>``. A resource offer is for
    ``framework/<id>``: it is free room, as one "task". Room that a framework has yet to be offered is for
    ``framework/<id>/next``."""
    team: str = ""
    priority: int = 0
    tasks: int = 1
    cpu: int = 0
    memory: int = 0
    resources: Mapping[str, int] = empty_map()
    """Of each task."""
    preempts: bool = False
    """Whether tasks were stopped for it. Otherwise it waits for them to finish."""
    renewed: bool = False
    """Whether it continues a first hold on the same instance."""
    is_for_successor: bool = False
    """Whether it is the room of a service's own task, which was stopped for a while."""
    taken_at: float = 0.0
    held_until: float
    port_ranges: tuple[tuple[int, ...], ...] = ()
    """Of a resource offer: the first and last of host ports that were free, and are in no other offer."""

    @property
    def offered_to(self) -> str:
        """Return the framework whose resource offer it is; "" if it is none."""
        name = self.claimant.removeprefix(FRAMEWORK)
        return name if name != self.claimant and NAME.fullmatch(name) else ""

    @property
    def only_waits(self) -> bool:
        """Whether it waits for running tasks to finish. A service's successor goes before it."""
        return not (self.preempts or self.offered_to)

    @property
    def each(self) -> Claim:
        return Claim(cpu=self.cpu, memory=self.memory, resources=self.resources)

    @property
    def amounts(self) -> dict[str, int]:
        """Return what it takes from the capacity."""
        return {name: value * self.tasks for name, value in self.each.numbers().items()}

    def is_for(self, claim: Claim) -> bool:
        """Say whether it was taken for tasks of this size."""
        return self.each.numbers() == claim.numbers()

    def covers(self, claim: Claim) -> bool:
        """Say whether it was taken for tasks of this size, or larger ones."""
        each = self.each.numbers()
        return all(value <= each.get(name, 0) for name, value in claim.numbers().items())

    def problem(self) -> str | None:
        if self.tasks < 1 or max(self.amounts.values()) >= 1 << 62:
            return f"tasks {self.tasks} must be at least 1, and must not take more than an instance can have"
        if not all(len(it) == 2 and 0 < it[0] <= it[1] < 65536 for it in self.port_ranges):
            return "portRanges: expected pairs of a first and a last port"
        return self.each.problem()


@dataclass(frozen=True, slots=True, kw_only=True)
class HoldGuard(Record):
    """Only its revision counts: see ``cluster.offers.shares.exclusively``."""


def _amounts_problem(amounts: Amounts, most: int) -> str | None:
    for name, value in amounts.items():
        if name not in ("cpu", "memory", TASKS) and not name.startswith(RESOURCE_FIELD):
            return f"{name[:60]!r} is not cpu, memory, tasks or {RESOURCE_FIELD}NAME"
        if not 0 <= value <= most:
            return f"{name[:60]} {value} is outside 0 to {most}"
    return None
