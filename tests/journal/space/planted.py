"""Planted bugs for mutation testing, one per rule of the fold. ``test_planted.py`` checks each is caught.

Each bug wraps the function that enforces a rule, so it does not depend on that function's implementation.
``bug_with`` names the test configuration that is needed for the rule to matter.
"""

from __future__ import annotations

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
from journal.space import Space, plain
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
    """Merge runs of recent keys eagerly."""
    in_steps: bool = False
    """Fold slots in steps."""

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
def a_read_may_have_changed_after_at(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "_check_reads")
    def check_reads(original: Any, self: Conditions, at: int, reads: Any) -> Any:
        return original(self, at + 1, reads)


@bug
def reads_may_be_compacted(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "check")
    def check(original: Any, self: Conditions, offer: Any, compacted: int, revision: int) -> Any:
        return original(self, offer, compacted if offer[4] else 0, revision)


@bug
def reads_may_be_of_the_future(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "check")
    def check(original: Any, self: Conditions, offer: Any, compacted: int, revision: int) -> Any:
        return original(self, offer, compacted, revision if offer[4] else EVER)


@bug
def ranges_are_not_checked(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "check_ranges")
    def check_ranges(_original: Any, *_args: Any) -> Iterator[int]:
        yield 0


@bug
def a_range_does_not_see_its_own_slot(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ChangedKeys, "within", lambda self, start, end, keys_max=None: [])


@bug
def of_a_range_any_changed_key_is_named(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "_changed_recently")
    def changed_lately(original: Any, self: Conditions, at: int, start: bytes, end: bytes) -> Any:
        lowest = yield from original(self, at, start, end)
        older = yield from self._recent.changed_after(at, start, end, self._modified)
        return lowest if older is None else older


@bug
def expectations_are_not_checked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Conditions, "check_expect", lambda self, expect: None)


@bug
def a_deleted_key_is_at_a_revision(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "_check_expected")
    def check_expected(_original: Any, self: Conditions, index: int, key: bytes, expected: int) -> Any:
        present = self._modified(key)
        return None if present == expected else Rejected(Reason.EXPECT, f"expect[{index}]", key, present)


@bug_with(short_memory=True)
def the_scan_for_a_change_misses_it(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "_scan_for_change")
    def scan(original: Any, self: Conditions, at: int, *args: Any) -> Any:
        return original(self, at + 1, *args)


@bug
def an_offer_is_doomed_by_what_may_pass(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "doomed")
    def doomed(original: Any, self: Conditions, offer: Any, compacted: int, revision: int) -> Any:
        return original(self, offer, compacted, revision) or self.check_expect(offer[5])


@bug
def an_offer_is_doomed_by_the_future(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Conditions, "doomed")
    def doomed(original: Any, self: Conditions, offer: Any, compacted: int, revision: int) -> Any:
        if (offer[3] or offer[4]) and offer[2] > revision:
            return reject_revision(offer[2], compacted, revision)
        return original(self, offer, compacted, revision)


# -- recent keys -----------------------------------------------------------------------


@bug
def recent_keys_do_not_reach_back_to_at(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RecentKeys, "changed_after")
    def changed_after(original: Any, self: RecentKeys, at: int, *args: Any) -> Any:
        return original(self, at + 1, *args)


@bug
def recent_keys_are_not_asked_for_their_revision(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RecentKeys, "changed_after")
    def changed_after(
        original: Any, self: RecentKeys, at: int, start: bytes, end: bytes, _modified: Any
    ) -> Any:
        return original(self, at, start, end, lambda _key: EVER)


@bug
def recent_keys_do_not_end_before_the_end(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RecentKeys, "changed_after")
    def changed_after(
        original: Any, self: RecentKeys, at: int, start: bytes, _end: bytes, modified: Any
    ) -> Any:
        return original(self, at, start, b"", modified)


@bug_with(merging=True)
def merged_keys_are_not_sorted(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RecentKeys, "_merge")
    def merge(original: Any, self: RecentKeys) -> None:
        original(self)
        for run in self._runs:
            run.keys = run.keys[::-1]


@bug_with(merging=True)
def a_merged_run_ends_with_the_older(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RecentKeys, "_merge")
    def merge(original: Any, self: RecentKeys) -> None:
        ends = iter([run.last for run in self._runs])
        original(self)
        for run in self._runs:
            newest = run.last
            run.last = end = next(ends)
            while end != newest:
                end = next(ends)


@bug_with(short_memory=True)
def a_short_memory_does_not_know_where_it_ends(patch: pytest.MonkeyPatch) -> None:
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
    """Tamper with the offers that a loop of ``plain`` sees. ``change`` gets each offer as a list, the
    compaction revision and the current revision."""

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
def what_a_plain_offer_read_may_have_changed(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, revision: int) -> None:
        offer[2] = min(offer[2] + 1, max(offer[2], revision))

    tamper_with_offers(patch, "accept", change)


@bug
def the_reads_of_a_plain_offer_may_be_compacted(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], compacted: int, _revision: int) -> None:
        offer[3] = offer[3] if offer[2] >= compacted else ()

    tamper_with_offers(patch, "accept", change)


@bug
def the_reads_of_a_plain_offer_may_be_of_the_future(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, revision: int) -> None:
        offer[3] = offer[3] if offer[2] <= revision else ()

    tamper_with_offers(patch, "accept", change)


@bug
def a_plain_offer_may_have_ranges(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, _revision: int) -> None:
        offer[4] = ()

    tamper_with_offers(patch, "accept", change)


@bug
def a_plain_offer_may_have_expectations(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, _revision: int) -> None:
        offer[5] = ()

    tamper_with_offers(patch, "accept", change)


@bug
def a_plain_offer_may_have_several_mutations(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, _revision: int) -> None:
        offer[6] = offer[6][:1]

    tamper_with_offers(patch, "accept", change)


@bug
def a_plain_offer_may_have_a_lease(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, _revision: int) -> None:
        offer[6] = tuple((*put[:3], 0) if put[0] == PUT else put for put in offer[6])

    tamper_with_offers(patch, "accept", change)


@bug
def an_offer_of_which_something_is_to_be_said_is_proposed(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], compacted: int, _revision: int) -> None:
        offer[3] = offer[3] if offer[2] < compacted else ()

    tamper_with_offers(patch, "may_propose", change)


@bug
def also_one_with_compacted_reads(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, plain, "may_propose")
    def may_propose(original: Any, offers: Any, _compacted: int, *args: Any) -> Any:
        return original(offers, 0, *args)


@bug
def an_offer_that_is_not_plain_is_proposed_unseen(patch: pytest.MonkeyPatch) -> None:
    def change(offer: list[Any], _compacted: int, _revision: int) -> None:
        offer[6] = tuple((PUT, *mutation[1:]) for mutation in offer[6])

    tamper_with_offers(patch, "may_propose", change)


@bug
def a_plain_put_does_not_unbind(patch: pytest.MonkeyPatch) -> None:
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
def an_older_version_is_not_kept(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, plain, "accept")
    def accept(original: Any, *args: Any) -> Any:
        *others, _superseded, verdicts = args
        return original(*others, [], verdicts)


@bug
def a_tombstone_that_may_be_gone_is_kept(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, plain, "accept")
    def accept(original: Any, offers: Any, index: int, revision: int, compacted: int, *args: Any) -> Any:
        has_reads = any(offer[3] for offer in offers)
        return original(offers, index, revision, compacted if has_reads else 0, *args)


@bug
def what_is_created_anew_is_stored_late(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, plain, "end")
    def end(original: Any, superseded: Any, index: int, before: int, changed: Any, *args: Any) -> Any:
        seen = [
            (key, end, (changed[key][CREATED], *record[1:]) if changed[key][VERSION] else record)
            for key, end, record in superseded
        ]
        return original(seen, index, before, changed, *args)


@bug
def also_a_key_that_is_new_in_the_slot(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, plain, "end")
    def end(original: Any, superseded: Any, index: int, _before: int, *args: Any) -> Any:
        return original(superseded, index, EVER, *args)


# -- mutations -------------------------------------------------------------------------


@bug
def something_of_a_rejected_offer_remains(patch: pytest.MonkeyPatch) -> None:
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
def deletions_are_no_modifications(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Attempt, "_stage_tombstone")
    def bury(original: Any, self: Attempt, key: bytes) -> None:
        original(self, key)
        create, modified, *rest = self._staged[key]
        if modified == self.revision:
            self._staged[key] = create, 1, *rest  # type: ignore[assignment]


@bug
def what_came_and_went_within_an_offer_was_there(patch: pytest.MonkeyPatch) -> None:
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
def a_range_misses_what_was_put_behind_the_one_before(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RangeIndex, "staged")
    def staged(original: Any, self: RangeIndex, key: bytes, record: Stored) -> None:
        if not record[VERSION]:
            original(self, key, record)


@bug
def a_range_reaches_what_the_one_before_deleted(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RangeIndex, "deleted")
    def deleted(original: Any, self: RangeIndex, *args: Any) -> None:
        live = list(self._live)
        original(self, *args)
        self._live[:] = live


@bug
def also_what_was_deleted_alone(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, RangeIndex, "staged")
    def staged(original: Any, self: RangeIndex, key: bytes, record: Stored) -> None:
        if record[VERSION]:
            original(self, key, record)


@bug
def a_range_misses_what_was_put_where_nobody_had_looked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RangeIndex, "_merge_staged", lambda self: None)


@bug
def a_number_passes_its_minimum(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "adjust")
    def adjust(original: Any, value: Any, deltas: Any, _minimum: Any, maximum: Any) -> Any:
        return original(value, deltas, {}, maximum)


@bug
def a_number_passes_its_maximum(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "adjust")
    def adjust(original: Any, value: Any, deltas: Any, minimum: Any, _maximum: Any) -> Any:
        return original(value, deltas, minimum, {})


@bug
def a_number_passes_64_bits(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(journal.space.mutations, "INT64_MAX", 2**70)


@bug
def a_flag_is_a_number(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "adjust")
    def adjust(original: Any, value: Any, deltas: Any, *args: Any) -> Any:
        for name in deltas:
            if type(value.map.get(name)) is bool:
                value.map[name] = int(value.map[name])
        return original(value, deltas, *args)


@bug
def a_member_is_added_twice(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "set_add")
    def set_add(original: Any, value: Any, field: str, members: Any) -> Any:
        value.members(field)[1].clear()
        return original(value, field, members)


@bug
def a_member_that_is_not_there_is_removed(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "set_remove")
    def set_remove(original: Any, value: Any, field: str, members: Any) -> Any:
        value.members(field)[1].update(members)
        return original(value, field, members)


# -- leases ----------------------------------------------------------------------------


@bug
def a_put_names_any_lease(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Attempt, "_bind", lambda self, lease: None)


@bug
def a_revoked_lease_leaves_its_keys(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Attempt, "_revoke")
    def revoke(_original: Any, self: Attempt, index: int, lease: int) -> Any:
        if not self._exists(lease):
            raise Refused(Reason.LEASE, actual=lease)
        yield from self._delete(index, [])
        self._leases[lease] = 0


@bug
def a_revoked_lease_takes_keys_along_that_are_not_bound_any_more(patch: pytest.MonkeyPatch) -> None:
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
def a_slot_does_not_see_what_it_has_changed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(_VersionsOverlay, "current", lambda self, key: self.load(key))


@bug_with(in_steps=True)
def also_not_in_order(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(_VersionsOverlay, "rows", lambda self, *args: self._versions.rows(*args))


@bug_with(in_steps=True)
def others_see_what_a_slot_has_changed(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, _VersionsOverlay, "__init__")
    def init(original: Any, self: _VersionsOverlay, versions: Versions, _young: Any) -> None:
        original(self, versions, versions.young)


@bug_with(in_steps=True)
def others_see_its_leases(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LeaseOverlay, "_begin", lambda self: None)


@bug_with(in_steps=True)
def others_see_what_is_bound_to_them(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, LeaseOverlay, "rebind")
    def rebind(original: Any, self: LeaseOverlay, *args: Any) -> None:
        original(self, *args)
        for there, copy in self._copies.values():
            there.keys = copy.keys


@bug_with(in_steps=True)
def others_never_see_its_leases(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, LeaseOverlay, "finish")
    def finish(original: Any, self: LeaseOverlay) -> None:
        table = self._table
        with overridden(table, "leases", table.leases), overridden(table, "bindings", table.bindings):
            original(self)


@bug_with(in_steps=True)
def an_accepted_offer_is_told_before_its_slot_is_folded(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Space, "outcome", lambda self, client, sequence: self._sessions.find(client, sequence))


@bug_with(in_steps=True)
def an_older_version_hides_what_a_slot_has_made_in_steps(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_add_to_cache")
    def take_in(original: Any, self: Versions, changed: Any) -> int:
        old = dict(self._old)
        cached: int = original(self, changed)
        self._old = old
        return cached


@bug_with(in_steps=True)
def a_slot_that_was_never_cached_hides_later_ones_after_it_is_stored(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "flushed")
    def flushed(original: Any, self: Versions, slot: Any) -> None:
        uncached = self._uncached.copy()
        original(self, slot)
        self._uncached = uncached


# -- exactly once ----------------------------------------------------------------------


@bug
def a_repeated_id_is_not_noticed(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "open")
    def open_session(original: Any, self: Sessions, *args: Any) -> Any:
        session = original(self, *args)
        if session is not None:
            session.last = -1
        return session


@bug
def ids_below_the_floor_are_not_expired(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Session, "find")
    def find(original: Any, self: Session, sequence: int) -> Any:
        with overridden(self, "floor", 0):
            return original(self, sequence)


@bug
def what_was_accepted_is_doomed_by_itself(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Session, "find")
    def find(original: Any, self: Session, sequence: int) -> Any:
        return EXPIRED if original(self, sequence) == EXPIRED else None


@bug
def verdicts_are_not_durable(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "close")
    def close(original: Any, self: Sessions, *args: Any) -> None:
        original(self, *args[:-1], [])


@bug
def the_floor_is_not_durable(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "restore")
    def restore(original: Any, self: Sessions, records: Any) -> None:
        original(self, records)
        for session in self._sessions.values():
            session.floor = 0


@bug
def a_repeated_offer_counts_as_a_new_one(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(journal.space.fold, "_without", lambda repeated, decided: decided)


@bug_with(few_sessions=True)
def anybody_is_forgotten_first(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "close")
    def close(original: Any, self: Sessions, *args: Any) -> None:
        order = list(self._sessions)
        original(self, *args)
        self._sessions = {client: self._sessions[client] for client in order if client in self._sessions}


@bug_with(few_sessions=True)
def idleness_does_not_survive_a_restart(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "restore")
    def restore(original: Any, self: Sessions, records: Any) -> None:
        original(self, records)
        self._sessions = dict(sorted(self._sessions.items()))


@bug_with(few_sessions=True)
def what_is_forgotten_is_taken_for_new(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "_forget")
    def forget(original: Any, self: Sessions, client: bytes, writes: Any) -> None:
        floor, session = self.forgotten_floor, self._sessions[client]
        original(self, client, writes)
        self.forgotten_floor = max(floor, session.revision)


@bug_with(few_sessions=True)
def the_forgotten_floor_is_not_durable(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.fold, "read_state")
    def read_state(original: Any, reader: Any) -> Any:
        state = original(reader)
        return None if state is None else state._replace(forgotten_floor=0)


@bug_with(few_sessions=True)
def records_of_forgotten_clients_stay(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Sessions, "_forget")
    def forget(original: Any, self: Sessions, client: bytes, _writes: Any) -> None:
        original(self, client, [])


# -- versions, cache, restart ----------------------------------------------------------


@bug
def the_state_is_not_written_with_what_it_folds(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Space, "_state", lambda self: (b"\xff", None))


@bug
def the_log_is_not_kept_for_the_older_versions_in_it(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Versions, "log_needed_after", lambda self, compacted: compacted)


@bug
def also_not_for_those_that_are_not_stored_yet(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "log_needed_after")
    def log_needed_after(original: Any, self: Versions, compacted: int) -> Any:
        with overridden(self, "_unflushed", deque()):
            return original(self, compacted)


@bug
def the_log_is_kept_longer_than_it_is_to_reach(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Slots, "floor")
    def floor(original: Any, self: Slots, _bytes_max: int) -> Any:
        return original(self, EVER)


@bug
def what_is_put_later_counts_on_a_log_that_is_gone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Slots, "floor", lambda self, bytes_max: self._recent_slots.floor(bytes_max))


@bug
def also_on_one_that_goes_in_steps(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Slots, "floor", lambda self, bytes_max: max(self.base, self._recent_slots.floor(bytes_max)))


@bug
def a_version_that_a_deletion_ended_is_left_to_the_log(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(journal.space.versions, "_is_overwritten", lambda record, end, present: True)


@bug
def a_page_outlives_its_slot(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Slots, "trim_step")
    def trim_step(original: Any, self: Slots, *args: Any) -> Any:
        return [write for write in original(self, *args) if write[0][:1] != ENDED]


@bug
def a_tombstone_has_a_value_in_the_log(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_ended")
    def ended(original: Any, self: Versions, key: bytes, end: int) -> Any:
        record, is_whole = original(self, key, end)
        if not is_whole and not record[VERSION]:
            self._older.value(key, record[MODIFIED])
        return record, is_whole


@bug
def a_head_lacks_its_trail(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(journal.space.versions, "head_of", lambda record: record[PAYLOAD][:HEAD_BYTES])


@bug
def a_snapshot_has_what_was_compacted(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.older, "_with_values")
    def completed(original: Any, pages: Any, start: bytes, _compacted: int, older: Any) -> Any:
        return original(pages, start, 0, older)


@bug
def a_snapshot_does_not_go_on_where_it_was(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.older, "_with_values")
    def completed(original: Any, pages: Any, _start: bytes, compacted: int, older: Any) -> Any:
        return original(pages, b"", compacted, older)


@bug
def a_snapshot_is_not_in_the_order_of_keys(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.older, "_with_values")
    def completed(original: Any, *args: Any) -> Any:
        return reversed(list(original(*args)))


@bug
def a_value_is_that_of_another_revision_of_its_slot(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, OlderVersions, "value")
    def value(original: Any, self: OlderVersions, key: bytes, revision: int) -> Any:
        slot, _last = self._place_of(Revision(revision))
        for earlier in range(max(1, revision - 20), revision):
            try:
                if self._place_of(Revision(earlier))[0] == slot:
                    return original(self, key, earlier)
            except (RecordDamaged, RevisionCompacted):
                pass
        return original(self, key, revision)


@bug
def a_version_is_not_valid_at_its_own_revision(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "at")
    def at(original: Any, self: Versions, key: bytes, record: Stored, revision: int) -> Any:
        return original(self, key, record, max(0, revision - 1))


@bug
def a_trail_is_cut_before_the_revision_asked_for(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(journal.space.versions, "bisect_right", bisect_left)


@bug
def a_trail_does_not_know_its_ordinals(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(journal.space.versions, "_without_low_bits", lambda ordinal, count: ordinal)


@bug
def a_trail_keeps_the_low_ones(patch: pytest.MonkeyPatch) -> None:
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
def a_trail_names_another_record_than_the_one_before(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "succeed")
    def succeed(original: Any, old: Stored, create: int, revision: int, *args: Any) -> Any:
        *numbers, payload, ordinal = original(old, create, revision, *args)
        if ordinal > 1 and ordinal % 2 == 1:
            end = HEAD_BYTES + 8 * (ordinal.bit_count() - 1)
            payload = payload[: end - 8] + NUMBER.pack(revision) + payload[end:]
        return (*numbers, payload, ordinal)


@bug
def a_tombstone_that_may_be_gone_counts(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.attempt, "succeed")
    def succeed(original: Any, *args: Any) -> Any:
        return original(*args[:-1], 0)


@bug
def there_is_a_version_where_there_was_no_key(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "at")
    def at(original: Any, self: Versions, key: bytes, record: Stored, revision: int) -> Any:
        found = original(self, key, record, revision)
        return record if found is ABSENT else found


@bug
def what_is_not_stored_leaves_memory(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_evict")
    def evict(original: Any, self: Versions) -> Any:
        with overridden(self, "_flushed_revision", EVER):
            return original(self)


@bug
def an_old_generation_hides_a_newer_record(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "load")
    def load(original: Any, self: Versions, key: bytes) -> Any:
        old = self._old.get(key)
        record = original(self, key)
        if old is not None:
            self._old[key] = old
            self._old_bytes += len(old[PAYLOAD])
        return record


@bug
def scans_miss_what_is_not_stored(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_rows")
    def rows(original: Any, self: Versions, start: bytes, end: bytes, rows_max: int, extra: Any) -> Any:
        with overridden(self, "_unflushed", deque()):
            return iter(list(islice(original(self, start, end, rows_max, extra), rows_max)))


@bug
def old_versions_that_are_not_stored_are_not_found(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_ended")
    def ended(original: Any, self: Versions, key: bytes, end: int) -> Any:
        with overridden(self, "_flushed_revision", EVER):
            return original(self, key, end)


@bug
def compaction_takes_what_can_be_read(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_sweep_end")
    def sweep_end(_original: Any, self: Versions, compacted: int) -> bytes:
        return HISTORY + NUMBER.pack(min(compacted, self._flushed_revision) + 2)


@bug
def compaction_does_not_wait_for_what_is_not_stored(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Versions, "_sweep_end", lambda self, compacted: HISTORY + NUMBER.pack(compacted + 1))


def also_removed(patch: pytest.MonkeyPatch, goes: Callable[[Stored], bool]) -> None:
    """Make compaction also delete each key that loses a version, if ``goes`` holds for its current record."""

    @wrap(patch, Versions, "compact_step")
    def compact_step(original: Any, self: Versions, *args: Any) -> Any:
        writes = original(self, *args)
        keys = {write[0][9:] for write in writes if write[0][:1] == HISTORY}
        return [*writes, *((CURRENT + key, None) for key in keys if goes(self._peek(key)))]


@bug
def compaction_takes_tombstones_that_still_matter(patch: pytest.MonkeyPatch) -> None:
    also_removed(patch, lambda record: not record[VERSION])


@bug
def compaction_takes_live_keys(patch: pytest.MonkeyPatch) -> None:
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
def what_is_unstored_is_read_from_storage(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_stored")
    def stored(original: Any, self: Versions, key: bytes) -> Any:
        with overridden(self.unstored, "records", {}):
            return original(self, key)


@bug_with(short_memory=True)
def a_scan_lacks_what_is_unstored(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "_rows")
    def rows(original: Any, self: Versions, start: bytes, end: bytes, rows_max: int, extra: Any) -> Any:
        with overridden(self.unstored, "records", {}):
            return iter(list(islice(original(self, start, end, rows_max, extra), rows_max)))


@bug
def a_page_lacks_what_is_unstored(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Versions, "outdated_keys")
    def outdated_keys(original: Any, self: Versions, *args: Any) -> Any:
        with overridden(self.unstored, "records", {}):
            return original(self, *args)


@bug
def what_is_stored_with_its_slot_stays_unstored(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, DeferredWrites, "folded")
    def folded(original: Any, self: DeferredWrites, slot: Any, unstored: Any, stored: Any) -> Any:
        before = {key: self.records[key] for key in stored if key in self.records}
        settled = original(self, slot, unstored, stored)
        self.records.update(before)
        return settled


@bug
def an_unstored_version_leaves_memory_before_it_is_stored(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, DeferredWrites, "folded")
    def folded(original: Any, self: DeferredWrites, *args: Any) -> Any:
        settled = original(self, *args)
        for key, _record in settled:
            del self.records[key]
        return settled


@bug
def and_the_one_after_it_with_it(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, DeferredWrites, "flushed")
    def flushed(original: Any, self: DeferredWrites, slot: int) -> None:
        for last, settled in self._unflushed:
            for key, _record in settled if last <= slot else ():
                self.records.pop(key, None)
        original(self, slot)


@bug
def what_is_stored_takes_memory(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, DeferredWrites, "flushed")
    def flushed(original: Any, self: DeferredWrites, slot: int) -> None:
        records = dict(self.records)
        original(self, slot)
        self.records.update(records)


@bug
def the_state_says_that_all_is_settled(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.fold, "State")
    def state(original: Any, applied: int, *args: Any) -> Any:
        return original(applied, *args)._replace(settled=applied)


@bug
def slots_do_not_settle_in_their_order(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, DeferredWrites, "folded")
    def folded(original: Any, self: DeferredWrites, slot: Any, unstored: Any, stored: Any) -> Any:
        if unstored:
            return original(self, slot, unstored, stored)
        for key in stored:
            self.records.pop(key, None)
        self.settled = slot.slot
        return []


@bug
def a_slot_leaves_unstored_what_it_stored_itself(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.unstored, "_replay")
    def replay(original: Any, view: Any, slot: Any, outcome: bytes, unstored: Any) -> Any:
        before = dict(unstored)
        found = original(view, slot, outcome, unstored)
        for key, record in before.items():
            unstored.setdefault(key, record)
        return found


@bug
def an_unstored_version_does_not_follow_the_one_that_it_ended(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, journal.space.unstored, "succeed")
    def succeed(original: Any, old: Stored, create: int, revision: int, version: int, *args: Any) -> Any:
        return original(old, create, revision, version - 1, *args)


@bug
def what_compaction_settled_counts_as_stored_at_once(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, DeferredWrites, "settle")
    def settle(original: Any, self: DeferredWrites, *args: Any) -> Any:
        settled = original(self, *args)
        self._unflushed[-1] = 0, settled
        return settled


@bug
def the_log_is_not_kept_for_what_is_unstored(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Slots, "trim_step")
    def trim_step(original: Any, self: Slots, *args: Any) -> Any:
        with overridden(self._space.versions.unstored, "settled", EVER):
            return original(self, *args)


@bug
def compaction_leaves_versions_unstored(patch: pytest.MonkeyPatch) -> None:
    @wrap(patch, Space, "compact_step")
    def compact_step(original: Any, self: Space, records_max: int) -> Any:
        return original(self, records_max, settles=False)


@bug
def a_snapshot_lacks_unstored_versions(patch: pytest.MonkeyPatch) -> None:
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
def a_delete_of_nothing_is_a_change(patch: pytest.MonkeyPatch) -> None:
    tamper_with_outcome(
        patch, lambda skipped, computed: (skipped, [each for each in computed if each[3] is not None])
    )


@bug
def a_computed_value_is_not_committed(patch: pytest.MonkeyPatch) -> None:
    def emptied(result: Any) -> Any:
        is_value = type(result) is list and len(result) == 2 and type(result[1]) is int
        return [b"", 0] if is_value else result

    tamper_with_outcome(
        patch, lambda skipped, computed: (skipped, [[*place, emptied(found)] for *place, found in computed])
    )
