"""Planted bugs that let one iteration of a node's event loop do unbounded work. ``turns.py`` catches them."""

from typing import Any

import pytest

from journal.intake.admission import Admission
from journal.intake.read_barriers import ReadBarriers
from journal.node.fold.folding import Folding
from journal.node.inbox import Inbox
from journal.node.lease.clock import LeaseClock
from journal.types import Revision, Slot
from tests.sim.hunt import mutant
from tests.sim.turns import EVERYTHING

LEASES = ("weights=0,0,0,0,0,1,0,0,0,0,0", "pause_s=0.02", "clients=4", "workers=3")
RANGES = ("weights=0,0,0,0,1,0,1,0,1,0,0", "pause_s=0.02", "clients=4", "workers=3")
BUSY = ("clients=4", "workers=4", "pause_s=0.002")


@mutant(20, *LEASES)
def expires_all_overdue_leases_at_once(patch: pytest.MonkeyPatch) -> None:
    def take(self: LeaseClock, leases: Any, **_limits: int) -> list[int]:
        return original(self, leases, leases_max=EVERYTHING, keys_max=EVERYTHING)

    original = LeaseClock.take
    patch.setattr(LeaseClock, "take", take)


@mutant(20, *LEASES)
def a_tick_scans_all_leases(patch: pytest.MonkeyPatch) -> None:
    def look(self: LeaseClock, leases: Any, lived: float, _looks_max: int) -> int:
        return original(self, leases, lived, EVERYTHING)

    original = LeaseClock._scan
    patch.setattr(LeaseClock, "_scan", look)


@mutant(20)
def processes_its_whole_inbox_at_once(patch: pytest.MonkeyPatch) -> None:
    def step(self: Inbox, now: float) -> None:
        while self.messages:
            original(self, now)

    original = Inbox.step
    patch.setattr(Inbox, "step", step)


@mutant(20)
def all_that_is_chosen_is_folded_at_once(patch: pytest.MonkeyPatch) -> None:
    def fold(self: Folding, now: float) -> int:
        self.work_max = EVERYTHING
        return original(self, now)

    original = Folding.fold
    patch.setattr(Folding, "fold", fold)


@mutant(20, *RANGES)
def a_single_offer_is_folded_at_once(patch: pytest.MonkeyPatch) -> None:
    def fold(self: Folding, now: float) -> int:
        offers = original(self, now)
        while self.is_mid_slot:
            offers += original(self, now)
        return offers

    original = Folding.fold
    patch.setattr(Folding, "fold", fold)


@mutant(20, *BUSY)
def a_slot_takes_offers_whatever_they_cost(patch: pytest.MonkeyPatch) -> None:
    def submit(self: Admission, raw: Any, reply: Any, **options: Any) -> None:
        original(self, raw._replace(work=0), reply, **options)

    original = Admission.submit
    patch.setattr(Admission, "submit", submit)


@mutant(40, *BUSY, "weights=0,0,0,0,0,0,0,0,1,0,1")
def all_reads_are_answered_at_once(patch: pytest.MonkeyPatch) -> None:
    def answer(self: ReadBarriers, applied: Slot, revision: Revision) -> None:
        self._answers_max = EVERYTHING
        original(self, applied, revision)

    original = ReadBarriers.answer
    patch.setattr(ReadBarriers, "answer", answer)
