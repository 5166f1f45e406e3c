"""Data directory identity: a lost, foreign or corrupt directory is rejected with a reason."""

import shutil
from pathlib import Path

import msgpack
import pytest

from journal.errors import DataFolderError, RecordDamaged
from journal.paxos.membership import Member, Membership
from journal.storage.identity import claim, open_folder, read_identity
from journal.storage.leveldb import LevelDBStorage
from journal.storage.memory import MemoryStorage
from journal.storage.peers import INCARNATION_BYTES, load_peers
from journal.storage.records import IDENTITY, PEER, number_key, verify_checksum, with_checksum
from journal.types import NodeId

ONE = NodeId(1)


async def test_directory_is_created_once_and_can_be_reopened(tmp_path: Path) -> None:
    path = tmp_path / "deep" / "node-1"
    for create in (True, False, True):
        storage = await open_folder(path, cluster="c", node=ONE, create=create)
        storage.close()


async def test_missing_or_emptied_data_directory_is_rejected_unless_creation_is_requested(
    tmp_path: Path,
) -> None:
    path = tmp_path / "node-1"
    with pytest.raises(DataFolderError, match="lost its promises"):
        await open_folder(path, cluster="c", node=ONE, create=False)
    assert not path.exists()
    (await open_folder(path, cluster="c", node=ONE, create=True)).close()
    shutil.rmtree(path)
    path.mkdir()
    with pytest.raises(DataFolderError, match="lost its promises"):
        await open_folder(path, cluster="c", node=ONE, create=False)


async def test_directory_of_another_node_or_cluster_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "node-1"
    (await open_folder(path, cluster="c", node=ONE, create=True)).close()
    for create in (True, False):
        with pytest.raises(DataFolderError, match="belongs to node 1, not to node 2"):
            await open_folder(path, cluster="c", node=NodeId(2), create=create)
        with pytest.raises(DataFolderError, match="belongs to cluster 'c', not to 'd'"):
            await open_folder(path, cluster="d", node=ONE, create=create)
    # A rejection leaves the directory unlocked.
    (await open_folder(path, cluster="c", node=ONE, create=False)).close()


async def test_locked_directory_is_rejected(tmp_path: Path) -> None:
    storage = await open_folder(tmp_path / "node-1", cluster="c", node=ONE, create=True)
    with pytest.raises(DataFolderError, match="live node"):
        await open_folder(tmp_path / "node-1", cluster="c", node=ONE, create=False)
    storage.close()


async def test_foreign_leveldb_database_is_rejected(tmp_path: Path) -> None:
    foreign = LevelDBStorage(tmp_path / "db")
    await foreign.write([(b"x", b"y")], sync=True)
    foreign.close()
    with pytest.raises(DataFolderError, match="not a node's data directory"):
        await open_folder(tmp_path / "db", cluster="c", node=ONE, create=True)


async def test_an_interrupted_first_start_can_be_repeated(tmp_path: Path) -> None:
    LevelDBStorage(tmp_path / "db").close()  # simulates a crash before the identity was written
    with pytest.raises(DataFolderError, match="never created"):
        await open_folder(tmp_path / "db", cluster="c", node=ONE, create=False)
    (await open_folder(tmp_path / "db", cluster="c", node=ONE, create=True)).close()


async def test_data_directory_with_an_unknown_format_version_is_rejected() -> None:
    storage = MemoryStorage()
    identity = msgpack.packb({"format": 99, "cluster": "c", "node": 1})
    await storage.write([(IDENTITY, with_checksum(IDENTITY, identity))], sync=True)
    with pytest.raises(DataFolderError, match="format 99"):
        await claim(storage, "memory", cluster="c", node=ONE, create=True)


async def test_corruption_of_any_byte_of_a_data_directorys_identity_record_is_detected() -> None:
    storage = MemoryStorage()
    await claim(storage, "memory", cluster="c", node=ONE, create=True)
    raw = storage.get(IDENTITY)
    assert raw is not None
    for index in range(len(raw)):
        damaged = bytearray(raw)
        damaged[index] ^= 1
        await storage.write([(IDENTITY, bytes(damaged))], sync=True)
        with pytest.raises(RecordDamaged):
            await claim(storage, "memory", cluster="c", node=ONE, create=False)
    await storage.write([(IDENTITY, with_checksum(IDENTITY, b"\xc1"))], sync=True)
    with pytest.raises(RecordDamaged, match="does not decode"):
        await claim(storage, "memory", cluster="c", node=ONE, create=False)


FIRST = Membership((Member(ONE, "a:1"), Member(NodeId(2), "b:1")))


async def test_each_data_directory_gets_a_unique_incarnation_id_that_survives_reopening(
    tmp_path: Path,
) -> None:
    incarnations = []
    for name in ("one", "two"):
        for create in (True, False):
            storage = await open_folder(tmp_path / name, cluster="c", node=ONE, create=create)
            identity = read_identity(storage, name)
            storage.close()
            assert identity is not None and len(identity.incarnation) == INCARNATION_BYTES
            incarnations.append(identity.incarnation)
    assert incarnations[0] == incarnations[1] != incarnations[2] == incarnations[3]


async def test_first_membership_is_not_changed_by_later_starts() -> None:
    storage = MemoryStorage()
    made = await claim(storage, "memory", cluster="c", node=ONE, create=True, first=FIRST)
    assert (made.first, made.joined) == (FIRST, False)
    other = Membership((Member(ONE, "elsewhere:1"),))
    for first, joins in ((other, True), (None, False)):
        again = await claim(storage, "memory", cluster="c", node=ONE, create=True, first=first, joins=joins)
        assert again == made == read_identity(storage, "memory")


async def test_data_directory_records_that_its_node_joined_a_running_cluster() -> None:
    storage = MemoryStorage()
    await claim(storage, "memory", cluster="c", node=NodeId(3), create=True, first=FIRST, joins=True)
    identity = read_identity(storage, "memory")
    assert identity is not None and identity.joined and identity.first == FIRST


@pytest.mark.parametrize("stored", [{"format": 1}, {"format": 2, "mark": "m"}, {"format": 3}, {"format": 4}])
async def test_directory_of_every_format_opens_whole_and_has_format_4_afterwards(
    stored: dict[str, object],
) -> None:
    storage = MemoryStorage()
    fields = {"cluster": "c", "node": 1, "incarnation": b"12345678", "joined": True, "first": FIRST.pack()}
    await storage.write([(IDENTITY, with_checksum(IDENTITY, msgpack.packb(fields | stored)))], sync=True)
    await claim(storage, "memory", cluster="c", node=ONE, create=False)
    raw = storage.get(IDENTITY)
    assert raw is not None
    assert msgpack.unpackb(verify_checksum(IDENTITY, raw)) == fields | stored | {"format": 4}


async def test_directory_of_an_older_release_gets_an_incarnation_id_and_initial_membership_once() -> None:
    storage = MemoryStorage()
    old = msgpack.packb({"format": 1, "cluster": "c", "node": 1})
    await storage.write([(IDENTITY, with_checksum(IDENTITY, old))], sync=True)
    first = await claim(storage, "memory", cluster="c", node=ONE, create=False, first=FIRST)
    assert len(first.incarnation) == INCARNATION_BYTES and first.first == FIRST
    assert await claim(storage, "memory", cluster="c", node=ONE, create=False) == first


async def test_malformed_peer_record_is_reported_as_corrupt() -> None:
    storage = MemoryStorage()
    key = number_key(PEER, 2)
    await storage.write([(key, with_checksum(key, b"short"))], sync=True)
    with pytest.raises(RecordDamaged, match="not the incarnation of a peer"):
        load_peers(storage)
