"""Batches many clients' lease renewals, so that the leader handles only a few calls a second. PURE.

Like any keep-alive, a renewal is answered only after the leader has confirmed it, so batching uses up some of
the TTL but does not affect safety. The response also shows that this node reaches a leader and that its fold
is not stuck. That is why a quiet client (``ClientConfig.is_quiet``) needs no other liveness check.
"""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import NamedTuple

from journal.errors import JournalError, LeaseNotFound, NotLeader, Overloaded, Unavailable
from journal.node.fold.folding import Folding
from journal.node.requests.forwarding import Serve
from journal.node.requests.leader_calls import EXPIRING, NOT_FOUND, Call, Kind
from journal.paxos.config import Role
from journal.paxos.core import Paxos
from journal.space import Space
from journal.types import Slot

BATCH_INTERVAL_S = 1.0
"""Minimum interval between batches of lease renewals. With few clients, a renewal seldom waits."""
GATHERED_TTL_MS_MIN = 9_000
"""Renewals of leases with a shorter TTL than this are sent to the leader at once, not batched."""
LEADER_WAIT_S = 2.0
"""How long a renewal waits for a leader. Otherwise every election would make all clients switch nodes."""
RETRY_S = 0.1
STUCK_S = 5.0
BATCH_MAX, WAITING_MAX = 2_000, 65_536

Reply = Callable[[int | JournalError], None]


class _Renewal(NamedTuple):
    lease: int
    reply: Reply
    taken_at: float


class Renewals:
    """Lease renewals that a node sends to the leader in batches. Every reply is called exactly once."""

    def __init__(self, core: Paxos, space: Space, folding: Folding, now: Callable[[], float]) -> None:
        self.due_at = inf
        """Time at which ``send_batches`` should next be called."""
        self._core, self._space, self._folding, self._now = core, space, folding, now
        self._unsent: list[_Renewal] = []
        self._unanswered, self._sent_at = 0, -inf
        self._behind: tuple[Slot, float] | None = None
        """A chosen slot that is not folded yet, and the time when that was noticed."""

    def add(self, lease: int, reply: Reply) -> None:
        """Queue a renewal. Raises ``Overloaded``, or ``Unavailable`` if this node's fold is stuck."""
        now = self._now()
        if self._unanswered >= WAITING_MAX:
            raise Overloaded("renewals_max", WAITING_MAX, 1_000)
        if self._is_stuck(now):
            raise Unavailable(f"this node is more than {STUCK_S:g} s behind, at slot {self._space.applied}")
        grant = self._space.leases.get(lease)
        may_wait = grant is not None and grant.ttl_ms >= GATHERED_TTL_MS_MIN
        self.due_at = min(self.due_at, max(now, self._sent_at + BATCH_INTERVAL_S) if may_wait else now)
        self._unsent.append(_Renewal(lease, reply, now))
        self._unanswered += 1

    def _is_stuck(self, now: float) -> bool:
        core, applied = self._core, self._space.applied
        # A long fold takes as long at every other node.
        if core.role is Role.LEADER or applied >= core.known_chosen or self._folding.is_long:
            self._behind = None
        elif self._behind is None or self._behind[0] <= applied:
            self._behind = core.known_chosen, now
        return self._behind is not None and now - self._behind[1] >= STUCK_S

    def send_batches(self, at_leader: Serve) -> None:
        unsent, self._unsent, self.due_at = self._unsent, [], inf
        self._sent_at = self._now()
        for start in range(0, len(unsent), BATCH_MAX):
            batch = unsent[start : start + BATCH_MAX]
            leases = [renewal.lease for renewal in batch]
            try:
                at_leader(Call(Kind.KEEP_ALIVES, leases, partial(self._answer, batch)))
            except JournalError as error:
                self._answer(batch, error)

    def _answer(self, batch: list[_Renewal], result: list[int] | JournalError) -> None:
        if isinstance(result, list) and len(result) != len(batch):
            result = Unavailable(f"the leader answered {len(batch)} renewals with {len(result)} results")
        if isinstance(result, list):
            for renewal, ttl_ms in zip(batch, result, strict=True):
                self._finish(renewal, _outcome(renewal.lease, ttl_ms))
            return
        now, is_election = self._now(), isinstance(result, NotLeader) and result.endpoint is None
        for renewal in batch:
            if is_election and now < renewal.taken_at + LEADER_WAIT_S:
                self._unsent.append(renewal)
                self.due_at = min(self.due_at, now + RETRY_S)
            else:
                self._finish(renewal, result)

    def fail(self, error: JournalError) -> None:
        """Fail all unsent renewals because this node is stopping."""
        unsent, self._unsent, self.due_at = self._unsent, [], inf
        for renewal in unsent:
            self._finish(renewal, error)

    def _finish(self, renewal: _Renewal, result: int | JournalError) -> None:
        self._unanswered -= 1
        renewal.reply(result)


def _outcome(lease: int, ttl_ms: int) -> int | JournalError:
    if ttl_ms == NOT_FOUND:
        return LeaseNotFound(lease)
    return Unavailable(f"lease {lease} is expiring") if ttl_ms == EXPIRING else ttl_ms
