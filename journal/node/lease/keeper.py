"""Leases at the leader: renewed without journal writes, and expired by an offer."""

from collections import ChainMap, Counter
from collections.abc import Callable, Container, Sequence

from journal.errors import JournalError, LeaseNotFound, Overloaded, Unavailable
from journal.intake.admission import Admission
from journal.intake.gate import unpack_batch
from journal.intake.read_barriers import ReadReply
from journal.model.lease_pause import INHERITED
from journal.node.config import Environment
from journal.node.lease.clock import IsRevoked, LeaseClock
from journal.node.membership.leader_state import LeaderState
from journal.node.requests.leader_calls import EXPIRING, NOT_FOUND
from journal.offers import LeaseRevoke, Offer, Verdict, pack_nameless
from journal.paxos.core import Paxos
from journal.space import Space
from journal.types import Revision, Slot


class LeaseKeeper:
    """Serves lease renewals and proposes expiries. ``lease.clock`` explains why no lease expires early."""

    def __init__(
        self,
        env: Environment,
        core: Paxos,
        space: Space,
        leader_state: LeaderState,
        admission: Admission,
        is_revoked: IsRevoked,
    ) -> None:
        self._leases = LeaseClock(env.config.limits.lease_looks_max, is_revoked)
        self._is_revoked = is_revoked
        self._is_expiry_in_flight = False
        """True while a batch of expiries is in flight; the next batch waits for it."""
        self.is_taking_over = False
        """True if this node leads but has not started the lease clock yet."""
        self._inherited_slot: Slot | None = None
        """The last slot that may hold an entry proposed by an earlier leader. None: not known yet."""
        self._core = core
        self._space = space
        self._leader_state = leader_state
        self._admission = admission
        self._renewing = Counter[int]()
        """Number of pending keep-alives per lease."""
        self._limits = env.config.limits
        self._clock = env.clock
        self._counters = env.counters
        self._logger = env.log

    def lead(self, now: float) -> None:
        """Take over the leases on election; each gets a full TTL."""
        self.is_taking_over, self._inherited_slot = True, None
        self.take_over(now)

    def follow(self) -> None:
        self.is_taking_over = False
        self._leases.follow()

    def tick(self, now: float) -> None:
        """Expire overdue leases, one batch at a time."""
        self.take_over(now)
        self._leases.tick(self._space.leases, now)
        self._expire_batch()

    def note_deferred(self) -> None:
        """Record that this node asked a client to connect later, which may extend a new leader's grace."""
        self._leases.note_client_delayed(self._clock.now())

    def take_over(self, now: float) -> None:
        """Start timing leases once earlier leaders' entries are folded: later grants are this leader's."""
        if self.is_taking_over and self._has_folded_inherited():
            self.is_taking_over = False
            self._leases.lead(now, self._space.leases)

    def _has_folded_inherited(self) -> bool:
        """Return whether all earlier leaders' entries are folded. Any of them may reuse a lease id."""
        if self._inherited_slot is None and self._core.is_recovered:
            self._inherited_slot = self._core.chosen
        return self._inherited_slot is not None and self._space.applied >= self._inherited_slot

    def keep_alive(
        self,
        lease: int,
        read_barrier: Callable[[ReadReply], None],
        reply: Callable[[int | JournalError], None],
        *,
        renew: bool = True,
    ) -> None:
        """Implement ``Node.keep_alive``, or ``Node.lease_left`` without ``renew``. The reply waits for
        ``read_barrier``, which confirms that this node was still leader after the call arrived."""
        if not self._leader_state.leads:
            raise self._leader_state.leader_error()

        def confirmed(result: Revision | JournalError) -> None:
            if renew:
                self._note_waiting(lease, -1)
            if isinstance(result, JournalError):
                reply(result)
                return
            grant = self._space.leases.get(lease)
            if grant is None or (renew and grant.granted_revision == INHERITED):
                reply(LeaseNotFound(lease))
            elif not self._leader_state.leads:
                reply(self._leader_state.leader_error())
            elif not renew:
                reply(self._leases.left_ms(lease, grant, self._clock.now()))
            elif self._leases.is_expiring(lease):
                reply(Unavailable(f"lease {lease} is expiring"))
            else:
                self._leases.renew(lease, grant, self._clock.now())
                reply(grant.ttl_ms)

        if renew and (grant := self._space.leases.get(lease)) and grant.granted_revision != INHERITED:
            self._leases.renew(lease, grant, self._clock.now())  # even if the barrier is overloaded
        read_barrier(confirmed)
        if renew:
            self._note_waiting(lease, 1)

    def keep_all_alive(
        self,
        leases: Sequence[int],
        read_barrier: Callable[[ReadReply], None],
        reply: Callable[[list[int] | JournalError], None],
    ) -> None:
        """Run ``keep_alive`` for each lease, with one shared read barrier."""
        waiting: list[ReadReply] = []
        ttls_ms: list[int] = []

        def note(result: int | JournalError) -> None:
            failure = NOT_FOUND if isinstance(result, LeaseNotFound) else EXPIRING
            ttls_ms.append(result if isinstance(result, int) else failure)

        def confirmed(result: Revision | JournalError) -> None:
            if not self._leader_state.leads:
                result = self._leader_state.leader_error()
            for confirm in waiting:
                confirm(result)
            reply(result if isinstance(result, JournalError) else ttls_ms)

        for lease in leases:
            self.keep_alive(lease, waiting.append, note)
        try:
            read_barrier(confirmed)
        except JournalError as error:
            confirmed(error)

    def _note_waiting(self, lease: int, more: int) -> None:
        self._renewing[lease] += more
        if not self._renewing[lease]:
            del self._renewing[lease]

    def _spared(self) -> Container[int]:
        """Return the leases that must not expire now, because a renewal or revocation is in progress.

        An expiry names only a lease id, not its grant. Queued behind a revocation, it could end a later
        grant of that id. Offers that arrive after the expiry are folded after it, so they are safe.
        """
        return ChainMap(self._renewing, self._admission.revoking)

    def _label(self, lease: int) -> str:
        is_revoked = self._is_revoked(lease, self._space.leases[lease].granted_revision)
        return f"lease {lease} {'of a revoked identity' if is_revoked else 'expired'}"

    def _expire_batch(self) -> None:
        """Submit a batch of lease expiries, unless one is in flight. After a leader change all leases may
        fall due at once. Revoking them together would block every node for seconds and cause another
        election, whose winner would start over. With small batches, progress survives a leader change."""
        limits = self._limits
        if self._is_expiry_in_flight:
            return
        leases = self._leases.take(
            self._space.leases,
            leases_max=min(limits.lease_ends_max, limits.batch_offers_max),
            keys_max=limits.lease_end_keys_max,
            spared=self._spared(),
        )
        if not leases:
            return
        offers = [Offer(mutations=(LeaseRevoke(lease),), label=self._label(lease)) for lease in leases]
        batch = unpack_batch(pack_nameless(offers, self._space.revision), limits)

        def folded(result: list[Verdict] | JournalError) -> None:
            self._is_expiry_in_flight = False
            for lease in leases:
                self._leases.settled(lease)
            if not isinstance(result, JournalError):
                ended = sum(isinstance(verdict, int) for verdict in result)
                self._counters.leases_expired += ended
                self._logger.info(
                    "lease.expired", lease=leases[0], more=len(leases) - 1, revision=self._space.revision
                )
                self._expire_batch()

        self._is_expiry_in_flight = True
        try:
            self._admission.submit(batch, folded)
        except Overloaded as error:
            folded(error)
