"""Resource policies, of the account and of groups.

In AWS they let other services deliver logs. Here an Allow grants nothing, as in every resource policy, so
they are stored only. A Deny is refused: tasks write their lines without passing the API.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.iam import resource_policies
from cluster.kinds import Kind
from cluster.records.logs import LogGroup, LogPolicy
from cluster.update import Table, transact
from journal.client.transactions import Transaction
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.logs.contents import GROUPS
from synod.api.logs.groups import PAGE_MAX, name_of, update_group

POLICIES = Table(LogPolicy, Kind.LOG_POLICY.key, Kind.LOG_POLICY.area)
POLICIES_MAX = 10
NAME_CHARACTERS_MAX = 256


@acts_on("policyName resourceArn expectedRevisionId", stored="policyDocument")
async def put_resource_policy(call: Call[Arns]) -> Mapping[str, Any]:
    name, document = _name(call), call.get("policyDocument", "")
    if why := resource_policies.malformed(document):
        raise invalid(f"policyDocument is invalid: {why}.")
    if resource_policies.read(document):
        raise invalid("policyDocument: a Deny is not supported here. Put it in a user's or a role's policy.")
    policy = LogPolicy(name=name, document=document, updated_at=call.now())
    if call.get("resourceArn"):
        policy = replace(policy, revision=call.new_id())
        await update_group(call, lambda group: _with_policy(call, group, policy))
        return {"resourcePolicy": _shown(call, policy, name_of(call)), "revisionId": policy.revision}

    async def put(transaction: Transaction) -> None:
        if sum(other.name != name for other in (await POLICIES.list(transaction)).values()) >= POLICIES_MAX:
            raise ApiError(
                "LimitExceededException", f"An account has at most {POLICIES_MAX} resource policies."
            )
        transaction.put(POLICIES.key(name), policy.pack())

    await transact(call.api.journal, put, call.operation)
    return {"resourcePolicy": _shown(call, policy)}


@acts_on("policyName resourceArn expectedRevisionId")
async def delete_resource_policy(call: Call[Arns]) -> None:
    name = _name(call)
    if call.get("resourceArn"):
        await update_group(call, lambda group: _with_policy(call, group, None))
    elif not await POLICIES.delete(call.api.journal, name, label=call.operation):
        raise ApiError("ResourceNotFoundException", f"Policy with name [{name}] does not exist.")


@acts_on("resourceArn policyScope limit nextToken")
async def describe_resource_policies(call: Call[Arns]) -> Mapping[str, Any]:
    journal, scope = call.api.journal, call.get("policyScope")
    if call.get("resourceArn"):
        group = await GROUPS.get(journal, name_of(call)) if scope != "ACCOUNT" else None
        policies = [(group.policy, group.log_group_name)] if group and group.policy else []
    elif scope == "RESOURCE":
        policies = [
            (it.policy, it.log_group_name) for it in (await GROUPS.list(journal)).values() if it.policy
        ]
    else:
        policies = [(policy, "") for policy in (await call.api.list(POLICIES)).values()]
    page, more = call.paginate(policies, lambda pair: pair[1] or pair[0].name, most=PAGE_MAX)
    return {"resourcePolicies": [_shown(call, *pair) for pair in page], **more}


def _name(call: Call[Arns]) -> str:
    name: str = call.get("policyName", "")
    if len(name) > NAME_CHARACTERS_MAX or not (name or call.get("resourceArn")):
        raise invalid(f"Expected a resourceArn, or a policyName of 1 to {NAME_CHARACTERS_MAX} characters.")
    return name


def _with_policy(call: Call[Arns], group: LogGroup, policy: LogPolicy | None) -> LogGroup:
    if policy is None and group.policy is None:
        raise ApiError("ResourceNotFoundException", f"Log group {group.log_group_name} has no policy.")
    revision = group.policy.revision if group.policy else None
    if call.get("expectedRevisionId") != revision:
        raise ApiError("OperationAbortedException", f"expectedRevisionId must be {revision or 'absent'}.")
    return replace(group, policy=policy)


def _shown(call: Call[Arns], policy: LogPolicy, group: str = "") -> dict[str, Any]:
    return {
        "policyName": policy.name or None,
        "policyDocument": policy.document,
        "lastUpdatedTime": round(policy.updated_at * 1000),
        "policyScope": "RESOURCE" if group else "ACCOUNT",
        "resourceArn": call.arns.arn("logs", f"log-group:{group}") if group else None,
        "revisionId": policy.revision or None,
    }
