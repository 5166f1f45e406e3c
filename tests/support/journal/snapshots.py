"""Saves a node's in-memory storage as a snapshot file."""

from pathlib import Path

from journal.limits import Limits
from journal.paxos.membership import Member, Membership
from journal.paxos.messages import SnapshotAsk, SnapshotChunk
from journal.snapshots.file import SnapshotWriter
from journal.snapshots.format import FORMAT, Header
from journal.snapshots.records import unpack_records
from journal.snapshots.serve import Server
from journal.storage.memory import MemoryStorage
from journal.storage.state import read_state
from journal.types import NodeId

FIRST = Membership((Member(NodeId(1), "one:1"),))
LIMITS = Limits(snapshot_chunk_bytes_max=200)


def save(source: MemoryStorage, path: Path) -> Header:
    """Write a snapshot of all of ``source`` to ``path``, and return its header."""
    server = Server(source, LIMITS, FIRST, 32)
    path.unlink(missing_ok=True)
    with SnapshotWriter(path) as writer:
        after, end = b"", b""
        header: Header | None = None
        while not end:
            answer = server.answer(NodeId(2), SnapshotAsk(7, after), 0.0)
            assert isinstance(answer, SnapshotChunk), answer
            if header is None:
                state = read_state(source)
                assert state is not None
                header = Header(
                    FORMAT, "old", 1, state.applied, state.revision, state.chain, state.compacted, 32, 0
                )
                writer.header(header)
            writer.records(answer.records)
            end = answer.end
            if not end:
                after = unpack_records(answer.records)[-1][0]
        writer.end(end)
    assert header is not None
    return header
