"""Service deployments and service revisions: another view of the deployments that a service has.

What is known is what the service's record has: the PRIMARY deployment, and older ones while they have
tasks. A deployment and the revision that it brings share a number.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from api.aws.parameters import acts_on
from api.ecs.calls import Call
from api.ecs.errors import invalid
from api.ecs.find import SERVICES, cluster_of, found_and_missing
from api.ecs.present_services import counts, desired
from cluster.records import Deployment, DeploymentRollout, RolloutState
from cluster.state import ServiceView

DESCRIBED_MAX = 20
LISTED = 20
DEPLOYMENT, REVISION = "service-deployment", "service-revision"


class Found(NamedTuple):
    """A deployment of a service."""

    view: ServiceView
    record: Deployment

    @property
    def number(self) -> str:
        return self.record.id.rpartition("/")[2]


@acts_on("cluster service status createdAt(before after) maxResults nextToken")
async def list_service_deployments(call: Call) -> Mapping[str, Any]:
    """List a service's deployments, the newest first."""
    cluster = cluster_of(call)
    view = SERVICES.require(call, cluster, call.get("service", ""))
    statuses, when = call.get("status", []), call.get("createdAt", {})
    before, after = when.get("before"), when.get("after")
    page, fitting = call.page(usual=LISTED), []
    is_past_cursor = not page.after  # the cursor is an ARN, as in the tokens of release 0.2.0
    for record in view.service.deployments:
        created, shown = record.created_at, _deployment(call, Found(view, record))
        in_time = (before is None or created < before) and (after is None or created > after)
        if is_past_cursor and in_time and (not statuses or shown["status"] in statuses):
            fitting.append({**shown, "targetServiceRevisionArn": shown["targetServiceRevision"]["arn"]})
        is_past_cursor |= shown["serviceDeploymentArn"] == page.after
    listed, token = page.cut(iter(fitting), lambda shown: shown["serviceDeploymentArn"])
    return {"serviceDeployments": listed, "nextToken": token}


@acts_on("serviceDeploymentArns")
async def describe_service_deployments(call: Call) -> Mapping[str, Any]:
    arns = call.limited("serviceDeploymentArns", DESCRIBED_MAX)
    found, failures = found_and_missing((arn, _find(call, arn, DEPLOYMENT)) for arn in arns)
    return {"serviceDeployments": [_deployment(call, one) for one in found], "failures": failures}


@acts_on("serviceRevisionArns")
async def describe_service_revisions(call: Call) -> Mapping[str, Any]:
    arns = call.limited("serviceRevisionArns", DESCRIBED_MAX)
    found, failures = found_and_missing((arn, _find(call, arn, REVISION)) for arn in arns)
    return {"serviceRevisions": [_revision(call, one) for one in found], "failures": failures}


def _find(call: Call, arn: str, kind: str) -> Found | None:
    """Return the deployment behind an ARN; None if there is none. Raises ``ApiError``."""
    parts = call.arns.resource_of(arn).split("/")
    if len(parts) != 4 or parts[0] != kind:
        raise invalid(f"Invalid identifier: expected the ARN of a {kind}.")
    view = call.state.service(parts[1], parts[2])
    every = [Found(view, record) for record in view.service.deployments] if view else []
    return next((one for one in every if one.number == parts[3]), None)


def _arn(call: Call, kind: str, one: Found) -> str:
    return call.arns.of(f"{kind}/{one.view.cluster}/{one.view.name}/{one.number}")


def _deployment(call: Call, one: Found) -> dict[str, Any]:
    """Return a ``ServiceDeployment``."""
    view, record = one
    progress = view.rollout.deployment(record.id)
    state = progress.rollout_state if progress else RolloutState.IN_PROGRESS
    rollback = next((each for each in view.service.deployments if each.rolls_back == record.id), None)
    status = _STATUS[state]
    if state is RolloutState.FAILED and rollback is not None:
        back = view.rollout.deployment(rollback.id)
        is_back = back is not None and back.rollout_state is RolloutState.COMPLETED
        status = "ROLLBACK_SUCCESSFUL" if is_back else "ROLLBACK_IN_PROGRESS"
    running, pending = counts(call, view).get(record.id, (0, 0))
    updated = max(record.updated_at, progress.updated_at if progress else 0.0)
    return {
        "serviceDeploymentArn": _arn(call, DEPLOYMENT, one),
        "serviceArn": call.arns.service(view.cluster, view.name),
        "clusterArn": call.arns.cluster(view.cluster),
        "createdAt": record.created_at,
        "startedAt": record.created_at,
        "finishedAt": updated if state is not RolloutState.IN_PROGRESS else None,
        "updatedAt": updated,
        "targetServiceRevision": {
            "arn": _arn(call, REVISION, one),
            "requestedTaskCount": desired(call, view) if record == view.service.primary else 0,
            "runningTaskCount": running,
            "pendingTaskCount": pending,
        },
        "status": status,
        "statusReason": (progress.rollout_state_reason if progress else "") or None,
        "deploymentConfiguration": view.service.deployment_configuration.to_map(),
        "alarms": _alarms(view, record, progress),
    }


def _alarms(
    view: ServiceView, record: Deployment, progress: DeploymentRollout | None
) -> dict[str, Any] | None:
    """Return ``ServiceDeploymentAlarms``; None if the service watches none."""
    if not (names := view.service.deployment_configuration.watched_alarms):
        return None
    progress = progress or DeploymentRollout(id=record.id)
    if progress.triggered_alarms:
        status = "TRIGGERED"
    elif progress.ignores_alarms or record.rolls_back:
        status = "DISABLED"
    else:
        is_open = progress.rollout_state is RolloutState.IN_PROGRESS and record == view.service.primary
        status = "MONITORING" if is_open else "MONITORING_COMPLETE"
    return {
        "status": status,
        "alarmNames": list(names),
        "triggeredAlarmNames": list(progress.triggered_alarms),
    }


def _revision(call: Call, one: Found) -> dict[str, Any]:
    """Return a ``ServiceRevision``."""
    view, record = one
    at = call.state.definition(record.task_definition)
    containers = at.record.container_definitions if at else ()
    service = view.service.to_map()
    return {
        "serviceRevisionArn": _arn(call, REVISION, one),
        "serviceArn": call.arns.service(view.cluster, view.name),
        "clusterArn": call.arns.cluster(view.cluster),
        "taskDefinition": call.arns.definition(record.task_definition),
        "launchType": record.launch_type or view.service.launch_type or "EC2",
        "loadBalancers": service.get("loadBalancers"),
        "networkConfiguration": service.get("networkConfiguration"),
        "containerImages": [
            {"containerName": c.name, "image": c.image, "imageDigest": record.image_digests.get(c.name)}
            for c in containers
        ],
        "createdAt": record.created_at,
    }


_STATUS = {
    RolloutState.IN_PROGRESS: "IN_PROGRESS",
    RolloutState.COMPLETED: "SUCCESSFUL",
    RolloutState.FAILED: "STOPPED",
}
