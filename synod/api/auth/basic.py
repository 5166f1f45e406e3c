"""An access key as HTTP Basic authentication (RFC 7617): its id is the user, its secret the password. PURE.

It is for clients that cannot sign. Unlike a signature it gives the secret away to whoever reads the request,
and browsers repeat it unasked, so only the ports of ``synod.api.core.ports`` take it.
"""

import base64
import hmac
import re
from typing import NamedTuple

from journal.http.messages import Request
from synod.api.auth.policy.principals import KEY_PREFIX

CHALLENGE = {"www-authenticate": 'Basic realm="synod", charset="UTF-8"'}
MISSING = "Authentication is required: send an access key's id and secret as Basic authentication."
WRONG = "The access key's id or secret is wrong."

_KEY = re.compile(rf"{KEY_PREFIX}[A-Z0-9]{{11}}")


class Basic(NamedTuple):
    """What a request offers. Both are empty if its header cannot be decoded."""

    key: str
    secret: bytes

    def __repr__(self) -> str:
        return f"Basic({self.key_for_logs!r})"

    @property
    def key_for_logs(self) -> str:
        """Empty unless it looks like a key's id: somebody may have put the secret there."""
        return self.key if _KEY.fullmatch(self.key) else ""

    def has_secret(self, secret: str) -> bool:
        return hmac.compare_digest(self.secret, secret.encode())


def read(request: Request) -> Basic | None:
    """Return a request's Basic credentials; None: it uses another scheme, or none."""
    scheme, _, encoded = request.headers.get("authorization", "").partition(" ")
    if scheme.lower() != "basic":
        return None
    try:
        key, _, secret = base64.b64decode(encoded.strip(), validate=True).partition(b":")
    except ValueError:
        return Basic("", b"")
    # Frameworks read them from files, with the end of the line.
    return Basic(key.decode("utf-8-sig", "replace").strip(), secret.strip())
