"""The etcd handlers' interface to the node: permissions, views, offers with retries, response headers."""

import asyncio
import hashlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from math import inf
from typing import Final

from journal.errors import JournalError, OfferInvalid, Overloaded, Unavailable
from journal.intake.admission import RETRY_AFTER_MS
from journal.intake.proposals import Reply
from journal.offers import (
    MORE_KEYS,
    Expired,
    LeaseGrant,
    Offer,
    Reason,
    Rejected,
    pack_nameless,
    prefix_range,
)
from journal.rpc import methods
from journal.rpc.etcd import keys
from journal.rpc.etcd.errors import Error, over_limit, translated
from journal.rpc.etcd.offers import Offers
from journal.rpc.etcd.plan import LABEL
from journal.rpc.etcd.view import STEP_KEYS, View
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.pb import journal_pb2
from journal.rpc.server.edge import Edge
from journal.rpc.server.shares import SmallReads
from journal.security.identity import Identity
from journal.security.policy import NOBODY, Caller
from journal.space.work import Steps

RETRY_S: Final = 7.0
"""Time limit for retrying a request whose offers keep conflicting with other writes."""
LONG_READS_MAX: Final = 4
"""Limit on concurrent reads of over ``STEP_KEYS`` keys."""
LONG_READS_HOLDING_MAX: Final = 32
"""Multi-page reads that keep their first page in memory while queued. Later ones drop it, and start again."""
LONG_READS_BEGUN_MAX: Final = 2_048
"""Limit on multi-page reads, running and queued together."""
LONG_READ_S: Final = 15.0
"""Timeout of a long read, queueing included: a JSON gateway client may have disconnected unnoticed."""
HUGE_BYTES: Final = 8 * 1024 * 1024
"""Only one read at a time grows beyond this, since a response may take eight times its size in memory."""
LARGE_BYTES: Final = 128 * 1024
BUFFER_WAIT_S: Final = 5.0
"""How long a large response waits for send buffer space. Clients that free none by then count as stalled."""
_POLL_S: Final = 0.01

RANGE_LIMITS: Final = ("FOLD_DELETE_RANGE_KEYS_MAX", "FOLD_SCAN_RECORDS_MAX")
"""The fold's limits on one range. An offer rejected for these is retried with its ranges split."""

_ALL_KEYS: Final = journal_pb2.ScanRequest(range=journal_pb2.Range(start=keys.ALL[0], end=keys.ALL[1]))


class Backend:
    """The state and helpers shared by the etcd handlers of one node."""

    def __init__(self, edge: Edge) -> None:
        self.edge = edge
        self.node = edge.node
        self._offers = Offers(edge)
        self._long_reads = asyncio.Semaphore(LONG_READS_MAX)
        self._long_reads_begun = 0
        self._huge_read = asyncio.Lock()
        self._buffer_space_lock = asyncio.Lock()
        self._small_reads = SmallReads(edge.loop, edge.read_in_share)
        self._deferred_locks = defaultdict[Identity | None, asyncio.Lock](asyncio.Lock)
        self._stalled_bytes = 0
        """Bytes buffered for clients that have stopped reading. New responses do not wait for these."""
        # A restore starts the terms again, which Patroni accepts only under a new id.
        digest = hashlib.sha256(f"{edge.node.config.cluster}{edge.node.config.mark}".encode()).digest()
        self._cluster_id = int.from_bytes(digest[:8], "big") >> 1 | 1

    @contextmanager
    def translating(self) -> Iterator[None]:
        """Convert the journal's errors to etcd's."""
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
        """Require read access to all etcd keys. Writes need it too, since their responses reveal data."""
        self.edge.check_allowed(caller, methods.SCAN, _ALL_KEYS)

    def check_may_use(self, caller: Caller, named: Iterable[keys.Span | int] = ()) -> None:
        """Like ``check_may_read``, but an application needs only the key ranges and leases that its request
        names. A handler that calls this instead must reveal nothing else."""
        if caller.grant is None:
            self.check_may_read(caller)
            return
        any_own = prefix_range(caller.grant.prefixes[0])  # so that a request that names nothing is checked
        for each in (any_own, *named):
            if isinstance(each, int):
                self.edge.check_allowed(caller, methods.LEASE_INFO, journal_pb2.LeaseInfoRequest(lease=each))
            else:
                span = journal_pb2.Range(start=each[0], end=each[1])
                self.edge.check_allowed(caller, methods.SCAN, journal_pb2.ScanRequest(range=span))

    def view(self) -> View:
        """Return a view of this node's local state, which may be stale."""
        self.node.check_readable()
        return View(self.node.space, self.node.space.revision)

    async def current(self, *, linearizable: bool = True) -> View:
        """Return a view of the keys after a read barrier: linearizable by default, otherwise local."""
        consistency = journal_pb2.CONSISTENCY_LINEARIZABLE if linearizable else journal_pb2.CONSISTENCY_LOCAL
        await self.edge.barrier(consistency, 0)
        if not self.node.space.revision:
            # To etcd's clients revision 0 means "now", so an empty store must be at 1. The node submits a
            # no-op offer as itself, so that read-only callers are served too.
            await self.edge.answer(self._offer_first_revision)
        return self.view()

    def _offer_first_revision(self, reply: Reply) -> None:
        offer = Offer((), reads=(keys.COMPACTED,), label=LABEL)
        self.node.submit(pack_nameless([offer], 0), reply, None, forward=True)

    async def run[T](
        self,
        begin: Callable[[], Steps[T]],
        size: Callable[[], int] = lambda: 0,
        *,
        caller: Caller = NOBODY,
        is_scan: bool = False,
        is_read: bool = False,
    ) -> T:
        """Run the generator that ``begin`` makes to its end, yielding to the event loop between steps, and
        return its value. After a multi-step run, also wait for send buffer space for that value.
        ``size`` returns the bytes that it has so far. A read waits for its client (``Edge.read_paced``)."""
        results: list[T] = []
        steps = begin()

        def first_step() -> None:
            nonlocal steps
            _run_steps(steps, results)
            if results:
                self.edge.note_built(size())
            elif self._long_reads_begun >= LONG_READS_HOLDING_MAX:
                steps = begin()

        async def more_steps(bytes_max: float) -> None:
            while not results and size() <= bytes_max:
                await asyncio.sleep(0)
                self.node.check_readable()
                _run_steps(steps, results)

        if is_read:  # later steps are limited by ``LONG_READS_MAX``
            await self.edge.read_paced(caller, first_step, None if is_scan else self._small_reads)
        else:
            await self._small_reads.run(caller, first_step)
        if not results:
            try:
                with self._counted_as_long():
                    async with asyncio.timeout(LONG_READ_S), self._long_reads:
                        await more_steps(HUGE_BYTES)
                        async with nullcontext() if results else self._huge_read:
                            await more_steps(inf)
                            await self.await_buffer_space(size())
            except TimeoutError:
                raise Unavailable(f"the read took over {LONG_READ_S:g} s") from None
        return results[0]

    async def await_buffer_space(self, size: int) -> None:
        """Wait until there is buffer space for a response of ``size``, which must then be sent immediately.

        Large reads finish together, and many watches get the same large value. Sent all at once, they would
        exceed the buffer limits, and even a client that keeps reading would lose its streams or connection.
        """
        if size <= LARGE_BYTES:
            return
        edge, deadline = self.edge, self.edge.loop.time() + BUFFER_WAIT_S
        limit = min(edge.limits.direct_unread_bytes_max, edge.limits.direct_stream_bytes_max)
        async with self._buffer_space_lock:  # so that only one of thousands of waiters polls
            has_waited = False
            while edge.loop.time() < deadline:
                stalled = self._stalled_bytes = min(self._stalled_bytes, unsent := edge.unsent_bytes())
                # Half the free space, because a partly written message counts twice.
                if unsent - stalled <= max((limit - stalled) // 2 - size, 0):
                    return
                has_waited = True
                await asyncio.sleep(_POLL_S)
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
        """Submit an offer and return its revision, or its rejection."""
        self.edge.check_allowed(caller, methods.SUBMIT, None)
        verdict = await self._offers.submit(offer, caller)
        if isinstance(verdict, Rejected) and verdict.field == "FOLD_LEASE_KEYS_MAX":
            # Only now, because it adds a mutation, and few leases have so many keys.
            mutations = LeaseGrant(1, MORE_KEYS), *offer.mutations
            verdict = await self._offers.submit(offer._replace(mutations=mutations), caller)
        if isinstance(verdict, Expired):
            raise Error.TIMED_OUT.failure()
        return verdict

    async def commit_deferred(
        self, deferred: Offer, plain: Offer, caller: Caller, began: float
    ) -> int | Rejected:
        """Commit ``deferred``, an offer whose etcd compares the leader evaluates, or the ordinary ``plain``
        if it is too large. An identity's go one at a time, as each may delay other writes by one commit."""
        async with self._deferred_locks[caller.identity]:
            self._check_deadline(began)
            with suppress(OfferInvalid):
                return await self.commit(deferred, caller)
        return await self.commit(plain, caller)

    async def after_conflict(self, rejected: Rejected, began: float) -> View:
        """Return a current view for retrying a rejected offer. Raises if a retry is futile or too late."""
        if rejected.reason is Reason.LIMIT and rejected.field not in RANGE_LIMITS:
            raise over_limit(
                str(rejected.actual or f"the request is over the journal's limit {rejected.field}")
            )
        self._check_deadline(began)
        return await self.current()

    def _check_deadline(self, began: float) -> None:
        if self.edge.loop.time() > began + RETRY_S:
            raise Error.TIMED_OUT.failure()


def _run_steps[T](steps: Steps[T], results: list[T]) -> None:
    """Advance ``steps`` by about ``STEP_KEYS`` keys of work. If it ends, append its value to ``results``."""
    work = 0
    try:
        while work < STEP_KEYS:
            work += next(steps)
    except StopIteration as end:
        results.append(end.value)
