"""Identity records in the journal. They contain no secrets, because any tail can see them. PURE.

=============================  =======================================================================
``identity/authorities``       the trusted CAs (two during a rotation), and which of them signs
``identity/issued/ROLE/NAME``  an identity's latest known certificate
``identity/revoked/ROLE/NAME`` the serial below which its certificates are revoked, and its leases
``identity/quota/app/NAME``    an application's quota, unless it has the default (``quotas``)
``identity/token/HASH``        a join token, by the hash of its secret
=============================  =======================================================================

Values are JSON, to be human-readable.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from journal.errors import InvalidRequest
from journal.security.grants import Grant, parse_grant
from journal.security.identity import Identity
from journal.security.policy import Read

AUTHORITIES: Final = b"identity/authorities"
ISSUED: Final = b"identity/issued/"
REVOKED: Final = b"identity/revoked/"
TOKENS: Final = b"identity/token/"
BINDINGS: Final = b"identity/clusters/"
"""Key prefix (then ``ROLE/NAME``) of the records that restrict an identity to certain ECS clusters."""
PERMANENT_SERIAL: Final = 1 << 150
"""Revoking the serials below this revokes an identity permanently: no renewal can get a higher one."""
EARLIER_LEASES_MAX: Final = 32
"""The most earlier sets of prefixes whose leases end when an application is revoked."""


class Authorities(NamedTuple):
    """The trusted CAs. During a rotation there are two, the old one first."""

    trusted: tuple[str, ...]
    """The CAs' certificates, as PEM."""
    signs: int = 0
    """The index in ``trusted`` of the CA that signs new certificates."""

    @property
    def is_rotating(self) -> bool:
        return len(self.trusted) > 1

    def pack(self) -> bytes:
        return _pack(self._asdict())


class Issued(NamedTuple):
    """The journal's record of the last certificate issued to an identity."""

    serial: int
    authority: str
    """The fingerprint of the CA that signed the last certificate the identity is known to hold."""
    expires_s: int
    """The expiry time, as Unix time."""
    before_restore: bool = False
    """True if the certificate names the cluster that this one was restored from, and so is rejected."""
    earlier_expires_s: int = 0
    """The latest expiry time of the identity's earlier certificates, which may outlive this one."""
    grant: Grant | None = None
    """An application's keys, to show them: only the certificate grants anything."""
    earlier_leases: tuple[int, ...] = ()
    """The start of ``Identity.leases`` for each earlier certificate with other prefixes, oldest first."""

    @property
    def all_expire_s(self) -> int:
        return max(self.expires_s, self.earlier_expires_s)

    def pack(self) -> bytes:
        fields = self._asdict() | {"serial": str(self.serial)}  # too large for many JSON parsers
        if grant := fields.pop("grant"):
            fields["grant"] = str(grant)
        if earlier := fields.pop("earlier_leases"):
            fields["earlier_leases"] = list(map(str, earlier))
        return _pack(fields)

    def with_leases_of(self, other: Issued, who: Identity) -> Issued:
        """Return this record of ``who``, which also names the leases of an ``other`` one of that name."""
        own, others = (who._replace(grant=issued.grant).leases.start for issued in (self, other))
        known = dict.fromkeys((*self.earlier_leases, *other.earlier_leases, others if other.grant else own))
        known.pop(own, None)
        return self._replace(earlier_leases=tuple(known)[-EARLIER_LEASES_MAX:])


class Token(NamedTuple):
    """The stored record of a join token: the identity that it grants, and its validity."""

    role: str
    name: str
    """The name of the identity granted. If empty, the joining process keeps its own, unless that is taken."""
    hosts: tuple[str, ...]
    """Host names and addresses for the certificate, for clients such as browsers."""
    expires_s: int
    """The expiry time, as Unix time."""
    used_by: str = ""
    """The hash of the public key that redeemed the token. That key may retry, in case of a lost response."""
    grant: Grant | None = None
    """An application's keys. Stored within ``role``."""

    def pack(self) -> bytes:
        fields = self._asdict()
        if grant := fields.pop("grant"):
            fields["role"] += f"?{grant}"
        return _pack(fields)

    def why_not(self, asker: str, now: float) -> str:
        """Return why the key with the hash ``asker`` may not redeem this token, or "" if it may."""
        if self.used_by and self.used_by != asker:
            return f"this join token was used already, for {self.role}/{self.name}: each is valid once"
        if now >= self.expires_s:
            return f"this join token was valid until {datetime.fromtimestamp(self.expires_s, UTC):%F %T} UTC"
        return ""


def revoked_key(who: str) -> bytes:
    """Return the key of the revocation record for a role and name (``Identity.short``)."""
    return REVOKED + who.encode()


def pack_revoked(below: int, *first_leases: int) -> bytes:
    """``first_leases``: the start of each ``Identity.leases`` that the leader is to end, or 0 for none."""
    leases = [str(first) for first in first_leases if first]
    return _pack({"below": str(below)} | ({"leases": leases} if leases else {}))


def revoked_leases(value: bytes) -> list[int]:
    """Return the ``first_leases`` of the value at ``revoked_key``."""
    with _fields(REVOKED, value) as fields:
        return [first for first in map(int, fields.get("leases", ())) if first]


def pack_reissued(value: bytes) -> bytes:
    """Return the value at ``revoked_key``, with the note that the identity uses a new certificate."""
    with _fields(REVOKED, value) as fields:
        return _pack(fields | {"reissued": True})


def is_reissued(revocation: bytes, issued: bytes | None) -> bool:
    """Return whether the values at ``revoked_key`` and ``issued_key`` show a certificate that is valid."""
    with _fields(REVOKED, revocation) as fields:
        if "reissued" in fields:
            return True
    with suppress(InvalidRequest):
        return issued is not None and read_issued(issued).serial >= revoked_below(revocation)
    return False


def revoked_below(value: bytes | None) -> int:
    """Return the serial below which certificates are revoked, given the value at ``revoked_key``."""
    if not value:
        return 0
    with _fields(REVOKED, value) as fields:
        return int(fields["below"])


def is_revoked(read: Read, who: Identity, serial: int) -> bool:
    """Return whether the identity's certificate with this serial is revoked."""
    try:
        return serial < revoked_below(read(revoked_key(who.short)))
    except InvalidRequest:  # a malformed, hand-written record: fail closed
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
        grant = None
        with suppress(KeyError, ValueError):  # a later release may have further restrictions
            grant = parse_grant(str(fields["grant"]))
        earlier = tuple(map(int, fields.get("earlier_leases", ())))
        return Issued(serial, fields["authority"], expires_s, before_restore, earlier_s, grant, earlier)


def read_authorities(value: bytes | None) -> Authorities | None:
    """Parse the record of trusted CAs; return None if it was never written."""
    if not value:
        return None
    with _fields(AUTHORITIES, value) as fields:
        return Authorities(tuple(fields["trusted"]), fields["signs"])


def token_key(digest: str) -> bytes:
    return TOKENS + digest.encode()


def read_token(value: bytes) -> Token:
    with _fields(TOKENS, value) as fields:
        role, has_grant, query = str.partition(fields["role"], "?")
        grant = parse_grant(query) if has_grant else None
        return Token(**{**fields, "role": role, "hosts": tuple(fields["hosts"])}, grant=grant)


def _pack(fields: dict[str, Any]) -> bytes:
    return json.dumps(fields).encode()


@contextmanager
def _fields(place: bytes, value: bytes) -> Iterator[dict[str, Any]]:
    """Yield a record's fields, turning parse errors in the block into ``InvalidRequest``."""
    try:
        yield json.loads(value)
    except ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError:
        raise InvalidRequest(
            place.decode(), f"holds {value[:60]!r}, which is not a valid record of this kind"
        ) from None
