"""Start conditions and restart policies of a service's tasks. PURE.

These are Compose's ``depends_on`` and ``restart``. The service scheduler enforces them, and counts in each
deployment's rollout record; whoever shows or waits for a service asks here too.
"""

from typing import NamedTuple

from cluster.kinds import digest
from cluster.records import Deployment, HealthStatus, LastStatus, RolloutState, ServiceStatus, StopCode
from cluster.records.services import Condition, Dependency, DeploymentRollout
from cluster.state import ClusterState, ServiceView
from cluster.storage.handover import lingering

WAITS = "waits for service"
HOPELESS_FAILURES = 3
"""In a row. No room is kept for a rollback to a deployment that has so many."""
_GOALS = {Condition.STARTED: "start", Condition.HEALTHY: "be healthy", Condition.SUCCEEDED: "succeed"}


class Wait(NamedTuple):
    reason: str
    """Goes on from the name of the service that waits."""
    is_hopeless: bool = False
    """Nothing but a change by somebody will end it."""


def progress_of(view: ServiceView) -> DeploymentRollout:
    """Return how far a service's primary deployment is."""
    name = view.service.primary.id if view.service.primary else ""
    return view.rollout.deployment(name) or DeploymentRollout(id=name)


def rolled_back_from(view: ServiceView) -> Deployment | None:
    """Return the deployment whose failure has made the primary that again."""
    failed = view.service.primary.rolls_back if view.service.primary else ""
    known = (*view.service.deployments, *(outcome.deployment for outcome in view.rollout.outcomes))
    return next((deployment for deployment in known if deployment.id == failed), None)


def job_before(service: str, deployment: Deployment) -> str:
    """Return the id of the job that runs a deployment's ``before``."""
    return f"{service[:100]}-before-{digest(deployment.id)[:8]}"


def left_to_run(desired: int, progress: DeploymentRollout) -> int:
    return max(0, desired - progress.succeeded - progress.given_up)


def wanted_count(view: ServiceView) -> int:
    """Return how many tasks a service should have: its desired count, less those that ended for good."""
    return left_to_run(view.service.desired_count, progress_of(view))


def is_unstartable(state: ClusterState, view: ServiceView) -> bool:
    """Say whether, under a restart rule, each task that the primary deployment has had failed to start, as
    when its image does not exist."""
    progress = progress_of(view)
    if view.service.restart is None or not progress.failed_tasks or progress.succeeded or progress.given_up:
        return False
    statuses = [task.status for task in state.tasks(view.cluster, started_by=progress.id) if task.status]
    return bool(statuses) and all(it.stop_code is StopCode.TASK_FAILED_TO_START for it in statuses)


def ran_last(state: ClusterState, view: ServiceView) -> str:
    """Return ``Rollout.ran_last`` as it is now."""
    return last_to_run(state, view) if view.service.restart else view.rollout.ran_last


def last_to_run(state: ClusterState, view: ServiceView) -> str:
    """Return the deployment of the service's newest task that has started; "" if that is not known."""
    tasks = state.tasks(view.cluster, group=view.service.group)
    ran = (it.task for it in tasks if it.status and it.status.started_at is not None)
    newest = max(ran, key=lambda task: task.created_at, default=None)
    return newest.started_by if newest else view.rollout.ran_last


def awaited(state: ClusterState, view: ServiceView) -> Wait | None:
    """Return what keeps a service's primary deployment from starting tasks: first what is hopeless."""
    service, progress = view.service, progress_of(view)
    if not (service.starts_after or service.outgoing) or progress.is_released:
        return None
    if service.outgoing and len(service.deployments) > 1 and not progress.was_running:
        return Wait(f"waits until {min(service.outgoing)} has moved to another service")
    waits, since = [], _released_at(state, view)
    for dependency in view.service.starts_after:
        wait = _wait_for(state, view.cluster, dependency, since)
        if wait is not None and (dependency.required or not wait.is_hopeless):
            waits.append(wait)
    return max(waits, key=lambda wait: wait.is_hopeless, default=None)


def _released_at(state: ClusterState, view: ServiceView) -> float:
    """Return when the primary was asked for. A restart of what has never run is no new release."""
    definition = view.service.task_definition
    same = [deployment for deployment in view.service.deployments if deployment.task_definition == definition]
    has_run = any(deployment.task_definition == definition for deployment in view.rollout.retired) or any(
        (known := view.rollout.deployment(deployment.id)) and known.was_running for deployment in same
    )
    registered = None if has_run else state.definition(definition)
    if registered and registered.record.registered_at:
        return registered.record.registered_at
    return same[0].created_at if same else 0.0


def _wait_for(state: ClusterState, cluster: str, dependency: Dependency, since: float) -> Wait | None:
    name, condition = dependency.service, dependency.condition
    if condition is Condition.HANDED_OVER:
        return _wait_for_handover(state, cluster, name)

    def wait(trouble: str = "") -> Wait:
        reason = f"{WAITS} {name} to {_GOALS[condition]}"
        return Wait(f"{reason}, but {trouble}" if trouble else reason, bool(trouble))

    view = state.service(cluster, name)
    if view is None or view.service.status is not ServiceStatus.ACTIVE:
        return wait("there is no such service")
    progress = progress_of(view)
    if not view.service.is_replica and view.rollout.deployment(progress.id) is None:
        return wait()  # a daemon's count is 0 until the scheduler has seen it
    if (
        (failed := rolled_back_from(view))
        and failed.before
        and view.service.deployments[0].updated_at > since
    ):
        return wait("the command before its release failed")  # its old tasks prove nothing
    if _has_abandoned_command(view, since):
        return wait("its release was taken back before its command had succeeded")
    has_migrated = not (view.service.primary and view.service.primary.before)  # it may have no replicas
    if has_migrated and _count(state, view, condition) >= view.service.desired_count:
        return None
    if progress.given_up:
        return wait(f"it exited with code {progress.exit_code}")
    if progress.rollout_state is RolloutState.FAILED:
        return wait("its deployment failed")
    if condition is Condition.SUCCEEDED and view.service.restart is None:
        return wait("it is always restarted")
    if condition is Condition.HEALTHY and progress.succeeded:
        return wait("it has exited")
    return wait()


def _has_abandoned_command(view: ServiceView, since: float) -> bool:
    """Say whether a service is behind a release that was given up, unmigrated, after ``since``."""
    service = view.service
    given_up = [outcome.deployment for outcome in view.rollout.outcomes if outcome.updated_at > since]
    if service.primary and service.primary.updated_at > since:  # their outcomes may not be recorded yet
        given_up += service.deployments[1:]
    return any(
        deployment.before and precedes(service.task_definition, deployment.task_definition)
        for deployment in given_up
    )


def precedes(definition: str, other: str) -> bool:
    """Say whether a task definition is an earlier revision of another's family."""
    (family, _, revision), (other_family, _, other_revision) = definition.partition(":"), other.partition(":")
    return family == other_family and (len(revision), revision) < (len(other_revision), other_revision)


def _wait_for_handover(state: ClusterState, cluster: str, name: str) -> Wait | None:
    tasks = lingering(state, cluster, name)
    if not tasks and not state.has_unreadable_tasks(cluster, name):
        return None
    reason = f"{WAITS} {name} to stop writing to its data"
    for task in tasks:
        if (instance := state.instance(cluster, task.instance)) and not instance.connected:
            return Wait(f"{reason}: start the agent of instance {instance.id[:8]}, or deregister it")
    return Wait(reason)


def _count(state: ClusterState, view: ServiceView, condition: Condition) -> int:
    """Count the tasks of the primary deployment that meet a condition."""
    progress = progress_of(view)
    if condition is Condition.SUCCEEDED:
        return progress.succeeded
    running = [
        task.status
        for task in state.service_tasks(view.cluster, view.name)
        if task.task.started_by == progress.id
        and not task.is_to_stop
        and task.status is not None
        and task.last_status is LastStatus.RUNNING
    ]
    if condition is Condition.STARTED:
        return len(running) + progress.succeeded + progress.given_up
    return sum(status.health_status is HealthStatus.HEALTHY for status in running)


def has_way_back(view: ServiceView) -> bool:
    """Whether a service is in a release, and one of its deployments does not keep failing."""
    rollouts = [view.rollout.deployment(deployment.id) for deployment in view.service.deployments]
    return len(rollouts) > 1 and any(
        rollout is None or rollout.failed_tasks < HOPELESS_FAILURES for rollout in rollouts
    )
