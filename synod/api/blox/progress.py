"""Progress of an environment's newest deployment in Blox's terms, derived from its service's tasks. PURE."""

from dataclasses import replace

from cluster.records import RolloutState, Service, ServiceStatus
from cluster.records.environments import Deployed, Environment, Status
from cluster.state import ClusterState, Phase, ServiceView
from schedulers.service import placing
from schedulers.service.view import FAILURES


def service_of(state: ClusterState, environment: Environment) -> ServiceView | None:
    """Return the service that runs an environment; None before its first deployment, or if it was deleted."""
    view = state.service(environment.cluster, environment.service_name)
    if view is None or view.service.client_token != environment.id:
        return None
    return view if view.service.status is ServiceStatus.ACTIVE else None


def instances_of(state: ClusterState, cluster: str, service: Service) -> set[str]:
    """Return the connected instances that a daemon wants a task on."""
    definition = state.definition(service.task_definition)
    wanted = placing.eligible(state, cluster, service, definition.record) if definition else ()
    return {name for name in wanted if (view := state.instance(cluster, name)) and view.connected}


def deployments_of(state: ClusterState, environment: Environment) -> tuple[Deployed, ...]:
    """Return an environment's deployments, the newest as it is now."""
    if not environment.deployments:
        return ()
    return (_newest(state, environment), *environment.deployments[1:])


def _newest(state: ClusterState, environment: Environment) -> Deployed:
    deployed, view = environment.deployments[0], service_of(state, environment)
    if view is None or view.service.primary is None or view.service.primary.id != deployed.id:
        return replace(deployed, status=Status.STOPPED, is_healthy=False)  # through the ECS API
    rollout = view.rollout.deployment(deployed.id)
    if rollout is None:
        return deployed
    own = state.tasks(view.cluster, group=view.service.group, started_by=deployed.id)
    lacking = instances_of(state, view.cluster, view.service)
    lacking -= {task.instance for task in own if task.phase is Phase.RUNNING}
    failed = lacking & {task.instance for task in own if task.status and task.status.stop_code in FAILURES}
    failed |= _without_room(state, view, lacking)
    if rollout.rollout_state is RolloutState.FAILED:
        status = Status.STOPPED
    elif rollout.rollout_state is RolloutState.COMPLETED or lacking == failed:
        status = Status.COMPLETED
    else:
        status = Status.RUNNING
    is_healthy = not (failed or rollout.failed_tasks or status is Status.STOPPED)
    return replace(deployed, status=status, failed_instances=tuple(sorted(failed)), is_healthy=is_healthy)


def _without_room(state: ClusterState, view: ServiceView, instances: set[str]) -> set[str]:
    definition = state.definition(view.service.task_definition)
    empty = instances - {task.instance for task in state.service_tasks(view.cluster, view.name)}
    return {
        name
        for name in empty
        if definition and placing.refusal(state, view.cluster, view.service, definition.record, name)
    }
