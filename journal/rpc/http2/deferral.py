"""Deferral of TLS handshakes: a busy node asks a client to retry later, before any cryptography. PURE.

A client that can wait lists ``DEFERRABLE`` among the protocols (ALPN) of its ClientHello. No server selects
it. A busy node responds with a TLS alert, followed by the delay.
Nothing authenticates that response, so the client bounds the delay.
"""

import struct

from journal.fleet import DEFERRAL_S_MAX

DEFERRABLE = "synod-deferrable"
DEFERRED_S_MAX = 8 * DEFERRAL_S_MAX
"""Total delay after which a client makes one handshake that cannot be deferred. Well above the lease TTL of
the largest fleet, so that the handshakes of a whole fleet stay spread out."""

_ALERT = bytes.fromhex("15 0303 0002 02 50")  # fatal: internal_error
_DELAY_MS = struct.Struct(">I")


def is_deferrable(hello: bytes) -> bool:
    """Return whether a TLS ClientHello says that its client accepts being told to retry later."""
    return DEFERRABLE.encode() in hello


def pack_deferral(delay_s: float) -> bytes:
    return _ALERT + _DELAY_MS.pack(round(delay_s * 1000))


def unpack_deferral(response: bytes) -> float | None:
    """Return the retry delay in seconds if a node's response to a ClientHello is a deferral, else None."""
    if not response.startswith(_ALERT) or len(response) != len(_ALERT) + _DELAY_MS.size:
        return None
    delay_ms: int = _DELAY_MS.unpack_from(response, len(_ALERT))[0]
    return min(delay_ms / 1000, DEFERRAL_S_MAX)


class Deferrals:
    """The total time for which one busy node has told this client to postpone its TLS handshake.

    An attacker can keep a node busy with handshakes that stall. So a client that has been deferred for too
    long makes one attempt that the node cannot defer.
    """

    def __init__(self) -> None:
        self._total_s = 0.0

    def note(self, delay_s: float) -> None:
        self._total_s += delay_s

    def begin_attempt(self) -> bool:
        """Return whether the next handshake may be deferred; once per ``DEFERRED_S_MAX`` it may not."""
        if self._total_s < DEFERRED_S_MAX:
            return True
        self._total_s = 0.0
        return False
