"""A restored journal may begin above all that the old one came to: no number means two things."""

from __future__ import annotations

import io
from pathlib import Path

import pytest

from journal.errors import RevisionCompacted, SnapshotDamaged
from journal.offers import Expired, Offer, Put, Reason, Rejected
from journal.snapshots.format import read_end
from journal.snapshots.restore import comes_back, past
from journal.storage.memory import MemoryStorage
from journal.types import Revision
from tests.journal.space.world import World

from .test_whole import FIRST, save

BY = 1_000


def old_world() -> World:
    """Four revisions of one client, whose last two are lost: the backup is of the second."""
    world = World()
    for number in range(2):
        world.offer(Offer((Put(b"k%d" % number, b"v"),)), client=b"old", first=number + 1)
    world.flush()
    return world


def raised(world: World, at: int = 2) -> World:
    storage = MemoryStorage()
    storage.write_now(list(past(world.storage, Revision(at), BY)), sync=True)
    found = World(storage=storage)
    found.chains = [found.space.chain] * (found.space.applied + 1)
    return found


def test_nothing_old_is_taken_for_new() -> None:
    world = raised(old_world())
    space = world.space
    assert (space.revision, space.compacted) == (2 + BY, 2 + BY)
    assert space.get(b"k1") == old_world().space.get(b"k1"), "what was read before is what is there"

    # An offer that was first sent at a lost revision: nobody knows whether it was decided there.
    for sequence, base in ((2, 1), (3, 2), (3, 3), (3, 4)):
        [verdict] = world.offer(Offer((Put(b"x", b""),)), client=b"old", first=sequence, base=base)
        assert isinstance(verdict, Expired)
    # Conditions on what was read at a lost revision, or at one that is not told any more.
    for at in (2, 3, 4):
        [verdict] = world.offer(Offer((Put(b"x", b""),), reads=(b"k1",), at=Revision(at)), base=2 + BY)
        assert isinstance(verdict, Rejected)
        assert verdict.reason is Reason.COMPACTED
        with pytest.raises(RevisionCompacted):
            space.get(b"k1", at)
    [rejected] = world.offer(Offer((Put(b"k0", b""),), expect=((b"k0", Revision(4)),)), base=2 + BY)
    assert isinstance(rejected, Rejected)

    # Who comes new, and who read anew, is served.
    assert world.offer(Offer((Put(b"k0", b"n"),), expect=((b"k0", Revision(1)),)), base=2 + BY) == [3 + BY]
    assert world.offer(Offer((Put(b"x", b""),)), client=b"new", first=1, base=2 + BY) == [4 + BY]


def test_a_file_tells_whose_programs_come_back(tmp_path: Path) -> None:
    file = tmp_path / "saved"
    save(old_world().storage, file)
    [member] = FIRST.voters
    assert comes_back(file, ["other:1", member.endpoint])
    assert not comes_back(file, ["other:1"])
    data = file.read_bytes()
    for damaged in (data[:-1], data[:-1] + b"?", data[:40], b"", b"nothing of ours"):
        with pytest.raises(SnapshotDamaged):
            read_end(io.BytesIO(damaged))
