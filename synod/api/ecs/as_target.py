"""ECS as a rule's or schedule's target: a deferred RunTask, checked and authorized like an immediate one."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from cluster.records import QueuedRun
from cluster.records.events import Rule, TargetPayer
from cluster.records.memberships import Membership
from synod.api.auth.policy.charging import check_trigger, stored_payer
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.model import load
from synod.api.aws.protocols import json
from synod.api.aws.shapes import check
from synod.api.core import calls
from synod.api.ecs import SERVICE
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.calls import Call
from synod.api.ecs.find import cluster_of
from synod.api.ecs.run_task import COUNT_MAX, constraints_of, strategy_of, wanted_task
from synod.api.ecs.security_groups import PARAMETER
from synod.api.ecs.strategies import items_of

ECS_PARAMETERS = """
    TaskDefinitionArn TaskCount LaunchType Group EnableECSManagedTags EnableExecuteCommand PropagateTags
    PlacementConstraints(type expression) PlacementStrategy(type field)
    CapacityProviderStrategy(capacityProvider weight base)
    NetworkConfiguration.awsvpcConfiguration(Subnets SecurityGroups)
"""
"""The members of ``EcsParameters`` that take effect, besides ``Tags``, whose form depends on the service."""
ECS_PARAMETERS_STORED = """
    NetworkConfiguration.awsvpcConfiguration.AssignPublicIp
    PlatformVersion ReferenceId
"""
NO_ROLE = "a target performs only its one action, for which its author needs the permissions"

_RENAMED = {"TaskDefinitionArn": "taskDefinition", "TaskCount": "count"}


def run_of(
    call: calls.Call[Any],
    target: Mapping[str, Any],
    started_by: str,
    rule: Rule | None = None,
    earlier: Membership | None = None,
    stored_network: Mapping[str, Any] | None = None,
) -> tuple[str, QueuedRun]:
    """Return the cluster of a target (``Arn``, ``EcsParameters``, ``Input``), and what to queue there.

    A task definition without a revision stays without one. A target of a stored ``rule`` is charged as
    when it was put, whoever the caller is. ``earlier``, ``stored_network``: of the target that this one
    replaces. Raises ``ApiError``.
    """
    try:
        run = _as_run_task(call, target)
        cluster = cluster_of(run)
        payer = None
        if rule is not None:
            stored = rule.payers.get(target["Id"], TargetPayer())
            run, earlier = replace(run, is_delivery=True), stored.membership
            payer = stored_payer(call.state, cluster, stored.team, stored.confined)
        _, task = wanted_task(run, call.state, payer, earlier, stored_network)
        if warning := call.warnings.pop(PARAMETER, ""):
            call.warnings["EcsParameters.NetworkConfiguration.awsvpcConfiguration.SecurityGroups"] = warning
        if not 1 <= run.get("count", 1) <= COUNT_MAX:
            raise invalid(f"TaskCount must be between 1 and {COUNT_MAX}.")
        queued = QueuedRun(
            task_definition=run.arns.read_definition(run.get("taskDefinition")),
            count=run.get("count", 1),
            overrides=task.overrides,
            placement_constraints=constraints_of(run),
            placement_strategy=strategy_of(run),
            capacity_provider_strategy=items_of(run.params),
            started_by=started_by,
            group=run.get("group", ""),
            tags=tuple(tag for tag in task.tags if not tag.key.startswith("aws:")),
            propagate_tags=task.propagate_tags,
            enable_execute_command=task.enable_execute_command,
            refuses_exec=task.refuses_exec,
            enable_ecs_managed_tags=task.enable_ecs_managed_tags,
            launch_type=task.launch_type,
            reference_id=task.reference_id,
            network_configuration=task.network_configuration,
            membership=task.membership,
            team=task.team,
            confined=task.confined,
        )
        check_trigger(call.state, cluster, queued)
        return cluster, queued
    except ApiError as error:
        raise invalid(f"Target: {error.explained}") from None


def needs_of(call: calls.Call[Any], target: Mapping[str, Any]) -> Iterable[Need]:
    """Return what the caller would need to run the target's task itself. Raises ``ApiError``."""
    return SERVICE.rights["RunTask"](_as_run_task(call, target))


def _as_run_task(call: calls.Call[Any], target: Mapping[str, Any]) -> Call:
    given = dict(target.get("EcsParameters") or {})
    if not given:
        raise invalid("EcsParameters are required if the target is a cluster.")
    tags = [tag for item in given.pop("Tags", None) or () for tag in _tags(item)]
    params = {**in_camel_case(given), "tags": tags, "cluster": target["Arn"]}
    try:
        params["overrides"] = json.load((target.get("Input") or "").encode())
    except ApiError as error:
        raise invalid(f"Input must be RunTask's overrides. {error.message}") from None
    check(load(SERVICE.name, SERVICE.version).operations["RunTask"].input, params)
    arns = EcsArns(call.arns.region, call.arns.account)
    return replace(call, operation="RunTask", params=params, arns=arns)


def _tags(item: Mapping[str, str]) -> list[dict[str, str]]:
    """A rule has ``{Key, Value}``. A schedule has any map: ``{key, value}``, or the tags themselves."""
    if {name.lower() for name in item} == {"key", "value"}:
        return [{name.lower(): text for name, text in item.items()}]
    return [{"key": key, "value": value} for key, value in item.items()]


def in_camel_case(value: Any) -> Any:
    if isinstance(value, list):
        return [in_camel_case(item) for item in value]
    if isinstance(value, dict):
        return {_RENAMED.get(key, key[:1].lower() + key[1:]): in_camel_case(it) for key, it in value.items()}
    return value
