"""How the AWS provider imports each type of resource, and what it cannot learn by that on AWS either."""

from collections.abc import Callable, Iterator
from typing import Any

from tests.conformance.tofu import Json

NOT_IMPORTABLE = {
    "aws_appautoscaling_scheduled_action",
    "aws_iam_policy_attachment",
    "aws_main_route_table_association",
    "aws_default_vpc",
}
"""The provider has no import for the first three, and crashes on the last before it sends a request."""

_SCALED = "{service_namespace}/{resource_id}/{scalable_dimension}"


def _queue(queue: Json) -> str:
    """The provider accepts only this form of URL. It sends it as a parameter, to the usual endpoint."""
    return "https://sqs.eu-west-1.synod.invalid/" + queue["id"].split("/", 3)[3]


def _group_rule(rule: Json) -> str:
    sources = [*(rule["cidr_blocks"] or ()), *(rule["ipv6_cidr_blocks"] or ())]
    sources.append("self" if rule["self"] else rule["source_security_group_id"])
    head = "{security_group_id}_{type}_{protocol}_{from_port}_{to_port}".format_map(rule)
    return "_".join([head.replace("_-1_", "_all_", rule["protocol"] == "-1"), *filter(None, sources)])


_IDS: dict[str, str | Callable[[Json], str]] = {
    "aws_appautoscaling_policy": _SCALED + "/{name}",
    "aws_appautoscaling_target": _SCALED,
    "aws_cloudwatch_event_target": "{event_bus_name}/{rule}/{target_id}",
    "aws_cloudwatch_log_metric_filter": "{log_group_name}:{name}",
    "aws_cloudwatch_log_stream": "{log_group_name}:{name}",
    "aws_default_route_table": "{vpc_id}",
    "aws_ecs_account_setting_default": "{name}",
    "aws_ecs_cluster": "{name}",
    "aws_ecs_service": lambda service: service["id"].partition("/")[2],
    "aws_ecs_task_definition": "{arn}",
    "aws_iam_role_policies_exclusive": "{role_name}",
    "aws_iam_role_policy_attachment": "{role}/{policy_arn}",
    "aws_iam_role_policy_attachments_exclusive": "{role_name}",
    "aws_lb_target_group_attachment": "{target_group_arn},{target_id},{port}",
    "aws_route": "{route_table_id}_{destination_cidr_block}",
    "aws_route_table_association": "{subnet_id}/{route_table_id}",
    "aws_security_group_rule": _group_rule,
    "aws_service_discovery_instance": "{service_id}/{instance_id}",
    "aws_service_discovery_private_dns_namespace": "{id}:{vpc}",
    "aws_vpc_security_group_rules_exclusive": "{security_group_id}",
    **{f"aws_sqs_queue{it}": _queue for it in ("", "_policy", "_redrive_policy", "_redrive_allow_policy")},
}
"""Where it is not the attribute ``id``."""

_NOT_READ = {
    "aws_cloudwatch_event_connection": "auth_parameters",  # no call returns the password
    "aws_ecs_service": "force_new_deployment wait_for_steady_state",
    "aws_ecs_task_definition": "skip_destroy track_latest",
    "aws_iam_role": "force_detach_policies",
    "aws_secretsmanager_secret": "force_overwrite_replica_secret recovery_window_in_days",
    "aws_secretsmanager_secret_policy": "block_public_policy",
    "aws_security_group": "revoke_rules_on_delete",
    "aws_service_discovery_service": "force_destroy",
}
"""Arguments that only tell the provider what to do. No API stores them."""


def import_id(kind: str, attributes: Json) -> str:
    form = _IDS.get(kind, "{id}")
    return form.format_map(attributes) if isinstance(form, str) else form(attributes)


def differences(planned: Json, applied: Json) -> Iterator[str]:
    """Yield what a plan would change in an imported resource. ``applied``: its attributes after the apply."""
    change = planned["change"]
    if change["actions"] not in (["no-op"], ["update"]):
        yield f"{planned['address']}: {change['actions']} because of {change.get('replace_paths')}"
        return
    excused = {"timeouts", *_NOT_READ.get(planned["type"], "").split()}
    before = change["before"]
    if change["after"].get("insecure_value") and not before["insecure_value"]:  # imported as ``value``
        before = {**before, "insecure_value": before["value"], "value": None}
    for name in sorted(before.keys() - excused):
        imported, expected = before[name], change["after"].get(name, applied.get(name))
        if _plain(name, imported) != _plain(name, expected):
            yield f"{planned['address']}.{name}: expected {expected!r}, imported {imported!r}"


def _plain(name: str, value: Any) -> Any:
    """Return one form of an argument that has two. An import does not know which one is configured."""
    match name, value:
        case "task_definition", str(arn):
            return arn.rpartition("/")[2]
        case "action" | "default_action", [{"target_group_arn": str(arn)} as action] if arn:
            return {**action, "forward": []}
    return value
