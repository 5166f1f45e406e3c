"""Planted bugs in ``transact``. The journal handles each offer correctly, so only the runs show them."""

from collections.abc import Callable

import pytest

from journal.client import OfferUnknown, Transaction, transacting
from journal.offers import DeleteRange, Reason, Rejected
from synod.history import Rule
from tests.sim.hunt import Plant, mutant, only

RULES: dict[str, Rule] = {}
"""The checker's rule that must catch each bug."""


def caught_by(rule: Rule) -> Callable[[Plant], Plant]:
    def add(plant: Plant) -> Plant:
        RULES[plant.__name__] = rule
        return mutant(30, shape=only("scenarios=transactions clients=0 storm_s=4"))(plant)

    return add


@caught_by(Rule.RUN_SNAPSHOT)
def concurrent_reads_keep_their_own_revisions(patch: pytest.MonkeyPatch) -> None:
    def fix_revision(self, revision):
        self.revision = revision
        return revision

    patch.setattr(Transaction, "_fix_revision", fix_revision)


@caught_by(Rule.RUN_STALE)
def a_read_only_run_is_not_confirmed(patch: pytest.MonkeyPatch) -> None:
    async def confirm(_self):
        return True

    patch.setattr(Transaction, "_confirm", confirm)


@caught_by(Rule.RUN_CONFLICT)
def a_transaction_omits_its_scans_from_its_offer(patch: pytest.MonkeyPatch) -> None:
    original = Transaction.offer
    patch.setattr(Transaction, "offer", lambda self: (offer := original(self)) and offer._replace(ranges=()))


@caught_by(Rule.RUN_WRITES)
def a_transaction_shortens_its_range_deletes(patch: pytest.MonkeyPatch) -> None:
    def offer(self):
        self._mutations = [
            DeleteRange(each.start, each.start + b"\0") if isinstance(each, DeleteRange) else each
            for each in self._mutations
        ]
        return original(self)

    original = Transaction.offer
    patch.setattr(Transaction, "offer", offer)


@caught_by(Rule.RUN_OUTCOME)
def a_transaction_runs_again_after_an_unknown_outcome(patch: pytest.MonkeyPatch) -> None:
    async def commit(*arguments):
        try:
            return await original(*arguments)
        except OfferUnknown:
            return Rejected(Reason.READ, "reads")

    original = transacting._commit
    patch.setattr(transacting, "_commit", commit)
