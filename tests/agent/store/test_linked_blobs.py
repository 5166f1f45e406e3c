"""Tasks' outputs in the store: shared within a team, charged to it, and gone with their last name."""

import errno
import io
import os
from unittest.mock import Mock

import pytest

from agent.directories.model import Archive, Content
from agent.directories.store import Full, LocalStore
from agent.store.blobs import LISTED, Blobs, OverQuota, Owner, hashed
from cluster.records.bundles import BYTES_MAX_DEFAULT

BLOCK = 4096
LAB, WEB = Owner("lab", 2 * BLOCK), Owner("web", 2 * BLOCK)


def opened(folder, bytes_max=1 << 20):
    return LocalStore(folder / "jobs", bytes_max, Blobs(folder / "store"))


def save(store, index, content, owner=LAB):
    archive = Archive("job", "step", index, 1, Content.OUTPUT)
    store.save(archive, lambda file: file.write(content), owner)
    return archive


def blobs(folder):
    return sorted(path.read_bytes() for path in folder.glob("store/*/linked/*"))


def test_equal_outputs_are_one_file_within_a_team_until_the_last_goes(tmp_path):
    store = opened(tmp_path)
    first, second, foreign = save(store, 0, b"same"), save(store, 1, b"same"), save(store, 2, b"same", WEB)
    assert store.find(first, 4).samefile(store.find(second, 4))
    assert not store.find(first, 4).samefile(store.find(foreign, 4))
    store = opened(tmp_path)
    store.delete(first)
    assert blobs(tmp_path) == [b"same"] * 2
    store.delete_job("job")
    assert blobs(tmp_path) == []


def test_they_count_against_a_quota_also_after_a_restart(tmp_path):
    first, _ = save(store := opened(tmp_path), 0, b"a"), save(store, 1, b"b")
    with pytest.raises(OverQuota, match=r"team lab has .*--files"):
        save(store := opened(tmp_path), 2, b"c")
    save(store, 3, b"c", WEB)
    store.delete(first)
    save(store, 2, b"c")
    assert len([*tmp_path.glob("jobs/*/*/*")]) == 3


def test_a_job_is_charged_its_share_of_whole_blocks(tmp_path):
    store = opened(tmp_path)
    for index, content in enumerate((b"a", b"a", b"b")):
        save(store, index, content)
    (tmp_path / "jobs/job/step/9.1.output.tar").write_bytes(b"of an earlier release")
    assert store.charged("job") == 2 * BLOCK


def test_a_blob_that_has_arrived_is_no_longer_awaited(tmp_path):
    held, source = Blobs(tmp_path), io.BytesIO(b"a")
    held.directory("lab", LISTED).mkdir(parents=True)
    with held.awaiting("lab", entries := [hashed(source, b"file")]):
        source.seek(0)
        before = held.excess(LAB, 0)
        held.add("lab", entries, source)
        assert held.excess(LAB, 0) == before == -BLOCK


def test_they_never_keep_a_teams_files_out(tmp_path):
    save(LocalStore(tmp_path / "jobs", 10, held := Blobs(tmp_path / "store")), 0, b"a")
    held.check_quota(LAB, LAB.quota)
    with pytest.raises(OverQuota):
        held.check_quota(Owner("lab"), BYTES_MAX_DEFAULT + 1)


def test_a_damaged_blob_is_not_shared(tmp_path):
    store = opened(tmp_path)
    store.find(save(store, 0, b"same"), 4).write_bytes(b"SAME")
    assert store.find(save(store, 1, b"same"), 4).read_bytes() == b"same"


def test_what_is_replaced_refused_or_cut_short_leaves_no_blob(tmp_path):
    store = opened(tmp_path, bytes_max=4)
    for content in (b"old", b"new", b"new"):
        archive = save(store, 0, content)
    with pytest.raises(Full):
        save(store, 1, b"more")
    assert blobs(tmp_path) == [b"new"] and len([*tmp_path.glob("jobs/*/*/*")]) == 1
    store.find(archive, 3).unlink()  # as by an earlier release, or a kill before the blob's turn
    opened(tmp_path)
    assert blobs(tmp_path) == []


def test_an_archive_without_a_blob_is_kept_all_the_same(tmp_path, monkeypatch):
    """Those of 735d3f7d have none either."""
    monkeypatch.setattr(os, "link", Mock(side_effect=OSError(errno.EXDEV, "another file system")))
    archive = save(opened(tmp_path), 0, b"data")
    store = opened(tmp_path)
    assert store.find(archive, 4).read_bytes() == b"data"
    store.delete(archive)
    assert not store.used
