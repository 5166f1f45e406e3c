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
from cluster.access.revoked import Revoked
from cluster.measure import shapes
from cluster.measure.recorder import READERS
from cluster.peers import why_not
from journal.client import Journal
from journal.errors import JournalError
from journal.http import Door, HttpServer, Limits, Reply, Request, Respond, text
from journal.security.access import Access
from journal.security.audit import Audit
from journal.security.identity import Role

AUDIT = "audit.log"
"""In the agent's folder."""
LIMITS = Limits(connections_max=256, body_bytes_max=(1024 + 128) * 1024)  # a batch of PutLogEvents fits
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
        self.history: Respond | None = None
        """Answers for the history of usage, which schedulers may read too."""
        self._volumes = (
            volumes.VolumeServer(keeper, self.audit, log, secure=access is not None) if keeper else None
        )
        self._revoked = Revoked()
        self._sessions = Sessions(start, knows, self._revoked.has, self.audit, log)
        self._logs = logs
        self._access = access
        self._log = log

    async def serve(self, sockets: list[trio.SocketListener], journal: Journal) -> None:
        """Serve until cancelled."""
        if not sockets:
            return
        door = Door(self._access, self._revoked.has)
        async with trio.open_nursery() as nursery:
            if self._access is not None:
                log = partial(self._log.warning, "revoked.unknown")
                follow = partial(self._revoked.follow, journal, self._sessions.look_again)
                nursery.start_soon(repeat, follow, AGAIN_S, JournalError, log)
            await HttpServer(self.respond, self._log, LIMITS, door=door).serve(sockets)

    async def respond(self, request: Request) -> Reply:
        """Answer a request. Who came plain may read only logs and usage, where plain is heard."""
        if request.path == volumes.PATH and self._volumes is not None:
            return await self._volumes.respond(request)
        if request.path in self.routes:
            return await self.routes[request.path](request)
        is_session = request.path == PATH
        history = self.history if request.path == shapes.PATH else None
        why = why_not(request.caller, READERS if history else MAY, plain_too=not is_session)
        if why:
            self.audit.write("refused", request.caller, what=f"{request.method} {request.path}", why=why)
            return text(why, HTTPStatus.FORBIDDEN)
        return await (self._sessions.respond if is_session else history or self._logs)(request)
