"""Planted bugs in the Paxos core, the node, the fold and the client. ``hunt.py`` runs them."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import pytest

from journal import offers
from journal.client.router import Router
from journal.client.submitter import Submitter
from journal.client.tails import Tail
from journal.errors import JournalError
from journal.intake.admission import Admission, _conflicting_slot
from journal.intake.proposals import Proposal
from journal.node import Node
from journal.node.lease.clock import LeaseClock, LeaseRecord
from journal.node.requests.floor import FloorKeeper
from journal.offer_parts import READS, condition_keys
from journal.offers import Reason, Rejected
from journal.paxos.acceptor import Acceptor
from journal.paxos.leader import Leadership
from journal.space import Space, mutations
from journal.space.attempt import Attempt
from journal.space.conditions import ChangedKeys, Conditions
from journal.space.sessions import Session, Sessions
from journal.space.versions import Versions
from journal.space.view import Overlay
from journal.space.work import Steps
from journal.storage import Write
from journal.storage.records import CURRENT, STATE, family_end
from journal.types import Ballot, Slot
from synod.testing.sim.disk import SimDisk
from tests.journal.paxos.planted import BUGS
from tests.sim.hunt import core_mutant, mutant, only
from tests.sim.options import only_stalls

# -- the core (see tests/journal/paxos/planted.py for what each does) ----------------------------------------

for _name, _seeds, _settings in (
    ("accepts_below_its_promise", 100, ("nodes=3", "pause_node_s=0.3", "clog_s=0.1", "crash_leader=0.9")),
    ("promises_below_its_promise", 100, ()),
    ("forgets_its_promise_in_a_crash", 20, ()),
    ("forgets_what_it_accepted_in_a_crash", 20, ()),
    ("sends_votes_before_the_fsync", 20, ()),
    ("counts_its_own_acceptance_before_it_is_durable", 20, ()),
    ("promise_leaves_out_what_it_accepted", 100, ()),
    ("leads_without_a_quorum_of_promises", 100, ()),
    ("ignores_the_values_found_in_phase_1", 100, ()),
    ("chooses_below_a_quorum", 20, ()),
    ("follower_chooses_without_a_ballot_match", 200, ()),
    ("answers_reads_without_a_probe", 200, ("nodes=3", "coup_s=0.3", "election_timeout_s=0.6", "picky_s=0")),
    ("serves_reads_before_leader_recovery_ends", 200, ()),
    ("sends_accepts_only_once", 100, ()),
):
    core_mutant(_name, _seeds, *_settings, pressure=_seeds > 20 or None)

mutant(
    100,
    shape=only(
        "clients=2 pause_s=0.02 tails=0 weights=1,0,1,0,0,0,0,0,0,0,0 learn_slots=1 window_slots=32"
        " loss=0.2 coup_s=0.5 picky_s=0.3 latency_s=0.005 election_timeout_s=0.15 storm_s=5"
    ),
)(BUGS["ignores_that_a_promiser_knows_more_slots_chosen"])


@mutant(200, pressure=True)
def leaves_gaps_unfilled(patch: pytest.MonkeyPatch) -> None:
    """A new leader re-proposes the values found in phase 1, but does not fill the gaps with no-ops."""

    def recover(self: Leadership) -> None:
        self.next_slot = max(self.next_slot, Slot(self._learner.chosen + 1))
        while self.next_slot <= self.open_max and self._may_propose(self.next_slot):
            best = self._phase1.best.pop(self.next_slot, None)
            if best is None:
                self.next_slot = Slot(self.next_slot + 1)
            else:
                self._start_phase2(best.value)

    patch.setattr(Leadership, "_recover", recover)


@mutant(100)
def accepts_two_values_at_one_ballot(patch: pytest.MonkeyPatch) -> None:
    """A restarted node reuses the ballot at which it led before."""

    def init(self: Acceptor, promised: Ballot, *rest: Any) -> None:
        original(self, Ballot(max(promised.round - 1, 0), promised.node), *rest)

    original = Acceptor.__init__
    patch.setattr(Acceptor, "__init__", init)


# -- the node ------------------------------------------------------------------------------------------


@mutant(20)
def sync_is_left_out(patch: pytest.MonkeyPatch) -> None:
    async def write(self: SimDisk, writes: Iterable[Write], *, sync: bool) -> None:
        await original(self, writes, sync=False)

    original = SimDisk.write
    patch.setattr(SimDisk, "write", write)


@mutant(100)
def applied_slot_is_ahead_of_its_folds(patch: pytest.MonkeyPatch) -> None:
    """A fold's writes are not atomic: the applied slot is fsynced before the keys that the slot changed."""

    async def write(self: SimDisk, writes: Iterable[Write], *, sync: bool) -> None:
        batch = list(writes)
        first = [write for write in batch if write[0][:1] in (b"a", b"p", STATE)]
        rest = [write for write in batch if write[0][:1] not in (b"a", b"p", STATE)]
        await original(self, first, sync=sync)
        await original(self, rest, sync=False)

    original = SimDisk.write
    patch.setattr(SimDisk, "write", write)


@mutant(40)
def answers_any_read_as_linearizable(patch: pytest.MonkeyPatch) -> None:
    def read_barrier(self: Node, reply: Any, *, at_least: Any = None, linearizable: bool = True) -> None:
        original(self, reply, at_least=at_least, linearizable=False)

    original = Node.read_barrier
    patch.setattr(Node, "read_barrier", read_barrier)


@mutant(20)
def answers_before_it_is_chosen(patch: pytest.MonkeyPatch) -> None:
    def proposed(self: Admission, slot: Slot, proposal: Proposal, now: float) -> None:
        original(self, slot, proposal, now)
        revision = self._space.revision
        for part in proposal.parts:
            submission = part.submission
            if part.indexes is None:
                count = len(submission.raw.offers)
                submission.reply(list(range(revision + 1, revision + 1 + count)))
                submission.reply = lambda _result: None

    original = Admission.proposed
    patch.setattr(Admission, "proposed", proposed)


@mutant(100)
def rejects_an_offer_for_an_uncommitted_conflict(patch: pytest.MonkeyPatch) -> None:
    """The leader rejects an offer for a conflict with a proposal that is in flight and may never commit."""

    def check(self: Admission, part: Any, keys: list[bytes]) -> Sequence[int] | None:
        raw, writers = part.submission.raw, self._writers
        for index, offer in enumerate(raw.offers):
            if (
                part.indexes is None
                and len(raw.offers) == 1
                and _conflicting_slot(offer, writers) is not None
            ):
                key = next(key for key in condition_keys(offer) if key in writers)
                reason = Reason.READ if offer[READS] else Reason.EXPECT
                receipt = Rejected(reason, "reads[0]", key, self._space.revision + 1)
                self._settle(part.submission, index, receipt)
                return []
        return original(self, part, keys)

    original = Admission._check
    patch.setattr(Admission, "_check", check)


@mutant(200, pressure=True)
def deposed_leader_reports_proposed_offers_as_refused(patch: pytest.MonkeyPatch) -> None:
    """A deposed leader reports the offers that it has proposed as not applied, though they may be chosen."""

    def fail(self: Admission, queued: JournalError, inflight: JournalError) -> None:
        original(self, queued, queued)

    original = Admission.fail
    patch.setattr(Admission, "fail", fail)


@mutant(40)
def a_new_leader_expires_leases_at_once(patch: pytest.MonkeyPatch) -> None:
    def tick(self: LeaseClock, leases: Mapping[int, LeaseRecord], now: float) -> None:
        if self._ticked is not None and not self._deadlines:
            soon = now - self._paused_s + 0.05
            self._deadlines = {lease: (grant, soon) for lease, grant in leases.items()}
        original(self, leases, now)

    original = LeaseClock.tick
    patch.setattr(LeaseClock, "tick", tick)


@mutant(40)
def a_keep_alive_is_confirmed_and_not_counted(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LeaseClock, "renew", lambda self, lease, grant, since: None)


@mutant(10, shape=only_stalls)
def a_leader_pause_expires_leases(patch: pytest.MonkeyPatch) -> None:
    def tick(self: LeaseClock, leases: Mapping[int, LeaseRecord], now: float) -> None:
        self._ticked = now if self._ticked is not None else None
        original(self, leases, now)

    original = LeaseClock.tick
    patch.setattr(LeaseClock, "tick", tick)


@mutant(40)
def leases_never_expire(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LeaseClock, "tick", lambda self, leases, now: None)


# -- the fold ------------------------------------------------------------------------------------------


@mutant(40)
def offer_ids_are_forgotten_on_restart(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Sessions, "restore", lambda self, records: None)


@mutant(40)
def a_repeated_id_is_applied_again(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Session, "find", lambda self, sequence: None)


@mutant(300, "sessions=3", "clients=4")
def an_evicted_clients_offers_are_applied_again(patch: pytest.MonkeyPatch) -> None:
    """A client whose deduplication session was evicted gets a new one that accepts its old offers again."""

    def init(self: Session, floor: int, opened: int) -> None:
        original(self, floor, 0)

    original = Session.__init__
    patch.setattr(Session, "__init__", init)


@mutant(
    60,
    shape=only(
        "sessions=1 clients=4 workers=1 storm_s=2 pause_s=0.01 disk_s=0.02 weights=0,1,1,0,1,0,0,0,0,0,0"
    ),
)
def new_clients_wait_for_the_commits_of_others(patch: pytest.MonkeyPatch) -> None:
    """After a session is evicted, new clients need a higher revision, but the leader does not advance it.
    They are rejected until another client commits. Found by seeds 767 and 875."""
    patch.setattr(FloorKeeper, "advance_if_needed", lambda self: None)


@mutant(40)
def deletes_keys_in_a_nondeterministic_order(patch: pytest.MonkeyPatch) -> None:
    """The order in which keys are deleted depends on the node's cache."""

    def delete(self: Attempt, index: int, keys: list[bytes]) -> Steps[None]:
        assert isinstance(self._space, Overlay)
        cached = self._space.versions._versions.young
        return original(self, index, keys if len(cached) % 2 else keys[::-1])

    original = Attempt._delete
    patch.setattr(Attempt, "_delete", delete)


@mutant(200)
def range_conditions_miss_the_slot_being_folded(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ChangedKeys, "within", lambda self, start, end, keys_max=None: [])


@mutant(20)
def expectations_are_not_checked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Conditions, "check_expect", lambda self, expect: None)
    patch.setattr(Space, "doomed", lambda self, offer: None)


@mutant(20)
def adjust_ignores_its_bounds(patch: pytest.MonkeyPatch) -> None:
    def unbounded(value: mutations.Fields, deltas: Any, _minimum: Any, _maximum: Any) -> bytes:
        return original(value, deltas, {}, {})

    original = mutations.adjust
    patch.setattr("journal.space.attempt.adjust", unbounded)


@mutant(20)
def a_revoked_lease_leaves_its_keys(patch: pytest.MonkeyPatch) -> None:
    def revoke(self: Attempt, index: int, lease: int) -> Steps[None]:
        found = self._space.lease_table.leases.get(lease)
        if found is not None:
            found.keys.clear()
        return original(self, index, lease)

    original = Attempt._revoke
    patch.setattr(Attempt, "_revoke", revoke)


@mutant(100, "compact_s=0.5")
def compaction_forgets_a_present_version(patch: pytest.MonkeyPatch) -> None:
    def compact_step(self: Versions, compacted: int, max_records: int) -> list[Write]:
        was_compacting = self.is_compacting(compacted)
        writes = original(self, compacted, max_records)
        if was_compacting and not self.is_compacting(compacted):
            for key, _value in self._reader.iterate(CURRENT, family_end(CURRENT)):
                writes.append((key, None))
                break
        return writes

    original = Versions.compact_step
    patch.setattr(Versions, "compact_step", compact_step)


@mutant(100, "compact_s=0.5")
def history_is_read_below_its_compaction(patch: pytest.MonkeyPatch) -> None:
    def readable(self: Space, at: int | None) -> int:
        return original(self, at) if at is None or at > self.compacted else at

    original = Space._readable
    patch.setattr(Space, "_readable", readable)


# -- the client ----------------------------------------------------------------------------------------


@mutant(100)
def a_tail_resumes_one_too_far(patch: pytest.MonkeyPatch) -> None:
    async def one_node(self: Tail[Any]) -> None:
        await original(self)
        if self._position < self._router.seen:
            self._position = type(self._position)(self._position + 1)

    original = Tail._stream_from_home
    patch.setattr(Tail, "_stream_from_home", one_node)


@mutant(40)
def offers_are_sent_again_without_an_id(patch: pytest.MonkeyPatch) -> None:
    def pack_batch(_client: bytes, _acked: int, base: int, packed: Sequence[bytes]) -> bytes:
        return original(b"", 0, base, packed)

    original = offers.pack_batch
    patch.setattr("journal.client.submitter.pack_batch", pack_batch)


@mutant(40)
def a_client_forgets_what_it_has_seen(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Router, "saw", lambda self, revision: None)


@mutant(200)
def reports_a_timed_out_offer_as_refused(patch: pytest.MonkeyPatch) -> None:
    """The client reports an offer that timed out as refused, though it may still be in flight."""

    def abandon(self: Submitter, pending: Any) -> bool:
        original(self, pending)
        return False

    original = Submitter._abandon
    patch.setattr(Submitter, "_abandon", abandon)
