"""A budget for the memory that open calls keep, such as their requests or a tail's filter. PURE.

The number of calls is limited, but each may keep megabytes for as long as its client likes. So all callers
share a budget. Once it is spent, a reserve of half as much admits only callers that keep little, so that one
client cannot lock the others out.
"""

from collections.abc import Hashable
from typing import Final

from journal.errors import Overloaded
from journal.security.policy import Caller

FREE_BYTES: Final = 2_048
"""So much of each call is not counted. Small calls are thus never refused, and cost no bookkeeping."""
MODEST_DIVISOR: Final = 16
"""A caller may use the reserve while it keeps at most this fraction of the budget."""
RETRY_AFTER_MS: Final = 250


class CallMemory:
    """The bytes that calls keep, by caller: an identity, or without one a connection."""

    def __init__(self, limit: str, bytes_max: int) -> None:
        self.bytes = 0
        self._limit, self._bytes_max = limit, bytes_max
        self._by_caller: dict[Hashable, int] = {}

    def take(self, caller: Caller, size: int) -> None:
        """Count ``size`` bytes of one call until ``release``. Raises ``Overloaded``."""
        if (size := size - FREE_BYTES) <= 0:
            return
        owner = caller.identity or caller.address
        own = self._by_caller.get(owner, 0) + size
        reserve = self._bytes_max // 2 if own <= self._bytes_max // MODEST_DIVISOR else 0
        if self.bytes + size > self._bytes_max + reserve:
            raise Overloaded(self._limit, self._bytes_max, RETRY_AFTER_MS)
        self._by_caller[owner] = own
        self.bytes += size

    def release(self, caller: Caller, size: int) -> None:
        if (size := size - FREE_BYTES) <= 0:
            return
        owner = caller.identity or caller.address
        if own := self._by_caller.pop(owner) - size:
            self._by_caller[owner] = own
        self.bytes -= size
