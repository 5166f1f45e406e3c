"""What the journal keeps of identities; never a secret, for every tail shows it. PURE.

=============================  =======================================================================
``identity/authorities``       whose word counts, and who of them signs: two while they are exchanged
``identity/issued/ROLE/NAME``  the last certificate that is known of an identity
``identity/revoked/ROLE/NAME`` below which serial its certificates count no more
``identity/token/HASH``        a join token, by the hash of its secret
=============================  =======================================================================

Values are JSON, for people who look.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from journal.errors import InvalidRequest
from journal.security.identity import Identity
from journal.security.policy import Read

AUTHORITIES: Final = b"identity/authorities"
ISSUED: Final = b"identity/issued/"
REVOKED: Final = b"identity/revoked/"
TOKENS: Final = b"identity/token/"
BINDINGS: Final = b"identity/clusters/"
"""Before ``ROLE/NAME``: the clusters that an identity is bound to, which only the policy reads."""
FOR_GOOD: Final = 1 << 150
"""As the serial of a revocation, above any that a renewal could get: the identity will not come back."""


class Authorities(NamedTuple):
    """Whom all trust. While they are exchanged there are two, the old one first."""

    trusted: tuple[str, ...]
    """Their certificates, PEM."""
    signs: int = 0
    """Which of them signs."""

    @property
    def are_exchanged(self) -> bool:
        return len(self.trusted) > 1

    def pack(self) -> bytes:
        return _pack(self._asdict())


class Issued(NamedTuple):
    """The last certificate of an identity."""

    serial: int
    authority: str
    """The fingerprint of who signed the last one that it is known to have."""
    expires_s: int
    """Since 1970."""
    before_restore: bool = False
    """Whether it names the cluster that this one was restored from, and so is refused here."""
    earlier_expires_s: int = 0
    """When its earlier certificates have all expired: they may have had a longer life."""

    @property
    def all_expire_s(self) -> int:
        return max(self.expires_s, self.earlier_expires_s)

    def pack(self) -> bytes:
        return _pack(self._asdict() | {"serial": str(self.serial)})  # too long a number for many readers


class Token(NamedTuple):
    """What a join token is good for."""

    role: str
    name: str
    """Empty: whoever joins keeps the name that it has, if nobody else has it."""
    hosts: tuple[str, ...]
    """By which browsers and the like reach who joins."""
    expires_s: int
    """Since 1970."""
    used_by: str = ""
    """The hash of the key that it was used for; the same one may ask again, as an answer may be lost."""

    def pack(self) -> bytes:
        return _pack(self._asdict())

    def why_not(self, asker: str, now: float) -> str:
        """Return why it does not let in whoever has the key of this hash; empty: it does."""
        if self.used_by and self.used_by != asker:
            return f"this join token was used already, for {self.role}/{self.name}: each is valid once"
        if now >= self.expires_s:
            return f"this join token was valid until {datetime.fromtimestamp(self.expires_s, UTC):%F %T} UTC"
        return ""


def revoked_key(who: str) -> bytes:
    """Return where it says that certificates of a role and name (``Identity.short``) count no more."""
    return REVOKED + who.encode()


def pack_revoked(below: int) -> bytes:
    return _pack({"below": str(below)})


def revoked_below(value: bytes | None) -> int:
    """Return the serial below which certificates are refused, by the value at ``revoked_key``."""
    if not value:
        return 0
    with _fields(REVOKED, value) as fields:
        return int(fields["below"])


def is_revoked(read: Read, who: Identity, serial: int) -> bool:
    """Whether a certificate counts no more, though it has not expired."""
    try:
        return serial < revoked_below(read(revoked_key(who.short)))
    except InvalidRequest:  # somebody wrote it by hand: whatever it says, it was not meant to let in
        return True


def issued_key(who: str) -> bytes:
    return ISSUED + who.encode()


def read_issued(value: bytes) -> Issued:
    with _fields(ISSUED, value) as fields:
        serial, expires_s = int(fields["serial"]), int(fields["expires_s"])
        before_restore, earlier_s = (
            bool(fields.get("before_restore")),
            int(fields.get("earlier_expires_s", 0)),
        )
        return Issued(serial, fields["authority"], expires_s, before_restore, earlier_s)


def read_authorities(value: bytes | None) -> Authorities | None:
    """Return whom all trust; None: it was never written down."""
    if not value:
        return None
    with _fields(AUTHORITIES, value) as fields:
        return Authorities(tuple(fields["trusted"]), fields["signs"])


def token_key(digest: str) -> bytes:
    return TOKENS + digest.encode()


def read_token(value: bytes) -> Token:
    with _fields(TOKENS, value) as fields:
        return Token(**{**fields, "hosts": tuple(fields["hosts"])})


def _pack(fields: dict[str, Any]) -> bytes:
    return json.dumps(fields).encode()


@contextmanager
def _fields(place: bytes, value: bytes) -> Iterator[dict[str, Any]]:
    """Yield the fields of a record. Raises ``InvalidRequest`` where they are not those of its kind."""
    try:
        yield json.loads(value)
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
        raise InvalidRequest(
            place.decode(), f"holds {value[:60]!r}, which is not a valid record of this kind"
        ) from None
