"""``synod blox`` as a program: an API process that serves Blox's two ports instead of AWS's services."""

from __future__ import annotations

import trio

from api.blox import daemon, state
from api.blox.rest import port
from api.core.app import refusal
from api.main import Process, limits_of
from api.services import event_hub
from journal.endpoints import endpoint_of
from journal.http import HttpServer, listeners


async def _listen(address: str) -> list[trio.SocketListener]:
    try:
        return await listeners(address)
    except OSError as error:
        raise OSError(f"cannot listen on {address}: {error}") from None


async def serve(state_listen: str, scheduler_listen: str, process: Process) -> None:
    """Serve until the process is to stop. Raises ``OSError`` where a port is taken."""
    api = process.app.api
    hub = event_hub(api)
    ports = (
        ("cluster-state", state.calls(hub), await _listen(state_listen)),
        ("daemon-scheduler", daemon.CALLS, await _listen(scheduler_listen)),
    )
    async with trio.open_nursery() as background:
        background.start_soon(api.live.run)
        background.start_soon(hub.run)
        async with trio.open_nursery() as servers:
            for name, calls, sockets in ports:
                server = HttpServer(
                    port(process.app, calls), api.log, limits_of(api.settings), refusal, process.door
                )
                servers.start_soon(server.serve, sockets, process.stop)
                host, number = sockets[0].socket.getsockname()[:2]
                api.log.info(
                    "blox.serves", service=name, url=f"{process.door.scheme}://{endpoint_of(host, number)}"
                )
        background.cancel_scope.cancel()
