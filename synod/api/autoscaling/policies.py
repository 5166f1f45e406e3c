"""Scaling policies."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.autoscaling.scaling import Scaled, alarms_by_service, policy_arn, policy_at
from cluster.records.alarms import Alarm
from cluster.records.protections import Protection
from cluster.records.scaling import POLICIES_MAX, Adjustment, Policy, Scaling, Step, Steps
from synod.api.autoscaling import lookup, tracking
from synod.api.autoscaling.lookup import TARGET, Call
from synod.api.aws.errors import invalid
from synod.api.aws.parameters import acts_on
from synod.api.cloudwatch.alarm_rights import may_describe
from synod.api.stream.alarms import alarm_arn

STEPS, TRACKING = "StepScalingPolicyConfiguration", "TargetTrackingScalingPolicyConfiguration"
PREDICTIVE = "PredictiveScalingPolicyConfiguration"
_CONFIGURATIONS = {"StepScaling": STEPS, "TargetTrackingScaling": TRACKING}


@acts_on(
    f"""{TARGET} PolicyName PolicyType {TRACKING}({tracking.PARAMETERS})
    {STEPS}(AdjustmentType MinAdjustmentMagnitude Cooldown MetricAggregationType
        StepAdjustments(MetricIntervalLowerBound MetricIntervalUpperBound ScalingAdjustment))""",
    refused=PREDICTIVE,
)
async def put_scaling_policy(call: Call) -> Mapping[str, Any]:
    name, given = call.get("PolicyName"), list(call.given(STEPS, TRACKING, PREDICTIVE))
    kind = call.get("PolicyType", "TargetTrackingScaling" if TRACKING in given else "StepScaling")
    if kind not in _CONFIGURATIONS or PREDICTIVE in given:
        raise invalid("PredictiveScaling is not supported: use TargetTrackingScaling or StepScaling.")
    if given != [_CONFIGURATIONS[kind]]:
        raise invalid(f"A policy of the type {kind} needs a {_CONFIGURATIONS[kind]}, and no other.")

    def put(scaling: Scaling) -> Scaling:
        old = lookup.by_name(scaling.policies, name) or Policy(name=name, created_at=call.now())
        if STEPS in given:
            new = replace(old, steps=_steps(call.get(STEPS)), tracking=None)
        else:
            new = replace(old, steps=None, tracking=tracking.read(call.get(TRACKING), old.tracking))
        label = new.tracking.resource_label if new.tracking else ""
        if label and label.split("/")[-2] not in call.state.target_groups:
            is_stored = old.tracking is not None and old.tracking.resource_label == label
            call.unenforced(Protection.UNKNOWN_TARGET_GROUPS, "ResourceLabel", is_stored=is_stored)
        policies = lookup.with_part(scaling.policies, new, POLICIES_MAX, "scaling policies")
        return replace(scaling, policies=policies)

    target = await lookup.change(call, put)
    return _links(call, target, name, alarms_by_service(call.state))


def _steps(given: Mapping[str, Any]) -> Steps:
    if not given.get("AdjustmentType"):
        raise invalid(f"{STEPS} needs an AdjustmentType.")
    steps = (
        Step(
            lower=step.get("MetricIntervalLowerBound"),
            upper=step.get("MetricIntervalUpperBound"),
            adjustment=step["ScalingAdjustment"],
        )
        for step in given.get("StepAdjustments") or ()
    )
    return Steps(
        adjustment_type=Adjustment(given["AdjustmentType"]),
        steps=tuple(steps),
        min_adjustment_magnitude=given.get("MinAdjustmentMagnitude"),
        cooldown_s=given.get("Cooldown"),
        aggregation=given.get("MetricAggregationType") or "",
    )


@acts_on(f"{TARGET} PolicyName")
async def delete_scaling_policy(call: Call) -> None:
    name = call.get("PolicyName")
    await lookup.change(
        call, lambda old: replace(old, policies=lookup.without_part(old.policies, name, "scaling policy"))
    )


@acts_on(f"{TARGET} PolicyNames MaxResults NextToken")
async def describe_scaling_policies(call: Call) -> Mapping[str, Any]:
    found, more = lookup.page_of(call, lambda scaling: scaling.policies, call.get("PolicyNames", []))
    named = alarms_by_service(call.state)
    shown = [_shown(target, it) | _links(call, target, it.name, named) for target, it in found]
    return {"ScalingPolicies": shown, **more}


def _shown(target: Scaled, policy: Policy) -> dict[str, Any]:
    return {
        **lookup.identity(target),
        "PolicyName": policy.name,
        "PolicyType": "StepScaling" if policy.steps else "TargetTrackingScaling",
        STEPS: _shown_steps(policy.steps) if policy.steps else None,
        TRACKING: tracking.shown(policy.tracking) if policy.tracking else None,
        "CreationTime": policy.created_at,
    }


def _shown_steps(steps: Steps) -> dict[str, Any]:
    return {
        "AdjustmentType": str(steps.adjustment_type),
        "StepAdjustments": [
            {
                "MetricIntervalLowerBound": step.lower,
                "MetricIntervalUpperBound": step.upper,
                "ScalingAdjustment": step.adjustment,
            }
            for step in steps.steps
        ],
        "MinAdjustmentMagnitude": steps.min_adjustment_magnitude,
        "Cooldown": steps.cooldown_s,
        "MetricAggregationType": steps.aggregation or None,
    }


def _links(
    call: Call, target: Scaled, policy: str, named: Mapping[tuple[str, str], list[Alarm]]
) -> dict[str, Any]:
    names = [
        alarm.name
        for alarm in named.get((target.view.cluster, target.view.name), ())
        if any((it := policy_at(target, arn)) and it.name == policy for arn in alarm.all_actions)
    ]
    return {
        "PolicyARN": policy_arn(call.arns.region, call.arns.account, target, policy),
        "Alarms": [
            {"AlarmName": name, "AlarmARN": alarm_arn(call.arns, name)}
            for name in names
            if may_describe(call, name)
        ],
    }
