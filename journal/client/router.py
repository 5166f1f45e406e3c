"""Request routing: leader discovery, choice of a node for reads, failover and retry pacing.

All parts of a client share one router, so that what one learns (the leader moved, a node is
down) helps the others, and so that a struggling cluster receives few requests:

* While the leader is unknown, one caller at a time probes and the others wait for the result. The
  first redirect is followed immediately; each further probe backs off, with jitter, up to
  ``backoff_max_s``. Errors from a leader that the router has already moved on from are ignored, so
  a burst of failures causes only one failover.
* The leader may be unreachable for the client, as behind a load balancer or a tunnel. So if a node redirects
  to a leader that has never responded, or not recently, that node is asked to forward instead. The leader is
  probed in the background (``follow_members``), and the client switches to it as soon as it responds.
* Behind a load balancer, only a new connection can reach another node. So after an error there the client
  reconnects, and keeps the old connection open for a while for its calls in flight.
* Reads and tails stay with one node, the *home*, until it fails, and then all move together.
* A busy node may *defer* the handshake of a quiet (low-traffic) client, which then retries there after the
  given delay, unless that is too late for its lease. Nor does a slow handshake cause a failover.
* The member list is polled periodically (``learn_members``). Members are tried before configured endpoints
  that are not in that list. Those are kept as a last resort, because they may be other names of the same
  nodes.

The router also tracks ``seen``, the highest revision in any response, so that ``reads`` can be monotonic.
"""

import logging
import math
import random
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

import trio

from journal.client.config import ClientConfig
from journal.client.spare import SpareConnections
from journal.connection import (
    OUT_OF_REACH_S,
    CanForward,
    Connection,
    Connector,
    Deferred,
    HasHandshake,
    NotAdmitted,
    NotSent,
    NotTrusted,
    ReportsTransfers,
)
from journal.errors import (
    InvalidRequest,
    JournalError,
    NotLeader,
    Overloaded,
    ProtocolViolation,
    StorageError,
    Unavailable,
    WrongCluster,
)
from journal.fleet import TTL_S_DEFAULT, Fleet
from journal.limits import LEASE_ID_BITS
from journal.paxos import timeouts
from journal.types import Revision, Slot
from journal.util.backoff import Backoff
from journal.util.lazy import dataclass
lazy from journal.security.credentials import Credentials

log = logging.getLogger("journal.client")


CLIENT_ID_BYTES = 16


class StaleResponse(Unavailable):
    """A node responded with a revision older than the client has seen; another node is tried."""


class AttemptTimeout(Unavailable):
    """A node did not respond within the timeout of one attempt."""

    def __init__(self, message: str, timeout_s: float = 0.0) -> None:
        super().__init__(message)
        self.timeout_s = timeout_s


class LeaderAttempt(NamedTuple):
    """One attempt of a call at the presumed leader. Its outcome must be reported to the router."""

    endpoint: str
    epoch: int
    began: float
    timeout_s: float

    def timeout_error(self) -> AttemptTimeout:
        return AttemptTimeout(f"{self.endpoint} did not answer within {self.timeout_s:g} s", self.timeout_s)


REDIAL_S = 1.0
"""The minimum interval between reconnects to a load balancer."""
FAILOVER_ERRORS = (Unavailable, StorageError, ProtocolViolation)
"""Errors that are specific to the node that was called, so that another node may succeed."""


@dataclass(slots=True)
class Counters:
    """A client's statistics, for diagnostics, benchmarks and tests."""

    messages: int = 0
    """Submit messages sent, retries included."""
    offers: int = 0
    resubmissions: int = 0
    """Submit messages that were sent again, for any reason."""
    redirects: int = 0
    overloads: int = 0
    withdrawals: int = 0
    """Offers that were withdrawn uncommitted after their caller timed out or was cancelled."""
    conflicts: int = 0
    """Runs of ``transact``'s function that ended in a conflict."""
    stale_answers: int = 0
    """Read responses that were discarded as stale."""
    tail_resumptions: int = 0
    tail_violations: int = 0
    """Tail messages that were discarded for a gap, a duplicate or a wrong order."""
    troubles: int = 0
    """Failovers to another node."""
    answered_at: float = -math.inf
    """When (trio's clock) a response last showed that the cluster has a leader with a quorum."""
    is_away: bool = False
    """True while the journal is logged as unreachable (``journal.client.reachability``)."""
    transfer_s: float = 0.0
    """With ``waits_for_transfers``: the total time that reads have waited for incoming messages."""
    answer_interval_s: float = math.inf
    """How often an idle tail's reads confirm that the journal is reachable; infinite in low-traffic mode."""

    def answered(self) -> None:
        self.answered_at = trio.current_time()


class Router:
    """Connections to the nodes of one cluster, and the client's view of their roles and health."""

    def __init__(
        self, endpoints: Sequence[str], connector: Connector, config: ClientConfig, rng: random.Random
    ) -> None:
        if not endpoints:
            raise InvalidRequest("endpoints", "at least one is needed, such as 127.0.0.1:7401")
        self.config = config
        self.rng = rng
        self.credentials: Credentials | None = getattr(connector, "credentials", None)
        self.counters = Counters()
        if not config.is_quiet:
            self.counters.answer_interval_s = config.tail_idle_check_s + config.tail_progress_interval_s
        self.fleet = Fleet()
        self.seen = Revision(0)
        """The highest revision in any response."""
        self.last_failure: JournalError | None = None
        """The last error, to include in timeout messages. Cleared when a leader is confirmed."""

        self._connector = connector
        self.spare = SpareConnections(connector)
        self._connections: dict[str, Connection] = {}
        self._connected_at: dict[str, float] = {}
        self._retired: deque[tuple[float, Connection]] = deque()  # each with the time to close it
        self._locks: dict[str, trio.Lock] = {}
        self.closed = False
        self._wrong_cluster: dict[str, WrongCluster] = {}
        self._responded: set[str] = set()  # endpoints where a node of the client's cluster has responded
        self._silent_since = math.inf
        self._failing_since: dict[str, float] = {}  # by endpoint: since when leader calls have failed
        self._unreachable: set[str] = set()  # members that were probed and have never responded
        self._forwarder: CanForward | None = None
        self.began_forwarding = trio.Event()

        # In random order, so that many clients do not all begin with the same node.
        self._ring = list(dict.fromkeys(endpoints))
        rng.shuffle(self._ring)
        self._configured = tuple(self._ring)
        self._proxies = frozenset(self._configured if len(self._configured) == 1 else ())
        """Configured endpoints that may be load balancers: those that the member list does not name. Until
        that list is known, a sole configured endpoint is assumed to be one."""
        self._members_as_of = Slot(0)
        self.reached = trio.Event()
        """Set by the first response from any node."""
        self._home = 0
        self._tail_endpoints: dict[trio.CancelScope, str] = {}
        self.home_healthy_until = -math.inf
        """The node that serves reads needs no health probe until this time. Each renewal there extends it."""
        self._reconnects_at = self._failed_at = -math.inf
        self._is_deferred = False
        self._failover_reason = ""
        self._reconnect_waiters = trio.lowlevel.ParkingLot()
        self._is_renewal_searching = False
        self._renewal_waiters = trio.lowlevel.ParkingLot()

        self._leader = self._ring[0]
        self._ring_next = 1 % len(self._ring)
        self._confirmed = False
        self._epoch = 0  # incremented when ``_leader`` changes; results of older epochs are ignored
        self._probing = False
        self._probe_waiters = trio.lowlevel.ParkingLot()
        self._probes_failed = 0
        self._probe_not_before = self._probing_since = -math.inf
        self._probe_backoff = self.backoff()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The discovered endpoints of the members, and the configured ones."""
        return tuple(self._ring)

    @property
    def leader(self) -> str | None:
        """The leader's endpoint; None unless that node answered the last call as the leader."""
        return self._leader if self._confirmed else None

    def backoff(self) -> Backoff:
        return Backoff(self.config.backoff_min_s, self.config.backoff_max_s, self.rng)

    def saw(self, revision: int) -> None:
        """Record that the journal has reached ``revision``: later reads must not return an older state."""
        if revision > self.seen:
            self.seen = Revision(revision)

    # -- ids ----------------------------------------------------------------------

    def new_client(self) -> bytes:
        """Return a new client id, tied to the client's identity if it has one."""
        if self.credentials is None:
            return self.rng.randbytes(CLIENT_ID_BYTES)
        return self.credentials.identity.new_client(self.rng)

    def new_lease(self) -> int:
        """Return a new lease id, tied to the client's identity if it has one."""
        if self.credentials is None:
            return self.rng.getrandbits(LEASE_ID_BITS) + 1
        return self.credentials.identity.new_lease(self.rng)

    # -- connections --------------------------------------------------------------

    async def connection(self, endpoint: str, *, is_urgent: bool = False) -> Connection:
        """Return the shared connection to ``endpoint``, opening it on first use."""
        if self._is_throttled and not is_urgent:
            raise NotSent(self._failover_reason)
        connection = self._connections.get(endpoint)
        if connection is not None:
            return connection
        async with self._locks.setdefault(endpoint, trio.Lock()):
            if self.closed:
                raise NotSent("this client is closed")
            await self.close_retired()
            connection = self._connections.get(endpoint)
            if connection is None:
                self._connected_at[endpoint] = trio.current_time()
                try:
                    connection = self._connections[endpoint] = await self._connector.connect(endpoint)
                except InvalidRequest as error:  # the bad address came from a node, not from the caller
                    raise Unavailable(f"cannot connect to {endpoint}: {error}") from error
            return connection

    async def close_retired(self) -> None:
        """Close the connections that were replaced, once their calls have had time to end."""
        while self._retired and self._retired[0][0] <= trio.current_time():
            with trio.CancelScope(shield=True):
                await self._retired.popleft()[1].aclose()

    def _redial_if_proxy(self, endpoint: str, error: JournalError | None) -> None:
        now = trio.current_time()
        if (
            isinstance(error, Overloaded | Deferred)
            or endpoint not in self._proxies
            or endpoint not in self._connections
        ):
            return
        if now >= self._connected_at[endpoint] + REDIAL_S:
            for connection in (self._connections.pop(endpoint), self.spare.release(endpoint)):
                if connection is not None:
                    self._retired.append((now + 4 * self.config.attempt_timeout_s, connection))
            if endpoint == self._leader:
                self._forwarder = None

    async def aclose(self) -> None:
        self.closed = True
        connections = [*self._connections.values(), *(connection for _at, connection in self._retired)]
        self._connections, self._retired = {}, deque()
        for connection in connections:
            await connection.aclose()
        await self.spare.aclose()
        await self._connector.aclose()

    def note_response(self, endpoint: str) -> None:
        """Record that a node of the client's cluster has responded at ``endpoint``."""
        self.reached.set()
        self._responded.add(endpoint)
        self._wrong_cluster.pop(endpoint, None)
        self._failing_since.pop(endpoint, None)
        self._unreachable.discard(endpoint)
        self._silent_since = math.inf
        self._end_slowdown(is_at_home=endpoint == self.home)
        if self._is_renewal_searching and endpoint == self.home:
            self.note_renewal()

    def _end_slowdown(self, *, is_at_home: bool = False) -> None:
        """Reset the overload backoff, because a node has responded. Also wake the calls that are backing off,
        if an overload has ended or the response came from the node that serves this client's reads."""
        may_go = is_at_home or (self.fleet.is_overloaded and not self._is_deferred)
        was_slowed, self.fleet.slowdown = self.fleet.slowdown > 0 or self._is_deferred, 0
        if was_slowed and may_go:  # else the client would seem connected while its tails still sleep
            self._is_deferred = False
            self._home_changed(0.0)
            self._reconnect_waiters.unpark_all()

    def unverified_members(self) -> list[str]:
        """Return the discovered members that have never responded, and so may be unreachable."""
        if not any(isinstance(connection, CanForward) for connection in self._connections.values()):
            return []  # without forwarding there is no other route to the leader
        return [endpoint for endpoint in self._ring if self._has_never_responded(endpoint)]

    def _has_never_responded(self, endpoint: str) -> bool:
        return endpoint not in self._responded and endpoint not in self._configured

    def note_failed_probe(self, endpoint: str) -> None:
        """Record a failed probe of a member. If it has never responded, it is skipped until it does."""
        if self._has_never_responded(endpoint):
            self._unreachable.add(endpoint)

    def is_skipped(self, endpoint: str) -> bool:
        return endpoint in self._wrong_cluster or endpoint in self._unreachable

    def note_wrong_cluster(self, endpoint: str, error: WrongCluster) -> None:
        """Record that ``endpoint`` belongs to another cluster, then call ``check_replaced``."""
        self._wrong_cluster[endpoint] = error
        self._end_slowdown()
        self.check_replaced()

    def check_replaced(self) -> None:
        """After a failed attempt, raise ``WrongCluster`` if another cluster has replaced the client's, or
        ``NotTrusted`` if certificate verification fails with every node.

        The cluster counts as replaced if no other node is left to try; or if an endpoint that responded
        before now belongs to another cluster, and the client's has not responded for ``replaced_after_s``.
        """
        now = trio.current_time()
        self._silent_since = min(self._silent_since, now)
        if not self._wrong_cluster:
            return
        is_over = now - self._silent_since >= self.config.replaced_after_s
        # One certificate error says nothing about the other nodes: they may come back and accept this client.
        replaced = {
            address for address, error in self._wrong_cluster.items() if not isinstance(error, NotTrusted)
        }
        if all(map(self.is_skipped, self._ring)) or (is_over and self._responded & replaced):
            endpoint, error = next(reversed(self._wrong_cluster.items()))
            if isinstance(error, NotTrusted):
                raise NotTrusted(str(error)) from error
            raise WrongCluster(
                f"another cluster is at {endpoint}: {error}. This program's state comes from the old one's"
                " history, and nothing of the two was mixed. To follow the cluster that is there, restart the"
                " program"
            ) from error

    def learn_members(self, applied: Slot, endpoints: Sequence[str]) -> None:
        """Adopt a node's member list (as of log slot ``applied``), unless the current list is more recent."""
        if applied < self._members_as_of or not endpoints:
            return  # older than the current list
        self._members_as_of = applied
        kept = [endpoint for endpoint in self._ring if endpoint in endpoints]
        others = [endpoint for endpoint in self._configured if endpoint not in endpoints]
        for scope, endpoint in self._tail_endpoints.items():
            if self.may_be_proxy(endpoint) != (endpoint in others):
                scope.cancel()  # restart the tail: quiet mode depends on whether this is a proxy
        self._proxies = frozenset(others)
        ring = [*kept, *(endpoint for endpoint in endpoints if endpoint not in kept), *others]
        if ring == self._ring:
            return
        log.info("the members are at %s", ", ".join(endpoints))
        home = self.home
        self._ring = ring
        self._home = ring.index(home) if home in ring else 0
        self._ring_next %= len(ring)
        self._home_changed()

    # -- the leader -----------------------------------------------------------------

    async def at_leader[T](
        self, call: Callable[[Connection], Awaitable[T]], timeout_s: float, *, is_urgent: bool = False
    ) -> T:
        """Make one attempt of ``call`` at the presumed leader, and update the routing from the result.

        During leader discovery, waits for the current probe first, unless ``is_urgent``: the probe may be an
        offer that waits for a slow disk, and calls such as keep-alives must not depend on a disk. Raises the
        error of ``call``, or ``Unavailable`` after ``timeout_s``. The caller decides whether to retry, and
        needs no backoff of its own unless it is urgent.
        """
        if not is_urgent:
            await self.await_turn_at_leader()
        attempt = self.begin_attempt(timeout_s)
        try:
            with trio.move_on_after(timeout_s):
                result = await call(await self.connection(attempt.endpoint, is_urgent=True))
                self.attempt_succeeded(attempt)
                return result
            raise attempt.timeout_error()
        except JournalError as error:
            if (reported := self.attempt_failed(attempt, error)) is error:
                raise
            raise reported from error
        finally:
            if not is_urgent:
                self.attempt_dropped(attempt)

    # The steps of ``at_leader``. The submitter takes them one by one, since no task waits for its responses.

    async def await_turn_at_leader(self) -> None:
        """Wait until an attempt may begin: the leader is known, or this caller is next to probe for it."""
        if self._is_throttled:
            await self.pause(0)
        await self._await_leader_or_probe()

    def ready_leader(self) -> Connection | None:
        """Return the connection to the leader if an attempt may begin there without waiting."""
        return self._connections.get(self._leader) if self._confirmed and not self._is_throttled else None

    def begin_attempt(self, timeout_s: float) -> LeaderAttempt:
        return LeaderAttempt(self._leader, self._epoch, trio.current_time(), timeout_s)

    def attempt_succeeded(self, attempt: LeaderAttempt) -> None:
        self.note_response(attempt.endpoint)
        self._confirm(attempt.epoch)

    def attempt_failed(self, attempt: LeaderAttempt, error: JournalError) -> JournalError:
        """Update the routing after ``error``; return the error that the attempt's caller should see."""
        endpoint, epoch, began, _timeout_s = attempt
        try:
            match error:
                case NotLeader():
                    self.note_response(endpoint)
                    if not self._begin_forwarding(epoch, endpoint, error):
                        self._try_next_leader(epoch, error, error.endpoint)
                case Deferred():
                    self._defer_probe(epoch, error)
                case Unavailable():
                    self._failing_since.setdefault(endpoint, began)
                    self._try_next_leader(epoch, error, None)
                    self.check_replaced()
                case StorageError() | ProtocolViolation():
                    self._try_next_leader(epoch, error, None)
                    return Unavailable(f"{endpoint}: {error}")
                case WrongCluster():
                    self._failing_since.setdefault(endpoint, began)
                    self._try_next_leader(epoch, error, None)
                    self.note_wrong_cluster(endpoint, error)
                    return Unavailable(str(error))
                case _:
                    self.attempt_succeeded(attempt)  # an error, but one that only the leader returns
        except WrongCluster as replaced:
            return replaced
        return error

    def attempt_dropped(self, attempt: LeaderAttempt) -> None:
        """Let the next waiter probe, if ``attempt`` was the probe and has ended without an outcome."""
        if self._probing and attempt.epoch == self._epoch and not self._confirmed:
            self._end_probe(wake_all=False)

    def learn_leader(self, endpoint: str | None) -> None:
        """Adopt the leader that a node reports. Otherwise a client that rarely writes would try a dead leader
        first, even hours after the failover."""
        is_reached = endpoint is not None and not (self._has_never_responded(endpoint) or self.is_forwarding)
        if endpoint and endpoint != self._leader and self._confirmed and is_reached:
            self._leader, self._epoch = endpoint, self._epoch + 1

    @property
    def is_forwarding(self) -> bool:
        return self._forwarder is not None

    def _begin_forwarding(self, epoch: int, endpoint: str, error: NotLeader) -> bool:
        """Ask the follower at ``endpoint`` to forward calls instead of redirecting them, if this client may
        be unable to reach the leader. Return whether forwarding began."""
        hint, connection = error.endpoint, self._connections.get(endpoint)
        if epoch != self._epoch or self.is_forwarding or not isinstance(connection, CanForward):
            return False
        if hint is None:
            return False
        silent_s = trio.current_time() - self._failing_since.get(hint, math.inf)
        if silent_s < OUT_OF_REACH_S and not self._has_never_responded(hint):
            return False
        log.debug("%s: %s; it is asked to forward", endpoint, error)
        self._forwarder, connection.forwards = connection, True
        self._epoch += 1  # ignore the redirects of other calls in flight
        self._end_probe(wake_all=False)
        self.began_forwarding.set()
        return True

    def stop_forwarding(self) -> None:
        """Turn forwarding off, so that a follower redirects the next call to the leader."""
        if self._forwarder is not None:
            self._forwarder.forwards, self._forwarder = False, None

    async def _await_leader_or_probe(self) -> None:
        """Wait until the leader is known, or this caller is next to probe for it."""
        while not self._confirmed:
            if self._probing:
                await self._probe_waiters.park()
                continue
            self._probing = True
            try:
                await trio.sleep_until(max(self._probe_not_before, trio.current_time()))
            except BaseException:
                self._end_probe(wake_all=False)
                raise
            return

    def _end_probe(self, *, wake_all: bool) -> None:
        self._probing = False
        if wake_all:
            self._probe_waiters.unpark_all()
        else:
            self._probe_waiters.unpark()

    def _confirm(self, epoch: int) -> None:
        self.counters.answered()
        if epoch != self._epoch or self._confirmed:
            return
        self._confirmed = True
        self._probes_failed = 0
        self._probe_backoff.reset()
        self.last_failure = None
        self._end_probe(wake_all=True)

    def _try_next_leader(self, epoch: int, error: JournalError, hint: str | None) -> None:
        """Choose the next node to try as the leader, after the presumed one redirected or failed. Errors of
        calls from an older ``epoch`` are ignored: the choice has changed since they were sent."""
        if epoch != self._epoch:
            return
        if not isinstance(error, NotLeader) or self.last_failure is None:
            self.last_failure = error
        previous = self._leader
        is_redirect = hint is not None and not self.is_forwarding
        self.stop_forwarding()
        if not is_redirect:
            self._redial_if_proxy(previous, error)
        self.counters.troubles += 1
        if isinstance(error, NotLeader):
            self.counters.redirects += 1
        if hint is not None and hint != previous and hint not in self._unreachable:
            self._leader = hint
        else:
            self._leader = self._next_in_ring(previous)
        log.debug("%s: %s; next: %s", previous, error, self._leader)
        self._epoch += 1
        self._probes_failed += 1
        self._confirmed = False
        # Retry immediately after the first redirect or failure; back off from the second on.
        delay = self._probe_backoff.next_s() if self._probes_failed > 1 else 0.0
        if self._probes_failed == 1:
            self._probing_since = trio.current_time()
        elif self.fleet.size:  # jitter grows with the outage: short for an election, long for an overload
            window_s = min(trio.current_time() - self._probing_since, self.fleet.scaled_ttl_s(0))
            delay = max(delay, self.rng.uniform(0.0, window_s))
        self._probe_not_before = trio.current_time() + delay
        self._end_probe(wake_all=False)

    def _defer_probe(self, epoch: int, error: Deferred) -> None:
        """Delay all calls to the leader, because it is busy with handshakes and asked this client to wait."""
        if epoch != self._epoch:
            return
        endpoint = self._leader
        self._try_next_leader(epoch, error, None)
        if self._can_wait_for(error):
            self._leader = endpoint
        self._probe_not_before = trio.current_time() + self._deferral_s(error)

    def _can_wait_for(self, error: JournalError | None) -> bool:
        """Return whether ``error`` asks for a retry after a delay that this client's lease would survive."""
        return isinstance(error, Deferred) and error.delay_s <= self.fleet.longest_deferral_s()

    def _deferral_s(self, error: Deferred) -> float:
        if self._can_wait_for(error):
            return max(error.delay_s, self.config.backoff_min_s)
        return self.fleet.longest_deferral_s() * self.rng.uniform(0.5, 1.0)

    def _next_in_ring(self, unlike: str) -> str:
        for _ in range(len(self._ring)):
            endpoint = self._ring[self._ring_next]
            self._ring_next = (self._ring_next + 1) % len(self._ring)
            if endpoint != unlike and not self.is_skipped(endpoint):
                return endpoint
        return unlike

    # -- any node -------------------------------------------------------------------

    @property
    def home(self) -> str:
        """The endpoint that currently serves reads and tails."""
        return self._ring[self._home]

    def leave(self, endpoint: str, error: JournalError | None = None) -> None:
        """Record a failure of ``endpoint``; if it serves the reads and tails, move them to another node."""
        if self._is_throttled or self._was_connecting(endpoint, error):
            return
        self.counters.troubles += 1
        self._redial_if_proxy(endpoint, error)
        if isinstance(
            error, NotLeader
        ):  # a node with a full disk redirects reads; it may be the only known one
            self.note_response(endpoint)
            if error.endpoint and error.endpoint not in self._ring:
                self._ring.append(error.endpoint)
        if self.home != endpoint:
            return
        if not self._can_wait_for(error):
            self._choose_next_home()
        if self.config.is_quiet:
            self.fleet.note_failure(
                may_be_overloaded=isinstance(error, NotAdmitted | AttemptTimeout | Overloaded)
            )
            self._failover_reason, self._failed_at = str(error), trio.current_time()
        self._is_deferred = isinstance(error, Deferred)
        self._home_changed(self._deferral_s(error) if isinstance(error, Deferred) else None)

    def _was_connecting(self, endpoint: str, error: JournalError | None) -> bool:
        """Return whether a low-traffic client's call timed out because a TLS handshake took most of its time.

        That is no sign of a bad node, and a failover would cost another handshake. But a node that has been
        silent for half of the call may be hung, and the lease TTL leaves no time for a second attempt there.
        """
        connection = self._connections.get(endpoint)
        if not (
            self.config.is_quiet
            and isinstance(error, AttemptTimeout)
            and isinstance(connection, HasHandshake)
        ):
            return False
        return connection.handshake_age_s() < error.timeout_s / 2

    def _choose_next_home(self) -> None:
        # While a lease runs out there is no time for the addresses of former members.
        is_urgent = trio.current_time() < self.home_healthy_until
        has_members = any(self._responded.intersection(self._ring) - self._proxies - {self.home})
        passed_over = self._proxies if is_urgent and has_members else ()
        for _ in range(len(self._ring)):
            self._home = (self._home + 1) % len(self._ring)
            if not self.is_skipped(self.home) and self.home not in passed_over:
                break

    @property
    def is_fleet_reconnecting(self) -> bool:
        """True if this client's last failure is so recent that other clients may still be reconnecting."""
        return trio.current_time() < self._failed_at + 2 * self.fleet.scaled_ttl_s(0)

    def may_be_proxy(self, endpoint: str) -> bool:
        return endpoint in self._proxies

    def move_home(self, endpoint: str) -> None:
        if endpoint in self._ring:
            self._home = self._ring.index(endpoint)
            self._home_changed()

    def stagger_s(self) -> float:
        """Return a random delay that keeps thousands of clients from reconnecting all at once."""
        return self.rng.uniform(0.0, window_s) if (window_s := self.fleet.window_s()) else 0.0

    def until_move_s(self) -> float:
        """Return the seconds left of the reconnect delay. All calls wait for it, and share one handshake."""
        return max(0.0, self._reconnects_at - trio.current_time())

    async def pause(self, least_s: float) -> None:
        """Sleep for ``least_s``, and then until this client may reconnect (``until_move_s``)."""
        await trio.sleep(least_s)
        if left_s := self.until_move_s():
            with trio.move_on_after(left_s):
                await self._reconnect_waiters.park()
        await self._let_renewal_go_first()

    async def _let_renewal_go_first(self) -> None:
        """Wait while a lease renewal looks for a working node: other calls would fail too, or delay it."""
        if self._is_renewal_searching:
            with trio.move_on_after(self.fleet.scaled_ttl_s(TTL_S_DEFAULT)):  # a long lease searches slowly
                await self._renewal_waiters.park()

    def note_renewal(self, error: JournalError | None = None) -> None:
        """Record the result of a lease renewal (None: it succeeded, or renewals stopped). While a low-traffic
        client's renewals reach no node, it holds back the retries of its other calls."""
        self._is_renewal_searching = self.config.is_quiet and isinstance(error, NotSent | AttemptTimeout)
        if not self._is_renewal_searching:
            self._renewal_waiters.unpark_all()

    @property
    def _is_throttled(self) -> bool:
        """True while this client backs off from overloaded nodes, and sends only lease renewals."""
        return (self.fleet.is_overloaded or self._is_deferred) and self.until_move_s() > 0

    @contextmanager
    def while_home(self, endpoint: str) -> Iterator[trio.CancelScope]:
        """In low-traffic mode, cancel a tail's stream from ``endpoint`` after reads move to another node."""
        with trio.CancelScope() as scope:
            if self.config.is_quiet:
                self._tail_endpoints[scope] = endpoint
            try:
                yield scope
            finally:
                self._tail_endpoints.pop(scope, None)

    def _home_changed(self, wait_s: float | None = None) -> None:
        due = self._reconnects_at = trio.current_time() + (self.stagger_s() if wait_s is None else wait_s)
        for scope, endpoint in self._tail_endpoints.items():
            scope.deadline = math.inf if endpoint == self.home else min(scope.deadline, due)

    async def anywhere[T](
        self,
        call: Callable[[Connection], Awaitable[T]],
        timeout_s: float | None,
        *,
        leader_first: bool = False,
    ) -> T:
        """Try ``call`` at one node after another until it succeeds or ``timeout_s`` has passed.

        Fails over on ``FAILOVER_ERRORS``, ``Overloaded`` and ``WrongCluster``; any other error propagates. On
        timeout, raises ``Overloaded`` if that was the last error, else ``Unavailable``.
        """
        error: JournalError | None = None
        backoff = self.backoff()
        tries, unanswered, leader_first = 0, 0, leader_first and not self.config.is_quiet
        with trio.move_on_after(math.inf if timeout_s is None else timeout_s) as overall:
            while True:
                if self.closed:
                    raise NotSent("this client is closed")
                endpoint = self._leader if leader_first and tries == 0 and self._confirmed else self.home
                delay, attempt_s = 0.0, self.fleet.response_timeout_s(self.config.attempt_timeout_s)
                attempt_s *= timeouts.backoff(unanswered - 1)  # a large response may need that long
                try:
                    with trio.move_on_after(attempt_s) as attempt:
                        connection = await self.connection(endpoint)
                        if self.config.waits_for_transfers:
                            result = await self._read_extending_deadlines(
                                call, connection, (attempt, overall)
                            )
                        else:
                            result = await call(connection)
                        self.note_response(endpoint)
                        return result
                    error = AttemptTimeout(f"{endpoint} did not answer within {attempt_s:g} s", attempt_s)
                    unanswered += 1
                except Overloaded as overloaded:
                    error = overloaded
                    self.counters.overloads += 1
                    delay = overloaded.retry_after_ms / 1000 * self.rng.uniform(1.0, 1.5)
                except WrongCluster as wrong:
                    error = wrong
                    self.note_wrong_cluster(endpoint, wrong)
                except FAILOVER_ERRORS as unavailable:
                    error = unavailable
                    self.counters.stale_answers += isinstance(unavailable, StaleResponse)
                    self.check_replaced()
                log.debug("read at %s: %s", endpoint, error)
                self.leave(endpoint, error)
                tries += 1
                if tries >= len(self._ring):
                    delay = max(delay, backoff.next_s())
                await (self.pause if tries > 1 else trio.sleep)(delay)
        if isinstance(error, Overloaded):
            raise error
        within = "" if timeout_s is None else f" within {round(timeout_s, 2):g} s"
        raise Unavailable(
            f"no node answered{within}; last error: {error or f'{endpoint} had not answered yet'}"
        ) from error

    async def _read_extending_deadlines[T](
        self,
        call: Callable[[Connection], Awaitable[T]],
        connection: Connection,
        scopes: Sequence[trio.CancelScope],
    ) -> T:
        """Run ``call``, and extend the deadlines of ``scopes`` while any response is arriving on the
        connection: the call's own response may be queued behind it."""
        if not isinstance(connection, ReportsTransfers):
            return await call(connection)

        def extend(seconds: float) -> None:
            for scope in scopes:
                scope.deadline += seconds

        listeners = connection.transfer_listeners
        listeners.update((extend, self._count_transfer))
        try:
            return await call(connection)
        finally:
            listeners.remove(extend)
            if listeners == {self._count_transfer}:  # no read is left
                listeners.clear()

    def _count_transfer(self, seconds: float) -> None:
        self.counters.transfer_s += seconds
