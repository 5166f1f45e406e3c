"""The balancer's listener for the cluster: serves its history of request metrics to authorized callers."""

from contextlib import aclosing, suppress
from http import HTTPStatus

import trio
from structlog.typing import FilteringBoundLogger

from balancer.meter import Meter
from cluster.access.revoked import Revoked
from cluster.measure.recorder import READERS, Recorder
from cluster.measure.shapes import PATH
from cluster.peers import why_not
from journal.client import Journal
from journal.errors import JournalError
from journal.http import Door, HttpServer, Reply, Request, text
from journal.security.access import Access

RETRY_S = 5.0


class History:
    def __init__(
        self, meter: Meter, recorder: Recorder, access: Access | None, log: FilteringBoundLogger
    ) -> None:
        self._meter = meter
        self._recorder = recorder
        self._access = access
        self._log = log
        self._revoked = Revoked()

    async def keep(self, journal: Journal) -> None:
        """Sample until cancelled."""
        async with aclosing(self._meter), trio.open_nursery() as nursery:
            nursery.start_soon(self._recorder.run, self._meter.read, self._meter.sample)
            while self._access is not None:
                with suppress(JournalError):  # the feed says when the journal is away
                    await self._revoked.follow(journal)
                await trio.sleep(RETRY_S)

    async def serve(self, sockets: list[trio.SocketListener]) -> None:
        """Serve until cancelled."""
        await HttpServer(self._respond, self._log, door=Door(self._access, self._revoked.has)).serve(sockets)

    async def _respond(self, request: Request) -> Reply:
        if request.path != PATH:
            return text(f"not found; available paths: {PATH}", HTTPStatus.NOT_FOUND)
        if why := why_not(request.caller, READERS, plain_too=True):
            return text(why, HTTPStatus.FORBIDDEN)
        return await self._recorder.respond(request)
