"""Permissions for each Parameter Store operation: its action, on each parameter or path that it names."""

from collections.abc import Iterator

from synod.api.auth.policy.needs import Need
from synod.api.aws.arns import Arns
from synod.api.core.calls import Call
from synod.api.secretsmanager.rights import need_on
from synod.api.ssm.names import SECRETS, arn_of, read_name


def on_parameters(call: Call[Arns]) -> Iterator[Need]:
    one = call.get("Name") or call.get("ResourceId") or call.get("Path")
    for name in [one] if one else call.get("Names", []):
        name = read_name(name).name
        yield Need(f"ssm:{call.operation}", arn_of(call, name))
        if name.startswith(SECRETS) and call.operation in ("GetParameter", "GetParameters"):
            yield need_on(call, name.removeprefix(SECRETS), "GetSecretValue")
