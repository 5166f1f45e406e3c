"""Runs a transaction's function until its outcome is final; see ``Journal.transact``.

A run that writes is validated by its offer, so its reads need no read barrier, and may even come from a
replica. A run that writes nothing, or raises, makes no offer. If it read without a barrier, a linearizable
read must confirm it, or it is repeated. A function therefore skips the barrier only if it wrote last time.

This runs in the application's task or thread, and waits only through its ``Caller``.
"""

import inspect
from collections.abc import Awaitable, Callable, Hashable, Set
from functools import partial
from types import CoroutineType
from typing import Any

import trio

from journal.client.errors import LeaseLost, OfferRejected, OfferUnknown
from journal.client.transactions import RETRIED, Transaction
from journal.client.turns import Turn
from journal.errors import InvalidRequest, JournalError, OfferInvalid, RevisionCompacted, Unavailable
from journal.offers import Expired, Offer, Reason, Rejected, Verdict
from journal.types import Revision
from journal.util.backoff import doubled_s
lazy from journal.client.caller import Caller
lazy from journal.client.replica import Replica
lazy from journal.client.router import Router

STALL_S = 1.0
"""A transaction stops waiting for its turn once its line has not moved for this long, plus twice the time
that its own function took."""
WRITERS_MAX = 1_024
"""Functions of which a client remembers that they wrote."""


class Transactor:
    """Runs the transactions of one client, for callers in any thread."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self._now = trio.lowlevel.current_clock().current_time
        self._writers: set[object] = set()

    async def transact[T](
        self,
        caller: Caller,
        function: Callable[[Transaction], Awaitable[T]],
        *,
        original: object,
        label: str,
        replica: Replica | None,
        timeout_s: float | None,
    ) -> T:
        """Run ``function``, which is or wraps the application's function ``original``."""
        if (
            replica is not None
            and getattr(getattr(replica, "_tail", None), "_router", None) is not self._router
        ):
            raise InvalidRequest("replica", "must be one that this client has opened")
        code, attempts_max = _code_of(original), self._router.config.conflict_attempts_max
        may_be_stale = replica is not None or code in self._writers
        contender = _Contender(caller, self._router)
        likely_keys: list[bytes] = []
        attempt = 0
        try:
            while True:
                attempt += 1
                is_last = attempt >= attempts_max  # it must end with a verdict of the journal's
                transaction = Transaction(
                    caller,
                    timeout_s,
                    label,
                    is_current=is_last or not may_be_stale,
                    replica=None if is_last else replica,
                    likely_keys=likely_keys,
                )
                began = self._now()
                try:
                    value = await _run(function, transaction)
                    if (offer := transaction.offer()) is None and transaction._expected:
                        await transaction._check_expected()
                except (Exception, SystemExit) as error:
                    self._writers.discard(code)
                    if await _is_final(transaction, error, is_last):
                        raise
                    may_be_stale = False
                else:
                    may_be_stale, run_s = offer is not None, self._now() - began
                    self._note_run(code, has_written=may_be_stale)
                    if offer is None:
                        if await transaction._confirm():
                            return value
                    else:
                        if contender.claim(transaction) or is_last:
                            receipt = await _commit(caller, transaction, offer, value, self._router, is_last)
                            if receipt is None:
                                return value
                            await contender.lose(transaction, receipt)
                        await contender.await_turn(run_s)
                self._router.counters.conflicts += 1
                replica, likely_keys = None, [*transaction._keys]
        except Unavailable, OfferUnknown:  # those behind it would fail too, but one after another
            contender.dissolve_lines()
            raise
        finally:
            contender.leave()

    def _note_run(self, code: object, *, has_written: bool) -> None:
        if not has_written:
            self._writers.discard(code)
        elif code not in self._writers:
            if len(self._writers) >= WRITERS_MAX:
                self._writers.clear()
            self._writers.add(code)


class _Contender:
    """One call of ``transact`` among its rivals: it takes turns with those of its own client, and backs off
    from the others."""

    __slots__ = ("_caller", "_rejections", "_router", "_turn")

    def __init__(self, caller: Caller, router: Router) -> None:
        self._caller = caller
        self._router = router
        self._turn: Turn | None = None
        self._rejections = 0

    def claim(self, transaction: Transaction) -> bool:
        """Return whether a run may submit its offer. A turn is kept if it covers any of the run's claims."""
        claims = transaction._claims().keys()
        if not claims or (self._turn is not None and not claims.isdisjoint(self._turn.claims)):
            return True
        return self._join(claims)

    async def lose(self, transaction: Transaction, receipt: Rejected) -> None:
        """Handle a conflict. Its key may be one that this client keeps busy, so claim that too, and from the
        second conflict on all keys that were read."""
        self._rejections += 1
        held = self._turn.claims if self._turn is not None else frozenset()
        if receipt.key and receipt.key not in held:
            read = transaction._keys if self._rejections > 1 else ()
            self._join(dict.fromkeys([*held, receipt.key, *read]).keys())
        # A rejection arrives just after the winner's commit, which is the best time to try again. So only
        # every second one is followed by the sleep that thins out the rivals.
        if self._rejections % 2 == 0:
            limit_s = doubled_s(0.001, self._rejections, self._router.config.backoff_max_s)
            _wake, wait = self._caller.signal(self._router.rng.uniform(0, limit_s))
            await wait()

    async def await_turn(self, run_s: float) -> None:
        if (turn := self._turn) is not None:
            turn.runs += 1
            if turn not in self._caller.turns:
                self._caller.turns.join(turn)
            await self._caller.turns.wait(turn, self._caller.signal, STALL_S + 2 * run_s)

    def dissolve_lines(self) -> None:
        if self._turn is not None:
            self._caller.turns.dissolve(self._turn)

    def leave(self) -> None:
        if self._turn is not None:
            self._caller.turns.leave(self._turn)

    def _join(self, claims: Set[Hashable]) -> bool:
        self.leave()
        self._turn = Turn(claims)
        return self._caller.turns.join(self._turn)


def _code_of(function: object) -> object:
    """Return what all closures and partial applications of one function have in common."""
    while isinstance(function, partial):
        function = function.func
    return getattr(function, "__code__", type(function))


async def _run[T](function: Callable[[Transaction], Awaitable[T]], transaction: Transaction) -> T:
    """Run the function once, and end its transaction. Raises ``TypeError`` for the wrong kind of function."""
    try:
        running = function(transaction)
        if type(running) is not CoroutineType and not inspect.isawaitable(running):
            raise TypeError("transact expected an async function, under trio and asyncio")
        value = await running
        await transaction._run_deferred()
    finally:
        transaction._end()
    if isinstance(value, CoroutineType):
        value.close()
        raise TypeError(
            "transact's function returned a coroutine, which would never run in the transaction:"
            " await it, or with journal.sync pass a plain function"
        )
    return value


async def _is_final(transaction: Transaction, error: BaseException, is_last: bool) -> bool:
    """Return whether the exception that ended a run goes to the caller. Otherwise the run is repeated."""
    failures = transaction._read_failures
    if not is_last and any(isinstance(failure, RevisionCompacted) for failure in failures):
        return False
    if isinstance(error, Unavailable | LeaseLost) and error in failures:  # a confirmation would fail too
        return True
    return await transaction._confirm()


async def _commit(
    caller: Caller, transaction: Transaction, offer: Offer, value: object, router: Router, is_last: bool
) -> Rejected | None:
    """Submit a run's offer. Return None if it was committed, or the reason to repeat the run."""
    timeout_s = transaction._timeout_s
    try:
        if transaction._ttls:
            transaction.revision = await caller.offer_expiring(offer, transaction._ttls, timeout_s)
        else:
            transaction.revision = await caller.offer(offer, timeout_s=timeout_s)
    except OfferUnknown as unknown:
        unknown._result_at = partial(_committed, transaction, value)
        raise
    except OfferRejected as rejected:
        if rejected.receipt.reason in RETRIED:
            if not is_last:
                return rejected.receipt
            router.counters.conflicts += 1
            rejected.add_note(
                f"transact gave up after conflict_attempts_max={router.config.conflict_attempts_max} runs."
                " A function also conflicts with the writes that it makes outside its transaction."
            )
            raise
        # Before the leader rejects an offer for another reason, it checks its keys, but maybe not its ranges.
        if not offer.ranges or await transaction._confirm():
            raise
        return rejected.receipt
    except OfferInvalid:
        if await transaction._confirm():
            raise
        return Rejected(Reason.READ, "reads")
    return None


def _committed(transaction: Transaction, value: object, revision: int) -> object:
    transaction.revision = Revision(revision)
    return value


async def resolve(
    unknown: OfferUnknown, client: bytes, outcome: Callable[..., Awaitable[Verdict | None]]
) -> Any:
    """Like ``Journal.resolve``, given a client's id and its ``outcome``."""
    if not isinstance(unknown, OfferUnknown) or unknown._settlement is None:
        raise InvalidRequest("unknown", "must be an OfferUnknown that a call of this process has raised")
    try:
        verdict = await outcome(unknown.id)
    except JournalError as error:  # it would be taken for "not committed"
        raise unknown from error
    if isinstance(verdict, Expired) or (verdict is None and unknown.id.client != client):
        raise unknown  # only its own client can ensure that an offer never commits
    if verdict is None or (unknown._result_at and isinstance(verdict, Rejected)):
        raise Unavailable(f"offer {unknown.id} was not committed, and never will be")
    if isinstance(verdict, Rejected):
        raise OfferRejected(verdict)
    return verdict if unknown._result_at is None else unknown._result_at(verdict)
