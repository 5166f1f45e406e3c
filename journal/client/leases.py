"""Client-side leases: keep-alives and detection of loss.

A held lease is in one of three states. Only the last is confirmed by the journal:

* *sure*: the last successful keep-alive was sent less than ``SURE_SHARE`` of the TTL ago, or of
  ``TERM_S_MAX``. The leader restarted its timer after that, so the lease lives at least until ``sure_until``.
* *unsure*: no keep-alive has succeeded in that time (say, the journal is unreachable). The lease may
  still be alive, since a new leader gives every lease a full TTL. Work that is unsafe without the lease
  must stop here, by checking ``sure_until`` or by using ``hold_surely``.
* *lost*: the leader reports that the lease does not exist. Its keys are deleted. ``lost`` is set, and with
  ``cancel_on_loss`` the body of ``journal.lease`` is cancelled. A lease also counts as lost if another
  cluster has replaced its own (a lease with the same id there is not this client's), or if the resource
  that it guards is gone (``tied_to``); in that last case it is still revoked.
"""

import logging
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar

import trio

from journal.client.background import Background
from journal.client.errors import LeaseLost, OfferRejected
from journal.client.quiet import renew_at_home
from journal.client.router import Router
from journal.connection import Connection, Deferred
from journal.errors import InvalidRequest, JournalError, LeaseNotFound, WrongCluster
from journal.limits import LEASE_ID_BITS as LEASE_ID_BITS
from journal.limits import LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN
from journal.offers import LeaseGrant, Offer, Reason

log = logging.getLogger("journal.client")

KEEP_ALIVES_PER_TTL = 3
FOLLOWER_TIMEOUT_SHARE = 0.8
"""Timeout of a renewal at a follower, as a fraction of the keep-alive interval. Below 1, so that a renewal at
a third node is still within the TTL after two nodes have hung."""
GRANT_ATTEMPTS_MAX = 3
SURE_SHARE = 0.9
"""The fraction of a lease's TTL that its holder relies on. The rest allows for a faster clock on the leader,
as while NTP slews it."""
TERM_S_MAX = 60.0
"""A holder treats a longer TTL as this one. A cluster that is restored from a backup may know nothing of the
lease, and then waits only this long before it grants locks (``snapshots.old_leases.PAUSE_MS_MIN``)."""

CANCELLING_LEASES: ContextVar[list[Lease]] = ContextVar("journal.client.leases")
"""The leases whose loss cancels the current task. ``portal.Block`` collects them here, to pass the
cancellation on to the application's ``with`` block in another thread."""


def sure_s(ttl_s: float) -> float:
    """Return how long, by the holder's clock, a lease is certain to live after a renewal was sent."""
    return ttl_s * SURE_SHARE


class Lease:
    """A lease that this client holds; put keys with ``lease=lease.id``."""

    def __init__(
        self,
        router: Router,
        lease: int,
        ttl_s: float,
        nursery: trio.Nursery | None = None,
        term_s_max: float = TERM_S_MAX,
    ) -> None:
        self.id = lease
        self.ttl_s = ttl_s
        self.lost = trio.Event()
        """Set when the lease is known to be gone."""
        self.sure_until = -math.inf
        """The time, by ``trio.current_time()``, until which the lease is certain to be alive."""
        self._now = trio.lowlevel.current_clock().current_time  # callable from other threads, too
        self._renewed = trio.lowlevel.ParkingLot()
        self._cancels_when_unsure = False
        self.scope = trio.CancelScope()
        """Cancelled when the lease is lost; the body of ``journal.lease`` runs in it."""
        self._term_s = min(ttl_s, term_s_max)
        self._router = router
        self._nursery = nursery
        self._forfeit_reason = ""
        self._keep_alive_scope = trio.CancelScope()

    @property
    def sure(self) -> bool:
        """True if the lease is certain to be alive now, given a leader's clock at most 10 % faster than ours.

        It may be wrong for one TTL after this host was suspended: its clock stopped, unlike the leader's.
        """
        return not self.lost.is_set() and self._now() < self.sure_until

    @property
    def is_lost(self) -> bool:
        """True if the lease is known to be gone."""
        return self.lost.is_set()

    def __repr__(self) -> str:
        return f"<Lease {self.id} ttl_s={self.ttl_s:g}{' lost' if self.lost.is_set() else ''}>"

    async def hold_surely(self) -> None:
        """Wait until the lease is certain to be alive. From then on, the ``async with journal.lease`` block
        is cancelled as soon as the lease may have expired, without waiting for confirmation, so it stops
        before another client can take its keys. Raises ``LeaseLost``."""
        while not self.sure:
            if self.is_lost:
                raise self.loss()
            if self._keep_alive_scope.cancel_called:
                raise LeaseLost(self.id, why="its block has ended")
            await self._renewed.park()
        self._cancels_when_unsure = True
        self.scope.deadline = self.sure_until

    def loss(self) -> LeaseLost:
        """Return the ``LeaseLost`` to raise after this lease has cancelled the block that holds it."""
        return LeaseLost(self.id, is_known=self.is_lost, why=self._forfeit_reason)

    @property
    def may_exist(self) -> bool:
        """True if the journal may still have the lease, so that it needs to be revoked."""
        return not self.is_lost or bool(self._forfeit_reason)

    @contextmanager
    def tied_to(self, watch: Callable[[], Awaitable[str]]) -> Iterator[None]:
        """Run ``watch`` during a ``with`` block. If it returns a reason, mark this lease as lost."""

        async def run() -> None:
            self.forfeit(await watch())

        assert self._nursery is not None
        with Background(self._nursery) as start_soon:
            start_soon(run)
            yield

    def forfeit(self, why: str) -> None:
        """Count the lease as lost, although the journal may still have it."""
        if not self.is_lost:
            self._forfeit_reason = why
            self._lose(cancel=True)

    def _lose(self, *, cancel: bool) -> None:
        log.warning("lease %d is lost", self.id)
        self.lost.set()
        self._renewed.unpark_all()
        if cancel:
            self.scope.cancel()

    async def keep_while_asked_for(self) -> None:
        """Send keep-alives while the offer that grants the lease has no verdict, until cancelled. The verdict
        may take longer than the TTL, because other offers in the same batch may wait for a slow disk."""
        interval = self._term_s / KEEP_ALIVES_PER_TTL
        while True:
            await trio.sleep(interval)
            with suppress(JournalError):  # includes ``LeaseNotFound``: not granted yet
                await self._renew(interval)

    async def keep(self, cancel_on_loss: bool) -> None:
        """Send keep-alives until cancelled or the lease is lost."""
        interval = self._term_s / KEEP_ALIVES_PER_TTL
        backoff = self._router.backoff()
        delay = self._until_due(interval)
        with self._keep_alive_scope, ExitStack() as at_exit:
            at_exit.callback(self._router.note_renewal)
            while True:
                await trio.sleep(delay)
                try:
                    await self._renew(interval)
                except LeaseNotFound, WrongCluster:
                    break
                except JournalError as error:
                    log.info("lease %d could not be renewed yet: %s", self.id, error)
                    self._router.note_renewal(error)
                    delay = self._until_retry(interval, backoff.next_s(), error)
                else:
                    self._router.note_renewal()
                    backoff.reset()
                    delay = self._until_due(interval * self._router.rng.uniform(0.8, 1.0))
            self._lose(cancel=cancel_on_loss)

    def _until_retry(self, interval: float, backoff_s: float, error: JournalError) -> float:
        """Return the backoff or reconnect delay after a failed renewal, capped at ``interval`` to stay within
        the TTL. The cap is higher if a busy node asked for a delay and the lease is already in doubt."""
        reconnect_s = self._router.until_move_s() or self._router.stagger_s()
        may_wait_longer = isinstance(error, Deferred) and not self.sure
        return min(self._term_s - interval if may_wait_longer else interval, max(reconnect_s, backoff_s))

    def _until_due(self, interval: float) -> float:
        """Return the delay before the next renewal. ``interval`` counts from when the last successful one was
        sent, not from now: its response may have been late, or this process paused."""
        sent_at = self.sure_until - sure_s(self._term_s)
        return min(interval, max(0.0, sent_at + interval - trio.current_time()))

    async def _renew(self, interval: float) -> None:
        """Send one keep-alive, which restarts the TTL at the leader. Raises ``JournalError``."""

        async def keep_alive(connection: Connection) -> int:
            return await router.spare.keep_alive(connection, self.id, interval)

        sent_at, router, ttl_ms = trio.current_time(), self._router, None
        if router.config.is_quiet:
            ttl_ms = await renew_at_home(router, self.id, max(interval * FOLLOWER_TIMEOUT_SHARE, 0.1))
        if ttl_ms is None:
            router.fleet.generation = 0
            ttl_ms = await router.at_leader(keep_alive, max(interval, 0.1), is_urgent=True)
        self.sure_until = sent_at + sure_s(min(ttl_ms / 1000, self._term_s))
        self._renewed.unpark_all()
        if self._cancels_when_unsure:
            self.scope.deadline = self.sure_until

    def release(self) -> None:
        """Stop sending keep-alives, so that the lease expires unless it is revoked first."""
        self._keep_alive_scope.cancel()
        self._renewed.unpark_all()


def checked_ttl_ms(ttl_s: float) -> int:
    """Return a lease's TTL in milliseconds. Raises ``InvalidRequest``."""
    if not (math.isfinite(ttl_s) and LEASE_TTL_MS_MIN <= round(ttl_s * 1000) <= LEASE_TTL_MS_MAX):
        bounds = f"{LEASE_TTL_MS_MIN / 1000:g} to {LEASE_TTL_MS_MAX / 1000:g}"
        raise InvalidRequest(
            "ttl_s", f"{ttl_s:g} is not within {bounds} (LEASE_TTL_MS_MIN, LEASE_TTL_MS_MAX)"
        )
    return round(ttl_s * 1000)


async def grant(
    router: Router,
    nursery: trio.Nursery,
    offer: Callable[..., Awaitable[object]],
    ttl_s: float,
    timeout_s: float | None,
    *,
    cancel_on_loss: bool,
) -> Lease:
    """Grant a new lease through ``Journal.offer``, sending keep-alives while the verdict is pending."""
    ttl_ms = checked_ttl_ms(ttl_s)
    # An agent's lease guards nothing, and is long so that a large fleet renews seldom.
    term_s_max = math.inf if router.config.is_quiet and not cancel_on_loss else TERM_S_MAX
    for attempt in range(GRANT_ATTEMPTS_MAX):
        lease = Lease(router, router.new_lease(), ttl_s, nursery, term_s_max)
        sent_at = trio.current_time()
        try:
            with Background(nursery) as start_soon:
                start_soon(lease.keep_while_asked_for)
                await offer(Offer((LeaseGrant(lease.id, ttl_ms),)), timeout_s=timeout_s)
        except OfferRejected as rejected:
            if rejected.receipt.reason is not Reason.LEASE or attempt + 1 == GRANT_ATTEMPTS_MAX:
                raise
        else:
            lease.sure_until = max(lease.sure_until, sent_at + sure_s(min(ttl_ms / 1000, term_s_max)))
            return lease
    raise AssertionError("unreachable")
