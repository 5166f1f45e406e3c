"""Planted bugs that let one client's work delay the others. ``greedy.py`` catches them."""

import pytest

from journal.intake import admission, arrivals, costs
from journal.intake.fair_queue import FairQueue
from journal.intake.parties import Holdings
from journal.intake.work_queue import WorkQueue
from journal.node.requests.commands import CommandQueue
from tests.sim.hunt import mutant
from tests.sim.scenario_options import only_greedy

greedy_mutant = mutant(60, shape=only_greedy)


class _FirstCome[T](WorkQueue[T]):
    def add(self, _party, _client, item):
        super().add(b"", b"", item)


@greedy_mutant
def proposes_offers_in_the_order_of_arrival(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(admission, "WorkQueue", _FirstCome)


@greedy_mutant
def validates_batches_in_the_order_of_arrival(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(arrivals, "WorkQueue", _FirstCome)


@greedy_mutant
def every_client_id_gets_a_share(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(arrivals, "party_of", lambda client, _caller: client)


@greedy_mutant
def rest_of_a_batch_goes_behind_its_clients_later_ones(patch: pytest.MonkeyPatch) -> None:
    def insert(self, items):
        self._items.extend(items)
        self.count += len(items)

    patch.setattr(WorkQueue, "insert", insert)


@greedy_mutant
def work_in_flight_has_no_bound(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(admission, "STEPPED_WEIGHT", 0)


@greedy_mutant
def scan_for_an_old_condition_costs_nothing(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(costs, "may_be_old", lambda *_arguments: False)


@greedy_mutant
def one_party_may_fill_the_leaders_queue(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Holdings, "may_leave", lambda _self, _party, free: free >= 0)


@greedy_mutant
def slow_batches_keep_others_out_of_the_window(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(FairQueue, "_may_pass", lambda *_arguments: False)


@greedy_mutant
def compactions_always_go_before_offers(patch: pytest.MonkeyPatch) -> None:
    never = property(lambda _self: False, lambda _self, _value: None)
    patch.setattr(CommandQueue, "have_had_turn", never, raising=False)
