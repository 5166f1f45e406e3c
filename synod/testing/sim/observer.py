"""The hooks through which checkers see the inside of a simulated cluster."""

from collections.abc import Callable, Sequence
from typing import Any

from journal.errors import JournalError
from journal.offers import Verdict
from journal.paxos.messages import Envelope
from journal.space import Folded
from journal.space.work import Steps
from journal.types import Slot
from synod.testing.sim.machine import Life


class Observer:
    """An observer that checks nothing. Subclasses override the hooks."""

    def __init__(self) -> None:
        self.grants: dict[int, int] = {}
        """The grant revision of each lease that is known to exist."""

    async def run(self) -> None:
        """Run beside the cluster, until cancelled."""

    def started(self, life: Life) -> None:
        """A node has started from its disk. From now on, ``folded`` is called for it."""
        space = life.node.space
        fold: Callable[..., Folded] = space.fold

        def watched(slot: Slot, entry: bytes, batches: Sequence[Any] | None = None) -> Folded:
            folded = fold(slot, entry, batches)
            if life.is_alive:
                self.folded(life, slot, entry, folded)
            return folded

        fold_in_steps: Callable[..., Steps[Folded]] = space.fold_in_steps

        def watched_steps(slot: Slot, entry: bytes, batches: Sequence[Any] | None = None) -> Steps[Folded]:
            folded = yield from fold_in_steps(slot, entry, batches)
            if life.is_alive:
                self.folded(life, slot, entry, folded)
            return folded

        space.fold = watched  # type: ignore[method-assign]
        space.fold_in_steps = watched_steps  # type: ignore[method-assign]

    def folded(self, life: Life, slot: Slot, entry: bytes, folded: Folded) -> None:
        """A node has folded a slot."""

    def sent(self, life: Life, envelope: Envelope) -> None:
        """A node sends a message to a peer."""

    def admitted_peer(self, sender: Life, to: Life) -> None:
        """A stream between two nodes has opened."""

    def answered(self, life: Life, data: bytes, result: list[Verdict] | JournalError) -> None:
        """A node responds to a batch of offers."""
