"""Service deployments and service revisions: another view of the deployments that a service has.

They are those of the service's record, and the last few before them (``cluster.deployments.outcomes``).
A deployment and the revision that it brings share a number.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

from cluster.deployments import steering
from cluster.deployments.outcomes import outcomes
from cluster.deployments.revisions import REGISTRIES
from cluster.records.services import DeploymentOutcome, DeploymentStatus
from cluster.records.staging import Stage
from cluster.state import ClusterState, ServiceView
from cluster.state.stages import position_of, present_step
from journal.offers import Offer
from synod.api.aws.errors import ApiError
from synod.api.aws.parameters import acts_on
from synod.api.ecs.calls import Call
from synod.api.ecs.errors import invalid
from synod.api.ecs.find import SERVICES, cluster_of, found_and_missing
from synod.api.ecs.present import maps
from synod.api.ecs.present_services import brought_by, counts, desired

DESCRIBED_MAX = 20
LISTED = 20
AWAITING = "AWAITING_ACTION"
DEPLOYMENT, REVISION = "service-deployment", "service-revision"


class Found(NamedTuple):
    """A deployment of a service."""

    view: ServiceView
    outcome: DeploymentOutcome


@acts_on("cluster service status createdAt(before after) maxResults nextToken")
async def list_service_deployments(call: Call) -> Mapping[str, Any]:
    """List a service's deployments, the newest first."""
    cluster = cluster_of(call)
    view = SERVICES.require(call, cluster, call.get("service", ""))
    statuses, when = call.get("status", []), call.get("createdAt", {})
    before, after = when.get("before"), when.get("after")
    page, fitting = call.page(usual=LISTED), []
    is_past_cursor = not page.after  # the cursor is an ARN
    for outcome in _outcomes(view):
        created, shown = outcome.deployment.created_at, _deployment(call, Found(view, outcome))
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


@acts_on("serviceDeploymentArn hookId action")
async def continue_service_deployment(call: Call) -> Mapping[str, Any]:
    """End the pause at which a deployment is, or roll it back."""
    arn = call.get("serviceDeploymentArn", "")

    def decide(_state: ClusterState) -> Offer | None:
        one = _named(call, arn)
        hooks = _stage(one).get("lifecycleHookDetails") or ()
        if not any(hook["hookId"] == call.get("hookId") and hook["status"] == AWAITING for hook in hooks):
            raise invalid("The deployment is not paused at a hook with this hookId.")
        is_rollback = call.get("action") == "ROLLBACK"
        return steering.give_up(one.view, call.now()) if is_rollback else steering.end_pause(one.view)

    await call.commit(decide)
    return {"serviceDeploymentArn": arn}


@acts_on("serviceDeploymentArn stopType")
async def stop_service_deployment(call: Call) -> Mapping[str, Any]:
    """Roll a staged deployment back."""
    arn = call.get("serviceDeploymentArn", "")
    if call.get("stopType", "ROLLBACK") != "ROLLBACK":
        raise invalid("stopType must be ROLLBACK.")

    def decide(_state: ClusterState) -> Offer:
        if _stage(deployment := _named(call, arn)) and (
            offer := steering.give_up(deployment.view, call.now())
        ):
            return offer
        raise ApiError(
            "ConflictException",
            "Only a blue/green, canary or linear deployment can be stopped, until the end of its bake time."
            " Use `synod service rollback`.",
        )

    await call.commit(decide)
    return {"serviceDeploymentArn": arn}


def _named(call: Call, arn: str) -> Found:
    if (deployment := _find(call, arn, DEPLOYMENT)) is None:
        raise ApiError("ServiceDeploymentNotFoundException", "The service deployment was not found.")
    return deployment


def _stage(one: Found) -> dict[str, Any]:
    """Return the members of a ``ServiceDeployment`` that only a staged one has."""
    view, primary = one.view, one.view.service.primary
    if primary is None or primary.id != one.outcome.deployment.id or (step := present_step(view)) is None:
        return {}
    is_before_shift = step.stage is Stage.PRE_PRODUCTION_TRAFFIC_SHIFT  # only a hook can have that stage
    shown: dict[str, Any] = {
        "lifecycleStage": Stage.PRODUCTION_TRAFFIC_SHIFT if is_before_shift else step.stage
    }
    position = position_of(view.rollout.deployment(primary.id))
    if step.pause and position.since:
        hook = {
            "hookId": f"{_number(primary.id)}-{position.step}",
            "targetType": "PAUSE",
            "status": "SUCCEEDED" if position.is_continued or position.is_promoted else AWAITING,
            "expiresAt": position.since + step.pause.timeout_s,
            "timeoutAction": "CONTINUE" if step.pause.continues else "ROLLBACK",
        }
        shown["lifecycleHookDetails"] = [hook]
    return shown


def _find(call: Call, arn: str, kind: str) -> Found | None:
    """Return the deployment behind an ARN; None if there is none. Raises ``ApiError``."""
    parts = call.arns.resource_of(arn).split("/")
    if len(parts) != 4 or parts[0] != kind:
        raise invalid(f"Invalid identifier: expected the ARN of a {kind}.")
    view = call.state.service(parts[1], parts[2])
    every = [Found(view, outcome) for outcome in _outcomes(view)] if view else []
    return next((one for one in every if _number(one.outcome.deployment.id) == parts[3]), None)


def _outcomes(view: ServiceView) -> list[DeploymentOutcome]:
    return outcomes(view.service.deployments, view.rollout.deployment, view.rollout.outcomes)


def _number(deployment: str) -> str:
    return deployment.rpartition("/")[2]


def _arn(call: Call, kind: str, view: ServiceView, deployment: str) -> str:
    return call.arns.of(f"{kind}/{view.cluster}/{view.name}/{_number(deployment)}")


def _deployment(call: Call, one: Found) -> dict[str, Any]:
    """Return a ``ServiceDeployment``."""
    view, outcome = one
    record, back = outcome.deployment, outcome.rolled_back_to
    step = present_step(view) if (stage := _stage(one)) else None
    running, pending = counts(call, view).get(record.id, (0, 0))
    rollback = {"reason": outcome.reason, "serviceRevisionArn": _arn(call, REVISION, view, back)}
    return {
        "serviceDeploymentArn": _arn(call, DEPLOYMENT, view, record.id),
        "serviceArn": call.arns.service(view.cluster, view.name),
        "clusterArn": call.arns.cluster(view.cluster),
        "createdAt": record.created_at,
        "startedAt": record.created_at,
        "finishedAt": outcome.updated_at if outcome.is_final else None,
        "stoppedAt": outcome.updated_at if outcome.status is DeploymentStatus.STOPPED else None,
        "updatedAt": max(record.updated_at, outcome.updated_at),
        "targetServiceRevision": {
            "arn": _arn(call, REVISION, view, record.id),
            "requestedTaskCount": desired(call, view) if record.id == view.service.deployments[0].id else 0,
            "runningTaskCount": running,
            "pendingTaskCount": pending,
            "requestedProductionTrafficWeight": step and step.share / 10,
            "requestedTestTrafficWeight": step and 100.0 * step.is_tested,
        },
        **stage,
        "status": outcome.status,
        "statusReason": outcome.reason or None,
        "rollback": rollback if back else None,
        "deploymentConfiguration": view.service.deployment_configuration.to_map(),
        "alarms": _alarms(view, outcome),
    }


def _alarms(view: ServiceView, outcome: DeploymentOutcome) -> dict[str, Any] | None:
    """Return ``ServiceDeploymentAlarms``; None if the service watches none, and none made it fail."""
    if not (names := view.service.deployment_configuration.watched_alarms or outcome.triggered_alarms):
        return None
    if outcome.triggered_alarms:
        status = "TRIGGERED"
    elif outcome.ignores_alarms or outcome.deployment.rolls_back:
        status = "DISABLED"
    else:
        status = "MONITORING" if outcome.status is DeploymentStatus.IN_PROGRESS else "MONITORING_COMPLETE"
    return {"status": status, "alarmNames": names, "triggeredAlarmNames": outcome.triggered_alarms}


def _revision(call: Call, one: Found) -> dict[str, Any]:
    """Return a ``ServiceRevision``."""
    view, recorded = one.view, one.outcome.deployment
    record = next((it for it in view.service.deployments if it.id == recorded.id), recorded)
    settings = view.service if record == view.service.primary else record
    at = call.state.definition(record.task_definition)
    containers = at.record.container_definitions if at else ()
    return {
        "serviceRevisionArn": _arn(call, REVISION, view, record.id),
        "serviceArn": call.arns.service(view.cluster, view.name),
        "clusterArn": call.arns.cluster(view.cluster),
        "taskDefinition": call.arns.definition(record.task_definition),
        "launchType": record.launch_type or view.service.launch_type or "EC2",
        "loadBalancers": maps(settings.load_balancers) or None,
        "serviceRegistries": settings.extra.get(REGISTRIES) or None,
        "capacityProviderStrategy": maps(settings.capacity_provider_strategy) or None,
        **brought_by(view, record),
        "containerImages": [
            {"containerName": c.name, "image": c.image, "imageDigest": record.image_digests.get(c.name)}
            for c in containers
        ],
        "createdAt": record.created_at,
    }
