"""Restoring with a raised revision, so that no revision number of the old history is reused."""

import io
from pathlib import Path

import pytest

from journal.errors import RevisionCompacted, SnapshotDamaged
from journal.offers import Expired, Offer, Put, Reason, Rejected
from journal.snapshots.format import read_end
from journal.snapshots.restore import past
from journal.storage.memory import MemoryStorage
from journal.types import Revision
from tests.journal.space.world import World

from .test_whole import save

BY = 1_000


def old_world() -> World:
    """Return the state at the backup, revision 2. The tests treat revisions 3 and 4 as lost."""
    world = World()
    for number in range(2):
        world.offer(Offer((Put(b"k%d" % number, b"v"),)), client=b"old", first=number + 1)
    world.flush()
    return world


def raised(world: World, at: int = 2) -> World:
    storage = MemoryStorage()
    storage.write_now(list(past(world.storage, Revision(at), BY)), sync=True)
    restored = World(storage=storage)
    restored.chains = [restored.space.chain] * (restored.space.applied + 1)
    return restored


def test_restore_with_a_revision_bump_rejects_offers_and_reads_from_the_old_history() -> None:
    world = raised(old_world())
    space = world.space
    assert (space.revision, space.compacted) == (2 + BY, 2 + BY)
    assert space.get(b"k1") == old_world().space.get(b"k1"), "what was read before is what is there"

    # An offer first sent in the old history expires, since it may have been decided there.
    for sequence, base in ((2, 1), (3, 2), (3, 3), (3, 4)):
        [verdict] = world.offer(Offer((Put(b"x", b""),)), client=b"old", first=sequence, base=base)
        assert isinstance(verdict, Expired)
    # Conditions on a lost or no longer readable revision are rejected.
    for at in (2, 3, 4):
        [verdict] = world.offer(Offer((Put(b"x", b""),), reads=(b"k1",), at=Revision(at)), base=2 + BY)
        assert isinstance(verdict, Rejected)
        assert verdict.reason is Reason.COMPACTED
        with pytest.raises(RevisionCompacted):
            space.get(b"k1", at)
    [rejected] = world.offer(Offer((Put(b"k0", b""),), expect=((b"k0", Revision(4)),)), base=2 + BY)
    assert isinstance(rejected, Rejected)

    # New clients, and clients that have read again, succeed.
    assert world.offer(Offer((Put(b"k0", b"n"),), expect=((b"k0", Revision(1)),)), base=2 + BY) == [3 + BY]
    assert world.offer(Offer((Put(b"x", b""),)), client=b"new", first=1, base=2 + BY) == [4 + BY]


def test_damaged_trailer_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "saved"
    save(old_world().storage, file)
    data = file.read_bytes()
    for damaged in (data[:-1], data[:-1] + b"?", data[:40], b"", b"nothing of ours"):
        with pytest.raises(SnapshotDamaged):
            read_end(io.BytesIO(damaged))
