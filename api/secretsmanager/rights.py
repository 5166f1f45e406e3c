"""What each operation of Secrets Manager needs: its action, on the secret that it names."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from api.auth.policy.needs import ANY_SUFFIX, Need, by_action
from api.aws.arns import Arns
from api.core.calls import Call, Needs
from cluster.secrets.references import SECRET_ARN


def _on(call: Call[Arns], name: str) -> Need:
    arn = SECRET_ARN.fullmatch(name)
    resource = f"secret:{arn[1] if arn else name + ANY_SUFFIX}"
    return Need(f"secretsmanager:{call.operation}", call.arns.arn("secretsmanager", resource))


def on_secret(call: Call[Arns]) -> Iterator[Need]:
    yield _on(call, call.get("SecretId") or call.get("Name", ""))


def on_secrets(call: Call[Arns]) -> Iterator[Need]:
    """Yield what it takes to read each of several secrets."""
    for name in call.get("SecretIdList", []):
        yield _on(call, name)._replace(action="secretsmanager:GetSecretValue")
    yield Need("secretsmanager:BatchGetSecretValue")


RIGHTS: Mapping[str, Needs[Arns]] = {
    "BatchGetSecretValue": on_secrets,
    "CreateSecret": on_secret,
    "DeleteSecret": on_secret,
    "DescribeSecret": on_secret,
    "GetRandomPassword": by_action("secretsmanager"),
    "GetSecretValue": on_secret,
    "ListSecretVersionIds": on_secret,
    "ListSecrets": by_action("secretsmanager"),
    "PutSecretValue": on_secret,
    "RestoreSecret": on_secret,
    "RotateSecret": on_secret,
    "TagResource": on_secret,
    "UntagResource": on_secret,
    "UpdateSecret": on_secret,
    "UpdateSecretVersionStage": on_secret,
}
