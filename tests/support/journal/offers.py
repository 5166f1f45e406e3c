"""Hypothesis strategies for offers, and the inverse of ``offer_to_raw``."""

from collections.abc import Mapping
from typing import Any, Final

from hypothesis import strategies as st

from journal.offers import (
    ADJUST,
    DELETE,
    DELETE_RANGE,
    LEASE_GRANT,
    LEASE_REVOKE,
    PUT,
    SET_ADD,
    SET_REMOVE,
    Adjust,
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Mutation,
    Offer,
    Put,
    SetAdd,
    SetRemove,
)

anything = st.recursive(
    st.one_of(
        st.none(),
        st.booleans(),
        st.integers(-(2**63), 2**64 - 1),
        st.floats(),
        st.binary(max_size=3),
        st.text(max_size=3),
    ),
    lambda inner: st.one_of(
        st.lists(inner, max_size=4), st.dictionaries(st.text(max_size=2), inner, max_size=2)
    ),
    max_leaves=8,
)


_MUTATION_CLASSES: Final[Mapping[int, type[Mutation]]] = {
    PUT: Put,
    DELETE: Delete,
    DELETE_RANGE: DeleteRange,
    ADJUST: Adjust,
    SET_ADD: SetAdd,
    SET_REMOVE: SetRemove,
    LEASE_GRANT: LeaseGrant,
    LEASE_REVOKE: LeaseRevoke,
}


def _mutation_from_raw(raw: Any) -> Mutation:
    """Return a validated mutation. Each class has its fields in the order of its packed parts."""
    kind, *parts = raw
    if kind in (SET_ADD, SET_REMOVE):
        parts[-1] = tuple(parts[-1])
    return _MUTATION_CLASSES[kind](*parts)


def offer_from_raw(raw: Any) -> tuple[int, Offer]:
    """Return (sequence, offer) for validated nested tuples, such as an item of ``RawBatch.offers``."""
    sequence, label, at, reads, ranges, expect, mutations = raw
    return sequence, Offer(
        mutations=tuple(_mutation_from_raw(mutation) for mutation in mutations),
        reads=tuple(reads),
        ranges=tuple((start, end) for start, end in ranges),
        expect=tuple((key, revision) for key, revision in expect),
        at=at,
        label=label,
    )
