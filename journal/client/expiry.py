"""Puts with a TTL. Keys that expire at about the same time share a lease, which nobody renews.

A lease for each put would soon use up the cluster's ``FOLD_LEASES_MAX``, because overwriting a key does not
end its lease. So a key's deadline is rounded up, by at most ``1 / STEPS_PER_TTL`` of its TTL.
"""

import math
from collections.abc import Awaitable, Callable, Mapping

import trio

from journal.client.errors import OfferRejected, OfferUnknown
from journal.client.fences import unfenced
from journal.client.leases import checked_ttl_ms
from journal.errors import InvalidRequest, Unavailable
from journal.limits import LEASE_TTL_MS_MAX
from journal.offers import LeaseGrant, Offer, Put, Reason
from journal.types import Revision

Submit = Callable[..., Awaitable[Revision]]
"""``Journal.offer``."""

STEPS_PER_TTL = 64
LEASE_KEYS_MAX = 100
"""Keys that share a lease. They are deleted in one commit, whose effects a consumer must fit in one offer."""
ATTEMPTS_MAX = 3


def check_ttl(ttl_s: float, lease: int) -> None:
    """Raise ``InvalidRequest`` unless a put may have these arguments."""
    checked_ttl_ms(ttl_s)
    if lease:
        raise InvalidRequest("ttl_s", "a key has either a TTL or a lease, not both")


def rounded_deadline(now: float, ttl_s: float) -> float:
    """Return ``now + ttl_s``, rounded up to a multiple of a power of two."""
    step_s = 2.0 ** math.floor(math.log2(ttl_s / STEPS_PER_TTL))
    return math.ceil((now + ttl_s) / step_s) * step_s


class _SharedLease:
    def __init__(self, lease: int) -> None:
        self.id = lease
        self.keys: set[bytes] = set()
        self.is_granted = False
        self.grant_ended = trio.Event()


class Expiry:
    """The leases that a client's puts with a TTL currently share, by deadline."""

    def __init__(self, new_lease: Callable[[], int]) -> None:
        self._new_lease = new_lease
        self._leases: dict[float, _SharedLease] = {}

    async def offer(
        self, submit: Submit, offer: Offer, ttls: Mapping[int, float], timeout_s: float | None
    ) -> Revision:
        """Commit ``offer``, with the put at each index of ``ttls`` bound to a lease for that many seconds."""
        for _ in range(ATTEMPTS_MAX):
            mutations, leases, now = list(offer.mutations), set(), trio.current_time()
            for index, ttl_s in ttls.items():
                put = mutations[index]
                assert isinstance(put, Put)
                leases.add(lease := await self._lease(submit, put.key, now, ttl_s, timeout_s))
                mutations[index] = put._replace(lease=lease)
            try:
                return await submit(offer._replace(mutations=tuple(mutations)), timeout_s=timeout_s)
            except OfferRejected as rejected:
                gone = rejected.receipt.actual
                if rejected.receipt.reason is not Reason.LEASE or gone not in leases:
                    raise
                self._leases = {when: shared for when, shared in self._leases.items() if shared.id != gone}
        raise Unavailable("the offer was not committed: its TTL passed before it reached the journal")

    async def _lease(
        self, submit: Submit, key: bytes, now: float, ttl_s: float, timeout_s: float | None
    ) -> int:
        """Return a lease for ``key``, which ends no sooner than ``ttl_s`` after ``now``."""
        deadline = rounded_deadline(now, ttl_s)
        with trio.move_on_after(math.inf if timeout_s is None else timeout_s) as waiting:
            while (shared := self._leases.get(deadline)) is not None and len(shared.keys) < LEASE_KEYS_MAX:
                if shared.is_granted:
                    shared.keys.add(key)
                    return shared.id
                await shared.grant_ended.wait()
            waiting.deadline = math.inf
            self._leases = {when: shared for when, shared in self._leases.items() if when > now}
            shared = self._leases[deadline] = _SharedLease(self._new_lease())
            try:
                await _grant(submit, shared.id, deadline - now, timeout_s)
                shared.is_granted, shared.keys = True, {key}
                return shared.id
            finally:
                shared.grant_ended.set()
                if not shared.is_granted and self._leases.get(deadline) is shared:
                    del self._leases[deadline]
        raise Unavailable(f"the offer was not committed: no lease for its TTL within {timeout_s:g} s")


async def _grant(submit: Submit, lease: int, ttl_s: float, timeout_s: float | None) -> None:
    grant = LeaseGrant(lease, min(math.ceil(ttl_s * 1000), LEASE_TTL_MS_MAX))
    try:
        with unfenced():
            await submit(Offer((grant,)), timeout_s=timeout_s)
    except OfferUnknown as unknown:  # of the grant, which the caller must not take for its put
        raise Unavailable("the offer was not committed: no lease for its TTL was granted") from unknown
