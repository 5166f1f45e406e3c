"""Keeps applications from pushing other clients out of the fold's table of sessions. PURE.

The fold evicts the longest idle session when it has too many, or too many bytes of verdicts. Its client must
then read a newer base before it offers again, and cannot learn the outcome of an offer that it has to retry.
So the leader limits the applications' *active* clients, and the bytes of their sessions, to a part of the
table. Then applications evict no session that has been idle for less than ``ACTIVE_S``.

The fold's limit counts about 25 bytes for a batch of one offer, which takes 400 in memory. So an application
that leaves many batches unacknowledged loses its own old verdicts: the leader raises ``acked`` in its batch.
Their ids are then ``Expired``, and still never applied twice.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable
from math import inf
from typing import Final

from journal.errors import JournalError, Overloaded
from journal.intake.parties import Holdings
from journal.intake.proposals import Reply
from journal.limits import FOLD_SESSION_BYTES_MAX, FOLD_SESSIONS_MAX, KEY_BYTES_MAX
from journal.node.config import Environment
from journal.offer_parts import RANGES, SEQUENCE
from journal.offers import RawBatch, Verdict, pack_raw_offers
from journal.security.policy import Caller
from journal.space import Space
from journal.space.sessions import Session
from journal.space.work import UNKNOWN

ACTIVE_S: Final = 5.0
"""A client is active while it waits for a verdict, and for this long afterwards. A retry comes sooner."""
CLIENTS_MAX: Final = FOLD_SESSIONS_MAX * 4 // 5
VERDICT_BYTES_MAX: Final = FOLD_SESSION_BYTES_MAX * 3 // 4
"""Limits on all applications' active clients, and on the verdicts that those have or may get."""
RECEIPT_BYTES: Final = 256
"""The most that a verdict takes beyond what it quotes: a key, a field and a member."""
UNACKNOWLEDGED_BATCHES_MAX: Final = 40_000
"""If an application's sessions hold more, each of its clients may leave only a few unacknowledged."""
FEW_BATCHES, FEW_BYTES = 24, 1024 * 1024
"""The leader never drops the verdicts of a session that holds less than both."""
SURVEY_INTERVAL_S: Final = 1.0
RETRY_AFTER_MS: Final = 100


class _Client:
    __slots__ = ("batches", "stored_bytes", "who")

    def __init__(self, who: str) -> None:
        self.who = who
        self.batches = 0
        """Its unanswered batches."""
        self.stored_bytes = 0
        """The size of its session."""


class ActiveClients:
    """The applications' clients that have offered lately, at the leader."""

    def __init__(
        self, env: Environment, space: Space, submit: Callable[[RawBatch, Reply, Caller], None]
    ) -> None:
        self._clock = env.clock
        self._batch_bytes_max = env.config.limits.batch_bytes_max
        self._space = space
        self._submit = submit
        self._active: dict[bytes, _Client] = {}
        self._idle_since = OrderedDict[bytes, float]()
        self._clients_held, self._bytes_held = Holdings(), Holdings()
        self._bytes = 0
        self._batches_by_owner = Counter[bytes]()
        self._survey_due_at = -inf

    def admit(self, batch: RawBatch, reply: Reply, caller: Caller) -> None:
        """Submit an application's batch, if its session may be used. Raises ``Overloaded``."""
        assert caller.identity is not None
        who, session = caller.identity.short, self._space.session_table.get(batch.client)
        if not batch.client or (session is not None and _is_decided(batch, session)):
            self._submit(batch, reply, caller)  # it changes no session
            return
        self._drop_idle()
        client = self._active.get(batch.client) or _Client(who)
        is_new = batch.client not in self._active
        if is_new and not self._clients_held.may_leave(who, CLIENTS_MAX - len(self._active) - 1):
            raise Overloaded("application_clients_max", CLIENTS_MAX, RETRY_AFTER_MS)
        expected_bytes = _verdict_bytes(batch)
        batch, stored_bytes = self._fitted(batch, client, session, expected_bytes)
        if is_new:
            self._active[batch.client] = client
            self._clients_held.take(who, 1)
        self._idle_since.pop(batch.client, None)
        client.batches += 1
        self._note_bytes(client, stored_bytes, expected_bytes)

        def answered(result: list[Verdict] | JournalError) -> None:
            self._release(batch.client, expected_bytes)
            reply(result)

        try:
            self._submit(batch, answered, caller)
        except JournalError:
            self._release(batch.client, expected_bytes)
            raise

    def _fitted(
        self, batch: RawBatch, client: _Client, session: Session | None, expected_bytes: int
    ) -> tuple[RawBatch, int]:
        """Return the batch to submit, and the bytes of earlier verdicts that its session then keeps."""
        stored_bytes, batches = (0, 0) if session is None else (session.size, len(session.chunks))
        is_hoarding = batches + client.batches >= FEW_BATCHES and self._has_many_batches(client.who)
        if not is_hoarding and self._has_room(client, stored_bytes + expected_bytes):
            return batch, stored_bytes
        first = batch.offers[0][SEQUENCE]
        if session and first > session.last and not client.batches and self._has_room(client, expected_bytes):
            if batch.acked > session.last:
                return batch, 0
            if is_hoarding or stored_bytes >= FEW_BYTES:
                acknowledging = batch._replace(acked=first)
                if len(data := pack_raw_offers(acknowledging, batch.offers)) <= self._batch_bytes_max:
                    return acknowledging._replace(data=data), 0
        if is_hoarding:
            raise Overloaded("unacknowledged_batches_max", UNACKNOWLEDGED_BATCHES_MAX, RETRY_AFTER_MS)
        raise Overloaded("application_verdict_bytes_max", VERDICT_BYTES_MAX, RETRY_AFTER_MS)

    def _has_room(self, client: _Client, size: int) -> bool:
        """Return whether ``size`` bytes fit in place of the client's stored ones."""
        more = size - client.stored_bytes
        return more <= 0 or self._bytes_held.may_leave(client.who, VERDICT_BYTES_MAX - self._bytes - more)

    def _has_many_batches(self, who: str) -> bool:
        if (now := self._clock.now()) >= self._survey_due_at:
            self._survey_due_at = now + SURVEY_INTERVAL_S
            self._batches_by_owner = Counter()
            for client, session in self._space.session_table.items():
                self._batches_by_owner[client.partition(b":")[0]] += len(session.chunks)
        return self._batches_by_owner[who.encode()] > UNACKNOWLEDGED_BATCHES_MAX

    def _note_bytes(self, client: _Client, stored_bytes: int, more_expected_bytes: int) -> None:
        more = stored_bytes - client.stored_bytes + more_expected_bytes
        client.stored_bytes = stored_bytes
        self._bytes += more
        self._bytes_held.give_back(client.who, -more)

    def _release(self, client_id: bytes, expected_bytes: int) -> None:
        client, session = self._active[client_id], self._space.session_table.get(client_id)
        self._note_bytes(client, 0 if session is None else session.size, -expected_bytes)
        client.batches -= 1
        if not client.batches:
            self._idle_since[client_id] = self._clock.now()

    def _drop_idle(self) -> None:
        idle_since, oldest = self._idle_since, self._clock.now() - ACTIVE_S
        while idle_since and next(iter(idle_since.values())) <= oldest:
            client = self._active.pop(idle_since.popitem(last=False)[0])
            self._note_bytes(client, 0, 0)
            self._clients_held.give_back(client.who, 1)


def _is_decided(batch: RawBatch, session: Session) -> bool:
    return batch.offers[-1][SEQUENCE] <= session.last and all(
        session.find(offer[SEQUENCE]) is not None for offer in batch.offers
    )


def _verdict_bytes(batch: RawBatch) -> int:
    """Return the most that a batch's verdicts take. Only a range's receipt quotes what its offer does not."""
    count = len(batch.offers)
    with_ranges = sum(bool(offer[RANGES]) for offer in batch.offers) if batch.work >= UNKNOWN else 0
    quoted_bytes = min(len(batch.data), count * 2 * KEY_BYTES_MAX) + with_ranges * KEY_BYTES_MAX
    return count * RECEIPT_BYTES + quoted_bytes
