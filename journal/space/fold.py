"""The key space and the fold, the state machine's function that applies a log entry to it. PURE.

``Space.fold`` takes the next chosen entry and decides every offer in it, in order: an accepted
offer gets the next revision and changes the versioned keys (``versions``); a rejected one gets a
``Rejected`` verdict. Every node folds the same entries and must reach the same state, bit for bit. So no
decision depends on a cache, on the progress of compaction or disk writes, on a node's own limits, or on
time. The ``chain``, a running hash of all entries and all decisions, reveals any divergence.

The fold does no writes itself. It returns each slot's writes, including the state record with the
applied slot, to be stored in one batch. The caller reports stored slots with ``flushed``;
until then reads are served from memory. A crash loses a suffix of folded slots, which are folded again.

An offer is checked in this order, and the first failure is the reason for its rejection: ``reads``,
``ranges``, ``expect``, then the mutations one by one, each seeing the effects of the earlier ones. A
rejected offer changes no key.

Sources: optimistic validation as in Kung and Robinson, "On Optimistic Methods for Concurrency
Control" (1981), section 4, with the log order as the serial order; incremental and gang commits as
in Schwarzkopf et al., "Omega" (2013), section 3.4.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

import msgpack

from journal.commits import OUTCOME_HEAD
from journal.entries import (
    KIND_COMPACTION,
    KIND_MEMBERSHIP,
    KIND_OFFERS,
    kind_of,
    time_ms_of,
    unpack_compaction,
    unpack_offers,
)
from journal.errors import ProtocolViolation, RevisionCompacted, RevisionInFuture
from journal.offer_parts import ACKED, BASE, CLIENT, MUTATIONS, OFFERS, SEQUENCE
from journal.offers import EXPIRED, RawBatch, Rejected, Verdict, verdict_to_raw
from journal.pages import Page
from journal.space import plain
from journal.space.attempt import Attempt
from journal.space.conditions import ChangedKeys, Conditions
from journal.space.leases import Lease, LeaseTable
from journal.space.moves import Move
from journal.space.recent import RecentKeys
from journal.space.record import VERSION
from journal.space.scan import read_page
from journal.space.sessions import Session, Sessions
from journal.space.sizes import PrefixSizes
from journal.space.slots import CHAIN_START, Slots, chain_link, chain_link_in_steps, packed
from journal.space.versions import SlotChanges, Superseded, Versions, public_record
from journal.space.view import Overlay
from journal.space.work import OFFER, VALUE_BYTES, Steps, run_to_completion
from journal.storage import Reader, Write
from journal.storage.records import (
    BINDING,
    LEASE,
    MEMBERSHIP,
    MEMBERSHIP_COPY,
    OUTCOME,
    RECENT,
    SESSION,
    STATE,
    family_end,
    number_key,
    number_of,
    verify_checksum,
    with_checksum,
)
from journal.storage.state import State, read_state
from journal.types import Revision, Slot
from journal.util.lazy import dataclass
from journal.versions import Record

CACHE_BYTES_MAX: Final = 384 * 1024 * 1024
"""Limit on the bytes of cached keys and records. Python adds about 350 bytes of overhead per record."""
HUGE_OUTCOME_BYTES: Final = 2 * 1024 * 1024
LOADED_BYTES_PER_WORK: Final = 4_096
"""Reading this many bytes of a large record from storage costs as much as one put."""


@dataclass(frozen=True, slots=True)
class Folded:
    """The result of applying one log entry: the verdicts of its offers, and the writes to store."""

    slot: Slot
    kind: int
    """0 for a no-op, else the entry's kind (``entries.KIND_*``)."""
    time_ms: int
    """The time of day at which the entry was created; 0 if the entry has no timestamp."""
    before: Revision
    """The journal's revision before this slot."""
    revision: Revision
    """The journal's revision after this slot: ``revision - before`` offers were accepted."""
    batches: Sequence[Any]
    """The clients' batches of offers in the entry, as nested tuples (``journal.offers``)."""
    verdicts: list[list[Verdict]]
    """For each batch in the entry, the verdicts of its offers, in order."""
    outcome: bytes
    """The fold's decisions, packed. ``commits`` derives the slot's commits from this and the entry."""
    writes: list[Write]
    """The writes to store: in one batch, in this order, after those of earlier slots."""
    chain: bytes
    older_bytes: int = 0
    """Bytes of superseded key versions in ``writes``. A small entry can supersede very many."""
    moves: Collection[Move] = ()
    """The other superseded versions. They must be copied to the history before ``writes`` are stored."""

    @property
    def first_revision(self) -> Revision:
        """The revision of this slot's first accepted offer, if it has one."""
        return Revision(self.before + 1)


class _EmptyReader:
    def get(self, _key: bytes) -> bytes | None:
        return None

    def iterate(
        self, _start: bytes, _stop: bytes | None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return iter(())


MISSING: Final[Reader] = _EmptyReader()
"""Placeholder reader for a space that has no storage yet. ``Space.reload`` replaces it."""


class Space:
    """The key space: the state that results from folding the log. Only ``fold`` advances it."""

    def __init__(
        self,
        reader: Reader,
        *,
        cache_records_max: int = 200_000,
        cache_bytes_max: int = CACHE_BYTES_MAX,
        log_reach_bytes: int = 0,
        late_bytes: int = 0,
    ) -> None:
        """Create an empty key space over an empty ``reader``; use ``load`` if it has records.

        Two options save writes, if the reader also holds the log. An overwritten value is not copied to
        history if it is in the log's last ``log_reach_bytes`` (``older``). The version that overwrote it is
        stored only after ``late_bytes`` more bytes have been folded (``unstored``).
        """
        self.revision = Revision(0)
        self.applied = Slot(0)
        self.chain = CHAIN_START
        self.compacted = Revision(0)
        """The oldest revision that can be read; earlier history has been compacted."""
        self.slots = Slots(self)
        self.reader = reader
        self._cache_records_max, self._cache_bytes_max = cache_records_max, cache_bytes_max
        self._log_reach_bytes, self._late_bytes = log_reach_bytes, late_bytes
        self._recent = RecentKeys()
        self.versions = Versions(
            reader,
            cache_records_max=cache_records_max,
            cache_bytes_max=cache_bytes_max,
            late_bytes=late_bytes,
            place_of=self.slots.place_of,
            recent=self._recent,
        )
        self._sessions = Sessions()
        self.lease_table = LeaseTable()
        self.sizes = PrefixSizes()
        self._is_broken = False
        self.conditions = Conditions(self.versions, self._recent)
        self.changed = ChangedKeys()

    @classmethod
    def load(
        cls,
        reader: Reader,
        *,
        cache_records_max: int = 200_000,
        cache_bytes_max: int = CACHE_BYTES_MAX,
        log_reach_bytes: int = 0,
        late_bytes: int = 0,
    ) -> Space:
        """Restore the space from its records. Raises ``RecordDamaged`` or ``DataFolderError``."""
        space = cls(
            reader,
            cache_records_max=cache_records_max,
            cache_bytes_max=cache_bytes_max,
            log_reach_bytes=log_reach_bytes,
            late_bytes=late_bytes,
        )
        space._restore()
        return space

    def reload(self, reader: Reader) -> None:
        """Reload the state from ``reader``, like ``load``, after a snapshot has been installed."""
        Space.__init__(
            self,
            reader,
            cache_records_max=self._cache_records_max,
            cache_bytes_max=self._cache_bytes_max,
            log_reach_bytes=self._log_reach_bytes,
            late_bytes=self._late_bytes,
        )
        self._restore()

    def read_from(self, reader: Reader) -> None:
        """Switch to ``reader``, which must hold the same state, fully flushed."""
        self.reader = reader
        self.versions.read_from(reader)

    def _restore(self) -> None:
        reader = self.reader
        state = read_state(reader)
        if state is None:
            return
        self.applied, self.revision = state.applied, state.revision
        self.chain, self.compacted = state.chain, state.compacted
        self.versions.restore(state)
        self._sessions = Sessions(state.forgotten_floor)
        self._sessions.restore(_family(reader, SESSION))
        for key, payload in _family(reader, LEASE):
            self.lease_table.restore_lease(number_of(key), payload)
        for key, raw in reader.iterate(BINDING, family_end(BINDING)):
            self.lease_table.restore_binding(key, verify_checksum(key, raw))
        self._recent.floor = state.recent_floor
        indexed = self.versions.live.restore(reader, state)
        unindexed = self._recent.restore(reader.iterate(RECENT, family_end(RECENT)), self.compacted, indexed)
        self.versions.catch_up_index(sorted(unindexed))
        self.versions.live.compacted(self.compacted)
        self.slots.restore()

    # -- the fold -----------------------------------------------------------------

    def fold(self, slot: Slot, entry: bytes, batches: Sequence[Any] | None = None) -> Folded:
        """Fold the entry chosen in ``slot``, which must be the next one.

        ``batches``: the batches from ``unpack_offers(entry)``, if the caller has already decoded them.
        Raises ``RecordDamaged``, ``StorageFailed`` or ``ProtocolViolation``; after that the state is
        undefined and the space must be loaded again before the next fold.
        """
        self.changed = ChangedKeys()
        self.conditions.begin_slot(self.changed)
        return run_to_completion(self._fold(self, slot, entry, batches))

    def fold_in_steps(self, slot: Slot, entry: bytes, batches: Sequence[Any] | None = None) -> Steps[Folded]:
        """Like ``fold``, but as a generator that pauses often, because a single offer can take seconds. Only
        this bounds the memory for superseded values (``moves``).

        During a pause, reads see the state before the slot, and ``flushed`` may be called. Other folds, offer
        checks and compaction are not allowed. After abandoning the generator, load the space again.
        """
        overlay = Overlay(self.versions, self._recent, self.lease_table, self.compacted)
        steps = self._fold(overlay, slot, entry, batches)
        try:
            while True:
                loaded = self.versions.bytes_loaded
                work = next(steps)
                yield work + (self.versions.bytes_loaded - loaded) // LOADED_BYTES_PER_WORK
                self.versions.trim()  # otherwise everything the slot has read is evicted in one step
        except StopIteration as stop:
            folded: Folded = stop.value
            return folded

    def _fold(
        self, view: Space | Overlay, slot: Slot, entry: bytes, batches: Sequence[Any] | None
    ) -> Steps[Folded]:
        assert slot == self.applied + 1, (slot, self.applied)
        assert not self._is_broken, "an earlier fold failed: load the space again"
        self._is_broken = True
        kind = kind_of(entry)
        before = revision = self.revision
        time_ms = 0
        verdicts: list[list[Verdict]] = []
        not_applied: list[list[Any]] = []
        computed: list[Any] = []
        superseded: list[Superseded] = []
        writes: list[Write] = []
        if kind == KIND_OFFERS:
            if batches is None:
                time_ms, batches = unpack_offers(entry)
            else:
                time_ms = time_ms_of(entry)
            self._sessions.forget_idle(before, writes)
            for index, batch in enumerate(batches):
                revision, decided, skipped = yield from self._fold_batch(
                    view, (slot, index), batch, revision, superseded, computed, writes
                )
                verdicts.append(decided)
                not_applied.append(skipped)
        elif kind == KIND_COMPACTION:
            self.compacted = max(self.compacted, min(unpack_compaction(entry), before))
            self._recent.free_up_to(self.compacted)
            self.versions.live.compacted(self.compacted)
        elif kind == KIND_MEMBERSHIP:
            copies = (number_key(MEMBERSHIP, slot), number_key(MEMBERSHIP_COPY, slot))
            writes.extend((key, with_checksum(key, entry[1:])) for key in copies)
        elif kind != 0:
            raise ProtocolViolation(f"slot {slot} holds an entry of unknown kind {kind}")

        if view is self:
            body = msgpack.packb([not_applied, computed])
            chain = chain_link(self.chain, (before, revision), slot, entry, body)
            outcome = OUTCOME_HEAD.pack(chain, before, revision) + body
        else:
            parts = yield from packed(not_applied, computed)
            chain = yield from chain_link_in_steps(self.chain, (before, revision), slot, entry, parts)
            outcome = b"".join([OUTCOME_HEAD.pack(chain, before, revision), *parts])
            del parts
            if len(outcome) > HUGE_OUTCOME_BYTES:
                self.slots.with_huge_outcomes.append(slot)
            yield len(outcome) // (8 * VALUE_BYTES)
        self.slots.folded(revision, len(entry))
        changed, moves = view.changed.records, view.changed.moves
        if changed:
            key = number_key(RECENT, slot)
            payload = msgpack.packb([revision, *changed])
            writes.append((key, with_checksum(key, payload)))
        key = number_key(OUTCOME, slot)
        writes.append((key, with_checksum(key, outcome)))
        if view is not self:
            yield len(outcome) // (8 * VALUE_BYTES)
        if changed:
            yield from self.versions.live.fold(changed, superseded, before, moves.values())
        if changed and self.sizes.by_prefix:
            yield from self.sizes.fold(changed, superseded, before, moves.values())
        floor = self.slots.floor(self._log_reach_bytes)
        changes = SlotChanges(slot, revision, changed, superseded, outcome, moves)
        yield from self.versions.commit(
            changes, writes, floor=floor, entry_bytes=len(entry), is_overlay=view is not self
        )
        # No yield from here on: the slot's changes become visible together.
        if changed:
            dropped = self._recent.add(slot, revision, list(changed), len(payload))
            writes.extend((number_key(RECENT, old), None) for old in dropped)
        writes += self.versions.live.folded(revision, len(changed), len(entry))
        if isinstance(view, Overlay):
            view.lease_table.finish()
            self.changed = view.changed
        self.revision = revision
        self.chain = chain
        self.slots.chains.append(chain)
        self.applied = slot
        writes.append(self._state())
        self._is_broken = False
        return Folded(
            slot,
            kind,
            time_ms,
            before,
            revision,
            batches or (),
            verdicts,
            outcome,
            writes,
            chain,
            changes.older_bytes,
            list(moves.values()) if moves else (),
        )

    def _fold_batch(
        self,
        view: Space | Overlay,
        place: tuple[Slot, int],
        batch: Sequence[Any],
        before: Revision,
        superseded: list[Superseded],
        computed: list[Any],
        writes: list[Write],
    ) -> Steps[tuple[Revision, list[Verdict], list[Any]]]:
        """Decide the offers of one batch, starting at revision ``before``. Return (the revision after it,
        the verdicts, the packed verdicts of the offers that were not applied)."""
        client, offers = batch[CLIENT], batch[OFFERS]
        session: Session | None = None
        if client:
            session = self._sessions.open(client, batch[ACKED], batch[BASE], writes)
            if session is None:
                known = [
                    self._sessions.find(client, offer[SEQUENCE], batch[BASE]) or EXPIRED for offer in offers
                ]
                return (
                    before,
                    known,
                    [[index, verdict_to_raw(verdict)] for index, verdict in enumerate(known)],
                )
        may_repeat = session is not None and offers[0][SEQUENCE] <= session.last
        verdicts: list[Verdict] = []
        skipped: list[Any] = []
        repeated: set[int] = set()
        revision: int = before
        compacted = self.compacted
        records, load = view.versions.young, view.versions.load
        changed, conditions = view.changed.records, view.conditions
        index, count = 0, len(offers)
        while index < count:
            if not may_repeat:
                accepted = plain.accept(
                    offers, index, revision, compacted, records, load, changed, superseded, verdicts
                )
                revision += accepted - index
                index = accepted
                if index == count:
                    break
            offer = offers[index]
            if may_repeat:
                assert session is not None
                earlier = session.find(offer[SEQUENCE])
                if earlier is not None:
                    verdicts.append(earlier)
                    skipped.append([index, verdict_to_raw(earlier)])
                    repeated.add(index)
                    index += 1
                    continue
            yield OFFER
            rejected = yield from conditions.check(offer, compacted, revision)
            if rejected is None:
                attempt = Attempt(view, revision + 1)
                rejected = yield from attempt.apply(offer[MUTATIONS])
            if rejected is None:
                revision += 1
                yield from attempt.commit(superseded, writes)
                computed.extend([place[1], index, *result] for result in attempt.computed)
                verdicts.append(revision)
            else:
                verdicts.append(rejected)
                skipped.append([index, verdict_to_raw(rejected)])
            index += 1

        if session is not None:
            sequences = [offer[SEQUENCE] for offer in offers]
            new = _without(repeated, sequences), _without(repeated, verdicts)
            self._sessions.close(client, place, revision, sequences[-1], *new, writes)
        return Revision(revision), verdicts, skipped

    def _state(self) -> Write:
        """Return the write of the state record, to be stored with or after the last folded slot's writes."""
        unstored = self.versions.unstored
        state = State(
            self.applied,
            self.revision,
            self.chain,
            self.compacted,
            self._sessions.forgotten_floor,
            self._recent.floor,
            unstored.settled,
            unstored.pages,
        )
        return STATE, state.with_checksum()

    # -- the leader's checks before it proposes --------------------------------------

    def seen(self, client: bytes, sequence: int, base: int | None = None) -> Verdict | None:
        """Return the verdict if the offer id (``client``, ``sequence``) was already decided, else None.
        ``EXPIRED`` means the verdict was discarded; if the session was evicted, only ``base`` can show it."""
        return self._sessions.find(client, sequence, base)

    def outcome(self, client: bytes, sequence: int, base: int | None = None) -> Verdict | None:
        """Return the verdict of the offer id (``client``, ``sequence``) once readers can see its effect. None
        if it is not yet folded, or if the client's session was evicted and no ``base`` is given."""
        verdict = self._sessions.find(client, sequence, base)
        # While a slot is folded in steps, the sessions are updated before its revisions are visible.
        return None if isinstance(verdict, int) and verdict > self.revision else verdict

    def early_verdicts(self, client: bytes, base: int, offers: Sequence[Sequence[Any]]) -> dict[int, Verdict]:
        """Return the verdicts that the leader can give without proposing, by index in ``offers``: for retries
        of decided offers (``seen``), and for offers that can never be accepted (``doomed``)."""
        assert not self._is_broken, "a slot is being folded"
        self.versions.trim()
        session = self._sessions.get(client) if client else None
        if client and base < (self._sessions.forgotten_floor if session is None else session.opened):
            sequences = enumerate(offer[SEQUENCE] for offer in offers)
            return {
                index: self._sessions.find(client, sequence, base) or EXPIRED for index, sequence in sequences
            }
        last = -1 if session is None else session.last
        verdicts: dict[int, Verdict] = {}
        for index, offer in enumerate(offers):
            if session is not None and offer[SEQUENCE] <= last:
                verdict = session.find(offer[SEQUENCE])
                if verdict is not None:
                    verdicts[index] = verdict
                    continue
            rejected = self.conditions.doomed(offer, self.compacted, self.revision)
            if rejected is not None:
                verdicts[index] = rejected
        return verdicts

    def may_propose(self, batch: RawBatch, writers: dict[bytes, Slot], keys: list[bytes]) -> bool:
        """Return whether the leader can propose ``batch`` without further checks; if so, append the keys that
        it writes to ``keys``. Each offer must be new, a few puts, and conditional only on keys that are
        unchanged and that no proposed but unfolded slot writes (``writers``)."""
        client, offers = batch.client, batch.offers
        if client:
            session = self._sessions.get(client)
            if batch.base < (self._sessions.forgotten_floor if session is None else session.opened):
                return False
            if session is not None and offers[0][SEQUENCE] <= session.last:
                return False
        self.versions.trim()
        records, load = self.versions.young, self.versions.load
        return plain.may_propose(offers, self.compacted, records, load, writers, keys)

    def doomed(self, offer: Sequence[Any]) -> Rejected | None:
        """Return a rejection if no later slot can accept ``offer`` (packed form), else None.

        Only permanent failures count: a key that was modified after ``at`` stays so, and a key never
        returns to an earlier modification revision. The fold would also reject the offer, though
        possibly for a different reason. Call ``seen`` first: the retry of an accepted offer conflicts
        with that offer's own writes.
        """
        self.versions.trim()
        return self.conditions.doomed(offer, self.compacted, self.revision)

    def is_unchanged(self, ranges: Sequence[tuple[bytes, bytes]], after: int) -> bool:
        """Return True if a cheap check proves that no key in ``ranges`` changed after revision ``after``."""
        return self.unchanged_until(ranges, after, 0) == self.revision

    def unchanged_until(
        self, ranges: Sequence[tuple[bytes, bytes]], after: int, changes_max: int
    ) -> Revision:
        """Return a revision up to which no key in ``ranges`` changed since ``after``, so that a tail can skip
        to it. Gives up (returns ``after``) beyond ``changes_max`` changes. Raises ``RecordDamaged``."""
        if self._is_broken or not max(self._recent.floor, self.compacted) <= after <= self.revision:
            return Revision(after)
        self.versions.trim()
        until: int = self.revision
        for key in (key for bounds in ranges for key in self.conditions.changed_keys(after, *bounds)):
            if key is None or not changes_max:
                return Revision(after)
            count, first = self.versions.changes_after(key, after)
            until, changes_max = min(until, first - 1), changes_max - count
            if changes_max < 0 or until == after:
                return Revision(after)
        return Revision(until)

    # -- reads ----------------------------------------------------------------------

    @property
    def leases(self) -> Mapping[int, Lease]:
        """The active leases, by id. Callers must not modify them."""
        return self.lease_table.leases

    @property
    def forgotten_floor(self) -> int:
        """Offers without a session expire if their ``base`` revision is below this: they may be repeats."""
        return self._sessions.forgotten_floor

    @property
    def sessions(self) -> int:
        return len(self._sessions)

    @property
    def session_table(self) -> Sessions:
        """The clients' sessions. Only the fold may change them."""
        return self._sessions

    def get(self, key: bytes, at: int | None = None) -> Record | None:
        """Return the record of ``key`` now, or as of revision ``at``; None if it did not exist. Raises
        ``RevisionCompacted``, ``RevisionInFuture`` or ``RecordDamaged``."""
        revision = self._readable(at)
        self.versions.trim()
        record = self.versions.at(key, self.versions.current(key), revision)
        return public_record(record) if record[VERSION] else None

    def exists(self, key: bytes, at: int) -> bool:
        """Return whether ``key`` existed at revision ``at``. Reads no log entry. Raises like ``get``."""
        revision = self._readable(at)
        self.versions.trim()
        return bool(self.versions.presence_at(key, self.versions.current(key), revision)[VERSION])

    def keys_changed_after(self, after: int, start: bytes, end: bytes) -> Iterator[list[bytes]] | None:
        """Return batches of keys that include all of the range's that changed after revision ``after``; None
        if that is too long ago."""
        if after < max(self._recent.floor, self.compacted):
            return None
        return self._recent.candidates(after, start, end)

    def scan(
        self, start: bytes, end: bytes, at: int | None, limit_keys: int, limit_bytes: int
    ) -> tuple[list[tuple[bytes, Record]], bytes | None]:
        """Return (a page of (key, record) of the range in order, the key where the next one starts).

        A page ends at ``limit_keys``, or when keys and values pass ``limit_bytes`` (it holds one
        record at least), or after looking at many deleted keys, so it may be short or even empty:
        only a next key of None means the end. Pass the same ``at`` for every page to read all
        of them from one revision. Raises like ``get``.
        """
        page, following = self.page(start, end, at, limit_keys, limit_bytes)
        return list(page), following

    def page(
        self,
        start: bytes,
        end: bytes,
        at: int | None,
        limit_keys: int,
        limit_bytes: int,
        *,
        keys_only: bool = False,
        counts_only: bool = False,
        visits_deleted: bool = False,
        reverse: bool = False,
    ) -> tuple[Page, bytes | None]:
        """Like ``scan``, but return a ``Page``, which holds keys, metadata and values in separate arrays.

        With ``keys_only`` the values are empty, and with ``counts_only`` only the keys are meaningful.
        With ``visits_deleted``, no tombstone that counts towards ``FOLD_SCAN_RECORDS_MAX`` is skipped, so the
        page's range has at most ``4 * limit_keys + 1000`` of them.
        With ``reverse`` the keys descend, and the key that is returned is the next page's ``end``.
        """
        at = self._readable(at)
        since = self.compacted if visits_deleted else at
        self.versions.trim()
        return read_page(
            self.versions,
            start,
            end,
            at,
            limit_keys,
            limit_bytes,
            keys_only=keys_only,
            counts_only=counts_only,
            since=since,
            reverse=reverse,
        )

    def _readable(self, at: int | None) -> int:
        if at is None:
            return self.revision
        if at > self.revision:
            raise RevisionInFuture(Revision(at), self.revision)
        if at < self.compacted:
            raise RevisionCompacted(Revision(at), self.compacted)
        return at

    # -- flushing and compaction ------------------------------------------------------

    def flushed(self, slot: Slot) -> None:
        """Record that the writes of all slots up to ``slot`` are stored, so they may leave memory."""
        self.versions.flushed(slot)

    def compact_step(self, max_records: int, *, settles: bool = True) -> list[Write]:
        """Return deletions of compacted history, examining up to ``max_records`` records. With ``settles``,
        first return about that many deferred writes of current versions, if any are due.

        The result is empty if nothing is left to do, but may also be empty if this step found nothing.
        Store it after the writes of every slot folded so far and before those of later slots.
        """
        assert not self._is_broken, "a slot is being folded"
        if settles and self.versions.unstored.has_unsettled(self.compacted):
            return [*self.versions.settle_step(self.compacted, max_records), self._state()]
        live = self.versions.live
        writes = self.index_step() if live.needs_reindex and self.is_compacting else []
        if not live.needs_reindex and self.is_compacting:
            writes += self.versions.compact_step(self.compacted, max_records) + self.index_step()
        return writes

    def shorten_replay(self, max_records: int) -> list[Write]:
        """Return about ``max_records`` of the oldest deferred writes, if a start would replay many slots.
        Store the result like ``compact_step``'s."""
        assert not self._is_broken, "a slot is being folded"
        revision = self.versions.unstored.due_when_idle()
        return [*self.versions.settle_step(revision, max_records), self._state()] if revision else []

    @property
    def is_compacting(self) -> bool:
        """True while ``compact_step`` has history left to delete."""
        return self.versions.is_compacting(self.compacted)

    def index_step(self) -> list[Write]:
        """Reindex some keys, if the index of live keys needs it. Store the result like ``compact_step``'s."""
        assert not self._is_broken, "a slot is being folded"
        if self.is_indexing:
            self.versions.live.reindex()
            self.versions.trim()
        return self.versions.live.writes(self.revision) if self.applied else []

    @property
    def is_indexing(self) -> bool:
        """True while ``index_step`` has work left."""
        return self.versions.live.needs_reindex

    def copy_step(self, bytes_max: float) -> tuple[list[Write], int]:
        """Copy a span that waits for it (``copies``), unless all copies might then exceed ``bytes_max``.
        Return (writes to store like ``compact_step``'s, the bytes read or, if they are more, written)."""
        assert not self._is_broken, "a slot is being folded"
        live = self.versions.live
        size = self.versions.copy_span(self.revision, bytes_max) if live.copies.waiting else 0
        writes = live.writes(self.revision)
        return writes, max(size, sum([len(raw or b"") for _key, raw in writes]))

    def drop_copies(self, bytes_max: float) -> list[Write]:
        """Delete some copies, if all exceed ``bytes_max``. Store the result like ``compact_step``'s."""
        assert not self._is_broken, "a slot is being folded"
        self.versions.live.copies.shrink(bytes_max)
        return self.versions.live.writes(self.revision)


def _without[T](repeated: set[int], decided: list[T]) -> list[T]:
    """Return ``decided``, which has one item per offer of a batch, without the ``repeated`` offers."""
    return [item for index, item in enumerate(decided) if index not in repeated] if repeated else decided


def _family(reader: Reader, family: bytes) -> list[tuple[bytes, bytes]]:
    return [(key, verify_checksum(key, raw)) for key, raw in reader.iterate(family, family_end(family))]
