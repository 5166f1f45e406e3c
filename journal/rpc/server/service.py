"""Handlers for reads, leases, offer outcomes, status and administration."""

import asyncio
import os
import random
from bisect import bisect_right
from collections.abc import Callable
from dataclasses import fields
from functools import partial
from itertools import accumulate, count

from journal.errors import (
    InvalidRequest,
    JournalError,
    LeaseNotFound,
    QuotaExceeded,
    RevisionCompacted,
    RevisionInFuture,
    Unavailable,
)
from journal.limits import CLIENT_ID_BYTES_MAX, KEY_BYTES_MAX, LEASE_ID_BITS
from journal.offers import (
    INT64_MAX,
    LeaseGrant,
    LeaseRevoke,
    Mutation,
    Offer,
    Reason,
    Rejected,
    Verdict,
    pack_batch,
    pack_offer,
)
from journal.pages import Page
from journal.paxos.changes import AddLearner, MemberChange, Move, Promote, Remove
from journal.rpc import methods
from journal.rpc.codec import check_keys, check_range, pack_record, pack_verdict
from journal.rpc.errors import pack_error
from journal.rpc.pb import admin_pb2
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.duplex import Duplex
from journal.rpc.server.edge import BidiStream, Edge, Writer
from journal.rpc.server.shares import SmallReads
from journal.security.policy import Caller
from journal.snapshots.serve import SnapshotPart
from journal.status import PeerStatus
from journal.types import NodeId, Revision, Slot
from journal.util.endpoints import host_of

GROWING_SCANS_MAX = 32
"""Limit on the Scan calls that hold a partial page in memory. Further ones end their page after one step."""
_FEW_KEYS = 16
"""A Get with at most this many keys does not queue behind scans."""
_SCAN_STEP_KEYS = 2_000
"""A large page is read in steps of this many keys, so that the node's loop can run in between."""
_TURNS_BETWEEN_PARTS = 5
"""Loop iterations to yield between two parts of a scan: as many as an offer needs to pass through a node. An
offer that arrives during a scan thus waits for one part, not for all of them."""

_PEER_FIELDS = [field.name for field in fields(PeerStatus)]
_RANDOM = random.SystemRandom()


class _Scan:
    """The progress through one page of a scan, which is read in parts. It holds no records."""

    def __init__(self, edge: Edge, request: pb.ScanRequest, pick_revision: Callable[[], Revision]) -> None:
        limits = edge.node.config.limits
        self._edge, self._pick_revision = edge, pick_revision
        self._start, self._end, self._reverse = request.range.start, request.range.end, request.reverse
        self._keys_left = min(request.limit_keys or limits.scan_keys_max, limits.scan_keys_max)
        self._bytes_left = min(request.limit_bytes or limits.scan_bytes_max, limits.scan_bytes_max)
        self.revision: Revision | None = None
        """The first part picks it, so that queueing for that part risks no compaction."""
        self.position: bytes | None = self._end if self._reverse else self._start
        self.is_done = False

    def read(self) -> Page:
        """Return the next part."""
        assert self.position is not None
        if self.revision is None:
            self.revision = self._pick_revision()
        step = min(self._keys_left, _SCAN_STEP_KEYS)
        start, end = (self._start, self.position) if self._reverse else (self.position, self._end)
        page, self.position = self._edge.node.space.page(
            start, end, self.revision, step, self._bytes_left, reverse=self._reverse
        )
        self._keys_left -= len(page)
        self._bytes_left -= page.size()
        self._edge.shares.scans.charge_sending(page.size())
        is_full = self._keys_left <= 0 or self._bytes_left <= 0 or 0 < len(page) < step
        self.is_done = self.position is None or is_full
        return page


class Service:
    """Serves the unary methods of Journal and Admin, and LeaseKeepAlive."""

    def __init__(self, edge: Edge) -> None:
        self._edge = edge
        self._node = edge.node
        self._growing_scans: set[_Scan] = set()
        self._small_reads = SmallReads(edge.loop, edge.read_in_share)

    # -- reads ----------------------------------------------------------------------------

    async def get(self, request: pb.GetRequest, caller: Caller) -> pb.GetReply:
        limits = self._node.config.limits
        if len(request.keys) > limits.scan_keys_max:
            raise InvalidRequest("keys", f"{len(request.keys)} is over scan_keys_max={limits.scan_keys_max}")
        check_keys("keys", request.keys, KEY_BYTES_MAX)
        at = Revision(request.at) if request.HasField("at") else None
        await self._await_barrier(at, request.consistency, request.at_least)
        small = self._small_reads if len(request.keys) <= _FEW_KEYS else None
        return await self._edge.read_paced(caller, partial(self._get, request, at), small)

    def _get(self, request: pb.GetRequest, at: Revision | None) -> pb.GetReply:
        revision = self._readable(at)
        reply = pb.GetReply(revision=revision, history=self._node.history)
        bytes_left, get, add = self._edge.limits.get_bytes_max, self._node.space.get, reply.records.add
        for key in request.keys:
            record = get(key, at)
            bytes_left -= len(key) + (len(record.value) if record is not None else 0)
            if bytes_left < 0:
                raise InvalidRequest(
                    "keys",
                    f"the values are over get_bytes_max={self._edge.limits.get_bytes_max}: get fewer keys",
                )
            pack_record(key, record, create=add)
        self._edge.note_built(self._edge.limits.get_bytes_max - bytes_left)
        return reply

    async def scan(self, request: pb.ScanRequest, _caller: Caller) -> pb.ScanReply:
        scan, page = await self._begin_scan(request), Page()

        def read() -> pb.ScanReply | None:
            page.extend(scan.read())
            if page and len(self._growing_scans) < GROWING_SCANS_MAX:
                self._growing_scans.add(scan)
            is_cut = bool(page) and scan not in self._growing_scans
            return self._scan_reply(request, scan, page) if scan.is_done or is_cut else None

        steps, reply = count(), None
        try:
            while reply is None:
                reply = await self._edge.read_in_share(next(steps), read)
                await asyncio.sleep(0)
        finally:
            self._growing_scans.discard(scan)
        return reply

    async def scan_in_parts(self, request: pb.ScanRequest, writer: Writer) -> None:
        scan = await self._begin_scan(request)

        def read() -> bytes:
            return self._scan_reply(request, scan, scan.read()).SerializeToString()

        # No part is read ahead: a client that does not read holds only the one that the dispatcher counts.
        for step in count():
            await writer.write(await self._edge.read_in_share(step, read))
            if scan.is_done:
                return
            for _ in range(_TURNS_BETWEEN_PARTS):
                await asyncio.sleep(0)

    async def _begin_scan(self, request: pb.ScanRequest) -> _Scan:
        check_range("range", request.range.start, request.range.end, KEY_BYTES_MAX)
        at = Revision(request.at) if request.HasField("at") else None
        await self._await_barrier(at, request.consistency, request.at_least)
        return _Scan(self._edge, request, partial(self._readable, at))

    def _scan_reply(self, request: pb.ScanRequest, scan: _Scan, page: Page) -> pb.ScanReply:
        """Return a page in the form that ``request`` asks for."""
        reply = pb.ScanReply(
            revision=scan.revision, next=scan.position, history=self._node.history, reverse=request.reverse
        )
        if request.columns:
            reply.columns = page.pack(keys_only=request.keys_only)
        else:
            reply.records.extend(
                pack_record(key, record, keys_only=request.keys_only) for key, record in page
            )
        return reply

    async def _await_barrier(self, at: Revision | None, consistency: pb.Consistency, at_least: int) -> None:
        """Wait for the read barrier, unless ``at`` is a revision that this node has: those are immutable."""
        if at is None or at > self._node.space.revision:
            await self._edge.barrier(consistency, at_least)
        else:
            self._edge.counters.reads["past"] += 1
            await self._edge.finish_deferred_fold()  # it may have learned of a compaction

    def _readable(self, at: Revision | None) -> Revision:
        """Return the revision to read at. Raises if ``at`` is in the future or compacted."""
        space = self._node.space
        if at is None:
            return Revision(space.revision)
        if at > space.revision:
            raise RevisionInFuture(at, Revision(space.revision))
        if at < space.compacted:
            raise RevisionCompacted(at, Revision(space.compacted))
        return at

    async def outcome(self, request: pb.OutcomeRequest, caller: Caller) -> pb.OutcomeReply:
        if len(request.client) > CLIENT_ID_BYTES_MAX:
            raise InvalidRequest(
                "client", f"{len(request.client)} bytes is over CLIENT_ID_BYTES_MAX={CLIENT_ID_BYTES_MAX}"
            )
        if request.sequence > INT64_MAX:
            raise InvalidRequest("sequence", f"{request.sequence} is over {INT64_MAX}")
        await self._edge.barrier(request.consistency, request.at_least)
        reply = pb.OutcomeReply(revision=self._node.space.revision, history=self._node.history)
        verdict = self._node.outcome(request.client, request.sequence, request.base)
        if verdict is not None:
            reply.verdict.CopyFrom(pack_verdict(caller.grant.redacted(verdict) if caller.grant else verdict))
        return reply

    # -- leases ---------------------------------------------------------------------------

    async def lease_grant(self, request: pb.LeaseGrantRequest, caller: Caller) -> pb.LeaseGrantReply:
        lease = request.lease or _new_lease(caller)
        verdict = await self._offer(LeaseGrant(lease, request.ttl_ms), caller)
        if isinstance(verdict, int):
            return pb.LeaseGrantReply(
                lease=lease, ttl_ms=request.ttl_ms, revision=verdict, history=self._node.history
            )
        if isinstance(verdict, Rejected) and verdict.reason is Reason.LEASE:
            raise InvalidRequest("lease", f"lease {lease} exists already")
        if isinstance(verdict, Rejected) and isinstance(verdict.actual, str):
            raise QuotaExceeded(verdict.field, verdict.actual)
        raise Unavailable(str(verdict))

    async def lease_revoke(self, request: pb.LeaseRevokeRequest, caller: Caller) -> pb.LeaseRevokeReply:
        verdict = await self._offer(LeaseRevoke(request.lease), caller)
        if isinstance(verdict, int):
            return pb.LeaseRevokeReply(revision=verdict, history=self._node.history)
        if isinstance(verdict, Rejected) and verdict.reason is Reason.LEASE:
            raise LeaseNotFound(request.lease)
        raise Unavailable(str(verdict))

    async def _offer(self, mutation: Mutation, caller: Caller) -> Verdict:
        """Submit one mutation on a caller's behalf, under its identity if it has one."""
        client = caller.identity.new_client(_RANDOM) if caller.identity is not None else b""
        offer = pack_offer(0, Offer(mutations=(mutation,)))
        data = pack_batch(client, 0, self._node.space.revision, [offer])
        verdicts: list[Verdict] = await self._edge.answer(
            lambda reply: self._node.submit(data, reply, caller, forward=True)
        )
        return caller.grant.redacted(verdicts[0]) if caller.grant else verdicts[0]

    async def lease_info(self, request: pb.LeaseInfoRequest, caller: Caller) -> pb.LeaseInfoReply:
        await self._edge.barrier(request.consistency, request.at_least)
        return await self._edge.read_paced(caller, partial(self._lease_info, request, caller))

    def _lease_info(self, request: pb.LeaseInfoRequest, caller: Caller) -> pb.LeaseInfoReply:
        space = self._node.space
        lease = space.leases.get(request.lease)
        if lease is None:
            raise LeaseNotFound(request.lease)
        keys = sorted(key for key in lease.keys if key >= request.start)
        if caller.grant:
            keys = list(filter(caller.grant.has, keys))
        sizes = list(accumulate(map(len, keys)))
        count = max(bisect_right(sizes, request.limit_bytes), 1) if request.limit_bytes else len(keys)
        self._edge.note_built(sizes[count - 1] if sizes else 0)
        return pb.LeaseInfoReply(
            lease=request.lease,
            ttl_ms=lease.ttl_ms,
            granted_revision=lease.granted_revision,
            keys=keys[:count],
            next=keys[count] if count < len(keys) else None,
            revision=space.revision,
        )

    async def lease_keep_alive(self, context: BidiStream) -> None:

        def take(
            request: pb.LeaseKeepAliveRequest, reply: Callable[[pb.LeaseKeepAliveReply, int], None]
        ) -> None:
            lease = request.lease

            def replied(result: int | JournalError) -> None:
                if isinstance(result, JournalError):
                    reply(pb.LeaseKeepAliveReply(lease=lease, error=pack_error(result)), 1)
                else:
                    reply(pb.LeaseKeepAliveReply(lease=lease, ttl_ms=result), 1)

            try:
                self._edge.check_allowed(context.caller, methods.LEASE_KEEP_ALIVE, request)
                self._node.keep_alive(lease, replied, caller=context.caller, forward=not request.leader_only)
            except JournalError as error:
                replied(error)

        await Duplex[pb.LeaseKeepAliveReply](
            self._edge, context, take, lambda items: items[0], message_weight_max=1
        ).run()

    # -- status and administration ----------------------------------------------------------

    async def status(self, _request: pb.StatusRequest, _caller: Caller) -> pb.NodeStatus:
        status = self._node.status()
        _leader, leader_endpoint = self._node.leader_endpoint
        return pb.NodeStatus(
            node=status.node,
            cluster=status.cluster,
            endpoint=status.endpoint,
            role=status.role,
            leader=status.leader or 0,
            leader_endpoint=leader_endpoint or "",
            ballot=status.ballot,
            revision=status.revision,
            applied=status.applied,
            chosen=status.chosen,
            lag=status.lag,
            chain=status.chain,
            compacted=status.compacted,
            disk_bytes=status.disk_bytes,
            offers_inflight=status.offers_inflight,
            tails=status.tails,
            quiet_tails=status.quiet_tails,
            leases=status.leases,
            uptime_s=status.uptime_s,
            members=[pb.MemberStatus(**member._asdict()) for member in status.members],
            health=status.health,
            alarms=[pb.NodeAlarm(**alarm._asdict()) for alarm in status.alarms],
            is_stalled=status.is_stalled,
            pid=os.getpid(),
            peers=[
                pb.PeerStatus(**{name: getattr(peer, name) for name in _PEER_FIELDS}) for peer in status.peers
            ],
            disk_free_bytes=status.disk_free_bytes,
            direct_port=self._edge.direct_port,
            http_port=status.http_port,
            identity_ends_s=status.identity_ends_s,
            history=self._node.history,
            retention=status.retention and pb.Retention(**status.retention._asdict()),
            history_bytes=status.history_bytes,
        )

    async def transfer_leadership(
        self, request: admin_pb2.TransferLeadershipRequest, caller: Caller
    ) -> admin_pb2.TransferLeadershipReply:
        to = NodeId(request.to) if request.to else None
        if to is not None and to not in {member.node for member in self._node.status().members}:
            raise InvalidRequest("to", f"node {to} is not a member of this cluster")
        leader: NodeId = await self._edge.answer(
            lambda reply: self._node.transfer_leadership(to, reply, caller=caller, forward=True)
        )
        return admin_pb2.TransferLeadershipReply(leader=leader)

    async def compact(self, request: admin_pb2.CompactRequest, caller: Caller) -> admin_pb2.CompactReply:
        if not request.revision:  # an empty request must not discard history
            raise InvalidRequest("revision", "must be given, and above 0")
        revision = Revision(request.revision)
        _at: Revision = await self._edge.answer(
            lambda reply: self._node.compact(
                revision, reply, force=request.force, caller=caller, forward=True
            )
        )
        return admin_pb2.CompactReply(compacted=self._node.space.compacted)

    async def change_members(
        self, request: admin_pb2.ChangeMembersRequest, caller: Caller
    ) -> admin_pb2.ChangeMembersReply:
        kind = request.WhichOneof("change")
        change: MemberChange
        if kind == "add":
            change = AddLearner(NodeId(request.add.node), request.add.endpoint)
        elif kind == "promote":
            change = Promote(NodeId(request.promote))
        elif kind == "remove":
            change = Remove(NodeId(request.remove))
        elif kind == "move":
            change = Move(NodeId(request.move.node), request.move.endpoint)
        else:
            raise InvalidRequest("change", "must be add, promote, remove or move")
        _at: Revision = await self._edge.answer(
            lambda reply: self._node.change_members(change, reply, caller=caller, forward=True)
        )
        members = self._node.newest_members
        return admin_pb2.ChangeMembersReply(
            members=[pb.MemberStatus(**member._asdict()) for member in members]
        )

    async def activity(self, _request: admin_pb2.ActivityRequest, _caller: Caller) -> admin_pb2.ActivityReply:
        bounds_s, commits, syncs, conflicts = self._node.activity()
        lost = [admin_pb2.Conflict(**conflict._asdict()) for conflict in conflicts]
        return admin_pb2.ActivityReply(bounds_s=bounds_s, commits=commits, syncs=syncs, conflicts=lost)

    async def chain(self, request: admin_pb2.ChainRequest, _caller: Caller) -> admin_pb2.ChainReply:
        space = self._node.space
        slot = Slot(request.slot or space.applied)
        return admin_pb2.ChainReply(
            slot=slot, chain=space.slots.chain_at(slot) or b"", applied=space.applied, revision=space.revision
        )

    async def read_snapshot(
        self, request: admin_pb2.ReadSnapshotRequest, caller: Caller
    ) -> admin_pb2.ReadSnapshotReply:
        if not 0 < request.view <= INT64_MAX:
            raise InvalidRequest("view", f"must be from 1 to {INT64_MAX}")
        if not request.after:
            await self._edge.barrier(request.consistency, 0)
        part: SnapshotPart = await self._edge.answer(
            lambda reply: self._node.read_snapshot(request.view, request.after, reply)
        )
        if part.end is not None and caller.identity is not None and caller.identity.role == "reader":
            self._edge.snapshot_readers.add(host_of(caller.address))
        return admin_pb2.ReadSnapshotReply(
            header=part.header.pack(), records=part.records, end=b"" if part.end is None else part.end.pack()
        )


def _new_lease(caller: Caller) -> int:
    """Generate a random lease id, which encodes the caller's identity if it has one."""
    if caller.identity is not None:
        return caller.identity.new_lease(_RANDOM)
    return _RANDOM.getrandbits(LEASE_ID_BITS) | 1
