"""The agent's port for the cluster: logs, commands in containers, and volumes, for those who may."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from agent.repeat import repeat
from agent.sessions.command import Start
from agent.sessions.serve import PATH, Sessions
from agent.volumes import serve as volumes
from agent.volumes.keeper import VolumeKeeper
from journal.client import Journal
from journal.errors import JournalError
from journal.http import Door, HttpServer, Limits, Reply, Request, Respond, text
from journal.security.access import Access
from journal.security.audit import Audit
from journal.security.identity import Role
from journal.security.policy import Caller
from journal.security.records import REVOKED, is_revoked
from journal.versions import Record

AUDIT = "audit.log"
"""In the agent's folder."""
LIMITS = Limits(connections_max=256, body_bytes_max=128 * 1024)
AGAIN_S = 5.0
MAY = (Role.OPERATOR, Role.API)


class Port:
    """Of one agent. ``logs`` answers who may read them; ``start`` runs commands where ``knows`` says yes."""

    def __init__(
        self,
        logs: Respond,
        start: Start,
        knows: Callable[[str, str], bool],
        access: Access | None,
        folder: Path,
        log: FilteringBoundLogger,
        keeper: VolumeKeeper | None = None,
    ) -> None:
        self.audit = Audit(folder / AUDIT)
        self.routes: dict[str, Respond] = {}
        """Further paths, which check their callers themselves."""
        self._volumes = (
            volumes.VolumeServer(keeper, self.audit, log, secure=access is not None) if keeper else None
        )
        self._sessions = Sessions(start, knows, self._is_revoked, self.audit, log)
        self._logs = logs
        self._access = access
        self._log = log
        self._revoked: dict[bytes, bytes] = {}
        """What the journal last said of certificates that count no more."""

    async def serve(self, sockets: list[trio.SocketListener], journal: Journal) -> None:
        """Serve until cancelled."""
        if not sockets:
            return
        door = Door(self._access, self._is_revoked)
        async with trio.open_nursery() as nursery:
            if self._access is not None:
                log = partial(self._log.warning, "revoked.unknown")
                nursery.start_soon(repeat, partial(self._follow, journal), AGAIN_S, JournalError, log)
            await HttpServer(self.respond, self._log, LIMITS, door=door).serve(sockets)

    async def respond(self, request: Request) -> Reply:
        """Answer a request. Who came plain may read logs, where plain is heard, and nothing else."""
        if request.path == volumes.PATH and self._volumes is not None:
            return await self._volumes.respond(request)
        if request.path in self.routes:
            return await self.routes[request.path](request)
        is_session = request.path == PATH
        why = why_not(request.caller, plain_too=not is_session)
        if why:
            self.audit.write("refused", request.caller, what=f"{request.method} {request.path}", why=why)
            return text(why, HTTPStatus.FORBIDDEN)
        return await (self._sessions.respond if is_session else self._logs)(request)

    def _is_revoked(self, caller: Caller) -> bool:
        who = caller.identity
        return who is not None and is_revoked(self._revoked.get, who, caller.serial)

    async def _follow(self, journal: Journal) -> None:
        """Hear of revoked certificates, and end the sessions of who has one. What was heard holds while the
        journal is away."""

        def hear(key: bytes, record: Record | None) -> None:
            if record is None:
                self._revoked.pop(key, None)
            else:
                self._revoked[key] = record.value
            self._sessions.look_again()

        async with journal.replica(REVOKED) as replica:
            stop = replica.subscribe(hear)
            self._revoked = {key: record.value for key, record in replica.scan()}
            self._sessions.look_again()
            try:
                while True:
                    await replica.changed(replica.revision)
            finally:
                stop()


def why_not(caller: Caller, *, plain_too: bool) -> str:
    """Return why a caller is not served; empty: it is.

    ``plain_too``: also who came plain, of whom nothing is known. Whether plain is heard is up to the port.
    """
    if caller.identity is not None and caller.identity.role in MAY:
        return ""
    if plain_too and not caller.is_secret:
        return ""
    who = str(caller) if caller.identity is not None else "an unauthenticated caller"
    return f"{who} may not do this: it requires the role {' or '.join(MAY)}"
