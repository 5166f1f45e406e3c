"""Services as ECS shows them: with their deployments, counts and events."""

from collections.abc import Mapping
from typing import Any

from cluster.records import Deployment, RolloutState, Service, ServiceStatus
from cluster.state import Phase, ServiceView
from cluster.status.health import is_seen_running
from schedulers.service.placing import desired_count
from synod.api.ecs.calls import Call
from synod.api.ecs.present import maps, tags


def service(call: Call, view: ServiceView, *, with_tags: bool = False) -> dict[str, Any]:
    """Return a ``Service``. What has no task any more, or was never anything else, is at 0."""
    record = view.service
    tasks = counts(call, view)
    shown = record.to_map()
    shown.pop("clientToken", None)
    shown.update(
        serviceArn=call.arns.service(view.cluster, view.name),
        clusterArn=call.arns.cluster(view.cluster),
        taskDefinition=call.arns.definition(record.task_definition),
        runningCount=sum(running for running, _ in tasks.values()),
        pendingCount=sum(pending for _, pending in tasks.values()),
        desiredCount=desired(call, view),
        deploymentConfiguration=_configuration(record),
        deploymentController={"type": "ECS"},
        deployments=_deployments(call, view, tasks),
        events=[
            {"id": event.id, "createdAt": event.created_at, "message": event.message}
            for event in view.rollout.events
        ],
        loadBalancers=shown.get("loadBalancers", []),
        serviceRegistries=shown.get("serviceRegistries", []),
        placementConstraints=shown.get("placementConstraints", []),
        placementStrategy=[
            {**each, "field": "instanceId"} if each.get("field") == "host" else each
            for each in shown.get("placementStrategy", [])
        ],
        networkConfiguration=network(shown.get("networkConfiguration")),
        availabilityZoneRebalancing=record.availability_zone_rebalancing or "DISABLED",
        propagateTags=record.propagate_tags or "NONE",
        tags=tags(record.tags) if with_tags else [],
    )
    if shown.get("capacityProviderStrategy"):
        shown.pop("launchType", None)  # it has the one or the other
    return shown


def network(given: Mapping[str, Any] | None) -> dict[str, Any] | None:
    """Return a network configuration with what ECS fills in."""
    vpc = (given or {}).get("awsvpcConfiguration")
    return {**(given or {}), "awsvpcConfiguration": {"assignPublicIp": "DISABLED", **vpc}} if vpc else None


def desired(call: Call, view: ServiceView) -> int:
    return desired_count(call.state, view)


def counts(call: Call, view: ServiceView) -> dict[str, tuple[int, int]]:
    """Return (running, pending) by deployment, of the tasks that should run. One that is away is neither."""
    found: dict[str, tuple[int, int]] = {}
    for task in call.state.service_tasks(view.cluster, view.name):
        running, pending = found.get(task.task.started_by, (0, 0))
        if is_seen_running(call.state, task):
            running += 1
        elif task.phase is Phase.PENDING:
            pending += 1
        found[task.task.started_by] = running, pending
    return found


def _deployments(call: Call, view: ServiceView, tasks: dict[str, tuple[int, int]]) -> list[dict[str, Any]]:
    if view.service.status is ServiceStatus.INACTIVE:
        return []
    return [
        _deployment(call, view, deployment, *tasks.get(deployment.id, (0, 0)))
        for deployment in view.service.deployments
    ]


def _deployment(
    call: Call, view: ServiceView, record: Deployment, running: int, pending: int
) -> dict[str, Any]:
    primary = record == view.service.primary
    progress = view.rollout.deployment(record.id)
    state = progress.rollout_state if progress else RolloutState.IN_PROGRESS
    reason = progress.rollout_state_reason if progress else ""
    strategy = maps(record.capacity_provider_strategy) or None
    return {
        "id": record.id,
        "status": "PRIMARY" if primary else "ACTIVE",
        "taskDefinition": call.arns.definition(record.task_definition),
        "desiredCount": desired(call, view) if primary else 0,
        "pendingCount": pending,
        "runningCount": running,
        "failedTasks": progress.failed_tasks if progress else 0,
        "createdAt": record.created_at,
        "updatedAt": max(record.updated_at, progress.updated_at if progress else 0.0),
        **brought_by(view, record),
        "capacityProviderStrategy": strategy,
        "launchType": None if strategy else record.launch_type or view.service.launch_type or "EC2",
        "rolloutState": state,
        "rolloutStateReason": reason or f"ECS deployment {record.id} {_WORDS[state]}.",
    }


def brought_by(view: ServiceView, record: Deployment) -> dict[str, Any]:
    """Return the settings that a deployment had. A disabled Service Connect shows until it is removed."""
    brought = record.extra or (view.service.to_map() if record == view.service.primary else {})
    connect = brought.get("serviceConnectConfiguration")
    is_connected = isinstance(connect, Mapping) and connect.get("enabled")
    is_current = connect == view.service.extra.get("serviceConnectConfiguration")
    return {
        "networkConfiguration": network(brought.get("networkConfiguration")),
        "serviceConnectConfiguration": connect if is_connected or is_current else None,
        "platformVersion": brought.get("platformVersion"),
    }


_WORDS = {
    RolloutState.IN_PROGRESS: "in progress",
    RolloutState.COMPLETED: "completed",
    RolloutState.FAILED: "failed",
}


def _configuration(record: Service) -> dict[str, Any]:
    return {
        "deploymentCircuitBreaker": {"enable": False, "rollback": False},
        "strategy": "ROLLING",
        **record.deployment_configuration.to_map(),
        "maximumPercent": record.maximum_percent,
        "minimumHealthyPercent": record.minimum_healthy_percent,
    }
