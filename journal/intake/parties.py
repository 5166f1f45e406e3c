"""Parties, who share a node, and their shares of a queue's limits. PURE.

A client id costs nothing, so the clients of one identity are one party. An anonymous client is its own.
"""

from typing import Final

from journal.offers import has_client
from journal.security.policy import Caller

type Party = str | bytes | None

LEADER: Final[Party] = None
"""The party of the leader's own offers, such as the expiries of leases."""

FREE_DIVISOR: Final = 15
"""A party may take more of a limit only while that leaves free 1/N of what it holds. So one party gets 15/16
of the limit, two get 15/31 each, and there is room for another (Choudhury and Hahne's dynamic threshold)."""


def party_of(client: bytes, caller: Caller | None) -> Party:
    """Return the party of a batch: its caller's identity, or else its client id, or else its connection."""
    if caller is None:
        return client
    return (client or caller.address) if caller.identity is None else caller.identity.short


def client_of(batch: bytes) -> bytes:
    """Return the client id of a packed batch, which need not be well formed."""
    return batch[3 : 3 + int.from_bytes(batch[2:3])] if has_client(batch) else b""


class Holdings(dict[Party, int]):
    """How much of one limit each party holds."""

    __slots__ = ()

    def give_back(self, party: Party, amount: int) -> None:
        if left := self.pop(party, 0) - amount:
            self[party] = left

    def take(self, party: Party, amount: int) -> None:
        self[party] = self.get(party, 0) + amount

    def may_leave(self, party: Party, free: int) -> bool:
        """Return whether ``party`` may take so much more that only ``free`` is left of the limit."""
        return self.get(party, 0) // FREE_DIVISOR <= free
