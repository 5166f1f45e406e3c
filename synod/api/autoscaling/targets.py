"""Scalable targets, their tags, and their scaling activities."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.autoscaling.scaling import Scaled, delete_scaling, new_scaling, scaled
from cluster.records import ServiceStatus
from cluster.records.scaling import Activity, NotScaled, Scaling
from cluster.state import ClusterState, ServiceView
from journal.offers import Offer
from schedulers.service.events import steady
from synod.api.autoscaling import lookup
from synod.api.autoscaling.lookup import LISTED_MAX, TARGET, Call
from synod.api.aws import tags
from synod.api.aws.errors import ApiError, invalid, shortened
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import commits

_SUSPENDED = {
    "DynamicScalingInSuspended": "scale_in_suspended",
    "DynamicScalingOutSuspended": "scale_out_suspended",
    "ScheduledScalingSuspended": "schedule_suspended",
}
_LINKED_ROLE = (
    "role/aws-service-role/ecs.application-autoscaling.amazonaws.com"
    "/AWSServiceRoleForApplicationAutoScaling_ECSService"
)


@acts_on(f"{TARGET} MinCapacity MaxCapacity SuspendedState({' '.join(_SUSPENDED)}) Tags", stored="RoleARN")
async def register_scalable_target(call: Call) -> Mapping[str, Any]:
    """Register a target, or change what the call names of one."""
    lookup.check_kind(call)
    cluster, name = lookup.service_of(call)

    def decide(state: ClusterState) -> tuple[Offer, Scaling]:
        view = state.service(cluster, name)
        if view is None or view.service.status is not ServiceStatus.ACTIVE:
            raise invalid(f"ECS service doesn't exist: {call.get('ResourceId')}")
        if not view.service.is_replica:
            raise invalid(f"Service {name} is a daemon: its instances decide how many tasks it has.")
        known = scaled(state, cluster, name)
        new = _registered(call, known.scaling if known else _new(call, view))
        return lookup.write(call, state, view, new), new

    return {"ScalableTargetARN": lookup.target_arn(call.arns, await call.change(decide))}


def _new(call: Call, view: ServiceView) -> Scaling:
    if len(call.given("MinCapacity", "MaxCapacity")) < 2:
        raise invalid("A new scalable target needs MinCapacity and MaxCapacity.")
    return new_scaling(view, call.get("MinCapacity"), call.get("MaxCapacity"), call.now())


def _registered(call: Call, old: Scaling) -> Scaling:
    suspended = {
        _SUSPENDED[name]: it for name, it in call.get("SuspendedState", {}).items() if it is not None
    }
    return replace(
        tags.tagged(old, call.params),
        minimum=call.get("MinCapacity", old.minimum),
        maximum=call.get("MaxCapacity", old.maximum),
        bounded_at=call.now(),
        role_arn=call.get("RoleARN", old.role_arn),
        **suspended,
    )


@acts_on(TARGET)
@commits
def deregister_scalable_target(call: Call, state: ClusterState) -> Offer:
    view = lookup.require(call, state).view
    return delete_scaling(state, view.cluster, view.name)


@acts_on("ServiceNamespace ResourceIds ScalableDimension MaxResults NextToken")
async def describe_scalable_targets(call: Call) -> Mapping[str, Any]:
    found, more = call.paginate(lookup.listed(call), lookup.resource_id, most=LISTED_MAX)
    return {"ScalableTargets": [_target(call, it) for it in found], **more}


def _target(call: Call, target: Scaled) -> dict[str, Any]:
    scaling = target.scaling
    return {
        **lookup.identity(target),
        "MinCapacity": scaling.minimum,
        "MaxCapacity": scaling.maximum,
        "RoleARN": scaling.role_arn or call.arns.principal(_LINKED_ROLE),
        "CreationTime": scaling.created_at,
        "SuspendedState": {name: getattr(scaling, field) for name, field in _SUSPENDED.items()},
        "ScalableTargetARN": lookup.target_arn(call.arns, scaling),
    }


@acts_on("ResourceARN")
async def list_tags_for_resource(call: Call) -> Mapping[str, Any]:
    return {"Tags": dict(_tagged(call, call.state).scaling.tags)}


@acts_on("ResourceARN Tags TagKeys", serves="TagResource UntagResource")
@commits
def change_tags(call: Call, state: ClusterState) -> Offer:
    target = _tagged(call, state)
    return lookup.write(call, state, target.view, tags.tagged(target.scaling, call.params))


def _tagged(call: Call, state: ClusterState) -> Scaled:
    if (found := lookup.tagged_by(call, state)) is None:
        message = f"There is no scalable target {shortened(call.get('ResourceARN'))}."
        raise ApiError("ResourceNotFoundException", message)
    return found


@acts_on(f"{TARGET} IncludeNotScaledActivities MaxResults NextToken")
async def describe_scaling_activities(call: Call) -> Mapping[str, Any]:
    """List activities, the newest first."""
    with_all = call.get("IncludeNotScaledActivities", False)
    pairs = (
        (target, it)
        for target in lookup.listed(call)
        for it in target.status.activities
        if with_all or not it.not_scaled
    )
    found, more = call.paginate(
        pairs, lambda pair: f"{pair[1].created_at:020.6f} {pair[1].id}", descending=True, most=LISTED_MAX
    )
    return {"ScalingActivities": [_activity(call, *pair) for pair in found], **more}


def _activity(call: Call, target: Scaled, activity: Activity) -> dict[str, Any]:
    shown = {
        **lookup.identity(target),
        "ActivityId": activity.id,
        "Cause": activity.cause,
        "StartTime": activity.created_at,
    }
    if activity.not_scaled:
        reason: dict[str, Any] = {"Code": str(activity.not_scaled), "CurrentCapacity": activity.before}
        reason |= {"MaxCapacity": activity.before} if activity.not_scaled is NotScaled.AT_MAXIMUM else {}
        description = f"Keeping desired count at {activity.before}."
        return shown | {"Description": description, "StatusCode": "Failed", "NotScaledReasons": [reason]}
    service = target.view.service
    ended_at = _ended_at(target, activity)
    running = call.state.counts(target.view.cluster, group=service.group).running
    is_open = ended_at is None and service.desired_count == activity.after != running
    return shown | {
        "Description": f"Setting desired count to {activity.after}.",
        "StatusCode": "InProgress" if is_open else "Successful",
        "EndTime": ended_at,
    }


def _ended_at(target: Scaled, activity: Activity) -> float | None:
    """Return when the service was next steady, or was scaled again."""
    times = [it.created_at for it in target.view.rollout.events if it.message == steady(target.view.name)]
    times += [it.created_at for it in target.status.activities if not it.not_scaled]
    return min((time for time in times if time > activity.created_at), default=None)
