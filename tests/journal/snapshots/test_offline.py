"""Offline snapshots from the data directories of stopped nodes, and rejection of invalid directories."""

import shutil
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from journal.errors import DataFolderError, FolderDamaged, JournalError
from journal.model.witness import new_mark
from journal.paxos.messages import Reached
from journal.program.logs import get_logger
from journal.repair.old_copies import StoragePositions
from journal.snapshots.file import reading
from journal.storage import Write
from journal.storage.identity import identity_write, read_identity
from journal.storage.leveldb import LevelDBStorage
from journal.storage.peers import disowned_write, disputes_write
from journal.storage.records import CURRENT, family_end
from journal.types import NodeId, Slot
from synod.cli.survivors import salvage_json, what_may_be_missing
from tests.support.journal.stopped_node import made, save


def files(folder: Path) -> Mapping[str, bytes]:
    return {path.name: path.read_bytes() for path in sorted(folder.iterdir())}


def test_offline_snapshot_includes_accepted_entries_and_leaves_the_directory_unchanged(
    tmp_path: Path,
) -> None:
    folder = made(tmp_path / "one", 1, folded=5, accepted=2)
    before = files(folder)
    salvage = save(tmp_path / "file", folder)
    assert (salvage.header.revision, salvage.undecided, salvage.others) == (7, 2, (2, 3))
    assert files(folder) == before
    with reading(tmp_path / "file") as reader:
        assert len([key for key, _value in reader.records() if key.startswith(CURRENT)]) == 7
    assert sorted(path.name for path in tmp_path.iterdir()) == ["file", "one"]


def test_offline_snapshot_combines_entries_from_several_directories(tmp_path: Path) -> None:
    one = made(tmp_path / "one", 1, folded=5, accepted=1)
    two = made(tmp_path / "two", 2, folded=3, accepted=5, round_=2)
    salvage = save(tmp_path / "file", two, one)
    assert salvage.header.node == 1
    assert (salvage.header.revision, salvage.undecided, salvage.others, salvage.damaged) == (8, 3, (), None)


def test_directories_with_different_histories_are_not_merged(tmp_path: Path) -> None:
    one, two = made(tmp_path / "one", 1, folded=5), made(tmp_path / "two", 2, folded=3, put=b"other")
    with pytest.raises(DataFolderError, match="hold different histories at slot 3"):
        save(tmp_path / "file", one, two)


def test_outdated_copy_of_a_data_directory_does_not_count_towards_a_surviving_majority(
    tmp_path: Path,
) -> None:
    """Node 3 has recorded a later storage position for node 1 than node 1's directory holds."""
    one, two, three = (made(tmp_path / f"{node}", node, folded=5) for node in (1, 2, 3))
    assert not save(tmp_path / "whole", one, two, three).old_copies

    async def record_later_position() -> None:
        storage = LevelDBStorage(three, create=False)
        recorded = StoragePositions(storage, NodeId(3), 30, get_logger())
        positions = [Reached(NodeId(1), 10, 99), Reached(NodeId(2), 20, 3)]
        await storage.write(recorded.hear(positions, [NodeId(1), NodeId(2)]), sync=True)
        storage.close()

    trio.run(record_later_position)
    salvage = save(tmp_path / "file", one, two, three)
    assert (salvage.old_copies, salvage.others) == ({1: 3}, ())
    text = "\n".join(what_may_be_missing(salvage))
    assert "The directory of node 1 is an old copy: node 3 has seen it further ahead." in text
    assert "there was no majority without nodes 2 and 3" in text
    salvage = save(tmp_path / "two", one, three)
    assert salvage.others == (1, 2)
    assert "nodes 1 and 2 could have committed more without node 3" in "\n".join(what_may_be_missing(salvage))


def with_record(folder: Path, write: Write) -> Path:
    storage = LevelDBStorage(folder, create=False)
    storage.write_now([write], sync=True)
    storage.close()
    return folder


def test_disowned_directory_does_not_count_towards_a_surviving_majority(tmp_path: Path) -> None:
    one, two, three = (made(tmp_path / f"{node}", node, folded=5) for node in (1, 2, 3))
    with_record(two, disowned_write("an old copy"))
    for name, folders in (("both", (two, three)), ("alone", (two,))):
        report = salvage_json(save(tmp_path / name, *folders))
        assert report["may_be_missing"] and report["disowned"] == [2]
        assert "since the split are left out" in report["text"] and "All earlier" not in report["text"]
    assert not salvage_json(save(tmp_path / "all", one, two, three))["may_be_missing"]


@pytest.mark.parametrize(
    "record", [disputes_write({NodeId(1): Slot(4)}, Slot(0)), disputes_write({}, Slot(4))]
)
def test_directory_that_has_met_another_history_promises_no_completeness(
    tmp_path: Path, record: Write
) -> None:
    two, three = (made(tmp_path / f"{node}", node, folded=5) for node in (2, 3))
    with_record(three, record)
    for name, folders in (("both", (two, three)), ("alone", (three,))):
        report = salvage_json(save(tmp_path / name, *folders))
        assert report["may_be_missing"] and report["diverged"] == [3]
        assert "since the split are left out" in report["text"]
        assert "All earlier" not in report["text"] and "No acknowledged" not in report["text"]


def test_offline_snapshot_rebuilds_a_corrupt_key_space_from_the_log(tmp_path: Path) -> None:
    folder = made(tmp_path / "one", 1, folded=5)
    storage = LevelDBStorage(folder, create=False)
    key, _value = next(storage.iterate(CURRENT, family_end(CURRENT)))
    storage.write_now([(key, b"damaged")], sync=True)
    storage.close()
    assert save(tmp_path / "file", folder).header.revision == 5


def test_invalid_directories_are_rejected_with_a_reason(tmp_path: Path) -> None:
    one = made(tmp_path / "one", 1, folded=1)
    refused: list[tuple[type[JournalError], str, tuple[Path, ...]]] = [
        (
            DataFolderError,
            "is not the data directory of a node; it contains nodes' directories: again, ",
            (tmp_path,),
        ),
        (DataFolderError, "both belong to node 1", (one, Path(shutil.copytree(one, tmp_path / "again")))),
        (DataFolderError, "to cluster 'other'", (one, made(tmp_path / "x", 2, folded=1, cluster="other"))),
        (DataFolderError, "nothing was ever committed", (made(tmp_path / "new", 3, folded=0),)),
    ]
    cut = made(tmp_path / "cut", 2, folded=3)
    for log in cut.glob("*.log"):
        log.write_bytes(log.read_bytes()[:100])
    refused.append((FolderDamaged, f"{cut}", (cut,)))
    for kind, text, folders in refused:
        with pytest.raises(kind) as error:
            save(tmp_path / "file", *folders)
        assert text in str(error.value)
        assert not (tmp_path / "file").exists()


def test_directories_from_before_and_after_a_restore_cannot_be_mixed(tmp_path: Path) -> None:
    old, new = made(tmp_path / "old", 1, folded=3, accepted=4), made(tmp_path / "new", 2, folded=5)
    storage = LevelDBStorage(new)
    identity = read_identity(storage, "new")
    assert identity is not None
    marked = identity_write(replace(identity, mark=new_mark(1_800_000_000, b"aaaa")))
    trio.run(lambda: storage.write([marked], sync=True))
    storage.close()
    with pytest.raises(DataFolderError, match=r"new holds the history restored at .*old the original"):
        save(tmp_path / "file", old, new)
