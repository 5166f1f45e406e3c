"""Pending requests (tasks that are ready to start) and their sources. PURE."""

from collections import Counter
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import field, replace
from math import inf

from cluster import offers
from cluster.fit.feasible import Need, need_of
from cluster.fit.strategies import Placed, placed_of, strategy_in
from cluster.offers.succession import TAKEN_IN
from cluster.records import PlacementStrategy, QueuedRun, Task, TaskDefinition, TaskOverride, task_of
from cluster.records.frameworks import FRAMEWORK
from cluster.records.shares import SERVICE, Amounts, Hold, charge_of
from cluster.state import ClusterState
from journal.offers import Offer, Put
from journal.util.lazy import dataclass
from schedulers.placement import Plan, Request

OPERATIONS_MAX = 900
OFFER_BYTES_MAX = 600_000
"""What one offer is filled up to, which leaves the journal's limits room for its own records."""


class Unplaceable(ValueError):
    """Why the tasks of a run cannot be planned at all."""


@dataclass(slots=True, kw_only=True, eq=False)
class PendingRequest:
    """``count`` tasks that need the same."""

    source: str
    """``job/<id>``, ``run/<name>``, ``service/<name>`` or ``framework/<id>``."""
    step: str = ""
    team: str
    owner: str
    priority: int
    rank: int = 0
    submitted_at: float
    waiting_since: float
    """Since when none of its tasks was placed, though they could have been."""
    need: Need
    strategy: tuple[PlacementStrategy, ...] = ()
    placed: Mapping[str, int] = field(default_factory=dict)
    """How many tasks of its step, run or service each pool has: see ``cluster.fit.strategies``."""
    count: int
    gang: bool = False
    patience_s: float = 0.0
    """How long it waits before it preempts anything."""
    wants_room: bool = True
    """False: a framework that seems to have no work. It is offered what is free, and no room is made."""
    may_borrow: bool = False
    """Whether its tasks can be stopped one by one, and so may use quota that another request waits for."""
    replaces: bool = False
    """Whether its tasks take the place of unreachable ones, whose quota the placing offer gives back."""
    survivors: tuple[str, ...] = ()
    """Of a gang that ``replaces``: the instance of each of its tasks that can start again where it runs."""
    finished: int = 0
    """Of such a gang: how many of ``count`` have ended, and so have no quota to give back."""
    charge: Amounts = field(init=False)
    """For one turn: of a task, or of the whole gang."""

    def __post_init__(self) -> None:
        self.charge = {name: value * self.unit for name, value in charge_of(self.need.claim).items()}

    @property
    def unit(self) -> int:
        """Return how many of its tasks must start together."""
        return self.count if self.gang else 1

    @property
    def is_service(self) -> bool:
        """Say whether it is the service scheduler that places its tasks."""
        return self.source.startswith(SERVICE)

    @property
    def is_framework(self) -> bool:
        """Say whether it gets resource offers instead of tasks."""
        return self.source.startswith(FRAMEWORK)

    def placement(
        self, cluster: str, count: int, started: Counter[str] | None = None, *, explains: bool = True
    ) -> Request:
        """Return the placement request for its next tasks. ``started`` is added to ``placed``."""
        return Request(
            cluster=cluster,
            need=self.need,
            count=count,
            strategy=self.strategy,
            explains=explains,
            unit=self.unit,
            placed=started + Counter(self.placed) if started else self.placed,
            waiting=self.count - (started.total() if started else 0),
        )

    def can_use(self, instance: str, hold: Hold) -> bool:
        """Say whether a hold of its claimant serves it."""
        return instance not in self.need.avoid and (self.is_framework or hold.is_for(self.need.claim))

    @property
    def claimant(self) -> str:
        """Return its name in a ``Hold``."""
        return f"{self.source}/{self.step}" if self.step else self.source

    def shape(self, state: ClusterState, cluster: str) -> Hashable:
        """Return what requests have in common of which one finds no place if another finds none."""
        need = self.need
        may_be_refused = self.is_service or need.workload in state.disk_fillers(cluster)
        group = need.workload if may_be_refused else need.group if need.constraints else ""
        named = tuple(sorted(need.claim.resources.items()))
        where = need.constraints, need.demands, need.volumes, need.avoid, need.pools, need.launch_type
        return need.claim, named, group, *where, self.unit, self.may_borrow, self.replaces, self.finished


def source_of(claimant: str) -> str:
    return "/".join(claimant.split("/")[:2])


class Source:
    """Something that has requests, with the offer that one round is making for it."""

    def __init__(self) -> None:
        self.requests: list[PendingRequest] = []
        self.wake_at = inf
        """When it must be looked at again, though nothing has changed."""
        self.team = ""
        """Of a framework."""
        self.preemptible: dict[str, int] = {}
        """The priority of each step that has tasks which could be preempted."""
        self.problems: dict[str, str] = {}
        """By step, why its tasks cannot be planned."""
        self.families: set[str] = set()
        """Of the task definitions that its requests and problems come from."""
        self.attempts: list[str] = []
        """The tasks of its attempts that are running."""
        self.has_begun = False
        """Whether what becomes of instances concerns it."""
        self.condition: tuple[tuple[bytes, int], ...] = ()
        """Holds as long as its requests are what they were."""
        self.parts: list[Offer] = []
        self.places_volumes = False
        self._operations = self._bytes = 0

    def start(self, request: PendingRequest, plan: Plan, lender: str = "") -> None:
        """Place the next tasks of one of its requests. ``lender``: see ``JobTask``."""

    def give_up(self, request: PendingRequest) -> None:
        """Give up the next unreachable task, or gang, of a request that ``replaces``."""

    def offer(self) -> Offer | None:
        return offers.together(*self.parts) if self.parts else None

    def add(self, *parts: Offer) -> None:
        self.parts += parts
        for part in parts:
            self._operations += len(part.mutations) + len(part.reads) + len(part.ranges) + len(part.expect)
            self._bytes += sum(len(it.value) for it in part.mutations if isinstance(it, Put))

    def spend(self, operations: int) -> None:
        """Count what ``offer`` will add."""
        self._operations += operations

    def room_for(self, operations_each: int, bytes_each: int = 1) -> int:
        """Return how many more things of this size fit into its offer."""
        by_bytes = (OFFER_BYTES_MAX - self._bytes) // bytes_each
        return max(0, min((OPERATIONS_MAX - self._operations) // operations_each, by_bytes))

    def capacity(self, request: PendingRequest) -> int:
        """Return how many more tasks of a request fit into its offer."""
        return request.count

    def can_start(self, request: PendingRequest) -> bool:
        """Two plans in one offer could give a pinned volume two homes, or two writers."""
        return not (request.need.volumes and self.places_volumes) and self.capacity(request) >= request.unit

    def wake(self, at: float) -> None:
        self.wake_at = min(self.wake_at, at)


def definition_of(state: ClusterState, run: QueuedRun) -> TaskDefinition:
    """Raises ``Unplaceable``."""
    found = state.definition(run.task_definition)
    if found is None or found.record.registered_by == TAKEN_IN:  # an agent's, in place of a deleted one
        raise Unplaceable(f"task definition {run.task_definition} does not exist")
    return found.record


def with_memory(run: QueuedRun, mib: int | None) -> QueuedRun:
    return replace(run, overrides=replace(run.overrides or TaskOverride(), memory=mib)) if mib else run


def need_of_run(run: QueuedRun, definition: TaskDefinition, team: str) -> Need:
    constraints = run.placement_constraints
    return need_of(
        definition,
        overrides=run.overrides,
        group=run.group,
        constraints=constraints,
        team=team,
        confined=run.confined,
        pools=run.capacity_provider_strategy,
        launch_type=run.launch_type,
        membership=run.membership,
        files=run.project_files,
    )


def placed_by_pool(state: ClusterState, cluster: str, need: Need, tasks: Iterable[str]) -> Placed:
    """Return ``PendingRequest.placed`` of these tasks, if they are divided among pools."""
    if len(strategy_in(state, cluster, need.pools, need.launch_type).items) < 2:
        return {}
    return placed_of(view.task for task in tasks if (view := state.task(cluster, task)))


def task_of_run(run: QueuedRun, definition: TaskDefinition, cluster: str, team: str, now: float) -> Task:
    task = task_of(
        definition,
        created_at=now,
        overrides=run.overrides,
        group=run.group,
        started_by=run.started_by,
        tags=run.tags,
        propagate_tags=run.propagate_tags,
        enable_execute_command=run.enable_execute_command,
        enable_ecs_managed_tags=run.enable_ecs_managed_tags,
        launch_type=run.launch_type,
        reference_id=run.reference_id,
        cluster=cluster,
        team=team,
        confined=run.confined,
    )
    if run.image_digests or run.project_files:
        task = replace(task, image_digests=run.image_digests, project_files=run.project_files)
    if run.refuses_exec:
        task = replace(task, refuses_exec=True)
    if run.borrows_from:
        task = replace(task, borrows_from=run.borrows_from)
    if run.network_configuration or run.membership:
        return replace(task, network_configuration=run.network_configuration, membership=run.membership)
    return task


def placing(cluster: str, plan: Plan, tasks: Sequence[tuple[str, Task]]) -> list[Offer]:
    """Return the offers that put (id, task) where a plan has chosen."""
    placed = (
        offers.place(
            cluster, instance, task_id, plan.named(task, n), at=plan.at, by="queue", alone=plan.alone
        )
        for n, (instance, (task_id, task)) in enumerate(zip(plan.placements, tasks, strict=True))
    )
    return [*placed, *plan.volumes]
