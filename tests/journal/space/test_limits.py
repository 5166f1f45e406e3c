"""The ``FOLD_*`` limits: exceeding one gives a rejection that names it, identically on every node."""

import msgpack
import pytest

from journal.errors import RevisionInFuture
from journal.offers import (
    EXPIRED,
    Adjust,
    Delete,
    DeleteRange,
    LeaseGrant,
    Offer,
    Put,
    Reason,
    Rejected,
    SetAdd,
    Verdict,
)
from journal.types import Revision, Slot
from tests.journal.space.world import World, batch, entry


def limit(verdict: Verdict) -> str:
    assert isinstance(verdict, Rejected), verdict
    assert verdict.reason is Reason.LIMIT, verdict
    assert verdict.field in str(verdict)
    return verdict.field


def test_delete_range_over_key_limit_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.reached.FOLD_DELETE_RANGE_KEYS_MAX", 3)
    world = World()
    world.offer(Offer(tuple(Put(b"k%d" % index, b"") for index in range(4))))
    [verdict] = world.offer(Offer((Delete(b"k9"), DeleteRange(b"", b""))))
    assert limit(verdict) == "FOLD_DELETE_RANGE_KEYS_MAX"
    assert isinstance(verdict, Rejected) and verdict.where == "mutations[1]"
    assert world.offer(Offer((DeleteRange(b"k1", b""),))) == [2]
    assert world.offer(Offer((DeleteRange(b"", b""),))) == [3]


def test_scan_limit_gives_the_same_verdicts_whether_or_not_compacted_tombstones_are_removed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Tombstones that compaction may have removed do not count, so both nodes reach the same verdicts."""
    for module in ("reached", "conditions"):
        monkeypatch.setattr(f"journal.space.{module}.FOLD_SCAN_RECORDS_MAX", 3)
    monkeypatch.setattr(
        "journal.space.recent.FOLD_RECENT_BYTES_MAX", 1
    )  # no range is answered without a scan
    assert _scan_among_tombstones(sweep=False) == _scan_among_tombstones(sweep=True)


def _scan_among_tombstones(sweep: bool) -> bytes:
    world = World()
    world.offer(Offer(tuple(Put(b"k%d" % index, b"") for index in range(6))))  # 1
    world.offer(Offer((DeleteRange(b"", b""),)))  # 2
    world.offer(put(b"x"))  # 3
    [verdict] = world.offer(Offer((DeleteRange(b"", b""),)))
    assert limit(verdict) == "FOLD_SCAN_RECORDS_MAX"
    [verdict] = world.offer(Offer((Put(b"x", b""),), ranges=((b"k", b"l"),), at=2))
    assert limit(verdict) == "FOLD_SCAN_RECORDS_MAX"
    assert isinstance(verdict, Rejected) and verdict.where == "ranges[0]"

    world.compact(2)
    world.flush()
    if sweep:
        while world.space.is_compacting:
            world.compact_step(100)
            world.flush()
        world.crash()
    assert world.offer(Offer((Put(b"x", b""),), ranges=((b"k", b"l"),), at=2)) == [4]
    assert world.offer(Offer((Put(b"k1", b""), Put(b"k2", b"")))) == [5]
    assert world.offer(put(b"x")) == [6]
    assert world.offer(Offer((Put(b"x", b""),), ranges=((b"k", b"l"),), at=5)) == [7]
    [verdict] = world.offer(Offer((Put(b"x", b""),), ranges=((b"k", b"l"),), at=4))
    assert verdict == Rejected(Reason.RANGE, "ranges[0]", b"k1", 5)
    assert world.offer(Offer((DeleteRange(b"k", b"l"),))) == [8]
    return world.space.chain


def test_adjust_and_set_add_cannot_exceed_value_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.mutations.FOLD_VALUE_BYTES_MAX", 20)
    world = World()
    world.offer(Offer((Put(b"k", msgpack.packb({"ports": []})),)))
    assert world.offer(Offer((SetAdd(b"k", "ports", ("0123456",)),))) == [2]
    [verdict] = world.offer(Offer((SetAdd(b"k", "ports", ("789a",)),)))
    assert limit(verdict) == "FOLD_VALUE_BYTES_MAX"
    [verdict] = world.offer(Offer((Adjust(b"k", {"memory": 1}),)))
    assert limit(verdict) == "FOLD_VALUE_BYTES_MAX"


def test_offer_is_rejected_over_the_limits_on_leases_and_on_leased_keys(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("journal.space.attempt.FOLD_LEASES_MAX", 2)
    monkeypatch.setattr("journal.space.attempt.FOLD_LEASE_KEYS_MAX", 2)
    monkeypatch.setattr("journal.space.attempt.FOLD_BINDINGS_MAX", 3)
    world = World()
    assert world.offer(Offer((LeaseGrant(1, 1000), LeaseGrant(2, 1000)))) == [1]
    [verdict] = world.offer(Offer((LeaseGrant(3, 1000),)))
    assert limit(verdict) == "FOLD_LEASES_MAX"

    assert world.offer(Offer((Put(b"a", b"", 1), Put(b"b", b"", 1), Put(b"a", b"", 1)))) == [2]
    [verdict] = world.offer(Offer((Put(b"c", b"", 1),)))
    assert limit(verdict) == "FOLD_LEASE_KEYS_MAX"
    assert world.offer(Offer((Put(b"c", b"", 2),))) == [3]
    [verdict] = world.offer(Offer((Put(b"d", b"", 2),)))
    assert limit(verdict) == "FOLD_BINDINGS_MAX"
    assert world.offer(Offer((Delete(b"a"), Put(b"a", b"")))) == [4]
    assert world.offer(Offer((Put(b"d", b"", 2),))) == [5]


# -- client sessions -----------------------------------------------------------------


def put(key: bytes = b"k") -> Offer:
    return Offer((Put(key, b""),))


def test_session_deletes_the_verdicts_that_its_client_has_acknowledged() -> None:
    world = World()
    for first in range(0, 100, 2):
        world.offer(put(), put(), client=b"x", first=first, acked=max(0, first - 4), base=0)
        world.flush()
    stored = list(world.storage.iterate(b"s", b"t"))
    assert len(stored) == 3, "the records of what is acknowledged are deleted"
    outcomes = [world.space.outcome(b"x", sequence) for sequence in (0, 93, 94, 99, 100)]
    assert outcomes == [EXPIRED, EXPIRED, 95, 100, None]


def test_retries_get_their_original_verdicts_when_offers_were_decided_out_of_sequence() -> None:
    """An offer that the leader held back arrives later, with a sequence number between decided ones."""
    world = World()
    world.offer(put(), client=b"x", first=1)
    world.offer(put(), put(), client=b"x", first=5)
    assert world.offer(put(), client=b"x", first=3) == [4]
    [verdicts] = world.fold(entry(batch(*[put()] * 8, client=b"x", first=0))).verdicts
    assert verdicts == [5, 1, 6, 4, 7, 2, 3, 8]
    world.flush()
    world.crash()
    [verdicts] = world.fold(entry(batch(*[put()] * 9, client=b"x", first=0))).verdicts
    assert verdicts == [5, 1, 6, 4, 7, 2, 3, 8, 9]


def test_delayed_duplicate_of_an_acknowledged_offer_expires_instead_of_being_applied() -> None:
    """A copy that was delayed in the network arrives after its client has moved on."""
    world = World()
    late = entry(batch(put(b"a"), client=b"x", first=0, acked=0))
    world.offer(put(b"a"), client=b"x", first=0)
    world.offer(put(b"b"), client=b"x", first=1, acked=1)
    assert world.fold(late).verdicts == [[EXPIRED]]
    assert world.space.revision == 2


def test_longest_idle_session_is_evicted_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.sessions.FOLD_SESSIONS_MAX", 2)
    world = World()
    world.offer(put(), client=b"x")  # 1
    world.offer(put(), client=b"y")  # 2
    world.offer(put(), client=b"x", first=1)  # 3
    world.offer(put(), client=b"z", base=3)  # 4: y is evicted
    assert world.space.sessions == 2
    assert world.space.outcome(b"y", 0) is None
    assert world.space.outcome(b"x", 0) == 1
    assert world.space.seen(b"y", 0, base=2) is EXPIRED
    assert world.space.seen(b"y", 0, base=3) is None
    # A retry of the offer that y sent at revision 1 could apply twice, so it is refused. A new offer is not.
    assert world.offer(put(), client=b"y", base=1) == [EXPIRED]
    assert world.space.sessions == 2, "a refused client takes nobody's place"
    assert world.offer(put(), client=b"y", first=1, base=4) == [5]


def test_session_is_evicted_after_too_many_revisions_without_an_offer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("journal.space.sessions.FOLD_SESSION_IDLE_REVISIONS_MAX", 3)
    world = World()
    world.offer(put(), client=b"x")  # 1
    for _ in range(3):
        world.offer(put())  # 4
    world.offer(put())
    assert world.space.outcome(b"x", 0) == 1  # evicted by the next slot of offers, not by a read
    world.offer(put())
    assert world.space.outcome(b"x", 0) is None
    assert world.offer(put(), client=b"x", base=1) == [EXPIRED]
    world.flush()
    assert list(world.storage.iterate(b"s", b"t")) == []
    world.crash()
    assert world.offer(put(), client=b"x", base=1) == [EXPIRED]


def test_sessions_are_evicted_when_their_stored_verdicts_exceed_the_total_byte_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("journal.space.sessions.FOLD_SESSION_BYTES_MAX", 3000)
    world, doomed = World(), Offer((Delete(b"k"),), expect=((b"k" * 1000, 7),))
    for client in (b"x", b"y", b"z"):  # rejections of 1000 bytes each
        assert isinstance(world.offer(doomed, client=client, base=world.space.revision)[0], Rejected)
    assert world.space.sessions == 2
    assert world.space.outcome(b"x", 0) is None
    world.offer(put())  # advance the revision, so that new clients can be distinguished from evicted ones
    # A single session over the limit is evicted too.
    world.offer(doomed, doomed, doomed, client=b"w", base=1)
    assert world.space.sessions == 0
    assert world.offer(put(), client=b"w", first=3, base=1) == [EXPIRED]
    world.flush()
    world.crash()


def test_session_eviction_takes_effect_for_later_batches_of_the_same_log_entry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("journal.space.sessions.FOLD_SESSIONS_MAX", 2)
    world = World()
    folded = world.fold(entry(*(batch(put(), client=b"%d" % number) for number in range(5))))
    # The third client evicts the first, whose revision was 1; base 0 is then too old.
    assert folded.verdicts == [[1], [2], [3], [EXPIRED], [EXPIRED]]
    world.flush()
    world.crash()


def test_slot_lookup_by_revision_finds_the_slot_and_rejects_future_revisions() -> None:
    world = World()
    world.offer(put(), put())
    world.offer(Offer((Delete(b"zz"),), expect=((b"zz", 1),)))
    world.offer(put())
    assert [world.space.slots.of_revision(Revision(revision)) for revision in (1, 2, 3)] == [1, 1, 3]
    with pytest.raises(RevisionInFuture):
        world.space.slots.of_revision(Revision(4))


@pytest.mark.parametrize("is_flushed", [False, True])
def test_range_deletion_larger_than_the_record_cache_keeps_the_cache_bounded(is_flushed, monkeypatch):
    """Excess records would stall the node when evicted, and be rescanned by every read until flushed."""
    monkeypatch.setattr("journal.space.versions.CACHED_PER_SLOT_MAX", 1_000)
    world, keys = World(cache_records_max=100), [b"k/%04d" % number for number in range(5_000)]
    for start in range(0, len(keys), 50):
        world.offer(Offer(tuple(Put(key, b"1") for key in keys[start : start + 50])))
        world.flush()
    world.offer(Offer((Put(b"other", b"2"), Put(keys[0], b"2"))))
    space, versions = world.space, world.space.versions
    slot = Slot(space.applied + 1)
    steps = space.fold_in_steps(slot, entry(batch(Offer((DeleteRange(b"k/", b"k0"),)))))
    for _work in steps:
        assert len(versions.young) + len(versions._old) < 1_000
    assert len(versions.young) + len(versions._old) <= 100
    if is_flushed:
        world.flush()
    assert space.get(b"other").value == b"2"
    assert not any(map(space.get, keys[:10] + keys[-10:]))
