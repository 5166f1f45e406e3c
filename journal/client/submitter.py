"""Submission of offers: batching, retries by id, and exactly-once semantics.

The path of an offer::

    offer() -> queue -> message (batch) -> at_leader -> verdicts -> offer() returns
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

**Cost.** An offer needs no task or event of its own: the caller's task sleeps, and the worker that
receives the verdict reschedules it. Each of a fixed number of workers sends one message at a time, so
offers that arrive while all are busy form the next message (natural batching). All deadlines share
one timer.
"""

from __future__ import annotations

import logging
import math
import re
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from typing import Any

import trio

from journal.client.errors import OfferId, OffersUnresolved, OfferUnknown
from journal.client.pending import Message, Pending, Waiter
from journal.client.router import AttemptTimeout, Router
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
    Adjust,
    Delete,
    Expired,
    Offer,
    Reason,
    Rejected,
    Verdict,
    pack_batch,
    pack_offer,
)
from journal.types import Revision

log = logging.getLogger("journal.client")

RENEWALS_MAX = 3
TRIES_UNPACED_MAX = 4
PROBE_OFFERS_MAX = 64
PROBE_BYTES_MAX = 64 * 1024
"""Size limits of a message while the leader is unknown, since it may be redirected several times."""
OUTCOMES_KEPT_MAX = 1_024
"""The number of outcomes of abandoned offers that a client keeps."""
SWEEP_INTERVAL_S = 0.005
"""Minimum interval between two checks for timed-out offers, so that one check handles many."""
MANY_OUTSTANDING_MAX = 8_192
"""Offers that one ``offer_many`` may have queued or in flight. A long list is enqueued in
pieces, so that single offers do not wait behind all of it."""

_WITHDRAWN_KEY = b"synod/withdrawn"
WITHDRAWN = Offer(
    mutations=(Delete(_WITHDRAWN_KEY), Adjust(_WITHDRAWN_KEY, {"": 0})),
    label="withdrawn by its client",
)
"""A placeholder that is sent under the id of an offer whose caller gave up, so that the original can no
longer commit. It adjusts a key that it has just deleted, so the fold rejects it and records that under the
id. The leader cannot reject it before proposing, since it contradicts nothing in the stored state."""

_OFFER_PATH = re.compile(r"offers\[(\d+)\]\.?(.*)", re.DOTALL)


class _NothingToSend(Exception):
    """A sender task found no offers to send: other tasks took the queued ones, or their callers gave up."""


class Submitter:
    """Sends all of a client's offers to the journal. Start ``run`` before calling other methods."""

    def __init__(self, router: Router) -> None:
        config = router.config
        self._router = router
        self._config = config
        self._counters = router.counters
        self.client = router.new_client()

        self._next = 1
        self._queue: deque[Pending] = deque()
        self._queue_dead = 0  # abandoned offers that are still in the queue
        self._window: deque[Pending] = deque()  # in sequence order; its head is never done
        self._send_window = SendWindow()
        self._idle = trio.lowlevel.ParkingLot()
        self._waking = False
        self._has_base = False
        self._closed: JournalError | None = NotSent("the client is not running yet")
        self._sweep: trio.CancelScope | None = None
        self._sweep_at = math.inf

        self._unsettled: dict[int, trio.Event] = {}
        self._settled: OrderedDict[int, Verdict | None] = OrderedDict()

    # -- the callers' side ----------------------------------------------------------

    @property
    def acked(self) -> int:
        """The sequence number below which every offer has its verdict, or was dropped without being sent."""
        return self._window[0].sequence if self._window else self._next

    async def offer(self, offer: Offer, timeout_s: float | None) -> Verdict:
        """Submit one offer and return its verdict. Raises as ``Journal.offer``, except for a rejection."""
        waiter = Waiter()
        pending = self._enqueue(offer, waiter, self._deadline(timeout_s))
        await self._wait(waiter, 0)
        result = pending.result
        if isinstance(result, BaseException):
            raise result
        return result  # type: ignore[no-any-return]

    async def offer_many(self, offers: Sequence[Offer], timeout_s: float | None) -> list[Verdict]:
        """Submit independent offers and return their verdicts. Raises ``OffersUnresolved``."""
        await trio.lowlevel.checkpoint_if_cancelled()
        waiter = Waiter()
        deadline = self._deadline(timeout_s)
        entries: list[Pending] = []
        for offer in offers:
            if waiter.left >= MANY_OUTSTANDING_MAX:
                await self._wait(waiter, MANY_OUTSTANDING_MAX // 2)
                waiter.offers = [pending for pending in waiter.offers if not pending.done]
            try:
                entries.append(self._enqueue(offer, waiter, deadline))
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
        while (event := self._unsettled.get(sequence)) is not None:
            await event.wait()
            if self._closed is not None:
                raise self._closed
        return self._settled[sequence]

    def _deadline(self, timeout_s: float | None) -> float:
        return math.inf if timeout_s is None else trio.current_time() + timeout_s

    def _enqueue(self, offer: Offer, waiter: Waiter, deadline: float) -> Pending:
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
            self._sweep_at = deadline
            if self._sweep is not None:
                self._sweep.deadline = deadline
        self._wake_worker()
        return pending

    async def _wait(self, waiter: Waiter, wake_at: int) -> None:
        """Sleep until at most ``wake_at`` of the waiter's offers are without a result."""
        waiter.wake_at = wake_at
        waiter.task = trio.lowlevel.current_task()

        def abort(_raise_cancel: object) -> trio.lowlevel.Abort:
            waiter.task = None
            for pending in waiter.offers:
                if not pending.done and pending.waiter is not None:
                    self._abandon(pending)
            self._advance()
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)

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
        if waiter.left == waiter.wake_at and waiter.task is not None:
            trio.lowlevel.reschedule(waiter.task)
            waiter.task = None

    def _advance(self) -> None:
        """Advance ``acked`` past finished offers, and wake a sender, since later offers may now be sent."""
        window = self._window
        while window and window[0].done:
            window.popleft()
        if self._queue:
            self._wake_worker()

    def _abandon(self, pending: Pending) -> bool:
        """Detach an offer from its caller, which has given up. Return whether it may still be committed."""
        pending.waiter = None
        message = pending.message
        if message is not None and (message.may_be_applied or message.in_flight):
            self._unsettled[pending.sequence] = trio.Event()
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
            withdrawn = isinstance(result, Rejected) and result.key == _WITHDRAWN_KEY
            verdict = None if withdrawn else result
            self._counters.withdrawals += withdrawn
        self._remember(pending.sequence, verdict)
        self._unsettled.pop(pending.sequence).set()
        log.info("offer %s settled: %s", OfferId(self.client, pending.sequence), verdict)

    def _remember(self, sequence: int, verdict: Verdict | None) -> None:
        self._settled[sequence] = verdict
        if len(self._settled) > OUTCOMES_KEPT_MAX:
            self._settled.popitem(last=False)

    # -- deadlines ----------------------------------------------------------------------

    async def _sweeper(self) -> None:
        """Fail each offer whose deadline has passed, until cancelled. One timer serves all offers."""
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
            self._sweep_at = max(earliest, now + SWEEP_INTERVAL_S)
            self._advance()

    def _give_up(self, pending: Pending) -> None:
        waiter = pending.waiter
        assert waiter is not None
        message = pending.message
        last_error = (message.error if message is not None else None) or self._router.last_failure
        if self._abandon(pending):
            why = f"its deadline passed; last error: {last_error or 'no answer came'}"
            pending.result = OfferUnknown(OfferId(self.client, pending.sequence), why)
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
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._sweeper)
                for _ in range(self._config.messages_inflight_max):
                    nursery.start_soon(self._worker)
                task_status.started()
        finally:
            self._close()

    def _close(self) -> None:
        self._closed = NotSent("this client is closed")
        for pending in self._window:
            waiter = pending.waiter
            if pending.done or waiter is None:
                continue
            if self._abandon(pending):
                pending.result = OfferUnknown(
                    OfferId(self.client, pending.sequence), "the client was closed before the verdict arrived"
                )
            else:
                pending.result = NotSent("the client was closed before the offer was submitted")
            self._count_down(waiter)
        for event in self._unsettled.values():
            event.set()
        self._window.clear()
        self._queue.clear()

    def _wake_worker(self) -> None:
        if not self._waking and self._idle:
            self._waking = True
            self._idle.unpark()

    async def _worker(self) -> None:
        while True:
            while not self._has_next():
                await self._idle.park()
                self._waking = False
            await self._submit_message()

    def _has_next(self) -> bool:
        """Return whether a queued offer may be sent now, within the limits on bytes and ids in flight."""
        queue = self._queue
        while queue and queue[0].done:
            queue.popleft()
            self._queue_dead -= 1
        if not queue or not self._send_window.available_bytes:
            return False
        return queue[0].sequence < self.acked + FOLD_SESSION_WINDOW_OFFERS_MAX

    def _take(self, message: Message) -> None:
        """Move offers from the queue into ``message``, in order, up to the limits on a message's size."""
        queue, config = self._queue, self._config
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
        message.taken_bytes += size
        self._send_window.unanswered_bytes += size
        if queue:
            self._wake_worker()

    async def _submit_message(self) -> None:
        """Submit one message, retrying until each of its offers has a result or was dropped. It is filled
        when first sent, so messages leave in queue order, and offers pile up while the leader is unknown."""
        whole = Message([])
        todo = [whole]
        while todo:
            message = todo.pop()
            if message.tries and all(pending.done for pending in message.offers):
                continue
            if message.tries:
                self._counters.resubmissions += 1
            message.tries += 1
            usual_s = self._router.fleet.response_timeout_s(self._config.attempt_timeout_s)
            timeout_s = max(self._send_window.timeout_s(usual_s), usual_s * 2 ** min(message.timeouts, 2))
            if message.tries > TRIES_UNPACED_MAX:
                # The router paces the search for a leader; this paces a leader that fails quickly.
                await trio.sleep(self._config.backoff_max_s * self._router.rng.uniform(0.5, 1.0))
            try:
                verdicts = await self._router.at_leader(self._sending(message), timeout_s)
            except _NothingToSend:
                pass
            except OfferInvalid as error:
                todo.extend(self._handle_invalid(message, error))
            except WrongCluster as error:
                if not message.offers:  # the read of the base already failed
                    self._take(message)
                self._refuse_all(message, error)
            except SpaceFull as error:
                # Deletes are still accepted: bisect to find the offers that are refused.
                if len(message.sent) == 1:
                    self._refuse_all(message, error)
                else:
                    todo.extend(self._bisect(message))
            except PermissionDenied as error:
                if not message.offers:
                    self._take(message)
                if len(message.sent) > 1:  # bisect, so that permitted offers in the batch still succeed
                    todo.extend(self._bisect(message))
                else:
                    self._refuse_all(message, error)
            except Overloaded as error:
                message.error = error
                self._counters.overloads += 1
                todo.extend(await self._handle_overload(message, error))
            except Unavailable as error:
                if isinstance(error, AttemptTimeout):
                    message.timeouts += 1
                    self._send_window.note_timeout()
                if not (isinstance(error, NotLeader) and error.leader and message.timeouts):
                    message.error = error  # a mere redirect would hide the timeout
                todo.append(message)
            except JournalError as error:  # a correct node never returns this for a submit
                log.warning("submit failed: %s", error)
                self._refuse_all(message, error)
                if not message.offers:  # it failed before anything was taken from the queue
                    await trio.sleep(self._config.backoff_max_s)
            else:
                todo.extend(self._handle_verdicts(message, verdicts))
        self._send_window.unanswered_bytes -= whole.taken_bytes

    def _sending(self, message: Message) -> Callable[[Connection], Any]:
        """Return a call that makes one attempt to send ``message``. It is encoded anew for each attempt."""

        async def send(connection: Connection) -> list[Verdict]:
            await self._learn_base(connection, message)
            if not message.offers:
                self._take(message)
            message.sent = [pending for pending in message.offers if not pending.done]
            if not message.sent:
                raise _NothingToSend
            packed = [
                pending.packed if pending.waiter is not None else self._withdrawal(pending)
                for pending in message.sent
            ]
            assert message.base is not None
            data = pack_batch(self.client, self.acked, message.base, packed)
            self._counters.messages += 1
            self._counters.offers += len(packed)
            message.in_flight = True
            sent_at, load_bytes = trio.current_time(), self._send_window.unanswered_bytes
            try:
                verdicts = await connection.submit(data)
                if len(verdicts) != len(packed):
                    raise Unavailable(
                        f"{connection.endpoint} answered {len(packed)} offers with {len(verdicts)} verdicts"
                    )
                if not message.may_be_applied:  # else the response may be an earlier attempt's work
                    self._send_window.note_response(trio.current_time() - sent_at, load_bytes, len(packed[0]))
                return verdicts
            except (NotLeader, NotSent, Overloaded, OfferInvalid, PermissionDenied, SpaceFull, WrongCluster):
                raise  # ``Connection`` guarantees that this attempt had no effect
            except BaseException:
                message.may_be_applied = True
                raise
            finally:
                message.in_flight = False

        return send

    def _withdrawal(self, pending: Pending) -> bytes:
        return pack_offer(pending.sequence, WITHDRAWN)

    async def _learn_base(self, connection: Connection, message: Message) -> None:
        """Set a new batch's ``base`` to a revision from before its first attempt. If the journal evicts this
        client's deduplication state, ``base`` tells it whether the offers may have been applied already."""
        if message.base is not None:
            return
        if message.renewals or (self._router.seen == 0 and not self._has_base):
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
        message.base = self._router.seen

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
        self._remember(pending.sequence, EXPIRED)
        self._deliver(pending, OfferUnknown(OfferId(self.client, pending.sequence), why))

    async def _handle_overload(self, message: Message, error: Overloaded) -> list[Message]:
        delay = max(error.retry_after_ms / 1000, self._config.backoff_min_s) * 2 ** min(message.overloads, 8)
        message.overloads += 1
        await trio.sleep(min(delay, self._config.overload_delay_max_s) * self._router.rng.uniform(1.0, 1.5))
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
