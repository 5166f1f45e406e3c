"""When leases end, as the leader sees it. PURE.

A lease itself is in the space: granted, bound and revoked by offers. Only its clock
is here, at the leader, so that keeping a lease alive costs no journal write. Three
rules keep that clock from ending a lease too early (too late is harmless):

* a new leader gives every lease a full term, because it knows no older clock, and more
  while their holders are still returning (``lease_grace``);
* a keep-alive counts from its answer, which is given only after a quorum has
  confirmed the leadership since it arrived (a read-index round, no disk), so a deposed
  leader cannot promise a term that its successor does not grant;
* time in which this process did not run (paused, or its loop stuck) is not counted:
  the keep-alives of that time sit unread in the sockets. A slow disk stops neither
  this clock nor the keep-alives, as no write stands in their way. Nor does a long fold,
  unless it may end the lease; and no lease expires while a keep-alive of it waits.

Expiry is itself an offer, ``LeaseRevoke``; until it is folded the lease lives.

There may be very many leases, and after a change of leader all of them may be over at
the same moment. So no call here looks at all of them: a tick goes a bounded way round
them, and what is over waits, and may be renewed still, until ``take`` gives it out in
portions.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Protocol

from journal.node.lease_grace import Grace

STALL_S = 0.5
"""A tick that comes this much later than the last one shows that the process stood still."""
ROUND_S, LOOKS_MIN = 1.0, 100
"""Many leases are looked at once in about so long, however often a busy node ticks."""


class LeaseTerm(Protocol):
    """What is needed of ``journal.space``'s lease record."""

    @property
    def ttl_ms(self) -> int: ...

    @property
    def keys(self) -> Collection[bytes]: ...


class LeaseClock:
    """The deadlines of all leases, while this node leads; empty otherwise."""

    def __init__(self, looks_max: int) -> None:
        """``looks_max``: leases that one tick looks at."""
        self._looks_max = looks_max
        self._deadlines: dict[int, tuple[LeaseTerm, float]] = {}
        """Of which grant, as an id may be granted again; and by a clock that stands still when the process
        does: ``now`` less ``_stood``."""
        self._over: dict[int, LeaseTerm] = {}
        """The grants that were found past their deadline, in that order, and not renewed since."""
        self._expiring: set[int] = set()
        self._round: Iterator[int] = iter(())
        self._ticked: float | None = None
        self._stood = 0.0
        self._grace = Grace()

    def lead(self, now: float, inherited: Iterable[int] = ()) -> None:
        """Start to lead: every lease gets a full term, from when a tick first meets it."""
        self.follow()
        self._grace = Grace(now - self._stood, inherited)
        self._ticked = now

    def follow(self) -> None:
        self._deadlines.clear()
        self._over.clear()
        self._expiring.clear()
        self._round = iter(())
        self._ticked = None
        self._grace = Grace()

    def note_held_up(self, now: float) -> None:
        """Note that a client, which may hold a lease, has to wait for a connection."""
        self._grace.note_held_up(now - self._stood)

    def is_expiring(self, lease: int) -> bool:
        return lease in self._expiring

    def renew(self, lease: int, term: LeaseTerm, since: float) -> None:
        """Give ``lease`` a term from ``since``; never shortens what it has."""
        if lease in self._expiring:
            return
        self._grace.note_renewal(lease, term.ttl_ms / 1000, since - self._stood)
        deadline = since - self._stood + term.ttl_ms / 1000
        known = self._deadlines.get(lease)
        if known is None or known[0] is not term or known[1] < deadline:
            self._deadlines[lease] = term, deadline
        self._over.pop(lease, None)

    def left_ms(self, lease: int, term: LeaseTerm, now: float) -> int:
        """Return what is left of a term. One that no tick has met yet is whole."""
        known = self._deadlines.get(lease)
        if known is None or known[0] is not term:
            return term.ttl_ms
        deadline = max(known[1], self._grace.ends_at(term.ttl_ms / 1000))
        return max(0, round((deadline - (now - self._stood)) * 1000))

    def settled(self, lease: int) -> None:
        """Its expiry was folded, or it could not be proposed: then it is met again."""
        self._expiring.discard(lease)

    def tick(self, leases: Mapping[int, LeaseTerm], now: float) -> None:
        """Go on round the leases, and note whose term is over."""
        if self._ticked is None:
            return
        stalled = now - self._ticked
        self._ticked = now
        if stalled > STALL_S:
            self._stood += stalled
        lived = now - self._stood
        looks_max = min(
            self._looks_max, LOOKS_MIN + int((len(leases) + len(self._deadlines)) * stalled / ROUND_S)
        )
        looks = self._look(leases, lived, looks_max)
        if looks < looks_max:
            # The next round: all that live, then all that are known, for those of them that are gone.
            self._round = chain(list(leases), list(self._deadlines))
            self._look(leases, lived, looks_max - looks)

    def _look(self, leases: Mapping[int, LeaseTerm], lived: float, looks_max: int) -> int:
        """Look at the next ones; return how many there were."""
        deadlines, looks = self._deadlines, 0
        for lease in islice(self._round, looks_max):
            looks += 1
            term, known = leases.get(lease), deadlines.get(lease)
            if term is None:
                deadlines.pop(lease, None)
            elif known is None or known[0] is not term:
                deadlines[lease] = term, lived + term.ttl_ms / 1000
            elif known[1] <= lived and lease not in self._expiring and not self._is_put_off(term, lived):
                self._over[lease] = term
        return looks

    def _is_put_off(self, term: LeaseTerm, lived: float) -> bool:
        return lived < self._grace.ends_at(term.ttl_ms / 1000)

    def take(
        self, leases: Mapping[int, LeaseTerm], *, leases_max: int, keys_max: int, spared: Container[int] = ()
    ) -> list[int]:
        """Return what is to end now: at most so many leases with so many keys together, but one whatever it
        has. Each is *expiring* then, until ``settled``, and cannot be renewed."""
        taken: list[int] = []
        keys = 0
        while self._over and len(taken) < leases_max:
            lease = next(iter(self._over))
            term = leases.get(lease)
            if term is not None and self._is_same_grant(lease, term) and lease not in spared:
                keys += len(term.keys)
                if taken and keys > keys_max:
                    break
                taken.append(lease)
            del self._over[lease]
        self._expiring.update(taken)
        return taken

    def _is_same_grant(self, lease: int, term: LeaseTerm) -> bool:
        """Say whether ``term`` is the grant that ran out. Its id may be granted again before ``take``."""
        return self._over[lease] is term
