"""What each operation of Secrets Manager needs: its action, on the secret that it names."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from api.auth.policy.needs import ANY_SUFFIX, Need, by_action
from api.aws.arns import Arns
from api.core.calls import Call, Needs
from api.secretsmanager import listing, secrets, values
from api.secretsmanager.lookup import name_in_arn


def _on(call: Call[Arns], name: str) -> Need:
    resource = f"secret:{name_in_arn(name) or name + ANY_SUFFIX}"
    return Need(f"secretsmanager:{call.operation}", call.arns.arn("secretsmanager", resource))


def to_read(call: Call[Arns], name: str) -> Need:
    return _on(call, name)._replace(action="secretsmanager:GetSecretValue")


def on_secret(call: Call[Arns]) -> Iterator[Need]:
    yield _on(call, call.get("SecretId") or call.get("Name", ""))


def on_secrets(call: Call[Arns]) -> Iterator[Need]:
    """Yield what it takes to read each of several secrets."""
    for name in call.get("SecretIdList", []):
        yield to_read(call, name)
    yield Need("secretsmanager:BatchGetSecretValue")


RIGHTS: Mapping[str, Needs[Arns]] = {
    **dict.fromkeys((*listing.HANDLERS, *secrets.HANDLERS, *values.HANDLERS), on_secret),
    **dict.fromkeys(("GetRandomPassword", "ListSecrets"), by_action("secretsmanager")),
    "BatchGetSecretValue": on_secrets,
}
