"""Translates a service's records into the model that the service scheduler decides on. PURE.

How long a task runs is told by the records: by the clocks of the machine it is on and of who asks. Time
alone makes it healthy only if no agent was asked to confirm that it still runs, or none of Synod's runs it.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from operator import add

from cluster.autoscaling.scaling import scaled
from cluster.deployments.fallback import worth_keeping
from cluster.deployments.outcomes import OUTCOMES_MAX
from cluster.deployments.revisions import as_deployed
from cluster.kinds import Kind
from cluster.network.targets import entries_of, health_of, judged_groups
from cluster.records import (
    Deployment,
    DesiredStatus,
    HealthStatus,
    InstanceStatus,
    LastStatus,
    Service,
    StopCode,
    TargetState,
    TaskDefinition,
)
from cluster.state import ClusterState, InstanceView, ServiceView, TaskView
from cluster.storage.volumes import volumes_of_task
from journal.model.clocks import is_future
from journal.util.lazy import dataclass
from schedulers.placement import ZONE_ATTRIBUTE
from schedulers.service.bounds import (
    HEALTHY_AFTER_S_DEFAULT,
    HEALTHY_AFTER_S_OF_PROJECTS,
    SHORT_RUN_S,
    START_ASSUMED_S,
    Deadline,
    maximum_live,
    minimum_healthy,
)
from schedulers.service.images import runs_other_image
from schedulers.service.rolling import Goal, Member, Phase

FAILURES = (StopCode.TASK_FAILED_TO_START, StopCode.ESSENTIAL_CONTAINER_EXITED)
"""How a task ends that nobody asked to end."""

Lost = Callable[[str], bool]
"""Says whether an instance is lost (``losses.Losses``)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tasks:
    """The tasks of a service that have not stopped, and those that are lost."""

    members: tuple[Member, ...]
    lost: tuple[TaskView, ...]
    views: dict[str, TaskView]
    """Of all of them, by id."""
    changes_at: float | None = None
    """When the next of them counts as something else though nothing is reported (seconds since the epoch)."""


def tasks_of(
    state: ClusterState,
    cluster: str,
    service: Service,
    lost: Lost,
    now: float,
    *,
    healthy_after_s: float = HEALTHY_AFTER_S_DEFAULT,
    outlive_s: Mapping[str, float] | None = None,
    deadline: Deadline = add,
) -> Tasks:
    """Return the tasks in a service's index. ``now``: seconds since the epoch.

    ``healthy_after_s``: after how long a task without a health check is healthy; ``outlive_s``: after how
    long any task of a deployment is.
    """
    healthy_after_s = healthy_after(service, healthy_after_s)
    members: list[Member] = []
    gone: list[TaskView] = []
    views: dict[str, TaskView] = {}
    changes: list[float] = []
    judged = judged_groups(state) if entries_of(service) else set()
    pinned = {deployment.id: deployment.image_digests for deployment in service.deployments}
    for view in state.service_tasks(cluster, service.service_name):
        if view.stopped:
            continue
        views[view.id] = view
        instance = state.instance(cluster, view.instance)
        is_set_aside = state.is_set_aside(cluster, view.id)
        if not view.is_watched_by(instance) and not is_set_aside and lost(view.instance):
            gone.append(view)
            continue
        leaving = instance.status is not InstanceStatus.ACTIVE if instance else not is_set_aside
        if leaving and instance and instance.status is InstanceStatus.DRAINING:
            leaving = not volumes_of_task(state, view)  # it could run nowhere else
        phase = _phase(view, instance)
        targets = health_of(state, service, view, judged) if judged else {}
        ill_in = next((arn for arn, health in targets.items() if health is TargetState.UNHEALTHY), "")
        if phase is Phase.HEALTHY:
            outlive = (outlive_s or {}).get(view.task.started_by, 0.0)
            phase, until = _health(
                state, view, service, now, healthy_after_s, outlive, targets.values(), deadline
            )
            changes += [until] if until is not None else []
        members.append(
            Member(
                id=view.id,
                instance=view.instance,
                phase=phase,
                deployment=view.task.started_by,
                zone=instance.attributes.get(ZONE_ATTRIBUTE, "") if instance else "",
                pool=view.task.capacity_provider_name,
                created_at=view.task.created_at,
                leaving=leaving or runs_other_image(view, pinned.get(view.task.started_by, {})),
                protected=(view.task.protected_until or 0.0) > now,
                ailing=bool(ill_in)
                or (view.status is not None and view.status.health_status is HealthStatus.UNHEALTHY),
                idle=view.status.idle if view.status else None,
                ill_in=ill_in,
            )
        )
    return Tasks(members=tuple(members), lost=tuple(gone), views=views, changes_at=min(changes, default=None))


def healthy_after(service: Service, usual_s: float) -> float:
    if service.healthy_after_s is not None:
        return service.healthy_after_s
    return min(usual_s, HEALTHY_AFTER_S_OF_PROJECTS) if service.project else usual_s


def _phase(view: TaskView, instance: InstanceView | None) -> Phase:
    """Return what a task counts as; HEALTHY where it runs, whatever its health."""
    if view.is_to_stop:
        return Phase.STOPPING
    if not view.is_watched_by(instance):
        return Phase.AWAY
    return Phase.HEALTHY if view.last_status is LastStatus.RUNNING else Phase.PENDING


def _health(
    state: ClusterState,
    view: TaskView,
    service: Service,
    now: float,
    healthy_after_s: float,
    outlive_s: float,
    targets: Collection[TargetState],
    deadline: Deadline,
) -> tuple[Phase, float | None]:
    """Return what a task counts as that runs, and until when if time alone changes that."""
    since = running_since(view)
    if is_future(since, now):  # dated by a wrong clock: the task must not stay unproven for that long
        placed_at = view.task.created_at
        since = 0.0 if is_future(placed_at, now) else placed_at + START_ASSUMED_S
    health = view.status.health_status if view.status else None
    if health is HealthStatus.UNHEALTHY or TargetState.UNHEALTHY in targets:
        grace_ends = deadline(since, service.health_check_grace_period_seconds or 0)
        return (Phase.UNPROVEN, grace_ends) if now < grace_ends else (Phase.UNHEALTHY, None)
    if TargetState.INITIAL in targets:
        return Phase.UNPROVEN, None
    if health is not HealthStatus.HEALTHY:
        if is_checked(state, view):
            return Phase.UNPROVEN, None
        is_confirmed = view.status.is_confirmed if view.status else None
        healthy_at = deadline(since, healthy_after_s) if is_confirmed is None else since + healthy_after_s
        if not targets and now < healthy_at:
            return Phase.UNPROVEN, healthy_at
        if not targets and is_confirmed is False:
            return Phase.UNPROVEN, None
    doubted_until = deadline(since, outlive_s)
    return (Phase.DOUBTED, doubted_until) if now < doubted_until else (Phase.HEALTHY, None)


def running_since(view: TaskView) -> float:
    """Return since when a task is RUNNING: never since before it was placed, whatever a clock says."""
    started_at = view.status.started_at if view.status else None
    return max(view.task.created_at, started_at or 0.0)


def is_checked(state: ClusterState, view: TaskView) -> bool:
    """Say whether a task tells by itself whether it is healthy."""
    definition = state.definition(view.task.task_definition)
    return definition is not None and has_health_check(definition.record)


def has_health_check(definition: TaskDefinition) -> bool:
    return any(container.essential and container.is_checked for container in definition.container_definitions)


@dataclass(frozen=True, slots=True)
class End:
    """A task that ended by itself. ``failed``: so soon, or so ill, that it counts as a failure."""

    task: str
    deployment: str
    failed: bool
    reason: str
    ran_s: float = 0.0
    exit_code: int | None = None
    """None: it never started, or nobody saw how it ended."""


def ends_of(
    state: ClusterState,
    cluster: str,
    service: Service,
    after: int,
    healthy_after_s: float = HEALTHY_AFTER_S_DEFAULT,
) -> tuple[list[End], int]:
    """Return the tasks whose end was reported after revision ``after`` and that nobody asked to end, and
    the revision up to which all ends are known."""
    found: list[End] = []
    newest = after
    for view in state.tasks(cluster, group=service.group, last=LastStatus.STOPPED):
        assert view.observed is not None
        if view.observed.revision <= after:
            continue
        newest = max(newest, view.observed.revision)
        status = view.observed.record
        if view.task.desired_status is DesiredStatus.STOPPED or status.stop_code not in FAILURES:
            continue
        ran_s = (status.stopped_at or 0.0) - status.started_at if status.started_at is not None else 0.0
        was_well = status.health_status is HealthStatus.HEALTHY or not is_checked(state, view)
        failed = ran_s < max(SHORT_RUN_S, healthy_after_s) or not was_well
        code = status.exit_code if status.stop_code is StopCode.ESSENTIAL_CONTAINER_EXITED else None
        reason = status.stopped_reason or ""
        found.append(End(view.id, view.task.started_by, failed, reason, max(0.0, ran_s), code))
    return found, newest


def still_needed(state: ClusterState, view: ServiceView) -> tuple[Deployment, ...]:
    """Return the deployments that a new one follows: those that have tasks, the PRIMARY one, those to fall
    back on, and the last few whose outcome no scheduler has recorded yet. So the record stays small."""
    lines, deployments = state.service_index(view.cluster, view.name).values(), view.service.deployments
    candidates = ((one, view.rollout.deployment(one.id)) for one in deployments)
    needed = {line.record.deployment for line in lines} | worth_keeping(
        candidates, view.service.desired_count
    )
    recorded = {outcome.deployment.id for outcome in view.rollout.outcomes}
    needed |= {one.id for one in deployments[:OUTCOMES_MAX]} - recorded
    older = (one for one in deployments[1:] if one.id in needed)
    return (as_deployed(view.service), *older) if deployments else ()


def with_room_to_scale(state: ClusterState, view: ServiceView, goal: Goal, members: Sequence[Member]) -> Goal:
    """Raise the maximum of a service that scales where a low count, which nobody chose, would block it.

    Rounding must not leave a deployment without room. Nor must tasks that are still stopping hold up the next
    scale-out: outside deployments, they count only against the maximum of the highest count.
    A Marathon app gets the former too: its percent may be from when it scaled, or had another count.
    """
    of, app = scaled(state, view.cluster, view.name), state.records(Kind.APP, view.cluster).get(view.name)
    if of is None and not (app and app.record.service_created_at == view.service.created_at):
        return goal
    percent = view.service.maximum_percent
    maximum = max(goal.maximum, goal.minimum + 1) if percent > 100 else goal.maximum
    if of and all(member.deployment == goal.primary for member in members):
        stopping = sum(not member.active for member in members)
        maximum = max(maximum, min(maximum + stopping, maximum_live(of.scaling.maximum, percent)))
    return replace(goal, maximum=maximum)


def goal_of(service: Service, desired: int, fallback: str = "") -> Goal:
    """Return the goal of an ACTIVE service that is to have ``desired`` tasks."""
    primary = service.primary
    return Goal(
        primary=primary.id if primary else "",
        desired=desired,
        minimum=minimum_healthy(desired, service.minimum_healthy_percent),
        maximum=maximum_live(desired, service.maximum_percent),
        fallback=fallback,
    )
