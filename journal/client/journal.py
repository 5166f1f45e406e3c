"""The client's public API: ``connect`` and ``Journal``.

.. code-block:: python

    async with connect(["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"]) as journal:
        revision = await journal.put(b"greeting", b"hello")
        record = await journal.get(b"greeting")

It runs under a plain ``trio.run``. All of its background tasks (retries of offers, tails, lease
keep-alives, replicas) live in the one nursery that ``connect`` opens and closes. It connects
lazily, on the first request, so it can be opened before the journal is up.
"""

import math
import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from functools import partial
from types import TracebackType
from typing import Any, Literal, overload
lazy from pathlib import Path

import trio

from journal.client.background import Background
from journal.client.caller import Caller, trio_signal
from journal.client.config import ClientConfig
from journal.client.errors import OfferId, OfferRejected, OfferUnknown
from journal.client.expiry import Expiry, check_ttl
from journal.client.fences import FENCES, offer_fenced, offer_many_fenced, unfenced
from journal.client.leader import call_leader
from journal.client.leases import CANCELLING_LEASES, Lease, grant
from journal.client.leases import GRANT_ATTEMPTS_MAX as GRANT_ATTEMPTS_MAX
from journal.client.members import change_members, follow_members, leader_status
from journal.client.reads import PAGE_KEYS_MAX, Pages, Reads, check_key
from journal.client.router import Counters, Router
from journal.client.submitter import Submitter
from journal.client.tails import SnapshotPage, Tail
from journal.client.transacting import Transactor, resolve
from journal.client.transactions import Transaction
from journal.client.turns import Turns
from journal.client.vault import call_node_with_keys
from journal.commits import list_of_bytes
from journal.connection import (
    LINEARIZABLE,
    Connection,
    Connector,
    Consistency,
    GetReply,
    ScanReply,
    TailMessage,
)
from journal.errors import InvalidRequest, JournalError, Unavailable
from journal.model.witness import Pin
from journal.offers import INT64_MAX, Delete, LeaseRevoke, Offer, Put, Rejected, Verdict
from journal.paxos.changes import MemberChange
from journal.types import NodeId, Revision
from journal.util.endpoints import parse_endpoints, split
lazy from journal.client.cert_renewal import CertificateRenewer
lazy from journal.client.replica import Replica
lazy from journal.client.snapshots import SnapshotReader
lazy from journal.model.heartbeats import Heartbeat
lazy from journal.rpc.client.connector import new_connector
lazy from journal.security.credentials import Credentials
lazy from journal.snapshots.serve import SnapshotPart
lazy from journal.status import Activity, NodeMember, NodeStatus
lazy from journal.versions import Record

CLOSE_TIMEOUT_S = 2.0


class _Default:
    """The type of ``DEFAULT``, which means "use the configured timeout"; None already means "no limit"."""


DEFAULT = _Default()
Timeout = float | _Default | None
"""A timeout in seconds. None: no limit. Omitted: the client's ``timeout_s``."""


def revision_of(result: Verdict | JournalError) -> Revision:
    """Return the revision at which an offer was committed. Raises its rejection or error."""
    if isinstance(result, int):
        return Revision(result)
    if isinstance(result, JournalError):
        raise result
    assert isinstance(result, Rejected), result  # ``Expired`` never leaves the submitter
    raise OfferRejected(result)


class Journal:
    """A client. Create one with ``connect``; any number of tasks may use it at once.

    A method's ``timeout_s`` covers the whole call, retries included; None means no limit.
    Every method raises ``Unavailable`` when it times out, unless noted otherwise.
    """

    def __init__(self, router: Router, nursery: trio.Nursery, pin: Pin | None = None) -> None:
        self._pin = pin or Pin()
        self._router, self.fleet = router, router.fleet
        self._nursery = nursery
        self._reads = Reads(router, nursery)
        self._submitter = Submitter(router)
        self._transact = Transactor(router).transact
        self._turns = Turns()
        self._expiry = Expiry(router.new_lease)

    @property
    def credentials(self) -> Credentials | None:
        """The client's TLS credentials; None: plaintext and anonymous."""
        return self._router.credentials

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The nodes' endpoints: those that the client discovered, and those that it was given."""
        return self._router.endpoints

    # -- offers -----------------------------------------------------------------------

    async def offer(self, offer: Offer, *, timeout_s: Timeout = DEFAULT) -> Revision:
        """Commit ``offer``, exactly once despite failures, and return its revision.

        Raises ``OfferRejected`` with the receipt; ``OfferUnknown`` if no verdict arrived in time, so
        that it may be committed; ``Unavailable`` or ``Overloaded`` if it was not submitted and never
        will be; ``OfferInvalid`` if it is malformed, or exceeds ``offer_operations_max`` or
        ``offer_bytes_max``. If the caller is cancelled, the offer may still be committed.
        Inside a lock's block, raises ``LeaseLost`` if the lock is no longer held.
        """
        if FENCES.get():
            return revision_of(
                await offer_fenced(self._submitter, self._reads, offer, self._timeout(timeout_s))
            )
        return revision_of(await self._submitter.offer(offer, self._timeout(timeout_s)))

    async def offer_many(self, offers: Sequence[Offer], *, timeout_s: Timeout = DEFAULT) -> list[Verdict]:
        """Submit independent offers in batches; return each one's verdict (an int is its commit revision).

        They are submitted in order, and in the absence of failures decided in order; if an offer must follow
        another, wait for that one's verdict first. Raises ``OffersUnresolved``, which holds each outcome, if
        some have no verdict. Inside a lock's block, raises ``LeaseLost`` if some were rejected because the
        lock is no longer held; the others may be committed.
        """
        if FENCES.get():
            return await offer_many_fenced(self._submitter, self._reads, offers, self._timeout(timeout_s))
        return await self._submitter.offer_many(offers, self._timeout(timeout_s))

    async def put(
        self,
        key: bytes,
        value: bytes,
        *,
        lease: int = 0,
        ttl_s: float | None = None,
        label: str = "",
        timeout_s: Timeout = DEFAULT,
    ) -> Revision:
        """Set ``key`` unconditionally. Raises the same errors as ``offer``.

        The key is deleted when ``lease`` ends, or after ``ttl_s`` (at least 0.5), unless it is put again. A
        TTL counts from this call, may last 2 % longer, and starts again if the leader changes. It is kept by
        a lease that other keys share: do not renew or revoke that. ``timeout_s`` applies to its grant, too.
        """
        offer = Offer((Put(key, value, lease),), label=label)
        if ttl_s is None:
            return await self.offer(offer, timeout_s=timeout_s)
        check_key(key)
        check_ttl(ttl_s, lease)
        return await self._offer_expiring(offer, {0: ttl_s}, timeout_s)

    async def _offer_expiring(self, offer: Offer, ttls: Mapping[int, float], timeout_s: Timeout) -> Revision:
        return await self._expiry.offer(self.offer, offer, ttls, self._timeout(timeout_s))

    async def delete(self, key: bytes, *, label: str = "", timeout_s: Timeout = DEFAULT) -> Revision:
        """Delete ``key`` unconditionally. Raises the same errors as ``offer``."""
        return await self.offer(Offer((Delete(key),), label=label), timeout_s=timeout_s)

    async def outcome(
        self, offer_id: OfferId, *, base: int = 0, timeout_s: Timeout = DEFAULT
    ) -> Verdict | None:
        """Return the outcome of an offer that raised ``OfferUnknown``.

        For this client's offer, waits until the outcome is known; None means that it was not committed
        and never will be. For another client's offer, queries the journal: None means that it has not been
        applied so far, and ``Expired`` that it may have been applied, but its session has been evicted.

        The journal cannot distinguish an evicted client from a new one, so after any eviction it needs
        ``base`` to return None: a revision from before the offer was made, such as ``seen`` at that time.
        Without ``base``, another client's undecided offer may be reported as ``Expired`` and commit later.
        """
        if not 0 <= base <= INT64_MAX:
            raise InvalidRequest("base", f"expected a revision, got {base}")
        timeout = self._timeout(timeout_s)
        if offer_id.client == self._submitter.client:
            with trio.move_on_after(float("inf") if timeout is None else timeout):
                try:
                    return await self._submitter.settled(offer_id.sequence)
                except KeyError:
                    raise InvalidRequest("offer_id", f"{offer_id} is not waiting to be settled") from None
            raise Unavailable(f"offer {offer_id} could not be settled within {timeout:g} s")

        async def call(connection: Connection) -> Verdict | None:
            if base:  # passed only if set: a third-party ``Connection`` may lack the parameter
                return await connection.outcome(offer_id.client, offer_id.sequence, base)
            return await connection.outcome(offer_id.client, offer_id.sequence)

        return await self._router.anywhere(call, timeout)

    async def resolve(self, unknown: OfferUnknown, *, timeout_s: Timeout = None) -> Any:
        """Wait for the verdict of the offer that raised ``unknown``. If it was committed, return the result
        of ``transact``'s function, or for any other call the revision.

        Raises ``Unavailable`` if it never commits, so that the call may be repeated; for a plain offer that
        was rejected, ``OfferRejected``. Raises ``unknown`` again after ``timeout_s``, or if the outcome
        cannot be known, as for another client's offer that has not arrived.
        """
        return await resolve(unknown, self._submitter.client, partial(self.outcome, timeout_s=timeout_s))

    async def transact[T](
        self,
        function: Callable[[Transaction], Awaitable[T]],
        *,
        label: str = "",
        replica: Replica | None = None,
        timeout_s: Timeout = DEFAULT,
    ) -> T:
        """Run ``function`` as an optimistic transaction: commit its writes, or rerun it if its reads changed.

        Returns the function's result. An exception in it aborts the transaction without any effect.
        Raises ``OfferRejected`` if it still conflicts after ``conflict_attempts_max`` runs, or if its
        writes are rejected (a value out of bounds, a missing key); other errors are those of ``offer``.
        ``timeout_s`` applies to each read and to the commit separately.

        The outcome is strictly serializable, whether it is a commit, a result without writes, or an
        exception other than a cancellation. Every run sees values that existed together, but a run that is
        then repeated may have seen stale ones, so the function must have no side effects.

        A client's transactions that update the same keys take turns, and wait while their line moves. With a
        ``replica`` of this client, the first run reads from that, with no round trip.
        """
        reads, timeout = self._reads, self._timeout(timeout_s)
        caller = Caller(
            reads.batcher.get, reads.scan, self.offer, self._offer_expiring, trio_signal, self._turns
        )
        return await self._transact(
            caller, function, original=function, label=label, replica=replica, timeout_s=timeout
        )

    # -- reads --------------------------------------------------------------------------

    async def get(
        self,
        key: bytes,
        *,
        at: int | None = None,
        consistency: Consistency = LINEARIZABLE,
        timeout_s: Timeout = DEFAULT,
    ) -> Record | None:
        """Return the record of ``key`` (``.value``, ``.mod``, …), or None if it is absent. ``at`` reads at
        that revision, and may raise ``RevisionCompacted`` or ``RevisionInFuture``."""
        return await self._reads.get(key, at, consistency, self._timeout(timeout_s))

    async def get_many(
        self,
        keys: Sequence[bytes],
        *,
        at: int | None = None,
        consistency: Consistency = LINEARIZABLE,
        timeout_s: Timeout = DEFAULT,
    ) -> GetReply:
        """Return the records of ``keys``, in order, at one revision. Raises the same errors as ``get``."""
        return await self._reads.get_many(
            list_of_bytes("keys", keys), at, consistency, self._timeout(timeout_s)
        )

    async def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        at: int | None = None,
        consistency: Consistency = LINEARIZABLE,
        limit: int | None = None,
        reverse: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> ScanReply:
        """Return the records with start <= key < end (``end=b""``: no upper bound), sorted, at one revision.

        With a ``limit``, continue from ``next_key`` (with ``at=reply.revision``). With ``reverse``, the keys
        descend, and ``next_key`` is the next ``end``. For a prefix, use ``scan(*prefix_range(b"prefix"))``,
        from ``journal.offers``. Raises the same errors as ``get``. ``timeout_s`` is per page.
        """
        return await self._reads.scan(start, end, at, consistency, limit, self._timeout(timeout_s), reverse)

    async def scan_page(
        self,
        start: bytes,
        end: bytes,
        *,
        at: int | None = None,
        consistency: Consistency = LINEARIZABLE,
        limit_keys: int = PAGE_KEYS_MAX,
        reverse: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> ScanReply:
        """Return one page of a scan, with at most ``limit_keys`` keys; continue from ``next_key``."""
        timeout = self._timeout(timeout_s)
        return await self._reads.page(start, end, at, consistency, limit_keys, timeout, None, reverse)

    def scan_pages(
        self,
        start: bytes,
        end: bytes,
        *,
        at: int | None = None,
        consistency: Consistency = LINEARIZABLE,
        limit: int | None = None,
        reverse: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> Pages:
        """Iterate page by page, at one revision, over a range that may be too large for memory."""
        return self._reads.pages(start, end, at, consistency, limit, self._timeout(timeout_s), reverse)

    async def revision(
        self, *, consistency: Consistency = LINEARIZABLE, timeout_s: Timeout = DEFAULT
    ) -> Revision:
        """Return the journal's current revision."""
        return await self._reads.revision(consistency, self._timeout(timeout_s))

    @property
    def seen(self) -> Revision:
        """The highest revision that this client has seen. Later reads never return an older state."""
        return self._router.seen

    @property
    def cluster(self) -> str | None:
        """The id of the cluster that this client follows: the first one it reached; None until then."""
        return self._pin.cluster

    @property
    def history(self) -> str:
        """The unique id of the commit history that revisions belong to; empty until a node has responded.

        A cluster that is recreated at the same address, even with the same cluster id, gets a new one. Store
        it with any revision that outlives the program, and pass it to ``connect`` as ``cluster``.
        """
        return self._pin.history

    # -- tails and replicas ---------------------------------------------------------------

    @overload
    def tail(
        self,
        after: int | None = None,
        prefixes: Sequence[bytes] = (),
        *,
        keys: Sequence[bytes] = (),
        snapshot: Literal[False] = False,
        previous: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> AbstractAsyncContextManager[Tail[TailMessage]]: ...

    @overload
    def tail(
        self,
        after: int | None = None,
        prefixes: Sequence[bytes] = (),
        *,
        keys: Sequence[bytes] = (),
        snapshot: Literal[True],
        previous: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> AbstractAsyncContextManager[Tail[TailMessage | SnapshotPage]]: ...

    def tail(
        self,
        after: int | None = None,
        prefixes: Sequence[bytes] = (),
        *,
        keys: Sequence[bytes] = (),
        snapshot: bool = False,
        previous: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> AbstractAsyncContextManager[Tail[Any]]:
        """Stream the commits from revision ``after + 1`` on (None: from now on), like a watch in etcd.

        Covers all keys, or only those under ``prefixes`` and the individual ``keys``. With ``snapshot``,
        it delivers the current state first (if ``after`` is None), and again whenever the needed history
        has been compacted. The tail survives node failures. If ``after`` is None, ``timeout_s`` limits
        the initial read of the current revision. With ``previous``, each change also has ``.previous``:
        the key's value before that commit, or None.

        .. code-block:: python

            async with journal.tail(after=0) as tail:
                async for message in tail:
                    for commit in message.commits: ...
        """
        return self._tail(after, prefixes, keys, snapshot, previous, timeout_s)

    @asynccontextmanager
    async def _tail(
        self,
        after: int | None,
        prefixes: Sequence[bytes],
        keys: Sequence[bytes],
        snapshot: bool,
        previous: bool,
        timeout_s: Timeout,
    ) -> AsyncIterator[Tail[Any]]:
        tail: Tail[Any] = Tail(self._router, self._reads, after, prefixes, snapshot, keys, previous)
        await tail.prepare(self._timeout(timeout_s))
        with Background(self._nursery) as start_soon:
            start_soon(tail.run)
            try:
                yield tail
            finally:
                tail._end()

    @asynccontextmanager
    async def replica(
        self, *prefixes: bytes, keys: Sequence[bytes] = (), timeout_s: Timeout = None
    ) -> AsyncIterator[Replica]:
        """Maintain a local copy of the keys under ``prefixes`` and the individual ``keys`` (by default, of
        all keys). The copy is fully loaded when the block is entered; ``timeout_s`` limits that."""
        async with self.tail(None, prefixes, keys=keys, snapshot=True) as tail:
            replica = Replica(tail)
            with Background(self._nursery) as start_soon:
                start_soon(replica.run)
                timeout = self._timeout(timeout_s)
                with trio.move_on_after(float("inf") if timeout is None else timeout) as scope:
                    await replica.wait_ready()
                if scope.cancelled_caught:
                    raise Unavailable(f"the replica could not be loaded within {timeout:g} s")
                yield replica

    # -- leases ---------------------------------------------------------------------------

    @asynccontextmanager
    async def lease(
        self,
        ttl_s: float,
        *,
        cancel_on_loss: bool = True,
        revoke: bool = True,
        timeout_s: Timeout = DEFAULT,
    ) -> AsyncIterator[Lease]:
        """Hold a lease that is kept alive until the body ends, and then revoked.

        When the lease is known to be lost, ``lease.lost`` is set; with ``cancel_on_loss`` the
        body is cancelled then, and ``LeaseLost`` raised. ``revoke=False`` keeps the bound keys until the
        lease expires (a program that restarts soon may want that).
        """
        with unfenced():
            lease = await grant(
                self._router,
                self._nursery,
                self.offer,
                ttl_s,
                self._timeout(timeout_s),
                cancel_on_loss=cancel_on_loss,
            )
        with Background(self._nursery) as start_soon:
            start_soon(lease.keep, cancel_on_loss)
            if cancel_on_loss:
                CANCELLING_LEASES.get([]).append(lease)
            try:
                with lease.scope if cancel_on_loss else nullcontext():
                    yield lease
            finally:
                lease.release()
                if revoke and lease.may_exist:
                    lease.sure_until = -math.inf
                    await self._revoke(lease)
        if lease.scope.cancelled_caught:
            raise lease.loss()

    async def keep_alive(self, lease: int, *, timeout_s: Timeout = DEFAULT) -> int:
        """Renew any lease by id, including another client's; return its TTL in ms. Raises ``LeaseNotFound``.
        A lease held by ``Journal.lease`` needs no such call."""

        async def call(connection: Connection) -> int:
            return await connection.lease_keep_alive(lease)

        return await call_leader(self._router, call, self._timeout(timeout_s), repeat=True)

    async def _revoke(self, lease: Lease) -> None:
        """Try to revoke a lease. If that fails, it expires after its TTL."""
        with trio.CancelScope(shield=True), unfenced():
            try:
                await self.offer(Offer((LeaseRevoke(lease.id),)), timeout_s=CLOSE_TIMEOUT_S)
            except JournalError, OfferRejected, OfferUnknown:
                pass

    # -- secrets ----------------------------------------------------------------------------

    async def seal(self, name: bytes, data: bytes, *, timeout_s: Timeout = DEFAULT) -> bytes:
        """Return ``data`` encrypted by a node, to be stored at the key ``name``; it decrypts only for that
        key. Raises ``VaultClosed`` if no node has an encryption key."""
        return await call_node_with_keys(
            self._router, lambda node: node.seal(name, data), self._timeout(timeout_s)
        )

    async def open_sealed(
        self, name: bytes, sealed: bytes, *, reason: bytes = b"", timeout_s: Timeout = DEFAULT
    ) -> bytes:
        """Decrypt a value that ``seal`` encrypted for the key ``name``. ``reason`` is the key of the record
        that needs the value, for callers whose permission depends on it (an agent passes its task's key).

        Raises ``PermissionDenied``, ``InvalidRequest`` (not encrypted for that key) or ``VaultClosed``.
        """
        return await call_node_with_keys(
            self._router, lambda node: node.open_sealed(name, sealed, reason), self._timeout(timeout_s)
        )

    # -- operations -------------------------------------------------------------------------

    async def status(self, endpoint: str | None = None, *, timeout_s: Timeout = DEFAULT) -> NodeStatus:
        """Return the status of the node at ``endpoint`` (None: any node)."""
        timeout = self._timeout(timeout_s)

        async def call(connection: Connection) -> NodeStatus:
            return await connection.status()

        if endpoint is None:
            return await self._router.anywhere(call, timeout)
        return await self._at_node(endpoint, call, timeout)

    async def heartbeat(
        self, endpoint: str, heartbeat: Heartbeat, *, timeout_s: Timeout = DEFAULT
    ) -> NodeStatus:
        """Tell the node at ``endpoint`` that this process is alive; return the node's status and clock."""
        return await self._at_node(endpoint, lambda node: node.heartbeat(heartbeat), self._timeout(timeout_s))

    async def _at_node[T](
        self, endpoint: str, call: Callable[[Connection], Awaitable[T]], timeout: float | None
    ) -> T:
        with trio.move_on_after(float("inf") if timeout is None else timeout):
            return await call(await self._router.connection(endpoint))
        raise Unavailable(f"{endpoint} did not answer within {timeout:g} s")

    async def activity(self, endpoint: str, *, timeout_s: Timeout = DEFAULT) -> Activity:
        """Return the latencies of the node at ``endpoint``, and the last offers it rejected as leader."""
        return await self._at_node(endpoint, lambda node: node.activity(), self._timeout(timeout_s))

    async def statuses(self, *, timeout_s: Timeout = DEFAULT) -> dict[str, NodeStatus | JournalError]:
        """Return the status of every known node by endpoint, or the error that its request raised."""
        results: dict[str, NodeStatus | JournalError] = {}
        timeout_s = self._timeout(timeout_s)

        async def ask(endpoint: str) -> None:
            try:
                results[endpoint] = await self.status(endpoint, timeout_s=timeout_s)
            except JournalError as error:
                results[endpoint] = error

        async with trio.open_nursery() as nursery:
            for endpoint in self._router.endpoints:
                nursery.start_soon(ask, endpoint)
        return {endpoint: results[endpoint] for endpoint in sorted(results)}

    async def transfer_leadership(self, to: int | None = None, *, timeout_s: Timeout = DEFAULT) -> None:
        """Transfer the leadership to node ``to`` (None: to the most up-to-date voter)."""

        async def call(connection: Connection) -> None:
            await connection.transfer_leadership(None if to is None else NodeId(to))

        await call_leader(self._router, call, self._timeout(timeout_s))

    async def leader(self, *, timeout_s: Timeout = DEFAULT) -> int:
        """Return the leader's node id, as confirmed by the leader."""
        status = await leader_status(self._router, self._timeout(timeout_s))
        return status.leader or status.node

    async def members(self, *, timeout_s: Timeout = DEFAULT) -> tuple[NodeMember, ...]:
        """Return the members of the cluster, as its leader knows them."""
        return (await leader_status(self._router, self._timeout(timeout_s))).members

    async def change_members(
        self, change: MemberChange, *, timeout_s: Timeout = DEFAULT
    ) -> tuple[NodeMember, ...]:
        """Add a learner, promote one, or remove a member (``journal.paxos.changes``); return the new
        membership. Waits while another change is in progress.

        Raises ``InvalidRequest`` (invalid change), ``ChangeRefused`` (unsafe now: the quorum would be lost,
        or the learner lags), or another ``Unavailable``, after which the change may still take effect.
        """
        return await change_members(self._router, change, self._timeout(timeout_s))

    async def compact(self, revision: int, *, force: bool = False, timeout_s: Timeout = DEFAULT) -> Revision:
        """Delete history below ``revision`` on all nodes; return the oldest revision that can be read now.

        Revisions that event rules (triggers on commits) have yet to process are kept, unless ``force`` is set
        or a disk is full. Each node deletes in the background, and serves reads at the old revisions until it
        learns of the compaction. Raises ``RevisionInFuture``.
        """

        async def call(connection: Connection) -> Revision:
            if force:  # passed only if set: a third-party ``Connection`` may lack the parameter
                return await connection.compact(Revision(revision), force=True)
            return await connection.compact(Revision(revision))

        return await call_leader(self._router, call, self._timeout(timeout_s), repeat=True)

    def snapshot(self, *, timeout_s: Timeout = DEFAULT) -> AsyncGenerator[SnapshotPart]:
        """Yield a consistent copy of the whole key space in parts, from one node; close it after use
        (``contextlib.aclosing``). ``timeout_s`` limits finding a node; each part has a timeout of its own.
        Raises ``Unavailable`` if it is interrupted: start again."""
        return self._snapshot(timeout_s).parts()

    def _snapshot(self, timeout_s: Timeout) -> SnapshotReader:
        return SnapshotReader(self._router, self._timeout(timeout_s))

    @property
    def counters(self) -> Counters:
        """This client's statistics: messages, retries, redirects, conflicts."""
        return self._router.counters

    def _timeout(self, timeout_s: Timeout) -> float | None:
        if isinstance(timeout_s, _Default):
            return self.fleet.scaled_ttl_s(self._router.config.timeout_s)
        if timeout_s is None:
            return None
        if not isinstance(timeout_s, int | float) or math.isnan(timeout_s):
            raise InvalidRequest("timeout_s", f"expected seconds or None, got {timeout_s!r}")
        return max(timeout_s, 0)


class connect(AbstractAsyncContextManager[Journal]):
    """Open a client of the journal whose nodes are at ``endpoints``, each ``host:port``.

    ``endpoints`` is a list, or a string separated by commas, semicolons or spaces; ``http://`` is optional.
    One running node is enough, but list all, so that any may be down. New members are discovered from these.

    ``cluster``: the cluster's id, or a saved ``Journal.history``. None: that of the first node reached. If a
    node of another cluster is found, at any time, calls raise ``WrongCluster``, unless it refuses the
    client's certificate first.
    ``identity``: the client certificate directory, or its ``journal.security.credentials``; None:
    SYNOD_IDENTITY. ``tls``: "require", "allow" (plaintext with nodes that have no TLS), "local" (the same, on
    this machine only) or "off"; None: SYNOD_TLS, else "require" if there is an identity. Without an identity,
    connections are plaintext. If either side does not trust the other's certificate, calls raise
    ``journal.connection.NotTrusted``. They raise ``PermissionDenied`` if the client's was revoked, or names
    another cluster of the same CA, as after a restore under a new id.
    ``connector``: a custom transport; None: the default one, configured by ``identity``, ``tls`` and
    SYNOD_TRANSPORT ("builtin" or "grpcio").
    ``rng``: the source of the client id, lease ids and jitter. Two clients must not use generators with
    the same seed. None: seeded by the operating system.
    """

    def __init__(
        self,
        endpoints: Sequence[str] | str,
        *,
        cluster: str | None = None,
        config: ClientConfig | None = None,
        connector: Connector | None = None,
        rng: random.Random | None = None,
        identity: str | Path | Credentials | None = None,
        tls: str | None = None,
    ) -> None:
        config = config or ClientConfig()
        config.validate()
        if connector is None:
            endpoints = parse_endpoints(endpoints)
            connector = new_connector(cluster, identity, tls, is_quiet=config.is_quiet)
        elif isinstance(endpoints, str):
            endpoints = split(endpoints)
        self._pin: Pin = getattr(connector, "pin", None) or Pin(cluster)
        self._router = Router(endpoints, connector, config, rng or random.Random())
        self._manager: AbstractAsyncContextManager[trio.Nursery] | None = None
        self._nursery: trio.Nursery | None = None

    async def __aenter__(self) -> Journal:
        assert self._manager is None, "a client is opened once"
        if not trio.lowlevel.in_trio_task():
            raise RuntimeError(
                "journal.client runs under trio only: use journal.aio.connect under asyncio, or"
                " journal.sync.connect without an event loop"
            )
        self._manager = trio.open_nursery()
        self._nursery = await self._manager.__aenter__()
        journal = Journal(self._router, self._nursery, self._pin)
        try:
            await self._nursery.start(journal._submitter.run)
            self._nursery.start_soon(follow_members, self._router)
            if self._router.config.renews_identity and journal.credentials is not None:
                self._nursery.start_soon(
                    CertificateRenewer(journal.credentials, lambda: journal.endpoints).run
                )
        except BaseException as error:  # such as cancellation: ``__aexit__`` would not be called
            await self.__aexit__(type(error), error, error.__traceback__)
            raise
        return journal

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        assert self._manager is not None
        assert self._nursery is not None
        self._nursery.cancel_scope.cancel()
        try:
            if isinstance(error, trio.Cancelled):
                # It may come from the nursery's own scope, cancelled because a background task failed.
                return bool(await self._manager.__aexit__(kind, error, traceback))
            # Do not pass the body's exception to the nursery, which would wrap it in a group.
            await self._manager.__aexit__(None, None, None)
            return False
        finally:
            with trio.move_on_after(CLOSE_TIMEOUT_S, shield=True):
                await self._router.aclose()
