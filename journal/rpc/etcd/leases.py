"""etcd's Lease service, on the journal's own leases. ``keys.LEASES`` marks those that belong to this API."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from random import SystemRandom
from typing import Final

from journal.errors import JournalError, LeaseNotFound, Unavailable
from journal.intake.compares import signed
from journal.limits import LEASE_ID_BITS, LEASE_TTL_MS_MAX
from journal.offers import LeaseGrant, LeaseRevoke, Offer, Put, Reason, prefix_range
from journal.rpc import methods
from journal.rpc.etcd import keys, watch
from journal.rpc.etcd.backend import Backend
from journal.rpc.etcd.errors import Error
from journal.rpc.etcd.plan import LABEL
from journal.rpc.etcd.view import View
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.pb import journal_pb2
from journal.rpc.server.duplex import Duplex
from journal.rpc.server.edge import BidiStream
from journal.security.policy import Caller
from journal.space.work import Steps

TTL_S_MIN: Final = 2
UNKNOWN_LEASE_S: Final = 4.0
"""How long a keep-alive waits for this node to apply the lease's grant. Without a leader it fails sooner."""

_RANDOM: Final = SystemRandom()

_Renewal = asyncio.Task[pb.LeaseKeepAliveResponse]


class Leases:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._edge = backend.edge

    async def grant(self, request: pb.LeaseGrantRequest, caller: Caller) -> pb.LeaseGrantResponse:
        backend = self._backend
        backend.check_may_use(caller)
        if request.TTL * 1000 > LEASE_TTL_MS_MAX:
            raise Error.TTL_TOO_LARGE.failure()
        began, ttl_s = self._edge.loop.time(), max(request.TTL, TTL_S_MIN)
        while True:
            lease = keys.unsigned(request.ID) or _new_lease(caller)
            mutations = LeaseGrant(lease, ttl_s * 1000), Put(keys.lease_key(lease), b"", lease)
            verdict = await backend.commit(Offer(mutations, label=LABEL), caller)
            if isinstance(verdict, int):
                response = pb.LeaseGrantResponse(ID=signed(lease), TTL=ttl_s)
                backend.sign(response.header, verdict)
                return response
            if request.ID and verdict.reason is Reason.LEASE:
                raise Error.LEASE_EXISTS.failure()
            await backend.after_conflict(verdict, began)

    async def revoke(self, request: pb.LeaseRevokeRequest, caller: Caller) -> pb.LeaseRevokeResponse:
        backend, began = self._backend, self._edge.loop.time()
        lease = keys.unsigned(request.ID)
        backend.check_may_use(caller, [lease])
        while granted_at := await self._granted_at(lease):
            expect = ((keys.lease_key(lease), granted_at),)
            verdict = await backend.commit(Offer((LeaseRevoke(lease),), expect=expect, label=LABEL), caller)
            if isinstance(verdict, int):
                response = pb.LeaseRevokeResponse()
                backend.sign(response.header, verdict)
                return response
            await backend.after_conflict(verdict, began)
        raise Error.NO_LEASE.failure()

    async def _granted_at(self, lease: int) -> int:
        """Return the revision that granted ``lease``, or 0. Tries a local read, then a linearizable one."""
        backend = self._backend
        return backend.view().lease_granted_at(lease) or (await backend.current()).lease_granted_at(lease)

    async def keep_alive(self, conversation: BidiStream, needs_leader: bool) -> None:
        """Serve one LeaseKeepAlive stream. Any error, such as having no leader, ends it."""
        renewals: set[_Renewal] = set()

        def take(request: pb.LeaseKeepAliveRequest, reply: Callable[[_Renewal, int], None]) -> None:
            def done(renewal: _Renewal) -> None:
                renewals.discard(renewal)
                if not renewal.cancelled():
                    renewal.exception()  # mark it as retrieved, since it may never be sent
                    reply(renewal, 1)

            renewal = self._edge.loop.create_task(self._renew(keys.unsigned(request.ID), conversation.caller))
            renewal.add_done_callback(done)
            renewals.add(renewal)

        self._backend.check_may_use(conversation.caller)
        try:
            async with self._requiring_leader() if needs_leader else nullcontext():
                await Duplex[_Renewal](
                    self._edge, conversation, take, lambda done: done[0].result(), message_weight_max=1
                ).run_uncounted()
        finally:
            for renewal in renewals:
                renewal.cancel()

    @asynccontextmanager
    async def _requiring_leader(self) -> AsyncIterator[None]:
        """End the body once this node has had no leader for as long as ends a watch."""

        timer: asyncio.TimerHandle

        def tick(leaderless_ticks: int) -> None:
            nonlocal timer
            leaderless_ticks = 0 if self._backend.has_leader else leaderless_ticks + 1
            if leaderless_ticks >= watch.LEADERLESS_TICKS_MAX:
                limit.reschedule(0)
            else:
                timer = self._edge.loop.call_later(watch.TICK_S, tick, leaderless_ticks)

        timer = self._edge.loop.call_later(watch.TICK_S, tick, 0)
        try:
            async with asyncio.timeout(None) as limit:
                yield
        except TimeoutError:
            raise Error.NO_LEADER.failure() from None
        finally:
            timer.cancel()

    async def _renew(self, lease: int, caller: Caller) -> pb.LeaseKeepAliveResponse:
        node, response = self._backend.node, pb.LeaseKeepAliveResponse(ID=signed(lease))
        native = journal_pb2.LeaseKeepAliveRequest(lease=lease)
        self._edge.check_allowed(caller, methods.LEASE_KEEP_ALIVE, native)
        try:
            # If a long fold delays this node, the client must switch nodes before its lease expires.
            async with asyncio.timeout(UNKNOWN_LEASE_S):
                granted_at = await self._granted_at(lease)
        except TimeoutError:
            raise Unavailable(f"this node is too far behind to know lease {lease}") from None
        if granted_at:
            response.TTL = await self._seconds(
                partial(node.keep_alive, caller=caller, forward=True), lease, otherwise=0
            )
        self._backend.sign(response.header, node.space.revision)
        return response

    async def _seconds(
        self, ask: Callable[[int, Callable[[int | JournalError], None]], None], lease: int, *, otherwise: int
    ) -> int:
        """Return a lease's TTL in seconds, according to the leader; ``otherwise`` if it no longer exists."""
        try:
            milliseconds: int = await self._edge.answer(lambda reply: ask(lease, reply))
        except LeaseNotFound:
            return otherwise
        return milliseconds // 1000

    async def time_to_live(
        self, request: pb.LeaseTimeToLiveRequest, caller: Caller
    ) -> pb.LeaseTimeToLiveResponse:
        backend, response = self._backend, pb.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
        backend.check_may_use(caller, [keys.unsigned(request.ID)])
        view = await backend.current()
        backend.sign(response.header, view.revision)
        if view.lease_granted_at(number := keys.unsigned(request.ID)):
            lease = view.space.leases[number]
            response.TTL = await self._seconds(backend.node.lease_left, number, otherwise=-1)
            if response.TTL >= 0:
                response.grantedTTL = lease.ttl_ms // 1000
            if response.TTL >= 0 and request.keys:
                await self._edge.read_paced(caller, lambda: self._add_keys(response, lease.keys, caller))
        return response

    def _add_keys(self, response: pb.LeaseTimeToLiveResponse, bound: Iterable[bytes], caller: Caller) -> None:
        response.keys.extend(visible := _visible(bound, caller))
        self._edge.note_built(sum(map(len, visible)))

    async def list(self, _request: pb.LeaseLeasesRequest, caller: Caller) -> pb.LeaseLeasesResponse:
        backend = self._backend
        backend.check_may_use(caller)
        view = await backend.current()
        response = await backend.run(lambda: _listed(view, _markers_of(caller)), caller=caller)
        backend.sign(response.header, view.revision)
        return response


def _new_lease(caller: Caller) -> int:
    if caller.identity is not None and caller.grant:
        return caller.identity.new_lease(_RANDOM)
    return _RANDOM.getrandbits(LEASE_ID_BITS) | 1


def _visible(bound: Iterable[bytes], caller: Caller) -> list[bytes]:
    """Return those keys of a lease that a caller may see, sorted, as etcd's clients know them."""
    own = filter(caller.grant.has, bound) if caller.grant else bound
    return sorted([keys.outside(key) for key in own if key.startswith(keys.PREFIX)])


def _markers_of(caller: Caller) -> keys.Span:
    """Return the range of the marker keys of the leases that a caller may list."""
    if caller.identity is not None and caller.grant:
        return keys.lease_key(caller.identity.leases.start), keys.lease_key(caller.identity.leases.stop)
    return prefix_range(keys.LEASES)


def _listed(view: View, markers: keys.Span) -> Steps[pb.LeaseLeasesResponse]:
    response = pb.LeaseLeasesResponse()
    for part in view.parts(markers):
        for key, record in part.rows:
            if key == keys.lease_key(record.lease):
                response.leases.add(ID=signed(record.lease))
        yield part.work
    return response
