"""``synod blox`` as a program: an API process that serves Blox's two ports instead of AWS's services."""

from synod.api.blox import daemon, state
from synod.api.blox.rest import dialect
from synod.server.main import Process
from synod.server.services import event_hub


async def serve(state_listen: str, scheduler_listen: str, process: Process) -> None:
    """Serve until the process is to stop. Raises ``OSError`` where a port is taken."""
    api = process.app.api
    hub = event_hub(api)
    await process.serve_ports(
        (state_listen, dialect(api, state.calls(hub), "cluster-state")),
        (scheduler_listen, dialect(api, daemon.CALLS, "daemon-scheduler")),
        background=[hub.run],
    )
