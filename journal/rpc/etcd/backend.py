"""The node, as etcd's handlers need it: permissions, views, offers that are retried, and headers."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final, TypeVar

from google.protobuf.message import Message

from journal.errors import JournalError, OfferInvalid, Overloaded, Unavailable
from journal.intake.admission import RETRY_AFTER_MS, Reply
from journal.limits import FOLD_BINDINGS_MAX, FOLD_LEASES_MAX
from journal.offers import Expired, LeaseGrant, Offer, Put, Reason, Rejected, pack_nameless
from journal.rpc import methods
from journal.rpc.etcd import keys
from journal.rpc.etcd.errors import Error, over_limit, translated
from journal.rpc.etcd.offers import Offers
from journal.rpc.etcd.plan import LABEL
from journal.rpc.etcd.view import STEP_KEYS, View
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.pb import journal_pb2
from journal.rpc.server.edge import Edge
from journal.security.policy import Caller
from journal.space.work import Steps

T = TypeVar("T")

RETRY_S: Final = 7.0
"""How long a request is decided again while others change what it depends on."""
LONG_READS_MAX: Final = 4
"""Reads of more than one step that run at once, each with up to a whole response in memory."""
LONG_READS_BEGUN_MAX: Final = 256
"""With those that wait for their turn, each with one step's keys in memory."""
LONG_READ_S: Final = 15.0
"""With the wait for its turn. A caller of the JSON gateway may have left long before, unnoticed."""
LARGE_BYTES: Final = 128 * 1024
ROOM_S: Final = 5.0
"""How long a large response waits for earlier ones to be read. What is unread then counts as stalled."""
_LOOK_S: Final = 0.01
LEASES_MAX: Final = FOLD_LEASES_MAX * 9 // 10
BINDINGS_MAX: Final = FOLD_BINDINGS_MAX * 9 // 10
"""This API stops short of the journal's limits: the cluster's own processes must still get leases."""

RANGE_LIMITS: Final = ("FOLD_DELETE_RANGE_KEYS_MAX", "FOLD_SCAN_RECORDS_MAX")
"""Limits that an offer can keep if it is planned again: at a newer revision, and with its ranges split."""

_ALL_KEYS: Final = journal_pb2.ScanRequest(range=journal_pb2.Range(start=keys.ALL[0], end=keys.ALL[1]))


class Backend:
    """Of one node."""

    def __init__(self, edge: Edge) -> None:
        self.edge = edge
        self.node = edge.node
        self._offers = Offers(edge)
        self._long_reads = asyncio.Semaphore(LONG_READS_MAX)
        self._long_reads_begun = 0
        self._turn_for_room = asyncio.Lock()
        self._turn_to_defer = asyncio.Lock()
        self._stalled_bytes = 0
        """Of readers that have stopped. They are cut off only at the node's limit."""
        digest = hashlib.sha256(edge.node.config.cluster.encode()).digest()
        self._cluster_id = int.from_bytes(digest[:8], "big") >> 1 | 1

    @contextmanager
    def translating(self) -> Iterator[None]:
        """Raise the journal's errors as etcd's."""
        try:
            yield
        except JournalError as error:
            self.edge.refused(error)
            raise translated(error) from None

    def sign(self, header: pb.ResponseHeader, revision: int) -> None:
        header.cluster_id, header.member_id = self._cluster_id, self.node.config.node
        header.revision, header.raft_term = revision, self.node.ballot.round

    @property
    def has_leader(self) -> bool:
        return self.node.leader_endpoint[0] is not None

    # -- reads ------------------------------------------------------------------------------------

    def check_may_read(self, caller: Caller) -> None:
        """Writes need this too: their responses and errors tell what is there."""
        self.edge.check_allowed(caller, methods.SCAN, _ALL_KEYS)

    def view(self) -> View:
        """Return what this node has, however stale."""
        self.node.check_readable()
        return View(self.node.space, self.node.space.revision)

    async def current(self, *, linearizable: bool = True) -> View:
        """Return a view that a response may be made from."""
        consistency = journal_pb2.CONSISTENCY_LINEARIZABLE if linearizable else journal_pb2.CONSISTENCY_LOCAL
        await self.edge.barrier(consistency, 0)
        if not self.node.space.revision:
            # To etcd's clients revision 0 means "now": an empty store is at 1. The node's own offer, which
            # changes nothing, so that a caller who may only read is served too.
            await self.edge.answer(self._offer_first_revision)
        return self.view()

    def _offer_first_revision(self, reply: Reply) -> None:
        offer = Offer((), reads=(keys.COMPACTED,), label=LABEL)
        self.node.submit(pack_nameless([offer], 0), reply, None, forward=True)

    async def run(self, steps: Steps[T], response: Message | None = None, *, is_scan: bool = False) -> T:
        """Take all steps, and let the node work in between. ``response``: what they fill in."""
        results: list[T] = []
        if is_scan:  # later steps are limited by ``LONG_READS_MAX``
            await self.edge.read_in_share(0, partial(_take_some, steps, results))
        else:
            _take_some(steps, results)
        if not results:
            try:
                with self._counted_as_long():
                    async with asyncio.timeout(LONG_READ_S), self._long_reads:
                        while not results:
                            await asyncio.sleep(0)
                            self.node.check_readable()
                            _take_some(steps, results)
                        await self.await_room(response.ByteSize() if response else 0)
            except TimeoutError:
                raise Unavailable(f"the read took over {LONG_READ_S:g} s") from None
        return results[0]

    async def await_room(self, size: int) -> None:
        """Return when a response of ``size`` may be sent, at once.

        Large reads end together, and many watches get the same large value. Sent all at once, they would cost
        a client that does read its streams or its connection.
        """
        if size <= LARGE_BYTES:
            return
        edge, until = self.edge, self.edge.loop.time() + ROOM_S
        most = min(edge.limits.direct_unread_bytes_max, edge.limits.direct_stream_bytes_max)
        async with self._turn_for_room:  # so only one of thousands looks
            has_waited = False
            while edge.loop.time() < until:
                stalled = self._stalled_bytes = min(self._stalled_bytes, unsent := edge.unsent_bytes())
                # Half: what is written of a message counts twice until its last part is.
                if unsent - stalled <= max((most - stalled) // 2 - size, 0):
                    return
                has_waited = True
                await asyncio.sleep(_LOOK_S)
            if has_waited:
                self._stalled_bytes = edge.unsent_bytes()

    @contextmanager
    def _counted_as_long(self) -> Iterator[None]:
        if self._long_reads_begun >= LONG_READS_BEGUN_MAX:
            raise Overloaded("etcd_long_reads_max", LONG_READS_BEGUN_MAX, RETRY_AFTER_MS)
        self._long_reads_begun += 1
        try:
            yield
        finally:
            self._long_reads_begun -= 1

    # -- writes -----------------------------------------------------------------------------------

    async def commit(self, offer: Offer, caller: Caller) -> int | Rejected:
        """Return the offer's revision, or why it has none."""
        self.edge.check_allowed(caller, methods.SUBMIT, None)
        self._check_reserve(offer)
        verdict = await self._offers.submit(offer, caller)
        if isinstance(verdict, Expired):
            raise Error.TIMED_OUT.failure()
        return verdict

    async def commit_deferred(
        self, deferred: Offer, plain: Offer, caller: Caller, began: float
    ) -> int | Rejected:
        """Commit ``deferred``, or ``plain`` if that is too large. One at a time: each may hold up all other
        writes for one commit."""
        async with self._turn_to_defer:
            self._check_deadline(began)
            with suppress(OfferInvalid):
                return await self.commit(deferred, caller)
        return await self.commit(plain, caller)

    async def after_conflict(self, rejected: Rejected, began: float) -> View:
        """Return the view to decide again on. Raises if there is no point in that."""
        if rejected.reason is Reason.LIMIT and rejected.field not in RANGE_LIMITS:
            raise over_limit(f"the request is over the journal's limit {rejected.field}")
        self._check_deadline(began)
        return await self.current()

    def _check_deadline(self, began: float) -> None:
        if self.edge.loop.time() > began + RETRY_S:
            raise Error.TIMED_OUT.failure()

    def _check_reserve(self, offer: Offer) -> None:
        table = self.node.space.lease_table
        if len(table.leases) >= LEASES_MAX and isinstance(offer.mutations[0], LeaseGrant):
            raise over_limit(f"the journal has {LEASES_MAX} leases: the rest is reserved for the cluster")
        if table.bindings >= BINDINGS_MAX and any(
            type(each) is Put and each.lease for each in offer.mutations
        ):
            raise over_limit(f"{BINDINGS_MAX} keys have leases: the rest is reserved for the cluster")


def _take_some(steps: Steps[T], results: list[T]) -> None:
    """After the last step, ``results`` has what they return."""
    work = 0
    try:
        while work < STEP_KEYS:
            work += next(steps)
    except StopIteration as end:
        results.append(end.value)
