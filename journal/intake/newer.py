"""Offers that only members of version 1.1 and later accept. PURE.

They grant a lease of over a day, name one with a 64-bit id, or raise the limit on its keys (``MORE_KEYS``).
The validation of earlier versions refuses them (``entry_check``), so no node folds one differently. But such
a member would stop following, so the leader admits them only if it knows that there is none. Once one is in
the log, the leader promotes no such member, and data directories and backups get formats that it refuses.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from journal.errors import InvalidRequest, OfferInvalid
from journal.limits import FOLD_LEASE_KEYS_MAX
from journal.offers import INT64_MAX, LEASE_GRANT, LEASE_REVOKE, MORE_KEYS, PUT
from journal.space.leases import Lease

_DAY_MS: Final = 24 * 3600 * 1000

_LEASE: Final = (
    f"a lease of over 24 hours, with a negative (64-bit) id or with {FOLD_LEASE_KEYS_MAX} keys or more"
)
WHY: Final = f"{_LEASE} needs version 1.1 on every member: upgrade the members, and start any that is down"


def has_newer(offers: Sequence[Sequence[Any]], work: int) -> bool:
    """Return whether there is such an offer among validated ``offers``, whose fold costs ``work``."""
    if work <= len(offers):  # they are all plain puts
        return False
    return any(_is_newer(mutation) for offer in offers for mutation in offer[6])


def _is_newer(mutation: Sequence[Any]) -> bool:
    kind = mutation[0]
    if kind == LEASE_GRANT:
        return mutation[2] == MORE_KEYS or _is_newer_grant(*mutation[1:])
    return bool(
        (kind == PUT and mutation[3] > INT64_MAX) or (kind == LEASE_REVOKE and mutation[1] > INT64_MAX)
    )


def was_admitted(leases: Mapping[int, Lease]) -> bool:
    """Return whether a lease shows that such an offer was admitted before, so all members were upgraded."""
    return any(
        _is_newer_grant(number, lease.ttl_ms) or len(lease.keys) > FOLD_LEASE_KEYS_MAX
        for number, lease in leases.items()
    )


def _is_newer_grant(lease: int, ttl_ms: int) -> bool:
    return lease > INT64_MAX or ttl_ms > _DAY_MS


def refusal() -> OfferInvalid:
    return OfferInvalid("offers.lease", WHY)


def learner_refusal(node: int) -> InvalidRequest:
    return InvalidRequest(
        "change",
        f"node {node} has version 1.0 or earlier, but this cluster has had {_LEASE}, which needs 1.1: upgrade"
        " the node, or remove it. Until then it is a learner, and such leases are refused",
    )
