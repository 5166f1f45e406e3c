"""A step of a service while it is made, and the rules that replicas and daemons share. PURE."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from cluster.fit.strategies import ANY_MACHINE, placed_of
from cluster.offers import Placing
from cluster.records import Deployment, Service, TaskDefinition, task_of
from cluster.state import At, ClusterState, ServiceView, TaskView
from cluster.status.lifecycle import is_unstartable
from cluster.storage.image_volumes import keeping_project
from cluster.storage.volumes import as_service_runs, replaced_volumes, volumes_of_service
from journal.offers import Offer
from schedulers.service import events, images, placing
from schedulers.service.rolling import Goal, Member, Phase, keeps
from schedulers.service.rollout import Progress
from schedulers.service.view import Tasks, goal_of, with_room_to_scale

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


def goal_for(making: Making, desired: int) -> Goal:
    fallback = making.progress.fallback
    is_there = fallback is not None and definition_of(making, fallback) is not None
    may_run = fallback is not None and making.progress.may_run_again(
        fallback.id, making.tasks.members, is_unstartable=is_unstartable(making.state, making.before)
    )
    goal = goal_of(making.service, desired, fallback.id if fallback and is_there and may_run else "")
    goal = with_room_to_scale(making.state, making.before, goal, making.tasks.members)
    if any(volume.writes for volume in volumes_of_service(making.state, making.before)):
        # A task stops before its successor starts: two databases must not have one directory.
        goal = replace(
            goal, maximum=min(goal.maximum, desired), minimum=min(goal.minimum, max(0, desired - 1))
        )
    progress = making.progress
    is_waiting = progress.keeps_failing and making.now < progress.current.next_attempt_at
    strategy = placing.pools_of(making.state, making.cluster, making.service)
    return replace(goal, is_failing=progress.stalled or is_waiting, strategy=strategy)


def report_unable(making: Making, why: str) -> None:
    making.why = why
    making.wake(making.progress.tell_again(events.unable(making.name, why), events.UNABLE))


def is_held(making: Making) -> bool:
    """Say whether no task may be started now: the rollout waits, was given up, or failures hold it back."""
    return backs_off(making, making.progress.primary) or making.progress.stalled or making.awaits


def backs_off(making: Making, deployment: Deployment) -> bool:
    """Say whether failures hold a deployment's tasks back. Those of the fallback may fail, too."""
    known = making.progress.of(deployment.id)
    if known is None or making.now >= known.next_attempt_at:
        return False
    making.wake(known.next_attempt_at)
    return True


def waits_for_volumes(making: Making, is_short: bool) -> bool:
    """Say whether pinned volumes keep the primary's tasks from starting: then none is stopped for room."""
    definition = definition_of(making, making.progress.primary)
    if definition is None or not definition.volumes:
        return False
    why = placing.blocked_by_volumes(making.state, making.cluster, making.service, definition)
    if why and is_short:
        report_unable(making, why)
    return bool(why)


def awaits_first_task(
    making: Making, deployment: Deployment, definition: TaskDefinition, instance: str
) -> bool:
    """Say whether a task must not start there before another has reported the deployment's digests."""
    is_starting = any(start.task.started_by == deployment.id for start in making.starts)
    until = images.resolving_until(
        deployment, definition, making.progress, making.tasks.members, making.now, is_starting=is_starting
    )
    if until is None or not images.pulls_images(making.state.instance(making.cluster, instance)):
        return False
    making.wake(until)
    return True


def by_illness(members: Sequence[Member]) -> dict[str, list[Member]]:
    found: dict[str, list[Member]] = {}
    for member in members:
        if member.phase is Phase.UNHEALTHY:
            found.setdefault(events.illness(member.ill_in), []).append(member)
    return found


def stop_members(making: Making, chosen: Sequence[Member]) -> None:
    """Stop these, unless they are set aside; an unhealthy one counts as a failure of its deployment."""
    chosen = [member for member in chosen if not making.state.is_set_aside(making.cluster, member.id)]
    for how, ill in by_illness(chosen).items():
        making.progress.tell_stopped_ill([member.id for member in ill], how)
        for deployment, count in Counter(member.deployment for member in ill).items():
            making.progress.failed_tasks(deployment, count, f"Task {how}")
        making.stop(ill, f"Task {how}")
    others = [member for member in chosen if member.phase is not Phase.UNHEALTHY]
    making.stop(others, _why_stop(making, others))


def _why_stop(making: Making, chosen: Sequence[Member]) -> str:
    primary = making.progress.primary.id
    if any(member.deployment != primary for member in chosen):
        return f"Scaling activity initiated by (deployment {primary})"
    if chosen and {member.id for member in chosen} <= set(making.progress.moves.values()):
        return f"Availability-zone rebalancing initiated by (deployment {primary})"
    return f"Scaling activity initiated by (service {making.name})"


def settle(making: Making, goal: Goal) -> bool:
    """Say so where everything is as it should be. Not in the step of a rollback: that one is to be seen."""
    members = making.tasks.members
    if making.starts or making.stops or making.abandoned or making.progress.broke:
        return False
    is_settled = len(members) == goal.desired and all(keeps(m, goal) and m.healthy for m in members)
    if is_settled:
        making.wake(making.progress.complete())
    return is_settled
