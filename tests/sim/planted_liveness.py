"""Planted bugs that show only in idle clusters, on slow hardware, or under faults that are never healed."""

from dataclasses import replace

from journal.client.send_window import SendWindow
from journal.intake.fair_queue import FairQueue
from journal.paxos.election import ElectionTimer
from journal.paxos.leader import Leadership
from journal.paxos.timeouts import Timeouts
from journal.rpc.peers import send_queue
from tests.sim.hunt import mutant
from tests.sim.options import idle, only_lasting_faults, slow_hardware


def _shaped(shape, **settings):
    return lambda options: replace(shape(options), **settings)


@mutant(60, "nodes=3", shape=idle)
def answers_without_a_fence(patch):
    patch.setattr(Leadership, "_fence_slots", 0)


@mutant(100, "nodes=3", shape=idle)
def fences_with_one_no_op(patch):
    """A new leader commits only one no-op before it serves reads, as in Raft."""
    patch.setattr(Leadership, "_fence_slots", 1)


@mutant(200, "nodes=3", shape=only_lasting_faults)
def a_leader_whose_disk_hangs_stays(patch):
    patch.setattr(Timeouts, "disk_hangs", False)


@mutant(200, "nodes=3", shape=only_lasting_faults)
def a_leader_that_cannot_commit_stays(patch):
    patch.setattr(Leadership, "stalled_s", lambda self, now: 0.0)
    patch.setattr(Leadership, "_check_speed", lambda self, now: None)


@mutant(200, "nodes=3", shape=only_lasting_faults)
def nobody_challenges_a_stalled_leader(patch):
    patch.setattr(ElectionTimer, "plan_challenge", lambda self, now: None)


@mutant(10, shape=_shaped(slow_hardware, sync_s=1.0, import_bytes=0))
def elections_allow_no_time_for_syncs(patch):
    patch.setattr(Timeouts, "step_s", lambda self, base_s, size_bytes: base_s)
    patch.setattr(
        ElectionTimer, "extend_overdue_phase1", lambda self, now: self.restart(now - self.drawn_timeout_s)
    )


@mutant(10, shape=_shaped(slow_hardware, crash_s=0.0))
def resends_messages_that_are_still_in_transit(patch):
    patch.setattr(Timeouts, "repeat_s", lambda self, *_, **__: self._retry_s)
    patch.setattr(send_queue, "_repeat_key", lambda message: None)


@mutant(
    10,
    shape=_shaped(
        slow_hardware, crash_s=0.0, link_mbit=10.0, import_bytes=4_000_000, shared_uplink=True, nodes=5
    ),
)
def heartbeats_wait_behind_entries(patch):
    patch.setattr(send_queue.SendQueue, "_lane_of", lambda self, message, key: self._entries)


@mutant(
    30, shape=_shaped(slow_hardware, crash_s=0.0, link_mbit=10.0, import_bytes=10_000_000, shared_uplink=True)
)
def a_client_sends_its_whole_import_at_once(patch):
    patch.setattr(SendWindow, "available_bytes", 1 << 30)


@mutant(
    10,
    shape=_shaped(slow_hardware, crash_s=0.0, link_mbit=10.0, import_bytes=20_000_000, shared_uplink=False),
)
def small_writes_wait_behind_a_whole_import(patch):
    patch.setattr(FairQueue, "must_wait", lambda *_arguments: False)


@mutant(20, shape=_shaped(slow_hardware, crash_s=0.0, latency_s=0.15))
def allows_no_time_for_tcp_to_recover(patch):
    patch.setattr(Timeouts, "tcp_stall_s", 0.0)
