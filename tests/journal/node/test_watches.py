"""The watch index never misses a commit that affects a tail, and does not wake unaffected tails."""

from hypothesis import given
from hypothesis import strategies as st

from journal.commits import Interest, commits, interest
from journal.entries import pack_offers
from journal.node.fold.watches import Watch, Watches
from journal.offers import Delete, DeleteRange, Offer, Put, pack_batch, pack_offer
from journal.space import MISSING, Folded, Space
from journal.types import Revision, Slot
from tests.support.examples import examples

keys = st.sampled_from([b"a", b"a/1", b"a/1/x", b"a/2", b"b", b"b/1", b"c/long/key"])
prefixes = st.sets(st.sampled_from([b"a", b"a/", b"a/1", b"a/1/x", b"b/", b"c/long/", b"z"]), max_size=3)
interests = st.builds(interest, prefixes.map(sorted), st.lists(keys, max_size=2))
mutations = st.one_of(
    keys.map(lambda key: Put(key, b"v")),
    keys.map(Delete),
    st.tuples(keys, keys).filter(lambda pair: pair[0] < pair[1]).map(lambda pair: DeleteRange(*pair)),
)
offers = st.lists(mutations, min_size=1, max_size=4).map(lambda found: Offer(tuple(found)))


def fold(space: Space, slot: int, batch: list[Offer]) -> tuple[Folded, bytes]:
    packed = [pack_offer(index, offer) for index, offer in enumerate(batch)]
    entry = pack_offers(0, [pack_batch(b"", 0, 0, packed)])
    return space.fold(Slot(slot), entry), entry


@examples(25, 100)
@given(st.lists(st.lists(offers, min_size=1, max_size=4), max_size=6), st.lists(interests, max_size=4))
def test_no_commit_that_affects_a_tail_is_missed(batches: list[list[Offer]], wanted: list[Interest]) -> None:
    space, watches = Space(MISSING), Watches()
    registered = [Watch(each, lambda: None, Revision(1)) for each in wanted]
    for watch in registered:
        watches.add(watch)
        assert watch.take() == 1  # a new watch reads once from its start revision
    for slot, batch in enumerate(batches, 1):
        folded, entry = fold(space, slot, batch)
        if folded.revision == folded.before:
            continue
        watches.committed(folded, space.changed.records)
        for watch in registered:
            touched = [
                commit.revision
                for commit in commits(folded.slot, entry, folded.outcome)
                if not watch.interest or any(watch.interest.covers(change.key) for change in commit.changes)
            ]
            first = watch.take()
            assert not touched or (first is not None and first <= touched[0])
            assert first is None or folded.before < first <= folded.revision


def test_watch_is_notified_of_a_key_put_and_deleted_in_one_offer() -> None:
    """The fold reports no change for such a key, but the commit names it."""
    space, watches = Space(MISSING), Watches()
    watch = Watch(interest([b"a/"]), lambda: None, Revision(1))
    watches.add(watch)
    watch.take()
    folded, entry = fold(space, 1, [Offer((Put(b"a/1", b""), Delete(b"a/1")))])
    assert not space.changed.records
    assert [change.key for change in commits(folded.slot, entry, folded.outcome)[0].changes] == [b"a/1"]
    watches.committed(folded, space.changed.records)
    assert watch.take() == 1


def test_unaffected_tails_are_not_woken() -> None:
    space, watches = Space(MISSING), Watches()
    woken: list[str] = []
    for name, wanted in (
        ("mine", interest([b"mine/"])),
        ("both", interest([b"mine/", b"o"])),
        ("key", interest([], [b"other"])),
        ("begins so", interest([], [b"othe"])),
        ("all", interest([])),
    ):
        watch = Watch(wanted, lambda name=name: woken.append(name), Revision(1))  # type: ignore[misc]
        watches.add(watch)
        watch.take()
    folded, _entry = fold(space, 1, [Offer((Put(b"other", b""),))])
    watches.committed(folded, space.changed.records)
    assert sorted(woken) == ["all", "both", "key"]


def test_earliest_pending_revision_counts_as_unsent_until_delivered() -> None:
    watches = Watches()
    watch = Watch(interest([b"a"]), lambda: None, Revision(5))
    watches.add(watch)
    watch.note(Revision(9))
    assert (watch.first, watches.unsent) == (5, 5)
    assert watch.take() == 5
    watch.note(Revision(12))
    assert watches.unsent == 5, "it was taken, but its reader does not have it yet"
    watch.delivered()
    assert watches.unsent == 12
    assert watch.take() == 12 and watch.take() is None
    watch.delivered()
    assert watches.unsent is None


def test_removed_watch_leaves_no_index_entries() -> None:
    watches = Watches()
    wanted = (interest([b"a", b"bb"]), interest([b"a"], [b"c"]), interest([], [b"c"]), interest([]))
    found = [Watch(each, lambda: None, Revision(1)) for each in wanted]
    for watch in found:
        watches.add(watch)
    for watch in found:
        watches.remove(watch)
    assert not watches
    assert not watches._by_length and not watches._by_key and not watches._of_everything


def test_all_watches_read_again_after_a_snapshot_is_installed() -> None:
    watches = Watches()
    found = [Watch(interest(wanted), lambda: None, Revision(3)) for wanted in ((b"a",), ())]
    for watch in found:
        watches.add(watch)
        watch.take()
    watches.note_all(Revision(8))
    assert [watch.take() for watch in found] == [8, 8]


def test_tail_is_not_woken_again_before_it_has_read() -> None:
    woken: list[int] = []
    watch = Watch(interest([]), lambda: woken.append(1), Revision(1))
    watch.take()
    for first in (5, 6, 4):
        watch.note(Revision(first))
    assert (watch.take(), len(woken)) == (4, 1)
    watch.note(Revision(7))
    assert (watch.take(), len(woken)) == (7, 2)


def test_watch_index_returns_the_number_of_tails_that_a_commit_affects() -> None:
    space, watches = Space(MISSING), Watches()
    for wanted in (interest([b"a"]), interest([], [b"a"]), interest([]), interest([b"b"])):
        watches.add(Watch(wanted, lambda: None, Revision(1)))
    folded, _entry = fold(space, 1, [Offer((Put(b"a", b""),))])
    assert watches.committed(folded, space.changed.records) == 3
