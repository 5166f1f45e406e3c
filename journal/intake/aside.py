"""Offers that wait outside the leader's queue while their old range conditions are checked. PURE.

Such a check can take seconds (``rewrites.RangeCheck``). Meanwhile other clients' offers pass, and those of
the same client wait behind it, to keep their order. One check runs at a time, so the cost for each turn and
each slot does not grow with the waiting offers. Parties take turns, check by check.

A checked offer returns to the *back* of the queue, so that many of them cannot starve the others. Its client
stays set aside until it is that offer's turn, because the client's later offers may be ahead of it.
"""

from collections.abc import Callable, Hashable

from journal.intake.parties import Party
from journal.intake.rewrites import RangeCheck
from journal.intake.work_queue import WorkQueue
from journal.offer_parts import RawOffer
from journal.offers import Rejected
from journal.space import Space


class SetAside[T]:
    """For each client that is set aside, the part of a batch whose offer is checked, and the later parts."""

    def __init__(self, space: Space, now: Callable[[], float]) -> None:
        self._space, self._now = space, now
        self.clients: dict[Hashable, tuple[RawOffer, list[T]]] = {}
        self._unchecked = WorkQueue[Hashable](1)
        self.check: RangeCheck | None = None
        """The current check. It must be told of every folded slot."""
        self.checked: T | None = None
        """The part that was returned with a finished ``check``, until the next ``step``."""

    @property
    def is_returning(self) -> bool:
        """True while the client of ``checked`` is still set aside for it."""
        return len(self.clients) > self._unchecked.count

    def add(self, party: Party, client: Hashable, offer: RawOffer, part: T) -> None:
        """Set ``client`` aside until ``offer``, the only one of ``part``, is checked."""
        assert client not in self.clients, client
        self.clients[client] = offer, [part]
        self._unchecked.add(party, b"", client)

    def step(self, work_max: int) -> T | None:
        """Advance the check of the next client's offer. Return its part once the check has finished."""
        self.checked = None
        if not self._unchecked.count:
            self.check = None
            return None
        offer, parts = self.clients[self._unchecked.first()]
        if self.check is None or not self.check.answers(offer):
            self.check = RangeCheck(offer, self._space)
        self.check.advance(work_max, self._now)
        if self.check.result is not None:
            self._unchecked.pop(1)
            self.checked = parts[0]
        return self.checked

    def try_check(self, offer: RawOffer, work_max: int) -> bool | Rejected | None:
        """Return the result of the check for ``offer``; None if it is unknown after ``work_max`` of work."""
        check = self.check
        if check is None or not check.answers(offer):
            check = RangeCheck(offer, self._space)
            check.advance(work_max, self._now)
            if check.result is None and not self.clients:
                self.check = check  # the offer is set aside next, and its check goes on from here
        return check.result
