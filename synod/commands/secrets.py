"""The operations of ``synod secret``, with the permissions of Secrets Manager's. Values are in base64.

Secrets Manager cannot carry them: it chooses an ARN's suffix itself, and has no "create or update".
"""

import base64
import random
import uuid
from dataclasses import replace

from cluster import keys
from cluster.arn import name_in
from cluster.iam.resource_policies import from_user
from cluster.ops import near
from cluster.records.secrets import SecretVersion, StoredSecret
from cluster.secrets import store
from cluster.secrets.policies import READ, denial
from cluster.secrets.references import SUFFIX
from cluster.secrets.versions import VALUE_BYTES_MAX, living, new_secret, with_version
from synod.api.auth.policy.needs import ANY_SUFFIX
from synod.commands.session import Json, Misused, Rejected, Session, validating

LIST = "secretsmanager:ListSecrets"


async def list_secrets(session: Session) -> Json:
    await session.permissions.require(LIST)
    return {"secrets": [{"goes_at": it.goes_at, "record": it.to_map()} for it in await _all(session)]}


async def get_secret(session: Session, *, name: str, stage: str, version: str = "") -> Json:
    """Return the ``value``, or why it is ``missing``."""
    await _require(session, "GetSecretValue", name)
    secret = living(await store.SECRETS.get(session.journal, name), session.wall())
    if secret and not session.is_remote:  # the API has applied its policy to its own callers
        own = session.journal.credentials
        who = f"user/{own.identity.short}" if own else "root"
        if why := denial(secret, READ, from_user(f"arn:aws:iam:::{who}", is_tls=own is not None)):
            raise Rejected(f"{who} is not authorized to read {name}, {why}")
    found = secret.version(id=version, stage=stage) if secret and secret.deleted_at is None else None
    value = await store.read(session.journal, keys.secret(name), found.id) if found else None
    if value is not None:
        return {"value": base64.b64encode(value).decode()}
    why = f" with a value {version or stage}" if secret else await _suggestion(session, name)
    return {"missing": f"there is no secret {name}{why}"}


async def put_secret(
    session: Session,
    *,
    name: str,
    value: str,
    stage: str,
    more_stage: tuple[str, ...] = (),
    description: str | None = None,
) -> Json:
    """Add a version to a secret, creating it if need be. ``name`` may be the ARN that it is to have."""
    suffix, version = "", str(uuid.uuid4())
    if in_arn := name_in(name, "secretsmanager", "secret:"):
        name, suffix = match.groups() if (match := SUFFIX.fullmatch(in_arn)) else (in_arn, "")

    async def decide(stored: bytes | None) -> store.Change:
        now = session.wall()
        before = living(store.SECRETS.decode(keys.secret(name), stored), now) or fresh
        await _require(session, "CreateSecret" if before is fresh else "PutSecretValue", name)
        if before is not fresh and description is not None:
            await _require(session, "UpdateSecret", name)
        if session.is_remote and suffix not in ("", before.suffix):  # policies may name the old ARN
            raise Rejected(f"the ARN of {name} ends in -{before.suffix}, and only an operator can change it")
        if before.deleted_at is not None:
            raise Misused(f"{name} is scheduled for deletion: restore it, or run `synod secret rm {name}`")
        added = SecretVersion(
            id=version, stages=(stage, *more_stage), created_at=now, is_binary=not _is_text(data)
        )
        after = replace(with_version(before, added), changed_at=now, suffix=suffix or before.suffix)
        if description is not None:
            after = replace(after, description=description)
        return store.exchanged(before, after, version, data)._replace(is_new=before is fresh)

    with validating():
        data = base64.b64decode(value, validate=True)
        if not 1 <= len(data) <= VALUE_BYTES_MAX:
            raise Misused(f"the value must have 1 to {VALUE_BYTES_MAX} bytes, not {len(data)}")
        fresh = new_secret(name, session.wall(), random.SystemRandom(), suffix)
        await store.change(session.journal, keys.secret(name), decide, f"synod secret put {name}")
    return {"name": name, "version": version, "stage": stage, "stages": [stage, *more_stage]}


async def delete_secrets(session: Session, *, names: tuple[str, ...]) -> Json:
    """Delete secrets without a recovery window. None is deleted unless all are allowed."""
    existed = dict.fromkeys(names, False)
    for name in existed:
        await _require(session, "DeleteSecret", name)

    async def decide(stored: bytes | None) -> store.Change | None:
        existed[name] = stored is not None
        return store.Change(None) if existed[name] else None

    for name in existed:
        await store.change(session.journal, keys.secret(name), decide, f"synod secret rm {name}")
    missing = [name for name in existed if not existed[name]]
    for name in missing:
        session.note(f"synod: there is no secret {name}{await _suggestion(session, name)}")
    return {"removed": [name for name in existed if existed[name]], "missing": missing}


async def _require(session: Session, action: str, name: str) -> None:
    await session.permissions.require(f"secretsmanager:{action}", f"secret:{name}{ANY_SUFFIX}")


async def _all(session: Session) -> list[StoredSecret]:
    secrets = await store.SECRETS.list(session.journal, report=lambda error: session.note(f"synod: {error}"))
    return sorted((it for it in secrets.values() if living(it, session.wall())), key=lambda it: it.name)


async def _suggestion(session: Session, name: str) -> str:
    return near(name, [it.name for it in await _all(session)]) if session.permissions.may(LIST) else ""


def _is_text(data: bytes) -> bool:
    try:
        data.decode()
    except UnicodeDecodeError:
        return False
    return True
