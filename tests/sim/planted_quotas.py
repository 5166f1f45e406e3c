"""Planted bugs in applications' quotas. ``hunt.py`` runs them."""

import pytest

from journal.node.applications.quotas import Quotas
from journal.node.applications.reservations import Reserved
from journal.node.applications.roster import Roster
from journal.node.node import Node
from journal.security.quotas import UNLIMITED
from journal.space.leases import LeaseTable
from journal.space.sizes import PrefixSizes
from tests.sim.hunt import mutant, only

CALM = only("scenarios=applications clients=0 storm_s=8")
CRASHES = only(
    "scenarios=applications clients=0 storm_s=12 disk_s=0.1 crash_s=0.7 down_s=0.2 election_timeout_s=0.3"
)


@mutant(5, shape=CALM)
def gives_applications_no_quota(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Quotas, "_quota_of", lambda _self, _who: UNLIMITED)


@mutant(5, shape=CALM)
def reserves_no_leases_for_the_cluster(patch: pytest.MonkeyPatch) -> None:
    def exceeded(self, *arguments):
        limit = original(self, *arguments)
        return "" if limit.startswith("reserved") else limit

    original = Quotas._exceeded
    patch.setattr(Quotas, "_exceeded", exceeded)


@mutant(5, shape=CALM)
def does_not_charge_offers_in_flight(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Reserved, "add", lambda *_arguments: None)


@mutant(30, shape=CRASHES)
def admits_applications_before_it_has_folded_what_it_inherited(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Node, "_needs_barrier", lambda self, batch, _caller: batch.base > self.space.revision)


@mutant(20, "scenarios=applications")
def counts_changes_of_keys_that_the_count_has_yet_to_reach(patch: pytest.MonkeyPatch) -> None:
    def fold(self, *arguments):
        positions = {size: size.uncounted for size in self.unfinished}
        for size in positions:
            size.uncounted = None
        yield from list(original(self, *arguments))
        for size, position in positions.items():
            size.uncounted = position

    original = PrefixSizes.fold
    patch.setattr(PrefixSizes, "fold", fold)


@mutant(20, "scenarios=applications")
def forgets_whose_leases_it_has_at_a_restart(patch: pytest.MonkeyPatch) -> None:
    def restore_lease(self, *arguments):
        original(self, *arguments)
        self.leases_by_owner.clear()

    original = LeaseTable.restore_lease
    patch.setattr(LeaseTable, "restore_lease", restore_lease)


@mutant(5, shape=CALM)
def keeps_the_leases_of_a_revoked_identity(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Roster, "is_revoked", lambda *_arguments: False)
