"""The agent's listener for the cluster: serves exec sessions and features' routes to authorized callers."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from typing import NamedTuple

import trio
from structlog.typing import FilteringBoundLogger

from agent.logs.serve import not_found
from agent.repeat import repeat
from agent.sessions.command import Start
from agent.sessions.serve import PATH, Sessions
from cluster.access.revoked import Revoked
from cluster.peers import why_not
from journal.client import Journal
from journal.errors import JournalError
from journal.http import Door, HttpServer, Limits, Reply, Request, Respond, text
from journal.security.access import Access
from journal.security.audit import Audit
from journal.security.identity import Role
from journal.security.owner import owner_of_nodes

AUDIT = "audit.log"
"""In the agent's folder."""
LIMITS = Limits(connections_max=256, body_bytes_max=(1024 + 128) * 1024)  # a batch of PutLogEvents fits
AGAIN_S = 5.0
MAY = (Role.OPERATOR, Role.API)


class Route(NamedTuple):
    respond: Respond
    roles: Sequence[Role] | None = MAY
    """Who may call. None: ``respond`` checks its callers itself."""
    plain_too: bool = True
    """Whether plaintext callers may too, if the port accepts them."""


class Port:
    """Of one agent. ``start`` runs commands in the containers for which ``knows`` says yes."""

    def __init__(
        self,
        routes: Mapping[str, Route],
        start: Start,
        knows: Callable[[str, str], bool],
        access: Access | None,
        audit: Audit,
        log: FilteringBoundLogger,
    ) -> None:
        self._audit = audit
        self._revoked = Revoked()
        self._sessions = Sessions(start, knows, self._revoked.has, audit, log)
        self._routes = {**routes, PATH: Route(self._sessions.respond, plain_too=False)}
        self._access = access
        self._log = log

    async def serve(self, sockets: list[trio.SocketListener], journal: Journal) -> None:
        """Serve until cancelled."""
        if not sockets:
            return
        # An agent often runs as root beside a cluster of another user, whose API reads its logs.
        nodes = () if self._access else journal.endpoints
        door = Door(self._access, self._revoked.has, cluster_owner=partial(owner_of_nodes, nodes))
        async with trio.open_nursery() as nursery:
            if self._access is not None:
                log = partial(self._log.warning, "revoked.unknown")
                follow = partial(self._revoked.follow, journal, self._sessions.look_again)
                nursery.start_soon(repeat, follow, AGAIN_S, JournalError, log)
            await HttpServer(self.respond, self._log, LIMITS, door=door).serve(sockets)

    async def respond(self, request: Request) -> Reply:
        respond, roles, plain_too = self._routes.get(request.path, Route(not_found))
        if roles is not None and (why := why_not(request.caller, roles, plain_too=plain_too)):
            self._audit.write("refused", request.caller, what=f"{request.method} {request.path}", why=why)
            return text(why, HTTPStatus.FORBIDDEN)
        return await respond(request)
