"""A step of a service while it is made, and the tasks that it starts. PURE."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from cluster.fit.strategies import ANY_MACHINE, placed_of
from cluster.offers import Placing
from cluster.records import (
    Deployment,
    Service,
    TaskDefinition,
    task_of,
)
from cluster.state import At, ClusterState, ServiceView, TaskView
from cluster.storage.image_volumes import keeping_project
from cluster.storage.volumes import as_service_runs, replaced_volumes
from journal.offers import Offer
from schedulers.service import placing
from schedulers.service.rolling import (
    Goal,
    Member,
    keeps,
)
from schedulers.service.rollout import Progress
from schedulers.service.view import (
    Tasks,
)

TASK_ID_BITS = 128


@dataclass(frozen=True, slots=True)
class Stop:
    view: TaskView
    reason: str


@dataclass(slots=True)
class Making:
    """A step while it is made."""

    state: ClusterState
    cluster: str
    before: ServiceView
    tasks: Tasks
    progress: Progress
    now: float
    rng: random.Random
    batch: int
    starts: list[Placing] = field(default_factory=list)
    stops: list[Stop] = field(default_factory=list)
    abandoned: list[Stop] = field(default_factory=list)
    volumes: list[Offer] = field(default_factory=list)
    releases: list[Offer] = field(default_factory=list)
    rescinds: list[Offer] = field(default_factory=list)
    wake_at: float | None = None
    why: str = ""
    awaits: bool = False
    rebalances: bool = True
    stays_uneven: bool = False

    @property
    def service(self) -> Service:
        return self.progress.service

    @property
    def name(self) -> str:
        return self.before.name

    def wake(self, at: float | None) -> None:
        if at is not None and at > self.now:
            self.wake_at = at if self.wake_at is None else min(self.wake_at, at)

    def stop(self, members: Sequence[Member], reason: str) -> None:
        self.stops += [Stop(self.tasks.views[member.id], reason) for member in members]


def definition_of(making: Making, deployment: Deployment) -> TaskDefinition | None:
    found: At[TaskDefinition] | None = making.state.definition(deployment.task_definition)
    return as_service_runs(making.state, making.cluster, making.service, found.record) if found else None


def service_for(making: Making, deployment: Deployment) -> Service:
    """Return the service with the capacity provider strategy and the groups of one of its deployments."""
    if deployment.id == making.progress.primary.id:
        return making.service
    pools = deployment.capacity_provider_strategy
    return replace(making.service, capacity_provider_strategy=pools, deployments=(deployment,))


def placed_by_pool(making: Making, deployment: Deployment) -> Counter[str]:
    """Count by pool the tasks of a deployment that are to stay, and those that this step starts."""
    goal = Goal(primary=deployment.id, desired=0, minimum=0, maximum=0)
    kept = Counter(member.pool for member in making.tasks.members if keeps(member, goal))
    return kept + placed_of(it.task for it in making.starts if it.task.started_by == deployment.id)


def _pool_of(making: Making, deployment: Deployment, instance: str) -> str:
    strategy = placing.pools_of(making.state, making.cluster, service_for(making, deployment))
    view = making.state.instance(making.cluster, instance)
    is_open = len(ANY_MACHINE.intersection(strategy.pools)) > 1  # otherwise the instance decides
    return (
        strategy.pool_of(view.attributes, placed_by_pool(making, deployment) if is_open else {})
        if view
        else ""
    )


def new_task(
    making: Making,
    deployment: Deployment,
    definition: TaskDefinition,
    instance: str,
    alone: bool,
    pool: str = "",
) -> Placing:
    service = making.service
    tags = {"SERVICE": service.tags, "TASK_DEFINITION": definition.tags}.get(service.propagate_tags, ())
    task = task_of(
        definition,
        created_at=making.now,
        group=service.group,
        started_by=deployment.id,
        tags=tags,
        propagate_tags=service.propagate_tags,
        enable_execute_command=service.enable_execute_command,
        enable_ecs_managed_tags=service.enable_ecs_managed_tags,
        launch_type=service.launch_type,
        cluster=making.cluster,
        team=service.team,
        confined=service.confined,
    )
    registered = making.state.definition(deployment.task_definition)
    assert registered is not None
    replaced = replaced_volumes(making.state, making.cluster, service, registered.record)
    project = keeping_project(making.state, making.cluster, service, definition)
    network = deployment.extra.get("networkConfiguration")
    task = replace(
        task,
        image_digests=deployment.image_digests,
        replaced_volumes=replaced,
        image_volumes_of=project,
        membership=deployment.membership,
        network_configuration=network if isinstance(network, dict) else {},
    )
    if pool := pool or _pool_of(making, deployment, instance):
        task = replace(task, capacity_provider_name=pool)
    return Placing(instance, f"{making.rng.getrandbits(TASK_ID_BITS):032x}", task, alone)
