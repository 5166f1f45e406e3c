"""Planted bugs for mutation testing, one per rule of the fold. ``test_planted.py`` checks each is caught.

Each bug wraps the function that enforces a rule, so it does not depend on that function's implementation.
``bug_with`` names the test configuration that is needed for the rule to matter.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice
from typing import Any

import msgpack
import pytest

import journal.space.attempt
import journal.space.fold
import journal.space.mutations
import journal.space.older
import journal.space.unstored
import journal.space.versions
import tests.journal.space.stories
from journal.commits import OUTCOME_HEAD
from journal.entries import KIND_COMPACTION, kind_of, unpack_compaction
from journal.errors import RecordDamaged, RevisionCompacted
from journal.offers import EXPIRED, PUT, Reason, Rejected
from journal.space import Space, plain, recent
from journal.space.attempt import Attempt
from journal.space.conditions import ChangedKeys, Conditions, reject_revision
from journal.space.leases import LeaseOverlay, LeaseTable
from journal.space.mutations import Refused
from journal.space.older import OlderVersions
from journal.space.reached import RangeIndex
from journal.space.recent import RecentKeys
from journal.space.record import (
    ABSENT,
    BOUND_TO,
    CREATED,
    HEAD,
    HEAD_BYTES,
    MODIFIED,
    PAYLOAD,
    VERSION,
    Stored,
    succeed,
)
from journal.space.sessions import Session, Sessions
from journal.space.slots import Slots
from journal.space.unstored import DeferredWrites
from journal.space.versions import Versions
from journal.space.view import _VersionsOverlay
from journal.storage.records import CURRENT, ENDED, HISTORY, NUMBER, family_end
from journal.types import Revision
from tests.journal.space.stories import take_small_steps

Plant = Callable[[pytest.MonkeyPatch], None]
EVER = 2**62


@dataclass(frozen=True)
class Bug:
    plant: Plant
    few_sessions: bool = False
    """Lower the session limits."""
    short_memory: bool = False
    """Shrink the index of recent keys."""
    merging: bool = False
    """Merge the index of recently changed keys eagerly."""
    in_steps: bool = False
    """Fold with ``Space.fold_in_steps``."""

    def __str__(self) -> str:
        return self.plant.__name__

    def put(self, patch: pytest.MonkeyPatch) -> dict[str, Any]:
        """Plant the bug; return the options to pass to ``play``."""
        self.plant(patch)
        options: dict[str, Any] = {}
        if self.few_sessions:
            patch.setattr("journal.space.sessions.FOLD_SESSIONS_MAX", 2)
            patch.setattr("journal.space.sessions.FOLD_SESSION_IDLE_REVISIONS_MAX", 3)
            options |= {"sessions_max": 2, "idle_max": 3}
        if self.short_memory:
            patch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", 200)
        if self.merging:
            patch.setattr("journal.space.recent.RUNS_UNMERGED", 1)
        if self.in_steps:
            take_small_steps(patch)
            options["in_steps"] = True
        return options


BUGS: list[Bug] = []


def bug(plant: Plant) -> Plant:
    BUGS.append(Bug(plant))
    return plant


def bug_with(**needs: bool) -> Callable[[Plant], Plant]:
    def add(plant: Plant) -> Plant:
        BUGS.append(Bug(plant, **needs))
        return plant

    return add


def wrap(patch: pytest.MonkeyPatch, owner: Any, name: str) -> Callable[[Callable[..., Any]], None]:
    """Return a decorator that replaces ``owner.name`` with a wrapper. Its first argument is the original."""
    original = getattr(owner, name)

    def put(function: Callable[..., Any]) -> None:
        patch.setattr(owner, name, lambda *args, **named: function(original, *args, **named))

    return put


@contextmanager
def overridden(owner: Any, name: str, value: Any) -> Iterator[None]:
    """Temporarily override an attribute of ``owner``."""
    before = getattr(owner, name)
    setattr(owner, name, value)
    try:
        yield
    finally:
        setattr(owner, name, before)


def with_version(record: Stored, version: int) -> Stored:
    """Return ``record`` with a different version number."""
    create, modified, _version, lease, payload, ordinal = record
    head = HEAD.pack(create, modified, version, lease, ordinal)
    return create, modified, version, lease, head + payload[HEAD_BYTES:], ordinal


# -- conditions ------------------------------------------------------------------------


@bug
def read_check_misses_a_change_one_revision_after_the_read(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "_check_reads")
    def check_reads(original: Any, self: Conditions, at: int, reads: Any) -> Any:
        return original(self, at + 1, reads)


@bug
def read_at_a_compacted_revision_is_accepted(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "check")
    def check(original: Any, self: Conditions, offer: Any, compacted: int, revision: int) -> Any:
        return original(self, offer, compacted if offer[4] else 0, revision)


@bug
def read_at_a_future_revision_is_accepted(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "check")
    def check(original: Any, self: Conditions, offer: Any, compacted: int, revision: int) -> Any:
        return original(self, offer, compacted, revision if offer[4] else EVER)


@bug
def ranges_are_not_checked(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "check_ranges")
    def check_ranges(_original: Any, *_args: Any) -> Iterator[int]:
        yield 0


@bug
def range_check_misses_changes_in_its_own_slot(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ChangedKeys, "within", lambda self, start, end, keys_max=None: [])


@bug
def range_conflict_does_not_name_the_lowest_changed_key(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "_changed_recently")
    def changed_lately(original: Any, self: Conditions, at: int, start: bytes, end: bytes) -> Any:
        lowest = yield from original(self, at, start, end)
        older = yield from self._recent.changed_after(at, start, end, self._modified)
        return lowest if older is None else older


@bug
def expectations_are_not_checked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Conditions, "check_expect", lambda self, expect: None)


@bug
def expected_revision_is_compared_with_a_tombstones_revision(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "_check_expected")
    def check_expected(_original: Any, self: Conditions, index: int, key: bytes, expected: int) -> Any:
        present = self._modified(key)
        return None if present == expected else Rejected(Reason.EXPECT, f"expect[{index}]", key, present)


@bug_with(short_memory=True)
def range_scan_misses_a_change_one_revision_after_the_read(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "_scan_for_change")
    def scan(original: Any, self: Conditions, at: int, *args: Any) -> Any:
        return original(self, at + 1, *args)


@bug
def leader_rejects_early_on_a_condition_that_may_hold_later(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "doomed")
    def doomed(original: Any, self: Conditions, offer: Any, compacted: int, revision: int) -> Any:
        return original(self, offer, compacted, revision) or self.check_expect(offer[5])


@bug
def leader_rejects_early_a_read_at_a_future_revision(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "doomed")
    def doomed(original: Any, self: Conditions, offer: Any, compacted: int, revision: int) -> Any:
        if (offer[3] or offer[4]) and offer[2] > revision:
            return reject_revision(offer[2], compacted, revision)
        return original(self, offer, compacted, revision)


# -- recent keys -----------------------------------------------------------------------


@bug
def change_index_misses_a_change_one_revision_after_the_read(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RecentKeys, "changed_after")
    def changed_after(original: Any, self: RecentKeys, at: int, *args: Any) -> Any:
        return original(self, at + 1, *args)


@bug
def change_index_reports_keys_changed_before_the_read(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RecentKeys, "changed_after")
    def changed_after(
        original: Any, self: RecentKeys, at: int, start: bytes, end: bytes, *_lookups: Any
    ) -> Any:
        return original(self, at, start, end, lambda _key: EVER)


@bug
def change_index_ignores_the_end_of_the_range(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RecentKeys, "changed_after")
    def changed_after(
        original: Any, self: RecentKeys, at: int, start: bytes, _end: bytes, *lookups: Any
    ) -> Any:
        return original(self, at, start, b"", *lookups)


@bug_with(merging=True)
def change_index_leaves_merged_keys_unsorted(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, recent, "_merged")
    def merged(original: Any, runs: Any) -> Any:
        runs = original(runs)
        for run in runs:
            run.keys = run.keys[::-1]
        return runs


@bug_with(merging=True)
def change_index_gives_merged_keys_the_older_revision(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, recent, "_merged")
    def merged(original: Any, runs: Any) -> Any:
        ends, runs = [run.last for run in runs], original(runs)
        for run, older in zip(runs, [*(run.last for run in runs[1:]), 0], strict=True):
            run.last = min(end for end in ends if end > older)
        return runs


@bug_with(short_memory=True)
def change_index_claims_to_cover_evicted_slots(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RecentKeys, "add")
    def add(original: Any, self: RecentKeys, *args: Any) -> Any:
        floor = self.floor
        dropped = original(self, *args)
        self.floor = floor
        return dropped


# -- plain offers ----------------------------------------------------------------------


def tamper_with_offers(
    patch: pytest.MonkeyPatch, name: str, change: Callable[[list[Any], int, int], None]
) -> None:
    """Tamper with the offers that the fast path function ``name`` sees. ``change`` gets each offer as a list,
    the compaction revision and the current revision."""

    def other(offer: Any, compacted: int, revision: int) -> tuple[Any, ...]:
        fields = list(offer)
        change(fields, compacted, revision)
        return tuple(fields)

    if name == "accept":

        @wrap(patch, plain, name)
        def accept(original: Any, offers: Any, index: int, revision: int, compacted: int, *args: Any) -> Any:
            seen = [other(offer, compacted, revision) for offer in offers]
            return original(seen, index, revision, compacted, *args)

    else:

        @wrap(patch, plain, name)
        def may_propose(original: Any, offers: Any, compacted: int, *args: Any) -> Any:
            return original([other(offer, compacted, EVER) for offer in offers], compacted, *args)


@bug
def fast_path_misses_a_change_one_revision_after_the_read(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, revision: int) -> None:
        offer[2] = min(offer[2] + 1, max(offer[2], revision))

    tamper_with_offers(patch, "accept", change)


@bug
def fast_path_accepts_a_read_at_a_compacted_revision(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], compacted: int, _revision: int) -> None:
        offer[3] = offer[3] if offer[2] >= compacted else ()

    tamper_with_offers(patch, "accept", change)


@bug
def fast_path_accepts_a_read_at_a_future_revision(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, revision: int) -> None:
        offer[3] = offer[3] if offer[2] <= revision else ()

    tamper_with_offers(patch, "accept", change)


@bug
def fast_path_ignores_range_conditions(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, _revision: int) -> None:
        offer[4] = ()

    tamper_with_offers(patch, "accept", change)


@bug
def fast_path_ignores_expected_revisions(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, _revision: int) -> None:
        offer[5] = ()

    tamper_with_offers(patch, "accept", change)


@bug
def fast_path_applies_only_the_first_mutation(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, _revision: int) -> None:
        offer[6] = offer[6][:1]

    tamper_with_offers(patch, "accept", change)


@bug
def fast_path_ignores_the_lease_of_a_put(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, _revision: int) -> None:
        offer[6] = tuple((*put[:3], 0) if put[0] == PUT else put for put in offer[6])

    tamper_with_offers(patch, "accept", change)


@bug
def leaders_fast_path_proposes_an_offer_with_a_stale_read(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], compacted: int, _revision: int) -> None:
        offer[3] = offer[3] if offer[2] < compacted else ()

    tamper_with_offers(patch, "may_propose", change)


@bug
def leaders_fast_path_proposes_an_offer_with_a_compacted_read(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, plain, "may_propose")
    def may_propose(original: Any, offers: Any, _compacted: int, *args: Any) -> Any:
        return original(offers, 0, *args)


@bug
def leaders_fast_path_takes_any_mutation_for_a_put(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, _revision: int) -> None:
        offer[6] = tuple((PUT, *mutation[1:]) for mutation in offer[6])

    tamper_with_offers(patch, "may_propose", change)


@bug
def fast_path_put_leaves_the_key_bound_to_its_old_lease(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, plain, "accept")
    def accept(
        original: Any,
        offers: Any,
        index: int,
        revision: int,
        compacted: int,
        records: Any,
        load: Any,
        *args: Any,
    ) -> Any:
        unbound: dict[bytes, tuple[Stored, Stored]] = {}
        for offer in offers[index:]:
            for mutation in offer[6]:
                key = mutation[1]
                old = records.get(key) or load(key) if mutation[0] == PUT else ABSENT
                if old[BOUND_TO]:
                    create, modified, version, _lease, payload, ordinal = old
                    records[key] = create, modified, version, 0, payload, ordinal
                    unbound[key] = old, records[key]
        accepted = original(offers, index, revision, compacted, records, load, *args)
        for key, (old, other) in unbound.items():
            if records[key] is other:
                records[key] = old
        return accepted


@bug
def fast_path_drops_the_superseded_version(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, plain, "accept")
    def accept(original: Any, *args: Any) -> Any:
        *others, _superseded, verdicts = args
        return original(*others, [], verdicts)


@bug
def fast_path_keeps_a_compacted_tombstone_as_history(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, plain, "accept")
    def accept(original: Any, offers: Any, index: int, revision: int, compacted: int, *args: Any) -> Any:
        has_reads = any(offer[3] for offer in offers)
        return original(offers, index, revision, compacted if has_reads else 0, *args)


@bug
def write_of_a_recreated_key_is_deferred(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, plain, "end")
    def end(original: Any, superseded: Any, index: int, before: int, changed: Any, *args: Any) -> Any:
        seen = [
            (key, end, (changed[key][CREATED], *record[1:]) if changed[key][VERSION] else record)
            for key, end, record in superseded
        ]
        return original(seen, index, before, changed, *args)


@bug
def write_of_a_key_created_in_the_same_slot_is_deferred(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, plain, "end")
    def end(original: Any, superseded: Any, index: int, _before: int, *args: Any) -> Any:
        return original(superseded, index, EVER, *args)


# -- mutations -------------------------------------------------------------------------


@bug
def rejected_offer_keeps_its_earlier_mutations(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Attempt, "apply")
    def apply(original: Any, self: Attempt, mutations: Any) -> Any:
        rejected = yield from original(self, mutations)
        if rejected is not None:
            for key, record in self._staged.items():
                self._space.versions.young[key] = self._space.changed.records[key] = record
        return rejected


@bug
def later_mutations_do_not_see_earlier_ones(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Attempt, "_current", lambda self, key: self._space.versions.current(key))


@bug
def an_offer_makes_several_versions_of_a_key(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Attempt, "_stage")
    def stage(original: Any, self: Attempt, key: bytes, value: bytes, lease: int) -> None:
        before = self._staged.get(key, ABSENT)
        original(self, key, value, lease)
        if before[VERSION] and before[MODIFIED] == self.revision:
            self._staged[key] = with_version(self._staged[key], before[VERSION] + 1)


@bug
def a_new_key_is_at_version_2(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Attempt, "_stage")
    def stage(original: Any, self: Attempt, key: bytes, value: bytes, lease: int) -> None:
        original(self, key, value, lease)
        if self._staged[key][VERSION] == 1:
            self._staged[key] = with_version(self._staged[key], 2)


@bug
def deletion_does_not_advance_the_modification_revision(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Attempt, "_stage_tombstone")
    def bury(original: Any, self: Attempt, key: bytes) -> None:
        original(self, key)
        create, modified, *rest = self._staged[key]
        if modified == self.revision:
            self._staged[key] = create, 1, *rest  # type: ignore[assignment]


@bug
def key_created_and_deleted_in_one_offer_leaves_a_tombstone(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Attempt, "_stage_tombstone")
    def bury(_original: Any, self: Attempt, key: bytes) -> None:
        old, compacted = self._space.versions.current(key), self._space.compacted
        self._staged[key] = succeed(old, 0, self.revision, 0, 0, b"", compacted)


@bug
def delete_range_does_not_see_the_puts_of_its_offer(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RangeIndex, "_scan")
    def look(original: Any, self: RangeIndex, *args: Any) -> Any:
        with overridden(self, "_staged", {}):
            yield from original(self, *args)


@bug
def range_deletion_misses_a_put_after_an_earlier_range_deletion(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RangeIndex, "staged")
    def staged(original: Any, self: RangeIndex, key: bytes, record: Stored) -> None:
        if not record[VERSION]:
            original(self, key, record)


@bug
def range_deletion_repeats_the_keys_of_an_earlier_range_deletion(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RangeIndex, "deleted")
    def deleted(original: Any, self: RangeIndex, *args: Any) -> None:
        live = list(self._live)
        original(self, *args)
        self._live[:] = live


@bug
def range_deletion_repeats_a_key_that_was_deleted_singly(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RangeIndex, "staged")
    def staged(original: Any, self: RangeIndex, key: bytes, record: Stored) -> None:
        if record[VERSION]:
            original(self, key, record)


@bug
def range_deletion_misses_a_put_outside_the_ranges_scanned_so_far(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RangeIndex, "_merge_staged", lambda self: None)


@bug
def adjust_ignores_the_minimum(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "adjust")
    def adjust(original: Any, value: Any, deltas: Any, _minimum: Any, maximum: Any) -> Any:
        return original(value, deltas, {}, maximum)


@bug
def adjust_ignores_the_maximum(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "adjust")
    def adjust(original: Any, value: Any, deltas: Any, minimum: Any, _maximum: Any) -> Any:
        return original(value, deltas, minimum, {})


@bug
def adjust_exceeds_64_bits(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(journal.space.mutations, "INT64_MAX", 2**70)


@bug
def adjust_treats_a_boolean_as_a_number(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "adjust")
    def adjust(original: Any, value: Any, deltas: Any, *args: Any) -> Any:
        for name in deltas:
            if type(value.map.get(name)) is bool:
                value.map[name] = int(value.map[name])
        return original(value, deltas, *args)


@bug
def set_add_accepts_a_duplicate(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "set_add")
    def set_add(original: Any, value: Any, field: str, members: Any) -> Any:
        value.members(field)[1].clear()
        return original(value, field, members)


@bug
def set_remove_accepts_an_absent_member(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "set_remove")
    def set_remove(original: Any, value: Any, field: str, members: Any) -> Any:
        value.members(field)[1].update(members)
        return original(value, field, members)


# -- leases ----------------------------------------------------------------------------


@bug
def put_accepts_an_unknown_lease(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Attempt, "_bind", lambda self, lease, _key: None)


@bug
def a_revoked_lease_leaves_its_keys(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Attempt, "_revoke")
    def revoke(_original: Any, self: Attempt, index: int, lease: int) -> Any:
        if not self._exists(lease):
            raise Refused(Reason.LEASE, actual=lease)
        yield from self._delete(index, [])
        self._leases[lease] = 0


@bug
def revocation_deletes_keys_that_are_no_longer_bound(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Attempt, "_revoke")
    def revoke(original: Any, self: Attempt, index: int, lease: int) -> Any:
        found = self._space.lease_table.leases.get(lease)
        yield from original(self, index, lease)
        for key in found.keys if found else ():
            self._stage_tombstone(key)


@bug
def bindings_are_not_durable(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, LeaseTable, "rebind")
    def rebind(original: Any, self: LeaseTable, key: bytes, old: int, new: int, writes: Any) -> None:
        written: list[Any] = []
        original(self, key, old, new, written)
        writes += [write for write in written if write[1] is None]


@bug
def leases_are_not_durable(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, LeaseTable, "grant")
    def grant(original: Any, self: LeaseTable, lease: int, ttl_ms: int, revision: int, _writes: Any) -> None:
        original(self, lease, ttl_ms, revision, [])


# -- slots that are folded in steps ----------------------------------------------------


@bug_with(in_steps=True)
def incremental_fold_misses_its_own_changes_in_gets(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(_VersionsOverlay, "current", lambda self, key: self.load(key))


@bug_with(in_steps=True)
def incremental_fold_misses_its_own_changes_in_scans(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        _VersionsOverlay, "rows", lambda self, *args, since: self._versions.rows(*args, since=since)
    )


@bug_with(in_steps=True)
def readers_see_the_keys_of_a_half_folded_slot(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, _VersionsOverlay, "__init__")
    def init(original: Any, self: _VersionsOverlay, versions: Versions, _young: Any) -> None:
        original(self, versions, versions.young)


@bug_with(in_steps=True)
def readers_see_the_leases_of_a_half_folded_slot(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LeaseOverlay, "_begin", lambda self: None)


@bug_with(in_steps=True)
def readers_see_the_lease_bindings_of_a_half_folded_slot(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, LeaseOverlay, "rebind")
    def rebind(original: Any, self: LeaseOverlay, *args: Any) -> None:
        original(self, *args)
        for there, copy in self._copies.values():
            there.keys = copy.keys


@bug_with(in_steps=True)
def incremental_fold_never_publishes_its_leases(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, LeaseOverlay, "finish")
    def finish(original: Any, self: LeaseOverlay) -> None:
        table = self._table
        with overridden(table, "leases", table.leases), overridden(table, "bindings", table.bindings):
            original(self)


@bug_with(in_steps=True)
def acceptance_is_reported_before_its_slot_is_folded(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Space, "outcome", lambda self, client, sequence: self._sessions.find(client, sequence))


@bug_with(in_steps=True)
def incremental_fold_leaves_a_stale_version_in_the_cache(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_add_to_cache")
    def take_in(original: Any, self: Versions, changed: Any) -> int:
        old = dict(self._old)
        cached: int = original(self, changed)
        self._old = old
        return cached


@bug_with(in_steps=True)
def flushed_slot_that_bypassed_the_cache_hides_later_changes(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "flushed")
    def flushed(original: Any, self: Versions, slot: Any) -> None:
        uncached = self._uncached.copy()
        original(self, slot)
        self._uncached = uncached


# -- exactly once ----------------------------------------------------------------------


@bug
def retried_offer_is_applied_again(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "open")
    def open_session(original: Any, self: Sessions, *args: Any) -> Any:
        session = original(self, *args)
        if session is not None:
            session.last = -1
        return session


@bug
def acknowledged_offer_ids_do_not_expire(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Session, "find")
    def find(original: Any, self: Session, sequence: int) -> Any:
        with overridden(self, "floor", 0):
            return original(self, sequence)


@bug
def session_does_not_return_remembered_verdicts(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Session, "find")
    def find(original: Any, self: Session, sequence: int) -> Any:
        return EXPIRED if original(self, sequence) == EXPIRED else None


@bug
def verdicts_are_not_durable(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "close")
    def close(original: Any, self: Sessions, *args: Any) -> None:
        original(self, *args[:-1], [])


@bug
def acknowledgements_are_not_durable(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "restore")
    def restore(original: Any, self: Sessions, records: Any) -> None:
        original(self, records)
        for session in self._sessions.values():
            session.floor = 0


@bug
def a_repeated_offer_counts_as_a_new_one(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(journal.space.fold, "_without", lambda repeated, decided: decided)


@bug_with(few_sessions=True)
def eviction_ignores_which_session_is_longest_idle(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "close")
    def close(original: Any, self: Sessions, *args: Any) -> None:
        order = list(self._sessions)
        original(self, *args)
        self._sessions = {client: self._sessions[client] for client in order if client in self._sessions}


@bug_with(few_sessions=True)
def eviction_order_does_not_survive_a_restart(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "restore")
    def restore(original: Any, self: Sessions, records: Any) -> None:
        original(self, records)
        self._sessions = dict(sorted(self._sessions.items()))


@bug_with(few_sessions=True)
def offer_of_an_evicted_session_is_treated_as_new(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "_forget")
    def forget(original: Any, self: Sessions, client: bytes, writes: Any) -> None:
        floor, session = self.forgotten_floor, self._sessions[client]
        original(self, client, writes)
        self.forgotten_floor = max(floor, session.revision)


@bug_with(few_sessions=True)
def expiry_of_evicted_sessions_offers_is_not_durable(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.fold, "read_state")
    def read_state(original: Any, reader: Any) -> Any:
        state = original(reader)
        return None if state is None else state._replace(forgotten_floor=0)


@bug_with(few_sessions=True)
def records_of_evicted_sessions_are_not_deleted(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "_forget")
    def forget(original: Any, self: Sessions, client: bytes, _writes: Any) -> None:
        original(self, client, [])


# -- versions, cache, restart ----------------------------------------------------------


@bug
def state_record_is_not_written_with_its_slot(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Space, "_state", lambda self: (b"\xff", None))


@bug
def log_is_trimmed_although_history_needs_its_values(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Versions, "log_needed_after", lambda self, compacted: compacted)


@bug
def log_is_trimmed_although_unflushed_history_needs_its_values(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "log_needed_after")
    def log_needed_after(original: Any, self: Versions, compacted: int) -> Any:
        with overridden(self, "_unflushed", deque()):
            return original(self, compacted)


@bug
def history_depends_on_the_log_beyond_log_reach_bytes(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Slots, "floor")
    def floor(original: Any, self: Slots, _bytes_max: int) -> Any:
        return original(self, EVER)


@bug
def history_depends_on_a_trimmed_part_of_the_log(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Slots, "floor", lambda self, bytes_max: self._recent_slots.floor(bytes_max))


@bug
def history_depends_on_a_part_of_the_log_that_is_being_trimmed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Slots, "floor", lambda self, bytes_max: max(self.base, self._recent_slots.floor(bytes_max)))


@bug
def value_of_a_deleted_key_is_kept_only_in_the_log(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(journal.space.versions, "_is_overwritten", lambda record, end, present: True)


@bug
def trimming_a_slot_leaves_its_record_of_superseded_versions(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Slots, "trim_step")
    def trim_step(original: Any, self: Slots, *args: Any) -> Any:
        return [write for write in original(self, *args) if write[0][:1] != ENDED]


@bug
def value_of_a_tombstone_is_looked_up_in_the_log(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_ended")
    def ended(original: Any, self: Versions, key: bytes, end: int) -> Any:
        record, is_whole = original(self, key, end)
        if not is_whole and not record[VERSION]:
            self._older.value(key, record[MODIFIED])
        return record, is_whole


@bug
def superseded_version_loses_its_history_pointers(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(journal.space.versions, "head_of", lambda record: record[PAYLOAD][:HEAD_BYTES])


@bug
def snapshot_includes_compacted_versions(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.older, "_with_values")
    def completed(original: Any, pages: Any, start: bytes, _compacted: int, older: Any) -> Any:
        return original(pages, start, 0, older)


@bug
def snapshot_does_not_resume_at_the_requested_key(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.older, "_with_values")
    def completed(original: Any, pages: Any, _start: bytes, compacted: int, older: Any) -> Any:
        return original(pages, b"", compacted, older)


@bug
def a_snapshot_is_not_in_the_order_of_keys(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.older, "_with_values")
    def completed(original: Any, *args: Any) -> Any:
        return reversed(list(original(*args)))


@bug
def old_value_is_read_from_another_revision_of_its_slot(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, OlderVersions, "value")
    def value(original: Any, self: OlderVersions, key: bytes, revision: int) -> Any:
        slot, _last = self._place_of(Revision(revision))
        for earlier in range(max(1, revision - 20), revision):
            try:
                if self._place_of(Revision(earlier))[0] == slot:
                    return original(self, key, earlier)
            except RecordDamaged, RevisionCompacted:
                pass
        return original(self, key, revision)


@bug
def a_version_is_not_valid_at_its_own_revision(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "at")
    def at(original: Any, self: Versions, key: bytes, record: Stored, revision: int) -> Any:
        return original(self, key, record, max(0, revision - 1))


@bug
def history_lookup_steps_back_past_the_requested_revision(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(journal.space.versions, "bisect_right", bisect_left)


@bug
def history_lookup_miscounts_versions(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(journal.space.versions, "_without_low_bits", lambda ordinal, count: ordinal)


@bug
def new_version_keeps_obsolete_history_pointers(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "succeed")
    def succeed(original: Any, old: Stored, create: int, *args: Any) -> Any:
        *numbers, payload, ordinal = original(old, create, *args)
        if ordinal > 1 and ordinal % 2 == 0:
            kept = 8 * ((ordinal - 1).bit_count() - 1)
            right = 8 * (ordinal.bit_count() - 1)
            trail = old[PAYLOAD][HEAD_BYTES : HEAD_BYTES + kept]
            payload = payload[:HEAD_BYTES] + trail + payload[HEAD_BYTES + right :]
        return (*numbers, payload, ordinal)


@bug
def history_pointer_does_not_lead_to_the_previous_version(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "succeed")
    def succeed(original: Any, old: Stored, create: int, revision: int, *args: Any) -> Any:
        *numbers, payload, ordinal = original(old, create, revision, *args)
        if ordinal > 1 and ordinal % 2 == 1:
            end = HEAD_BYTES + 8 * (ordinal.bit_count() - 1)
            payload = payload[: end - 8] + NUMBER.pack(revision) + payload[end:]
        return (*numbers, payload, ordinal)


@bug
def recreated_key_counts_its_compacted_tombstone(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "succeed")
    def succeed(original: Any, *args: Any) -> Any:
        return original(*args[:-1], 0)


@bug
def read_before_a_keys_creation_returns_a_version(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "at")
    def at(original: Any, self: Versions, key: bytes, record: Stored, revision: int) -> Any:
        found = original(self, key, record, revision)
        return record if found is ABSENT else found


@bug
def cache_evicts_unflushed_records(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_evict")
    def evict(original: Any, self: Versions) -> Any:
        with overridden(self, "flushed_revision", EVER):
            return original(self)


@bug
def old_cache_generation_hides_a_newer_record(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "load")
    def load(original: Any, self: Versions, key: bytes) -> Any:
        old = self._old.get(key)
        record = original(self, key)
        if old is not None:
            self._old[key] = old
            self._old_bytes += len(key) + len(old[PAYLOAD])
        return record


@bug
def scan_misses_unflushed_changes(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_rows")
    def rows(original: Any, self: Versions, start: bytes, end: bytes, rows_max: int, extra: Any) -> Any:
        with overridden(self, "_unflushed", deque()):
            return iter(list(islice(original(self, start, end, rows_max, extra), rows_max)))


@bug
def history_lookup_misses_unflushed_versions(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_ended")
    def ended(original: Any, self: Versions, key: bytes, end: int) -> Any:
        with overridden(self, "flushed_revision", EVER):
            return original(self, key, end)


@bug
def compaction_deletes_readable_versions(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_sweep_end")
    def sweep_end(_original: Any, self: Versions, compacted: int) -> bytes:
        return HISTORY + NUMBER.pack(min(compacted, self.flushed_revision) + 2)


@bug
def compaction_skips_unflushed_history(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Versions, "_sweep_end", lambda self, compacted: HISTORY + NUMBER.pack(compacted + 1))


def also_removed(patch: pytest.MonkeyPatch, goes: Callable[[Stored], bool]) -> None:
    """Make compaction also delete each key that loses a version, if ``goes`` holds for its current record."""

    @wrap(patch, Versions, "compact_step")
    def compact_step(original: Any, self: Versions, *args: Any) -> Any:
        writes = original(self, *args)
        keys = {write[0][9:] for write in writes if write[0][:1] == HISTORY}
        return [*writes, *((CURRENT + key, None) for key in keys if goes(self._peek(key)))]


@bug
def compaction_deletes_tombstones_newer_than_its_revision(patch: pytest.MonkeyPatch) -> None:
    also_removed(patch, lambda record: not record[VERSION])


@bug
def compaction_deletes_live_keys(patch: pytest.MonkeyPatch) -> None:
    also_removed(patch, lambda record: True)


@bug
def compaction_leaves_tombstones(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "compact_step")
    def compact_step(original: Any, self: Versions, *args: Any) -> Any:
        return [write for write in original(self, *args) if write[0][:1] != CURRENT]


@bug
def compaction_goes_backwards(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Space, "fold")
    def fold(original: Any, self: Space, slot: Any, entry: bytes, *args: Any) -> Any:
        folded = original(self, slot, entry, *args)
        if kind_of(entry) == KIND_COMPACTION:
            self.compacted = min(unpack_compaction(entry), folded.before)
        return folded


# -- current versions with deferred writes ---------------------------------------------


@bug
def get_misses_deferred_writes(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_stored")
    def stored(original: Any, self: Versions, key: bytes) -> Any:
        with overridden(self.unstored, "records", {}):
            return original(self, key)


@bug_with(short_memory=True)
def folds_scan_misses_deferred_writes(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_rows")
    def rows(original: Any, self: Versions, start: bytes, end: bytes, rows_max: int, extra: Any) -> Any:
        with overridden(self.unstored, "records", {}):
            return iter(list(islice(original(self, start, end, rows_max, extra), rows_max)))


@bug
def clients_scan_misses_deferred_writes(patch: pytest.MonkeyPatch) -> None:
    scan = plain.scan
    patch.setattr(plain, "scan", lambda *args: scan(*args[:-1], {}))


@bug
def deferred_version_hides_its_immediately_stored_successor(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, DeferredWrites, "folded")
    def folded(original: Any, self: DeferredWrites, slot: Any, unstored: Any, stored: Any) -> Any:
        before = {key: self.records[key] for key in stored if key in self.records}
        settled = original(self, slot, unstored, stored)
        self.records.update(before)
        return settled


@bug
def deferred_version_leaves_memory_before_it_is_flushed(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, DeferredWrites, "folded")
    def folded(original: Any, self: DeferredWrites, *args: Any) -> Any:
        settled = original(self, *args)
        for key, _record in settled:
            del self.records[key]
        return settled


@bug
def flushing_a_deferred_version_also_drops_its_successor(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, DeferredWrites, "flushed")
    def flushed(original: Any, self: DeferredWrites, slot: int) -> None:
        for last, settled in self._unflushed:
            for key, _record in settled if last <= slot else ():
                self.records.pop(key, None)
        original(self, slot)


@bug
def deferred_version_stays_in_memory_after_it_is_flushed(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, DeferredWrites, "flushed")
    def flushed(original: Any, self: DeferredWrites, slot: int) -> None:
        records = dict(self.records)
        original(self, slot)
        self.records.update(records)


@bug
def state_record_claims_that_no_write_is_deferred(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.fold, "State")
    def state(original: Any, applied: int, *args: Any) -> Any:
        return original(applied, *args)._replace(settled=applied)


@bug
def later_slot_marks_earlier_deferred_writes_as_stored(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, DeferredWrites, "folded")
    def folded(original: Any, self: DeferredWrites, slot: Any, unstored: Any, stored: Any) -> Any:
        if unstored:
            return original(self, slot, unstored, stored)
        for key in stored:
            self.records.pop(key, None)
        self.settled = slot.slot
        return []


@bug
def replay_keeps_a_deferred_version_that_a_stored_one_replaced(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.unstored, "_replay")
    def replay(original: Any, view: Any, slot: Any, outcome: bytes, unstored: Any) -> Any:
        before = dict(unstored)
        found = original(view, slot, outcome, unstored)
        for key, record in before.items():
            unstored.setdefault(key, record)
        return found


@bug
def replay_does_not_increment_the_version_number(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.unstored, "succeed")
    def succeed(original: Any, old: Stored, create: int, revision: int, version: int, *args: Any) -> Any:
        return original(old, create, revision, version - 1, *args)


@bug
def deferred_writes_issued_by_compaction_count_as_flushed_at_once(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, DeferredWrites, "settle")
    def settle(original: Any, self: DeferredWrites, *args: Any) -> Any:
        settled = original(self, *args)
        self._unflushed[-1] = 0, settled
        return settled


@bug
def log_is_trimmed_although_deferred_writes_need_it(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Slots, "trim_step")
    def trim_step(original: Any, self: Slots, *args: Any) -> Any:
        with overridden(self._space.versions.unstored, "settled", EVER):
            return original(self, *args)


@bug
def compaction_does_not_issue_deferred_writes(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Space, "compact_step")
    def compact_step(original: Any, self: Space, records_max: int) -> Any:
        return original(self, records_max, settles=False)


@bug
def snapshot_misses_deferred_writes(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        tests.journal.space.stories,
        "present",
        lambda view, start=CURRENT: view.iterate(start, family_end(CURRENT)),
    )


# -- commits ---------------------------------------------------------------------------


def tamper_with_outcome(patch: pytest.MonkeyPatch, change: Callable[[Any, Any], tuple[Any, Any]]) -> None:
    """Tamper with the outcome record that ``commits`` reads. ``change`` gets its ``not_applied`` and
    ``computed`` lists."""

    @wrap(patch, tests.journal.space.stories, "commits")
    def commits(original: Any, slot: Any, entry: bytes, outcome: bytes) -> Any:
        body = msgpack.packb(change(*msgpack.unpackb(outcome[OUTCOME_HEAD.size :])))
        return original(slot, entry, outcome[: OUTCOME_HEAD.size] + body)


@bug
def rejected_offers_are_commits(patch: pytest.MonkeyPatch) -> None:
    tamper_with_outcome(patch, lambda not_applied, computed: ([[] for _batch in not_applied], computed))


@bug
def deleting_an_absent_key_is_reported_as_a_change(patch: pytest.MonkeyPatch) -> None:
    tamper_with_outcome(
        patch, lambda skipped, computed: (skipped, [each for each in computed if each[3] is not None])
    )


@bug
def commit_omits_the_result_of_a_read_modify_write(patch: pytest.MonkeyPatch) -> None:
    def emptied(result: Any) -> Any:
        is_value = type(result) is list and len(result) == 2 and type(result[1]) is int
        return [b"", 0] if is_value else result

    tamper_with_outcome(
        patch, lambda skipped, computed: (skipped, [[*place, emptied(found)] for *place, found in computed])
    )
