"""Machine tokens: ``synod-machine-…``, with the cluster's endpoints and its CA's fingerprint. PURE.

One stands for several join tokens, whose secrets are derived from its own: one for each role and each machine
that it admits. The cluster knows only those, so a token that is edited gives no further role.
"""

import base64
import hmac
import zlib
from typing import Final, NamedTuple

from journal.security.identity import Role, identity
from journal.security.tokens import SECRET_BYTES, JoinToken, TokenInvalid
from journal.util.endpoints import is_endpoint
from synod.machine.plan import EDGE, SERVER, WORKER

PREFIX: Final = "synod-machine-"
MACHINES_MAX: Final = 100
ADMITS: Final = {SERVER: Role.OPERATOR, WORKER: Role.AGENT, EDGE: Role.BALANCER}
"""The identity that each role gets by the token. A server admits its programs itself: it has the CA's key."""

_FINGERPRINT_BYTES: Final = 32
_KEYS_BYTES: Final = _FINGERPRINT_BYTES + SECRET_BYTES


class MachineToken(NamedTuple):
    """See the module."""

    cluster: str
    endpoints: tuple[str, ...]
    roles: tuple[str, ...]
    machines: int
    fingerprint: str
    secret: bytes

    def __str__(self) -> str:
        text = f"{self.cluster} {','.join(self.endpoints)} {','.join(self.roles)} {self.machines}"
        data = bytes.fromhex(self.fingerprint) + self.secret + text.encode()
        return PREFIX + base64.urlsafe_b64encode(data + _checksum(data), padded=False).decode()

    def __repr__(self) -> str:
        return f"MachineToken({self.cluster})"  # a log must not show it

    def join_tokens(self, role: str) -> list[JoinToken]:
        """Return the one-time tokens of a role. A machine takes the first that is not used."""
        secrets = (hmac.digest(self.secret, f"{role} {n}".encode(), "sha256") for n in range(self.machines))
        return [JoinToken(ADMITS[role], self.fingerprint, secret[:SECRET_BYTES]) for secret in secrets]


def parse_machine_token(text: str) -> MachineToken:
    """Return the token that ``text`` is. Raises ``TokenInvalid``, which does not repeat it."""
    invalid = TokenInvalid("the token is incomplete or damaged: copy all of it")
    try:
        # Line breaks and other stray characters are skipped; the checksum finds what is missing.
        encoded = text.strip().removeprefix(PREFIX)
        packed = base64.b64decode(encoded, altchars=b"-_", validate=False, padded=False, ignorechars=b"")
        data = packed[:-4]
        cluster, endpoints, roles, machines = data[_KEYS_BYTES:].decode().split(" ")
        token = MachineToken(
            identity(cluster, Role.NODE, "1").cluster,
            tuple(endpoints.split(",")),
            tuple(roles.split(",")),
            int(machines),
            data[:_FINGERPRINT_BYTES].hex(),
            data[_FINGERPRINT_BYTES:_KEYS_BYTES],
        )
    except ValueError:
        raise invalid from None
    is_sound = all(map(is_endpoint, token.endpoints)) and set(token.roles) <= ADMITS.keys()
    if packed[-4:] != _checksum(data) or not is_sound or not 0 < token.machines <= MACHINES_MAX:
        raise invalid
    return token


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4, "big")
