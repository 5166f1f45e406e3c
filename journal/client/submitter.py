"""Submission of offers: batching, retries by id, and exactly-once semantics.

The path of an offer::

    offer() -> queue -> message (batch) -> attempt -> verdicts -> offer() returns
                 ^             |    ^  |
                 |             |    +--+ not the leader, overloaded, timeout: resend the same message
                 +- FIFO       +-> split, if the node rejects the message as a whole

**Exactly once.** An offer's id is (random client id, sequence number). Each message carries
three numbers:

* *sequence*: assigned once, and never reused for another offer.
* *acked*: the lowest sequence whose verdict this client does not know, read at each attempt. The
  fold may discard the verdicts below it, and refuses late duplicates from that range.
* *base*: the revision that this client had seen when it first sent the message; unchanged in retries.
  With it, a journal that has evicted the client's session can distinguish a new id from one that it
  may have applied before the eviction. The latter gets the verdict ``Expired``.

**Lost responses.** A message that may have been applied is resent unchanged to the current leader; the
fold deduplicates it and returns the original verdicts. Retries never commit an *abandoned* offer, whose
caller timed out or was cancelled. If it was never sent, it is dropped, and the caller's error says so.
Otherwise it is *withdrawn*: its id is resent with an offer that is always rejected. Either the original
was applied first, and the response is its verdict, or the withdrawal uses up the id, and no delayed
copy of the original can be applied. Then ``acked`` can advance past it, and ``outcome`` can report
the result.

**Cost.** Each switch between tasks costs a round of trio's scheduler, so neither an offer nor a message in
flight has a task. A response's callback delivers the verdicts and wakes their callers, and a task runs only
while a message waits to be sent: for a backoff, the leader or a connection. Offers and attempts share one
timer. The offers of one round form one message, and so do those that arrive while ``messages_inflight_max``
are in flight (natural batching).
"""

import logging
import math
import re
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from weakref import WeakValueDictionary

import trio

from journal.client.background import OrderedCalls
from journal.client.errors import OfferId, OffersUnresolved, OfferUnknown
from journal.client.pending import Flight, Message, Pending, Settlement, Waiter
from journal.client.router import AttemptTimeout, LeaderAttempt, Router
from journal.client.send_window import SendWindow
from journal.connection import LINEARIZABLE, LOCAL, Connection, NotSent, at_least
from journal.errors import (
    JournalError,
    NotLeader,
    OfferInvalid,
    Overloaded,
    PermissionDenied,
    RevisionInFuture,
    SpaceFull,
    Unavailable,
    WrongCluster,
)
from journal.limits import FOLD_SESSION_WINDOW_OFFERS_MAX
from journal.offers import (
    EXPIRED,
    WITHDRAWN,
    WITHDRAWN_KEY,
    Expired,
    Offer,
    Reason,
    Rejected,
    Verdict,
    pack_batch,
    pack_offer,
)
from journal.types import Revision
from journal.util.backoff import doubled_s

log = logging.getLogger("journal.client")

RENEWALS_MAX = 3
TRIES_UNPACED_MAX = 4
PROBE_OFFERS_MAX = 64
PROBE_BYTES_MAX = 64 * 1024
"""Size limits of a message while the leader is unknown, since it may be redirected several times."""
OUTCOMES_KEPT_MAX = 1_024
"""Outcomes of abandoned offers that a client keeps, beside those whose ``OfferUnknown`` exists."""
SWEEP_INTERVAL_S = 0.005
"""Minimum interval between two checks for timed-out offers, so that one check handles many."""
MANY_OUTSTANDING_MAX = 8_192
"""Offers that one ``offer_many`` may have queued or in flight. A long list is enqueued in
pieces, so that single offers do not wait behind all of it."""

_OFFER_PATH = re.compile(r"offers\[(\d+)\]\.?(.*)", re.DOTALL)
_NOT_APPLIED = (NotLeader, NotSent, Overloaded, OfferInvalid, PermissionDenied, SpaceFull, WrongCluster)
"""The errors after which ``Connection.submit`` guarantees that the attempt had no effect."""


async def _raise(error: Exception) -> None:
    raise error


class Submitter:
    """Sends all of a client's offers to the journal. Start ``run`` before calling other methods."""

    def __init__(self, router: Router) -> None:
        config = router.config
        self._router = router
        self._config = config
        self._counters = router.counters
        self.client = router.new_client()
        self.lineage = self.client
        """The id that fences know this client by. A forked child's new client takes over its parent's."""

        self._next = 1
        self._queue: deque[Pending] = deque()
        self._queue_dead = 0  # abandoned offers that are still in the queue
        self._window: deque[Pending] = deque()  # in sequence order; its head is never done
        self._send_window = SendWindow()
        self._flights: dict[Flight, None] = {}  # an ordered set
        self._unfilled: Flight | None = None  # the one that waits to take its offers from the queue
        self._sender = trio.lowlevel.ParkingLot()
        self._is_flush_due = False
        self._sole_caller: trio.lowlevel.Task | None = None  # of the last offer, if that was the only one
        self._now = trio.lowlevel.current_clock().current_time
        self._nursery: trio.Nursery
        self._submits: OrderedCalls[list[Verdict]]
        self._has_base = False
        self._closed: JournalError | None = NotSent("the client is not running yet")
        self._sweep: trio.CancelScope | None = None
        self._sweep_at = math.inf

        self._settlements = WeakValueDictionary[int, Settlement]()
        self._unsettled: dict[int, Settlement] = {}
        self._last_settled: deque[Settlement] = deque(maxlen=OUTCOMES_KEPT_MAX)

    # -- the callers' side ----------------------------------------------------------

    @property
    def acked(self) -> int:
        """The sequence number below which every offer has its verdict, or was dropped without being sent."""
        return self._window[0].sequence if self._window else self._next

    # Ctrl-C must arrive in the wait, which abandons the offers. Before it, their verdicts would wake a task
    # that has gone on to wait for something else.
    @trio.lowlevel.enable_ki_protection
    async def offer(self, offer: Offer, timeout_s: float | None) -> Verdict | JournalError:
        """Submit one offer; return its verdict, or the reason why it has none. Raises as ``enqueue``."""
        task, is_alone = trio.lowlevel.current_task(), not self._window
        waiter = Waiter(partial(trio.lowlevel.reschedule, task))
        pending = self.enqueue(offer, waiter, self.deadline(timeout_s))
        # Other tasks may add offers in this round, so the message is normally sent in the next. That gains
        # nothing while one task makes all offers. But the next round is also what stops a cancelled offer.
        is_sole_caller = is_alone and task is self._sole_caller
        self._sole_caller = task if is_alone else None
        if is_sole_caller and self._now() < min(pending.deadline, trio.current_effective_deadline()):
            self.flush()
        elif not self._is_flush_due:
            self._flush_soon()
        await trio.lowlevel.wait_task_rescheduled(partial(self._abort_wait, waiter))
        return pending.result  # type: ignore[no-any-return]

    @trio.lowlevel.enable_ki_protection
    async def offer_many(self, offers: Sequence[Offer], timeout_s: float | None) -> list[Verdict]:
        """Submit independent offers and return their verdicts. Raises ``OffersUnresolved``."""
        await trio.lowlevel.checkpoint_if_cancelled()
        waiter = Waiter()
        deadline = self.deadline(timeout_s)
        entries: list[Pending] = []
        for offer in offers:
            if waiter.left >= MANY_OUTSTANDING_MAX:
                await self._wait(waiter, MANY_OUTSTANDING_MAX // 2)
                waiter.offers = [pending for pending in waiter.offers if not pending.done]
            try:
                entries.append(self.enqueue(offer, waiter, deadline))
            except JournalError as error:  # this offer cannot be encoded: fail it, but not the others
                refused = Pending(0, b"", waiter, deadline)
                refused.done, refused.result = True, error
                entries.append(refused)
        if waiter.left:
            await self._wait(waiter, 0)
        results = [pending.result for pending in entries]
        if any(isinstance(result, JournalError) for result in results):
            raise OffersUnresolved(results)
        return results

    async def settled(self, sequence: int) -> Verdict | None:
        """Wait for the outcome of an offer whose caller timed out or was cancelled; None: it never commits.
        Raises KeyError for any other offer, or if the outcome is too old to be kept."""
        settlement = self._settlements[sequence]
        await settlement.ended.wait()
        if not settlement.is_known:
            raise NotSent("this client is closed")
        return settlement.verdict

    def deadline(self, timeout_s: float | None) -> float:
        return math.inf if timeout_s is None else self._now() + timeout_s

    def enqueue(self, offer: Offer, waiter: Waiter, deadline: float) -> Pending:
        """Queue an offer for the next ``flush``. Raises ``NotSent`` or ``OfferInvalid``."""
        if self._closed is not None:
            raise self._closed
        packed = pack_offer(self._next, offer)
        limit = self._config.limits.offer_bytes_max
        if len(packed) > limit:
            raise OfferInvalid("offer", f"{len(packed)} bytes is over offer_bytes_max={limit}")
        pending = Pending(self._next, packed, waiter, deadline)
        self._next += 1
        waiter.left += 1
        waiter.offers.append(pending)
        self._queue.append(pending)
        self._window.append(pending)
        if deadline < self._sweep_at:
            self._sweep_by(deadline)
        return pending

    def cancel(self, waiter: Waiter) -> None:
        """Abandon the offers of a caller that no longer waits for them."""
        waiter.wake = None
        for pending in waiter.offers:
            if not pending.done and pending.waiter is not None:
                self._abandon(pending)
        self._advance()

    async def _wait(self, waiter: Waiter, wake_at: int) -> None:
        """Sleep until at most ``wake_at`` of the waiter's offers are without a result."""
        waiter.wake_at = wake_at
        waiter.wake = partial(trio.lowlevel.reschedule, trio.lowlevel.current_task())
        self._flush_soon()
        await trio.lowlevel.wait_task_rescheduled(partial(self._abort_wait, waiter))

    def _abort_wait(self, waiter: Waiter, _raise_cancel: object) -> trio.lowlevel.Abort:
        self.cancel(waiter)
        return trio.lowlevel.Abort.SUCCEEDED

    # -- results ----------------------------------------------------------------------

    def _deliver(self, pending: Pending, result: Verdict | JournalError) -> None:
        """Give an offer's final result to its caller, or record it for ``settled`` if the caller has gone."""
        waiter = pending.waiter
        pending.finish()
        if waiter is not None:
            pending.result = result
            self._count_down(waiter)
        elif pending.sequence in self._unsettled:
            self._settle(pending, result)

    def _count_down(self, waiter: Waiter) -> None:
        waiter.left -= 1
        if waiter.left == waiter.wake_at and waiter.wake is not None:
            wake, waiter.wake = waiter.wake, None
            wake()

    def _advance(self) -> None:
        """Advance ``acked`` past finished offers, and wake the sender, since later offers may now be sent."""
        window = self._window
        while window and window[0].done:
            window.popleft()
        if self._queue:
            self._flush_soon()

    def _abandon(self, pending: Pending) -> bool:
        """Detach an offer from its caller, which has given up. Return whether it may still be committed."""
        pending.waiter = None
        message = pending.message
        if message is not None and (message.may_be_applied or message.in_flight):
            self._unsettled[pending.sequence] = self._settlements[pending.sequence] = Settlement()
            return True
        pending.finish()
        if message is None:
            self._queue_dead += 1
            if self._queue_dead > 1_024 and self._queue_dead > len(self._queue) // 2:
                self._queue = deque(queued for queued in self._queue if not queued.done)
                self._queue_dead = 0
        return False

    def _settle(self, pending: Pending, result: Verdict | JournalError) -> None:
        """Record the outcome of an offer whose caller has given up, and wake the tasks in ``settled``."""
        verdict: Verdict | None = None
        if isinstance(result, JournalError):
            verdict = EXPIRED  # a retry was refused, but an earlier attempt may have been applied
        else:
            withdrawn = isinstance(result, Rejected) and result.key == WITHDRAWN_KEY
            verdict = None if withdrawn else result
            self._counters.withdrawals += withdrawn
        self._remember(self._unsettled.pop(pending.sequence), verdict)
        log.info("offer %s settled: %s", OfferId(self.client, pending.sequence), verdict)

    def _remember(self, settlement: Settlement, verdict: Verdict | None) -> None:
        settlement.verdict, settlement.is_known = verdict, True
        settlement.ended.set()
        self._last_settled.append(settlement)

    def _unknown(self, pending: Pending, why: str) -> OfferUnknown:
        unknown = OfferUnknown(OfferId(self.client, pending.sequence), why)
        unknown._settlement = self._settlements[pending.sequence]
        return unknown

    # -- deadlines ----------------------------------------------------------------------

    def _sweep_by(self, deadline: float) -> None:
        """Bring the next sweep forward. It is never postponed, so steady traffic rarely touches the timer."""
        self._sweep_at = deadline
        if self._sweep is not None:
            self._sweep.deadline = deadline

    async def _sweeper(self) -> None:
        """Fail each offer and each attempt whose deadline has passed, until cancelled."""
        while True:
            with trio.CancelScope(deadline=self._sweep_at) as self._sweep:
                await trio.sleep_forever()
            now = trio.current_time()
            earliest = math.inf
            for pending in self._window:
                if pending.waiter is None or pending.done:
                    continue
                if pending.deadline <= now:
                    self._give_up(pending)
                elif pending.deadline < earliest:
                    earliest = pending.deadline
            for flight in list(self._flights):
                if flight.cancel is None:
                    continue
                deadline = flight.attempt.began + flight.attempt.timeout_s
                if deadline <= now:
                    flight.cancel()
                    self._on_response(flight, flight.attempt.timeout_error())
                else:
                    earliest = min(earliest, deadline)
            self._sweep_at = max(earliest, now + SWEEP_INTERVAL_S)
            self._advance()

    def _give_up(self, pending: Pending) -> None:
        waiter = pending.waiter
        assert waiter is not None
        message = pending.message
        last_error = (message.error if message is not None else None) or self._router.last_failure
        if self._abandon(pending):
            why = f"its deadline passed; last error: {last_error or 'no answer came'}"
            pending.result = self._unknown(pending, why)
        elif isinstance(last_error, Overloaded):
            pending.result = Overloaded(last_error.limit, last_error.value, last_error.retry_after_ms)
        else:
            pending.result = Unavailable(
                "the offer could not be submitted before its deadline, and will not be committed;"
                f" last error: {last_error or 'its turn did not come'}"
            )
        self._count_down(waiter)

    # -- messages -----------------------------------------------------------------------

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Send messages until cancelled; then fail every caller that is still waiting."""
        self._closed = None
        async with trio.open_nursery() as self._nursery:
            try:
                self._submits = OrderedCalls(self._nursery)
                self._nursery.start_soon(self._sweeper)
                task_status.started()
                while True:
                    await self._sender.park()
                    self.flush()
                    self._is_flush_due = False
            finally:
                self._close()  # inside the nursery, since a response may start a task until then

    def _close(self) -> None:
        self._closed = NotSent("this client is closed")
        for flight in self._flights:
            if flight.cancel is not None:
                flight.cancel()
                flight.cancel = None
                self._router.attempt_dropped(flight.attempt)
        for pending in self._window:
            waiter = pending.waiter
            if pending.done or waiter is None:
                continue
            if self._abandon(pending):
                pending.result = self._unknown(pending, "the client was closed before the verdict arrived")
            else:
                pending.result = NotSent("the client was closed before the offer was submitted")
            self._count_down(waiter)
        for settlement in self._unsettled.values():
            settlement.ended.set()
        self._window.clear()
        self._queue.clear()

    def _flush_soon(self) -> None:
        """Have the sender task flush in the scheduler's next round."""
        if not self._is_flush_due:
            self._is_flush_due = True
            self._sender.unpark()

    def flush(self) -> None:
        """Start as many messages as the queue and the limits allow. A message is filled when it is first
        sent, so messages leave in queue order, and offers pile up while the leader is unknown."""
        flights_max = self._config.messages_inflight_max
        while (
            self._queue and self._unfilled is None and len(self._flights) < flights_max and self._has_next()
        ):
            flight = self._unfilled = Flight()
            self._flights[flight] = None
            connection = self._router.ready_leader()
            if connection is None or not self._knows_base:
                self._nursery.start_soon(self._send_when_ready, flight)
            else:
                self._begin_attempt(flight)
                self._send(flight, connection)

    def _has_next(self) -> bool:
        """Return whether a queued offer may be sent now, within the limits on bytes and ids in flight."""
        queue = self._queue
        while queue and queue[0].done:
            queue.popleft()
            self._queue_dead -= 1
        if not queue or not self._send_window.available_bytes:
            return False
        return queue[0].sequence < self.acked + FOLD_SESSION_WINDOW_OFFERS_MAX

    def _take(self, flight: Flight) -> None:
        """Move offers from the queue into a flight's message, in order, up to the limits on its size."""
        queue, config, message = self._queue, self._config, flight.message
        offers = message.offers
        size = 0
        sequence_end = self.acked + FOLD_SESSION_WINDOW_OFFERS_MAX
        offers_max = config.message_offers_max
        bytes_max = min(config.message_bytes_max, self._send_window.available_bytes)
        if self._router.leader is None:
            offers_max, bytes_max = min(offers_max, PROBE_OFFERS_MAX), min(bytes_max, PROBE_BYTES_MAX)
        while queue and bytes_max and len(offers) < offers_max:
            pending = queue[0]
            if pending.done:
                queue.popleft()
                self._queue_dead -= 1
                continue
            grown = size + len(pending.packed)
            if pending.sequence >= sequence_end or (offers and grown > bytes_max):
                break
            pending.message, size = message, grown
            offers.append(queue.popleft())
        flight.taken_bytes += size
        self._send_window.unanswered_bytes += size
        self._unfilled = None
        if queue:
            self._flush_soon()

    # -- attempts -----------------------------------------------------------------------

    async def _retry(self, flight: Flight, error: JournalError) -> None:
        """Handle a failed attempt, and make the next. Both happen in one step of a task, so that a redirected
        message remains the one that probes for the leader, and no later message overtakes it."""
        await self._handle_failure(flight, error)
        if self._next_message(flight):
            await self._send_when_ready(flight)

    async def _send_when_ready(self, flight: Flight) -> None:
        """Send a flight's message once the leader, a connection to it and the message's base are known."""
        if flight.message.tries >= TRIES_UNPACED_MAX:
            # The router paces the search for a leader; this paces a leader that fails quickly.
            await trio.sleep(self._config.backoff_max_s * self._router.rng.uniform(0.5, 1.0))
        await self._router.await_turn_at_leader()
        attempt = self._begin_attempt(flight)
        try:
            with trio.move_on_after(attempt.timeout_s):
                connection = await self._router.connection(attempt.endpoint, is_urgent=True)
                await self._learn_base(connection, flight.message)
                self._send(flight, connection)
                return
            raise attempt.timeout_error()
        except JournalError as error:
            self._nursery.start_soon(self._retry, flight, error)
        except trio.Cancelled:
            self._router.attempt_dropped(attempt)
            raise

    def _begin_attempt(self, flight: Flight) -> LeaderAttempt:
        message = flight.message
        if message.tries:
            self._counters.resubmissions += 1
        message.tries += 1
        usual_s = self._router.fleet.response_timeout_s(self._config.attempt_timeout_s)
        timeout_s = max(self._send_window.timeout_s(usual_s), usual_s * 2 ** min(message.timeouts, 2))
        flight.attempt = self._router.begin_attempt(timeout_s)
        return flight.attempt

    def _send(self, flight: Flight, connection: Connection) -> None:
        """Send a flight's message, encoded anew for each attempt. ``_on_response`` gets the outcome."""
        message, attempt = flight.message, flight.attempt
        if message.base is None:
            message.base = self._router.seen
        if flight is self._unfilled:
            self._take(flight)
        message.sent = [pending for pending in message.offers if not pending.done]
        if not message.sent or self._closed is not None:  # its callers have given up
            self._router.attempt_dropped(attempt)
            self._continue(flight)
            return
        packed = [
            pending.packed if pending.waiter is not None else self._withdrawal(pending)
            for pending in message.sent
        ]
        data = pack_batch(self.client, self.acked, message.base, packed)
        self._counters.messages += 1
        self._counters.offers += len(packed)
        message.in_flight = True
        flight.sent_at, flight.load_bytes = self._now(), self._send_window.unanswered_bytes
        flight.offer_bytes = len(packed[0])
        flight.cancel = self._begin_submit(connection, data, partial(self._on_response, flight))
        if attempt.began + attempt.timeout_s < self._sweep_at:
            self._sweep_by(attempt.began + attempt.timeout_s)

    def _begin_submit(
        self, connection: Connection, data: bytes, done: Callable[[list[Verdict] | JournalError], None]
    ) -> Callable[[], None]:
        """Submit a batch after all earlier ones: in a task, unless the connection can do without one."""
        # As in ``Http2Connection``. Ask the class, so as not to bypass a proxy that intercepts ``submit``.
        begin = getattr(type(connection), "begin_submit", None)
        cancel = None if begin is None or self._submits.unstarted else begin(connection, data, done)
        return cancel or self._submits.start(partial(connection.submit, data), done)

    def _on_response(self, flight: Flight, result: list[Verdict] | JournalError) -> None:
        """End an attempt whose message was sent. This may run in a connection's reader."""
        try:
            self._end_attempt(flight, result)
        except Exception as bug:  # it must stop the client: the reader would only log it, and lose the offers
            self._nursery.start_soon(_raise, bug)

    def _end_attempt(self, flight: Flight, result: list[Verdict] | JournalError) -> None:
        message, attempt = flight.message, flight.attempt
        flight.cancel, message.in_flight = None, False
        if not isinstance(result, JournalError) and len(result) != len(message.sent):
            count = len(message.sent)
            result = Unavailable(f"{attempt.endpoint} answered {count} offers with {len(result)} verdicts")
        if isinstance(result, JournalError):
            message.may_be_applied |= not isinstance(result, _NOT_APPLIED)
            self._nursery.start_soon(self._retry, flight, result)
            return
        if not message.may_be_applied:  # else the response may be an earlier attempt's work
            latency_s = self._now() - flight.sent_at
            self._send_window.note_response(latency_s, flight.load_bytes, flight.offer_bytes)
        self._router.attempt_succeeded(attempt)
        flight.todo += self._handle_verdicts(message, result)
        self._continue(flight)

    async def _handle_failure(self, flight: Flight, error: JournalError) -> None:
        """Fail the offers of a failed attempt, or put them in ``flight.todo``, perhaps in parts."""
        message, todo = flight.message, flight.todo
        match error := self._router.attempt_failed(flight.attempt, error):
            case OfferInvalid():
                todo += self._handle_invalid(message, error)
            case WrongCluster():
                if flight is self._unfilled:  # the read of the base already failed
                    self._take(flight)
                self._refuse_all(message, error)
            case SpaceFull():
                # Deletes are still accepted: bisect to find the offers that are refused.
                if len(message.sent) == 1:
                    self._refuse_all(message, error)
                else:
                    todo += self._bisect(message)
            case PermissionDenied():
                if flight is self._unfilled:
                    self._take(flight)
                if len(message.sent) > 1:  # bisect, so that permitted offers in the batch still succeed
                    todo += self._bisect(message)
                else:
                    self._refuse_all(message, error)
            case Overloaded():
                message.error = error
                self._counters.overloads += 1
                todo += await self._handle_overload(message, error)
            case Unavailable():
                if isinstance(error, AttemptTimeout):
                    message.timeouts += 1
                    self._send_window.note_timeout()
                if not (isinstance(error, NotLeader) and error.leader and message.timeouts):
                    message.error = error  # a mere redirect would hide the timeout
                todo.append(message)
            case _:  # a correct node never returns this for a submit
                log.warning("submit failed: %s", error)
                self._refuse_all(message, error)
                if flight is self._unfilled:
                    await trio.sleep(self._config.backoff_max_s)

    def _continue(self, flight: Flight) -> None:
        if self._next_message(flight):
            self._nursery.start_soon(self._send_when_ready, flight)

    def _next_message(self, flight: Flight) -> bool:
        """Go on to a flight's next message that has an offer without a result. If none has, end it."""
        while flight.todo and self._closed is None:
            flight.message = flight.todo.pop()
            if not all(pending.done for pending in flight.message.offers):
                return True
        del self._flights[flight]
        if self._unfilled is flight:
            self._unfilled = None
        self._send_window.unanswered_bytes -= flight.taken_bytes
        self._advance()
        return False

    def _withdrawal(self, pending: Pending) -> bytes:
        return pack_offer(pending.sequence, WITHDRAWN)

    @property
    def _knows_base(self) -> bool:
        return self._has_base or self._router.seen > 0

    async def _learn_base(self, connection: Connection, message: Message) -> None:
        """Read a revision for a new batch's ``base``, unless the client has seen one. If the journal evicts
        this client's deduplication state, ``base`` tells it whether the offers may have been applied."""
        if message.base is None and (message.renewals or not self._knows_base):
            consistency = LINEARIZABLE if message.renewals else LOCAL
            reply = await connection.get([], at=None, consistency=consistency)
            if message.expired_base is not None and reply.revision <= message.expired_base:
                # The revision has not advanced, and the same base would be refused again.
                above = at_least(message.expired_base + 1)
                try:
                    reply = await connection.get([], at=None, consistency=above)
                except RevisionInFuture as error:
                    why = f"the journal has forgotten this client, and accepts no base yet: {error}"
                    raise Unavailable(why) from error
            self._router.saw(reply.revision)
            self._has_base = True  # the journal may well be empty, and seen stay at 0

    # -- responses ----------------------------------------------------------------------

    def _handle_verdicts(self, message: Message, verdicts: list[Verdict]) -> list[Message]:
        """Deliver verdicts to their callers; return the offers to resend after a session eviction."""
        expired: list[Pending] = []
        highest = self._router.seen
        for pending, verdict in zip(message.sent, verdicts, strict=True):
            if type(verdict) is int:
                if verdict > highest:
                    highest = Revision(verdict)
            elif isinstance(verdict, Expired):
                expired.append(pending)
                continue
            elif isinstance(verdict, Rejected) and verdict.reason in _REASONS_WITH_REACHED_REVISION:
                highest = max(highest, Revision(verdict.revision))
            self._deliver(pending, verdict)
        self._router.saw(highest)
        again = self._handle_expired(message, expired) if expired else []
        self._advance()
        return again

    def _handle_expired(self, message: Message, expired: list[Pending]) -> list[Message]:
        """Handle ``Expired`` verdicts: this client's session was evicted after the message's base revision.
        Return the offers that no earlier attempt can have applied, to be resent with a newer base."""
        renew: list[Pending] = []
        for pending in expired:
            if pending.waiter is None:
                self._deliver(pending, EXPIRED)
            elif message.may_be_applied:
                why = "the journal has forgotten this client; an earlier try may have been applied"
                self._deliver_unknown(pending, why)
            elif message.renewals >= RENEWALS_MAX:
                why = "the offer was not committed: the journal keeps expiring this client's session"
                self._deliver(pending, Unavailable(why))
            else:
                renew.append(pending)
        if not renew:
            return []
        again = message.part(renew)
        again.base, again.expired_base = None, message.base
        again.renewals = message.renewals + 1
        return [again]

    def _handle_invalid(self, message: Message, error: OfferInvalid) -> list[Message]:
        """Fail the one invalid offer of the message, and retry the others without it."""
        place = _OFFER_PATH.fullmatch(error.where)
        index = int(place[1]) if place else -1
        if len(message.sent) == 1:
            index = 0
        if not 0 <= index < len(message.sent):
            return self._bisect(message)  # the error names no offer: bisect
        pending = message.sent[index]
        where = (place[2] if place else error.where) or "offer"
        self._fail(pending, message, OfferInvalid(where, error.why))
        self._advance()
        return [message]

    def _refuse_all(self, message: Message, error: JournalError) -> None:
        for pending in message.offers:
            if not pending.done:
                self._fail(pending, message, error)
        self._advance()

    def _fail(self, pending: Pending, message: Message, error: JournalError) -> None:
        """Fail a refused offer; with ``OfferUnknown`` if an earlier attempt may have been applied."""
        if message.may_be_applied and pending.waiter is not None:
            self._deliver_unknown(pending, f"a retry was refused: {error}")
        else:
            self._deliver(pending, error)

    def _deliver_unknown(self, pending: Pending, why: str) -> None:
        """Fail an offer with ``OfferUnknown`` for good: a later ``Journal.outcome`` returns ``Expired``."""
        self._remember(self._settlements.setdefault(pending.sequence, Settlement()), EXPIRED)
        self._deliver(pending, self._unknown(pending, why))

    async def _handle_overload(self, message: Message, error: Overloaded) -> list[Message]:
        first_s = max(error.retry_after_ms / 1000, self._config.backoff_min_s)
        delay_s = doubled_s(first_s, min(message.overloads, 8), self._config.overload_delay_max_s)
        message.overloads += 1
        await trio.sleep(delay_s * self._router.rng.uniform(1.0, 1.5))
        # Split it eventually: a message that alone exceeds the node's limit would never be admitted.
        return self._bisect(message) if message.overloads >= 3 else [message]

    def _bisect(self, message: Message) -> list[Message]:
        """Split a message in two. The first half is returned last, because the caller pops from the end."""
        offers = [pending for pending in message.offers if not pending.done]
        if len(offers) < 2:
            return [message]
        middle = len(offers) // 2
        return [message.part(offers[middle:]), message.part(offers[:middle])]


_REASONS_WITH_REACHED_REVISION = frozenset(
    {
        Reason.READ,
        Reason.RANGE,
        Reason.EXPECT,
        Reason.BOUNDS,
        Reason.SET,
        Reason.ABSENT,
        Reason.TYPE,
        Reason.COMPACTED,
        Reason.FUTURE,
    }
)
"""Rejection reasons whose receipt names a revision that the journal has certainly reached."""
