"""Rules for the role ``app``: the keys of its grant and its own leases, and nothing else. PURE."""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

from cluster.kinds import Kind
from journal.model import etcd
from journal.offer_parts import (
    GRANT_TTL_MS,
    KEY,
    KIND,
    LEASE_ID,
    MUTATIONS,
    PUT_LEASE,
    PUT_VALUE,
    RANGE,
    RANGES,
    condition_keys,
)
from journal.offers import (
    ADJUST,
    DELETE,
    DELETE_RANGE,
    LEASE_GRANT,
    LEASE_REVOKE,
    MORE_KEYS,
    PUT,
    WITHDRAWN_KEY,
)
from journal.security.grants import Grant
from journal.security.identity import Identity
from journal.util.text import printable

RESERVED: Final = tuple(sorted({b"synod/", etcd.PREFIX, *(kind.area for kind in Kind)}))
"""The cluster's own keys, and those that other applications have through etcd's API."""
SHOWN_MAX: Final = 200
"""Characters of a key that a refusal shows."""

_NOTHING: Final = Grant(())
_WITHDRAWAL: Final = [(DELETE, WITHDRAWN_KEY), (ADJUST, WITHDRAWN_KEY)]
"""The fold always rejects these mutations, so they write nothing."""


@lru_cache(maxsize=1_024)
def why_reserved(grant: Grant) -> str:
    """Return why a grant must be neither issued nor honoured, or "" if it may."""
    for prefix in grant.prefixes:
        for area in RESERVED:
            if prefix.startswith(area) or area.startswith(prefix):
                whose = "all keys of etcd's API" if area == etcd.PREFIX else "the cluster's own keys"
                return f"the prefix {shown(prefix)} overlaps {shown(area)}, which holds {whose}"
    return ""


def may_read(who: Identity, start: bytes, end: bytes) -> str:
    return "" if _honoured(who).has_range(start, end) else _refusal(who, "read", start, end)


def may_offer(who: Identity, offer: Any) -> str:
    """Return why an offer, in raw form, is refused, or "" if it is not."""
    if _honoured(who).is_read_only:
        return f"{who.short} may not write: it is read-only"
    return next(filter(None, _objections(who, offer)), "")


def _may_hold(who: Identity, lease: int) -> str:
    return "" if who.owns_lease(lease) else f"{who.short} may not use another identity's lease ({lease})"


def _objections(who: Identity, offer: Any) -> Iterator[str]:
    grant = _honoured(who)
    # A receipt tells what a condition found, so a condition is a read.
    for key in condition_keys(offer):
        if not (grant.has(key) or key == etcd.COMPACTED or who.owns_lease(etcd.lease_of(key))):
            yield _refusal(who, "read", key)
    for start, end in offer[RANGES]:
        yield may_read(who, start, end)
    if _is_withdrawal(offer[MUTATIONS]):
        return
    for mutation in offer[MUTATIONS]:
        kind = mutation[KIND]
        if kind == LEASE_GRANT and mutation[GRANT_TTL_MS] == MORE_KEYS:  # it grants nothing
            continue
        if kind in (LEASE_GRANT, LEASE_REVOKE):
            yield _may_hold(who, mutation[LEASE_ID])
        elif kind == DELETE_RANGE:
            if not grant.has_range(*mutation[RANGE]):
                yield _refusal(who, "delete", *mutation[RANGE])
        elif not (grant.has(mutation[KEY]) or _is_marker(mutation)):
            yield _refusal(who, "write", mutation[KEY])
        elif kind == PUT and mutation[PUT_LEASE]:
            yield _may_hold(who, mutation[PUT_LEASE])


def _is_withdrawal(mutations: Sequence[Any]) -> bool:
    return (
        len(mutations) == len(_WITHDRAWAL)
        and [(mutation[KIND], mutation[KEY]) for mutation in mutations] == _WITHDRAWAL
    )


def _is_marker(mutation: Any) -> bool:
    """Return whether a mutation marks the lease that it names as one of etcd's API."""
    if mutation[KIND] != PUT or not mutation[PUT_LEASE]:
        return False
    return (mutation[KEY], mutation[PUT_VALUE]) == (etcd.lease_key(mutation[PUT_LEASE]), b"")


def _honoured(who: Identity) -> Grant:
    return _NOTHING if who.grant is None or why_reserved(who.grant) else who.grant


def _refusal(who: Identity, verb: str, start: bytes, end: bytes | None = None) -> str:
    prefixes = ", ".join(map(shown, _honoured(who).prefixes))
    keys = shown(start)
    if end is not None and end != start + b"\0":
        keys = f"from {keys or 'the start'} up to {shown(end) or 'the end'}"
    return f"{who.short} may not {verb} {keys}: its keys begin with {prefixes}"


def shown(key: bytes) -> str:
    return printable(key.decode("utf-8", "backslashreplace"))[:SHOWN_MAX]
