"""Size limits of a single offer to the journal. PURE."""

from collections.abc import Iterable

from journal.limits import Limits
from journal.offers import Adjust, Offer, Put, SetAdd

OPERATIONS_MAX = Limits().offer_operations_max - 64
BYTES_MAX = 768 * 1024
"""What an offer is filled up to. The rest is for its last conditions, and for what ``size_of`` leaves out."""


def size_of(offer: Offer) -> tuple[int, int]:
    """Return an offer's operations as the journal counts them, and about how many bytes it has."""
    operations, size = len(offer.reads) + len(offer.ranges) + len(offer.expect), 0
    for mutation in offer.mutations:
        if isinstance(mutation, Adjust):
            operations += len(mutation.deltas)
        else:
            operations += len(mutation.members) if isinstance(mutation, SetAdd) else 1
        size += len(mutation.key) + len(mutation.value) if isinstance(mutation, Put) else 0
    return operations, size


def fitting(parts: Iterable[Offer]) -> list[Offer]:
    """Return as many of the first parts as fit into one offer, and at least one."""
    taken, operations, size = list[Offer](), 0, 0
    for part in parts:
        more = size_of(part)
        operations, size = operations + more[0], size + more[1]
        if taken and (operations > OPERATIONS_MAX or size > BYTES_MAX):
            break
        taken.append(part)
    return taken
