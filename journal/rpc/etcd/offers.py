"""Submission of offers on behalf of etcd's clients, which have no offer ids, so this node assigns them.

The node can thus resend an offer after a leader change, and it still takes effect once. Callers with the
same certificate share a client id, and their offers from one loop iteration share a batch. The leader
keeps one id's offers in order, so those that may be slow go under other ids, and hold up no small write.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from random import SystemRandom
from typing import Final, NamedTuple
from zlib import crc32

from journal.errors import JournalError, OfferInvalid, Overloaded, PermissionDenied, SpaceFull, Unavailable
from journal.intake.compares import DEFERRED_AT
from journal.intake.proposals import Reply
from journal.limits import FOLD_SESSION_WINDOW_OFFERS_MAX
from journal.offers import WITHDRAWN, DeleteRange, LeaseRevoke, Offer, Put, Verdict, pack_batch, pack_offer
from journal.rpc.errors import NEVER_PROPOSED
from journal.rpc.etcd.doubts import WHEN_IN_DOUBT
from journal.rpc.server.edge import Edge
from journal.security.policy import Caller

SESSIONS_MAX: Final = 256
"""Limit on sessions for etcd callers. The least recently used is dropped; its caller later gets a new one."""
BATCH_OFFERS_MAX: Final = 256
BATCH_BYTES: Final = 256 * 1024
LARGE_VALUES_BYTES: Final = 4096
WITHDRAW_AGAIN_S: Final = 0.2
MUTATIONS_FEW: Final = 16
ANONYMOUS_IDS: Final = 16
"""The ids for anonymous callers' offers that may be much work. Their connections are spread over these."""

_RANDOM: Final = SystemRandom()


class _Waiting(NamedTuple):
    sequence: int
    packed: bytes
    verdict: asyncio.Future[Verdict | JournalError]
    when_in_doubt: Callable[[], None] | None


class _Session:
    """One client id that this node uses for an etcd caller, with its sequence numbers and its next batch."""

    def __init__(self, edge: Edge, caller: Caller) -> None:
        self._edge = edge
        self._caller = caller
        identity = caller.identity
        self._client = identity.new_client(_RANDOM) if identity else b"etcd-%032x" % _RANDOM.getrandbits(128)
        self._next = 1
        self._unanswered: OrderedDict[int, None] = OrderedDict()
        self._batch: list[_Waiting] = []
        self._batch_bytes = 0
        self._has_company = True
        """False if the last batch had one offer, so that the next is not worth waiting for a second."""

    @property
    def _acked(self) -> int:
        return next(iter(self._unanswered), self._next)

    @property
    def is_exhausted(self) -> bool:
        """True if the oldest unanswered offer is a full deduplication window behind the next sequence."""
        return self._next - self._acked >= FOLD_SESSION_WINDOW_OFFERS_MAX

    def add(self, offer: Offer, caller: Caller) -> asyncio.Future[Verdict | JournalError]:
        loop = self._edge.loop
        waiting = _Waiting(
            self._next, pack_offer(self._next, offer), loop.create_future(), WHEN_IN_DOUBT.get()
        )
        is_alone = offer.at == DEFERRED_AT or not (self._has_company or self._unanswered)
        self._unanswered[self._next] = None
        self._next += 1
        if (
            is_alone
            or self._batch_bytes + len(waiting.packed) > BATCH_BYTES
            or len(self._batch) >= BATCH_OFFERS_MAX
        ):
            self._flush()
        if not self._batch:
            self._caller = caller
            if not is_alone:
                loop.call_soon(self._flush)
        self._batch.append(waiting)
        self._batch_bytes += len(waiting.packed)
        if is_alone:
            self._flush()
        return waiting.verdict

    def _flush(self) -> None:
        batch, self._batch, self._batch_bytes = self._batch, [], 0
        if batch:
            self._has_company = len(batch) > 1
            self._submit(batch, self._edge.node.space.revision, self._caller)

    def _submit(self, batch: list[_Waiting], base: int, caller: Caller) -> None:
        def replied(result: list[Verdict] | JournalError) -> None:
            if isinstance(result, OfferInvalid | PermissionDenied | SpaceFull) and len(batch) > 1:
                for waiting in batch:  # retry singly, so that one bad offer does not fail other callers'
                    self._edge.loop.call_soon(self._submit, [waiting], base, caller)
                return
            for index, waiting in enumerate(batch):
                if waiting.when_in_doubt is not None and not isinstance(result, list | NEVER_PROPOSED):
                    waiting.when_in_doubt()
                    self._edge.loop.call_soon(self._withdraw, waiting, base, caller)
                    continue
                del self._unanswered[waiting.sequence]
                if not waiting.verdict.done():  # done: the call was cancelled
                    waiting.verdict.set_result(result[index] if isinstance(result, list) else result)

        self._send([waiting.packed for waiting in batch], base, caller, replied)

    def _withdraw(self, waiting: _Waiting, base: int, caller: Caller) -> None:
        """Use up the id of an offer whose outcome is unknown, or learn at which revision it committed."""

        def replied(result: list[Verdict] | JournalError) -> None:
            if isinstance(result, Unavailable | Overloaded | SpaceFull) and not self._edge.closing.done():
                self._edge.loop.call_later(WITHDRAW_AGAIN_S, self._withdraw, waiting, base, caller)
                return
            del self._unanswered[waiting.sequence]
            if not waiting.verdict.done():
                verdict = result[0] if isinstance(result, list) else result
                waiting.verdict.set_result(
                    verdict if type(verdict) is int else Unavailable("it was withdrawn")
                )

        self._send([pack_offer(waiting.sequence, WITHDRAWN)], base, caller, replied)

    def _send(self, offers: list[bytes], base: int, caller: Caller, reply: Reply) -> None:
        try:
            self._edge.node.submit(
                pack_batch(self._client, self._acked, base, offers), reply, caller, forward=True
            )
        except JournalError as error:
            reply(error)


def _lane_of(offer: Offer, caller: Caller) -> int:
    """Return which of the caller's ids an offer gets: 0 if it is small, 1 if its values are large."""
    size, may_be_slow = 0, bool(offer.ranges) or len(offer.mutations) > MUTATIONS_FEW
    for mutation in offer.mutations:
        if type(mutation) is Put:
            size += len(mutation.value)
        elif isinstance(mutation, DeleteRange | LeaseRevoke):
            may_be_slow = True
    if may_be_slow:
        return 2 + (0 if caller.identity else crc32(caller.address.encode()) % ANONYMOUS_IDS)
    return int(size >= LARGE_VALUES_BYTES)


class Offers:
    """The sessions under which one node submits its etcd clients' offers."""

    def __init__(self, edge: Edge) -> None:
        self._edge = edge
        self._sessions: OrderedDict[object, _Session] = OrderedDict()

    async def submit(self, offer: Offer, caller: Caller) -> Verdict:
        """Submit an offer; return its verdict once this node has applied it. Raises as ``Node.submit``."""
        name = caller.identity, caller.serial, caller.is_tls, _lane_of(offer, caller)
        session = self._sessions.get(name)
        if session is None or session.is_exhausted:
            session = self._sessions[name] = _Session(self._edge, caller)
        self._sessions.move_to_end(name)
        if len(self._sessions) > SESSIONS_MAX:
            self._sessions.popitem(last=False)
        verdict = await session.add(offer, caller)
        if isinstance(verdict, JournalError):
            raise verdict
        return verdict
