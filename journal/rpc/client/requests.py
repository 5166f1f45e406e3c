"""The transport-independent part of a client connection: builds requests and decodes responses.

``connection`` subclasses it for grpcio, and ``http2_connection`` for the built-in HTTP/2.
"""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any

from google.protobuf.message import Message

from journal.connection import Consistency, GetReply, Level, ScanReply, TailMessage
from journal.errors import OfferInvalid, Unavailable
from journal.model.heartbeats import Heartbeat
from journal.offers import Verdict, unpack_verdicts
from journal.pages import Page
from journal.paxos.changes import AddLearner, MemberChange, Move, Promote
from journal.rpc import methods
from journal.rpc.channels import CLIENT_MESSAGE_BYTES_MAX
from journal.rpc.client.replies import members_of, record_of, status_of
from journal.rpc.codec import unpack_verdict
from journal.rpc.errors import unpack_error
from journal.rpc.methods import Method
from journal.rpc.pb import admin_pb2, vault_pb2
from journal.rpc.pb import journal_pb2 as pb
from journal.status import Activity, Conflict, NodeMember, NodeStatus
from journal.types import NodeId, Revision, Slot
lazy from journal.snapshots.format import Header
lazy from journal.snapshots.records import Trailer
lazy from journal.snapshots.serve import SnapshotPart

BATCH_BYTES_MAX = CLIENT_MESSAGE_BYTES_MAX - 1024
_LEVELS = {
    Level.LINEARIZABLE: pb.CONSISTENCY_LINEARIZABLE,
    Level.AT_LEAST: pb.CONSISTENCY_AT_LEAST,
    Level.LOCAL: pb.CONSISTENCY_LOCAL,
}


def verdicts_of(result: pb.SubmitResult) -> list[Verdict]:
    """Return the verdicts of a batch. Raises the error with which the node refused it."""
    if result.HasField("error"):
        raise unpack_error(result.error)
    return unpack_verdicts(result.packed)


class Requests(ABC):
    """Implements ``journal.connection.Connection``, which documents each method. Subclasses do the I/O."""

    _endpoint: str
    forwards = False

    @property
    def endpoint(self) -> str:
        return self._endpoint

    @abstractmethod
    async def _submit(self, data: bytes) -> pb.SubmitResult:
        """Submit a batch. Batches must be sent in call order."""

    @abstractmethod
    async def _scan_in_parts(self, request: pb.ScanRequest, page: Page) -> pb.ScanReply:
        """Append the scanned records to ``page``; return the last part."""

    @abstractmethod
    def _tail(self, request: pb.TailRequest) -> AbstractAsyncContextManager[AsyncIterator[TailMessage]]: ...

    @abstractmethod
    async def _call(self, method: Method, request: Message) -> Any:
        """Make a unary call and return its response."""

    @abstractmethod
    async def _call_stream(self, method: Method, request: Message) -> Any:
        """Open a bidirectional stream, send one request, and return the first response."""

    @abstractmethod
    async def _status(self) -> pb.NodeStatus:
        """Fetch the node's status and check its cluster. Raises ``WrongCluster``."""

    # -- offers ---------------------------------------------------------------------------

    async def submit(self, data: bytes) -> list[Verdict]:
        if len(data) > BATCH_BYTES_MAX:
            raise OfferInvalid("batch", f"{len(data)} bytes is more than one message may carry")
        return verdicts_of(await self._submit(data))

    # -- reads ----------------------------------------------------------------------------

    async def get(self, keys: Sequence[bytes], *, at: Revision | None, consistency: Consistency) -> GetReply:
        request = pb.GetRequest(
            keys=keys, at=at, consistency=_LEVELS[consistency.level], at_least=consistency.revision
        )
        reply: pb.GetReply = await self._call(methods.GET, request)
        return GetReply(Revision(reply.revision), [record_of(record) for record in reply.records])

    async def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        at: Revision | None,
        consistency: Consistency,
        limit_keys: int,
        limit_bytes: int = 0,
        reverse: bool = False,
    ) -> ScanReply:
        request = pb.ScanRequest(
            range=pb.Range(start=start, end=end),
            at=at,
            consistency=_LEVELS[consistency.level],
            at_least=consistency.revision,
            limit_keys=limit_keys,
            limit_bytes=limit_bytes,
            columns=True,
            reverse=reverse,
        )
        page = Page()
        last = await self._scan_in_parts(request, page)
        if reverse and not last.reverse:  # Upgrade from 1.1.0: it ignores ``reverse``
            raise Unavailable(f"{self.endpoint} runs a release that cannot scan backwards: upgrade that node")
        return ScanReply(Revision(last.revision), page, last.next if last.HasField("next") else None)

    def tail(
        self,
        after: Revision,
        prefixes: Sequence[bytes],
        *,
        keys: Sequence[bytes] = (),
        progress_interval_s: float = 1.0,
        is_quiet: bool = False,
    ) -> AbstractAsyncContextManager[AsyncIterator[TailMessage]]:
        request = pb.TailRequest(
            after=after,
            prefixes=prefixes,
            keys=keys,
            packed=True,
            quiet=is_quiet,
            knows_heartbeats=True,  # Upgrade from 1.1.0: its nodes take any other tail for a scheduler
            progress_ms=max(1, int(progress_interval_s * 1000)),
        )
        return self._tail(request)

    async def outcome(self, client: bytes, sequence: int, base: int = 0) -> Verdict | None:
        request = pb.OutcomeRequest(client=client, sequence=sequence, base=base)
        reply: pb.OutcomeReply = await self._call(methods.OUTCOME, request)
        return unpack_verdict(reply.verdict) if reply.HasField("verdict") else None

    # -- leases ---------------------------------------------------------------------------

    async def lease_keep_alive(self, lease: int) -> int:
        request = pb.LeaseKeepAliveRequest(lease=lease, leader_only=not self.forwards)
        reply: pb.LeaseKeepAliveReply = await self._call_stream(methods.LEASE_KEEP_ALIVE, request)
        if reply.HasField("error"):
            raise unpack_error(reply.error)
        return reply.ttl_ms

    async def lease_renew(self, lease: int) -> tuple[int, int]:
        request = pb.LeaseKeepAliveRequest(lease=lease)
        reply: pb.LeaseKeepAliveReply = await self._call(methods.LEASE_RENEW, request)
        return reply.ttl_ms, reply.generation

    # -- secrets --------------------------------------------------------------------------

    async def seal(self, name: bytes, data: bytes) -> bytes:
        reply: vault_pb2.SealReply = await self._call(
            methods.SEAL, vault_pb2.SealRequest(name=name, data=data)
        )
        return reply.sealed

    async def open_sealed(self, name: bytes, sealed: bytes, reason: bytes) -> bytes:
        request = vault_pb2.OpenRequest(name=name, sealed=sealed, reason=reason)
        reply: vault_pb2.OpenReply = await self._call(methods.OPEN, request)
        return reply.data

    # -- administration -------------------------------------------------------------------

    async def status(self) -> NodeStatus:
        return status_of(await self._status())

    async def heartbeat(self, heartbeat: Heartbeat) -> NodeStatus:
        request = pb.StatusRequest(heartbeat=pb.Heartbeat(**heartbeat._asdict()))
        return status_of(await self._call(methods.STATUS, request))

    async def transfer_leadership(self, to: NodeId | None) -> None:
        await self._call(methods.TRANSFER_LEADERSHIP, admin_pb2.TransferLeadershipRequest(to=to or 0))

    async def compact(self, revision: Revision, *, force: bool = False) -> Revision:
        request = admin_pb2.CompactRequest(revision=revision, force=force)
        reply: admin_pb2.CompactReply = await self._call(methods.COMPACT, request)
        return Revision(reply.compacted)

    async def change_members(self, change: MemberChange) -> tuple[NodeMember, ...]:
        request = admin_pb2.ChangeMembersRequest()
        if isinstance(change, AddLearner):
            request.add.node, request.add.endpoint = change.node, change.endpoint
        elif isinstance(change, Promote):
            request.promote = change.node
        elif isinstance(change, Move):
            request.move.node, request.move.endpoint = change.node, change.endpoint
        else:
            request.remove = change.node
        reply: admin_pb2.ChangeMembersReply = await self._call(methods.CHANGE_MEMBERS, request)
        return members_of(reply.members)

    async def activity(self) -> Activity:
        reply: admin_pb2.ActivityReply = await self._call(methods.ACTIVITY, admin_pb2.ActivityRequest())
        conflicts = [
            Conflict(c.revision, c.client, c.label, c.lost_to, c.winner, c.why) for c in reply.conflicts
        ]
        return Activity(list(reply.bounds_s), list(reply.commits), list(reply.syncs), conflicts)

    async def chain(self, slot: Slot) -> bytes | None:
        reply: admin_pb2.ChainReply = await self._call(methods.CHAIN, admin_pb2.ChainRequest(slot=slot))
        return reply.chain or None

    async def read_snapshot(self, view: int, after: bytes) -> SnapshotPart:
        request = admin_pb2.ReadSnapshotRequest(view=view, after=after)
        reply: admin_pb2.ReadSnapshotReply = await self._call(methods.READ_SNAPSHOT, request)
        end = Trailer.unpack(reply.end) if reply.end else None
        return SnapshotPart(Header.unpack(reply.header), reply.records, end)
