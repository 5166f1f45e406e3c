"""Planted bugs in how followers forward calls to the leader. ``hunt.py`` runs them."""

from dataclasses import replace

import pytest

from journal.node.requests.forwarding import Forwarder, ForwardReceiver
from tests.sim.hunt import mutant


@mutant(40, "one_address=yes", "repeat=0.1", "reorder=0.1")
def matches_any_response_to_the_oldest_forwarded_call(patch: pytest.MonkeyPatch) -> None:
    def step(self, message, now):
        original(self, replace(message, number=next(iter(self._sent), 0)), now)

    original = Forwarder.step
    patch.setattr(Forwarder, "step", step)


@mutant(20, "scenarios=one_shots", "repeat=0.2")
def serves_a_forwarded_message_twice(patch: pytest.MonkeyPatch) -> None:
    def step(self, *arguments):
        self._numbers.clear()
        original(self, *arguments)

    original = ForwardReceiver.step
    patch.setattr(ForwardReceiver, "step", step)


@mutant(40, "scenarios=one_shots", "sessions=3", "loss=0.1")
def passes_on_the_refusal_of_a_repeated_offer(patch: pytest.MonkeyPatch) -> None:
    def finish(self, pending, result):
        pending.is_in_doubt = False
        original(self, pending, result)

    original = Forwarder._finish
    patch.setattr(Forwarder, "_finish", finish)
