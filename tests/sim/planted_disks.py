"""Planted bugs in membership changes, snapshots, log trimming and disk repair. ``hunt.py`` runs them."""

from collections.abc import Callable, Iterable
from typing import Any

import pytest

from journal.client.router import Router
from journal.errors import StorageFailed
from journal.node import Node
from journal.node.disk import recovery as node_recovery
from journal.node.disk.maintenance import Maintenance
from journal.node.disk.writer import Writer
from journal.node.fold.tails import TailHub
from journal.node.membership.incarnations import Identities
from journal.paxos.leader import Leadership
from journal.paxos.membership import Membership
from journal.snapshots import serve
from journal.snapshots.records import FAMILIES, walk
from journal.space import spans
from journal.space.slots import Slots
from journal.space.unstored import DeferredWrites
from journal.space.versions import Versions
from journal.storage import Reader, Write
from journal.storage.log import LogStore
from journal.storage.records import CURRENT, SESSION, SPACE_FAMILIES, family_end
from journal.types import NodeId, Revision, Slot
from synod.testing.sim.disk import SimDisk
from tests.sim.hunt import core_mutant, mutant, only
from tests.sim.options import only_slow_disks
from tests.sim.watch import Watch

MEMBERS = ("members_s=0.3", "voters_max=5", "lull=0")
BEHIND = (
    *("log_slots_retained=1", "retain_revisions=1", "compact_s=0.2"),
    *("outage_s=0.8", "snapshot_idle_s=0.5"),
)
DAMAGED = ("damage_s=0.4", "crash_s=0.8", "spoiled_max=1")
PUT_BACK = ("put_back_s=0.5", "members_s=0", "wipe_s=0", "damage_s=0", "spoiled_max=1")
WIPED = ("wipe_s=1", "wiped_returns=yes", "members_s=0", "spoiled_max=1")

# -- members -----------------------------------------------------------------------------------------

core_mutant("applies_a_new_membership_immediately", 200, *MEMBERS)


@mutant(100, *MEMBERS, "window_slots=32")
def counts_a_commit_from_two_memberships(patch: pytest.MonkeyPatch) -> None:
    """Acks from the voters of a later membership count in addition to those of the slot's own voters."""

    def on_accepted(self: Leadership, sender: NodeId, slots: Iterable[Slot], now: float) -> None:
        acked = list(slots)
        for slot in acked:
            if slot in self._in_flight and sender in self._memberships.latest.voter_ids:
                self._in_flight[slot].acks.add(sender)
        original(self, sender, acked, now)

    original = Leadership.on_accepted
    patch.setattr(Leadership, "on_accepted", on_accepted)


@mutant(100, *MEMBERS, "crash_s=0.5")
def memberships_are_forgotten_on_restart(patch: pytest.MonkeyPatch) -> None:
    def memberships(self: LogStore, repair_writes: list[Write]) -> list[tuple[Slot, Membership]]:
        return []

    patch.setattr(LogStore, "_memberships", memberships)


# -- snapshots and trimming ------------------------------------------------------------------------------


@mutant(100, *BEHIND)
def a_snapshot_without_the_dedupe_table(patch: pytest.MonkeyPatch) -> None:
    def forgetful(view: Reader, after: bytes = b"", families: Iterable[bytes] = FAMILIES, **how: bool) -> Any:
        return walk(view, after, [family for family in families if family != SESSION], **how)

    patch.setattr(serve, "walk", forgetful)


@mutant(100, *BEHIND, "flush_interval_s=1", "power_s=0.5", "power_at_the_end=yes", "log_trim_step_slots=50")
def trims_the_log_before_its_folds_are_durable(patch: pytest.MonkeyPatch) -> None:
    """The log is trimmed before the folds of the trimmed slots are on disk, so a crash loses both."""

    def trim_step(self: Maintenance) -> list[Write]:
        end = Slot(self._space.applied + 1)
        self._writer.log(self._space.slots.trim_step(end, self._config.limits.log_trim_step_slots))
        return []

    def take(self: Writer) -> Any:
        if not self.log_writes or self._flush_wanted:
            return original(self)
        waiting, self.space_writes = self.space_writes, []
        batch = original(self)
        self.space_writes, batch.folded = waiting, self.flushed
        return batch

    original = Writer._take
    patch.setattr(Writer, "_take", take)
    patch.setattr(Maintenance, "_trim_step", trim_step)


@mutant(200, "log_slots_retained=1", "retain_revisions=10", "log_reach_bytes=3000")
def trims_log_entries_that_hold_old_versions(patch: pytest.MonkeyPatch) -> None:
    def log_needed_after(self: Versions, compacted: int) -> int:
        return compacted

    patch.setattr(Versions, "log_needed_after", log_needed_after)


@mutant(100, *BEHIND, "flush_interval_s=0.01", "crash_s=0.3")
def deferred_writes_are_lost_on_restart(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("journal.space.unstored.read_unstored", lambda reader, state: ([], {}))


@mutant(100, "flush_interval_s=0.01", "crash_s=0.3")
def the_index_misses_the_changes_since_it_was_stored(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("journal.space.live.LiveKeys.catch_up", lambda self, records: None)


@mutant(100, "cache_records=4")
def a_copy_hides_later_changes(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("journal.space.live.LiveKeys._outdate", lambda self, keys, records, before: None)


@mutant(20, "scenarios=queue")
def each_piece_of_a_span_inherits_all_its_deletions(patch: pytest.MonkeyPatch) -> None:
    def divided(span: spans.Span, *, may_list: bool) -> list[spans.Span]:
        pieces = original(span, may_list=may_list)
        for piece in pieces:
            if piece.keys is not None:
                piece.dead = span.dead
        return pieces

    original = spans.divided
    patch.setattr(spans, "divided", divided)


@mutant(200, "log_slots_retained=1", "retain_revisions=1", "late_bytes=16777216")
def trims_log_entries_that_hold_current_versions(patch: pytest.MonkeyPatch) -> None:
    def trim_step(self: Slots, keep_from: Slot, slots_max: int) -> list[Write]:
        late = self._space.versions.unstored
        settled, late.settled = late.settled, self._space.applied
        try:
            return original(self, keep_from, slots_max)
        finally:
            late.settled = settled

    original = Slots.trim_step
    patch.setattr(Slots, "trim_step", trim_step)
    patch.setattr(DeferredWrites, "has_unsettled", lambda self, revision: False)


@mutant(100, *BEHIND, "late_bytes=16777216")
def a_snapshot_omits_deferred_writes(patch: pytest.MonkeyPatch) -> None:
    def present(view: Reader, start: bytes = CURRENT) -> Any:
        return view.iterate(start, family_end(CURRENT))

    patch.setattr("journal.snapshots.records.present", present)


@mutant(100, *BEHIND, "log_reach_bytes=134217728")
def reads_values_from_a_log_that_a_snapshot_replaced(patch: pytest.MonkeyPatch) -> None:
    def restore(self: Slots) -> None:
        original(self)
        self.base = Revision(0)

    original = Slots.restore
    patch.setattr(Slots, "restore", restore)


@mutant(200, *BEHIND, "install_crash=1", "snapshot_step_records=3")
def a_half_installed_snapshot_is_taken_for_a_whole(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(node_recovery, "read_transfer", lambda storage: None)


# -- damaged and lost disks --------------------------------------------------------------------------------

core_mutant("treats_a_corrupt_record_as_an_empty_slot", 200, *DAMAGED)
core_mutant("believes_a_record_with_a_bad_checksum", 100, *DAMAGED)
core_mutant("overlooks_a_missing_log_record", 200, *DAMAGED)


@mutant(60, *WIPED)
def votes_after_its_disk_was_wiped(patch: pytest.MonkeyPatch) -> None:
    """Peers admit any node with a known id, even if its data directory is not the one that they recorded."""

    def admit(self: Identities, peer: NodeId, incarnation: bytes, *rest: Any) -> None:
        if peer in self._known:
            self._known[peer] = incarnation
        original(self, peer, incarnation, *rest)

    original = Identities.admit
    patch.setattr(Identities, "admit", admit)
    a_rolled_back_node_rejoins(patch)  # the rollback check would also detect an empty directory


@mutant(200, *WIPED, "crash_s=0.5")
def forgets_peer_incarnations_on_restart(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("journal.node.membership.incarnations.load_peers", lambda storage: {})
    a_rolled_back_node_rejoins(patch)


@mutant(60, *PUT_BACK)
def a_rolled_back_node_rejoins(patch: pytest.MonkeyPatch) -> None:
    """A node whose disk was rolled back ignores its peers' evidence of that."""
    patch.setattr("journal.repair.old_copies.holds", lambda *_told: True)


@mutant(400, *PUT_BACK, "crash_s=0.8", "power_s=1.2", pressure=True)
def a_rolled_back_node_loses_acknowledged_writes(patch: pytest.MonkeyPatch) -> None:
    """A node with a rolled-back disk rejoins. The check of the peer handshake is disabled too, so that only
    the resulting data loss can reveal the bug."""
    a_rolled_back_node_rejoins(patch)
    patch.setattr(Watch, "admitted_peer", lambda *_lives: None)


@mutant(60, *DAMAGED)
def a_corrupt_commit_label_stops_the_node(patch: pytest.MonkeyPatch) -> None:
    """A node exits if it reads a corrupt log entry while it looks up the label of a conflicting offer."""

    def label_of(self: TailHub, revision: int) -> str:
        found = self.read(type(self._space.revision)(revision - 1), 1).commits if revision else []
        return found[0].label if found else ""

    patch.setattr(TailHub, "label_of", label_of)


@mutant(300, *DAMAGED)
def rebuilds_a_key_space_without_clearing_it(patch: pytest.MonkeyPatch) -> None:
    """The old key space is not fully deleted before it is rebuilt from the log."""
    patch.setattr("journal.repair.rebuild.SPACE_FAMILIES", SPACE_FAMILIES[:1])


@mutant(
    60,
    shape=only(
        "sync_error_s=0.1 flush_interval_s=0.02 clients=1 pause_s=0.3 late_bytes=1"
        " log_reach_bytes=1 power_s=1.5 power_at_the_end=yes storm_s=5"
    ),
)
def a_failed_sync_is_tried_again(patch: pytest.MonkeyPatch) -> None:
    """A failed fsync is retried and succeeds, but the kernel has dropped the earlier unsynced writes."""

    async def write(self: SimDisk, writes: Iterable[Write], *, sync: bool) -> None:
        batch = list(writes)
        try:
            await original(self, batch, sync=sync)
        except StorageFailed:
            if self._dead.is_set():
                raise
            await original(self, batch, sync=sync)

    original = SimDisk.write
    patch.setattr(SimDisk, "write", write)


# -- slow disks ---------------------------------------------------------------------------------------


@mutant(100, shape=only_slow_disks)
def keep_alives_wait_for_the_disk(patch: pytest.MonkeyPatch) -> None:
    """A renewal waits for the leader's next disk write, so a slow disk makes leases expire."""

    def keep_alive(self: Node, lease: int, reply: Callable[[Any], None], **options: Any) -> None:
        def written() -> None:
            try:
                original(self, lease, reply, **options)
            except Exception as error:
                reply(error)

        self._writer.batch([], sync=True, written=written)

    original = Node.keep_alive
    patch.setattr(Node, "keep_alive", keep_alive)


@mutant(
    30,
    shape=only(
        "keeps_leases=yes sync_s=1.2 workers=1 timeout_s=6 election_timeout_s=0.6 storm_s=14"
        " weights=2,0,0,0,0,2,0,0,0,0,0"
    ),
)
def keep_alives_wait_behind_offers(patch: pytest.MonkeyPatch) -> None:
    """The client holds back lease renewals while one of its offers is waiting for a slow disk."""

    async def at_leader(self: Any, call: Any, timeout_s: float, *, is_urgent: bool = False) -> Any:
        return await original(self, call, timeout_s)

    original = Router.at_leader
    patch.setattr(Router, "at_leader", at_leader)


@mutant(200, shape=only_slow_disks)
def a_leader_waits_for_its_own_disk(patch: pytest.MonkeyPatch) -> None:
    """The leader proposes nothing until its own write completes, and clients queue renewals behind offers."""
    patch.setattr("journal.intake.pace.GATHER_S_MAX", 1e9)
    keep_alives_wait_behind_offers(patch)
