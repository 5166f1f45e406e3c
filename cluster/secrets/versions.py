"""Lifecycle of a secret's versions and their staging labels. PURE.

A stage is at one version only. Who gets AWSCURRENT leaves AWSPREVIOUS to the version that had it. So a
secret is exchanged in one step by a new value; or in several, without Lambda, by a new value at AWSPENDING
that is tried out before it becomes the current one (``move``).
"""

import re
import string
from collections.abc import Iterable
from dataclasses import replace
from random import Random
from typing import Final

from cluster.codec import RecordInvalid
from cluster.records.secrets import SecretVersion, StoredSecret
from cluster.secrets.references import CURRENT

PREVIOUS: Final = "AWSPREVIOUS"
NAME_MAX: Final = 512
VALUE_BYTES_MAX: Final = 65_536
SUFFIX_LENGTH: Final = 6
_LETTERS: Final = string.ascii_letters + string.digits
_NAME: Final = re.compile(rf"[A-Za-z0-9/_+=.@!-]{{1,{NAME_MAX}}}")
VERSIONS_MAX: Final = 20
"""Of a secret. Beyond them, the oldest go that have no stage."""
STAGES_MAX: Final = 10
"""Of all versions of a secret that must not go; so there is room for one more."""


class NameRefused(ValueError):
    """No secret may have this name."""


class StageRefused(ValueError):
    """A stage cannot go there. The text says why, in Secrets Manager's words where it has some."""


def new_secret(name: str, now: float, rng: Random, suffix: str = "") -> StoredSecret:
    """Return a secret without any value. Raises ``NameRefused``. ``suffix``: that its ARN has elsewhere."""
    if not _NAME.fullmatch(name):
        raise NameRefused(
            "Invalid name. Must be a valid name containing alphanumeric characters, or any of the following:"
            " -/_+=.@!"
        )
    suffix = suffix or "".join(rng.choices(_LETTERS, k=SUFFIX_LENGTH))
    return StoredSecret(name=name, suffix=suffix, created_at=now, changed_at=now)


def living(secret: StoredSecret | None, now: float) -> StoredSecret | None:
    """Return a secret unless its recovery window is over, and it only waits to be erased."""
    return None if secret and secret.goes_at is not None and secret.goes_at <= now else secret


def is_expired(value: bytes, now: float) -> bool:
    """Say whether a record is that of a deleted secret whose recovery window is over."""
    try:
        return living(StoredSecret.unpack(value), now) is None
    except RecordInvalid:
        return False


def with_version(secret: StoredSecret, version: SecretVersion) -> StoredSecret:
    """Return a secret with one more version, which takes its stages from those that had them.

    The first version is always AWSCURRENT as well. Raises ``StageRefused``.
    """
    stages = version.stages if secret.versions else (*version.stages, CURRENT)
    added = replace(secret, versions=(*secret.versions, replace(version, stages=())))
    for stage in stages:
        added = _at(added, stage, version.id, version.created_at)
    named = [one for one in added.versions if one.stages]
    if len(named) > STAGES_MAX:
        raise StageRefused(f"A secret can have at most {STAGES_MAX} versions with staging labels.")
    spare = max(0, len(added.versions) - VERSIONS_MAX)
    going = [one.id for one in added.versions if not one.stages and one.id != version.id][:spare]
    return replace(added, versions=tuple(one for one in added.versions if one.id not in going))


def move(secret: StoredSecret, stage: str, to: str, away_from: str, now: float) -> StoredSecret:
    """Return a secret whose ``stage`` is at the version ``to``; with none, at no version any more.

    ``away_from``: the version that has it, which must be named. Raises ``StageRefused``.
    """
    holder = secret.version(stage=stage)
    if not to and not away_from:
        raise StageRefused(
            f"To update staging label {stage}, you must specify RemoveFromVersionId and/or MoveToVersionId."
        )
    for version in filter(None, (to, away_from)):
        if secret.version(id=version) is None:
            raise StageRefused(f"Not a valid version: {version}")
    if holder is not None and not away_from and holder.id != to:
        raise StageRefused(
            f"The parameter RemoveFromVersionId can't be empty. Staging label {stage} is currently attached"
            f" to version {holder.id}, so you must explicitly reference that version in RemoveFromVersionId."
        )
    if away_from and (holder is None or holder.id != away_from):
        raise StageRefused(f"The staging label {stage} is not attached to version {away_from}.")
    if to:
        return _at(secret, stage, to, now)
    if stage == CURRENT:
        raise StageRefused(
            "You can only move staging label AWSCURRENT to a different secret version. It can't be completely"
            " removed."
        )
    return _without(secret, (stage,))


def _at(secret: StoredSecret, stage: str, to: str, now: float) -> StoredSecret:
    """Put a stage at a version, and AWSPREVIOUS at the one that was current."""
    before = secret.version(stage=stage)
    if before is not None and before.id == to:
        return secret
    secret = _without(secret, (stage,))
    if stage == CURRENT and before is not None:
        secret = _with(_without(secret, (PREVIOUS,)), PREVIOUS, before.id)
    secret = _with(secret, stage, to)
    if stage != CURRENT:
        return secret
    versions = (replace(one, current_at=now) if one.id == to else one for one in secret.versions)
    return replace(secret, versions=tuple(versions))


def _with(secret: StoredSecret, stage: str, to: str) -> StoredSecret:
    return replace(
        secret,
        versions=tuple(
            replace(one, stages=(*one.stages, stage)) if one.id == to else one for one in secret.versions
        ),
    )


def _without(secret: StoredSecret, stages: Iterable[str]) -> StoredSecret:
    gone = set(stages)
    return replace(
        secret,
        versions=tuple(
            replace(one, stages=tuple(stage for stage in one.stages if stage not in gone))
            for one in secret.versions
        ),
    )
