"""Join tokens: ``synod-ROLE-FINGERPRINT-SECRET``. PURE.

Who has one knows by the fingerprint whether it speaks to the cluster that the token is of, before it says
anything; then the secret lets it in, once. The cluster keeps the secret's hash alone.
"""

from __future__ import annotations

import base64
import hashlib
import re
from typing import Final, NamedTuple

from journal.security.identity import Role

SECRET_BYTES: Final = 16
LIFE_S: Final = 3_600
_TOKEN: Final = re.compile(rf"synod-({'|'.join(Role)})-([a-z2-7]{{52}})-([a-z2-7]{{26}})")


class TokenInvalid(ValueError):
    """A text that is no join token."""


class JoinToken(NamedTuple):
    """See the module."""

    role: Role
    fingerprint: str
    """Of the cluster's authority (``Authority.fingerprint``)."""
    secret: bytes

    def __str__(self) -> str:
        return f"synod-{self.role}-{_text(bytes.fromhex(self.fingerprint))}-{_text(self.secret)}"

    def __repr__(self) -> str:
        return f"JoinToken({self.role})"  # a log must not show it

    @property
    def digest(self) -> str:
        """What the cluster knows it by."""
        return digest_of(self.secret)


def digest_of(secret: bytes) -> str:
    return hashlib.sha256(secret).hexdigest()


def parse_token(text: str) -> JoinToken:
    """Return the token that ``text`` is. Raises ``TokenInvalid``, which does not repeat it."""
    found = _TOKEN.fullmatch(text.strip())
    if found is None:
        raise TokenInvalid(
            "it is not a join token: expected synod-ROLE- and 80 more characters; copy all of it"
        )
    role, fingerprint, secret = found.groups()
    return JoinToken(Role(role), _bytes(fingerprint).hex(), _bytes(secret))


def _text(data: bytes) -> str:
    return base64.b32encode(data).decode().rstrip("=").lower()


def _bytes(text: str) -> bytes:
    return base64.b32decode(text.upper() + "=" * (-len(text) % 8))
