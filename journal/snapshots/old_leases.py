"""What becomes of a backup's leases and locks in a restored history (``journal.model.lease_pause``). PURE."""

import math
import re
from collections.abc import Mapping
from typing import NamedTuple

from journal.model import lease_pause
from journal.model.etcd import LEASES
from journal.space.leases import Lease

PAUSE_MS_MIN = 60_000
"""Covers leases that the backup does not know. It is the TTL of a session of etcd's clients by default, and
the longest that Synod's own client relies on a renewal (``client.leases.TERM_S_MAX``)."""
SESSION_TTL_MS_MAX = 300_000
"""A lease up to this TTL may hold a lock in any form. A longer one counts only if it has a lock's key."""

_HEX_ENDING = re.compile(rb"[/-]([0-9a-f]{1,16})(?:\.[a-z]+)?\Z")


class Pause(NamedTuple):
    """The settings of a restored history's pause."""

    exempt: bytes = b""
    """From ``lease_pause.pack_patterns``: the keys of programs that notice a restore by themselves."""
    lock_ttl_s: float | None = None
    """The longest TTL of a lock in the lost history, if the operator knows it. 0: there is no pause."""

    def is_dropped(self, key: bytes, lease: int) -> bool:
        """Return whether ``key`` is a place in a lock's line, or an earlier pause. A client could take such
        a key for its own, although it gave up the lock after the backup."""
        if key == lease_pause.KEY:
            return True
        ending = _HEX_ENDING.search(key[-32:]) if lease else None  # in both APIs, it ends in its lease
        return ending is not None and int(ending[1], 16) == lease and not self._is_exempt(key)

    def duration_ms(self, leases: Mapping[int, Lease]) -> int:
        """Return how long a holder may believe in a lock, given the backup's ``leases``."""
        if self.lock_ttl_s is not None:
            return math.ceil(self.lock_ttl_s * 1000)
        ttls_ms = (lease.ttl_ms for number, lease in leases.items() if self._may_hold_lock(number, lease))
        return max(PAUSE_MS_MIN, max(ttls_ms, default=0))

    def _may_hold_lock(self, number: int, lease: Lease) -> bool:
        if lease.ttl_ms > SESSION_TTL_MS_MAX:
            return any(self.is_dropped(key, number) for key in lease.keys)
        return not lease.keys or any(
            key.startswith(LEASES) or key == lease_pause.KEY or not self._is_exempt(key) for key in lease.keys
        )

    def _is_exempt(self, key: bytes) -> bool:
        return key.startswith(lease_pause.RESERVED_PREFIX) or bool(lease_pause.matcher(self.exempt)(key))
