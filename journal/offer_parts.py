"""The positions of the parts of a batch, an offer and a mutation in packed form (``journal.offers``). PURE.

A node keeps them as the plain tuples that msgpack decodes, because making objects of them is slow. Code
reads a part by its name, as in ``offer[MUTATIONS]``. Only the codec, the validator (``intake.gate``) and the
compiled loops unpack whole tuples.

A part that names a key or a lease must be authorized: see ``cluster.access.policy``.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

type RawOffer = tuple[Any, ...]

# A batch.
CLIENT: Final = 0
ACKED: Final = 1
BASE: Final = 2
OFFERS: Final = 3

# An offer.
SEQUENCE: Final = 0
LABEL: Final = 1
AT: Final = 2
READS: Final = 3
RANGES: Final = 4
EXPECT: Final = 5
MUTATIONS: Final = 6

# A mutation. Its kind decides which other parts it has.
KIND: Final = 0
KEY: Final = 1
"""Of a put, a delete, an adjust, a set add or a set remove."""
PUT_VALUE: Final = 2
PUT_LEASE: Final = 3
RANGE_START: Final = 1
RANGE_END: Final = 2
RANGE: Final = slice(RANGE_START, RANGE_END + 1)
ADJUST_DELTAS: Final = 2
ADJUST_MINIMUM: Final = 3
ADJUST_MAXIMUM: Final = 4
SET_FIELD: Final = 2
SET_MEMBERS: Final = 3
LEASE_ID: Final = 1
"""Of a grant or a revocation."""
GRANT_TTL_MS: Final = 2

EMPTY_OFFER: Final[RawOffer] = (0, "", 0, (), (), (), ())


def with_parts(offer: Sequence[Any], parts: Mapping[int, Any]) -> RawOffer:
    """Return a copy of ``offer`` with other ``parts``, which are given by position."""
    return tuple([parts.get(position, part) for position, part in enumerate(offer)])


def condition_keys(offer: Sequence[Any]) -> list[bytes]:
    """Return the single keys that the conditions of ``offer`` name. Its ``RANGES`` are conditions too."""
    return [*offer[READS], *[key for key, _revision in offer[EXPECT]]]
