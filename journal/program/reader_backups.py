"""Records the snapshots that readers have fetched to other machines, since a reader cannot write."""

import trio
from structlog.typing import FilteringBoundLogger

from journal.client import connect
from journal.errors import JournalError
from journal.model.backup_copies import Copy, copy_offer
from journal.security.access import Access, terms
lazy from journal.program.places import is_elsewhere, server_addresses
lazy from journal.rpc.server.edge import Edge

POLL_S = 2.0


async def record_reader_backups(edge: Edge, access: Access, log: FilteringBoundLogger) -> None:
    """Run alongside a node until cancelled."""
    while True:
        await trio.sleep(POLL_S)
        while edge.snapshot_readers:
            host, members = edge.snapshot_readers.pop(), edge.node.newest_members
            endpoints = [member.endpoint for member in members]
            if is_elsewhere(host, await trio.to_thread.run_sync(server_addresses, endpoints)):
                try:
                    async with connect(
                        endpoints, cluster=edge.node.config.cluster, **terms(access)
                    ) as journal:
                        await journal.offer(copy_offer(Copy(host, edge.node.journal_clock.bounds().earliest)))
                except JournalError as error:
                    log.warning("backup.not_recorded", reason=str(error))
