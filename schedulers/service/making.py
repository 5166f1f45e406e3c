"""Builder of one reconcile step of a service, and the rules shared by replica and daemon services. PURE."""

import random
from collections import Counter
from collections.abc import Sequence
from dataclasses import field, replace

from cluster.fit.feasible import FILLED
from cluster.fit.strategies import ANY_MACHINE, placed_of
from cluster.offers import Placing
from cluster.records import Deployment, Service, TaskDefinition, task_of
from cluster.records.instances import workload_name
from cluster.records.preparations import Preparation
from cluster.state import At, ClusterState, ServiceView, TaskView
from cluster.status.health import why_unplaced
from cluster.status.lifecycle import is_unstartable
from cluster.storage.image_volumes import keeping_project
from cluster.storage.volumes import as_service_runs, replaced_volumes, volumes_of_service
from journal.offers import Offer
from journal.util.lazy import dataclass
from schedulers.service import events, images, placing
from schedulers.service.rolling import Goal, Member, Phase, keeps
from schedulers.service.rollout import Progress
from schedulers.service.view import Tasks, goal_of, has_health_check, with_room_to_scale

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
    refunded: int = 0
    """How many lost tasks must be given up because ``starts`` use their quota."""
    wake_at: float | None = None
    why: str = ""
    stand_in: Deployment | None = None
    """The fallback, if it replaces what is lost or drained because the primary's tasks have no place."""
    awaits: bool = False
    rebalances: bool = True
    healthy_after_s: float = 0.0
    stays_uneven: bool = False
    jobs: list[Offer] = field(default_factory=list)
    awaited_jobs: list[str] = field(default_factory=list)
    asked: dict[str, bool] = field(default_factory=dict)
    """The instances that prepare for the primary, each with whether it is ready."""
    preparations: dict[str, Preparation | None] = field(default_factory=dict)
    """Those that do after this step. None: as they were asked before."""

    @property
    def has_not_begun(self) -> bool:
        return bool(
            self.service.takes_over or self.progress.primary.refreshes or self.progress.primary.before
        )

    @property
    def prepared(self) -> list[str]:
        return [instance for instance, is_ready in self.asked.items() if is_ready]

    @property
    def service(self) -> Service:
        return self.progress.service

    @property
    def name(self) -> str:
        return self.before.name

    @property
    def successor(self) -> Deployment:
        """The deployment whose task follows one that stops now."""
        return self.stand_in or self.progress.primary

    def wake(self, at: float | None) -> None:
        if at is not None and at > self.now:
            self.wake_at = at if self.wake_at is None else min(self.wake_at, at)

    def stop(self, members: Sequence[Member], reason: str) -> None:
        self.stops += [Stop(self.tasks.views[member.id], reason) for member in members]

    def goal_for(self, desired: int) -> Goal:
        fallback = self.progress.fallback
        is_there = fallback is not None and definition_of(self, fallback) is not None
        serves_meanwhile = self.awaits and fallback is not None and self._was_serving(fallback)
        is_pending = serves_meanwhile and bool(
            self.progress.primary.before or self.progress.primary.refreshes
        )
        may_run = fallback is not None and self.progress.may_run_again(
            fallback.id,
            self.tasks.members,
            is_unstartable=is_pending or is_unstartable(self.state, self.before),
        )
        goal = goal_of(self.service, desired, fallback.id if fallback and is_there and may_run else "")
        goal = with_room_to_scale(self.state, self.before, goal, self.tasks.members)
        if self._writes_volumes():
            # A task stops before its successor starts: two databases must not have one directory.
            goal = replace(
                goal, maximum=min(goal.maximum, desired), minimum=min(goal.minimum, max(0, desired - 1))
            )
        progress = self.progress
        is_waiting = progress.keeps_failing and self.now < progress.current.next_attempt_at
        strategy = placing.pools_of(self.state, self.cluster, self.service)
        is_failing = progress.stalled or is_waiting or serves_meanwhile or self.stand_in is not None
        return replace(goal, is_failing=is_failing, strategy=strategy)

    def usable_fallback(self, goal: Goal) -> Deployment | None:
        """Return the deployment that could stand in for a primary without a place.

        None once a later one has had a volume: it has not failed, and may have migrated the data.
        """
        fallback = self.progress.fallback
        if fallback is None or not goal.fallback or self.awaits:
            return None
        if self._writes_volumes() and (
            self.progress.current.was_running or self.progress.ran_last not in ("", fallback.id)
        ):
            return None
        return fallback

    def _writes_volumes(self) -> bool:
        return any(volume.writes for volume in volumes_of_service(self.state, self.before))

    def _was_serving(self, fallback: Deployment) -> bool:
        """Say whether it had tasks when the primary was made. Otherwise another may have its data now."""
        tasks, since = (
            self.state.tasks(self.cluster, started_by=fallback.id),
            self.progress.primary.created_at,
        )
        ends = (task.stopping_at or (task.status.stopped_at if task.status else None) for task in tasks)
        return any(ended_at is None or ended_at > since for ended_at in ends)

    def report_unable(self, why: str) -> None:
        if self.why:
            return  # two reasons would take turns among the events
        self.why = why
        message, is_buried = events.unable(self.name, why), not why_unplaced(self.before)
        self.wake(self.progress.tell_again(message, events.UNABLE, is_buried=is_buried))

    def is_held(self) -> bool:
        """Say whether no task may start now: the rollout waits, was given up, or backs off."""
        return self.backs_off(self.progress.primary) or self.progress.stalled or self.awaits

    def backs_off(self, deployment: Deployment) -> bool:
        """Say whether failures hold a deployment's tasks back. Those of the fallback may fail, too."""
        known = self.progress.of(deployment.id)
        if known is None or self.now >= known.next_attempt_at:
            return False
        self.wake(known.next_attempt_at)
        return True

    def waits_for_volumes(self, is_short: bool) -> bool:
        """Say whether pinned volumes block the primary's tasks: then none is stopped for room."""
        definition = definition_of(self, self.progress.primary)
        if definition is None or not definition.volumes:
            return False
        why = placing.blocked_by_volumes(self.state, self.cluster, self.service, definition)
        if why and is_short:
            self.report_unable(why)
        return bool(why)

    def is_barred(self, is_short: bool) -> bool:
        """Say whether the primary's tasks have filled a disk: then too, none is stopped for room."""
        fillers = self.state.disk_fillers(self.cluster)
        name = workload_name(self.service.team, self.service.group, self.progress.primary.task_definition)
        if name in fillers and is_short:
            self.report_unable(FILLED.format(fillers[name]))
        return name in fillers

    def awaits_first_task(self, deployment: Deployment, definition: TaskDefinition, instance: str) -> bool:
        """Say whether a task must not start there before another has reported the deployment's digests."""
        is_starting = any(start.task.started_by == deployment.id for start in self.starts)
        until = images.resolving_until(
            deployment, definition, self.progress, self.tasks.members, self.now, is_starting=is_starting
        )
        if until is None or not images.pulls_images(self.state.instance(self.cluster, instance)):
            return False
        self.wake(until)
        return True

    def stop_members(self, chosen: Sequence[Member]) -> None:
        """Stop these, unless they are set aside; an unhealthy one counts as a failure of its deployment."""
        chosen = [member for member in chosen if not self.state.is_set_aside(self.cluster, member.id)]
        for how, ill in by_illness(chosen).items():
            self.progress.tell_stopped_ill([member.id for member in ill], how)
            for deployment, count in Counter(member.deployment for member in ill).items():
                self.progress.failed_tasks(deployment, count, f"Task {how}")
            self.stop(ill, f"Task {how}")
        others = [member for member in chosen if member.phase is not Phase.UNHEALTHY]
        self.stop(others, self._why_stop(others))

    def _why_stop(self, chosen: Sequence[Member]) -> str:
        primary = self.progress.primary.id
        if any(member.deployment != primary for member in chosen):
            return f"Scaling activity initiated by (deployment {primary})"
        if chosen and {member.id for member in chosen} <= set(self.progress.moves.values()):
            return f"Availability-zone rebalancing initiated by (deployment {primary})"
        return f"Scaling activity initiated by (service {self.name})"

    def settle(self, goal: Goal) -> bool:
        """Complete the deployment if all is done. Not in the step of a rollback, so that it shows."""
        members = self.tasks.members
        if self.starts or self.stops or self.abandoned or self.progress.broke or self.has_not_begun:
            return False
        is_settled = len(members) == goal.desired and all(keeps(m, goal) and m.healthy for m in members)
        if is_settled:
            self.wake(self.progress.complete())
        return is_settled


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
        project_files=deployment.project_files,
        replaced_volumes=replaced,
        image_volumes_of=project,
        membership=deployment.membership,
        network_configuration=network if isinstance(network, dict) else {},
    )
    if not has_health_check(definition):
        outlive_s = making.progress.outlive_s.get(deployment.id, 0.0)
        task = replace(task, confirm_after_s=max(making.healthy_after_s, outlive_s) or None)
    if pool := pool or _pool_of(making, deployment, instance):
        task = replace(task, capacity_provider_name=pool)
    return Placing(instance, f"{making.rng.getrandbits(TASK_ID_BITS):032x}", task, alone)


def by_illness(members: Sequence[Member]) -> dict[str, list[Member]]:
    found: dict[str, list[Member]] = {}
    for member in members:
        if member.phase is Phase.UNHEALTHY:
            found.setdefault(events.illness(member.ill_in), []).append(member)
    return found
