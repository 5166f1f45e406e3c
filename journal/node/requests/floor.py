"""Advances the revision when forgetting a client's session would otherwise lock out all new clients.

To apply offers only once, the fold answers ``Expired`` if an unknown client's base (the last revision it saw)
is below the *forgotten floor*: one above the revision at which a forgotten client's last offer was decided
(``space.sessions``). If that offer was rejected at the current revision, no base can be high enough, and
``Expired`` advances nothing. That lasts until a known client commits, which may be never. So the leader then
advances the revision by one with an offer that changes nothing.
"""

from typing import Final

from journal.errors import JournalError, Overloaded
from journal.intake.admission import Admission
from journal.intake.gate import unpack_batch
from journal.limits import Limits
from journal.node.membership.leader_state import LeaderState
from journal.offers import Offer, Verdict, pack_nameless
from journal.space import Space

FLOOR_LABEL: Final = "above the forgotten clients"
"""Label of the empty offer with which the leader advances the revision, as tails show it."""

_KEY: Final = b"synod/floor"


class FloorKeeper:
    """Advances the revision when it is too low to tell new clients from those whose sessions were dropped."""

    def __init__(self, space: Space, leader_state: LeaderState, admission: Admission, limits: Limits) -> None:
        self._space = space
        self._leader_state = leader_state
        self._admission = admission
        self._limits = limits
        self._is_offered = False

    def advance_if_needed(self) -> None:
        """As leader, submit an empty offer if new clients need a higher revision. Cheap if they do not."""
        space = self._space
        if space.forgotten_floor <= space.revision or self._is_offered or not self._leader_state.leads:
            return
        # A condition without mutations is accepted and gets its own revision. It is rejected only if the
        # key was written after this revision, and then that write has advanced the journal.
        offer = Offer(mutations=(), reads=(_KEY,), at=space.revision, label=FLOOR_LABEL)
        batch = unpack_batch(pack_nameless([offer], space.revision), self._limits)
        self._is_offered = True
        try:
            self._admission.submit(batch, self._answered)
        except Overloaded:
            self._is_offered = False  # the next fold or tick retries, if the floor is still ahead

    def _answered(self, _result: list[Verdict] | JournalError) -> None:
        self._is_offered = False
