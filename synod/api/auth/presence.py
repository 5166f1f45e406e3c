"""Tells agents where this process listens, so that they can relay their tasks' calls to it."""

from collections.abc import Sequence
from ipaddress import ip_address

import trio
from structlog.typing import FilteringBoundLogger

from cluster.kinds import Kind
from cluster.peers import address_towards, own_address
from cluster.records.api_processes import ApiProcess
from journal.client import Journal
from journal.errors import JournalError
from journal.util.endpoints import endpoint_of

LEASE_S = 30.0
RETRY_S = 5.0


async def register(
    journal: Journal,
    listener: tuple[str, int],
    endpoints: Sequence[str],
    needed: trio.Event,
    log: FilteringBoundLogger,
) -> None:
    """Keep a record of this process, from when it is ``needed`` until cancelled."""
    await needed.wait()
    logged = ""
    while True:
        try:
            record = ApiProcess(address=await trio.to_thread.run_sync(_address, *listener, endpoints))
            async with journal.lease(LEASE_S, revoke=False) as lease:  # agents skip a process that is gone
                key = Kind.API_PROCESS.key(str(lease.id))
                await journal.put(key, record.pack(), lease=lease.id, label=f"API at {record.address}")
                logged = ""
                await trio.sleep_forever()
        except (JournalError, OSError) as error:
            if str(error) != logged:
                log.warning("api.not_registered", reason=(logged := str(error)))
        await trio.sleep(RETRY_S)


def _address(host: str, port: int, endpoints: Sequence[str]) -> str:
    if ip_address(host).is_unspecified:
        host = own_address(endpoints) or address_towards(endpoints)
    return endpoint_of(host, port)
