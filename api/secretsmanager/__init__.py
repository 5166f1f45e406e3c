"""Secrets Manager: secrets in the cluster's own store, sealed by its nodes.

===========  =================================================================================
``found``    finds the secret that a call names, changes it, and shows what is known of it
``secrets``  makes, describes, tags and deletes them
``values``   reads and writes their values, and moves their stages
``listing``  lists them, and their versions
===========  =================================================================================

A secret is exchanged by a new value, or in steps by whoever runs them: one at AWSPENDING, which
``UpdateSecretVersionStage`` makes the current one. There is no Lambda, so ``RotateSecret`` is refused.
"""

from __future__ import annotations

from collections.abc import Mapping

from api.auth.policy.builtin import Permissions
from api.aws import errors
from api.aws.arns import Arns
from api.core.calls import Handler, Service
from api.secretsmanager import listing, rights, secrets, values
from api.secretsmanager.lookup import exactly, sealing

HANDLERS: Mapping[str, Handler[Arns]] = {
    name: sealing(handler)
    for name, handler in {**secrets.HANDLERS, **values.HANDLERS, **listing.HANDLERS}.items()
}

NAMES = {errors.SERVER: "InternalServiceError"}

PERMISSIONS = Permissions(
    read=("secretsmanager:DescribeSecret", "secretsmanager:List*"),
    # In a batch, each secret takes GetSecretValue besides.
    shared=[f"secretsmanager:{name}" for name in ("ListSecrets", "GetRandomPassword", "BatchGetSecretValue")],
    named={"secretsmanager:*": ["secret:"]},
)

SERVICE = Service(
    name="secretsmanager",
    version="2017-10-17",
    handlers=HANDLERS,
    arns=Arns,
    permissions=PERMISSIONS,
    resolve=exactly,
    rights=rights.RIGHTS,
    errors=NAMES,
)
