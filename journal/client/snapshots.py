"""Download of a whole snapshot from one node, part by part, for a backup file.

All parts come from one read view on one node, so a download cannot resume on another. Reading a part is
idempotent, and is retried a few times; after that, the caller must start again.
"""

from collections.abc import AsyncGenerator

import trio

from journal.client.router import Router
from journal.connection import Connection
from journal.errors import Overloaded, ProtocolViolation, Unavailable
from journal.snapshots.records import unpack_records
from journal.snapshots.serve import SnapshotPart

PART_TIMEOUT_S = 15.0
RETRIES = 5


class SnapshotReader:
    """Downloads a snapshot with all offers acknowledged before it began. The last part has ``end`` set."""

    def __init__(self, router: Router, timeout_s: float | None) -> None:
        """``timeout_s`` limits the search for a node that serves the snapshot's first part."""
        self._router = router
        self._timeout_s = timeout_s
        self._view = router.rng.getrandbits(62) + 1
        self._connection: Connection

    async def parts(self) -> AsyncGenerator[SnapshotPart]:
        part = None
        while part := await self.after(part):
            yield part

    async def after(self, part: SnapshotPart | None) -> SnapshotPart | None:
        """Return the snapshot's part after ``part`` (None: the first part), or None after the last one.
        Raises ``Unavailable`` if the download must be restarted."""
        if part is None:
            return await self._router.anywhere(self._begin, self._timeout_s)
        if part.end is not None:
            return None
        try:
            key = unpack_records(part.records)[-1][0]
        except (ProtocolViolation, IndexError) as error:
            endpoint = self._connection.endpoint
            raise Unavailable(f"{endpoint} sent a damaged part of a snapshot: {error}") from None
        return await _next(self._connection, self._view, key)

    async def _begin(self, connection: Connection) -> SnapshotPart:
        part = await connection.read_snapshot(self._view, b"")
        self._connection = connection
        return part


async def _next(connection: Connection, view: int, after: bytes) -> SnapshotPart:
    last_error = f"{connection.endpoint} did not answer within {PART_TIMEOUT_S:g} s"
    for attempt in range(RETRIES):
        if attempt:
            await trio.sleep(0.2 * 2**attempt)
        with trio.move_on_after(PART_TIMEOUT_S):
            try:
                return await connection.read_snapshot(view, after)
            except (Unavailable, Overloaded) as error:
                last_error = str(error)
    raise Unavailable(f"the snapshot was interrupted: {last_error}")
