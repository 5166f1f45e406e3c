"""Join tokens: ``synod-ROLE-FINGERPRINT-SECRET``. PURE.

The holder first verifies the cluster's CA against the fingerprint, and only then sends the secret, which is
valid once. The cluster stores only the secret's hash.
"""

import base64
import hashlib
import re
from typing import Final, NamedTuple

from journal.security.identity import Role

SECRET_BYTES: Final = 16
LIFE_S: Final = 3_600
_TOKEN: Final = re.compile(rf"synod-({'|'.join(Role)})-([a-z2-7]{{52}})-([a-z2-7]{{26}})")


class TokenInvalid(ValueError):
    """A string is not a valid join token."""


class JoinToken(NamedTuple):
    role: Role
    fingerprint: str
    """The fingerprint of the cluster's CA (``Authority.fingerprint``)."""
    secret: bytes

    def __str__(self) -> str:
        return f"synod-{self.role}-{_text(bytes.fromhex(self.fingerprint))}-{_text(self.secret)}"

    def __repr__(self) -> str:
        return f"JoinToken({self.role})"  # keep the secret out of logs

    @property
    def digest(self) -> str:
        """The hash of the secret, under which the cluster stores the token."""
        return digest_of(self.secret)


def digest_of(secret: bytes) -> str:
    return hashlib.sha256(secret).hexdigest()


def parse_token(text: str) -> JoinToken:
    """Parse a join token. Raises ``TokenInvalid``, whose message does not contain ``text``."""
    match = _TOKEN.fullmatch(text.strip())
    if match is None:
        raise TokenInvalid(
            "it is not a join token: expected synod-ROLE- and 80 more characters; copy all of it"
        )
    role, fingerprint, secret = match.groups()
    return JoinToken(Role(role), _bytes(fingerprint).hex(), _bytes(secret))


def _text(data: bytes) -> str:
    return base64.b32encode(data, padded=False).decode().lower()


def _bytes(text: str) -> bytes:
    return base64.b32decode(text.upper(), padded=False)
