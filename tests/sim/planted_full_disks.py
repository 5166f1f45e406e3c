"""Planted bugs in the handling of full disks. ``hunt.py`` runs them."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from journal.node.disk import full_disks
from journal.node.disk.full_disks import Plan
from journal.node.membership.manager import MembershipManager
from journal.paxos.config import DiskState
from journal.paxos.core import Paxos
from journal.paxos.messages import Accept
from journal.types import NodeId
from tests.sim.hunt import mutant
from tests.sim.options import Options, only_full_disks


def short(options: Options) -> Options:
    return replace(only_full_disks(options), nodes=3, storm_s=6.0, clients=1, pause_s=0.3, tails=0)


def change_plan(patch: pytest.MonkeyPatch, change: Callable[[Plan, list[NodeId]], Plan]) -> None:
    """Alter the leader's policy for full disks. ``change`` gets the correct ``Plan`` and the full nodes."""

    def plan(leader: NodeId, alive: Any, *more: Any) -> Plan:
        return change(full_disks.plan(leader, alive, *more), [node for node in alive if alive[node].full])

    patch.setattr("journal.node.disk.capacity.plan", plan)


@mutant(20, shape=short)
def acknowledges_what_it_has_no_room_for(patch: pytest.MonkeyPatch) -> None:
    def on_accept(self: Paxos, sender: NodeId, message: Accept) -> None:
        original(self, sender, message)
        if self.disk_state.rests and message.ballot == self.ballot:
            self._outbox.ack(message.ballot, message.slot)

    original = Paxos.on_accept
    patch.setattr(Paxos, "on_accept", on_accept)


@mutant(20, shape=short)
def one_full_disk_stops_all_offers(patch: pytest.MonkeyPatch) -> None:
    """The leader refuses offers as soon as any one disk is full."""
    change_plan(patch, lambda plan, full: plan._replace(refuses_for=min(full, default=None)))


@mutant(20, shape=short)
def a_full_leader_stays(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(MembershipManager, "transfer_for_bad_disk", lambda self, now, event: None)
    patch.setattr("journal.paxos.leader.Leadership.should_be_replaced", lambda self, now: False)


@mutant(20, shape=short)
def a_full_node_never_stops_storing_entries(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("journal.node.disk.resting.is_spent", lambda *_sizes, was_spent: False)


@mutant(20, shape=short)
def a_full_node_never_resumes_storing_entries(patch: pytest.MonkeyPatch) -> None:
    def note_disk_state(self: Paxos, state: DiskState) -> None:
        self.disk_state = state._replace(rests=state.rests or self.disk_state.rests)

    patch.setattr(Paxos, "note_disk_state", note_disk_state)


@mutant(40, shape=short)
def a_full_node_that_the_quorum_needs_stops_storing(patch: pytest.MonkeyPatch) -> None:
    change_plan(patch, lambda plan, full: plan._replace(excused=tuple(full)))


@mutant(40, shape=short)
def a_majority_of_full_disks_takes_puts(patch: pytest.MonkeyPatch) -> None:
    change_plan(patch, lambda plan, _full: plan if plan.hands_over else plan._replace(refuses_for=None))
