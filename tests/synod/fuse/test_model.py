"""The FUSE disk's model, without FUSE: the data that survives a power loss."""

import errno
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from synod.chaos.fuse.model import KEEPS, ROOT, SECTOR, Disk, DiskError
from tests.support.examples import examples

MANY = 1 << 30


def disk() -> Disk:
    return Disk(MANY)


def kept(of: Disk, keep: str = "nothing", seed: int = 0) -> dict[str, bytes]:
    """Simulate a power loss, and return the files that remain in the root directory."""
    of.lose_power(keep, random.Random(seed))
    names = of.files[ROOT].names or {}
    return {name.decode(): bytes(of.files[number].data) for name, number in names.items()}


def test_file_survives_only_if_both_it_and_its_directory_were_fsynced() -> None:
    for syncs_file in (False, True):
        for syncs_folder in (False, True):
            model = disk()
            file = model.make(ROOT, b"a", 0o644, 0)
            model.write(file.number, 0, b"data", 0)
            if syncs_file:
                model.sync(file.number)
            if syncs_folder:
                model.sync(ROOT)
            surviving = kept(model)
            assert surviving == ({"a": b"data" if syncs_file else b""} if syncs_folder else {})


def test_synced_data_survives_and_later_writes_are_lost() -> None:
    model = disk()
    file = model.make(ROOT, b"a", 0o644, 0)
    model.sync(ROOT)
    model.write(file.number, 0, b"first", 0)
    model.sync(file.number)
    model.write(file.number, 5, b" second", 0)
    model.write(file.number, 0, b"FIRST", 0)
    assert model.read(file.number, 0, 99) == b"FIRST second"
    assert model.unsynced_bytes == 12
    assert kept(model) == {"a": b"first"}


def test_power_loss_undoes_an_unsynced_truncation() -> None:
    model = disk()
    file = model.make(ROOT, b"a", 0o644, 0)
    model.write(file.number, 0, b"x" * 100, 0)
    model.sync(file.number)
    model.sync(ROOT)
    model.resize(file.number, 10, 0)
    model.write(file.number, 10, b"y", 0)
    assert kept(model) == {"a": b"x" * 100}
    [number] = (model.files[ROOT].names or {}).values()
    model.resize(number, 10, 0)
    model.resize(number, 20, 0)
    model.sync(number)
    assert kept(model) == {"a": b"x" * 10 + bytes(10)}


def test_directory_changes_become_durable_in_order() -> None:
    """CURRENT never names a missing file, so a database's own switch between files is safe."""
    seen = set()
    for seed in range(60):
        model = disk()
        for name in (b"old", b"CURRENT"):
            model.make(ROOT, name, 0o644, 0)
        model.sync(ROOT)
        model.make(ROOT, b"new", 0o644, 0)
        model.make(ROOT, b"tmp", 0o644, 0)
        model.move(ROOT, b"tmp", ROOT, b"CURRENT", 0)
        model.remove(ROOT, b"old", 0)
        seen.add(",".join(sorted(kept(model, "some", seed))))
    assert seen == {"CURRENT,old", "CURRENT,new,old", "CURRENT,new,old,tmp", "CURRENT,new"}


def test_unlinked_file_is_kept_while_it_is_open_or_durably_linked() -> None:
    model = disk()
    file = model.make(ROOT, b"a", 0o644, 0)
    model.write(file.number, 0, b"x", 0)
    model.sync(file.number)
    model.sync(ROOT)
    file.opened = 1
    model.remove(ROOT, b"a", 0)
    assert model.read(file.number, 0, 1) == b"x"
    with pytest.raises(DiskError, match="ENOENT"):
        model.find(ROOT, b"a")
    model.sync(ROOT)
    assert file.number in model.files
    file.opened = 0
    model.sweep()
    assert file.number not in model.files


def test_directory_survives_only_if_its_parent_was_fsynced() -> None:
    model = disk()
    folder = model.make(ROOT, b"folder", 0o755, 0, is_folder=True)
    file = model.make(folder.number, b"a", 0o644, 0)
    model.write(file.number, 0, b"x", 0)
    model.sync(file.number)
    model.sync(folder.number)
    with pytest.raises(DiskError, match="ENOTEMPTY"):
        model.remove(ROOT, b"folder", 0)
    lost = disk()
    made = lost.make(ROOT, b"folder", 0o755, 0, is_folder=True)
    lost.sync(made.number)
    assert kept(lost) == {}
    model.sync(ROOT)
    model.lose_power("nothing", random.Random(0))
    again = model.find(ROOT, b"folder")
    assert bytes(model.find(again.number, b"a").data) == b"x"


def test_failed_fsync_marks_pages_clean_so_a_retry_persists_nothing() -> None:
    model = disk()
    file = model.make(ROOT, b"a", 0o644, 0)
    model.sync(ROOT)
    model.write(file.number, 0, b"x", 0)
    model.fail_sync(file.number)
    model.sync(file.number)
    assert model.read(file.number, 0, 1) == b"x"
    assert kept(model) == {"a": b"\0"}


def test_torn_writes_end_at_a_sector_or_write_boundary() -> None:
    sizes = set()
    for seed in range(80):
        model = disk()
        file = model.make(ROOT, b"a", 0o644, 0)
        model.sync(ROOT)
        model.write(file.number, 0, b"s" * 300, 0)
        model.sync(file.number)
        model.write(file.number, 300, b"w" * 100, 0)
        model.write(file.number, 400, b"t" * 1500, 0)
        data = kept(model, "torn", seed)["a"]
        assert data == (b"s" * 300 + b"w" * 100 + b"t" * 1500)[: len(data)]
        sizes.add(len(data))
    assert sizes == {400, 512, 1024, 1536}


def test_write_beyond_capacity_raises_enospc_and_writes_nothing() -> None:
    model = Disk(1000)
    file = model.make(ROOT, b"a", 0o644, 0)
    model.write(file.number, 0, b"x" * 900, 0)
    with pytest.raises(DiskError) as refused:
        model.write(file.number, 900, b"y" * 101, 0)
    assert refused.value.number == errno.ENOSPC
    assert model.read(file.number, 0, 2000) == b"x" * 900
    model.write(file.number, 0, b"z" * 900, 0)  # overwriting needs no new space
    model.write(file.number, 900, b"y" * 100, 0)
    assert model.free_bytes == 0
    with pytest.raises(DiskError, match="ENOSPC"):
        model.make(ROOT, b"b", 0o644, 0)
    model.remove(ROOT, b"a", 0)
    model.sync(ROOT)
    assert model.free_bytes == 1000


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("write"), st.integers(0, 2000), st.binary(min_size=1, max_size=1500)),
        st.tuples(st.just("resize"), st.integers(0, 2500), st.just(b"")),
        st.tuples(st.just("sync"), st.just(0), st.just(b"")),
    ),
    max_size=12,
)


@examples(60, 200)
@given(steps=STEPS, keep=st.sampled_from(KEEPS), seed=st.integers(0, 99))
def test_after_power_loss_every_byte_is_from_the_last_fsync_or_a_later_write(
    steps: list[tuple[str, int, bytes]], keep: str, seed: int
) -> None:
    model, synced = disk(), b""
    file = model.make(ROOT, b"a", 0o644, 0)
    model.sync(ROOT)
    versions = [b""]
    for step, place, data in steps:
        if step == "write":
            model.write(file.number, place, data, 0)
        elif step == "resize":
            model.resize(file.number, place, 0)
        else:
            model.sync(file.number)
            synced = bytes(file.data)
            versions = []
        versions.append(bytes(file.data))
    surviving = kept(model, keep, seed)["a"]
    if keep == "nothing":
        assert surviving == synced
        return
    for begin in range(0, len(surviving), SECTOR):
        for place in range(begin, min(begin + SECTOR, len(surviving))):
            possible = {version[place] if place < len(version) else 0 for version in [synced, *versions]}
            assert surviving[place] in possible
