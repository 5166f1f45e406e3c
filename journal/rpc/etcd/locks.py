"""etcd's Lock and Election services, as a client of the KV, Watch and Lease services.

So their access checks and limits apply. The keys are those of Go's ``concurrency`` package: each contender
has ``{name}/{its lease in hex}``, and the oldest of these keys holds the lock, or leads.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, Final, Protocol

import grpc.aio

from journal.node.lease.pause import is_paused
from journal.offers import prefix_range
from journal.rpc.call import CallFailed
from journal.rpc.errors import Status
from journal.rpc.etcd.backend import Backend
from journal.rpc.etcd.doubts import WHEN_IN_DOUBT
from journal.rpc.etcd.errors import Error
from journal.rpc.etcd.waiters import Waiters
from journal.rpc.pb import etcd_election_pb2 as election_pb
from journal.rpc.pb import etcd_lock_pb2 as lock_pb
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.server.edge import BidiStream
from journal.security.policy import Caller

DEFAULT_TTL_S: Final = 60
RETRY_S: Final = 0.2
"""The pause after a call that found no leader."""


class Services(Protocol):
    """The other services of this node: ``api.Api``."""

    backend: Backend
    waiters: Waiters

    async def call(self, name: str, needs_leader: bool, request: Any, caller: Caller) -> Any: ...

    async def converse(self, name: str, needs_leader: bool, conversation: BidiStream) -> None: ...


class Contender:
    """One call of either service."""

    def __init__(self, api: Services, needs_leader: bool, caller: Caller) -> None:
        self._api, self._edge = api, api.backend.edge
        self._needs_leader, self._caller = needs_leader, caller

    async def lock(self, request: lock_pb.LockRequest) -> lock_pb.LockResponse:
        async with self._api.waiters.waiting():
            header, own = await self._acquire(request.name, request.lease, None, "mutex")
        return lock_pb.LockResponse(header=header, key=own.key)

    async def unlock(self, request: lock_pb.UnlockRequest) -> lock_pb.UnlockResponse:
        deleted = await self._call("KV/DeleteRange", pb.DeleteRangeRequest(key=request.key))
        return lock_pb.UnlockResponse(header=deleted.header)

    async def campaign(self, request: election_pb.CampaignRequest) -> election_pb.CampaignResponse:
        async with self._api.waiters.waiting():
            header, own = await self._acquire(request.name, request.lease, request.value, "election")
        leader = election_pb.LeaderKey(
            name=request.name, key=own.key, rev=own.create_revision, lease=own.lease
        )
        return election_pb.CampaignResponse(header=header, leader=leader)

    async def proclaim(self, request: election_pb.ProclaimRequest) -> election_pb.ProclaimResponse:
        leader = _leader_of(request)
        put = pb.PutRequest(key=leader.key, value=request.value, lease=leader.lease)
        put.ignore_lease = not leader.lease  # or the key would never end
        done = await self._call("KV/Txn", _if_created(leader.key, leader.rev, pb.RequestOp(request_put=put)))
        if not done.succeeded:
            raise CallFailed(Status.UNKNOWN, "election: not leader")
        return election_pb.ProclaimResponse(header=done.header)

    async def resign(self, request: election_pb.ResignRequest) -> election_pb.ResignResponse:
        leader = _leader_of(request)
        done = await self._call("KV/Txn", _if_created(leader.key, leader.rev, _delete(leader.key)))
        return election_pb.ResignResponse(header=done.header)

    async def leader(self, request: election_pb.LeaderRequest) -> election_pb.LeaderResponse:
        found = await self._call("KV/Range", _first(request.name, pb.RangeRequest.ASCEND))
        if not found.kvs:
            raise CallFailed(Status.UNKNOWN, "election: no leader")
        return election_pb.LeaderResponse(header=found.header, kv=found.kvs[0])

    async def observe(self, conversation: BidiStream) -> None:
        """Send the leader's key and each of its new values, then those of whoever leads after it."""
        request = await self._edge.read(conversation) or election_pb.LeaderRequest()
        oldest, sent = _first(request.name, pb.RangeRequest.ASCEND), (b"", 0)

        async def send(header: pb.ResponseHeader, kv: pb.KeyValue) -> None:
            nonlocal sent
            if (kv.key, kv.mod_revision) != sent:  # it is read again after a compaction
                sent = kv.key, kv.mod_revision
                await conversation.write(election_pb.LeaderResponse(header=header, kv=kv))

        found = await self._call_patiently("KV/Range", oldest)
        await self._edge.accept(conversation)
        while True:
            watched = pb.WatchCreateRequest(key=oldest.key, range_end=oldest.range_end, filters=["NODELETE"])
            if found.kvs:
                await send(found.header, found.kvs[0])
                watched = pb.WatchCreateRequest(key=found.kvs[0].key)
            leader_key = found.kvs[0].key if found.kvs else None
            async with aclosing(self._events(found.header.revision, watched)) as events:
                async for header, event in events:
                    if event.type == event.DELETE or event.kv.key != leader_key:
                        break
                    await send(header, event.kv)
            found = await self._call_patiently("KV/Range", oldest)

    # -- the queue --------------------------------------------------------------------------------

    async def _acquire(
        self, name: bytes, lease: int, value: bytes | None, kind: str
    ) -> tuple[pb.ResponseHeader, pb.KeyValue]:
        """Join the queue of ``name``, and wait to be its first. A call that fails or is cancelled leaves.
        Without a ``value``, a key that exists keeps its own."""
        backend = self._api.backend
        backend.check_may_use(self._caller)
        while is_paused(backend.node.space) and not self._edge.closing.done():  # noqa: ASYNC110  # rare
            await asyncio.sleep(RETRY_S)
        lease = lease or (await self._call("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=DEFAULT_TTL_S))).ID
        in_doubt = self._edge.loop.create_future()

        async def join() -> pb.TxnResponse:
            WHEN_IN_DOUBT.set(partial(in_doubt.set_result, None))
            joined: pb.TxnResponse = await self._call("KV/Txn", _joining(name, lease, value))
            return joined

        joining = self._edge.loop.create_task(join())
        try:
            await asyncio.wait((joining, in_doubt), return_when=asyncio.FIRST_COMPLETED)
            if not joining.done():
                raise Error.TIMED_OUT.failure()
            response = joining.result()
            own, holder = _own_and_holder(response)
            return (response.header if own == holder else await self._wait(name, own, kind)), own
        except BaseException:
            self._api.waiters.leave(self._leave(joining))
            raise

    async def _wait(self, name: bytes, own: pb.KeyValue, kind: str) -> pb.ResponseHeader:
        """Return the header of a call that found the key ``own``, and no older one. If a later call has put
        the key meanwhile, put it once more, or that one would delete it if it gave up."""
        ahead = _first(name, pb.RangeRequest.DESCEND, keys_only=True)
        ahead.max_create_revision = own.create_revision - 1
        look = _if_created(own.key, own.create_revision, pb.RequestOp(request_range=ahead))
        look.success.add(request_range=pb.RangeRequest(key=own.key, keys_only=True))
        while (found := await self._call_patiently("KV/Txn", look)).succeeded:
            if not (before := found.responses[0].response_range.kvs):
                if found.responses[1].response_range.kvs[0].mod_revision != own.mod_revision:
                    put = pb.PutRequest(key=own.key, ignore_value=True, lease=own.lease)
                    claim = _if_created(own.key, own.create_revision, pb.RequestOp(request_put=put))
                    if not (found := await self._call_patiently("KV/Txn", claim)).succeeded:
                        break
                header: pb.ResponseHeader = found.header
                return header
            watched = (pb.WatchCreateRequest(key=key, filters=["NOPUT"]) for key in (before[0].key, own.key))
            async with aclosing(self._events(found.header.revision, *watched)) as deletions:
                await anext(deletions, None)
        raise CallFailed(Status.UNKNOWN, f"{kind}: session is expired")

    async def _leave(self, joining: Awaitable[pb.TxnResponse]) -> None:
        """Delete the key that ``joining`` put, however long the cluster has no leader, unless it has been put
        again since. It also stays if it held the lock already, through a call that may not have given up."""
        with suppress(CallFailed):
            own, holder = _own_and_holder(await joining)
            self._needs_leader, given_up = False, self._api.waiters.given_up
            unused = _if_created(own.key, own.create_revision, _delete(own.key))
            if version := given_up.add(own) or (own != holder and own.version):
                unused.compare.add(key=own.key, target="VERSION", version=version)
                if (await self._call_patiently("KV/Txn", unused)).succeeded:
                    given_up.forget(own)

    # -- the other services -----------------------------------------------------------------------

    async def _call(self, name: str, request: Any) -> Any:
        return await self._api.call(name, self._needs_leader, request, self._caller)

    async def _call_patiently(self, name: str, request: Any) -> Any:
        """Repeat an idempotent call through a change of leader, which must not cost a waiter its place."""
        while True:
            try:
                return await self._call(name, request)
            except CallFailed as failure:
                backend = self._api.backend
                is_refused = backend.node.is_removed or (self._needs_leader and not backend.has_leader)
                may_pass = failure.status == Status.UNAVAILABLE or failure.text == _OVERLOADED
                if not may_pass or is_refused or self._edge.closing.done():
                    raise
            await asyncio.sleep(RETRY_S)

    async def _events(
        self, after: int, *watched: pb.WatchCreateRequest
    ) -> AsyncGenerator[tuple[pb.ResponseHeader, pb.Event]]:
        """Yield the events of some watches since revision ``after``. End if that is compacted."""
        for request in watched:
            request.start_revision = after + 1
        stream = _WatchStream(self._caller, watched)
        serving = self._edge.loop.create_task(
            stream.serve(lambda: self._api.converse("Watch/Watch", self._needs_leader, stream))
        )
        try:
            while not (response := await stream.response()).canceled:
                for event in response.events:
                    yield response.header, event
            if not response.compact_revision:
                raise CallFailed(Status.RESOURCE_EXHAUSTED, response.cancel_reason)
        finally:
            serving.cancel()


_OVERLOADED: Final = Error.TOO_MANY_REQUESTS.failure().text


class _WatchStream:
    """A ``BidiStream`` whose client is this node."""

    def __init__(self, caller: Caller, watched: tuple[pb.WatchCreateRequest, ...]) -> None:
        self.caller = caller
        self._requests = (pb.WatchRequest(create_request=request) for request in watched)
        self._responses: asyncio.Queue[pb.WatchResponse | Exception] = asyncio.Queue(1)

    async def read(self) -> Any:
        return next(self._requests, grpc.aio.EOF)

    async def write(self, message: pb.WatchResponse | bytes, /) -> None:
        await self._responses.put(
            pb.WatchResponse.FromString(message) if isinstance(message, bytes) else message
        )

    async def send_initial_metadata(self, _metadata: Any, /) -> None:
        pass

    async def serve(self, handler: Callable[[], Awaitable[None]]) -> None:
        try:
            await handler()
        except Exception as error:
            await self._responses.put(error)

    async def response(self) -> pb.WatchResponse:
        if isinstance(response := await self._responses.get(), Exception):
            raise response
        return response


def _first(name: bytes, order: pb.RangeRequest.SortOrder, *, keys_only: bool = False) -> pb.RangeRequest:
    """Return a read of the oldest key in the queue of ``name``, or with ``DESCEND`` of the newest."""
    start, end = prefix_range(name + b"/")
    return pb.RangeRequest(
        key=start, range_end=end, sort_target="CREATE", sort_order=order, limit=1, keys_only=keys_only
    )


def _joining(name: bytes, lease: int, value: bytes | None) -> pb.TxnRequest:
    """Return a Txn that puts a contender's key, and then reads it and the holder's.

    The key is put even if it exists. Its new version keeps an earlier call, which the client has given up,
    from deleting it under this one."""
    key = b"%b/%x" % (name, lease)

    def operations(put: pb.PutRequest) -> list[pb.RequestOp]:
        return [
            pb.RequestOp(request_put=put),
            pb.RequestOp(request_range=pb.RangeRequest(key=key, keys_only=True)),
            pb.RequestOp(request_range=_first(name, pb.RangeRequest.ASCEND, keys_only=True)),
        ]

    request = pb.TxnRequest(success=operations(pb.PutRequest(key=key, value=value or b"", lease=lease)))
    if value is None:
        request.compare.add(key=key, target="CREATE", create_revision=0)
        request.failure.extend(operations(pb.PutRequest(key=key, ignore_value=True, lease=lease)))
    return request


def _own_and_holder(joined: pb.TxnResponse) -> tuple[pb.KeyValue, pb.KeyValue]:
    _put, own, oldest = joined.responses
    return own.response_range.kvs[0], oldest.response_range.kvs[0]


def _if_created(key: bytes, revision: int, operation: pb.RequestOp) -> pb.TxnRequest:
    return pb.TxnRequest(
        compare=[pb.Compare(key=key, target="CREATE", create_revision=revision)], success=[operation]
    )


def _delete(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))


def _leader_of(request: election_pb.ProclaimRequest | election_pb.ResignRequest) -> election_pb.LeaderKey:
    if not request.HasField("leader"):
        raise CallFailed(Status.UNKNOWN, '"leader" field must be provided')
    return request.leader
