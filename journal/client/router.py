"""Which node to ask: who leads, who answers reads, and when to try again.

One router serves all parts of a client, so that what one of them learns (the leader
moved, a node is dead) helps all, and so that a cluster in trouble sees few calls:

* While it is not known who leads, one caller at a time probes; the others wait for what
  it finds. A redirect is followed at once the first time; after that each further probe
  waits, with jitter, up to ``backoff_max_s``. A report about a leader that has been
  replaced meanwhile is ignored, so a burst of failures moves the client on once.
* The leader may be out of the client's reach, as behind a load balancer or a tunnel. So a node that names
  a leader which has never answered, or not for a while, is asked to forward instead. Meanwhile the leader is
  tried in the background (``follow_members``), and the client moves there as soon as it answers.
* A balancer's address leads to another node only by another connection. So after trouble there the client
  connects anew, and leaves the old connection to its calls for a while.
* Reads and tails stay with one node until it fails, and then all move on together.
* A node that defers a quiet client's handshake is alive. The client keeps it and comes back when told to,
  unless that is too late for its lease. Nor does it leave a node because a handshake used up a call's time.
* Nodes come and go: once in a while a node is asked who the members are (``learn_members``). Members
  are asked before the endpoints that the client was given and that are none any more; these are kept, as
  the last resort, because they may be other names of the same nodes.

The router also keeps ``seen``, the highest revision the client has been told of. A read
is refused if it is older than what was seen before it began: the client never goes
backwards, whatever node it is talking to.
"""

from __future__ import annotations

import logging
import math
import random
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, TypeVar

import trio

from journal.client.config import ClientConfig
from journal.client.spare import Spare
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
    SeesTransfers,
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
from journal.fleet import TERM_S_DEFAULT, Fleet
from journal.lazy import dataclass
from journal.limits import LEASE_ID_BITS
from journal.paxos import timeouts
from journal.types import Revision, Slot

if TYPE_CHECKING:
    from journal.security.credentials import Credentials

log = logging.getLogger("journal.client")

T = TypeVar("T")


CLIENT_ID_BYTES = 16


class StaleAnswer(Unavailable):
    """A node answered from before what this client has already seen; another one is asked."""


class NoAnswer(Unavailable):
    """A node did not answer in the time of one try."""

    def __init__(self, message: str, timeout_s: float = 0.0) -> None:
        super().__init__(message)
        self.timeout_s = timeout_s


REDIAL_S = 1.0
"""The least time between two connections to a balancer."""
ANOTHER_NODE = (Unavailable, StorageError, ProtocolViolation)
"""Errors that are about the node which was asked: another one may do better."""


@dataclass(slots=True)
class Counters:
    """What a client went through; for people, benchmarks and tests."""

    messages: int = 0
    """Submit messages sent, repeats included."""
    offers: int = 0
    resubmissions: int = 0
    """Messages that had to be sent again, for whatever reason."""
    redirects: int = 0
    overloads: int = 0
    withdrawals: int = 0
    """Offers whose caller had gone before their fate was known, and which were settled."""
    conflicts: int = 0
    """Runs of ``transact``'s function that ended in a conflict."""
    stale_answers: int = 0
    """Reads that a node answered from the past, and that were refused."""
    tail_resumptions: int = 0
    tail_violations: int = 0
    """Tail messages with a gap, a repetition or a step back, and which were refused."""
    troubles: int = 0
    """How often a node was left for another one."""
    answered_at: float = -math.inf
    """On ``trio.current_time()``: when the journal last showed that it has a leader and a majority."""
    is_away: bool = False
    """Whether it was said that the journal is away (``journal.client.reach``)."""
    transfer_s: float = 0.0
    """With ``waits_for_transfers``: for how long reads have waited for messages that were arriving."""
    answer_interval_s: float = math.inf
    """How often an idle tail renews ``answered_at``. That of a quiet client does not."""

    def answered(self) -> None:
        self.answered_at = trio.current_time()


class Backoff:
    """Delays that double up to a limit, each drawn between half of it and the whole."""

    def __init__(self, minimum_s: float, maximum_s: float, rng: random.Random) -> None:
        self._minimum_s = minimum_s
        self._maximum_s = maximum_s
        self._rng = rng
        self._steps = 0

    def reset(self) -> None:
        self._steps = 0

    def next_s(self) -> float:
        delay = min(self._maximum_s, self._minimum_s * 2.0 ** min(self._steps, 32))
        self._steps += 1
        return delay * self._rng.uniform(0.5, 1.0)


class Router:
    """Connections to the nodes of one cluster, and what is known about them."""

    def __init__(
        self, endpoints: Sequence[str], connector: Connector, config: ClientConfig, rng: random.Random
    ) -> None:
        if not endpoints:
            raise InvalidRequest("endpoints", "at least one is needed, such as 127.0.0.1:7401")
        self.config = config
        self.rng = rng
        self.credentials: Credentials | None = getattr(connector, "credentials", None)
        """Those of the identity by which nodes are spoken to, if there is one."""
        self.counters = Counters()
        if not config.is_quiet:
            self.counters.answer_interval_s = config.tail_idle_check_s + config.tail_progress_interval_s
        self.fleet = Fleet()
        self.seen = Revision(0)
        """The highest revision that any answer has shown."""
        self.trouble: JournalError | None = None
        """The last thing that went wrong, for the text of a timeout. None while all is well."""

        self._connector = connector
        self.spare = Spare(connector)
        self._connections: dict[str, Connection] = {}
        self._connected_at: dict[str, float] = {}
        self._retired: deque[tuple[float, Connection]] = deque()  # each with the time to close it
        self._locks: dict[str, trio.Lock] = {}
        self.closed = False
        self._wrong: dict[str, WrongCluster] = {}
        self._ours: set[str] = set()  # where a node of the client's cluster has answered
        self._silent_since = math.inf
        self._silent: dict[str, float] = {}  # since when the tries for the leader have failed there
        self._out_of_reach: set[str] = set()  # members that have never answered, although they were asked
        self._forwarder: CanForward | None = None
        self.began_forwarding = trio.Event()

        # In random order, so that many clients do not all begin with the same node.
        self._ring = list(dict.fromkeys(endpoints))
        rng.shuffle(self._ring)
        self._given = tuple(self._ring)
        self._proxies = frozenset(self._given if len(self._given) == 1 else ())
        """Given endpoints that are no member's. Until the members are known, a sole one may be such."""
        self._learned = Slot(0)
        self.reached = trio.Event()
        """Set by the first answer of any node."""
        self._home = 0
        self._at_home: dict[trio.CancelScope, str] = {}
        self.vouched_until = -math.inf
        """A renewal has shown that the home is well, and the next is due long before this."""
        self._moves_at = self._troubled_at = -math.inf
        self._is_deferred = False
        self._left_for = ""
        self._awaiting_move = trio.lowlevel.ParkingLot()
        self._is_renewal_searching = False
        self._behind_renewal = trio.lowlevel.ParkingLot()

        self._leader = self._ring[0]
        self._ring_next = 1 % len(self._ring)
        self._confirmed = False
        self._epoch = 0  # counts the changes of ``_leader``: reports about an older one are ignored
        self._probing = False
        self._probe_waiters = trio.lowlevel.ParkingLot()
        self._probes_failed = 0
        self._probe_not_before = self._probing_since = -math.inf
        self._probe_backoff = self.backoff()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The members' endpoints, as far as they were learned, and those the client was given."""
        return tuple(self._ring)

    @property
    def leader(self) -> str | None:
        """Where the leader was last found, if it still seems to be there."""
        return self._leader if self._confirmed else None

    def backoff(self) -> Backoff:
        return Backoff(self.config.backoff_min_s, self.config.backoff_max_s, self.rng)

    def saw(self, revision: int) -> None:
        """Remember that the journal has reached ``revision``."""
        if revision > self.seen:
            self.seen = Revision(revision)

    # -- ids ----------------------------------------------------------------------

    def new_client(self) -> bytes:
        """Return a client id, the identity's own where there is one."""
        if self.credentials is None:
            return self.rng.randbytes(CLIENT_ID_BYTES)
        return self.credentials.identity.new_client(self.rng)

    def new_lease(self) -> int:
        """Return a lease id, the identity's own where there is one."""
        if self.credentials is None:
            return self.rng.getrandbits(LEASE_ID_BITS) + 1
        return self.credentials.identity.new_lease(self.rng)

    # -- connections --------------------------------------------------------------

    async def connection(self, endpoint: str, *, is_urgent: bool = False) -> Connection:
        """Return the one connection to ``endpoint``, made on first use."""
        if self._holds_back and not is_urgent:
            raise NotSent(self._left_for)
        found = self._connections.get(endpoint)
        if found is not None:
            return found
        async with self._locks.setdefault(endpoint, trio.Lock()):
            if self.closed:
                raise NotSent("this client is closed")
            await self.close_retired()
            found = self._connections.get(endpoint)
            if found is None:
                self._connected_at[endpoint] = trio.current_time()
                try:
                    found = self._connections[endpoint] = await self._connector.connect(endpoint)
                except InvalidRequest as error:  # an address that a node named, not the caller
                    raise Unavailable(f"cannot connect to {endpoint}: {error}") from error
            return found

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

    def heard(self, endpoint: str) -> None:
        """A node of the client's cluster has answered at ``endpoint``."""
        self.reached.set()
        self._ours.add(endpoint)
        self._wrong.pop(endpoint, None)
        self._silent.pop(endpoint, None)
        self._out_of_reach.discard(endpoint)
        self._silent_since = math.inf
        self._end_slowdown(is_at_home=endpoint == self.home)
        if self._is_renewal_searching and endpoint == self.home:
            self.note_renewal()

    def _end_slowdown(self, *, is_at_home: bool = False) -> None:
        """End the wait for this client's turn if its handshake is done, or the overload is over."""
        may_go = is_at_home or (self.fleet.is_overrun and not self._is_deferred)
        was_slowed, self.fleet.slowdown = self.fleet.slowdown > 0 or self._is_deferred, 0
        if was_slowed and may_go:  # else it would count as connected while its tails sleep
            self._is_deferred = False
            self._home_changed(0.0)
            self._awaiting_move.unpark_all()

    def unheard(self) -> list[str]:
        """Return the members that may be out of reach: their addresses were learned, and never answered."""
        if not any(isinstance(connection, CanForward) for connection in self._connections.values()):
            return []  # then no other way leads to the leader
        return [endpoint for endpoint in self._ring if self._is_unheard(endpoint)]

    def _is_unheard(self, endpoint: str) -> bool:
        return endpoint not in self._ours and endpoint not in self._given

    def missed(self, endpoint: str) -> None:
        """A look in the background got no answer. Calls pass an unheard member by until it gives one."""
        if self._is_unheard(endpoint):
            self._out_of_reach.add(endpoint)

    def is_skipped(self, endpoint: str) -> bool:
        return endpoint in self._wrong or endpoint in self._out_of_reach

    def refuse_cluster(self, endpoint: str, error: WrongCluster) -> None:
        """Note a node of another cluster. Raises ``WrongCluster`` as ``check_replaced``."""
        self._wrong[endpoint] = error
        self._end_slowdown()
        self.check_replaced()

    def check_replaced(self) -> None:
        """A node was no help: raise ``WrongCluster`` if another cluster is in the place of the client's, or
        ``NotTrusted`` if none accepts the client, or is accepted.

        That is so where no other node is left to ask; or where one that had answered before belongs to
        another cluster now, and none of the client's has answered for ``replaced_after_s``.
        """
        now = trio.current_time()
        self._silent_since = min(self._silent_since, now)
        if not self._wrong:
            return
        is_over = now - self._silent_since >= self.config.replaced_after_s
        # A certificate says nothing of the other nodes: they may come back, and accept this client.
        replaced = {one for one, error in self._wrong.items() if not isinstance(error, NotTrusted)}
        if all(map(self.is_skipped, self._ring)) or (is_over and self._ours & replaced):
            endpoint, error = next(reversed(self._wrong.items()))
            if isinstance(error, NotTrusted):
                raise NotTrusted(str(error)) from error
            raise WrongCluster(
                f"another cluster is at {endpoint}: {error}. This program's state comes from the old one's"
                " history, and nothing of the two was mixed. To follow the cluster that is there, restart the"
                " program"
            ) from error

    def learn_members(self, applied: Slot, endpoints: Sequence[str]) -> None:
        """A node that has folded ``applied`` says that the members are at ``endpoints``."""
        if applied < self._learned or not endpoints:
            return  # from before what was learned already
        self._learned = applied
        there = [endpoint for endpoint in self._ring if endpoint in endpoints]
        others = [endpoint for endpoint in self._given if endpoint not in endpoints]
        for scope, endpoint in self._at_home.items():
            if self.may_be_proxy(endpoint) != (endpoint in others):
                scope.cancel()  # its tail is of the wrong kind
        self._proxies = frozenset(others)
        ring = [*there, *(endpoint for endpoint in endpoints if endpoint not in there), *others]
        if ring == self._ring:
            return
        log.info("the members are at %s", ", ".join(endpoints))
        home = self.home
        self._ring = ring
        self._home = ring.index(home) if home in ring else 0
        self._ring_next %= len(ring)
        self._home_changed()

    # -- the leader -----------------------------------------------------------------

    async def at_leader(
        self, call: Callable[[Connection], Awaitable[T]], timeout_s: float, *, is_urgent: bool = False
    ) -> T:
        """Make one try of ``call`` at whoever is thought to lead, and learn from what it says.

        Waits for its turn first while the leader is being looked for, unless it ``is_urgent``: who
        looks for it may be an offer that waits for a slow disk, and what must not wait for a disk
        must not wait for that. Raises what ``call`` raised, or ``Unavailable`` after ``timeout_s``; the
        caller decides whether to try again, and need not wait before it does (an urgent one paces itself).
        """
        if not is_urgent:
            if self._holds_back:
                await self.pause(0)
            await self._turn()
        endpoint, epoch, began = self._leader, self._epoch, trio.current_time()
        try:
            with trio.move_on_after(timeout_s):
                result = await call(await self.connection(endpoint, is_urgent=True))
                self.heard(endpoint)
                self._confirm(epoch)
                return result
            raise NoAnswer(f"{endpoint} did not answer within {timeout_s:g} s", timeout_s)
        except NotLeader as error:
            self.heard(endpoint)
            if not self._begin_forwarding(epoch, endpoint, error):
                self._move_on(epoch, error, error.endpoint)
            raise
        except Deferred as error:
            self._defer_probe(epoch, error)
            raise
        except Unavailable as error:
            self._silent.setdefault(endpoint, began)
            self._move_on(epoch, error, None)
            self.check_replaced()
            raise
        except (StorageError, ProtocolViolation) as error:
            self._move_on(epoch, error, None)
            raise Unavailable(f"{endpoint}: {error}") from error
        except WrongCluster as error:
            self._silent.setdefault(endpoint, began)
            self._move_on(epoch, error, None)
            self.refuse_cluster(endpoint, error)
            raise Unavailable(str(error)) from error
        except JournalError:
            self.heard(endpoint)
            self._confirm(epoch)  # it did not take the call, but as a leader
            raise
        finally:
            if not is_urgent and self._probing and epoch == self._epoch and not self._confirmed:
                self._end_probe(wake_all=False)  # cancelled: the next one probes

    def learn_leader(self, endpoint: str | None) -> None:
        """A node says who leads. A quiet client would else try a dead one first, even hours later."""
        is_reached = endpoint is not None and not (self._is_unheard(endpoint) or self.is_forwarding)
        if endpoint and endpoint != self._leader and self._confirmed and is_reached:
            self._leader, self._epoch = endpoint, self._epoch + 1

    @property
    def is_forwarding(self) -> bool:
        return self._forwarder is not None

    def _begin_forwarding(self, epoch: int, endpoint: str, error: NotLeader) -> bool:
        """Stay with a node and have it forward, if the leader that it names is doubtful. Return whether."""
        hint, connection = error.endpoint, self._connections.get(endpoint)
        if epoch != self._epoch or self.is_forwarding or not isinstance(connection, CanForward):
            return False
        if hint is None:
            return False
        silent_s = trio.current_time() - self._silent.get(hint, math.inf)
        if silent_s < OUT_OF_REACH_S and not self._is_unheard(hint):
            return False
        log.debug("%s: %s; it is asked to forward", endpoint, error)
        self._forwarder, connection.forwards = connection, True
        self._epoch += 1  # the other calls that it refuses say nothing new
        self._end_probe(wake_all=False)
        self.began_forwarding.set()
        return True

    def stop_forwarding(self) -> None:
        """The next call is redirected to the leader, unless it is there."""
        if self._forwarder is not None:
            self._forwarder.forwards, self._forwarder = False, None

    async def _turn(self) -> None:
        """Return once the leader is known, or it is this caller's turn to look for it."""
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
        self.trouble = None
        self._end_probe(wake_all=True)

    def _move_on(self, epoch: int, error: JournalError, hint: str | None) -> None:
        """The node of ``epoch`` does not lead or does not answer: choose who is asked next."""
        if epoch != self._epoch:
            return
        if not isinstance(error, NotLeader) or self.trouble is None:
            self.trouble = error
        was = self._leader
        is_redirect = hint is not None and not self.is_forwarding
        self.stop_forwarding()
        if not is_redirect:
            self._redial_if_proxy(was, error)
        self.counters.troubles += 1
        if isinstance(error, NotLeader):
            self.counters.redirects += 1
        if hint is not None and hint != was and hint not in self._out_of_reach:
            self._leader = hint
        else:
            self._leader = self._next_in_ring(was)
        log.debug("%s: %s; next: %s", was, error, self._leader)
        self._epoch += 1
        self._probes_failed += 1
        self._confirmed = False
        # The first redirect or failure costs nothing; from the second on there is trouble.
        delay = self._probe_backoff.next_s() if self._probes_failed > 1 else 0.0
        if self._probes_failed == 1:
            self._probing_since = trio.current_time()
        elif self.fleet.size:  # an election hardly delays a fleet, but an overrun leader does
            window_s = min(trio.current_time() - self._probing_since, self.fleet.term_s(0))
            delay = max(delay, self.rng.uniform(0.0, window_s))
        self._probe_not_before = trio.current_time() + delay
        self._end_probe(wake_all=False)

    def _defer_probe(self, epoch: int, error: Deferred) -> None:
        """The node of ``epoch`` has deferred the handshake: no call for the leader is made meanwhile."""
        if epoch != self._epoch:
            return
        endpoint = self._leader
        self._move_on(epoch, error, None)
        if self._can_wait_for(error):
            self._leader = endpoint
        self._probe_not_before = trio.current_time() + self._deferral_s(error)

    def _can_wait_for(self, error: JournalError | None) -> bool:
        """Say whether a node has named a time to come back that is early enough."""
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
        """The node that reads and tails are with at present."""
        return self._ring[self._home]

    def leave(self, endpoint: str, error: JournalError | None = None) -> None:
        """Reads and tails had trouble with ``endpoint``: the next ones go to another node."""
        if self._holds_back or self._was_connecting(endpoint, error):
            return
        self.counters.troubles += 1
        self._redial_if_proxy(endpoint, error)
        if isinstance(error, NotLeader):  # its disk is full, and it may be the only node that is known
            self.heard(endpoint)
            if error.endpoint and error.endpoint not in self._ring:
                self._ring.append(error.endpoint)
        if self.home != endpoint:
            return
        if not self._can_wait_for(error):
            self._choose_next_home()
        if self.config.is_quiet:
            self.fleet.note_failure(may_be_overrun=isinstance(error, NotAdmitted | NoAnswer | Overloaded))
            self._left_for, self._troubled_at = str(error), trio.current_time()
        self._is_deferred = isinstance(error, Deferred)
        self._home_changed(self._deferral_s(error) if isinstance(error, Deferred) else None)

    def _was_connecting(self, endpoint: str, error: JournalError | None) -> bool:
        """Say whether a quiet client's call timed out because a handshake took most of its time.

        That is no sign of a bad node, and moving on would cost the fleet another handshake. A node that has
        been silent for half of the call may hang, and a lease leaves no time for a second try there.
        """
        connection = self._connections.get(endpoint)
        if not (
            self.config.is_quiet and isinstance(error, NoAnswer) and isinstance(connection, HasHandshake)
        ):
            return False
        return connection.handshake_age_s() < error.timeout_s / 2

    def _choose_next_home(self) -> None:
        # While a lease runs out there is no time for the addresses of former members.
        is_urgent = trio.current_time() < self.vouched_until
        has_members = any(self._ours.intersection(self._ring) - self._proxies - {self.home})
        passed_over = self._proxies if is_urgent and has_members else ()
        for _ in range(len(self._ring)):
            self._home = (self._home + 1) % len(self._ring)
            if not self.is_skipped(self.home) and self.home not in passed_over:
                break

    @property
    def is_fleet_returning(self) -> bool:
        """Whether this client had trouble so recently that others may still wait for their handshakes."""
        return trio.current_time() < self._troubled_at + 2 * self.fleet.term_s(0)

    def may_be_proxy(self, endpoint: str) -> bool:
        return endpoint in self._proxies

    def move_home(self, endpoint: str) -> None:
        if endpoint in self._ring:
            self._home = self._ring.index(endpoint)
            self._home_changed()

    def stagger_s(self) -> float:
        """Return a wait that keeps a fleet from moving all at once."""
        return self.rng.uniform(0.0, window_s) if (window_s := self.fleet.window_s()) else 0.0

    def until_move_s(self) -> float:
        """Return the time until this client's turn at its new home. Its calls then share one handshake."""
        return max(0.0, self._moves_at - trio.current_time())

    async def pause(self, least_s: float) -> None:
        """Sleep so long, and until this client's turn to move."""
        await trio.sleep(least_s)
        if left_s := self.until_move_s():
            with trio.move_on_after(left_s):
                await self._awaiting_move.park()
        await self._let_renewal_go_first()

    async def _let_renewal_go_first(self) -> None:
        """Wait while a renewal searches for a node. Other calls would only fail with it, or delay it."""
        if self._is_renewal_searching:
            with trio.move_on_after(self.fleet.term_s(TERM_S_DEFAULT)):  # a long lease searches slowly
                await self._behind_renewal.park()

    def note_renewal(self, error: JournalError | None = None) -> None:
        """A lease's keeper will retry after ``error``. None: it has succeeded, or has ended."""
        self._is_renewal_searching = self.config.is_quiet and isinstance(error, NotSent | NoAnswer)
        if not self._is_renewal_searching:
            self._behind_renewal.unpark_all()

    @property
    def _holds_back(self) -> bool:
        """Whether the nodes seem overrun, so that only renewals go out before this client's turn."""
        return (self.fleet.is_overrun or self._is_deferred) and self.until_move_s() > 0

    @contextmanager
    def while_home(self, endpoint: str) -> Iterator[trio.CancelScope]:
        """Cancel the block soon after a quiet client has left ``endpoint``."""
        with trio.CancelScope() as scope:
            if self.config.is_quiet:
                self._at_home[scope] = endpoint
            try:
                yield scope
            finally:
                self._at_home.pop(scope, None)

    def _home_changed(self, wait_s: float | None = None) -> None:
        due = self._moves_at = trio.current_time() + (self.stagger_s() if wait_s is None else wait_s)
        for scope, endpoint in self._at_home.items():
            scope.deadline = math.inf if endpoint == self.home else min(scope.deadline, due)

    async def anywhere(
        self,
        call: Callable[[Connection], Awaitable[T]],
        timeout_s: float | None,
        *,
        leader_first: bool = False,
    ) -> T:
        """Try ``call`` at one node after the other until it works or ``timeout_s`` is over.

        ``Unavailable`` (so also ``StaleAnswer``), ``NotLeader``, ``Overloaded`` and ``WrongCluster``
        mean "another node"; any other error is the answer. Raises ``Unavailable`` in the end,
        or ``Overloaded`` if that was the last thing heard.
        """
        error: JournalError | None = None
        backoff = self.backoff()
        tries, unanswered, leader_first = 0, 0, leader_first and not self.config.is_quiet
        with trio.move_on_after(math.inf if timeout_s is None else timeout_s) as overall:
            while True:
                if self.closed:
                    raise NotSent("this client is closed")
                endpoint = self._leader if leader_first and tries == 0 and self._confirmed else self.home
                delay, attempt_s = 0.0, self.fleet.patience_s(self.config.attempt_timeout_s)
                attempt_s *= timeouts.backoff(unanswered - 1)  # a large response may need that long
                try:
                    with trio.move_on_after(attempt_s) as attempt:
                        connection = await self.connection(endpoint)
                        if self.config.waits_for_transfers:
                            result = await self._read_patiently(call, connection, (attempt, overall))
                        else:
                            result = await call(connection)
                        self.heard(endpoint)
                        return result
                    error = NoAnswer(f"{endpoint} did not answer within {attempt_s:g} s", attempt_s)
                    unanswered += 1
                except Overloaded as overloaded:
                    error = overloaded
                    self.counters.overloads += 1
                    delay = overloaded.retry_after_ms / 1000 * self.rng.uniform(1.0, 1.5)
                except WrongCluster as wrong:
                    error = wrong
                    self.refuse_cluster(endpoint, wrong)
                except ANOTHER_NODE as unavailable:
                    error = unavailable
                    self.counters.stale_answers += isinstance(unavailable, StaleAnswer)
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

    async def _read_patiently(
        self,
        call: Callable[[Connection], Awaitable[T]],
        connection: Connection,
        scopes: Sequence[trio.CancelScope],
    ) -> T:
        """Make ``call``, and extend the deadlines while any reply arrives: its own may queue behind that."""
        if not isinstance(connection, SeesTransfers):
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
