"""Planted bugs that let one client's work delay the others. ``greedy.py`` catches them."""

from dataclasses import replace

import pytest

from journal.intake import admission, arrivals, costs
from journal.intake.disk_pace import DiskPace
from journal.intake.fair_queue import FairQueue
from journal.intake.parties import Holdings
from journal.intake.work_queue import WorkQueue
from journal.node.requests.commands import CommandQueue
from tests.sim.hunt import mutant, only
from tests.sim.options import Options
from tests.sim.scenario_options import only_greedy


def greedy_mutant(kind: str):
    """Register a bug that runs with this kind of greedy client must catch."""
    return mutant(20, shape=lambda options: replace(only_greedy(options), scenarios=f"greedy_{kind}"))


class _FirstCome[T](WorkQueue[T]):
    def add(self, _party, _client, item):
        super().add(b"", b"", item)


@greedy_mutant("trims")
def proposes_offers_in_the_order_of_arrival(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(admission, "WorkQueue", _FirstCome)


@greedy_mutant("large_offers")
def validates_batches_in_the_order_of_arrival(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(arrivals, "WorkQueue", _FirstCome)


@greedy_mutant("trims")
def every_client_id_gets_a_share(patch: pytest.MonkeyPatch) -> None:
    for module in ("intake.arrivals", "node.node", "node.requests.forwarding"):
        patch.setattr(f"journal.{module}.party_of", lambda client, _caller: client)


@greedy_mutant("trims")
def rest_of_a_batch_goes_behind_its_clients_later_ones(patch: pytest.MonkeyPatch) -> None:
    def insert(self, items):
        self._items.extend(items)
        self.count += len(items)

    patch.setattr(WorkQueue, "insert", insert)


@greedy_mutant("revocations")
def work_in_flight_has_no_bound(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(admission, "STEPPED_WEIGHT", 0)


@greedy_mutant("old_ranges")
def scan_for_an_old_condition_costs_nothing(patch: pytest.MonkeyPatch) -> None:
    def scan(*_arguments):
        yield 1
        return 0

    patch.setattr(costs, "_scan", scan)


@greedy_mutant("puts")
def one_party_may_fill_the_leaders_queue(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Holdings, "may_leave", lambda _self, _party, free: free >= 0)


@greedy_mutant("trims")
def slow_batches_keep_others_out_of_the_window(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(FairQueue, "_may_pass", lambda *_arguments: False)


@greedy_mutant("compactions")
def compactions_always_go_before_offers(patch: pytest.MonkeyPatch) -> None:
    never = property(lambda _self: False, lambda _self, _value: None)
    patch.setattr(CommandQueue, "have_had_turn", never, raising=False)


def _with_disks_behind(options: Options) -> Options:
    """Return the options with a seed for which ``run`` lets the disks fall behind."""
    return replace(options, seed=4 * options.seed + 3, link_mbit=0.0)


@mutant(20, shape=lambda options: _with_disks_behind(only("storm_s=3")(options)))
def parties_that_wait_for_the_disks_are_never_resumed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(WorkQueue, "resume", lambda _self, _party: None)


@mutant(20, shape=lambda options: replace(only_greedy(_with_disks_behind(options)), scenarios="greedy_puts"))
def all_parties_wait_for_the_disks_if_one_writes_much(patch: pytest.MonkeyPatch) -> None:
    charge, must_wait = DiskPace.charge, DiskPace.must_wait
    patch.setattr(DiskPace, "charge", lambda self, _party, size: charge(self, b"", size))
    patch.setattr(DiskPace, "must_wait", lambda self, _party: must_wait(self, b""))
