"""What keeps a lock from having two holders after a restore. PURE.

A holder in the lost history believes in its lease until the TTL has passed. The backup may know neither that
lease nor the lock, and any key with a lease may be a lock. So a restored history begins with a *pause*, in
which the leader attaches no key to a lease. The pause is itself a key with a lease that nobody renews, so it
needs no time of day, and every leader honours it.

The backup's own leases are *inherited*: they last for their TTL, but cannot be renewed. Otherwise a client
could go on renewing one, and believe in a lock that it took after the backup.
"""

import re
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final

KEY: Final = b"synod/restore/pause"
"""Exists during the pause. Its value has a line for each pattern of keys that are exempt."""
LEASE: Final = int.from_bytes(b"paused", "big")
"""The lease of ``KEY``."""
INHERITED: Final = 0
"""The revision at which an inherited lease counts as granted. No offer has it."""
RESERVED_PREFIX: Final = b"synod/"
"""The journal's own keys are always exempt."""


def pack_patterns(patterns: Iterable[bytes]) -> bytes:
    """Return the value of ``KEY``. In a pattern, ``*`` stands for one whole segment of a key."""
    return b"\n".join(sorted(set(patterns)))


@lru_cache(maxsize=1)
def matcher(packed: bytes) -> Callable[[bytes], object]:
    """Return a function that says whether a key has one of the ``packed`` patterns."""
    patterns = (
        b"/".join(b"[^/]*" if segment == b"*" else re.escape(segment) for segment in line.split(b"/"))
        for line in packed.split(b"\n")
    )
    return re.compile(b"|".join(patterns)).fullmatch
