"""Planted bugs in how nodes forward calls to the leader. See ``hunt``."""

from __future__ import annotations

from dataclasses import replace

import pytest

from journal.node.forwarding import Forwarder
from tests.sim.hunt import mutant


@mutant(40, "one_address=yes", "repeat=0.1", "reorder=0.1")
def takes_any_answer_for_that_of_its_oldest_call(patch: pytest.MonkeyPatch) -> None:
    def step(self, message, now):
        original(self, replace(message, number=next(iter(self._sent), 0)), now)

    original = Forwarder.step
    patch.setattr(Forwarder, "step", step)
