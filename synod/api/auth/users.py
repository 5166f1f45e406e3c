"""Lookup of users by access key, in this process's replica of the journal's users, fed by a tail.

So a key that is removed ends at once. One that is not known here may be new: before it is refused, the
journal is asked where it stands.
"""

import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple, Protocol

import trio
from structlog.typing import FilteringBoundLogger

from cluster.codec import RecordInvalid
from cluster.containers.confinement import AS_OWNER_VARIABLE
from cluster.iam.documents import DocumentInvalid
from cluster.secrets.task_keys import USERS, Session, role_secret_key, task_role
from cluster.state import ClusterState
from journal.client import Journal
from journal.client.replica import Replica
from journal.errors import JournalError
from journal.offers import INT64_MAX
from journal.security.policy import Caller
from journal.security.records import revoked_below, revoked_key
from journal.versions import Record
from synod.api.auth.policy.builtin import Builtin
from synod.api.auth.policy.principals import Principal, ToPass, User, secret_key
from synod.api.auth.policy.teams import Teams
from synod.api.aws.errors import server, translate

Open = Callable[[bytes, bytes], Awaitable[bytes]]
"""Returns what was sealed for the record at a key. Raises ``JournalError``."""


class Held(NamedTuple):
    """Whose an access key is."""

    principal: Principal
    secret_at: bytes
    """Where its sealed secret is in the journal."""


class Live(Protocol):
    """The cluster's state, and where the journal stands."""

    @property
    def state(self) -> ClusterState: ...
    async def latest(self) -> ClusterState: ...


class Users:
    """The users of a replica of ``identity/``."""

    def __init__(self, replica: Replica, unseal: Open, builtin: Builtin, log: FilteringBoundLogger) -> None:
        self._open = unseal
        self._replica = replica
        self._log = log
        self.builtin = builtin
        self.teams = Teams()
        self.has_had_role = trio.Event()
        self._held: dict[str, dict[str, Held]] = {}
        """By name and access key."""
        self._owners: dict[str, str] = {}
        """Names, by access key."""
        self._roles: dict[str, Held] = {}
        """By name."""
        self._to_pass: dict[str, ToPass] = {}
        self._secrets: dict[bytes, tuple[int, bytes]] = {}
        """(revision of the sealed secret, the secret), by its place."""
        for key, record in replica.scan():
            self._learn(key, record)
        replica.subscribe(self._learn)

    def _learn(self, key: bytes, record: Record | None) -> None:
        """Take in what became of a user."""
        if not key.startswith(USERS):
            return
        name, is_secret, _ = key.removeprefix(USERS).decode("utf-8", "replace").partition("/")
        if is_secret:
            if record is None:
                self._secrets.pop(key, None)
            return
        self._roles.pop(name, None)
        self._to_pass.pop(name, None)
        self.teams.set_user(name, ())
        for access_key in self._held.pop(name, {}):
            self._owners.pop(access_key, None)
        if record is None:
            return
        try:
            user = User.unpack(record.value or b"")
            principal = Principal(
                name,
                user.statements(self.builtin),
                teams=user.teams,
                roles=self._to_pass,
                delegated=user.delegated(self.builtin),
                all_teams=self.teams,
                is_under_up=AS_OWNER_VARIABLE in os.environ,
            )
        except (RecordInvalid, DocumentInvalid) as error:  # who is not understood may do nothing
            self._log.warning("api.user_invalid", user=name, reason=str(error))
            return
        self.teams.set_user(name, user.teams)
        if user.admits_tasks:
            self.has_had_role.set()
            self._to_pass[name] = ToPass(principal.statements, user.needed_to_pass(self.builtin))
            self._roles[name] = Held(principal, role_secret_key(name))
        self._held[name] = {
            key.id: Held(principal._replace(key=key.id), secret_key(name, key.id)) for key in user.keys
        }
        self._owners.update(dict.fromkeys(self._held[name], name))

    def knows(self, access_key: str) -> bool:
        return access_key in self._owners

    def holds(self, who: Principal, state: ClusterState) -> bool:
        """Whether somebody who was found by a key would still be, with the same rights."""
        if who.task and role_of_task(state, who.cluster, who.task) != who.name:
            return False
        held = self._roles.get(who.name) if who.task else self._held.get(who.name, {}).get(who.key)
        return held is not None and held.principal.statements == who.statements

    def is_revoked(self, caller: Caller) -> bool:
        """Whether the certificate that a caller showed counts no more."""
        record = self._replica.get(revoked_key(caller.identity.short)) if caller.identity else None
        return record is not None and caller.serial < revoked_below(record.value)

    async def find(self, access_key: str, live: Live) -> tuple[Principal, str] | None:
        """Return whose an access key is, and its secret; None: nobody's. Raises ``ApiError``."""
        if access_key not in self._owners:
            await self._replica.wait_for((await live.latest()).revision)
        name = self._owners.get(access_key)
        if name is None:
            return None
        held = self._held[name][access_key]
        return held.principal, (await self._secret(held)).decode()

    async def find_task(self, session: Session, live: Live) -> tuple[Principal, str] | None:
        """Return who a task is by its role, and its key's secret; None: it has not that role, or no more.

        Raises ``ApiError``.
        """
        if session.role not in self._roles or live.state.task(session.cluster, session.task) is None:
            await self._replica.wait_for((await live.latest()).revision)
        held = self._roles.get(session.role)
        if held is None or role_of_task(live.state, session.cluster, session.task) != session.role:
            return None
        secret = session.secret(await self._secret(held))
        return held.principal._replace(
            task=session.task, key=session.access_key, cluster=session.cluster
        ), secret

    async def _secret(self, held: Held) -> bytes:
        """Return what is sealed. Raises ``ApiError`` where no vault opens it."""
        record = self._replica.get(held.secret_at)
        if record is None or record.value is None:
            raise server("The access key's secret is not in the journal.")
        known = self._secrets.get(held.secret_at)
        if known is None or known[0] != record.mod:
            with translate(JournalError, server, "The access key's secret cannot be decrypted: {}"):
                opened = await self._open(held.secret_at, record.value)
            known = self._secrets[held.secret_at] = record.mod, opened
        return known[1]


def role_of_task(state: ClusterState, cluster: str, task_id: str) -> str:
    """Return the name of the role that a task has until it has stopped; empty: none."""
    view = state.task(cluster, task_id)
    if view is None or view.desired is None or view.stopped:
        return ""
    at = state.definition(view.task.task_definition)
    return task_role(view.task, at.record if at else None)


@asynccontextmanager
async def follow_users(
    journal: Journal, unseal: Open, builtin: Builtin, log: FilteringBoundLogger
) -> AsyncIterator[Users]:
    """Follow the journal's users for as long as the block lasts.

    If their tail ends with an error, the block is cancelled and that error is raised from it: a process that
    hears no more of removed keys must not go on.
    """
    async with journal.replica(b"identity/") as replica, trio.open_nursery() as nursery:
        nursery.start_soon(replica.wait_for, INT64_MAX)
        yield Users(replica, unseal, builtin, log)
        nursery.cancel_scope.cancel()
