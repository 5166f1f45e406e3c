"""SimulatePrincipalPolicy: evaluates a role's or a user's permissions as its real calls are evaluated."""

from dataclasses import replace
from itertools import product

import trio

from cluster.iam.containment import EVERYTHING
from cluster.iam.documents import DocumentInvalid, Verdict, judge
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import NEEDS_MAX, Attached, Principal, User
from synod.api.aws.errors import ApiError, translate, unsupported
from synod.api.aws.parameters import acts_on
from synod.api.iam import granting, store, wire
from synod.api.iam.role_policies import INLINE_CHARACTERS_MAX
from synod.api.iam.wire import Call, Json

POLICIES_MAX = 10
"""In one request."""

_BOUNDARIES = "PermissionsBoundaryPolicyInputList"
_REFUSED = ("ResourcePolicy", "ResourceOwner", "CallerArn", "ResourceHandlingOption", "PolicyExclusionList")


@acts_on(
    f"PolicySourceArn PolicyInputList {_BOUNDARIES} ActionNames ResourceArns Marker MaxItems"
    " ContextEntries(ContextKeyName ContextKeyValues)",
    ignored={"ContextEntries.ContextKeyType": "conditions compare only ARNs"},
    refused=" ".join(_REFUSED),
)
async def simulate_principal_policy(call: Call) -> Json:
    for parameter in filter(call.get, _REFUSED):
        raise unsupported(f"{parameter} is not supported: only the principal's policies are simulated.")
    kind, name = wire.read_principal_arn(call.get("PolicySourceArn"))
    user = await store.PRINCIPALS.get(call.api.journal, name)
    if user is None or user.is_role != (kind == "role"):
        raise wire.missing(f"The {kind} with name {name}")
    with translate(DocumentInvalid, _invalid):
        user = _with_inputs(call, user)
        who = Principal(name, user.statements(call.builtin))
        policies = [(it, it.statements(call.builtin)) for it in user.grants]
    page = wire.page(call, "EvaluationResults", enumerate(_needs(call)), lambda it: f"{it[0]:06}")
    results = []
    for _, need in page["EvaluationResults"]:
        await trio.lowlevel.checkpoint()  # each may be compared with a thousand patterns
        verdict, decision = None, "implicitDeny"
        if who.may(need):
            verdict, decision = Verdict.ALLOWED, "allowed"
        elif who.is_denied(need):
            verdict, decision = Verdict.DENIED, "explicitDeny"
        matched = (policy for policy, statements in policies if judge(statements, need) is verdict)
        results.append(
            {
                "EvalActionName": need.action,
                "EvalResourceName": need.resource,
                "EvalDecision": decision,
                "MatchedStatements": [{"SourcePolicyId": policy.name} for policy in matched],
            }
        )
    return {**page, "EvaluationResults": results}


def _with_inputs(call: Call, user: User) -> User:
    """Add the request's policies. Its boundary replaces the role's."""
    policies = [it for it in user.policies if not (it.is_boundary and call.get(_BOUNDARIES))]
    for parameter, limit in (("PolicyInputList", POLICIES_MAX), (_BOUNDARIES, 1)):
        if len(texts := call.get(parameter, [])) > limit:
            raise _invalid(f"{parameter} can have at most {limit} items, not {len(texts)}.")
        for number, given in enumerate(texts, 1):
            policy = Attached(name=f"{parameter}.{number}")
            text = wire.compact(given, policy.name, INLINE_CHARACTERS_MAX)
            with translate(DocumentInvalid, _invalid, f"{policy.name}: {{}}"):
                policies.append(
                    granting.as_boundary(policy, text, call.builtin)
                    if parameter == _BOUNDARIES
                    else granting.granted(policy, text, (EVERYTHING,), call.builtin)
                )
    return replace(user, policies=tuple(policies))


def _needs(call: Call) -> list[Need]:
    actions, resources = call.get("ActionNames"), call.get("ResourceArns") or ["*"]
    if len(actions) * len(resources) > NEEDS_MAX:
        raise _invalid(f"ActionNames and ResourceArns can make at most {NEEDS_MAX} pairs.")
    context = {}
    for entry in call.get("ContextEntries", []):
        if len(entry.get("ContextKeyValues", ())) != 1 or "ContextKeyName" not in entry:
            raise _invalid("ContextEntries: expected a ContextKeyName with one value.")
        context[entry["ContextKeyName"].lower()] = entry["ContextKeyValues"][0]
    return [Need(action, resource, context) for action, resource in product(actions, resources)]


def _invalid(message: str) -> ApiError:
    return ApiError("InvalidInput", message)
