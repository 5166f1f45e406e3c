"""What an operator does about identities while the cluster runs: by offers, so it is known who did."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import NamedTuple

from journal.client import Journal, OfferRejected
from journal.errors import InvalidRequest
from journal.offers import Delete, Offer, Put, prefix_range
from journal.security.authority import new_serial, serial_of
from journal.security.identity import Role, identity
from journal.security.records import (
    AUTHORITIES,
    ISSUED,
    REVOKED,
    TOKENS,
    issued_key,
    pack_revoked,
    read_authorities,
    read_issued,
    read_token,
    revoked_below,
    revoked_key,
    token_key,
)
from journal.security.registrar import fingerprint_of
from journal.security.tokens import LIFE_S, JoinToken
from synod.admin.enrolment import new_token

AHEAD_S = 300
"""Longer than an offer takes, and than clocks differ."""
TOKENS_KEPT_S = 86_400
"""So long it is known of a token that has expired what became of it."""


class Known(NamedTuple):
    """An identity, as the journal knows it."""

    who: str
    """Role and name."""
    expires_s: int
    """Since 1970."""
    is_revoked: bool


async def create_token(
    journal: Journal,
    role: Role,
    name: str,
    hosts: Iterable[str],
    authority: bytes | None,
    life_s: float = LIFE_S,
) -> JoinToken:
    """Let somebody in, once. ``authority``: whom the operator trusts, PEM, for a journal that does not say.

    Raises ``InvalidRequest`` where there is no authority at all.
    """
    record = await journal.get(AUTHORITIES)
    authorities = read_authorities(record.value if record is not None else None)
    # A journal that was restored may tell of an authority that has been rotated since.
    if authorities is not None and (
        authority is None or serial_of(authority) <= serial_of(authorities.trusted[-1].encode())
    ):
        authority = authorities.trusted[authorities.signs].encode()
    if authority is None:
        raise InvalidRequest("token", "this cluster has no authority to sign who joins: docs/security.md")
    token, kept = new_token(role, name, hosts, fingerprint_of(authority), life_s)
    old = time.time() - TOKENS_KEPT_S
    tokens = await journal.scan(*prefix_range(TOKENS))
    gone = [Delete(key) for key, record in tokens.items if read_token(record.value).expires_s < old]
    made = Put(token_key(token.digest), kept.pack())
    await journal.offer(Offer((made, *gone), label=f"a token for {role}/{name or 'whoever joins'}"))
    return token


async def revoke(journal: Journal, name: str) -> str:
    """Have all present certificates of an identity refused; return its role and name.

    ``name``: with its role, or alone where there is one only. Raises ``InvalidRequest``.
    """
    everybody = [known.who for known in await identities(journal)]
    found = [who for who in everybody if name in (who, who.partition("/")[2])]
    role, slash, rest = name.partition("/")
    if not found and slash and role in set(Role):
        found = [identity("any", role, rest).short]  # made on a node's disk, and never seen
    if len(found) != 1:
        several = f"{' and '.join(found)} have it: say which" if found else "no identity has it"
        raise InvalidRequest("name", f"{name!r}: {several}")
    record = await journal.get(issued_key(found[0]))
    newest = read_issued(record.value).serial if record is not None else 0
    below = max(new_serial(), newest + 1)  # the clock of who signed it may be ahead
    key, unchanged = revoked_key(found[0]), (issued_key(found[0]), record.mod if record is not None else 0)
    try:
        await journal.offer(
            Offer((Put(key, pack_revoked(below)),), expect=(unchanged,), label="synod revoke")
        )
    except OfferRejected:  # it has just renewed, and may do so again and again: get ahead of it
        ahead = pack_revoked(below + (AHEAD_S * 1000 << 64))
        await journal.offer(Offer((Put(key, ahead),), label="synod revoke"))
    return found[0]


async def identities(journal: Journal) -> list[Known]:
    """Return whom the journal knows, those first whose certificates end first."""
    issued = await journal.scan(*prefix_range(ISSUED))
    revoked = dict((await journal.scan(*prefix_range(REVOKED))).items)
    found = []
    for key, record in issued.items:
        who, certificate = key.removeprefix(ISSUED).decode(), read_issued(record.value)
        stop = revoked.get(revoked_key(who))
        is_revoked = stop is not None and certificate.serial < revoked_below(stop.value)
        found.append(Known(who, certificate.expires_s, is_revoked))
    return sorted(found, key=lambda known: (known.expires_s, known.who))
