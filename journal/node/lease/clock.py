"""The leader's lease deadlines, and why a lease cannot expire early. PURE.

A lease is replicated state: offers grant it, attach keys to it and revoke it. Only its deadline is kept here,
in the leader's memory, so a renewal costs no journal write. Late expiry is harmless; three rules prevent
early expiry:

* A new leader does not know its predecessor's deadlines, so it gives every lease a full TTL, and more while
  holders are still reconnecting (``GracePeriod``).
* A renewal's TTL runs from its response, which is sent only after a quorum has confirmed the leadership since
  the request arrived (a read-index round, no disk write). So a deposed leader cannot acknowledge a TTL that
  its successor does not honour. That round also waits for inherited entries, such as a predecessor's expiry.
* A pause of this process or its loop that exceeds ``STALL_S`` is not counted, because the renewals of that
  time sit unread in the sockets. A slow disk delays neither this clock nor renewals, which wait for no write.
  Nor does a long fold, unless it may revoke the lease; and no lease expires while its renewal is pending.

The rules assume that the leader's and the holder's clocks run at nearly the same rate. A holder allows for
the difference by relying on only a part of its TTL (``journal.client.leases``).

Expiry is itself an offer, ``LeaseRevoke``; the lease exists until that is folded. The leases of a revoked
identity end in the same way, whatever their deadlines.

There may be very many leases, and after a leader change all may fall due at once. So the work is incremental:
each tick scans a bounded number of leases, and overdue ones can still be renewed until ``take`` returns them,
in batches.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Protocol

from journal.node.lease.grace import GracePeriod
from journal.util.dicts import shrink

STALL_S = 0.5
"""A gap between ticks longer than this means that the process was paused."""
ROUND_S, CHECKS_MIN = 1.0, 100
"""Target duration of one scan of all leases for expiry, and the minimum number that each tick checks."""


class LeaseRecord(Protocol):
    """The fields of ``journal.space``'s lease record that this module needs."""

    @property
    def ttl_ms(self) -> int: ...

    @property
    def granted_revision(self) -> int: ...

    @property
    def keys(self) -> Collection[bytes]: ...


IsRevoked = Callable[[int, int], bool]
"""Tells by a lease's id and granted revision whether it must end because its owner was revoked."""


class LeaseClock:
    """The deadlines of all leases, while this node leads; empty otherwise."""

    def __init__(self, checks_max: int, is_revoked: IsRevoked = lambda _lease, _revision: False) -> None:
        """``checks_max``: maximum number of leases checked for expiry per tick."""
        self._checks_max = checks_max
        self._is_revoked = is_revoked
        self._deadlines: dict[int, tuple[LeaseRecord, float]] = {}
        """Grant and deadline by lease id; an id may be granted again. Deadlines exclude process pauses:
        compare them with ``now`` minus ``_paused_s``."""
        self._overdue: OrderedDict[int, LeaseRecord] = OrderedDict()
        """Leases that are past their deadline and have not been renewed since, in order of detection."""
        self._expiring: set[int] = set()
        self._unscanned: Iterator[int] = iter(())
        self._ticked: float | None = None
        self._paused_s = 0.0
        self._grace = GracePeriod()

    def lead(self, now: float, inherited: Iterable[int] = ()) -> None:
        """Start the clock on election. Each lease gets a full TTL from when a tick first scans it."""
        self.follow()
        self._grace = GracePeriod(now - self._paused_s, inherited)
        self._ticked = now

    def follow(self) -> None:
        self._deadlines.clear()
        self._overdue.clear()
        self._expiring.clear()
        self._unscanned = iter(())
        self._ticked = None
        self._grace = GracePeriod()

    def note_client_delayed(self, now: float) -> None:
        """Record that a client, which may hold a lease, has to wait for a connection."""
        self._grace.note_client_delayed(now - self._paused_s)

    def is_expiring(self, lease: int) -> bool:
        return lease in self._expiring

    def renew(self, lease: int, grant: LeaseRecord, since: float) -> None:
        """Give ``lease`` a full TTL from ``since``, never less than it had."""
        if lease in self._expiring:
            return
        self._grace.note_renewal(lease, grant.ttl_ms / 1000, since - self._paused_s)
        deadline = since - self._paused_s + grant.ttl_ms / 1000
        tracked = self._deadlines.get(lease)
        if tracked is None or tracked[0] is not grant or tracked[1] < deadline:
            self._deadlines[lease] = grant, deadline
        self._overdue.pop(lease, None)

    def left_ms(self, lease: int, grant: LeaseRecord, now: float) -> int:
        """Return the remaining TTL of ``lease``; all of it if not yet scanned."""
        tracked = self._deadlines.get(lease)
        if tracked is None or tracked[0] is not grant:
            return grant.ttl_ms
        deadline = max(tracked[1], self._grace.ends_at(grant.ttl_ms / 1000))
        return max(0, round((deadline - (now - self._paused_s)) * 1000))

    def settled(self, lease: int) -> None:
        """Record that the expiry of ``lease`` was folded, or failed and is left to a later scan."""
        self._expiring.discard(lease)

    def tick(self, leases: Mapping[int, LeaseRecord], now: float) -> None:
        """Continue the scan of the leases, and record the overdue ones."""
        if self._ticked is None:
            return
        stalled = now - self._ticked
        self._ticked = now
        if stalled > STALL_S:
            self._paused_s += stalled
        unpaused_now = now - self._paused_s
        checks_max = min(
            self._checks_max, CHECKS_MIN + int((len(leases) + len(self._deadlines)) * stalled / ROUND_S)
        )
        checked = self._scan(leases, unpaused_now, checks_max)
        if checked < checks_max:
            shrink(self._deadlines)
            # Start the next scan: existing leases, then tracked ones, to drop those that were revoked.
            self._unscanned = chain(list(leases), list(self._deadlines))
            self._scan(leases, unpaused_now, checks_max - checked)

    def _scan(self, leases: Mapping[int, LeaseRecord], unpaused_now: float, checks_max: int) -> int:
        """Check up to ``checks_max`` further leases; return how many were checked."""
        deadlines, checked = self._deadlines, 0
        for lease in islice(self._unscanned, checks_max):
            checked += 1
            grant, tracked = leases.get(lease), deadlines.get(lease)
            if grant is None:
                deadlines.pop(lease, None)
            elif tracked is None or tracked[0] is not grant:
                deadlines[lease] = grant, unpaused_now + grant.ttl_ms / 1000
            elif lease not in self._expiring and (
                (tracked[1] <= unpaused_now and not self._is_in_grace(grant, unpaused_now))
                or self._is_revoked(lease, grant.granted_revision)
            ):
                self._overdue[lease] = grant
        return checked

    def _is_in_grace(self, grant: LeaseRecord, unpaused_now: float) -> bool:
        return unpaused_now < self._grace.ends_at(grant.ttl_ms / 1000)

    def take(
        self,
        leases: Mapping[int, LeaseRecord],
        *,
        leases_max: int,
        keys_max: int,
        spared: Container[int] = (),
    ) -> list[int]:
        """Return the overdue leases to revoke now, within both limits; the first may exceed ``keys_max``.
        Each is then *expiring* until ``settled``, and cannot be renewed."""
        taken: list[int] = []
        keys = 0
        while self._overdue and len(taken) < leases_max:
            lease = next(iter(self._overdue))
            grant = leases.get(lease)
            if grant is not None and self._is_same_grant(lease, grant) and lease not in spared:
                keys += len(grant.keys)
                if taken and keys > keys_max:
                    break
                taken.append(lease)
            del self._overdue[lease]
        self._expiring.update(taken)
        return taken

    def _is_same_grant(self, lease: int, grant: LeaseRecord) -> bool:
        """Return whether ``grant`` is the one found overdue, and not a later grant of the same lease id."""
        return self._overdue[lease] is grant
