"""What an offer would add to an application's usage, at most. PURE.

What it deletes or revokes is not subtracted: another offer in flight may remove the same key, and both would
spend the room.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgpack

from journal.offer_parts import (
    ADJUST_DELTAS,
    GRANT_TTL_MS,
    KEY,
    KIND,
    MUTATIONS,
    PUT_LEASE,
    PUT_VALUE,
    SET_FIELD,
    SET_MEMBERS,
)
from journal.offers import ADJUST, GROWING, LEASE_GRANT, MORE_KEYS, PUT, SET_ADD, SET_REMOVE, WITHDRAWN_KEY
from journal.space import Lease
from journal.space.mutations import Fields, Refused
from journal.space.record import PAYLOAD, VERSION, Stored, value_of
from journal.space.sizes import RECORD_BYTES, stored_bytes

FIELD_BYTES: Final = 12
"""The most that a new field takes beyond its name and members."""
DECODED_BYTES_MAX: Final = 1_024
"""A value up to this size is decoded to see whether an ``adjust`` adds a field. In a larger one, each may."""

_REPACKING: Final = frozenset((ADJUST, SET_ADD, SET_REMOVE))
_FLOAT_32: Final = b"\xca"
_MAP_HEADS: Final = frozenset((*range(0x80, 0x90), 0xDE, 0xDF))


class Charge(NamedTuple):
    """Amounts of the resources that an offer can add, named as in ``Quota``."""

    bytes: int = 0
    leases: int = 0
    leased_keys: int = 0


NOTHING: Final = Charge()


def charge_of(
    offer: Sequence[Any], leases: Mapping[int, Lease], current: Callable[[bytes], Stored]
) -> Charge:
    """Return what a raw offer adds. ``current`` returns a key's record, or ``ABSENT`` if that is unknown."""
    size = grants = bindings = 0
    for mutation in offer[MUTATIONS]:
        kind = mutation[KIND]
        if kind == PUT:
            key = mutation[KEY]
            if mutation[PUT_LEASE]:
                lease = leases.get(mutation[PUT_LEASE])
                bindings += lease is None or key not in lease.keys
            if not key.startswith(b"synod/"):  # the marker of an etcd lease is under no application's prefix
                size += max(
                    RECORD_BYTES + len(key) + len(mutation[PUT_VALUE]) - stored_bytes(key, current(key)), 0
                )
        elif kind == LEASE_GRANT:
            grants += mutation[GRANT_TTL_MS] != MORE_KEYS
        elif kind == SET_ADD:
            size += (
                FIELD_BYTES + len(mutation[SET_FIELD].encode()) + len(msgpack.packb(mutation[SET_MEMBERS]))
            )
        elif kind == ADJUST and mutation[KEY] != WITHDRAWN_KEY:
            fields = _fields_of(current(mutation[KEY]))
            size += sum(
                FIELD_BYTES + len(name.encode()) for name in mutation[ADJUST_DELTAS] if name not in fields
            )
    return Charge(size, grants, bindings)


def repacked_keys(offer: Sequence[Any]) -> set[bytes]:
    """Return the keys whose values a raw offer decodes and packs again, with 64 bits for every float."""
    return {mutation[KEY] for mutation in offer[MUTATIONS] if mutation[KIND] in _REPACKING} - {WITHDRAWN_KEY}


def float_bytes_max(value: bytes) -> int:
    """Return the most that repacking adds to a value, without decoding it."""
    return 4 * value.count(_FLOAT_32) if value and value[0] in _MAP_HEADS else 0


def float_bytes(value: bytes) -> int:
    """Return what repacking adds to a value."""
    try:
        return max(len(Fields(value).pack(())) - len(value), 0)
    except Refused:  # it is no map, or becomes too large unless the offer also removes members
        return float_bytes_max(value)


def writes_data(offer: Sequence[Any]) -> bool:
    """Return whether a raw offer does more than delete and revoke, or withdraw another."""
    return any(mutation[KIND] in GROWING and mutation[KEY] != WITHDRAWN_KEY for mutation in offer[MUTATIONS])


def _fields_of(record: Stored) -> Mapping[Any, Any]:
    if not record[VERSION] or len(record[PAYLOAD]) > DECODED_BYTES_MAX:
        return {}
    try:
        return Fields(value_of(record)).map
    except Refused:
        return {}
