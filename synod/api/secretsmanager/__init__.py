"""Secrets Manager, on the cluster's own encrypted store.

============  ===================================================
``lookup``    finds, updates and describes the secret of a call
``secrets``   creates, describes, tags and deletes secrets
``values``    reads and writes values, and moves staging labels
``listing``   lists secrets and versions
``policies``  puts, gets and checks resource policies
============  ===================================================

There is no Lambda, so ``RotateSecret`` is refused. Clients rotate a secret themselves: they put a value at
AWSPENDING, and make it current with ``UpdateSecretVersionStage``.
"""

from synod.api.auth.policy.builtin import Permissions
from synod.api.aws import errors
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import handlers_in
from synod.api.core.calls import Background, Service
from synod.api.secretsmanager import listing, policies, rights, secrets, values
from synod.api.secretsmanager.lookup import exactly
from synod.api.secretsmanager.secrets import Erasure

HANDLERS = handlers_in(secrets, values, listing, policies)

NAMES = {
    errors.SERVER: "InternalServiceError",
    errors.VAULT_CLOSED: "EncryptionFailure",
    errors.BAD_TOKEN: "InvalidNextTokenException",
    errors.BAD_TAG: "InvalidParameterException",
    errors.TOO_MANY_TAGS: "InvalidParameterException",
}

PERMISSIONS = Permissions(
    read=("secretsmanager:DescribeSecret", "secretsmanager:GetResourcePolicy", "secretsmanager:List*"),
    secret_reads=["secretsmanager:GetSecretValue"],
    # In a batch, each secret takes GetSecretValue besides.
    shared=[
        f"secretsmanager:{name}"
        for name in ("ListSecrets", "GetRandomPassword", "BatchGetSecretValue", "ValidateResourcePolicy")
    ],
    named={"secretsmanager:*": ["secret:"]},
)

SERVICE = Service(
    name="secretsmanager",
    version="2017-10-17",
    handlers=HANDLERS,
    arns=Arns,
    permissions=PERMISSIONS,
    resolve=exactly,
    rights=dict.fromkeys(HANDLERS, rights.needs),
    errors=NAMES,
    background=lambda api: Background([Erasure(api.settings.sweep_interval_s)]),
)
