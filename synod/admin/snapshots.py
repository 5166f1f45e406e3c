"""Saves a snapshot of a running cluster, and identifies the agent liveness keys that a restore expires."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import aclosing
from pathlib import Path

from cluster.keys import Kind, parse
from journal.client import Journal
from journal.errors import JournalError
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


def is_agent_alive(key: bytes) -> bool:
    """Say whether a key shows an agent as connected. Restored as it is, it would vouch for its tasks."""
    parsed = parse(key)
    return parsed is not None and parsed.kind is Kind.ALIVE
