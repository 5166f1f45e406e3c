"""Users of the API and roles of tasks, as an operator manages them."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from contextlib import suppress

from api.auth.policy import principals as users
from api.auth.policy.principals import KEYS_MAX, AccessKey, Attached, User
from api.auth.policy.teams import overlap
from cluster.codec import RecordInvalid
from cluster.ops import ClusterError, near
from cluster.task_keys import USERS
from journal.client import Journal, OfferRejected
from journal.offers import Offer, Reason, prefix_range


async def everybody(journal: Journal, revision: int | None = None) -> dict[str, User]:
    """Return users and roles by name. One whose record cannot be read has no rights, as at the API."""
    rows = (await journal.scan(*prefix_range(USERS), at=revision)).items
    named = ((key.removeprefix(USERS).decode("utf-8", "replace"), at) for key, at in rows)
    return {name: _unpack(at.value) for name, at in named if "/" not in name}


async def find(journal: Journal, name: str) -> tuple[User, int]:
    """Return a user or a role, and the revision of its record. Raises ``ClusterError``."""
    at = await journal.get(users.user_key(name))
    if at is None:
        raise ClusterError(f"there is no user or role {name}{near(name, await everybody(journal))}")
    return _unpack(at.value), at.mod


async def create(
    journal: Journal, name: str, policies: Sequence[Attached], *, is_role: bool
) -> tuple[str, str]:
    """Return a new user's access key and secret; a role's are of no use. Raises ``ClusterError``."""
    now, (access_key, secret) = time.time(), users.new_key(random.SystemRandom())
    keys = () if is_role else (AccessKey(id=access_key, created_at=now),)
    user = User(policies=tuple(policies), keys=keys, created_at=now, is_role=is_role)
    sealed = await journal.seal(users.first_secret_key(name, user), secret.encode())
    try:
        await _grant(journal, name, user.teams, users.create(name, user, sealed))
    except OfferRejected:
        raise ClusterError(f"{name} exists already; see `synod user update` and `rotate`") from None
    return access_key, secret


async def add_key(journal: Journal, name: str) -> tuple[str, str]:
    """Return a further access key of a user, and its secret. Raises ``ClusterError``."""
    user, revision = await find(journal, name)
    if user.is_role:
        raise ClusterError(f"{name} is a role: its tasks get short-lived keys, and it has none of its own")
    if len(user.keys) >= KEYS_MAX:
        first = f"synod user rm {name} --key {user.keys[0].id}"
        raise ClusterError(f"{name} has {KEYS_MAX} keys, which is the limit; `{first}` removes the older one")
    access_key, secret = users.new_key(random.SystemRandom())
    sealed = await journal.seal(users.secret_key(name, access_key), secret.encode())
    key = AccessKey(id=access_key, created_at=time.time())
    await journal.offer(users.add_key(name, user, revision, key, sealed))
    return access_key, secret


async def set_policies(journal: Journal, name: str, policies: Sequence[Attached]) -> None:
    offer = users.change_policies(name, *await find(journal, name), policies)
    await _grant(journal, name, User(policies=tuple(policies)).teams, offer)


async def _grant(journal: Journal, name: str, teams: Sequence[str], offer: Offer) -> None:
    """Commit an offer that gives a user these teams. It stands on all users, so no two can overlap."""
    while True:
        at = await journal.revision()
        there = {other: user.teams for other, user in (await everybody(journal, at)).items()}
        if why := overlap(name, {**there, name: teams}):
            raise ClusterError(why)
        try:
            await journal.offer(offer._replace(ranges=(prefix_range(USERS),), at=at))
            return
        except OfferRejected as rejected:
            if rejected.receipt.reason is not Reason.RANGE:
                raise


async def remove(journal: Journal, name: str, access_key: str | None) -> None:
    """Remove a user or a role, or only one access key. Raises ``ClusterError``."""
    user, revision = await find(journal, name)
    if access_key is None:
        await journal.offer(users.remove(name))
    elif any(key.id == access_key for key in user.keys):
        await journal.offer(users.remove_key(name, user, revision, access_key))
    else:
        raise ClusterError(
            f"{name} has no access key {access_key}{near(access_key, (key.id for key in user.keys))}"
        )


def _unpack(value: bytes) -> User:
    with suppress(RecordInvalid):
        return User.unpack(value)
    return User()
