"""Saves a snapshot of a running cluster, and identifies the agent liveness keys that a restore expires."""

import socket
from collections.abc import Callable
from contextlib import aclosing
from pathlib import Path

import trio

from cluster.keys import Kind, parse
from cluster.status.processes import is_local
from journal.client import Journal
from journal.client.clock import journal_time
from journal.errors import JournalError
from journal.model.backup_copies import Copy, copy_offer
from journal.program.places import outlives_servers
from journal.security.identity import Role
from journal.snapshots.file import SnapshotWriter
from journal.snapshots.format import Header
from journal.snapshots.verify import verify_file


async def save(
    journal: Journal, file: Path, tell: Callable[[int | None], None] = lambda _bytes: None
) -> tuple[Header, int, int]:
    """Save a snapshot; the file appears once it is verified. Return its header, records and bytes.

    ``tell`` gets the bytes that are written so far, and None when they are being checked.
    """
    with SnapshotWriter(file) as writer:
        header: Header | None = None
        async with aclosing(journal.snapshot()) as parts:
            async for part in parts:
                if header is None:
                    header = part.header
                    writer.header(header)
                writer.records(part.records)
                tell(writer.bytes)
                if part.end is not None:
                    writer.end(part.end.pack())
                    records = part.end.records
        assert header is not None
        tell(None)
        report = await verify_file(writer.partial)
        if not report.is_whole:
            raise JournalError(f"the snapshot that the node sent is corrupt: {report.findings[0]}")
    return header, records, writer.bytes


async def note_copy(journal: Journal, file: Path) -> None:
    """Record a saved snapshot in the journal if it would outlive the servers. Raises ``JournalError``."""
    if journal.credentials is not None and journal.credentials.identity.role is Role.READER:
        return  # it cannot write, so the node that served it has done this
    status = await journal.status()
    endpoints = [member.endpoint for member in status.members]
    if not is_local(status) and await trio.to_thread.run_sync(outlives_servers, file, endpoints):
        await journal.offer(copy_offer(Copy(socket.gethostname(), await journal_time(journal))))


def is_agent_alive(key: bytes) -> bool:
    """Say whether a key shows an agent as connected. Restored as it is, it would vouch for its tasks."""
    parsed = parse(key)
    return parsed is not None and parsed.kind is Kind.ALIVE
