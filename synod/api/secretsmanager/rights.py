"""Permissions for each Secrets Manager operation: its action, on the secret that it names."""

from collections.abc import Iterator

from synod.api.auth.policy.needs import ANY_SUFFIX, Need
from synod.api.aws.arns import Arns
from synod.api.core.calls import Call
from synod.api.secretsmanager.lookup import name_in_arn


def need_on(call: Call[Arns], name: str, operation: str) -> Need:
    resource = f"secret:{name_in_arn(name) or name + ANY_SUFFIX}"
    return Need(f"secretsmanager:{operation}", call.arns.arn("secretsmanager", resource))


def needs(call: Call[Arns]) -> Iterator[Need]:
    if name := call.get("SecretId") or call.get("Name"):
        yield need_on(call, name, call.operation)
        if call.operation == "ValidateResourcePolicy":  # which every team may call without a secret
            yield need_on(call, name, "PutResourcePolicy")
    else:
        yield from (need_on(call, name, "GetSecretValue") for name in call.get("SecretIdList", []))
        yield Need(f"secretsmanager:{call.operation}")
