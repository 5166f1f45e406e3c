"""The hooks through which checkers see the inside of a simulated cluster."""

from __future__ import annotations

from journal.errors import JournalError
from journal.offers import Verdict
from journal.paxos.messages import Envelope
from synod.testing.sim.machine import Life


class Observer:
    """An observer that checks nothing. Synod's own tests override the hooks."""

    def __init__(self) -> None:
        self.grants: dict[int, int] = {}
        """The grant revision of each lease that is known to exist."""

    async def run(self) -> None:
        """Run beside the cluster, until cancelled."""

    def started(self, life: Life) -> None:
        """A node has started from its disk."""

    def sent(self, life: Life, envelope: Envelope) -> None:
        """A node sends a message to a peer."""

    def admitted_peer(self, sender: Life, to: Life) -> None:
        """A stream between two nodes has opened."""

    def answered(self, life: Life, data: bytes, result: list[Verdict] | JournalError) -> None:
        """A node responds to a batch of offers."""
