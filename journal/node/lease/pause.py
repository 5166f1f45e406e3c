"""A node's side of the pause with which a restored history begins (``journal.model.lease_pause``). PURE."""

from journal.errors import LeasesPaused
from journal.model import lease_pause
from journal.offer_parts import KEY, KIND, MUTATIONS, PUT_LEASE
from journal.offers import PUT, RawBatch
from journal.space import Space


def is_paused(space: Space) -> bool:
    return lease_pause.LEASE in space.leases and space.get(lease_pause.KEY) is not None


def check_not_paused(space: Space, batch: RawBatch) -> None:
    """Raise ``LeasesPaused`` if ``batch`` attaches a key to a lease during the pause.

    The pause exists from a history's first revision, and only ends. So a leader that lags errs safely.
    """
    lease = space.leases.get(lease_pause.LEASE)
    if lease is None or (record := space.get(lease_pause.KEY)) is None:
        return
    is_exempt = lease_pause.matcher(record.value)
    for offer in batch.offers:
        for mutation in offer[MUTATIONS]:
            if mutation[KIND] == PUT and mutation[PUT_LEASE]:
                key = mutation[KEY]
                if not (key.startswith(lease_pause.RESERVED_PREFIX) or is_exempt(key)):
                    raise LeasesPaused(
                        f"the cluster was just restored, and for {lease.ttl_ms / 1000:g} s attaches no key to"
                        " a lease, because a client may still hold a lock of the lost history; try again"
                    )
