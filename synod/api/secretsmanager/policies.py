"""Puts, gets and checks a secret's resource policy. ``lookup.check_policy`` applies it."""

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.iam import resource_policies
from cluster.secrets.store import Change
from synod.api.aws.actions import mistake_in
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.secretsmanager.lookup import change, check_kept, named, secret_of, wrong

_PUBLIC = "The policy allows every principal, without a condition."


@acts_on("SecretId ResourcePolicy BlockPublicPolicy", refused="PolicyName")
async def put_resource_policy(call: Call[Arns]) -> Mapping[str, Any]:
    _refuse_name(call)
    policy = _policy(call)
    if call.get("BlockPublicPolicy") and resource_policies.is_public(policy):
        raise ApiError("PublicPolicyException", f"{_PUBLIC} BlockPublicPolicy forbids that.")
    if warning := resource_policies.warning(policy):
        call.warnings["ResourcePolicy"] = warning
    return named(call, await change(call, lambda secret: Change(replace(secret, policy=policy))))


@acts_on("SecretId", refused="PolicyName")
async def get_resource_policy(call: Call[Arns]) -> Mapping[str, Any]:
    _refuse_name(call)
    check_kept(secret := await secret_of(call))
    return {**named(call, secret), "ResourcePolicy": secret.policy or None}


@acts_on("SecretId", refused="PolicyName")
async def delete_resource_policy(call: Call[Arns]) -> Mapping[str, Any]:
    _refuse_name(call)
    return named(call, await change(call, lambda secret: Change(replace(secret, policy=""))))


@acts_on("SecretId ResourcePolicy")
async def validate_resource_policy(call: Call[Arns]) -> Mapping[str, Any]:
    if call.get("SecretId"):
        await secret_of(call)
    policy, errors = _policy(call), []
    if resource_policies.is_public(policy):
        errors.append({"CheckName": "PUBLIC_POLICY", "ErrorMessage": _PUBLIC})
    if warning := resource_policies.warning(policy):
        errors.append({"CheckName": "NOT_EVALUATED", "ErrorMessage": f"The policy {warning}"})
    return {"PolicyValidationPassed": not errors, "ValidationErrors": errors}


def _policy(call: Call[Arns]) -> str:
    policy: str = call.get("ResourcePolicy")
    if why := resource_policies.malformed(policy):
        raise ApiError("MalformedPolicyDocumentException", f"ResourcePolicy is invalid: {why}.")
    if mistake := mistake_in(json.loads(policy)):
        raise ApiError("MalformedPolicyDocumentException", f"ResourcePolicy: {mistake}")
    return policy


def _refuse_name(call: Call[Arns]) -> None:
    if call.get("PolicyName"):
        raise wrong("PolicyName is not supported: a secret has one policy.")
