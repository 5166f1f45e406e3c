"""The services of a Compose project, and their readiness. PURE."""

from collections.abc import Iterable, Mapping

from cluster.deployments.fallback import FAILURES_MIN
from cluster.keys import Kind
from cluster.records import RolloutState, ServiceStatus
from cluster.records.projects import Project
from cluster.records.services import BY_USER, Condition
from cluster.state import At, ClusterState, ServiceView
from cluster.status.health import TARGET_CHECK, Health, State, why_unplaced
from cluster.status.lifecycle import awaited, progress_of
from cluster.status.progress import keeps_failing


def service_name(project: str, member: str) -> str:
    """Return the service, and family, of what a Compose file calls ``member``."""
    return f"{project}-{member}".replace(".", "-")


def projects_of(state: ClusterState, cluster: str) -> Mapping[str, At[Project]]:
    return state.records(Kind.PROJECT, cluster)


def services_of(state: ClusterState, cluster: str, project: str) -> list[ServiceView]:
    """Return a project's services, also those that were deleted."""
    return [view for view in state.services(cluster) if view.service.project == project]


def is_active(view: ServiceView) -> bool:
    return view.service.status is ServiceStatus.ACTIVE


def one_shots(views: list[ServiceView]) -> set[str]:
    """Return the services that are not up before they have succeeded: another one waits for that."""
    waits = (each for view in views if is_active(view) for each in view.service.starts_after)
    return {each.service for each in waits if each.condition is Condition.SUCCEEDED}


def is_up(health: Health, *, is_one_shot: bool, is_excused: bool = False) -> bool:
    """``is_excused``: see ``failed_only_earlier``."""
    runs = health.state is State.STEADY or (is_excused and health.state is State.RECOVERING)
    return health.state is State.FINISHED or (runs and not is_one_shot)


def why_rolled_back(view: ServiceView) -> str:
    """Return "" unless a service is back at an earlier release, which nobody has asked for."""
    failed = view.service.primary.rolls_back if view.service.primary else ""
    reason = "".join(it.reason for it in view.rollout.outcomes if it.deployment.id == failed)
    if not failed or reason.startswith(BY_USER):
        return ""
    return (
        f"its deployment failed, and it is back at {view.service.task_definition}{reason and f': {reason}'}"
    )


def earlier_failures(views: Iterable[ServiceView]) -> dict[str, int]:
    """Return the failed tasks of each complete deployment. A wait ignores them: the cause may be mended."""
    complete = (each for each in map(progress_of, views) if each.rollout_state is RolloutState.COMPLETED)
    return {rollout.id: rollout.failed_tasks for rollout in complete}


def failed_only_earlier(
    state: ClusterState, view: ServiceView, desired: int, earlier: Mapping[str, int]
) -> bool:
    """Say whether no task has failed since ``earlier_failures`` were counted, and another can be tried."""
    rollout = progress_of(view)
    tasks = state.counts(view.cluster, started_by=rollout.id)
    lacks_room = tasks.running + tasks.pending < desired and why_unplaced(view)  # the event may be outdated
    return earlier.get(rollout.id) == rollout.failed_tasks and not lacks_room


def failure_of(state: ClusterState, view: ServiceView, health: Health, *, is_excused: bool = False) -> str:
    """Return why a member will not be up unless somebody changes something; "" if it still may.

    One that is restarted may fail a few times: programs often exit until their database answers.
    """
    if not is_active(view):
        return "it was deleted"
    if why := why_rolled_back(view):
        return why
    may_be_starting = view.service.health_check_grace_period_seconds and not progress_of(view).failed_tasks
    if may_be_starting and TARGET_CHECK in health.reason:  # Compose would not see a balancer's check
        return ""
    if health.state in (State.EXITED, State.FAILED, State.UNHEALTHY):
        return health.reason or str(health.state)
    if health.state is State.FAILING and not is_excused:
        return keeps_failing(state, view, max(FAILURES_MIN, view.service.desired_count + 1))
    wait = awaited(state, view) if view.service.desired_count else None
    return f"it {wait.reason}" if wait and wait.is_hopeless else ""
