"""The balancer's port for the cluster: its history of requests, for those who may read it."""

from __future__ import annotations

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


async def keep_history(
    meter: Meter,
    recorder: Recorder,
    sockets: list[trio.SocketListener],
    journal: Journal,
    access: Access | None,
    log: FilteringBoundLogger,
) -> None:
    """Sample and serve until cancelled."""
    revoked = Revoked()

    async def respond(request: Request) -> Reply:
        if request.path != PATH:
            return text(f"not found; available paths: {PATH}", HTTPStatus.NOT_FOUND)
        if why := why_not(request.caller, READERS, plain_too=True):
            return text(why, HTTPStatus.FORBIDDEN)
        return await recorder.respond(request)

    async with aclosing(meter), trio.open_nursery() as nursery:
        nursery.start_soon(recorder.run, meter.read, meter.sample)
        if sockets:
            nursery.start_soon(HttpServer(respond, log, door=Door(access, revoked.has)).serve, sockets)
        while access is not None:
            with suppress(JournalError):  # the feed says when the journal is away
                await revoked.follow(journal)
            await trio.sleep(RETRY_S)
