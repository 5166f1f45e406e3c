"""Planted bugs in the detection of divergence. ``hunt.py`` runs them."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from journal.node import Node
from journal.node.membership.agreement import Agreement
from journal.paxos.messages import Compare, Envelope
from journal.repair.divergence import ChainComparison
from journal.types import NodeId, Slot
from tests.sim.divergence_options import diverging
from tests.sim.hunt import mutant
from tests.sim.options import Options


def three(kind: str) -> Callable[[Options], Options]:
    return lambda options: replace(diverging(options, kind), nodes=3, storm_s=0.5, log_slots_retained=4096)


@mutant(10, shape=three("put_back"))
def compares_no_chains(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ChainComparison, "own", None)


@mutant(10, shape=three("wrong_fold"))
def counts_the_votes_of_a_peer_that_differs(patch: pytest.MonkeyPatch) -> None:
    def admits(self: Agreement, envelope: Envelope) -> bool:
        original(self, envelope)
        return type(envelope.message) is not Compare

    original = Agreement.admits
    patch.setattr(Agreement, "admits", admits)
    patch.setattr(Agreement, "_may_send", lambda self, envelope: True)
    patch.setattr(ChainComparison, "is_in_doubt", False)


@mutant(20, shape=three("put_back"))
def serves_stale_reads_while_no_majority_agrees(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Node, "check_readable", lambda self: self._snapshots.check_readable())


@mutant(20, shape=three("put_back"))
def forgets_a_dispute_when_it_restarts(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("journal.repair.divergence.load_disputes", lambda storage: ({}, Slot(0)))


@mutant(10, shape=three("wrong_fold"))
def yields_to_any_peer_that_differs(patch: pytest.MonkeyPatch) -> None:
    def on_compare(self: ChainComparison, sender: NodeId, message: Compare, now: float) -> None:
        original(self, sender, replace(message, upheld_by=(sender,)), now)

    original = ChainComparison.on_compare
    patch.setattr(ChainComparison, "on_compare", on_compare)
    patch.setattr(ChainComparison, "_upheld_slot", lambda self, now: 0)


@mutant(20, shape=three("put_back"))
def is_outvoted_with_the_help_of_an_old_copy(patch: pytest.MonkeyPatch) -> None:
    def on_compare(self: ChainComparison, sender: NodeId, message: Compare, now: float) -> None:
        original(self, sender, replace(message, upheld_by=message.upheld_by and (sender,)), now)

    original = ChainComparison.on_compare
    patch.setattr(ChainComparison, "on_compare", on_compare)


@mutant(10, shape=three("wrong_fold"))
def compares_chains_of_different_slots(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ChainComparison, "_chain_at", lambda self, slot: self._space.chain)


@mutant(10, shape=three("wrong_fold"))
def one_node_that_differs_stops_the_majority(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ChainComparison, "_agreed_slots", lambda self, now: {self._node: self._space.applied})
