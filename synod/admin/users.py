"""Users of the API and roles of tasks, as an operator manages them."""

import random
import time
from collections.abc import Sequence
from dataclasses import replace

from cluster.ops import ClusterError, near
from cluster.secrets.task_keys import USERS
from cluster.update import Table, transact
from journal.client import Journal
from journal.client.transactions import Transaction
from journal.offers import prefix_range
from synod.api.auth.policy import principals as users
from synod.api.auth.policy.principals import KEYS_MAX, AccessKey, Attached, User
from synod.api.auth.policy.teams import overlap

TABLE = Table(User, users.user_key, USERS, unreadable=User())
"""Users and roles. One whose record cannot be decoded has no permissions, as in the API."""


async def create(
    journal: Journal, name: str, policies: Sequence[Attached], *, is_role: bool
) -> tuple[str, str]:
    """Return a new user's access key and secret; a role's are of no use. Raises ``ClusterError``."""
    now, (access_key, secret) = time.time(), users.new_key(random.SystemRandom())
    keys = () if is_role else (AccessKey(id=access_key, created_at=now),)
    user = User(policies=tuple(policies), keys=keys, created_at=now, is_role=is_role)
    place = users.first_secret_key(name, user)
    sealed = await journal.seal(place, secret.encode())

    async def write(transaction: Transaction) -> None:
        await _check_teams(transaction, name, user)
        if not await TABLE.create(transaction, name, user):
            raise ClusterError(f"{name} already exists; see `synod user update` and `rotate`")
        transaction.put(place, sealed)

    await transact(journal, write, f"create user {name}")
    return access_key, secret


async def add_key(journal: Journal, name: str) -> tuple[str, str]:
    """Return a further access key of a user, and its secret. Raises ``ClusterError``."""
    access_key, secret = users.new_key(random.SystemRandom())
    key, place = AccessKey(id=access_key, created_at=time.time()), users.secret_key(name, access_key)

    async def write(transaction: Transaction) -> None:
        user = await _find(transaction, name)
        if user.is_role:
            raise ClusterError(
                f"{name} is a role: its tasks get short-lived keys, and it has none of its own"
            )
        if len(user.keys) >= KEYS_MAX:
            hint = f"`synod user rm {name} --key {user.keys[0].id}` removes the older one"
            raise ClusterError(f"{name} has {KEYS_MAX} keys, which is the limit; {hint}")
        transaction.put(TABLE.key(name), replace(user, keys=(*user.keys, key)).pack())
        transaction.put(place, await journal.seal(place, secret.encode()))

    await transact(journal, write, f"new key of user {name}")
    return access_key, secret


async def set_policies(journal: Journal, name: str, policies: Sequence[Attached]) -> None:
    async def write(transaction: Transaction) -> None:
        user = await _find(transaction, name)
        user = replace(user, policies=(*policies, *filter(None, [user.boundary])))
        await _check_teams(transaction, name, user)
        transaction.put(TABLE.key(name), user.pack())

    await transact(journal, write, f"policies of user {name}")


async def remove(journal: Journal, name: str, access_keys: tuple[str, ...]) -> None:
    """Remove a user or a role, or only these access keys. Raises ``ClusterError``."""

    async def write(transaction: Transaction) -> None:
        user = await _find(transaction, name)
        if not access_keys:
            transaction.delete(TABLE.key(name))
            transaction.delete_range(*prefix_range(TABLE.key(name) + b"/"))
            return
        known = [key.id for key in user.keys]
        for access_key in access_keys:
            if access_key not in known:
                raise ClusterError(f"{name} has no access key {access_key}{near(access_key, known)}")
            transaction.delete(users.secret_key(name, access_key))
        kept = tuple(key for key in user.keys if key.id not in access_keys)
        transaction.put(TABLE.key(name), replace(user, keys=kept).pack())

    await transact(journal, write, f"key of user {name} removed" if access_keys else f"remove user {name}")


async def _find(transaction: Transaction, name: str) -> User:
    user = await TABLE.get(transaction, name)
    if user is None:
        raise ClusterError(f"there is no user or role {name}{near(name, await TABLE.list(transaction))}")
    return user


async def _check_teams(transaction: Transaction, name: str, user: User) -> None:
    """Refuse teams that overlap another user's. Listing makes concurrent grants conflict."""
    teams = {other: one.teams for other, one in (await TABLE.list(transaction)).items()}
    if why := overlap(name, {**teams, name: user.teams}):
        raise ClusterError(why)
